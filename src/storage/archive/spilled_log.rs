//! The files of the spilled log: decided commands that a node with a large state has moved out of
//! its write-ahead log (see `node/compaction/spill.rs`).
//!
//! `snapshots/SLOT.log` holds the node's fingerprint, the slot, and the commands from that slot on.
//! A file is written once. Files may overlap, because a restarted node spills again from the start
//! of its log. A slot is read from the last file that begins at or below it.
//!
//! Invariant: only slots that the write-ahead log still holds are in torn or replaced files.

use std::io;
use std::path::Path;

use super::file::SPILLED_LOG;
use super::snapshots::Folder;
use crate::paxos::{Command, Slot};
use crate::rsm::ArchiveError;
use crate::storage::disk::blocks::is_unreadable;
use crate::wire::codec;

const LOG_TARGET: &str = "indelible::shelf::snapshots";

/// The number of obsolete files that one call removes, in addition to as many as it writes. The
/// removal of a thousand files at once would stall the syncs of the log, and delay the next spill.
const REMOVALS_MAX: usize = 16;

impl Folder {
    /// Implements [`ArchiveStore::spill`](crate::rsm::ArchiveStore::spill).
    pub(super) fn spill(
        &self,
        first: Slot,
        commands: &[Command],
        keep_from: Slot,
    ) -> Result<bool, ArchiveError> {
        let spill = || {
            let slots = SPILLED_LOG.list(&*self.files, &self.path)?;
            let (earlier, replaced) = slots.split_at(slots.partition_point(|slot| *slot < first));
            // A crash may have torn these files, and they would hide the new ones from a reader.
            // The write-ahead log still holds their slots.
            self.remove_spilled(replaced)?;
            let written = self.write_spilled(first, commands)?;
            // A file is read up to the slot at which the next one begins.
            let ends = earlier.iter().chain([&first]).skip(1);
            let obsolete = ends.take_while(|end| **end <= keep_from).count();
            let removed = obsolete.min(written + REMOVALS_MAX);
            self.remove_spilled(&earlier[..removed])?;
            // The node trims these commands from its log next. A power cut must then neither take a
            // new name nor bring back a replaced file.
            if replaced.len() + written + removed > 0 {
                self.files.sync_folder(&self.path)?;
            }
            Ok(removed < obsolete)
        };
        spill().map_err(|error| ArchiveError::io(&self.path, error))
    }

    /// Implements [`ArchiveStore::read_spilled`](crate::rsm::ArchiveStore::read_spilled).
    pub(super) fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        let slots = SPILLED_LOG.list(&*self.files, &self.path);
        let slots = slots.map_err(|error| ArchiveError::io(&self.path, error))?;
        let Some(first) = slots.into_iter().rfind(|first| *first <= from) else {
            return Ok(Vec::new());
        };
        let path = SPILLED_LOG.path(&self.path, first);
        let mut commands = match self.files.read(&path) {
            Ok(sealed) => self.decode_spilled(&path, first, &sealed),
            // The writer's thread may remove an old file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) if is_unreadable(&error) => ignore_damaged(&path, &error.to_string()),
            Err(error) => return Err(ArchiveError::io(&path, error)),
        };
        Ok(commands.split_off(from.since(first).min(commands.len() as u64) as usize))
    }

    /// Whether the files have all slots below `end`.
    pub(super) fn has_spilled_all_below(&self, end: Slot) -> Result<bool, ArchiveError> {
        let mut next = Slot(0);
        while next < end {
            match self.read_spilled(next)?.len() {
                0 => return Ok(false),
                count => next = next.plus(count as u64),
            }
        }
        Ok(true)
    }

    /// Whether the file of slot 0 is damaged, as opposed to intact, missing or of another store.
    pub(super) fn is_first_spill_damaged(&self) -> bool {
        match self.files.read(&SPILLED_LOG.path(&self.path, Slot(0))) {
            Ok(sealed) => SPILLED_LOG.unseal(&sealed).is_err(),
            Err(error) => is_unreadable(&error),
        }
    }

    fn remove_spilled(&self, slots: &[Slot]) -> io::Result<()> {
        slots.iter().try_for_each(|slot| self.files.remove(&SPILLED_LOG.path(&self.path, *slot)))
    }

    /// Writes and syncs files of about a segment's size, because a read takes a whole file. Returns
    /// their number.
    fn write_spilled(&self, mut first: Slot, mut commands: &[Command]) -> io::Result<usize> {
        let mut written = 0;
        while !commands.is_empty() {
            let mut bytes = 0;
            let is_full = |command: &Command| {
                bytes += command.weight() as u64;
                bytes >= self.small_bytes
            };
            let count = commands.iter().position(is_full).map_or(commands.len(), |last| last + 1);
            let (part, rest) = commands.split_at(count);
            let file = self.files.open(&SPILLED_LOG.path(&self.path, first), true)?;
            file.write(&SPILLED_LOG.seal(&codec::encode(&(self.fingerprint, first, part))), 0)?;
            // After the trim, this file is the node's only copy of the commands.
            file.sync()?;
            first = first.plus(count as u64);
            commands = rest;
            written += 1;
        }
        Ok(written)
    }

    /// Returns the commands of a file. A damaged file has none.
    fn decode_spilled(&self, path: &Path, first: Slot, sealed: &[u8]) -> Vec<Command> {
        let decoded = SPILLED_LOG.unseal(sealed).and_then(|content| {
            let (fingerprint, slot, commands): (u32, Slot, Vec<Command>) =
                codec::decode(content).map_err(|error| error.to_string())?;
            if fingerprint != self.fingerprint || slot != first {
                return Err("the file belongs to a different node or slot".to_owned());
            }
            Ok(commands)
        });
        decoded.unwrap_or_else(|what| ignore_damaged(path, &what))
    }
}

/// Warns of a damaged file, and returns no commands. A crash during a spill leaves a torn file,
/// whose slots the log still holds, so only the caller knows whether it needs these commands.
fn ignore_damaged(path: &Path, what: &str) -> Vec<Command> {
    let path = path.display();
    tracing::warn!(target: LOG_TARGET, "{path}: ignoring a corrupted file: {what}");
    Vec::new()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::Range;
    use std::sync::Arc;

    use super::*;
    use crate::storage::archive::file_system::Os;

    /// Returns a folder whose files hold ten commands each.
    fn folder(path: &Path, fingerprint: u32) -> Folder {
        Folder::new(Arc::new(Os), path, fingerprint, 10 * Command::Wake(0).weight() as u64)
    }

    fn commands(slots: Range<u64>) -> Vec<Command> {
        slots.map(Command::Wake).collect()
    }

    /// Fails if a stale file hides a longer one, if a needed file is removed, or if any file stays
    /// after its slots are covered by snapshots.
    #[test]
    fn files_are_replaced_and_removed() {
        let temporary = tempfile::tempdir().expect("a folder");
        let folder = folder(temporary.path(), 7);
        let spill = |slots: Range<u64>, keep_from| {
            folder.spill(Slot(slots.start), &commands(slots), Slot(keep_from)).expect("written");
            let files = SPILLED_LOG.list(&Os, temporary.path()).expect("listed");
            files.into_iter().map(|slot| slot.0).collect::<Vec<_>>()
        };
        let read = |from| folder.read_spilled(Slot(from)).expect("read");

        assert_eq!(spill(5..28, 0), [5, 15, 25]);
        assert_eq!([read(4), read(5), read(17)], [vec![], commands(5..15), commands(17..25)]);
        assert_eq!(spill(22..31, 14), [5, 15, 22]);
        assert_eq!([read(21), read(29), read(31)], [commands(21..25), commands(29..31), vec![]]);
        assert_eq!(spill(31..32, 15), [15, 22, 31]);
        assert_eq!(spill(32..32, 32), [0; 0]);
    }

    /// Fails if a store that peers could repair is refused, or if a wrong mount is repaired.
    #[test]
    fn a_damaged_first_file_differs_from_a_missing_or_foreign_one() {
        let temporary = tempfile::tempdir().expect("a folder");
        let own = folder(temporary.path(), 7);
        assert!(!own.is_first_spill_damaged());
        folder(temporary.path(), 8).spill(Slot(0), &commands(0..5), Slot(0)).expect("written");
        assert!(!own.is_first_spill_damaged());
        fs::write(SPILLED_LOG.path(temporary.path(), Slot(0)), "torn").expect("written");
        assert!(own.is_first_spill_damaged());
    }

    /// Fails if all obsolete files go at once, if writes can outpace the removals, or if the caller
    /// does not learn of the remaining files.
    #[test]
    fn obsolete_files_are_removed_in_steps() {
        let temporary = tempfile::tempdir().expect("a folder");
        let folder = folder(temporary.path(), 7);
        let spill = |slots: Range<u64>, keep_from| {
            let has_more = folder.spill(Slot(slots.start), &commands(slots), Slot(keep_from));
            let files = SPILLED_LOG.list(&Os, temporary.path()).expect("listed");
            (files[0].0, has_more.expect("written"))
        };
        assert_eq!(spill(0..500, 0), (0, false));
        assert_eq!(spill(500..500, 405), (160, true));
        assert_eq!(spill(500..530, 405), (350, true));
        assert_eq!(spill(530..530, 405), (400, false));
    }

    /// Fails if the commands of a damaged, renamed or foreign file are used.
    #[test]
    fn corrupted_renamed_or_foreign_file_is_ignored() {
        let temporary = tempfile::tempdir().expect("a folder");
        let read = |node, from| folder(temporary.path(), node).read_spilled(Slot(from));
        let path = |slot| SPILLED_LOG.path(temporary.path(), Slot(slot));
        folder(temporary.path(), 7).spill(Slot(0), &commands(0..3), Slot(0)).expect("written");
        assert_eq!(read(8, 0).expect("read"), []);
        fs::copy(path(0), path(1)).expect("copied");
        assert_eq!(read(7, 1).expect("read"), []);
        let mut bytes = fs::read(path(0)).expect("read");
        *bytes.last_mut().expect("not empty") ^= 1;
        fs::write(path(0), bytes).expect("written");
        assert_eq!(read(7, 0).expect("read"), []);
    }

    /// Fails if the format changes.
    #[test]
    fn the_fixture_is_read() {
        let (path, file) =
            (Path::new(""), include_bytes!("../../../tests/fixtures/spilled-log.v1"));
        assert_eq!(folder(path, 7).decode_spilled(path, Slot(5), file), commands(5..8));
    }
}
