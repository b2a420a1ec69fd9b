//! A value that a client reads in parts, for a backup: a snapshot, or a long archive entry.
//!
//! A thread of its own encodes a frozen state, only a few parts ahead of the client. The state is
//! therefore never copied as a whole, and neither the event loop nor the runtime waits for it. The
//! thread ends with the download.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

use crate::node::snapshot_codec::Encoder;
use crate::rsm::frozen::{FrozenSnapshot, Pieces};
use crate::server::event_loop::PAGE_BYTES;
use crate::wire::client::SnapshotPart;
use crate::wire::codec;
use crate::wire::protocol::RETENTION;

const LOG_TARGET: &str = "indelible::server::download";

/// The number of encoded parts that may wait for the client.
const PARTS_AHEAD: usize = 8;

/// The value that one client is reading.
#[derive(Debug)]
pub(super) enum Download {
    Whole(Bytes),
    /// The parts of a frozen snapshot, and the offset of the next one.
    Streamed(mpsc::Receiver<SnapshotPart>, u64),
}

impl Default for Download {
    fn default() -> Download {
        Download::Whole(Bytes::new())
    }
}

impl Download {
    pub(super) fn of_snapshot(snapshot: FrozenSnapshot) -> Download {
        if snapshot.state.is_none() {
            return Download::Whole(codec::encode(&snapshot.head).into());
        }
        let (parts, receiver) = mpsc::channel(PARTS_AHEAD);
        let report = |error: io::Error| {
            tracing::error!(target: LOG_TARGET, "the snapshot for a backup has failed: {error}");
        };
        let encoding = move || match encode(snapshot, &parts) {
            Err(error) if !parts.is_closed() => report(error),
            Ok(()) | Err(_) => (),
        };
        if let Err(error) = std::thread::Builder::new().name("backup".to_owned()).spawn(encoding) {
            report(error);
        }
        Download::Streamed(receiver, 0)
    }

    /// Returns the part from this byte on, and frees the value after its last part. The part is
    /// empty if the snapshot has failed, or if a stream is not read in order.
    pub(super) async fn part(&mut self, from: u64) -> SnapshotPart {
        let part = match self {
            Download::Whole(bytes) => {
                let from = usize::try_from(from).unwrap_or(usize::MAX).min(bytes.len());
                let end = bytes.len().min(from + PAGE_BYTES);
                Some(SnapshotPart { total: bytes.len() as u64, bytes: bytes.slice(from..end) })
            }
            Download::Streamed(parts, next) if *next == from => {
                parts.recv().await.inspect(|part| *next += part.bytes.len() as u64)
            }
            Download::Streamed(..) => None,
        };
        // An empty value would look complete.
        let part = part.unwrap_or(SnapshotPart { total: u64::MAX, bytes: Bytes::new() });
        if part.bytes.is_empty() || from + part.bytes.len() as u64 == part.total {
            *self = Download::default();
        }
        part
    }
}

/// Refuses a snapshot to a program with this protocol that cannot decode it. Such a program would
/// try the other replicas, and then report a lost majority.
pub(super) fn check_readable(snapshot: &FrozenSnapshot, protocol: u16) -> Result<(), String> {
    if protocol >= RETENTION || !snapshot.head.sessions.is_extended() {
        return Ok(());
    }
    Err("the cluster uses retention of its history, which programs before release 0.4.0 do not \
         know: upgrade the program that makes the backup"
        .to_owned())
}

/// Sends the encoding of a snapshot, in parts of equal length except for the last.
fn encode(snapshot: FrozenSnapshot, parts: &mpsc::Sender<SnapshotPart>) -> io::Result<()> {
    let encoder = Encoder::new(snapshot)?;
    let (total, mut part) = (encoder.length(), BytesMut::new());
    let send = |part: &mut BytesMut| {
        let part = SnapshotPart { total, bytes: part.split().freeze() };
        parts.blocking_send(part).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
    };
    encoder.write_to(&mut Pieces(|mut piece: &[u8]| {
        while !piece.is_empty() {
            // The last part waits until the encoder has confirmed the whole.
            if part.len() == PAGE_BYTES {
                send(&mut part)?;
            }
            let (fitting, rest) = piece.split_at(piece.len().min(PAGE_BYTES - part.len()));
            part.reserve(PAGE_BYTES - part.len());
            part.extend_from_slice(fitting);
            piece = rest;
        }
        Ok(())
    }))?;
    send(&mut part)
}
