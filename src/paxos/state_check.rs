//! Detects a node whose state differs from the others', by comparing hashes of their states.
//!
//! All nodes apply the same commands and should reach the same state. But a flipped bit or a bug
//! can corrupt one node, which then gives clients wrong answers without breaking the protocol. Each
//! node therefore hashes its state at *checkpoints* and reports the latest hash with each echo. The
//! leader sends the hashes of all nodes with each heartbeat, where possible for the checkpoint that
//! the receiver reported last. Two nodes with equal hashes at a checkpoint are assumed to have been
//! equal at all earlier checkpoints.
//!
//! Every node applies the same rule: a node stops once no majority can share its hash. If silent or
//! lagging nodes could still form such a majority, the node waits for a few election timeouts
//! before it stops. If no hash has a majority, all nodes stop. A node whose hash has a majority
//! continues, and reports the nodes that differ.
//!
//! A fault is detected only at the next checkpoint. Until then, the node may give wrong answers,
//! and its snapshots contain the wrong state.
//!
//! A witness has no state, so only members with a state count for a majority here. If a cluster of
//! three has one witness and the two others differ, neither can be proved right, and both stop.
//!
//! Not checked: the leader's report of the other nodes' hashes is trusted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use super::ballot::{NodeId, Slot};
use super::config::Config;
use super::message::Digest;
use super::notice::Notice;

/// A difference between the states of nodes at a checkpoint, as reported by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The node that reports the difference.
    pub node: NodeId,
    /// The last checkpoint with equal states since this node started; 0 if there was none.
    pub from: Slot,
    /// The first checkpoint at which the states differ.
    pub to: Slot,
    /// The hash of this node's state at `to`.
    pub own: u64,
    /// The nodes that are known to have the same state as this node at `to`.
    pub alike: Vec<NodeId>,
    /// The nodes whose states differ, each with its reported hash.
    pub others: Vec<(NodeId, Digest)>,
}

/// The checkpoints of this node and of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct StateCheck {
    /// The last checkpoints of this node, in ascending order.
    pub(super) own: VecDeque<Digest>,
    /// The last reported checkpoint of each other node.
    reported: BTreeMap<NodeId, Digest>,
    /// The reported checkpoints that this node has not reached yet.
    ahead: BTreeMap<NodeId, Digest>,
    /// The highest checkpoint at which each other node had the same state.
    same: BTreeMap<NodeId, Slot>,
    /// The nodes reported as different. A node is removed once its state is equal again.
    flagged: BTreeSet<NodeId>,
    /// Whether there are new hashes to compare.
    has_new_hashes: bool,
    /// The number of ticks spent waiting for a majority; `None` if this node is not waiting.
    waited: Option<u64>,
    compared_at: u64,
    is_stopped: bool,
}

/// The result of comparing this node with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StateStatus {
    /// No node is known to differ.
    Agreed,
    /// Some nodes differ, and a majority shares this node's state.
    InMajority,
    /// Some nodes differ, and a majority may still turn out to share this node's state.
    Undecided,
    /// So many nodes differ that no majority can share this node's state.
    Diverged,
}

/// The number of own checkpoints remembered: enough for any follower that is not catching up.
const CHECKPOINTS_MAX: usize = 64;

/// How long a node waits for a majority that shares its state, in election timeouts.
const MAJORITY_TIMEOUT_ELECTIONS: u64 = 4;

impl StateCheck {
    /// Records the hash of a checkpoint that this node's state machine has passed.
    pub(super) fn record_own(&mut self, own: Digest) {
        // Lookups use a binary search, so the checkpoints must ascend.
        if self.own.back().is_none_or(|last| last.slot < own.slot) {
            self.own.push_back(own);
        }
        if self.own.len() > CHECKPOINTS_MAX {
            self.own.pop_front();
        }
        // Reports that waited for this checkpoint can be compared now. Those for a checkpoint that
        // this node has skipped never can.
        let reached = self.ahead.extract_if(.., |_, reported| reported.slot <= own.slot);
        self.reported.extend(reached.filter(|(_, reported)| reported.slot == own.slot));
        self.has_new_hashes = true;
    }

    /// Forgets this node's checkpoints, because a peer's snapshot has replaced its state.
    pub(super) fn restart(&mut self) {
        let reported = std::mem::take(&mut self.reported);
        *self = StateCheck { reported, ..StateCheck::default() };
    }

    /// Forgets the checkpoints of removed members.
    pub(super) fn on_reconfiguration(&mut self, config: &Config) {
        self.reported.retain(|node, _| config.is_member(*node));
        self.ahead.retain(|node, _| config.is_member(*node));
    }

    /// The newest checkpoint, for the next report.
    pub(super) fn newest(&self) -> Option<Digest> {
        self.own.back().copied()
    }

    /// Records a peer's newest checkpoint, or that the peer has none.
    pub(super) fn on_peer_digest(&mut self, from: NodeId, reported: Option<Digest>) {
        // Drop a report received as a follower, which could later overwrite this newer report.
        self.ahead.remove(&from);
        let before = match reported {
            Some(reported) => self.reported.insert(from, reported),
            None => self.reported.remove(&from),
        };
        self.has_new_hashes |= before != reported;
    }

    /// Replaces the peers' checkpoints with those in the leader's heartbeat.
    pub(super) fn on_leader_digests(&mut self, config: &Config, reported: &[(NodeId, Digest)]) {
        let newest = self.own.back().map(|own| own.slot);
        let of_others = |node: NodeId| config.is_member(node) && node != config.node;
        let others = reported.iter().copied().filter(|(node, _)| of_others(*node));
        // A hash for a later checkpoint is kept until this node gets there. Its sender may have
        // stopped by then, and would not repeat it.
        let (ahead, reported) = others.partition(|(_, reported)| Some(reported.slot) > newest);
        self.has_new_hashes |= self.reported != reported;
        self.ahead = ahead;
        self.reported = reported;
    }

    /// Returns the hashes that the leader sends to `receiver` in a heartbeat. Where possible, the
    /// hashes belong to the receiver's last checkpoint, so that a lagging receiver can compare
    /// them. The leader adds its own newest hash, because the leader may stop before the receiver
    /// gets that far.
    pub(super) fn all_for(&self, me: NodeId, receiver: NodeId) -> Vec<(NodeId, Digest)> {
        let reported = self.reported.get(&receiver).and_then(|reported| self.at(reported.slot));
        let Some(own) = reported.or(self.newest()) else { return Vec::new() };
        let others = self.reported.iter().filter(|(node, _)| **node != receiver);
        let others = others.map(|(node, reported)| {
            // A node that equals the leader at a later checkpoint was also equal at this one, so
            // the leader's hash stands for it.
            let is_same = self.is_same(*reported) == Some(true) && reported.slot >= own.slot;
            (*node, if is_same { own } else { *reported })
        });
        let newest = self.newest().filter(|newest| newest.slot > own.slot);
        let newest = newest.map(|newest| (me, newest));
        [(me, own)].into_iter().chain(others).chain(newest).collect()
    }

    fn at(&self, slot: Slot) -> Option<Digest> {
        let at = self.own.binary_search_by_key(&slot, |own| own.slot).ok()?;
        self.own.get(at).copied()
    }

    /// Whether this node had the same hash at the reported checkpoint; `None` if it does not know.
    fn is_same(&self, reported: Digest) -> Option<bool> {
        self.at(reported.slot).map(|own| own.hash == reported.hash)
    }

    /// The nodes that differ from this node, each with the checkpoint of the difference.
    fn differing(&self) -> impl Iterator<Item = (NodeId, Digest)> {
        let all = self.reported.iter().map(|(node, reported)| (*node, *reported));
        all.filter(|(_, reported)| self.is_same(*reported) == Some(false))
    }

    /// The nodes with this node's state at checkpoint `from` or later.
    fn alike(&self, from: Slot) -> impl Iterator<Item = NodeId> {
        let all = self.reported.iter().filter(move |(_, reported)| reported.slot >= from);
        all.filter(|(_, reported)| self.is_same(**reported) == Some(true)).map(|(node, _)| *node)
    }

    /// Determines whether a majority shares, or could still share, this node's state hash.
    fn status(&self, config: &Config) -> StateStatus {
        let slots: Vec<Slot> = self.differing().map(|(_, reported)| reported.slot).collect();
        let Some(last) = slots.iter().max() else { return StateStatus::Agreed };
        // Silent and lagging nodes count in this node's favour, since they may still agree with it.
        if config.replicas().saturating_sub(slots.len()) < config.majority_of_replicas() {
            StateStatus::Diverged
        } else if self.has_majority(*last, config) {
            // The majority is for the last difference: agreement at an earlier checkpoint does not
            // show which side has diverged since.
            StateStatus::InMajority
        } else {
            StateStatus::Undecided
        }
    }

    /// Whether a majority is known to share this node's state at a checkpoint.
    fn has_majority(&self, at: Slot, config: &Config) -> bool {
        1 + self.alike(at).count() >= config.majority_of_replicas()
    }

    /// Pauses the majority timeout until this node has reached the checkpoints that its peers
    /// report. The leader sends hashes for earlier checkpoints only to voters.
    pub(super) fn pause_while_behind(&mut self, now: u64) {
        if !self.ahead.is_empty() {
            self.compared_at = now;
        }
    }

    /// Compares the hashes, and returns `Differs` notices for diverged peers or a `Stop` notice.
    pub(super) fn compare_hashes(&mut self, config: &Config, now: u64) -> Vec<Notice> {
        // A long process pause counts as one heartbeat interval: no message could arrive.
        let passed = (now - self.compared_at).min(config.timing.heartbeat_ticks);
        self.compared_at = now;
        // The wait for a majority must be able to time out without any new hash.
        let is_due = std::mem::take(&mut self.has_new_hashes) || self.waited.is_some();
        if !is_due || self.is_stopped {
            return Vec::new();
        }
        // The last agreement bounds the range that a later report names. A node that agrees again,
        // as after a restart, must be reported anew if it differs again.
        for node in self.alike(Slot(0)).collect::<Vec<_>>() {
            let slot = self.reported[&node].slot;
            let same = self.same.entry(node).or_insert(slot);
            *same = slot.max(*same);
            self.flagged.remove(&node);
        }
        let status = self.status(config);
        let waited = self.waited.map_or(0, |waited| waited + passed);
        self.waited = (status == StateStatus::Undecided).then_some(waited);
        match status {
            StateStatus::Agreed => Vec::new(),
            // The peers that could form a majority with this node may only be slow.
            StateStatus::Undecided
                if waited <= config.timing.election_ticks * MAJORITY_TIMEOUT_ELECTIONS =>
            {
                self.report_diverged(config)
            }
            StateStatus::InMajority => self.report_diverged(config),
            // No majority vouches for this state, so it must not answer clients any longer.
            StateStatus::Undecided | StateStatus::Diverged => {
                self.is_stopped = true;
                // Where a majority agrees with this node, the other node is at fault and is left
                // out.
                let against =
                    self.differing().filter(|(_, it)| !self.has_majority(it.slot, config));
                vec![Notice::Stop(self.difference(config, against.collect()))]
            }
        }
    }

    /// Reports each node that differs from a majority at the same checkpoint. Reports only once.
    fn report_diverged(&mut self, config: &Config) -> Vec<Notice> {
        let is_new = |(node, reported): &(NodeId, Digest)| {
            // Without a majority, this node itself may be the one that is wrong.
            !self.flagged.contains(node) && self.has_majority(reported.slot, config)
        };
        let new: Vec<(NodeId, Digest)> = self.differing().filter(is_new).collect();
        self.flagged.extend(new.iter().map(|(node, _)| node));
        let each = new.into_iter().map(|one| Notice::Differs(self.difference(config, vec![one])));
        each.collect()
    }

    /// Describes the first difference from the given nodes.
    fn difference(&self, config: &Config, others: Vec<(NodeId, Digest)>) -> Difference {
        let to = others.iter().map(|(_, reported)| reported.slot).min().unwrap_or_default();
        let same = others.iter().filter_map(|(node, _)| self.same.get(node)).copied();
        Difference {
            node: config.node,
            from: same.filter(|slot| *slot < to).max().unwrap_or_default(),
            to,
            own: self.at(to).map_or(0, |own| own.hash),
            alike: self.alike(to).collect(),
            others,
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference { node, from, to, own, alike, others } = self;
        write!(
            f,
            "the states diverged in slots {from}..{to}: at slot {to}, node {} has hash {own:016x}",
            node.0
        )?;
        for node in alike {
            write!(f, ", node {} has the same hash", node.0)?;
        }
        for (node, Digest { slot, hash }) in others {
            write!(f, ", node {} has hash {hash:016x}", node.0)?;
            if slot != to {
                write!(f, " (at slot {slot})")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Incarnation, Timing};

    fn config(members: u16) -> Config {
        Config::new(NodeId(0), Incarnation(1), members, Timing::from_election(80))
    }

    fn digest((slot, hash): (u64, u64)) -> Digest {
        Digest { slot: Slot(slot), hash }
    }

    /// Returns the state check of node 0, which has hash 1 at each of its checkpoints. Nodes 1 and
    /// up have reported `SLOT:HASH` or nothing.
    fn checked(own: &[u64], reported: &str) -> StateCheck {
        let mut checked = StateCheck::default();
        own.iter().for_each(|slot| checked.record_own(digest((*slot, 1))));
        for (node, reported) in (1..).map(NodeId).zip(reported.split(' ')) {
            let reported = reported.split_once(':').map(|(slot, hash)| {
                digest((slot.parse().expect("a slot"), hash.parse().expect("a hash")))
            });
            checked.on_peer_digest(node, reported);
        }
        checked
    }

    /// Fails if a comparison in the rule is reversed or off by one, or if a checkpoint is ignored.
    #[test]
    fn the_majority_rule_gives_each_status() {
        use StateStatus::{Agreed, Diverged, InMajority, Undecided};
        let cases: [(&str, u16, &[u64], &str, StateStatus); 20] = [
            ("alone", 1, &[10], "-", Agreed),
            ("nothing told", 3, &[10], "- -", Agreed),
            ("all alike", 3, &[10, 20], "10:1 20:1", Agreed),
            ("no checkpoint of its own", 3, &[], "10:2 10:2", Agreed),
            ("they are ahead", 3, &[10], "20:2 20:2", Agreed),
            ("before all that is remembered", 3, &[20], "10:2 10:2", Agreed),
            ("one differs, one is alike", 3, &[10], "10:2 10:1", InMajority),
            ("one differs, one is alike later", 3, &[10, 20], "10:2 20:1", InMajority),
            ("one differs, one is behind", 3, &[10, 20], "20:2 10:1", Undecided),
            ("one differs, one is silent", 3, &[10], "10:2 -", Undecided),
            ("both differ", 3, &[10], "10:2 10:2", Diverged),
            ("each is by itself", 3, &[10], "10:2 10:3", Diverged),
            ("both differ, at two slots", 3, &[10, 20], "10:2 20:3", Diverged),
            ("two against each other", 2, &[10], "10:2", Diverged),
            ("half of four", 4, &[10], "10:2 10:2 10:1", Diverged),
            ("three of four", 4, &[10], "10:2 10:1 10:1", InMajority),
            ("two of five differ", 5, &[10], "10:2 10:3 10:1 10:1", InMajority),
            ("two of five differ, one is silent", 5, &[10], "10:2 10:3 10:1 -", Undecided),
            ("two of five are known", 5, &[10], "10:2 - - -", Undecided),
            ("three of five differ", 5, &[10], "10:2 10:2 10:3 -", Diverged),
        ];
        for (what, members, own, reported, status) in cases {
            assert_eq!(checked(own, reported).status(&config(members)), status, "{what}");
        }
    }

    /// Node 1 has diverged at slot 10 and stopped. Fails if a node that catches up stops, too,
    /// before it can compare its state with the majority's.
    #[test]
    fn a_node_that_is_behind_waits_for_the_majority() {
        let mut behind = checked(&[10], "- -");
        behind.on_leader_digests(
            &config(3),
            &[(NodeId(1), digest((10, 2))), (NodeId(2), digest((90, 1)))],
        );
        for now in (0..10_000).step_by(10) {
            behind.pause_while_behind(now);
            assert_eq!(behind.compare_hashes(&config(3), now), []);
        }
    }

    /// Fails if witnesses count as possible supporters, or towards the size of a majority.
    #[test]
    fn witnesses_are_neither_for_nor_against_anybody() {
        use StateStatus::{Diverged, InMajority, Undecided};
        let with = |members, witnesses: &[u16]| Config {
            witnesses: witnesses.iter().copied().map(NodeId).collect(),
            ..config(members)
        };
        let status = |reported, config| checked(&[10], reported).status(&config);
        assert_eq!(status("10:2 -", with(3, &[2])), Diverged, "one against one");
        assert_eq!(status("10:2 10:1 - -", with(5, &[3, 4])), InMajority, "two of three");
        assert_eq!(status("10:2 - - -", with(5, &[3, 4])), Undecided, "one is silent");
        assert_eq!(status("10:2 10:3 - -", with(5, &[3, 4])), Diverged, "each is by itself");
        assert_eq!(status("10:2 10:1 -", with(4, &[3])), InMajority, "two of three");
    }

    /// Lets a number of ticks pass, and returns the notices of all heartbeats in that time.
    fn after(checked: &mut StateCheck, ticks: u64) -> Vec<Notice> {
        let (config, from) = (config(3), checked.compared_at);
        let times = (from..=from + ticks).step_by(10);
        times.flat_map(|now| checked.compare_hashes(&config, now)).collect()
    }

    fn has_stopped(notices: &[Notice]) -> bool {
        notices.iter().any(|notice| matches!(notice, Notice::Stop(_)))
    }

    /// Fails if a node waits forever, waits despite a majority, or counts a long pause in full.
    #[test]
    fn a_majority_is_waited_for_but_not_for_ever() {
        let mut silent = checked(&[10], "10:2 -");
        assert!(!has_stopped(&after(&mut silent, 320)));
        assert!(has_stopped(&after(&mut silent, 10)));
        assert_eq!(after(&mut silent, 10_000), [], "once");

        let mut comes = checked(&[10], "10:2 -");
        after(&mut comes, 320);
        comes.on_peer_digest(NodeId(2), Some(digest((10, 1))));
        assert!(matches!(&after(&mut comes, 10_000)[..], [Notice::Differs(_)]));

        let mut asleep = checked(&[10], "10:2 -");
        assert_eq!(asleep.compare_hashes(&config(3), 100_000), [], "it heard nobody meanwhile");
    }

    /// Fails if a difference is reported at each checkpoint, or is not reported again after a
    /// recovery. Also fails if the interval starts at a checkpoint that was never compared.
    #[test]
    fn a_diverged_node_is_reported_once_with_the_interval() {
        let mut checked = checked(&[10, 20, 30, 40, 50], "20:1 30:1");
        assert_eq!(after(&mut checked, 0), []);
        checked.on_peer_digest(NodeId(1), Some(digest((40, 2))));
        checked.on_peer_digest(NodeId(2), Some(digest((40, 1))));
        let (node, to, own, alike) = (NodeId(0), Slot(40), 1, vec![NodeId(2)]);
        let others = vec![(NodeId(1), digest((40, 2)))];
        let difference = Difference { node, from: Slot(20), to, own, alike, others };
        assert_eq!(after(&mut checked, 0), [Notice::Differs(difference.clone())]);
        assert_eq!(
            difference.to_string(),
            "the states diverged in slots 20..40: at slot 40, node 0 has hash 0000000000000001, \
             node 2 has the same hash, node 1 has hash 0000000000000002"
        );
        checked.on_peer_digest(NodeId(1), Some(digest((50, 2))));
        checked.on_peer_digest(NodeId(2), Some(digest((50, 1))));
        assert_eq!(after(&mut checked, 100), [], "it was named");
        checked.on_peer_digest(NodeId(1), Some(digest((40, 1))));
        assert_eq!(after(&mut checked, 0), [], "it started again, and is as it should be");
        checked.on_peer_digest(NodeId(1), Some(digest((50, 2))));
        assert!(
            matches!(&after(&mut checked, 0)[..], [Notice::Differs(it)] if it.from == Slot(40))
        );
    }

    /// Fails if a follower gets no hash for its own checkpoint, forgets hashes of later
    /// checkpoints, or compares them with the wrong ones.
    #[test]
    fn a_follower_gets_hashes_for_its_own_checkpoint() {
        let leader = checked(&[10, 20, 30], "10:1 30:1 20:2 -");
        let reported = |node| leader.all_for(NodeId(0), NodeId(node));
        let all = |reported: &[(u16, u64, u64)]| {
            let one =
                |(node, slot, hash): &(u16, u64, u64)| (NodeId(*node), digest((*slot, *hash)));
            reported.iter().map(one).collect::<Vec<_>>()
        };
        assert_eq!(reported(1), all(&[(0, 10, 1), (2, 10, 1), (3, 20, 2), (0, 30, 1)]));
        assert_eq!(reported(2), all(&[(0, 30, 1), (1, 10, 1), (3, 20, 2)]));
        assert_eq!(reported(3), all(&[(0, 20, 1), (1, 10, 1), (2, 20, 1), (0, 30, 1)]));
        assert_eq!(
            reported(4),
            all(&[(0, 30, 1), (1, 10, 1), (2, 30, 1), (3, 20, 2)]),
            "its newest"
        );

        let config = Config { node: NodeId(1), ..config(4) };
        let mut follower = checked(&[10], "-");
        let stray = all(&[(1, 10, 2), (7, 10, 2)]);
        follower.on_leader_digests(&config, &[reported(1), stray].concat());
        let known = |it: &StateCheck| {
            let slots = it.reported.iter().map(|(node, reported)| (node.0, reported.slot.0));
            slots.collect::<Vec<_>>()
        };
        assert_eq!(known(&follower), [(0, 10), (2, 10)], "members, not itself");
        follower.record_own(digest((20, 1)));
        assert_eq!(known(&follower), [(0, 10), (2, 10), (3, 20)]);
        assert_eq!(follower.differing().map(|(node, _)| node.0).collect::<Vec<_>>(), [3]);
        follower.record_own(digest((30, 1)));
        assert_eq!(known(&follower), [(0, 30), (2, 10), (3, 20)]);
    }

    /// Fails if a replaced state is still compared, or if the number of checkpoints has no limit.
    #[test]
    fn checkpoints_are_bounded_and_reset_by_a_snapshot() {
        let mut checked = checked(&[10], "10:2 10:2");
        checked.restart();
        assert_eq!((after(&mut checked, 10), checked.newest()), (vec![], None));
        (0..1000).for_each(|slot| checked.record_own(digest((slot, 1))));
        assert_eq!(checked.own.len(), CHECKPOINTS_MAX);
        assert_eq!(checked.newest(), Some(digest((999, 1))));
    }
}
