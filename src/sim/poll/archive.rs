//! The poll service's own view of the shared archive, in which the entries of polls are mixed with
//! chat messages.
//!
//! The poll service expects that every entry of its archive is its own, which is true in a real
//! cluster. Here its entries are marked, and the service reads the archive without all others. Each
//! entry also has a checksum, because a real archive store returns only what was appended.

use std::path::PathBuf;

use bytes::Bytes;

use crate::paxos::Slot;
use crate::rsm::{Archive, ArchiveError, ArchiveStore, Context, Extent};

/// The first byte of a poll entry. No chat message begins with this byte.
const MARK: u8 = 0xFE;

/// The size of the mark and the checksum of the rest.
const HEAD_BYTES: usize = 5;

/// The size of the pages in which the shared archive is searched.
const PIECE_BYTES: usize = 2 << 10;

/// A read-only view of the archive that contains only poll entries.
#[derive(Clone, Debug)]
struct PollArchive(Archive);

/// Runs a step of the poll service within a step of the combined state machine.
pub(crate) fn turn<T>(context: &mut Context<'_>, step: impl FnOnce(&mut Context<'_>) -> T) -> T {
    let mut own = Archive::default();
    let mut inner = Context::new(context.at, &mut own);
    (inner.session, inner.ttl_ms, inner.time_ms) =
        (context.session, context.ttl_ms, context.time_ms);
    let done = step(&mut inner);
    for notice in inner.into_notices() {
        context.tell(notice.session, notice.body.to_vec());
    }
    for (slot, body) in own.page(Slot(0), usize::MAX) {
        context.archive.append(slot, marked(&body));
    }
    done
}

/// Returns the part of this archive that belongs to the polls.
pub(crate) fn of(archive: &Archive) -> Archive {
    Archive::on(Box::new(PollArchive(archive.clone())))
}

fn marked(body: &[u8]) -> Bytes {
    let sum = crc32fast::hash(body).to_le_bytes();
    Bytes::from([[MARK].as_slice(), &sum, body].concat())
}

/// Returns the content of a poll entry, an error if it is damaged, or `None` for other entries.
fn unmarked(entry: &Bytes) -> Option<Result<Bytes, ArchiveError>> {
    if entry.first() != Some(&MARK) || entry.len() < HEAD_BYTES {
        return None;
    }
    let body = entry.slice(HEAD_BYTES..);
    let is_whole = crc32fast::hash(&body).to_le_bytes() == entry[1..HEAD_BYTES];
    Some(if is_whole { Ok(body) } else { Err(damaged("an entry of the polls")) })
}

fn damaged(what: &str) -> ArchiveError {
    ArchiveError::Damaged { path: PathBuf::from("sim"), what: what.to_owned() }
}

impl ArchiveStore for PollArchive {
    fn append(&mut self, _entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        Err(damaged("nothing is written here"))
    }

    fn extent(&self) -> Extent {
        self.0.extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let (mut next, mut bytes, mut found) = (from, 0, Vec::new());
        loop {
            let piece = self.0.page(next, PIECE_BYTES);
            let Some((last, _)) = piece.last() else { return Ok(found) };
            next = last.next();
            for (slot, entry) in piece {
                let Some(body) = unmarked(&entry).transpose()? else { continue };
                bytes += body.len();
                if bytes > bytes_max && !found.is_empty() {
                    return Ok(found);
                }
                found.push((slot, body));
            }
        }
    }

    fn cut(&mut self, _to: Extent) -> Result<(), ArchiveError> {
        Err(damaged("nothing is written here"))
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        Ok(false)
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(archive: &Archive, from: u64, bytes_max: usize) -> Vec<u64> {
        archive.page(Slot(from), bytes_max).into_iter().map(|(slot, _)| slot.0).collect()
    }

    /// Fails if the polls see a chat entry, if one of their own entries is missing, if a page has
    /// no limit, or if a damaged entry is returned.
    #[test]
    fn the_polls_see_their_own_entries_only() {
        let mut archive = Archive::default();
        for slot in 0..500 {
            match slot % 100 {
                7 => turn(&mut Context::new(Slot(slot), &mut archive), |context| {
                    context.archive.append(context.at, Bytes::from(vec![slot as u8; 10]));
                }),
                _ => archive.append(Slot(slot), Bytes::from(vec![1; 10])),
            }
        }
        let view = of(&archive);
        assert_eq!(slots(&view, 0, usize::MAX), [7, 107, 207, 307, 407]);
        assert_eq!(slots(&view, 108, 1), [207]);
        assert_eq!(view.page(Slot(407), 1), [(Slot(407), Bytes::from(vec![151; 10]))]);
        let mut bad = marked(b"a poll").to_vec();
        bad.pop();
        archive.append(Slot(500), Bytes::from(bad));
        let mut view = of(&archive);
        assert_eq!(slots(&view, 0, usize::MAX), [0; 0]);
        view.check().expect_err("it is told");
    }
}
