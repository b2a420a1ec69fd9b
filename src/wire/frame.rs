//! Frames: the unit of data between two processes, with a checksum.
//!
//! A frame consists of a length (4 bytes, big-endian, not counting itself), a version byte, a
//! CRC-32 of the body (4 bytes, little-endian), and the body: one encoded value. The length is
//! compared with a limit before any memory is allocated. An invalid frame only ends its connection.

use bytes::{BufMut, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::codec::LengthDelimitedCodec;

use super::codec::{self, Malformed};

/// The version of the frame format. Frames of other versions are refused.
pub const VERSION: u8 = 3;

/// The maximum length of a frame between nodes, in bytes. The core's messages are far shorter.
pub const PEER_BYTES_MAX: usize = 2 << 20;

/// The maximum length of an introduction, in bytes: far more than any release sends today.
pub const INTRODUCTION_BYTES_MAX: usize = 32 << 10;

/// The maximum length of a frame from a client to a node, in bytes.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;

/// The maximum length of a frame from a node to a client, in bytes.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The maximum length of a request's body, in bytes, which leaves room in a frame for other fields.
pub const BODY_BYTES_MAX: usize = 192 << 10;

/// The error for an invalid frame.
#[derive(Debug, thiserror::Error)]
pub enum BadFrame {
    /// The frame, of this length, is too short for a version and a checksum.
    #[error("a frame of {0} bytes is too short")]
    Short(usize),
    /// The frame has this other version.
    #[error("unsupported frame version {0} (expected {VERSION})")]
    Version(u8),
    /// The frame was damaged on the way.
    #[error("frame checksum mismatch")]
    Checksum,
    /// The body does not encode the expected type.
    #[error(transparent)]
    Body(#[from] Malformed),
}

/// A codec that splits a stream into frames of at most `bytes_max` bytes.
#[must_use]
pub fn codec(bytes_max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(bytes_max).new_codec()
}

/// Whether a failed read is the sender's fault: a frame above the limit, or invalid TLS. Any other
/// error only means that the connection has ended.
pub(crate) fn is_malformed(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::InvalidData
}

/// Encodes a value as the content of a frame.
#[must_use]
pub fn seal<T: Serialize>(value: &T) -> Bytes {
    framed(value).split_off(LENGTH_BYTES)
}

/// Encodes a value as a complete frame, with its length.
#[must_use]
pub fn framed<T: Serialize>(value: &T) -> Bytes {
    let mut frame = codec::encode_behind(LENGTH_BYTES + HEADER_BYTES, value);
    let (mut header, body) = frame.split_at_mut(LENGTH_BYTES + HEADER_BYTES);
    header.put_u32((HEADER_BYTES + body.len()) as u32);
    header.put_u8(VERSION);
    header.put_u32_le(crc32fast::hash(body));
    frame.into()
}

/// Decodes the value in a frame.
///
/// # Errors
///
/// If the frame is invalid or damaged.
pub fn open<T: DeserializeOwned>(frame: &[u8]) -> Result<T, BadFrame> {
    let Some((header, body)) = frame.split_at_checked(HEADER_BYTES) else {
        return Err(BadFrame::Short(frame.len()));
    };
    if header[0] != VERSION {
        return Err(BadFrame::Version(header[0]));
    }
    if header[1..] != crc32fast::hash(body).to_le_bytes() {
        return Err(BadFrame::Checksum);
    }
    Ok(codec::decode(body)?)
}

/// Decodes the message in a frame. Returns `None` if the frame is intact but the message is from a
/// later release. The caller treats such a message as lost, and keeps the connection open.
///
/// # Errors
///
/// If the frame is invalid or damaged.
pub fn open_known<T: DeserializeOwned>(frame: &[u8]) -> Result<Option<T>, BadFrame> {
    match open(frame) {
        Ok(message) => Ok(Some(message)),
        Err(BadFrame::Body(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

const LENGTH_BYTES: usize = 4;

/// The size of the version and the checksum.
const HEADER_BYTES: usize = 5;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::paxos::{Digest, Envelope, Heartbeat, Message, NodeId, Slot, testing};
    use crate::wire::client::{FromNode, ToNode};
    use crate::wire::hello::Hello;

    proptest! {
        #[test]
        fn random_bytes_are_refused_without_a_panic(bytes: Vec<u8>) {
            prop_assert!(open::<Envelope>(&bytes).is_err());
        }

        #[test]
        fn random_bodies_decode_or_are_refused(body: Vec<u8>) {
            // Skips the checksum: decoding random bytes must neither panic nor allocate too much.
            let _ = codec::decode::<Envelope>(&body);
            let _ = codec::decode::<ToNode>(&body);
            let _ = codec::decode::<FromNode>(&body);
            let _ = codec::decode::<Hello>(&body);
        }

        #[test]
        fn one_flipped_bit_is_noticed(bit in 0usize..64) {
            let frame = seal(&example());
            let mut bytes = frame.to_vec();
            let at = bit % (bytes.len() * 8);
            bytes[at / 8] ^= 1 << (at % 8);
            prop_assert!(open::<Envelope>(&bytes).is_err());
        }
    }

    fn example() -> Envelope {
        let ballot = testing::ballot(3, 1);
        let (watermark, decided) = (Slot(7), Slot(7));
        let digests = vec![(NodeId(1), Digest { slot: Slot(5), hash: 4 })];
        let message = Message::from(Heartbeat { ballot, round: 9, watermark, decided, digests });
        Envelope { from: NodeId(1), to: NodeId(2), message }
    }

    #[test]
    fn a_frame_comes_back() {
        assert_eq!(open::<Envelope>(&seal(&example())).expect("whole"), example());
    }

    #[test]
    fn a_claimed_length_is_not_believed() {
        // An envelope with a CatchUp that claims 2^60 commands.
        let mut body = codec::encode(&(NodeId(0), NodeId(1), 12u32, Slot(0)));
        body.extend_from_slice(&(1u64 << 60).to_le_bytes());
        assert!(codec::decode::<Envelope>(&body).is_err());
    }
}
