//! Trimming (log compaction): which slots a replica or a witness may drop from its log.
//!
//! A log may drop a slot once the slot is decided here and a durable snapshot or the spilled log
//! covers it. The `Node` owns those files, and requests a trim with
//! [`Input::Trim`](super::Input::Trim). The trim record repeats the promise, the decided mark, the
//! chain and the incarnations, and is durable before any old record is removed.
//!
//! A replica is *stranded* if its peers have trimmed its next slot. Until a snapshot arrives, a
//! stranded replica votes for nothing new and does not try to lead.
//!
//! A stranded replica may drop its snapshots to make room for the new one. It then *lacks a state*,
//! and stays stranded: it keeps its promises and votes, and makes new promises, but neither learns
//! nor accepts commands. It could not apply them, and others conclude from a replica's vote that it
//! has a state.
//!
//! A witness takes no snapshots. A witness trims a slot only once durable snapshots and archives
//! cover the slot on a *quorum* of members. Every surviving quorum then has a member that knows the
//! decided values, and each acknowledged command stays on a majority of disks. A witness may
//! instead store a copy of a peer's snapshot, in which case trimming loses nothing.
//!
//! A member reports its snapshot after the commit, and names all stores that it knows. A witness
//! that learns of a newer store drops the older store's reports, as it drops that store's votes. A
//! voting replacement store holds everything that the lost store reported, because the members that
//! it recovered from had decided at least as much (see `stores::replacement`).
//!
//! A witness forgets the reports at a restart, and trims nothing until new reports arrive. Members
//! report once per election timeout, and after each new snapshot.

use std::collections::BTreeMap;

use super::Replica;
use super::learner::Learner;
use crate::paxos::ballot::{Incarnation, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::config::Config;
use crate::paxos::durable::Effects;
use crate::paxos::message::{CatchUp, Holds, HoldsAmong};
use crate::paxos::stores::voting::Admission;

/// How long a node that needs a snapshot refrains from leading, in election timeouts. After that
/// time, the peer's report of its trim point may be outdated.
const STRANDED_TIMEOUT_ELECTIONS: u64 = 4;

/// The slots that the members' durable snapshots and archives cover.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotCoverage {
    /// This node's own snapshot and archive cover all slots below this one.
    own: Slot,
    /// The slot that each peer has reported, with the reporting store. Empty except on a witness.
    reports: BTreeMap<NodeId, (Incarnation, Slot)>,
    /// The time of the next report to the witnesses.
    due: u64,
}

/// The state of a node that drops its snapshots, or has dropped them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dropping {
    lacks_state: bool,
    /// Whether the `Node` wants a catch-up request to go to every peer.
    is_asking: bool,
    /// The time before which no further round of such requests is sent.
    asks_at: u64,
}

impl SnapshotCoverage {
    /// The highest slot covered by a quorum's snapshots, or by this node's own copy.
    fn held(&self, config: &Config) -> Slot {
        let reports = self.reports.values().map(|(_, below)| *below);
        let mut all: Vec<Slot> = reports.chain([self.own]).collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        // In descending order, a quorum covers at least the slot at this index. With fewer holders,
        // a surviving majority might have neither the slots nor a snapshot.
        let by_quorum = all.get(config.quorum() - 1).copied().unwrap_or_default();
        // Trimming up to its own copy loses nothing, whatever the others hold.
        by_quorum.max(self.own)
    }

    fn take(&mut self, from: NodeId, store: Incarnation, below: Slot) {
        let known = self.reports.entry(from).or_insert((store, below));
        // A newer store wins even with a lower slot. For one store, a late report lowers nothing.
        *known = (store, below).max(*known);
    }

    /// Drops the reports of removed members.
    pub(crate) fn on_reconfiguration(&mut self, config: &Config) {
        self.reports.retain(|node, _| config.is_member(*node));
    }

    /// Drops the reports of a node's older stores, because a newer store is known.
    pub(crate) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        self.reports.retain(|from, (store, _)| *from != node || *store >= older_than);
    }
}

impl Replica {
    /// Whether this node needs a snapshot, because a peer has trimmed the slots that it lacks.
    #[must_use]
    pub fn is_stranded(&self) -> bool {
        let timeout = self.config.timing.election_ticks * STRANDED_TIMEOUT_ELECTIONS;
        self.lacks_state() || self.learner.is_stranded(self.now, timeout)
    }

    /// Whether this replica has dropped its state, and waits for a peer's snapshot.
    pub(crate) fn lacks_state(&self) -> bool {
        self.dropping.lacks_state
    }

    /// Records that the store has no snapshots any more. A witness goes on as one without a copy.
    pub(crate) fn on_snapshots_dropped(&mut self) {
        // No witness may trim on the strength of a snapshot that is gone.
        self.snapshot_coverage.own = Slot(0);
        self.dropping.lacks_state = !self.config.is_witness();
    }

    /// Makes a starting replica fetch the trimmed slots from `applied` on, if there are any: its
    /// files have lost them. As with a damaged log, the learner is then below the decided mark.
    pub(crate) fn relearn_trimmed(&mut self, applied: Slot) {
        if applied < self.acceptor.state.trimmed() {
            self.learner = Learner::new(applied);
        }
    }

    /// Learns trimmed commands from slot `first` on, which this node has read from its own files.
    pub(crate) fn relearn(&mut self, first: Slot, commands: Vec<Command>) -> Effects {
        // The chunk claims no further slots and no trim, so this node never becomes its own source.
        let chunk = CatchUp { first, commands, decided: Slot(0), trimmed: Slot(0) };
        let mut fx = Effects::of_step(self.config.node, self.steps);
        self.steps += 1;
        // A replica without a state can apply nothing, and waits for a snapshot.
        if !self.is_stopped() && !self.lacks_state() {
            self.on_catch_up(self.config.node, chunk, &mut fx);
            // These slots came from no peer.
            self.learner.fetched.by_peer.remove(&self.config.node);
        }
        fx
    }

    /// Discards this node's state hashes, because a peer's snapshot has replaced its state.
    pub fn on_state_replaced(&mut self) {
        self.dropping.lacks_state = false;
        self.state_check.restart();
    }

    /// Sends a catch-up request to every peer at the next tick, at most once per election timeout.
    pub(crate) fn ask_all_peers(&mut self) {
        self.dropping.is_asking = true;
    }

    /// Sends those requests. A replica without a state always does: it sends no pre-votes, whose
    /// answers would show it the peers that are ahead.
    pub(crate) fn tick_dropping(&mut self, fx: &mut Effects) {
        let is_wanted = std::mem::take(&mut self.dropping.is_asking) || self.lacks_state();
        if is_wanted && self.now >= self.dropping.asks_at {
            self.dropping.asks_at = self.now + self.config.timing.election_ticks;
            self.config.peers().for_each(|peer| self.send_catch_up_ask(peer, fx));
        }
    }

    /// Drops the slots below `below` from the log. Stops at the durable decided mark.
    pub(crate) fn on_trim(&mut self, below: Slot, fx: &mut Effects) {
        let state = &mut self.acceptor.state;
        // Only decided slots may go (A3). In a damaged log the learner is below the mark, and a
        // trim beyond it would drop slots that it has yet to report.
        let below = below.min(state.mark()).min(self.learner.decided());
        // The trim point only grows, and a repeated trim would rewrite the state for nothing.
        if state.trimmed() < below {
            state.trim(below).into_iter().for_each(|record| fx.record(state, record));
            assert!(state.trimmed() <= state.mark(), "only decided slots are trimmed");
        }
    }

    /// Supplies trimmed commands from slot `first` on, for the peer's next catch-up request.
    pub(crate) fn serve_trimmed(&mut self, peer: NodeId, first: Slot, commands: Vec<Command>) {
        // An empty list would hide the trim point, and the peer would never ask for a snapshot.
        assert!(!commands.is_empty(), "a file has the requested slot");
        self.learner.loaded.insert(peer, (first, commands));
    }

    /// Replaces the log below `below` with a peer's snapshot, which is held here or by a quorum.
    pub(crate) fn on_install(&mut self, below: Slot, fx: &mut Effects) {
        // The log already reaches the snapshot, so there is nothing to skip.
        if self.learner.decided() >= below {
            return;
        }
        // A leader must decide its own proposals by votes, so it cannot skip ahead to a snapshot.
        self.step_down(fx);
        let state = &mut self.acceptor.state;
        // A replica that relearns trimmed slots may install a snapshot below its trim point.
        if state.trimmed() < below {
            state.trim(below).into_iter().for_each(|record| fx.record(state, record));
        }
        assert!(below <= state.mark(), "the mark covers an installed snapshot");
        self.learner.on_installed(below);
        // The snapshot may cover the gap of a damaged log, with decided slots above it.
        self.learner.advance_over_held(state, self.applied, fx);
    }

    /// The slot below which this witness may trim its log, because snapshots cover those slots.
    #[must_use]
    pub fn held(&self) -> Slot {
        self.snapshot_coverage.held(&self.config)
    }

    /// The slot below which each peer has a snapshot and archive, as reported to this witness.
    pub fn holders(&self) -> impl Iterator<Item = (NodeId, Slot)> {
        self.snapshot_coverage.reports.iter().map(|(node, (_, below))| (*node, *below))
    }

    /// Records that this node's snapshot and archive cover the slots below `below`, and informs the
    /// witnesses. The report never exceeds the durable decided mark.
    pub(crate) fn on_hold(&mut self, below: Slot, fx: &mut Effects) {
        let decided = self.learner.decided();
        self.snapshot_coverage.own = self.snapshot_coverage.own.max(below.min(decided));
        // Witnesses trim by the report. A store that later recovers from this node must find the
        // reported slots below the mark, so that it learns them before it votes.
        self.acceptor.raise_mark(decided, fx);
        self.send_snapshot_report(fx);
    }

    pub(crate) fn on_holds(&mut self, from: NodeId, holds: &Holds, fx: &mut Effects) {
        // The snapshot of a replaced store is lost with it, and must not justify a trim.
        let is_current = self.admit(from, &holds.seal, fx) != Admission::Replaced;
        if is_current && self.config.is_witness() {
            self.snapshot_coverage.take(from, holds.seal.incarnation, holds.below);
        }
    }

    /// Handles a snapshot report that names its configuration. A witness that does not know the
    /// configuration yet ignores the report, and catches up from the sender instead.
    pub(crate) fn on_holds_among(&mut self, from: NodeId, among: &HoldsAmong, fx: &mut Effects) {
        // Counted among outdated members, the report could complete a quorum that is none.
        if among.configuration > self.config.configuration() {
            self.learner.on_hint(from, among.holds.below);
        } else {
            self.on_holds(from, &among.holds, fx);
        }
    }

    /// Repeats the report to the witnesses, because an earlier one may have been lost.
    pub(crate) fn tick_snapshot_report(&mut self, fx: &mut Effects) {
        if self.now >= self.snapshot_coverage.due && self.snapshot_coverage.own > Slot(0) {
            self.send_snapshot_report(fx);
        }
    }

    fn send_snapshot_report(&mut self, fx: &mut Effects) {
        self.snapshot_coverage.due = self.now + self.config.timing.election_ticks;
        let below = self.snapshot_coverage.own;
        assert!(below <= self.acceptor.state.mark(), "a reported snapshot lies below the mark");
        let configuration = self.config.configuration();
        for witness in self.config.peers().filter(|peer| self.config.witnesses.contains(peer)) {
            let holds = Holds { below, seal: self.acceptor.seal(&self.config) };
            match configuration {
                // A release without reconfiguration understands only this form.
                0 => fx.send(witness, holds),
                _ => fx.send(witness, HoldsAmong { configuration, holds }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::testing::{ballot, command};
    use crate::paxos::{
        Accept, AcceptorState, CatchUp, Decide, Envelope, Input, Message, Prepare, Record, Run,
        Timing,
    };

    fn held(members: u16, own: u64, reports: &[(u16, u64)]) -> u64 {
        let timing = Timing::from_election(80);
        let config = Config::new(NodeId(members - 1), Incarnation(1), members, timing);
        let mut coverage = SnapshotCoverage { own: Slot(own), ..SnapshotCoverage::default() };
        for (node, below) in reports {
            coverage.take(NodeId(*node), Incarnation(1), Slot(*below));
        }
        coverage.held(&config).0
    }

    /// Fails if a replica that has dropped its state votes, learns, tries to lead, forgets a vote,
    /// or refuses a promise; or if it goes on like that when it has a state again.
    #[test]
    fn a_replica_without_a_state_only_promises() {
        let mut config = Config::new(NodeId(1), Incarnation(1), 3, Timing::from_election(80));
        config.recalls = false;
        let run = |slot| Run {
            ballot: ballot(1, 0),
            after: Slot(slot),
            first: Slot(slot),
            commands: vec![command(slot + 1)],
        };
        let state = AcceptorState::replay([Record::Accepted(run(0))]);
        let mut replica = Replica::recover(config, state);
        let deliver = |replica: &mut Replica, message: Message| {
            let _ =
                replica.step(Input::Message(Envelope { from: NodeId(0), to: NodeId(1), message }));
        };
        let accept = Accept { run: run(1), watermark: Slot(1) };
        let commands = vec![command(1), command(2)];
        let chunk = CatchUp { first: Slot(0), commands, decided: Slot(2), trimmed: Slot(0) };
        replica.on_snapshots_dropped();
        deliver(&mut replica, accept.into());
        deliver(&mut replica, Decide { ballot: ballot(1, 0), watermark: Slot(1) }.into());
        deliver(&mut replica, chunk.clone().into());
        deliver(&mut replica, Prepare { ballot: ballot(2, 0), pledges: 1 }.into());
        assert_eq!((replica.decided(), replica.state().end()), (Slot(0), Slot(1)));
        assert_eq!(replica.state().promised(), Some(ballot(2, 0)));
        assert!(!replica.may_lead());
        replica.on_state_replaced();
        deliver(&mut replica, chunk.into());
        assert!(replica.decided() == Slot(2) && replica.may_lead());
    }

    /// Fails if slots that are learned again return to the log or lower its start, or if the
    /// replica may lead before it has them all.
    #[test]
    fn trimmed_slots_are_learned_again_without_a_record() {
        let mut config = Config::new(NodeId(1), Incarnation(1), 3, Timing::from_election(80));
        config.recalls = false;
        let commands: Vec<_> = (1..=8).map(command).collect();
        let learned = Record::Learned { first: Slot(0), commands: commands.clone() };
        let state = AcceptorState::replay([learned]);
        let state = state.clone().then(state.trim(Slot(6)));
        let mut replica = Replica::recover(config, state.clone());
        replica.relearn_trimmed(Slot(1));
        let _ = replica.step(Input::Install(Slot(3)));
        assert!(replica.decided() == Slot(3) && !replica.may_lead());
        let message =
            CatchUp { first: Slot(0), commands, decided: Slot(8), trimmed: Slot(0) }.into();
        let _ = replica.step(Input::Message(Envelope { from: NodeId(0), to: NodeId(1), message }));
        assert!(replica.decided() == Slot(8) && replica.may_lead());
        assert_eq!(*replica.state(), state);
    }

    /// Fails if less than a quorum is enough, or if the lowest or highest slot of all counts.
    #[test]
    fn a_witness_trims_what_a_quorum_of_snapshots_covers() {
        assert_eq!(held(3, 0, &[]), 0);
        assert_eq!(held(3, 0, &[(0, 50)]), 0, "one may be lost");
        assert_eq!(held(3, 0, &[(0, 50), (1, 30)]), 30);
        assert_eq!(held(3, 40, &[(0, 30)]), 40, "it has a copy of its own");
        assert_eq!(held(5, 20, &[(0, 50), (1, 30), (2, 40)]), 30);
        assert_eq!(held(5, 0, &[(0, 50), (1, 30), (2, 20), (3, 10)]), 20);
        assert_eq!(held(4, 0, &[(0, 50), (1, 30)]), 0);
        assert_eq!(held(2, 0, &[(0, 50)]), 0);
        assert_eq!(held(1, 50, &[]), 50);
    }

    /// Fails if a lower report replaces a higher report. Also fails if a lost store's report still
    /// counts, or if the new store's report is dropped with it.
    #[test]
    fn a_report_counts_until_its_store_is_replaced() {
        let mut coverage = SnapshotCoverage::default();
        coverage.take(NodeId(0), Incarnation(1), Slot(50));
        coverage.take(NodeId(0), Incarnation(1), Slot(40));
        assert_eq!(coverage.reports[&NodeId(0)], (Incarnation(1), Slot(50)));
        coverage.drop_replaced(NodeId(1), Incarnation(2));
        coverage.drop_replaced(NodeId(0), Incarnation(1));
        assert_eq!(coverage.reports.len(), 1);
        coverage.drop_replaced(NodeId(0), Incarnation(2));
        assert!(coverage.reports.is_empty());
        coverage.take(NodeId(0), Incarnation(2), Slot(7));
        assert_eq!(coverage.reports[&NodeId(0)], (Incarnation(2), Slot(7)));
    }
}
