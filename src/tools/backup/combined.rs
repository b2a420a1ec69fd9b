//! The archive of one stopped store, with the entries that it has lost taken from other stores.

use std::sync::Arc;

use bytes::Bytes;

use crate::paxos::{Command, Slot};
use crate::rsm::archive_store::{PrefixTest, prefix_by_pages};
use crate::rsm::repair::Repairer;
use crate::rsm::{ArchiveError, ArchiveStore, Extent};
use crate::storage::archive::ReadOnlyArchive;

const LOG_TARGET: &str = "indelible::backup::stores";

/// A view that changes no file.
#[derive(Clone, Debug)]
pub(super) struct CombinedArchive {
    pub(super) own: ReadOnlyArchive,
    /// The entries that the snapshot of this archive does not need.
    pub(super) base: Extent,
    /// The files of all stores.
    pub(super) stores: Arc<[Repairer]>,
}

impl CombinedArchive {
    /// Returns entries from a slot on: up to the next damage, or the rest of a damaged part.
    fn entries_near_damage(&self, from: Slot, bytes_max: usize) -> Option<Vec<(Slot, Bytes)>> {
        let Repairer(own) = self.own.files()?;
        let intact = own.salvage(from..Slot(u64::MAX), bytes_max).up_to_hole();
        if !intact.is_empty() {
            return Some(intact);
        }
        let damage = own.inspect(self.base, from).filter(|damage| !damage.is_too_long())?;
        let copies = self.stores.iter().flat_map(|Repairer(store)| {
            damage
                .left
                .holes
                .iter()
                .flat_map(|hole| store.salvage(hole.clone(), usize::MAX).entries)
        });
        let Some(mut page) = damage.complete(copies) else {
            let holes = Vec::from_iter(
                damage.left.holes.iter().map(|it| format!("{}..{}", it.start, it.end)),
            );
            tracing::warn!(
                target: LOG_TARGET,
                "{}. The other stores do not have all entries in the slots {}",
                damage.what, holes.join(", ")
            );
            return None;
        };
        page.retain(|(slot, _)| *slot >= from);
        Some(page)
    }
}

impl ArchiveStore for CombinedArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        self.own.append(entries)
    }

    fn extent(&self) -> Extent {
        self.own.extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        // The page must be as long as that of an intact store, because a replayed cut reads it.
        let mut page: Vec<(Slot, Bytes)> = Vec::new();
        let mut bytes = 0;
        loop {
            let next = page.last().map_or(from, |(slot, _)| slot.next());
            let read = match self.own.page(next, bytes_max) {
                Ok(rest) if page.is_empty() => return Ok(rest),
                Ok(rest) if rest.is_empty() => return Ok(page),
                result => result,
            };
            let part =
                read.or_else(|error| self.entries_near_damage(next, bytes_max).ok_or(error))?;
            for (slot, body) in part {
                bytes += body.len();
                if bytes > bytes_max && !page.is_empty() {
                    return Ok(page);
                }
                page.push((slot, body));
            }
        }
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        // The archive may end here already, in a damaged segment that a cut would read.
        if to == self.extent() { Ok(()) } else { self.own.cut(to) }
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        self.own.regain()
    }

    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        self.own.prefix(from, test).or_else(|_| prefix_by_pages(self, from, test))
    }

    fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        self.own.read_spilled(from)
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}
