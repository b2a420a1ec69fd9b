//! The invariants of the twins, and the cases that they exclude.
//!
//! - No node records a store, a count, an address, a configuration, a command or an id of the twin.
//! - A stranger stops no store that holds anything. One stale address stops no empty store within
//!   the timeout.
//! - The members of a cluster never take each other for strangers.
//! - An emptied store never votes, and no member records it.
//! - A cluster has one state for each slot, whichever stores were replaced: no decision is lost.
//! - All nodes of a cluster settle the same id, which is never that of the twin.
//! - After the faults, all members vote, learn a new decision, and have settled the id.

use std::collections::BTreeSet;

use super::network::is_address_in;
use super::{Place, Side, TURN_INTERVAL_MS, Twins};
use crate::node::strangers::{Meeting, STRANGER_TIMEOUT_MS};
use crate::paxos::{Command, Digest, Incarnation, NodeId, Record};
use crate::sim::checks::liveness::describe_status;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::Affiliation;
use crate::wire::introduction::Introduction;

/// Whether two nodes of different clusters know enough to notice that. This looks only at the nodes
/// of which they know stores, and not at the stores.
pub(super) fn can_be_told_apart(one: &Affiliation, other: &Affiliation, members: u16) -> bool {
    let nodes = |it: &Affiliation| -> BTreeSet<NodeId> {
        it.stores.0.keys().chain(it.inherited.0.keys()).copied().collect()
    };
    let shared = nodes(one).intersection(&nodes(other)).count();
    if one.is_incomplete || other.is_incomplete {
        let is_covered = |it: &Affiliation| !it.is_incomplete && nodes(it).len() == shared;
        return shared > usize::from(members) / 2 || is_covered(one) || is_covered(other);
    }
    shared > 0 || one.id.settled().is_some() || other.id.settled().is_some()
}

impl Twins {
    /// Whether a handshake is not one of the excluded. An excluded one only reports the peer's id.
    pub(super) fn can_judge(&mut self, place: Place, peer: Place, theirs: &Introduction) -> bool {
        if place.side == peer.side {
            return true;
        }
        let mine = self.sites[&place].introduction().evidence();
        if can_be_told_apart(&mine, &theirs.evidence(), self.server(place).identity.members) {
            return true;
        }
        self.log(place, "cannot tell", peer);
        self.server(place).encounters.mistaken.insert(peer.node);
        self.on_accepted(place, peer.node, theirs);
        false
    }

    pub(super) fn record_handshake(&mut self, place: Place, peer: Place) {
        let is_survivor = place.side == peer.side && !self.sites[&peer].is_emptied();
        let encounters = &mut self.server(place).encounters;
        // A node that has accepted the twin under this id takes the survivor for the stranger.
        encounters.has_met_survivor |= is_survivor && !encounters.mistaken.contains(&peer.node);
    }

    /// Records that a node takes another for a stranger, and checks that it is right.
    pub(super) fn record_encounter(&mut self, place: Place, stranger: Place, meeting: Meeting) {
        if place.side == stranger.side {
            let members = self.members(place.side);
            let is_member = |it: Place| members.contains(&it) && !self.sites[&it].is_emptied();
            assert!(
                !(is_member(place) && is_member(stranger)),
                "{place} rejected {stranger}, a member of its own cluster"
            );
            return;
        }
        let stale_address = match meeting {
            Meeting::Answer => Place { side: place.side, node: stranger.node },
            Meeting::Call { .. } => Place { side: stranger.side, node: place.node },
        };
        let now = self.now;
        let encounters = &mut self.server(place).encounters;
        encounters.first_at.get_or_insert(now);
        if encounters.stale_addresses.insert(stale_address) {
            self.log(place, "meets a stranger", stranger);
        }
    }

    /// Checks a node that stops for another reason than strangers or its removal.
    pub(super) fn check_stop(&self, place: Place, why: &str) {
        assert!(self.sites[&place].is_emptied(), "{place} stopped unexpectedly: {why}");
    }

    pub(super) fn check_stop_by_strangers(&self, place: Place) {
        let site = &self.sites[&place];
        assert!(
            !site.holds_anything(),
            "a node from another cluster stopped {place}, whose store is not empty"
        );
        let encounters = &site.server.as_ref().expect("it runs").encounters;
        // A node dates a meeting by its last tick.
        let timeout_ms = STRANGER_TIMEOUT_MS - TURN_INTERVAL_MS;
        let has_lasted = encounters.first_at.is_some_and(|at| self.now >= at + timeout_ms);
        let is_justified = site.is_emptied() || has_lasted || encounters.stale_addresses.len() > 1;
        assert!(is_justified, "a single stale address stopped {place} before the timeout");
    }

    /// Compares the state of a node with those that the cluster has had before.
    pub(super) fn check_state(&mut self, place: Place) {
        let Digest { slot, hash } = self.status_of(place).expect("it runs").digest;
        let first = *self.clusters[place.side as usize].states.entry(slot).or_insert(hash);
        assert!(hash == first, "{place} has lost a decision below slot {slot}");
    }

    /// Checks that an emptied store does not vote. Ends the excluded case in which it may.
    pub(super) fn check_vote(&mut self, place: Place) {
        let site = &self.sites[&place];
        let server = site.server.as_ref().expect("it runs");
        if !site.is_emptied() || !site.replica().is_some_and(|replica| replica.may_vote()) {
            return;
        }
        let mut emptied = self.members(place.side);
        emptied.retain(|it| self.sites[it].is_emptied());
        let used_init = site.machine.as_ref().is_some_and(|it| it.disk.began_with_init());
        let is_excluded = emptied.len() > 1 && !used_init && !server.encounters.has_met_survivor;
        assert!(is_excluded, "{place} is voting with an emptied store");
        emptied.into_iter().for_each(|place| self.restore_volume(place));
    }

    /// Checks the records that a node has written since the last call.
    pub(super) fn check_disk(&self, place: Place) {
        let machine = self.sites[&place].machine.as_ref().expect("it runs on one");
        for record in machine.disk.take_written() {
            match &record {
                Record::Promised(ballot) => {
                    self.check_store(place, ballot.node, ballot.incarnation)
                }
                Record::Accepted(run) => {
                    self.check_store(place, run.ballot.node, run.ballot.incarnation);
                    run.commands.iter().for_each(|command| check_command(place, command));
                }
                Record::Learned { commands, .. } => {
                    commands.iter().for_each(|command| check_command(place, command));
                }
                Record::Imported { accepted, .. } => {
                    accepted.iter().for_each(|vote| check_command(place, &vote.command));
                }
                Record::Incarnation { node, incarnation }
                | Record::Heard { node, incarnation, .. }
                | Record::Testified { node, incarnation } => {
                    self.check_store(place, *node, *incarnation);
                }
                Record::Moved { node, incarnation, address } => {
                    self.check_store(place, *node, *incarnation);
                    check_address(place, address);
                }
                Record::Members { members, .. } => {
                    members.seats.iter().for_each(|member| check_address(place, &member.address));
                    for (node, store) in &members.stores {
                        self.check_store(place, *node, *store);
                    }
                }
                Record::Decided(_)
                | Record::Standing { .. }
                | Record::Trimmed { .. }
                | Record::Lost { .. } => (),
            }
        }
    }

    /// Checks what a node holds in memory after a handshake.
    pub(super) fn check_book(&self, place: Place) {
        let book = &self.sites[&place].server.as_ref().expect("it runs").book;
        book.found().iter().for_each(|(_, address)| check_address(place, address.as_bytes()));
        for (node, store) in book.introduction().stores.0 {
            assert!(
                place.side.owns(store.0),
                "{place} accepted the other cluster's store for {node}"
            );
        }
    }

    pub(super) fn check_stored_id(&mut self, place: Place) {
        let file = self.machine(place).id_file.clone();
        self.check_id_file(place, &file);
    }

    pub(super) fn check_id_file(&mut self, place: Place, file: &StoredId) {
        for (node, store) in &file.inherited.0 {
            assert!(
                place.side.owns(store.0),
                "{place} inherited the other cluster's store for {node}"
            );
        }
        let is_own = file.id.any().is_none_or(|id| place.side.owns(id.0));
        assert!(is_own, "{place} stored the other cluster's ID");
        if let Some(id) = file.id.settled() {
            let first = *self.clusters[place.side as usize].id.get_or_insert(id);
            assert!(id == first, "{place} confirmed cluster ID {id}, but its cluster has {first}");
        }
    }

    fn check_store(&self, place: Place, node: NodeId, store: Incarnation) {
        if store == Incarnation::NONE {
            return;
        }
        assert!(place.side.owns(store.0), "{place} recorded the other cluster's store for {node}");
        let owner = self.sites.get(&Place { side: place.side, node });
        let emptied = owner.filter(|it| it.is_emptied()).and_then(|it| it.machine.as_ref());
        let is_emptied = emptied.is_some_and(|it| it.disk.store().1 == store);
        let is_allowed = !is_emptied || self.sites[&place].is_emptied();
        assert!(is_allowed, "{place} recorded the emptied store of {node}");
    }

    /// Describes a member that has not recovered from the faults yet, if there is one.
    pub(super) fn obstacle_to_recovery(&self) -> Option<String> {
        let mut members = Side::BOTH.into_iter().flat_map(|side| self.members(side));
        members.find_map(|place| Some(format!("{place} {}", self.obstacle(place)?)))
    }

    /// Describes each running node, for a panic message.
    pub(super) fn status_report(&self) -> String {
        let line = |place: &Place| {
            Some(format!("{place} {};\n", describe_status(&self.status_of(*place)?)))
        };
        self.sites.keys().filter_map(line).collect()
    }

    fn obstacle(&self, place: Place) -> Option<&'static str> {
        let site = &self.sites[&place];
        let (Some(machine), Some(replica)) = (&site.machine, site.replica()) else {
            return Some("is not running");
        };
        if !replica.may_vote() {
            Some("is not voting")
        } else if replica.decided() <= self.clusters[place.side as usize].decided_in_storm {
            Some("has not learned of any new decision since fault injection ended")
        } else if machine.id_file.id.settled().is_none() {
            Some("has not confirmed its cluster ID")
        } else {
            None
        }
    }
}

fn check_command(place: Place, command: &Command) {
    let is_own = command.request().is_none_or(|request| place.side.owns(request.client.0));
    assert!(is_own, "{place} recorded a command from the other cluster");
}

fn check_address(place: Place, address: &[u8]) {
    assert!(
        !is_address_in(place.side.twin(), address),
        "{place} recorded an address from the other cluster"
    );
}
