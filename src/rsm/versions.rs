//! The versions of a service: which one is active, and since which slot.
//!
//! Every cluster begins with version 1, and only [`Command::Activate`] changes the version. The
//! active version is thus a function of the log, and never depends on a node's program. A program
//! that does not know the active version stops before it applies anything under that version.
//!
//! Invariant: under version 1, a snapshot has no trace of this module.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::archive_store::ArchiveError;
use super::call::Call;
use super::executor::Executor;
use super::machine::StateMachine;
use super::retention::Retention;
use super::sessions::Session;
use crate::paxos::{ClientId, Command, Slot};

/// The version with which every cluster begins, and the only one that earlier releases know.
pub(crate) const FIRST_VERSION: u32 = 1;

/// The activated versions with their slots, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Activations(Vec<(Slot, u32)>);

impl Activations {
    /// The active version.
    pub(crate) fn active(&self) -> u32 {
        self.active_at(Slot(u64::MAX))
    }

    /// The version under which the command in `slot` was applied.
    pub(crate) fn active_at(&self, slot: Slot) -> u32 {
        let last = self.0.iter().rfind(|(at, _)| *at < slot);
        last.map_or(FIRST_VERSION, |(_, version)| *version)
    }

    /// Whether a later version than the first is active, which earlier releases cannot run.
    pub(crate) fn has_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Applies an activation. A repeated activation, as from a second leader, changes nothing.
    ///
    /// # Panics
    ///
    /// If the machine does not know the version.
    pub(super) fn apply(&mut self, machine: &mut impl StateMachine, slot: Slot, version: u32) {
        if version > self.active() {
            advance(machine, self.active(), version).unwrap_or_else(|why| panic!("{why}"));
            self.0.push((slot, version));
        }
    }
}

/// Takes a machine from version `from` to version `to`, one version at a time.
///
/// # Errors
///
/// If the machine does not know that version, or has passed it.
pub(crate) fn advance(machine: &mut impl StateMachine, from: u32, to: u32) -> Result<(), String> {
    check_known(machine, to)?;
    if to < from {
        return Err(format!("it has version {to} of the service, but version {from} is active"));
    }
    (from..to).for_each(|last| Call::of("activate").run(|| machine.activate(last + 1)));
    Ok(())
}

fn newest(machine: &impl StateMachine) -> u32 {
    Call::of("newest_version").run(|| machine.newest_version()).max(FIRST_VERSION)
}

fn check_known(machine: &impl StateMachine, version: u32) -> Result<(), String> {
    match newest(machine) {
        newest if newest < version => Err(format!(
            "the cluster has activated version {version} of the service, but this program knows \
             only versions up to {newest}"
        )),
        _ => Ok(()),
    }
}

impl<M: StateMachine> Executor<M> {
    /// The active version of the service.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.sessions().activations.active()
    }

    /// The newest version that the state machine knows.
    pub(crate) fn newest_version(&self) -> u32 {
        newest(self.machine())
    }

    /// Checks that this program can apply the command of the next slot.
    ///
    /// # Errors
    ///
    /// If the command activates a version that the state machine does not know.
    pub(crate) fn check_version(&self, command: &Command) -> Result<(), ArchiveError> {
        let Command::Activate(version) = command else { return Ok(()) };
        check_known(self.machine(), *version)
            .map_err(|why| ArchiveError::outdated(self.applied(), &why))
    }

    /// Returns the version that a client's command needs, if that version was not active in `slot`.
    pub(crate) fn missing_version(&self, slot: Slot, command: &[u8]) -> Option<u32> {
        let required = || self.machine().required_version(command);
        let required = Call::of("required_version").at(slot).run(required);
        (required > self.sessions().activations.active_at(slot)).then_some(required)
    }
}

/// The state that later commands of the log have added to the executor. A snapshot has no trace
/// of it while it has its default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extras {
    pub(crate) retention: Retention,
}

/// The session table in a snapshot, with the activations and the extras ahead of it.
///
/// Without activations, the encoding is that of the map: its length and its entries. Otherwise
/// [`MARKER`] and the activations come first. Earlier releases take the marker for a length, so
/// they can never restore such a snapshot. With [`EXTRAS_MARKER`], the extras follow the
/// activations. With [`AGING_MARKER`], the state of aging follows the extras.
#[derive(Debug)]
pub(super) struct StoredTable(
    pub(super) Activations,
    pub(super) Extras,
    pub(super) BTreeMap<ClientId, Session>,
);

const MARKER: u64 = u64::MAX;
const EXTRAS_MARKER: u64 = u64::MAX - 1;
const AGING_MARKER: u64 = u64::MAX - 2;

impl Serialize for StoredTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let StoredTable(activations, extras, table) = self;
        if let Some(aging) = &extras.retention.aging {
            return (AGING_MARKER, activations, extras, aging, table).serialize(serializer);
        }
        if *extras != Extras::default() {
            return (EXTRAS_MARKER, activations, extras, table).serialize(serializer);
        }
        match activations.has_any() {
            true => (MARKER, activations, table).serialize(serializer),
            false => table.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for StoredTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<StoredTable, D::Error> {
        deserializer.deserialize_tuple(usize::MAX, TableVisitor)
    }
}

struct TableVisitor;

impl<'de> Visitor<'de> for TableVisitor {
    type Value = StoredTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a session table")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<StoredTable, A::Error> {
        match next(&mut parts)? {
            MARKER => Ok(StoredTable(next(&mut parts)?, Extras::default(), next(&mut parts)?)),
            EXTRAS_MARKER => {
                Ok(StoredTable(next(&mut parts)?, next(&mut parts)?, next(&mut parts)?))
            }
            AGING_MARKER => {
                let activations = next(&mut parts)?;
                let mut extras: Extras = next(&mut parts)?;
                extras.retention.aging = Some(next(&mut parts)?);
                Ok(StoredTable(activations, extras, next(&mut parts)?))
            }
            length => {
                let entries = (0..length).map(|_| next::<_, (ClientId, Session)>(&mut parts));
                let table = entries.collect::<Result<_, _>>()?;
                Ok(StoredTable(Activations::default(), Extras::default(), table))
            }
        }
    }
}

fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(parts: &mut A) -> Result<T, A::Error> {
    parts.next_element()?.ok_or_else(|| de::Error::custom("the session table is cut short"))
}

/// A service with two versions, for tests.
#[cfg(test)]
pub(crate) mod testing {
    use crate::rsm::{Archive, Context, StateMachine};

    /// A counter of the commands `add`. Version 2 also counts `tag`, in a new field.
    #[derive(Clone, Debug)]
    pub(crate) struct Counter {
        newest: u32,
        version: u32,
        counts: [u8; 2],
        /// The name of a mistake that the machine makes; empty for none.
        bug: &'static str,
    }

    impl Counter {
        pub(crate) fn knowing(newest: u32) -> Counter {
            Counter { newest, version: 1, counts: [0; 2], bug: "" }
        }

        pub(crate) fn with(self, bug: &'static str) -> Counter {
            Counter { bug, ..self }
        }

        fn fields(&self) -> usize {
            if self.version > 1 || self.bug == "early field" { 2 } else { 1 }
        }
    }

    impl StateMachine for Counter {
        fn newest_version(&self) -> u32 {
            self.newest
        }

        fn required_version(&self, command: &[u8]) -> u32 {
            if self.newest > 1 && command.ends_with(b"tag") { 2 } else { 1 }
        }

        fn activate(&mut self, version: u32) {
            self.version = version;
        }

        fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            let field = match command {
                b"add" => 0,
                b"add tag" if self.bug == "lenient" => 0,
                b"tag" if self.version > 1 || self.bug == "early command" => 1,
                _ => return b"unknown".to_vec(),
            };
            self.counts[field] = self.counts[field].wrapping_add(1);
            b"ok".to_vec()
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            self.counts[..self.fields()].to_vec()
        }

        fn restore(&mut self, snapshot: &[u8]) {
            let fields = self.fields();
            self.counts[..fields].copy_from_slice(snapshot);
            if self.bug == "forgets version" {
                self.version = 1;
            }
        }
    }
}
