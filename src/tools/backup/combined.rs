//! The archive of one stopped store, with the entries that it has lost taken from other stores.

use std::sync::Arc;

use bytes::Bytes;

use super::stores::PAGE_BYTES;
use crate::paxos::{Command, Slot};
use crate::rsm::archive_store::{PrefixTest, prefix_by_pages};
use crate::rsm::repair::{Repair, Repairer};
use crate::rsm::{ArchiveError, ArchiveStore, Extent, HashSwitch};
use crate::storage::archive::ReadOnlyArchive;

const LOG_TARGET: &str = "indelible::backup::stores";

/// A view that changes no file.
#[derive(Clone, Debug)]
pub(super) struct CombinedArchive {
    pub(super) own: ReadOnlyArchive,
    /// The entries that the snapshot of this archive does not need.
    pub(super) base: Extent,
    /// The entries that this snapshot names.
    pub(super) named: Extent,
    /// The archives of all stores.
    pub(super) stores: Arc<[ReadOnlyArchive]>,
}

impl CombinedArchive {
    fn files(&self) -> impl Iterator<Item = Repairer> {
        self.stores.iter().filter_map(ReadOnlyArchive::files)
    }

    /// Moves the base past the last entry of `all` that no store has, to the next header of a
    /// segment: only those have the hash from which the later entries continue.
    pub(super) fn skip_lost(&mut self, all: Extent) {
        let mut next = self.base.end;
        while next < all.end {
            let page = self.own.page(next, PAGE_BYTES).ok();
            let page = page.or_else(|| self.entries_near_damage(next, PAGE_BYTES));
            if let Some((last, _)) = page.unwrap_or_default().last() {
                next = last.next();
                continue;
            }
            let parts = self.files().filter_map(|store| store.0.inspect(self.base, next));
            let after = parts.map(|part| part.to).min_by_key(|to| to.end);
            self.base = after.filter(|after| after.end < all.end).unwrap_or(all);
            next = self.base.end;
        }
    }

    /// Returns entries from a slot on: up to the next damage, or the rest of a damaged part.
    fn entries_near_damage(&self, from: Slot, bytes_max: usize) -> Option<Vec<(Slot, Bytes)>> {
        let Repairer(own) = self.own.files()?;
        let intact_in = |store: &dyn Repair, end| {
            Some(store.salvage(from..end, bytes_max).up_to_hole()).filter(|it| !it.is_empty())
        };
        if let Some(intact) = intact_in(&*own, Slot(u64::MAX)) {
            return Some(intact);
        }
        let damage = own.inspect(self.base, from).filter(|it| it.slots().contains(&from))?;
        // Such a part does not fit into memory, so only the hash of the whole backup checks it.
        if damage.is_too_long() {
            return self.files().find_map(|store| intact_in(&*store.0, damage.to.end));
        }
        let copies = self.files().flat_map(|Repairer(store)| {
            damage
                .left
                .holes
                .iter()
                .flat_map(move |hole| store.salvage(hole.clone(), usize::MAX).entries)
        });
        let Some(mut page) = damage.complete(copies) else {
            let holes = Vec::from_iter(
                damage.left.holes.iter().map(|it| format!("{}..{}", it.start, it.end)),
            );
            tracing::warn!(
                target: LOG_TARGET,
                "{}. Some entries in slots {} have no intact copy in any of the stores",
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
        self.own.cut(to).or_else(|error| match self.own.files() {
            // The last entries may be in another store, or below the base. No snapshot vouches
            // for a longer extent: after an omitted command, the files have different entries.
            Some(Repairer(files))
                if to.entries <= self.named.entries && files.cut_despite_damage(to) =>
            {
                self.own.cut(to)
            }
            Some(_) | None => Err(error),
        })
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        self.own.regain()
    }

    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        self.own.prefix(from, test).or_else(|_| prefix_by_pages(self, from, test))
    }

    fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        let own = self.own.read_spilled(from)?;
        if !own.is_empty() {
            return Ok(own);
        }
        let mut copies = self.stores.iter().filter_map(|store| store.read_spilled(from).ok());
        Ok(copies.find(|commands| !commands.is_empty()).unwrap_or_default())
    }

    fn repairer(&self) -> Option<Repairer> {
        self.own.files()
    }

    fn hash_switch(&self) -> Option<HashSwitch> {
        self.own.hash_switch()
    }

    fn set_hash_switch(&mut self, switch: HashSwitch) {
        self.own.set_hash_switch(switch);
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}
