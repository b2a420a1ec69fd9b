//! The format of a *stand-in*: the body that replaces the command of a request which the leader has
//! refused. The consensus core treats it like any other body. The executor answers it without
//! calling the state machine, and the wire and the log keep it from releases that would apply it.

use bytes::Bytes;

/// The beginning of a stand-in. The random bytes keep it apart from any service's own messages.
const MARKER: &[u8; 16] = b"\xff\xff\xff\xff\x9c\x51\xe7\x0b\xd4\x2a\x86\xf3\x6d\xb8\x17\xc5";

/// Whether a request's body is a stand-in, whatever its reason.
pub(crate) fn matches(body: &[u8]) -> bool {
    body.starts_with(MARKER)
}

/// Encodes the stand-in with this number for the reason of the refusal.
pub(crate) fn encode(reason: u8) -> Bytes {
    [&MARKER[..], &[reason]].concat().into()
}

/// Returns the number of the reason, if the bytes are a stand-in.
pub(crate) fn decode(body: &[u8]) -> Option<u8> {
    match body.strip_prefix(MARKER)? {
        [reason] => Some(*reason),
        _ => None,
    }
}
