//! The messages with which a member gets copies of the entries that it has lost.
//!
//! Those of a transfer would not do: they carry entries without a gap, and the intact entries of a
//! damaged source have gaps. They are part of the wire protocol, so new variants go at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::paxos::Slot;
use crate::rsm::repair::Repair;

/// A message of a repair, for nodes that support [`REPAIRS`](crate::wire::protocol::REPAIRS).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) enum RepairMessage {
    Want(Want),
    /// The answer to a request: the intact entries, and the request for the rest, if there is more.
    /// An entry may be longer than a message, so the first and the last may be parts.
    Copies(Want, Vec<(Slot, Bytes)>, Option<Want>),
}

/// A request for the intact entries in `from..end`, without the first `offset` bytes of the entry
/// in slot `from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::node) struct Want {
    pub(super) from: Slot,
    pub(super) offset: u64,
    pub(super) end: Slot,
}

impl Want {
    /// Answers with about `bytes_max` bytes, unless the first file cannot be opened. An empty
    /// answer would then make the peer take the entries for lost.
    pub(super) fn answer(self, files: &dyn Repair, bytes_max: usize) -> Option<RepairMessage> {
        let mut found = files.find_copies(self.from..self.end, bytes_max);
        if found.end == self.from && self.from < self.end {
            return None;
        }
        let mut rest = Want { from: found.end, offset: 0, end: self.end };
        // Only the first entry can be too long for a message, and then it is the only one.
        if let Some((slot, body)) = found.entries.first_mut() {
            let sent = if *slot == self.from { self.offset as usize } else { 0 };
            *body = body.slice(sent.min(body.len())..);
            if body.len() > bytes_max {
                body.truncate(bytes_max);
                rest = Want { from: *slot, offset: (sent + bytes_max) as u64, end: self.end };
            }
        }
        Some(RepairMessage::Copies(self, found.entries, (rest.from < rest.end).then_some(rest)))
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use super::*;
    use crate::rsm::{ArchiveStore, Extent, HashSwitch};
    use crate::storage::archive::sim::SimFiles;

    /// A node that falls back to an older snapshot has intact entries past the end of its archive.
    /// Fails if it withholds them from a peer's repair, or if it serves them to ordinary readers,
    /// which do not verify a hash.
    #[test]
    fn entries_past_the_end_of_the_archive_are_offered_for_repairs() {
        let entries = Vec::from_iter((0..12).map(|slot| (Slot(slot), Bytes::from(vec![7; 30]))));
        // Each segment holds a few entries, so the end is both within segments and between them.
        for end in 0..=entries.len() {
            let mut archive = SimFiles::default().open_archive(200).expect("opens");
            archive.append(&entries).expect("appended");
            archive
                .cut(Extent::default().and_all(HashSwitch::NONE, &entries[..end]))
                .expect("truncated");

            let want = Want { from: Slot(2), offset: 0, end: Slot(10) };
            let copies = RepairMessage::Copies(want, entries[2..10].to_vec(), None);
            assert_eq!(want.answer(&archive, usize::MAX), Some(copies), "end at slot {end}");
            assert_eq!(archive.salvage(Slot(0)..Slot(12), usize::MAX).entries, entries[..end]);
        }
    }
}
