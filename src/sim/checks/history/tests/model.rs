//! The model on which the checkers are tested.

use bytes::Bytes;

use super::Model;
use crate::paxos::{RequestNumber, Slot};

/// The simplest model: an append-only list of lines, which a read returns as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppendLog {
    seen: Seen,
}

/// An operation on an [`AppendLog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Appends a line.
    Append {
        /// The number of the request in its client's session.
        number: RequestNumber,
        /// The text of the line.
        body: Bytes,
    },
    /// Reads all lines.
    Read,
}

/// An answer of an [`AppendLog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// The answer to an append: the line that was written.
    Reply(Bytes),
    /// The answer to a read: a summary of all lines.
    Seen(Seen),
}

/// A short summary of all lines in an [`AppendLog`]. Equal summaries mean the same lines in the
/// same order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seen {
    /// The number of lines.
    pub lines: u64,
    /// A rolling CRC-32 over the lengths and bytes of the lines.
    pub crc: u32,
}

impl Seen {
    /// Returns the summary after one more line is appended.
    #[must_use]
    pub fn and(self, line: &[u8]) -> Seen {
        let mut crc = crc32fast::Hasher::new_with_initial(self.crc);
        crc.update(&(line.len() as u64).to_le_bytes());
        crc.update(line);
        Seen { lines: self.lines + 1, crc: crc.finalize() }
    }
}

impl Model for AppendLog {
    type Input = Ask;
    type Output = Told;

    fn apply(&mut self, _at: Option<Slot>, input: &Ask) -> Told {
        match input {
            Ask::Append { body, .. } => {
                self.seen = self.seen.and(body);
                Told::Reply(body.clone())
            }
            Ask::Read => Told::Seen(self.seen),
        }
    }

    fn is_read(input: &Ask) -> bool {
        match input {
            Ask::Append { .. } => false,
            Ask::Read => true,
        }
    }
}
