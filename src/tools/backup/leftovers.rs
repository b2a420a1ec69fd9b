//! Uses the intact entries of the stores' histories where a backup cannot have all of them.

use std::collections::BTreeSet;
use std::path::Path;

use super::stores::describe_slots;
use crate::paxos::Slot;
use crate::rsm::repair::Repairer;
use crate::rsm::{Archive, Executor, Extent, StateMachine};

/// Replaces a history whose last file is damaged by its newest entry, because a store checks its
/// snapshot against that entry. Returns the extent that precedes it, unless it is lost too.
///
/// The true hash of that extent is unknown, so the history gets a new one. No replica has this
/// hash, and the state is then only good for a new cluster.
pub(super) fn keep_newest_entry(
    executor: &mut Executor<impl StateMachine>,
    histories: impl IntoIterator<Item = Repairer>,
) -> Option<Extent> {
    let all = executor.archive().extent();
    let slot = Slot(all.end.0.checked_sub(1)?);
    let copy = |Repairer(files)| files.find_copies(slot..all.end, usize::MAX).entries.pop();
    let (_, body) = histories.into_iter().find_map(copy)?;
    let bytes = all.bytes.checked_sub(body.len() as u64)?;
    let base = Extent { end: slot, entries: all.entries - 1, bytes, ..all };
    let mut archive = Archive::default();
    archive.set_hash_switch(executor.archive().hash_switch());
    archive.skip_to(base)?;
    archive.append(slot, body);
    *executor.archive_mut() = archive;
    Some(base)
}

/// Returns a sentence for each store whose history has entries that the backup lacks: those of the
/// `omitted` slots, and those from the backup's `end` on. Each sentence begins with a full stop.
pub(super) fn describe<'a>(
    histories: impl IntoIterator<Item = (&'a Path, Repairer)>,
    omitted: &[Slot],
    end: Slot,
) -> String {
    let mut sentences = String::new();
    let mut reported = BTreeSet::new();
    for (store, files) in histories {
        let slots = files.copies_from(omitted.first().copied().unwrap_or(end)).map(|it| it.0);
        let lacking = slots.filter(|slot| *slot >= end || omitted.binary_search(slot).is_ok());
        let new = Vec::from_iter(lacking.filter(|slot| reported.insert(*slot)));
        if !new.is_empty() {
            sentences += &format!(
                ". The history in {} still has the entries of {}, which the backup cannot use \
                 without their commands; keep that store",
                store.join("archive").display(),
                describe_slots(&new)
            );
        }
    }
    sentences
}
