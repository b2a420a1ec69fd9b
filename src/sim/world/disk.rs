//! A simulated disk: holds the same bytes as a real log, and fails as real disks do.
//!
//! The code of the real store (`wal::log_codec`) writes and reads the bytes on this disk. The disk
//! also keeps the *image*: the acceptor state that a node would recover after a crash now. The
//! checks read this image, and compare each restart with it.
//!
//! A power cut leaves a prefix of the values of the current commit. The last value may be torn,
//! since sled's own log ends at the first incomplete record. The high-water mark is either the old
//! or the new one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;

use crate::paxos::{AcceptorState, Incarnation, NodeId, Record, Wal};
use crate::sim::checks::votes::Store;
use crate::sim::faults::bit_rot::{self, BitRot};
use crate::sim::faults::scenario;
use crate::storage::wal::Identity;
use crate::storage::wal::log_codec::{self, DecodedLog, Fault, LogEncoder, Mark};

/// The disk of one node. Clones share the same contents, and the disk survives crashes of the node.
#[derive(Clone, Debug)]
pub(crate) struct Disk(Rc<RefCell<DiskState>>);

#[derive(Clone, Debug)]
struct DiskState {
    node: NodeId,
    rng: Rng,
    scenario: scenario::Disk,
    faults: bool,
    incarnation: Incarnation,
    fingerprint: u32,
    values: BTreeMap<u64, Vec<u8>>,
    high_water: Mark,
    encoder: LogEncoder,
    image: AcceptorState,
    /// The records written since the last call of `take_written`.
    written: Vec<Record>,
    /// Whether an error has occurred. Errors are final: the disk accepts no more writes afterwards.
    failed: bool,
    /// How long the commits of the current turn took, in ticks.
    busy_ticks: u64,
    /// The duration of each sync while the disk is slow, in ticks.
    sync_ticks: u64,
    rot: Option<BitRot>,
    /// A copy of the whole store, taken at some earlier time.
    backup: Option<Box<Backup>>,
    /// Whether the store was rolled back to its backup, and so must not count towards a quorum.
    is_rolled_back: bool,
    /// Whether the backup has replaced the contents, even if other nodes cannot notice that.
    has_old_log: bool,
    /// Whether the store was formatted as new after a loss, and so must not count in a quorum.
    is_reformatted: bool,
    /// Whether the store is marked as founding: `node --init` created it, and it cannot vote yet.
    is_founding: bool,
    /// Whether `node --init` created this store, or the store that it replaces.
    began_with_init: bool,
}

#[derive(Clone, Debug)]
struct Backup {
    values: BTreeMap<u64, Vec<u8>>,
    high_water: Mark,
    image: AcceptorState,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskError {
    /// The power failed, or the disk did, during a commit.
    #[error("a commit failed")]
    Commit,
    /// The log lacks acknowledged data, or holds damaged data.
    #[error("cannot load the log: {0}")]
    Refused(String),
}

/// The average number of commits between two optional writes of the high-water mark.
const HIGH_WATER_INTERVAL: u32 = 32;

/// The average number of commits between two backups of the whole store.
const BACKUP_INTERVAL: u32 = 64;

/// The number of last commits whose repair is checked. Each check reads the whole log.
const CHECKED_COMMITS_MAX: usize = 256;

impl Disk {
    pub(crate) fn new(node: NodeId, seed: u64, scenario: scenario::Disk) -> Disk {
        Disk::of((node, Incarnation(1)), seed, scenario)
    }

    /// Creates the disk of a store that replaces a lost one.
    pub(crate) fn in_place_of(lost: &Disk, seed: u64) -> Disk {
        let inner = lost.0.borrow();
        let store = (inner.node, Incarnation(inner.incarnation.0 + 1));
        let disk = Disk::of(store, seed, inner.scenario.clone()).without_vote();
        disk.0.borrow_mut().faults = inner.faults;
        disk.0.borrow_mut().began_with_init = inner.began_with_init;
        disk
    }

    /// Writes the first commit of a store that begins without the right to vote.
    fn without_vote(self) -> Disk {
        self.with_records(&[Record::Standing { pledges: 0, votes: false }])
    }

    /// Writes the first commit of a new store, which never fails.
    pub(crate) fn with_records(self, records: &[Record]) -> Disk {
        {
            let mut new = self.0.borrow_mut();
            let writing = new.encoder.write(records);
            new.store_values(writing.first, &writing.values);
            new.apply(records);
        }
        self
    }

    /// Creates the disk of a machine that joins the cluster, and does not vote yet.
    pub(crate) fn joining(node: NodeId, seed: u64, scenario: scenario::Disk) -> Disk {
        Disk::of((node, Incarnation(1)), seed, scenario).without_vote()
    }

    /// Creates the disk of a store that was formatted as new, although it should have been created
    /// as the replacement of a lost store.
    pub(crate) fn reformatted(lost: &Disk, seed: u64) -> Disk {
        let inner = lost.0.borrow();
        let store = (inner.node, Incarnation(inner.incarnation.0 + 1));
        let disk = Disk::of(store, seed, inner.scenario.clone());
        {
            let mut new = disk.0.borrow_mut();
            (new.faults, new.is_reformatted) = (inner.faults, true);
        }
        disk
    }

    /// Marks a new disk as a founding store.
    pub(crate) fn founding(self) -> Disk {
        self.0.borrow_mut().is_founding = true;
        self.0.borrow_mut().began_with_init = true;
        self
    }

    /// Creates the store that `node --init` makes on an emptied volume. This store is allowed to
    /// vote only if no earlier store of the node has voted.
    pub(crate) fn emptied(lost: &Disk, seed: u64, has_voted: bool) -> Disk {
        let disk = Disk::reformatted(lost, seed).founding();
        disk.0.borrow_mut().is_reformatted = has_voted;
        disk
    }

    pub(crate) fn began_with_init(&self) -> bool {
        self.0.borrow().began_with_init
    }

    pub(crate) fn is_founding(&self) -> bool {
        self.0.borrow().is_founding
    }

    /// Creates the empty disk of this store.
    pub(crate) fn of((node, incarnation): Store, seed: u64, scenario: scenario::Disk) -> Disk {
        let fingerprint = Identity::new("sim", node, incarnation).fingerprint();
        Disk(Rc::new(RefCell::new(DiskState {
            node,
            incarnation,
            rng: Rng::with_seed(seed),
            scenario,
            faults: true,
            fingerprint,
            values: BTreeMap::new(),
            high_water: Mark::default(),
            encoder: LogEncoder::fresh(fingerprint),
            image: AcceptorState::default(),
            written: Vec::new(),
            failed: false,
            busy_ticks: 0,
            sync_ticks: 0,
            rot: None,
            backup: None,
            is_rolled_back: false,
            has_old_log: false,
            is_reformatted: false,
            is_founding: false,
            began_with_init: false,
        })))
    }

    /// Ends all disk faults for the rest of the run.
    pub(crate) fn stop_faults(&self) {
        self.0.borrow_mut().faults = false;
        self.slow_down(0);
    }

    /// Makes each sync of a late commit take this time, until [`stop_faults`](Disk::stop_faults).
    pub(crate) fn slow_down(&self, sync_ticks: u64) {
        self.0.borrow_mut().sync_ticks = sync_ticks;
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.0.borrow().sync_ticks > 0
    }

    /// Returns how long the commits took since the last call, in ticks.
    pub(crate) fn take_busy(&self) -> u64 {
        std::mem::take(&mut self.0.borrow_mut().busy_ticks)
    }

    /// Draws the duration of a commit, in ticks.
    pub(crate) fn draw_delay(&self) -> u64 {
        let mut inner = self.0.borrow_mut();
        inner.wait();
        // A commit syncs the log, and often the high-water mark after it.
        let syncs = if inner.sync_ticks > 0 { inner.rng.u64(1..=2) } else { 0 };
        std::mem::take(&mut inner.busy_ticks) + syncs * inner.sync_ticks
    }

    pub(crate) fn busy(&self) -> u64 {
        self.0.borrow().busy_ticks
    }

    /// Calls `read` with the state that a node would recover after a crash now.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&AcceptorState) -> T) -> T {
        read(&self.0.borrow().image)
    }

    /// Returns the records that reached the disk since the last call.
    pub(crate) fn take_written(&self) -> Vec<Record> {
        std::mem::take(&mut self.0.borrow_mut().written)
    }

    /// Like [`take_written`](Disk::take_written), but does not clear the records.
    pub(crate) fn written(&self) -> Vec<Record> {
        self.0.borrow().written.clone()
    }

    /// Returns the numbered records that a node would read after a crash now.
    pub(crate) fn records(&self) -> Vec<(u64, Record)> {
        self.0.borrow().reading().expect("it was read at the start").records
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.borrow().node
    }

    pub(crate) fn store(&self) -> Store {
        let inner = self.0.borrow();
        (inner.node, inner.incarnation)
    }

    /// Checks that this store may send messages that count towards a quorum.
    ///
    /// # Panics
    ///
    /// Panics if the store was rolled back, was reformatted, or is still marked as founding.
    pub(crate) fn check_may_count(&self) {
        let inner = self.0.borrow();
        let store = (inner.node, inner.incarnation);
        assert!(
            !inner.is_rolled_back,
            "store {store:?} was counted toward a quorum although it was rolled back"
        );
        assert!(
            !inner.is_reformatted,
            "store {store:?} was counted toward a quorum although it was reformatted and never \
             readmitted"
        );
        assert!(
            !inner.is_founding,
            "store {store:?} was counted toward a quorum although it is still bootstrapping the \
             cluster"
        );
    }

    /// Returns an independent copy of this disk.
    pub(crate) fn copy(&self) -> Disk {
        Disk(Rc::new(RefCell::new(self.0.borrow().clone())))
    }

    /// Calls `read` with the state in the backup, if there is a backup.
    pub(crate) fn in_backup<T>(&self, read: impl FnOnce(&AcceptorState) -> T) -> Option<T> {
        self.0.borrow().backup.as_ref().map(|backup| read(&backup.image))
    }

    /// Replaces the contents with the backup, although other nodes remember later votes.
    pub(crate) fn roll_back(&self) {
        self.restore_backup();
        self.0.borrow_mut().is_rolled_back = true;
    }

    /// Replaces the contents with the backup, in a way that other nodes need not notice.
    pub(crate) fn restore_backup(&self) {
        let inner = &mut *self.0.borrow_mut();
        let Backup { values, high_water, image } = *inner.backup.take().expect("a backup exists");
        (inner.values, inner.high_water, inner.image) = (values, high_water, image);
        inner.has_old_log = true;
    }

    pub(crate) fn has_old_log(&self) -> bool {
        self.0.borrow().has_old_log
    }

    /// Takes a backup now, and keeps it until it is restored.
    #[cfg(test)]
    pub(crate) fn take_backup(&self) {
        self.stop_faults();
        self.0.borrow_mut().take_backup();
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.0.borrow().is_rolled_back
    }

    pub(crate) fn is_reformatted(&self) -> bool {
        self.0.borrow().is_reformatted
    }

    /// Describes the difference, if any, between a recovered state and this disk's state.
    pub(crate) fn lacks(&self, found: &AcceptorState) -> Option<String> {
        let image = &self.0.borrow().image;
        let describe = |state: &AcceptorState| {
            let (promised, mark, end) = (state.promised(), state.mark(), state.end());
            let promised = promised.map_or("none".to_owned(), |ballot| ballot.to_string());
            format!("promised ballot {promised}, {mark} of {end} slots decided")
        };
        (image != found).then(|| {
            format!(
                "the recovered state ({}) differs from the expected state ({})",
                describe(found),
                describe(image)
            )
        })
    }

    /// Whether a recovered state lacks only data that the node can learn again from others. If so,
    /// the recovered state becomes the image of this disk.
    pub(crate) fn is_repair_of(&self, found: &AcceptorState) -> bool {
        let inner = &mut *self.0.borrow_mut();
        let is_repaired = found.is_repair_of(&inner.image);
        if is_repaired {
            inner.image = found.clone();
        }
        is_repaired
    }

    /// Calls `read` with the states that all nodes would recover.
    pub(crate) fn inspect_all<T>(
        disks: &[Disk],
        read: impl FnOnce(&[(NodeId, &AcceptorState)]) -> T,
    ) -> T {
        let states: Vec<_> = disks.iter().map(|disk| disk.0.borrow()).collect();
        let images: Vec<_> = states.iter().map(|inner| (inner.node, &inner.image)).collect();
        read(&images)
    }

    /// Damages the stored values while the node is down. Returns a description of the damage.
    pub(crate) fn rot(&self, other: &Disk) -> Option<&'static str> {
        let foreign = other.0.borrow().values.clone();
        let may_be_torn = other.is_rotten() || other.0.borrow().failed;
        self.0.borrow_mut().rot((&foreign, may_be_torn))
    }

    /// Drops a random commit if a repair can do without it. Returns whether it did.
    pub(crate) fn lose_commit(&self) -> bool {
        let inner = &mut *self.0.borrow_mut();
        let Some(&lowest) = inner.rng.choice(inner.values.keys()) else { return false };
        let is_repairable = inner.repaired_without(lowest).is_some();
        if is_repairable {
            inner.values.remove(&lowest);
            inner.rot.get_or_insert(BitRot { lowest, is_like_a_torn_tail: false });
        }
        is_repairable
    }

    /// Drops each commit in turn, and checks that a repair loses only what peers can supply.
    pub(crate) fn check_repairs(&self) {
        let inner = self.0.borrow();
        for number in inner.values.keys().rev().take(CHECKED_COMMITS_MAX) {
            let Some(found) = inner.repaired_without(*number) else { continue };
            let is_safe = found.is_repair_of(&inner.image);
            assert!(
                is_safe,
                "the log of {} is repaired incorrectly if value {number} is lost",
                inner.node
            );
        }
    }

    /// Whether no node could detect the damage: it looks like the torn end of an unacknowledged
    /// commit, above the high-water mark.
    pub(crate) fn is_damage_undetectable(&self) -> bool {
        let inner = self.0.borrow();
        inner.rot.is_some_and(|rot| rot.is_like_a_torn_tail && rot.lowest >= inner.high_water.next)
    }

    /// Whether the stored values were ever damaged other than by crashes.
    pub(crate) fn is_rotten(&self) -> bool {
        self.0.borrow().rot.is_some()
    }
}

impl DiskState {
    fn happens(&mut self, share: f64) -> bool {
        self.faults && share > 0.0 && self.rng.f64() < share
    }

    fn write(&mut self, records: &[Record]) -> Result<(), DiskError> {
        assert!(!self.failed, "a node wrote to its disk after a disk error");
        self.wait();
        if self.happens(self.scenario.lies) {
            return Ok(());
        }
        let writing = self.encoder.write(records);
        let (power, failing) = (self.scenario.power, self.scenario.failing);
        if self.happens(power) || self.happens(failing) {
            self.failed = true;
            return self.cut_off(writing.first, &writing.values, records);
        }
        self.store_values(writing.first, &writing.values);
        self.apply(records);
        let mark = self.encoder.mark();
        let covered = mark.is_due_after(self.high_water);
        if covered && self.happens(power) {
            self.failed = true;
            return Err(DiskError::Commit);
        }
        if covered || self.rng.u32(0..HIGH_WATER_INTERVAL) == 0 {
            self.high_water = mark;
        }
        for number in writing.trimmed {
            self.values.remove(&number);
        }
        if self.faults && self.rng.u32(0..BACKUP_INTERVAL) == 0 {
            self.take_backup();
        }
        Ok(())
    }

    fn take_backup(&mut self) {
        let (values, high_water) = (self.values.clone(), self.high_water);
        self.backup = Some(Box::new(Backup { values, high_water, image: self.image.clone() }));
    }

    fn wait(&mut self) {
        let (commit, stall) = (self.scenario.commit_ticks, self.scenario.stalled_ticks);
        if self.faults && commit > 0 {
            self.busy_ticks += self.rng.u64(0..=commit);
        }
        if self.happens(self.scenario.stalls) {
            self.busy_ticks += self.rng.u64(0..=stall);
        }
    }

    fn store_values(&mut self, first: u64, values: &[Vec<u8>]) {
        self.values.extend((first..).zip(values.iter().cloned()));
    }

    fn apply(&mut self, records: &[Record]) {
        for record in records {
            let mark = self.image.mark();
            assert!(
                !record.has_vote_below(mark),
                "a vote was written for an already decided slot (first undecided slot: {mark}): \
                 {record:?}"
            );
            self.image = std::mem::take(&mut self.image).then([record.clone()]);
        }
        self.written.extend_from_slice(records);
    }

    /// Fails a commit after writing all, some or none of its values.
    fn cut_off(
        &mut self,
        first: u64,
        values: &[Vec<u8>],
        records: &[Record],
    ) -> Result<(), DiskError> {
        let whole = self.rng.usize(0..=values.len());
        self.store_values(first, &values[..whole]);
        if whole == values.len() {
            self.apply(records);
        } else if self.rng.bool() {
            let torn = self.rng.usize(0..values[whole].len());
            self.values.insert(first + whole as u64, values[whole][..torn].to_vec());
        }
        Err(DiskError::Commit)
    }

    fn rot(&mut self, foreign: (&BTreeMap<u64, Vec<u8>>, bool)) -> Option<&'static str> {
        let (what, rot) =
            bit_rot::damage(&mut self.rng, &mut self.values, foreign, self.high_water.next)?;
        self.rot = Some(rot);
        Some(what)
    }

    fn reading(&self) -> Result<DecodedLog, DiskError> {
        let values: Vec<(u64, &[u8])> =
            self.values.iter().map(|(number, value)| (*number, &value[..])).collect();
        log_codec::read(&values, self.fingerprint, self.high_water).map_err(|fault| match fault {
            Fault::Damaged(what) => DiskError::Refused(what),
            Fault::Newer(version) => DiskError::Refused(format!("unsupported version {version}")),
        })
    }

    /// Returns the state after the loss of a value, if the log takes that for a gap and repairs it.
    fn repaired_without(&self, lost: u64) -> Option<AcceptorState> {
        let left = self.values.iter().filter(|(number, _)| **number != lost);
        let values = Vec::from_iter(left.map(|(number, value)| (*number, value)));
        let log = log_codec::read(&values, self.fingerprint, self.high_water).ok()?;
        log.lost.iter().any(|gap| gap.contains(&lost)).then(|| log_codec::replay(&log.records))
    }

    fn read(&mut self) -> Result<AcceptorState, DiskError> {
        let reading = self.reading()?;
        for number in reading.torn.clone().chain(reading.left.clone()) {
            self.values.remove(&number);
        }
        self.encoder = reading.encoder;
        if self.encoder.mark().is_due_after(self.high_water) {
            self.high_water = self.encoder.mark();
        }
        self.failed = false;
        Ok(log_codec::replay(&reading.records))
    }
}

impl Wal for Disk {
    type Error = DiskError;

    fn commit(&mut self, records: &[Record]) -> Result<(), DiskError> {
        self.0.borrow_mut().write(records)
    }

    fn load(&mut self) -> Result<AcceptorState, DiskError> {
        self.0.borrow_mut().read()
    }

    fn is_founding(&self) -> bool {
        Disk::is_founding(self)
    }

    fn end_founding(&mut self) -> Result<(), DiskError> {
        let inner = &mut *self.0.borrow_mut();
        let power = inner.scenario.power;
        inner.failed = inner.happens(power);
        // A power cut leaves the founding mark either set or cleared.
        inner.is_founding = inner.failed && inner.rng.bool();
        if inner.failed { Err(DiskError::Commit) } else { Ok(()) }
    }
}
