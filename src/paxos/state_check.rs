//! Detects a node whose state differs from the others', by comparing hashes of their states.
//!
//! All nodes apply the same commands and should reach the same state. But a flipped bit in memory
//! or a bug can corrupt one node, which then gives clients wrong answers without breaking the
//! protocol. So each node hashes its state at *checkpoints* and reports the latest hash with each
//! echo. The leader sends the hashes of all nodes with each heartbeat, where possible for the
//! checkpoint that the receiver reported last. Then every node judges itself by the same rule. Two
//! nodes with equal hashes at a checkpoint are assumed equal at all earlier ones.
//!
//! The rule: a node stops if it differs from so many others that no majority can share its hash. If
//! a majority is still possible, because some nodes are silent or behind, the node waits, and stops
//! after a few election timeouts. If no hash has a majority, all nodes stop. A node with a majority
//! on its side continues and reports the nodes that differ.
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
use super::durable::Effects;
use super::message::Digest;
use super::notice::Notice;
use super::replica::Replica;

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
    own: VecDeque<Digest>,
    /// The last reported checkpoint of each other node.
    told: BTreeMap<NodeId, Digest>,
    /// The reported checkpoints that this node has not reached yet.
    ahead: BTreeMap<NodeId, Digest>,
    /// The highest checkpoint at which each other node had the same state.
    same: BTreeMap<NodeId, Slot>,
    /// The nodes that were reported as different, until their states are equal again.
    named: BTreeSet<NodeId>,
    /// Whether there are new hashes to compare.
    is_stirred: bool,
    /// The number of ticks spent waiting for a majority; `None` if this node is not waiting.
    waited: Option<u64>,
    judged_at: u64,
    is_over: bool,
}

/// The result of comparing this node with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// No node is known to differ.
    Alike,
    /// Some nodes differ, and a majority shares this node's state.
    Right,
    /// Some nodes differ, and a majority may still turn out to share this node's state.
    Open,
    /// So many nodes differ that no majority can share this node's state.
    Wrong,
}

/// The number of checkpoints remembered: more than a follower lags, unless it fetches missed slots.
const CHECKPOINTS_KEPT: usize = 64;

/// The number of election timeouts for which a node waits for a majority that shares its state.
const PATIENCE_ELECTIONS: u64 = 4;

impl StateCheck {
    /// Notes a checkpoint that this node's state has passed.
    pub(super) fn note(&mut self, own: Digest) {
        if self.own.back().is_none_or(|last| last.slot < own.slot) {
            self.own.push_back(own);
        }
        if self.own.len() > CHECKPOINTS_KEPT {
            self.own.pop_front();
        }
        let reached = self.ahead.extract_if(.., |_, told| told.slot <= own.slot);
        self.told.extend(reached.filter(|(_, told)| told.slot == own.slot));
        self.is_stirred = true;
    }

    /// Forgets this node's checkpoints, because its state was replaced by another.
    pub(super) fn restart(&mut self) {
        let told = std::mem::take(&mut self.told);
        *self = StateCheck { told, ..StateCheck::default() };
    }

    /// Forgets the checkpoints of nodes that are no members any more.
    pub(super) fn enter(&mut self, config: &Config) {
        self.told.retain(|node, _| config.is_member(*node));
        self.ahead.retain(|node, _| config.is_member(*node));
    }

    /// The newest checkpoint, for the next report.
    pub(super) fn newest(&self) -> Option<Digest> {
        self.own.back().copied()
    }

    /// Notes the newest checkpoint of another node, or that it has none.
    pub(super) fn hear(&mut self, from: NodeId, told: Option<Digest>) {
        // An older report, from the time as a follower, must not replace this one later.
        self.ahead.remove(&from);
        let before = match told {
            Some(told) => self.told.insert(from, told),
            None => self.told.remove(&from),
        };
        self.is_stirred |= before != told;
    }

    /// Notes the leader's report of all nodes' checkpoints.
    pub(super) fn hear_all(&mut self, config: &Config, told: &[(NodeId, Digest)]) {
        let newest = self.own.back().map(|own| own.slot);
        let of_others = |node: NodeId| config.is_member(node) && node != config.node;
        let others = told.iter().copied().filter(|(node, _)| of_others(*node));
        let (ahead, told) = others.partition(|(_, told)| Some(told.slot) > newest);
        self.is_stirred |= self.told != told;
        (self.ahead, self.told) = (ahead, told);
    }

    /// The checkpoints that a leader reports to one receiver, for all other nodes. If possible, the
    /// hashes belong to the receiver's own last checkpoint, so that a receiver far behind can still
    /// compare them. The leader adds its newest checkpoint for a later comparison, because the
    /// leader may have stopped by then.
    pub(super) fn all_for(&self, me: NodeId, receiver: NodeId) -> Vec<(NodeId, Digest)> {
        let told = self.told.get(&receiver).and_then(|told| self.at(told.slot));
        let Some(own) = told.or(self.newest()) else { return Vec::new() };
        let others = self.told.iter().filter(|(node, _)| **node != receiver);
        let others = others.map(|(node, told)| {
            let is_same = self.is_same(*told) == Some(true) && told.slot >= own.slot;
            (*node, if is_same { own } else { *told })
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
    fn is_same(&self, told: Digest) -> Option<bool> {
        self.at(told.slot).map(|own| own.hash == told.hash)
    }

    /// The nodes that differ from this node, each with the checkpoint of the difference.
    fn differing(&self) -> impl Iterator<Item = (NodeId, Digest)> {
        let all = self.told.iter().map(|(node, told)| (*node, *told));
        all.filter(|(_, told)| self.is_same(*told) == Some(false))
    }

    /// The nodes with this node's state at checkpoint `from` or later.
    fn alike(&self, from: Slot) -> impl Iterator<Item = NodeId> {
        let all = self.told.iter().filter(move |(_, told)| told.slot >= from);
        all.filter(|(_, told)| self.is_same(**told) == Some(true)).map(|(node, _)| *node)
    }

    /// Applies the rule for stopping (see the module's description).
    fn standing(&self, config: &Config) -> Standing {
        let slots: Vec<Slot> = self.differing().map(|(_, told)| told.slot).collect();
        let Some(last) = slots.iter().max() else { return Standing::Alike };
        if config.replicas().saturating_sub(slots.len()) < config.majority_of_replicas() {
            Standing::Wrong
        } else if self.is_right(*last, config) {
            Standing::Right
        } else {
            Standing::Open
        }
    }

    /// Whether a majority is known to share this node's state at a checkpoint.
    fn is_right(&self, at: Slot, config: &Config) -> bool {
        1 + self.alike(at).count() >= config.majority_of_replicas()
    }

    /// Pauses the wait for a majority while the others' hashes are for later checkpoints. The
    /// leader sends hashes for an earlier checkpoint only to voters.
    fn pause_while_behind(&mut self, now: u64) {
        if !self.ahead.is_empty() {
            self.judged_at = now;
        }
    }

    /// Returns the notices that are due: nodes that differ, or that this node must stop.
    fn judge(&mut self, config: &Config, now: u64) -> Vec<Notice> {
        // A long pause counts as one heartbeat: this node received nothing during the pause.
        let passed = (now - self.judged_at).min(config.timing.heartbeat_ticks);
        self.judged_at = now;
        let is_due = std::mem::take(&mut self.is_stirred) || self.waited.is_some();
        if !is_due || self.is_over {
            return Vec::new();
        }
        for node in self.alike(Slot(0)).collect::<Vec<_>>() {
            let slot = self.told[&node].slot;
            let same = self.same.entry(node).or_insert(slot);
            *same = slot.max(*same);
            self.named.remove(&node);
        }
        let standing = self.standing(config);
        let waited = self.waited.map_or(0, |waited| waited + passed);
        self.waited = (standing == Standing::Open).then_some(waited);
        match standing {
            Standing::Alike => Vec::new(),
            Standing::Open if waited <= config.timing.election_ticks * PATIENCE_ELECTIONS => {
                self.name(config)
            }
            Standing::Right => self.name(config),
            Standing::Open | Standing::Wrong => {
                self.is_over = true;
                let against = self.differing().filter(|(_, it)| !self.is_right(it.slot, config));
                vec![Notice::Stop(self.difference(config, against.collect()))]
            }
        }
    }

    /// Reports each node that differs from a majority at the same checkpoint, once.
    fn name(&mut self, config: &Config) -> Vec<Notice> {
        let is_new = |(node, told): &(NodeId, Digest)| {
            !self.named.contains(node) && self.is_right(told.slot, config)
        };
        let new: Vec<(NodeId, Digest)> = self.differing().filter(is_new).collect();
        self.named.extend(new.iter().map(|(node, _)| node));
        let each = new.into_iter().map(|one| Notice::Differs(self.difference(config, vec![one])));
        each.collect()
    }

    /// Describes the first difference from the given nodes.
    fn difference(&self, config: &Config, others: Vec<(NodeId, Digest)>) -> Difference {
        let to = others.iter().map(|(_, told)| told.slot).min().unwrap_or_default();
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
        write!(f, "slots {from}..{to}: at slot {to} the hash of node {} is {own:016x}", node.0)?;
        for node in alike {
            write!(f, ", that of node {} the same", node.0)?;
        }
        for (node, Digest { slot, hash }) in others {
            write!(f, ", that of node {} is {hash:016x}", node.0)?;
            if slot != to {
                write!(f, " (at slot {slot})")?;
            }
        }
        Ok(())
    }
}

impl Replica {
    /// Compares the new hashes. Steps down at once if this node must stop.
    pub(super) fn judge(&mut self, fx: &mut Effects) {
        if !self.may_vote() {
            self.state_check.pause_while_behind(self.now);
        }
        for notice in self.state_check.judge(&self.config, self.now) {
            if matches!(notice, Notice::Stop(_)) {
                self.step_down(fx);
            }
            fx.notify(notice);
        }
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

    /// The knowledge of node 0, which has hash 1 at each of its checkpoints. The others, starting
    /// with node 1, have reported `SLOT:HASH` or nothing.
    fn checked(own: &[u64], told: &str) -> StateCheck {
        let mut checked = StateCheck::default();
        own.iter().for_each(|slot| checked.note(digest((*slot, 1))));
        for (node, told) in (1..).map(NodeId).zip(told.split(' ')) {
            let told = told.split_once(':').map(|(slot, hash)| {
                digest((slot.parse().expect("a slot"), hash.parse().expect("a hash")))
            });
            checked.hear(node, told);
        }
        checked
    }

    /// Fails if a comparison in the rule is reversed or off by one, or if a checkpoint is ignored.
    #[test]
    fn who_is_right() {
        use Standing::{Alike, Open, Right, Wrong};
        let cases: [(&str, u16, &[u64], &str, Standing); 20] = [
            ("alone", 1, &[10], "-", Alike),
            ("nothing told", 3, &[10], "- -", Alike),
            ("all alike", 3, &[10, 20], "10:1 20:1", Alike),
            ("no checkpoint of its own", 3, &[], "10:2 10:2", Alike),
            ("they are ahead", 3, &[10], "20:2 20:2", Alike),
            ("before all that is remembered", 3, &[20], "10:2 10:2", Alike),
            ("one differs, one is alike", 3, &[10], "10:2 10:1", Right),
            ("one differs, one is alike later", 3, &[10, 20], "10:2 20:1", Right),
            ("one differs, one is behind", 3, &[10, 20], "20:2 10:1", Open),
            ("one differs, one is silent", 3, &[10], "10:2 -", Open),
            ("both differ", 3, &[10], "10:2 10:2", Wrong),
            ("each is by itself", 3, &[10], "10:2 10:3", Wrong),
            ("both differ, at two slots", 3, &[10, 20], "10:2 20:3", Wrong),
            ("two against each other", 2, &[10], "10:2", Wrong),
            ("half of four", 4, &[10], "10:2 10:2 10:1", Wrong),
            ("three of four", 4, &[10], "10:2 10:1 10:1", Right),
            ("two of five differ", 5, &[10], "10:2 10:3 10:1 10:1", Right),
            ("two of five differ, one is silent", 5, &[10], "10:2 10:3 10:1 -", Open),
            ("two of five are known", 5, &[10], "10:2 - - -", Open),
            ("three of five differ", 5, &[10], "10:2 10:2 10:3 -", Wrong),
        ];
        for (what, members, own, told, standing) in cases {
            assert_eq!(checked(own, told).standing(&config(members)), standing, "{what}");
        }
    }

    /// Node 1 has diverged at slot 10 and stopped. Fails if a node that catches up stops, too,
    /// before it can compare its state with the majority's.
    #[test]
    fn a_node_that_is_behind_waits_for_the_majority() {
        let mut behind = checked(&[10], "- -");
        behind.hear_all(&config(3), &[(NodeId(1), digest((10, 2))), (NodeId(2), digest((90, 1)))]);
        for now in (0..10_000).step_by(10) {
            behind.pause_while_behind(now);
            assert_eq!(behind.judge(&config(3), now), []);
        }
    }

    /// Fails if witnesses count as possible supporters, or towards the size of a majority.
    #[test]
    fn witnesses_are_neither_for_nor_against_anybody() {
        use Standing::{Open, Right, Wrong};
        let with = |members, witnesses: &[u16]| Config {
            witnesses: witnesses.iter().copied().map(NodeId).collect(),
            ..config(members)
        };
        let standing = |told, config| checked(&[10], told).standing(&config);
        assert_eq!(standing("10:2 -", with(3, &[2])), Wrong, "one against one");
        assert_eq!(standing("10:2 10:1 - -", with(5, &[3, 4])), Right, "two of three");
        assert_eq!(standing("10:2 - - -", with(5, &[3, 4])), Open, "one is silent");
        assert_eq!(standing("10:2 10:3 - -", with(5, &[3, 4])), Wrong, "each is by itself");
        assert_eq!(standing("10:2 10:1 -", with(4, &[3])), Right, "two of three");
    }

    /// Lets a number of ticks pass, and returns the notices of all heartbeats in that time.
    fn after(checked: &mut StateCheck, ticks: u64) -> Vec<Notice> {
        let (config, from) = (config(3), checked.judged_at);
        let times = (from..=from + ticks).step_by(10);
        times.flat_map(|now| checked.judge(&config, now)).collect()
    }

    fn has_stopped(notices: &[Notice]) -> bool {
        notices.iter().any(|notice| matches!(notice, Notice::Stop(_)))
    }

    /// Fails if a node waits forever, or despite a majority, or counts a long pause in full.
    #[test]
    fn a_majority_is_waited_for_but_not_for_ever() {
        let mut silent = checked(&[10], "10:2 -");
        assert!(!has_stopped(&after(&mut silent, 320)));
        assert!(has_stopped(&after(&mut silent, 10)));
        assert_eq!(after(&mut silent, 10_000), [], "once");

        let mut comes = checked(&[10], "10:2 -");
        after(&mut comes, 320);
        comes.hear(NodeId(2), Some(digest((10, 1))));
        assert!(matches!(&after(&mut comes, 10_000)[..], [Notice::Differs(_)]));

        let mut asleep = checked(&[10], "10:2 -");
        assert_eq!(asleep.judge(&config(3), 100_000), [], "it heard nobody meanwhile");
    }

    /// Fails if a node is reported at each checkpoint, is not reported again after a recovery, or
    /// if the interval starts at a checkpoint that was never compared.
    #[test]
    fn who_differs_is_named_once_with_the_interval() {
        let mut checked = checked(&[10, 20, 30, 40, 50], "20:1 30:1");
        assert_eq!(after(&mut checked, 0), []);
        checked.hear(NodeId(1), Some(digest((40, 2))));
        checked.hear(NodeId(2), Some(digest((40, 1))));
        let (node, to, own, alike) = (NodeId(0), Slot(40), 1, vec![NodeId(2)]);
        let others = vec![(NodeId(1), digest((40, 2)))];
        let difference = Difference { node, from: Slot(20), to, own, alike, others };
        assert_eq!(after(&mut checked, 0), [Notice::Differs(difference.clone())]);
        assert_eq!(
            difference.to_string(),
            "slots 20..40: at slot 40 the hash of node 0 is 0000000000000001, that of node 2 the \
             same, that of node 1 is 0000000000000002"
        );
        checked.hear(NodeId(1), Some(digest((50, 2))));
        checked.hear(NodeId(2), Some(digest((50, 1))));
        assert_eq!(after(&mut checked, 100), [], "it was named");
        checked.hear(NodeId(1), Some(digest((40, 1))));
        assert_eq!(after(&mut checked, 0), [], "it started again, and is as it should be");
        checked.hear(NodeId(1), Some(digest((50, 2))));
        assert!(
            matches!(&after(&mut checked, 0)[..], [Notice::Differs(it)] if it.from == Slot(40))
        );
    }

    /// Fails if a follower gets no hash for its own checkpoint, forgets hashes of later
    /// checkpoints, or compares them with the wrong ones.
    #[test]
    fn a_follower_is_told_what_holds_where_it_is() {
        let leader = checked(&[10, 20, 30], "10:1 30:1 20:2 -");
        let told = |node| leader.all_for(NodeId(0), NodeId(node));
        let all = |told: &[(u16, u64, u64)]| {
            let one =
                |(node, slot, hash): &(u16, u64, u64)| (NodeId(*node), digest((*slot, *hash)));
            told.iter().map(one).collect::<Vec<_>>()
        };
        assert_eq!(told(1), all(&[(0, 10, 1), (2, 10, 1), (3, 20, 2), (0, 30, 1)]));
        assert_eq!(told(2), all(&[(0, 30, 1), (1, 10, 1), (3, 20, 2)]));
        assert_eq!(told(3), all(&[(0, 20, 1), (1, 10, 1), (2, 20, 1), (0, 30, 1)]));
        assert_eq!(told(4), all(&[(0, 30, 1), (1, 10, 1), (2, 30, 1), (3, 20, 2)]), "its newest");

        let config = Config { node: NodeId(1), ..config(4) };
        let mut follower = checked(&[10], "-");
        let stray = all(&[(1, 10, 2), (7, 10, 2)]);
        follower.hear_all(&config, &[told(1), stray].concat());
        let known = |it: &StateCheck| {
            let slots = it.told.iter().map(|(node, told)| (node.0, told.slot.0));
            slots.collect::<Vec<_>>()
        };
        assert_eq!(known(&follower), [(0, 10), (2, 10)], "members, not itself");
        follower.note(digest((20, 1)));
        assert_eq!(known(&follower), [(0, 10), (2, 10), (3, 20)]);
        assert_eq!(follower.differing().map(|(node, _)| node.0).collect::<Vec<_>>(), [3]);
        follower.note(digest((30, 1)));
        assert_eq!(known(&follower), [(0, 30), (2, 10), (3, 20)]);
    }

    /// Fails if a replaced state is still compared, or if the number of checkpoints has no limit.
    #[test]
    fn only_this_state_and_only_lately() {
        let mut checked = checked(&[10], "10:2 10:2");
        checked.restart();
        assert_eq!((after(&mut checked, 10), checked.newest()), (vec![], None));
        (0..1000).for_each(|slot| checked.note(digest((slot, 1))));
        assert_eq!(checked.own.len(), CHECKPOINTS_KEPT);
        assert_eq!(checked.newest(), Some(digest((999, 1))));
    }
}
