//! A simulated archive and snapshot store. A power cut shortens or tears the unsynced end of the
//! archive. Snapshots are renamed into place, so each one is either complete or absent. As in the
//! real store (`storage::archive`), checksums detect damage whenever data is read, but do not
//! protect an entry afterwards.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use fastrand::Rng;

use crate::paxos::Slot;
use crate::rsm::{ArchiveError, ArchiveStore, Extent, SnapshotStore};
use crate::wire::service_tag::POLL;

/// The archive and snapshots of one node, which survive its crashes. Clones share the contents.
#[derive(Clone, Debug)]
pub(crate) struct SimArchive(Arc<Mutex<ArchiveState>>);

#[derive(Debug)]
struct ArchiveState {
    rng: Rng,
    /// All stored entries, including those above the point where the archive was cut.
    entries: Vec<(Slot, Bytes)>,
    /// The extent of the archive before each entry, and after the last.
    extents: Vec<Extent>,
    /// The number of entries that belong to the archive now.
    end: usize,
    synced: usize,
    snapshots: BTreeMap<Slot, Saved>,
    /// The index of an entry that was damaged on the disk.
    rotten: Option<usize>,
    /// The index of an unsynced entry that a crash tore.
    torn: Option<usize>,
    /// The share of pages in which a bit flips after reading.
    flips: f64,
}

#[derive(Debug)]
struct Saved {
    archive: Extent,
    bytes: Bytes,
    is_whole: bool,
}

/// The maximum number of entries that are recovered at a time.
const PIECE: usize = 3;

impl SimArchive {
    pub(crate) fn new(seed: u64, flips: f64) -> SimArchive {
        SimArchive(Arc::new(Mutex::new(ArchiveState {
            rng: Rng::with_seed(seed),
            entries: Vec::new(),
            extents: vec![Extent::default()],
            end: 0,
            synced: 0,
            snapshots: BTreeMap::new(),
            rotten: None,
            torn: None,
            flips,
        })))
    }

    fn state(&self) -> MutexGuard<'_, ArchiveState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates the end of the process. In half of the cases the power fails as well, which
    /// shortens or tears the unsynced end of the archive.
    pub(crate) fn crash(&self) {
        let mut state = self.state();
        let synced = state.synced;
        if state.rng.bool() {
            let all = state.entries.len();
            let left = state.rng.usize(synced..=all);
            state.shorten(left);
            if left > synced && state.rng.bool() {
                state.torn = Some(state.rng.usize(synced..left));
            }
        }
        state.end = state.entries.len();
    }

    /// Returns the number of readable entries, including those above the end of the archive.
    #[cfg(test)]
    pub(crate) fn found(&self) -> u64 {
        let state = self.state();
        let bad = [state.rotten, state.torn].into_iter().flatten().min();
        bad.unwrap_or(usize::MAX).min(state.entries.len()) as u64
    }

    /// Ends the bit flips in pages for the rest of the run.
    pub(crate) fn spare(&self) {
        self.state().flips = 0.0;
    }

    /// Damages a snapshot or an archive entry while the node is down. Returns a description.
    pub(crate) fn rot(&self) -> Option<&'static str> {
        let mut state = self.state();
        let at = state.rng.usize(0..2);
        if at == 0 {
            // Damages the newest snapshot most of the time, because it matters most.
            let slots: Vec<Slot> = state.snapshots.keys().rev().copied().collect();
            let older = slots.len() > 1 && state.rng.u8(0..4) == 0;
            let victim = *slots.get(usize::from(older))?;
            state.snapshots.get_mut(&victim)?.is_whole = false;
            return Some("a bit of a snapshot flips");
        }
        let synced = state.synced;
        if synced == 0 {
            return None;
        }
        let victim = state.rng.usize(0..synced);
        state.rotten = Some(victim);
        Some("a bit of the archive flips")
    }

    /// Whether the store has damage that a log cannot repair.
    pub(crate) fn is_rotten(&self) -> bool {
        let state = self.state();
        state.rotten.is_some() || state.snapshots.values().any(|saved| !saved.is_whole)
    }
}

impl ArchiveState {
    fn shorten(&mut self, entries: usize) {
        self.entries.truncate(entries);
        self.extents.truncate(entries + 1);
        self.end = self.end.min(entries);
        self.synced = self.synced.min(entries);
        self.rotten = self.rotten.filter(|at| *at < entries);
        self.torn = self.torn.filter(|at| *at < entries);
    }

    fn extent(&self) -> Extent {
        self.extents[self.end]
    }

    /// Returns the number of entries at this extent, or `None` if the archive never had this
    /// extent.
    fn place(&self, extent: Extent) -> Option<usize> {
        let place = usize::try_from(extent.entries).ok()?;
        (self.extents[..=self.end].get(place) == Some(&extent)).then_some(place)
    }

    fn whole(&self, from: usize, to: usize) -> Result<(), ArchiveError> {
        match self.rotten {
            Some(at) if (from..to).contains(&at) => Err(damaged(&format!("entry {at}"))),
            Some(_) | None => Ok(()),
        }
    }
}

fn damaged(what: &str) -> ArchiveError {
    ArchiveError::Damaged { path: PathBuf::from("sim"), what: what.to_owned() }
}

impl ArchiveStore for SimArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        let mut state = self.state();
        if !entries.is_empty() {
            let end = state.end;
            state.shorten(end);
        }
        state.end += entries.len();
        for (slot, body) in entries {
            let extent = state.extents[state.entries.len()].then(*slot, body);
            state.entries.push((*slot, body.clone()));
            state.extents.push(extent);
        }
        Ok(())
    }

    fn extent(&self) -> Extent {
        self.state().extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let mut state = self.state();
        let archive = &state.entries[..state.end];
        let first = archive.partition_point(|(slot, _)| *slot < from);
        let mut bytes = 0_usize;
        let fits = archive[first..].iter().take_while(|(_, body)| {
            bytes = bytes.saturating_add(body.len());
            bytes <= bytes_max
        });
        let count = fits.count().max(1).min(archive.len() - first);
        state.whole(first, first + count)?;
        let mut page = state.entries[first..first + count].to_vec();
        // Bits flip on the way to the network. Queries read the entries of polls one at a time.
        let is_query = bytes_max == 0 && page.iter().all(|(_, body)| body.starts_with(&[POLL]));
        if count > 0 && !is_query && state.flips > 0.0 && state.rng.f64() < state.flips {
            let (_, body) = &mut page[state.rng.usize(0..count)];
            let flipped = body.iter().rev().enumerate().map(|(at, byte)| byte ^ u8::from(at == 0));
            *body = flipped.rev().collect();
        }
        Ok(page)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let mut state = self.state();
        let place = state.place(to).ok_or_else(|| damaged("it does not go so far"))?;
        state.whole(0, place)?;
        state.end = place;
        let gone = |saved: &Saved| saved.archive.entries > to.entries;
        state.snapshots.retain(|_, saved| !gone(saved));
        Ok(())
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        let mut state = self.state();
        let from = state.end;
        let all = state.entries.len().min(from + PIECE);
        let bad = [state.rotten, state.torn].into_iter().flatten().filter(|at| *at >= from).min();
        state.end = all.min(bad.unwrap_or(all));
        state.synced = state.synced.max(state.end);
        Ok(state.end > from)
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

impl SnapshotStore for SimArchive {
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
        let mut state = self.state();
        let place = state.place(archive).expect("what a snapshot names is appended before");
        state.synced = state.synced.max(place);
        let saved = Saved { archive, bytes: Bytes::copy_from_slice(snapshot), is_whole: true };
        state.snapshots.split_off(&slot.next());
        state.snapshots.insert(slot, saved);
        while state.snapshots.len() > 2 {
            state.snapshots.pop_first();
        }
        Ok(())
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let state = self.state();
        let usable = |saved: &&Saved| saved.is_whole && state.place(saved.archive).is_some();
        let kept = state.snapshots.iter().rev().filter(|(_, saved)| usable(saved));
        Ok(kept.map(|(slot, saved)| (*slot, saved.bytes.clone())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::archive_store::contract;

    #[test]
    fn it_keeps_the_contract_of_every_shelf() {
        let archive = SimArchive::new(7, 0.0);
        let tear = || {
            let mut state = archive.state();
            state.torn = state.entries.len().checked_sub(1);
        };
        contract::run(|| archive.clone(), tear);
    }
}
