//! The layout of the executor's state in a snapshot.
//!
//! The first releases stored only the open sessions, as a map, and then the ended ones. Later parts
//! stand ahead of that map, behind a marker in the place of its length:
//!
//! | first number | followed by |
//! |---|---|
//! | a length | the entries of the map |
//! | [`VERSIONS_MARKER`] | activations, map |
//! | [`RETENTION_MARKER`] | activations, retention, map |
//! | [`AGING_MARKER`] | activations, retention, aging, map |
//! | [`HASH_MARKER`] | the hash switch, and any of the above |
//!
//! A release that does not know a marker takes it for an impossible length, and fails. So it never
//! restores a snapshot without a part that it cannot follow.
//!
//! Invariant: a state has the first layout that holds it. Members of different releases thus write
//! equal snapshots, also during a rolling upgrade.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ExecutorState;
use crate::paxos::{ClientId, RetentionPolicy, Slot};
use crate::rsm::archive_store::Extent;
use crate::rsm::hash::HashSwitch;
use crate::rsm::retention::{Date, Retention};
use crate::rsm::sessions::{Session, SessionTable};
use crate::rsm::versions::Activations;

const VERSIONS_MARKER: u64 = u64::MAX;
const RETENTION_MARKER: u64 = u64::MAX - 1;
const AGING_MARKER: u64 = u64::MAX - 2;
pub(in crate::rsm) const HASH_MARKER: u64 = u64::MAX - 3;

/// The two fields of the first releases. It is generic, so that encoding need not copy them.
#[derive(Serialize, Deserialize)]
struct Stored<Table, Ended> {
    table: Table,
    ended: Ended,
}

/// The field `table`, to be encoded.
struct TableOf<'a>(&'a ExecutorState);

/// The field `table`, decoded.
#[derive(Default)]
struct Table {
    hash_switch: HashSwitch,
    activations: Activations,
    retention: Retention,
    open: BTreeMap<ClientId, Session>,
}

/// Retention as release 0.4.0 stores it, which is without aging.
#[derive(Serialize, Deserialize)]
struct Extras {
    retention: StoredRetention,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Retention")]
struct StoredRetention {
    policy: RetentionPolicy,
    first: Slot,
    base: Extent,
    dates: Vec<(Slot, u64)>,
}

impl Serialize for ExecutorState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = Stored { table: TableOf(self), ended: self.sessions.ended() };
        if self.hash_switch.has_happened() {
            (HASH_MARKER, self.hash_switch, stored).serialize(serializer)
        } else {
            stored.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for ExecutorState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ExecutorState, D::Error> {
        let Stored { table, ended } = Stored::deserialize(deserializer)?;
        let Table { hash_switch, activations, retention, open } = table;
        let sessions = SessionTable::new(open, ended);
        Ok(ExecutorState { sessions, activations, retention, hash_switch })
    }
}

impl Serialize for TableOf<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let TableOf(ExecutorState { sessions, activations, retention, hash_switch: _ }) = self;
        let open = sessions.open();
        // Each layout shuts out more releases than the next, so it is used only if it is needed.
        if let Some(aging) = &retention.aging {
            (AGING_MARKER, activations, Extras::from(retention), aging, open).serialize(serializer)
        } else if retention.is_used() {
            (RETENTION_MARKER, activations, Extras::from(retention), open).serialize(serializer)
        } else if activations.has_any() {
            (VERSIONS_MARKER, activations, open).serialize(serializer)
        } else {
            open.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Table {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Table, D::Error> {
        // A tuple has no length of its own in the encoding, so the visitor gets the first number
        // as it is, and can read as many parts as that number announces.
        deserializer.deserialize_tuple(usize::MAX, TableVisitor)
    }
}

struct TableVisitor;

impl<'de> Visitor<'de> for TableVisitor {
    type Value = Table;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a session table")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Table, A::Error> {
        let mut table = Table::default();
        let mut number = next(&mut parts)?;
        if number == HASH_MARKER {
            table.hash_switch = next(&mut parts)?;
            number = next(&mut parts)?;
        }
        match number {
            VERSIONS_MARKER => {
                table.activations = next(&mut parts)?;
                table.open = next(&mut parts)?;
            }
            RETENTION_MARKER => {
                table.activations = next(&mut parts)?;
                table.retention = next::<_, Extras>(&mut parts)?.into();
                table.open = next(&mut parts)?;
            }
            AGING_MARKER => {
                table.activations = next(&mut parts)?;
                table.retention = next::<_, Extras>(&mut parts)?.into();
                table.retention.aging = Some(next(&mut parts)?);
                table.open = next(&mut parts)?;
            }
            // The number was the map's length and is consumed, so only the entries remain.
            length => {
                let entries = (0..length).map(|_| next::<_, (ClientId, Session)>(&mut parts));
                table.open = entries.collect::<Result<_, _>>()?;
            }
        }
        Ok(table)
    }
}

fn next<'de, A: SeqAccess<'de>, T: Deserialize<'de>>(parts: &mut A) -> Result<T, A::Error> {
    parts.next_element()?.ok_or_else(|| de::Error::custom("the session table is truncated"))
}

impl From<&Retention> for Extras {
    fn from(retention: &Retention) -> Extras {
        let Retention { policy, first, base, ref dates, aging: _ } = *retention;
        let dates = dates.iter().map(|date| (date.end, date.time_ms)).collect();
        Extras { retention: StoredRetention { policy, first, base, dates } }
    }
}

impl From<Extras> for Retention {
    fn from(extras: Extras) -> Retention {
        let StoredRetention { policy, first, base, dates } = extras.retention;
        let dates = dates.into_iter().map(|(end, time_ms)| Date { end, time_ms }).collect();
        Retention { policy, first, base, dates, aging: None }
    }
}
