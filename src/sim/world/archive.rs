//! A node's archive and snapshots: the real store (`storage::archive`) on simulated files.
//!
//! A crash may come between any two file operations, and half of all crashes are power cuts. Bits
//! flip in two places: in the files, where checksums detect the damage, and in pages already read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use fastrand::Rng;

use crate::node::SnapshotJob;
use crate::node::snapshot_codec::decode_head_prefix;
use crate::paxos::{AcceptorState, Command, Slot};
use crate::rsm::archive_store::PrefixTest;
use crate::rsm::repair::{Repair, Repairer};
use crate::rsm::{
    ArchiveError, ArchiveStore, Extent, HashSwitch, SnapshotBytes, SnapshotStore, Spool,
    WriteSnapshot,
};
use crate::services::all::topics::EventHead;
use crate::storage::archive::sim::SimFiles;
use crate::storage::archive::{DiskArchive, ReadOnlyArchive};
use crate::storage::disk::space::Space;
use crate::wire::service_tag::POLL;

/// The archive and snapshots of one node, which survive its crashes. Clones share the contents.
#[derive(Clone, Debug)]
pub(crate) struct SimArchive(Arc<Mutex<ArchiveState>>);

#[derive(Debug)]
struct ArchiveState {
    rng: Rng,
    files: SimFiles,
    segment_bytes: u64,
    /// The store as the node's latest process has opened it.
    store: DiskArchive,
    /// A cache of the store's snapshots, since the checks read them after most events.
    snapshots: Option<Vec<(Slot, Bytes)>>,
    /// The share of pages in which a bit flips after reading.
    flips: f64,
    /// The slot of the last removal, which is checked against the snapshots.
    removed_below: Slot,
    /// For each time that the node has dropped its snapshots, the slot of the older one.
    drops: Vec<Option<Slot>>,
    /// The number of file operations that succeed from the next drop on, if a test limits them.
    operations_after_drop: Option<u32>,
    /// The files that were damaged. The gap that one leaves may outlast the file.
    damaged: Vec<String>,
    /// Whether the files may have damage that is not repaired yet.
    needs_scrub: bool,
}

impl ArchiveState {
    /// Discards the conclusions that a new snapshot outdates, and returns the store to write it to.
    fn begin_snapshot(&mut self) -> &mut DiskArchive {
        self.snapshots = None;
        // A restart may have avoided the damage only through the snapshot that this one replaces.
        self.needs_scrub |= !self.damaged.is_empty();
        &mut self.store
    }
}

/// A planned crash happens within this many file operations: about one snapshot or start.
const CRASH_OPERATIONS: u32 = 14;

/// Returns the extent of the entries that an encoded snapshot does not need.
pub(crate) fn base_of(snapshot: &[u8]) -> Extent {
    decode_head_prefix(snapshot).map(|(head, _)| head.base()).unwrap_or_default()
}

impl SimArchive {
    pub(crate) fn new(seed: u64, flips: f64) -> SimArchive {
        let (mut rng, files) = (Rng::with_seed(seed), SimFiles::default());
        // A segment holds between one and about fifty entries.
        let segment_bytes = 128 << rng.u8(0..5);
        let store = files.open_archive(segment_bytes).expect("there are no files yet");
        let state = ArchiveState {
            rng,
            files,
            segment_bytes,
            store,
            snapshots: None,
            flips,
            removed_below: Slot(0),
            drops: Vec::new(),
            operations_after_drop: None,
            damaged: Vec::new(),
            needs_scrub: false,
        };
        SimArchive(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, ArchiveState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the files for a starting node.
    pub(crate) fn open(&self, log: impl FnOnce() -> AcceptorState) -> Result<(), ArchiveError> {
        let mut state = self.state();
        state.store = state.files.open_beside_log(state.segment_bytes, log)?;
        assert!(!state.files.has_unfinished(), "a temporary file was left behind after startup");
        state.snapshots = None;
        Ok(())
    }

    /// Opens the files as a tool does, on a disk that has gone read-only.
    pub(crate) fn read_only(&self) -> Result<ReadOnlyArchive, ArchiveError> {
        self.state().files.read_archive()
    }

    /// Like [`read_only`](SimArchive::read_only), for the files that a power cut would leave now.
    pub(crate) fn after_power_cut(&self, rng: &mut Rng) -> Result<ReadOnlyArchive, ArchiveError> {
        self.state().files.after_power_cut(rng).read_archive()
    }

    /// Makes one of the next few file operations fail, which stops the node.
    pub(crate) fn plan_crash(&self) {
        let state = &mut *self.state();
        state.files.fail_after(Some(state.rng.u32(0..CRASH_OPERATIONS)));
    }

    pub(crate) fn cancel_crash(&self) {
        self.state().files.fail_after(None);
    }

    /// Simulates the end of the process, perhaps while it stores a snapshot. In half of the cases
    /// the power fails as well.
    pub(crate) fn crash(&self, storing: Option<&SnapshotJob>) {
        if let Some(job) = storing {
            self.plan_crash();
            // The node crashes, so it never sees the result.
            let _ = job.run(&mut self.clone(), || false);
        }
        self.cancel_crash();
        let state = &mut *self.state();
        if state.rng.bool() {
            state.files = state.files.after_power_cut(&mut state.rng);
        }
    }

    /// Returns the number of readable entries, including those above the end of the archive.
    #[cfg(test)]
    pub(crate) fn found(&self) -> u64 {
        let mut archive = self.read_only().expect("no damage");
        while archive.regain().expect("no damage") {}
        archive.extent().entries
    }

    /// Ends the faults of the files and the pages for the rest of the run.
    pub(crate) fn stop_faults(&self) {
        self.cancel_crash();
        self.free();
        self.state().flips = 0.0;
    }

    /// Fills the disk with other data, until this much is free.
    pub(crate) fn fill(&self, free_bytes: u64, free_inodes: u64) {
        self.state().files.fill(free_bytes, free_inodes);
    }

    /// Removes that data.
    pub(crate) fn free(&self) {
        self.state().files.free();
    }

    /// Returns the space of the disk, and the bytes that the next snapshot has yet to take.
    pub(crate) fn measure(&self) -> (Space, u64) {
        let files = &self.state().files;
        (files.space(), files.next_snapshot_bytes())
    }

    pub(crate) fn descriptors(&self) -> usize {
        self.state().files.descriptors()
    }

    /// Whether the file of an unfinished snapshot exists.
    pub(crate) fn has_unfinished(&self) -> bool {
        self.state().files.has_unfinished()
    }

    /// The paths of all files that end with this suffix, ascending.
    pub(crate) fn paths(&self, suffix: &str) -> Vec<String> {
        self.state().files.paths(suffix)
    }

    /// Flips a bit of a file or makes it unreadable, unless it is empty or damaged: a second flip
    /// could undo the first.
    pub(crate) fn damage(&self, path: &str, rng: &mut Rng) {
        let ArchiveState { files, damaged, needs_scrub, .. } = &mut *self.state();
        *needs_scrub = true;
        if !damaged.iter().any(|it| it == path) && files.flip_bit(path, rng).is_some() {
            if rng.u8(0..4) == 0 {
                files.make_unreadable(path);
            }
            damaged.push(path.to_owned());
        }
    }

    /// Leaves the damage so far to the node's own reads, as if the next scrub were hours away.
    #[cfg(test)]
    pub(crate) fn postpone_scrub(&self) {
        self.state().needs_scrub = false;
    }

    /// Damages a snapshot or a segment while the node is down. Returns a description.
    pub(crate) fn rot(&self) -> Option<&'static str> {
        let ArchiveState { rng, files, damaged, needs_scrub, .. } = &mut *self.state();
        *needs_scrub = true;
        if rng.bool() {
            // Damages the newest snapshot most of the time, because it matters most.
            let paths = files.paths(".snap");
            let is_older = paths.len() > 1 && rng.u8(0..4) == 0;
            let path = paths.into_iter().rev().nth(usize::from(is_older))?;
            files.flip_bit(&path, rng)?;
            damaged.push(path);
            return Some("a bit flipped in a snapshot");
        }
        let path = rng.choice([files.paths(".seg"), files.paths(".log")].concat())?;
        files.flip_bit(&path, rng)?;
        damaged.push(path);
        Some("a bit flipped in the archive")
    }

    /// Damages a random segment, and returns a description.
    pub(crate) fn damage_segment(&self, rng: &mut Rng) -> Option<String> {
        let mut state = self.state();
        let path = rng.choice(state.files.paths(".seg"))?;
        let what = format!("{path} {}", state.files.damage(&path, rng)?);
        state.damaged.push(path);
        state.needs_scrub = true;
        Some(what)
    }

    /// Flips one bit of an intact entry. `choice` selects the bit.
    #[cfg(test)]
    pub(crate) fn damage_entry(&self, slot: Slot, body: &[u8], choice: usize) {
        let mut state = self.state();
        state.files.damage_entry(slot, body, choice);
        state.needs_scrub = true;
    }

    /// Whether the files hold this entry intact.
    pub(crate) fn has_entry(&self, slot: Slot, body: &[u8]) -> bool {
        self.state().files.find_entry(slot, body).is_some()
    }

    /// Whether the files may have damage that is not repaired yet.
    pub(crate) fn needs_scrub(&self) -> bool {
        self.state().needs_scrub
    }

    /// Scrubs a random file, at one in four calls.
    pub(crate) fn scrub_one(&self, rng: &mut Rng) {
        let store = &self.state().store;
        if rng.u8(0..4) == 0
            && let Some(file) = rng.choice(store.files())
        {
            store.scrub(file, &mut || true);
        }
    }

    /// Scrubs all files, unless the running node can read its history from `first` on, and a
    /// restart could too.
    pub(crate) fn scrub_all(&self, first: Slot) {
        let mut state = self.state();
        let store = state.store.clone();
        let read = || {
            let restarted = state.files.read_archive()?;
            let newest = restarted.kept()?.into_iter().next();
            let base = newest.map(|(_, snapshot)| base_of(&snapshot).end).unwrap_or_default();
            restarted.page(base, usize::MAX)?;
            store.page(first.max(base), usize::MAX)
        };
        state.needs_scrub = read().is_err();
        if state.needs_scrub {
            store.files().into_iter().for_each(|file| store.scrub(file, &mut || true));
        }
    }

    /// Whether any file was ever damaged.
    pub(crate) fn is_rotten(&self) -> bool {
        !self.state().damaged.is_empty()
    }

    /// Whether a snapshot was ever damaged, and no intact one is left.
    pub(crate) fn has_only_damaged_snapshots(&self) -> bool {
        let was_damaged = self.state().damaged.iter().any(|path| path.starts_with("snapshots/"));
        was_damaged && self.kept().is_ok_and(|intact| intact.is_empty())
    }

    /// For each time that the node has dropped its snapshots, the slot of the older one.
    pub(crate) fn drops(&self) -> Vec<Option<Slot>> {
        self.state().drops.clone()
    }

    /// Checks that no stored snapshot needs an entry below this slot.
    fn check_removal(&self, slot: Slot) -> Result<(), ArchiveError> {
        for (at, snapshot) in self.kept()? {
            let needed = base_of(&snapshot).end;
            let is_empty =
                decode_head_prefix(&snapshot).is_some_and(|it| it.0.archive.entries == 0);
            assert!(
                slot <= needed || is_empty,
                "invariant `retention` violated: entries below slot {slot} were deleted, but \
                 snapshot {at} needs them from slot {needed}"
            );
        }
        Ok(())
    }

    /// The first slots of the segments in the files, ascending.
    #[cfg(test)]
    pub(crate) fn segments(&self) -> Vec<Slot> {
        let slot =
            |path: &String| path.strip_prefix("archive/")?.strip_suffix(".seg")?.parse().ok();
        self.state().files.paths(".seg").iter().filter_map(slot).map(Slot).collect()
    }

    /// Stops the node this many file operations after it next begins to drop its snapshots.
    #[cfg(test)]
    pub(crate) fn fail_after_drop(&self, operations: u32) {
        self.state().operations_after_drop = Some(operations);
    }
}

impl ArchiveStore for SimArchive {
    fn append(&mut self, entries: &[(Slot, Bytes)]) -> Result<(), ArchiveError> {
        let switch = self.hash_switch().unwrap_or_default();
        self.append_up_to(entries, self.extent().and_all(switch, entries))
    }

    fn append_up_to(&mut self, entries: &[(Slot, Bytes)], to: Extent) -> Result<(), ArchiveError> {
        let ArchiveState { store, files, damaged, needs_scrub, .. } = &mut *self.state();
        // Damage to a segment whose entries were all cut matters again when it gets new ones.
        if !damaged.is_empty() && !entries.is_empty() {
            *needs_scrub |= files.paths(".seg").last().is_some_and(|last| damaged.contains(last));
        }
        store.append_up_to(entries, to)
    }

    fn extent(&self) -> Extent {
        self.state().store.extent()
    }

    fn page(&self, from: Slot, bytes_max: usize) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let mut state = self.state();
        let mut page = state.store.page(from, bytes_max)?;
        let count = page.len();
        // Bits flip on the way to the network. Queries read the entries of polls one at a time.
        let is_query = bytes_max == 0 && page.iter().all(|(_, body)| body.starts_with(&[POLL]));
        if count > 0 && !is_query && state.flips > 0.0 && state.rng.f64() < state.flips {
            let (_, body) = &mut page[state.rng.usize(0..count)];
            // A cut reads pages too, and only the content of an entry stays out of the state. The
            // origin of an event follows its content.
            let content_end = EventHead::of(body).map_or(body.len(), |head| head.event.len());
            let flipped =
                body.iter().zip(1..).map(|(byte, end)| byte ^ u8::from(end == content_end));
            *body = flipped.collect();
        }
        Ok(page)
    }

    fn cut(&mut self, to: Extent) -> Result<(), ArchiveError> {
        let mut state = self.state();
        state.snapshots = None;
        state.store.cut(to)
    }

    fn regain(&mut self) -> Result<bool, ArchiveError> {
        self.state().store.regain()
    }

    fn spool(&self, length: u64, hash: u64) -> Result<Spool, ArchiveError> {
        self.state().store.spool(length, hash)
    }

    fn can_spill(&self) -> bool {
        true
    }

    fn spill(
        &mut self,
        first: Slot,
        commands: &[Command],
        keep_from: Slot,
    ) -> Result<bool, ArchiveError> {
        self.state().store.spill(first, commands, keep_from)
    }

    fn read_spilled(&self, from: Slot) -> Result<Vec<Command>, ArchiveError> {
        self.state().store.read_spilled(from)
    }

    fn prefix(&self, from: Extent, test: PrefixTest<'_>) -> Result<Extent, ArchiveError> {
        self.state().store.prefix(from, test)
    }

    fn remove_before(&mut self, slot: Slot) -> Result<(), ArchiveError> {
        if std::mem::replace(&mut self.state().removed_below, slot) != slot {
            self.check_removal(slot)?;
        }
        self.state().store.remove_before(slot)
    }

    fn remove_all_before(&mut self, slot: Slot) -> Result<(), ArchiveError> {
        self.check_removal(slot)?;
        self.state().store.remove_all_before(slot)
    }

    fn drop_snapshots(&mut self) -> Result<bool, ArchiveError> {
        let older = self.kept()?.get(1).map(|(slot, _)| *slot);
        let mut state = self.state();
        state.snapshots = None;
        state.drops.push(older);
        if let Some(operations) = state.operations_after_drop.take() {
            state.files.fail_after(Some(operations));
        }
        state.store.drop_snapshots()
    }

    fn has_dropped_snapshots(&self) -> Result<bool, ArchiveError> {
        self.state().store.has_dropped_snapshots()
    }

    fn has_snapshot_files(&self) -> Result<bool, ArchiveError> {
        self.state().store.has_snapshot_files()
    }

    fn skip_to(&mut self, base: Extent) -> Result<(), ArchiveError> {
        self.state().store.skip_to(base)
    }

    fn check_base(&self, base: Extent) -> Result<(), ArchiveError> {
        self.state().store.check_base(base)
    }

    fn repairer(&self) -> Option<Repairer> {
        self.state().store.repairer()
    }

    fn hash_switch(&self) -> Option<HashSwitch> {
        self.state().store.hash_switch()
    }

    fn set_hash_switch(&mut self, switch: HashSwitch) {
        self.state().store.set_hash_switch(switch);
    }

    fn clone_box(&self) -> Box<dyn ArchiveStore> {
        Box::new(self.clone())
    }
}

impl SnapshotStore for SimArchive {
    fn store(&mut self, slot: Slot, archive: Extent, snapshot: &[u8]) -> Result<(), ArchiveError> {
        self.state().begin_snapshot().store(slot, archive, snapshot)
    }

    fn store_from(
        &mut self,
        slot: Slot,
        archive: Extent,
        length: u64,
        write: &mut WriteSnapshot<'_>,
    ) -> Result<(), ArchiveError> {
        self.state().begin_snapshot().store_from(slot, archive, length, write)
    }

    fn stored(&self) -> Result<Vec<(Slot, SnapshotBytes)>, ArchiveError> {
        self.state().store.stored()
    }

    fn kept(&self) -> Result<Vec<(Slot, Bytes)>, ArchiveError> {
        let mut state = self.state();
        let snapshots = match state.snapshots.take() {
            Some(snapshots) => snapshots,
            None => state.store.kept()?,
        };
        Ok(state.snapshots.insert(snapshots).clone())
    }
}
