//! The configuration (set of voters) of each slot, as the logs record it.
//!
//! A slot is decided by a majority of its configuration, in a ballot of that configuration. The
//! logs list the members at each change. If trims have removed such a list, the voters of its slots
//! are unknown, and the audit neither proves nor refutes a majority there.

use std::collections::BTreeMap;

use super::store_log::StoreLog;
use crate::paxos::{Ballot, Incarnation, Members, NodeId, Record, Slot};

/// The members of all configurations, in order.
#[derive(Debug)]
pub(super) struct Configurations {
    all: Vec<Configuration>,
    /// The index of the last configuration in which a leader has proposed anything.
    led: usize,
}

/// The members of one configuration.
#[derive(Clone, Debug)]
pub(super) struct Configuration {
    since: Slot,
    /// The number of the configuration; `None` if a later list of members may be missing.
    number: Option<u32>,
    /// The number of members.
    pub(super) members: u32,
    /// A bit mask of the audited logs that belong to members of this configuration.
    present: u64,
}

impl Configurations {
    /// Reads the reconfigurations in all logs. `members` is the initial size of the cluster.
    pub(super) fn new(members: u16, logs: &[&StoreLog<'_>]) -> Configurations {
        let mut lists: BTreeMap<Slot, &Members> = BTreeMap::new();
        let mut led = 0;
        for (_, record) in logs.iter().flat_map(|log| log.records()) {
            match record {
                Record::Members { at, members } => drop(lists.insert(*at, members)),
                Record::Accepted(run) => led = run.ballot.configuration().max(led),
                _ => (),
            }
        }
        let first = lists.values().next().filter(|list| list.number == 1);
        let first: Vec<NodeId> =
            (0..first.map_or(members, |it| initial_size(it))).map(NodeId).collect();
        let later = |(at, list): (&Slot, &&Members)| -> (Slot, u32, Vec<NodeId>) {
            (*at, list.number, list.voters().collect())
        };
        let mut all: Vec<Configuration> = Vec::new();
        for (since, number, voters) in
            [(Slot(0), 0, first)].into_iter().chain(lists.iter().map(later))
        {
            if let Some(last) = all.last_mut() {
                last.number = last.number.filter(|last| last + 1 == number);
            }
            let is_voter = |(_, log): &(usize, &&StoreLog<'_>)| voters.contains(&log.node());
            let present = logs.iter().enumerate().filter(is_voter);
            let present = present.map(|(at, _)| 1_u64 << at).sum();
            let members = voters.len() as u32;
            all.push(Configuration { since, number: Some(number), members, present });
        }
        let led = all.iter().rposition(|it| it.number.is_none_or(|number| number <= led));
        Configurations { all, led: led.unwrap_or_default() }
    }

    /// The members who decide a slot.
    pub(super) fn of(&self, slot: Slot) -> &Configuration {
        &self.all[self.place(slot)]
    }

    /// The configuration in which a majority must hold a decided slot. This is the later of two:
    /// the slot's own configuration, and the last configuration that has had a leader.
    pub(super) fn holders(&self, slot: Slot) -> &Configuration {
        &self.all[self.place(slot).max(self.led)]
    }

    /// The newest configuration.
    pub(super) fn last(&self) -> &Configuration {
        self.all.last().expect("the first members")
    }

    /// The first slot of each configuration except the initial one.
    pub(super) fn changes(&self) -> impl Iterator<Item = Slot> {
        self.all.iter().skip(1).map(|configuration| configuration.since)
    }

    fn place(&self, slot: Slot) -> usize {
        self.all.partition_point(|configuration| configuration.since <= slot) - 1
    }
}

/// Derives the initial cluster size from the first reconfiguration, which has either removed a
/// member or added a learner.
fn initial_size(first: &Members) -> u16 {
    let has_joined = first.seats.iter().any(|member| member.store != Incarnation::NONE);
    first.next_id.0 - u16::from(has_joined)
}

impl Configuration {
    /// Whether `ballot` is known to belong to this configuration.
    pub(super) fn is_own(&self, ballot: Ballot) -> bool {
        self.number == Some(ballot.configuration())
    }

    /// Whether the members are known.
    pub(super) fn is_known(&self) -> bool {
        self.number.is_some()
    }

    /// Whether the log at this index belongs to a member.
    pub(super) fn has(&self, log: usize) -> bool {
        self.present >> log & 1 == 1
    }

    /// The number of members whose store is not part of the audit.
    pub(super) fn absent(&self) -> u32 {
        self.members - self.present.count_ones()
    }

    /// Counts the members in a bit mask of logs.
    pub(super) fn count(&self, logs: u64) -> u32 {
        (logs & self.present).count_ones()
    }

    /// Whether a bit mask of logs covers a majority of the members.
    pub(super) fn is_majority(&self, logs: u64) -> bool {
        self.count(logs) * 2 > self.members
    }
}
