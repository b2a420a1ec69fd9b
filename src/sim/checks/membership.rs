//! Records the members of each configuration, and checks the invariants of reconfiguration.
//!
//! Configurations are numbered without gaps, and consecutive configurations differ in one member.
//! All nodes agree on each configuration. A removed id never returns. Once a configuration has a
//! leader, a majority of its members holds all earlier slots. Each disk records the configuration
//! that decides its next slot. Before a replacement store votes, it needs recovery responses from a
//! majority of the other members, all sent in its own configuration.

use std::collections::{BTreeMap, BTreeSet};

use super::configuration;
use super::votes::Store;
use crate::paxos::{AcceptorState, MemberEntry, Members, NodeId, Slot};
use crate::sim::faults::scenario::Scenario;
use crate::sim::faults::stores::Stores;
use crate::sim::world::disk::Disk;

#[derive(Debug)]
pub(crate) struct Membership {
    /// All configurations by number, each with its first slot and its voters.
    all: Vec<Configuration>,
    /// The highest configuration whose members have had a leader.
    led: usize,
    /// For each replacement store and node: the configuration of that node's latest response.
    responses: BTreeMap<(Store, NodeId), u32>,
    /// For each replacement store that votes: the configuration in which it began to vote.
    admitted: BTreeMap<Store, u32>,
}

#[derive(Debug)]
struct Configuration {
    since: Slot,
    voters: BTreeSet<NodeId>,
    /// The full list; `None` for the members at the start of the run.
    members: Option<Members>,
}

impl Membership {
    pub(crate) fn new(scenario: &Scenario) -> Membership {
        let voters = (0..scenario.members).map(NodeId).collect();
        let all = vec![Configuration { since: Slot(0), voters, members: None }];
        Membership { all, led: 0, responses: BTreeMap::new(), admitted: BTreeMap::new() }
    }

    /// Returns the number of changes.
    pub(crate) fn changes(&self) -> u64 {
        self.all.len() as u64 - 1
    }

    /// Records a configuration that a disk has stored. Returns whether the configuration is new.
    pub(crate) fn learn(&mut self, since: Slot, members: &Members) -> bool {
        let number = members.number as usize;
        if let Some(known) = self.all.get(number) {
            let is_same = known.since == since && known.members.as_ref() == Some(members);
            assert!(
                is_same,
                "invariant `members` violated: configuration {members} from slot {since} \
                 conflicts with {known:?}"
            );
            return false;
        }
        let before = self.all.last().expect("the first configuration");
        assert_eq!(
            number,
            self.all.len(),
            "invariant `members` violated: a configuration number was skipped before {members}"
        );
        assert!(
            since > before.since,
            "invariant `members` violated: configuration {members} from slot {since} does not \
             start after {before:?}"
        );
        if let Some(before) = &before.members {
            let is_new = |members: &Members, member: &MemberEntry| !members.seats.contains(member);
            let came = members.seats.iter().filter(|member| is_new(before, member)).count();
            let went = before.seats.iter().filter(|member| is_new(members, member)).count();
            assert!(
                came <= 1 && went <= 1,
                "invariant `members` violated: more than one member changed between {before} and \
                 {members}"
            );
            let was_removed = |member: &&MemberEntry| before.has_removed(member.id);
            let returned = members.seats.iter().find(was_removed);
            assert!(
                returned.is_none(),
                "invariant `members` violated: the removed member {returned:?} reappeared after \
                 {before}"
            );
        }
        let voters = members.voters().collect();
        self.all.push(Configuration { since, voters, members: Some(members.clone()) });
        true
    }

    /// Whether this configuration or a later one has only one voter.
    pub(crate) fn had_one_member_since(&self, configuration: u32) -> bool {
        self.all[configuration as usize..].iter().any(|entry| entry.voters.len() == 1)
    }

    /// Whether these nodes are a majority of the voters in this configuration or a later one.
    pub(crate) fn were_majority_since(&self, nodes: &[NodeId], configuration: u32) -> bool {
        self.all[configuration as usize..].iter().any(|entry| {
            let votes = nodes.iter().filter(|node| entry.voters.contains(node)).count();
            2 * votes > entry.voters.len()
        })
    }

    /// Returns the voters of a configuration that some disk knows.
    pub(crate) fn voters(&self, configuration: u32) -> &BTreeSet<NodeId> {
        &self.all[configuration as usize].voters
    }

    /// Returns the size of a majority in a configuration.
    pub(crate) fn quorum(&self, configuration: u32) -> usize {
        self.voters(configuration).len() / 2 + 1
    }

    /// Returns the number of the configuration that decides a slot, as far as known.
    pub(crate) fn configuration_of(&self, slot: Slot) -> u32 {
        self.all.partition_point(|entry| entry.since <= slot) as u32 - 1
    }

    /// Records that a configuration has a leader, and checks that a majority holds all earlier
    /// slots. Replaced stores count, because their successors have recovered from the peers.
    pub(crate) fn record_leader(&mut self, configuration: u32, stores: &Stores) {
        let number = configuration as usize;
        if number <= self.led {
            return;
        }
        self.led = number;
        let Configuration { since, voters, .. } = &self.all[number];
        let whole: BTreeSet<NodeId> = stores.inspect(|stores| {
            let whole = stores.iter().filter(|(_, disk)| disk.mark() >= *since);
            whole.map(|(node, _)| *node).filter(|node| voters.contains(node)).collect()
        });
        assert!(
            whole.len() >= self.quorum(configuration),
            "invariant `members` violated: the new voting members {voters:?} elected a leader \
             before a quorum of them had all slots below {since} (only {whole:?} did)"
        );
    }

    /// Checks that a disk records the configuration that decides its next slot. The disk must also
    /// know each replacement store that began to vote two or more configurations ago. The reason:
    /// majorities are sure to intersect only in consecutive configurations.
    pub(crate) fn check_disk(&self, disk: &Disk) {
        let (node, mark) = (disk.node(), disk.inspect(AcceptorState::mark));
        // A joining witness may start between two changes. The witness votes only after its log has
        // reached the latest known change (seed 1292).
        let newest = disk.inspect(|image| image.members().map(|(since, _)| since));
        if newest > Some(mark) {
            return;
        }
        let (known, due) = (configuration(disk), self.configuration_of(mark));
        assert_eq!(
            known, due,
            "invariant `members` violated: {node} has decided all slots below {mark}, but has the \
             wrong membership configuration"
        );
        // An old copy has forgotten the stores that it had met, and never votes.
        if disk.is_rolled_back() {
            return;
        }
        for ((other, store), since) in &self.admitted {
            let counts = since + 2 <= known && *other != node && self.voters(known).contains(other);
            let newest = disk.inspect(|image| image.incarnation(*other));
            let is_known = !counts || newest >= Some(*store);
            assert!(
                is_known,
                "invariant `members` violated: {node} has recorded store {newest:?} for {other}, \
                 expected {store:?}"
            );
        }
    }

    /// Records that a node sends a recovery response to a replacement store.
    pub(crate) fn record_response(&mut self, to: Store, from: NodeId, configuration: u32) {
        let latest = self.responses.entry((to, from)).or_default();
        *latest = configuration.max(*latest);
    }

    /// Checks that a replacement store has recovery responses from a quorum before it votes.
    /// Responses from former members, or sent in an earlier configuration, do not count.
    pub(crate) fn check_admission(&mut self, store: Store, number: u32) {
        let counts = |from: &&NodeId| {
            let given_in = self.responses.get(&(store, **from));
            **from != store.0 && given_in.is_some_and(|given_in| *given_in >= number)
        };
        let count = self.voters(number).iter().filter(counts).count();
        let enough = count >= self.quorum(number);
        assert!(
            enough,
            "invariant `members` violated: the replacement store {store:?} started voting with \
             too few recovery responses ({count}) from configuration {number}"
        );
        self.admitted.insert(store, number);
    }

    /// Whether the newest configuration has had a leader.
    pub(crate) fn is_change_complete(&self) -> bool {
        self.led + 1 == self.all.len()
    }

    /// Whether a removed node may shut down: a configuration without the node has had a leader.
    pub(crate) fn may_end(&self, node: NodeId) -> bool {
        self.all[self.led].members.as_ref().is_some_and(|members| members.has_removed(node))
    }
}
