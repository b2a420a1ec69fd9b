//! A cluster in memory that does nothing by itself: messages and time advance only on command.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;

use super::broken_rules::{self, Commitment, Decisions};
use super::narration::{self, Phrase};
use super::script::Filter;
use super::show;
use super::timeline::{AtNode, Packet, Timeline};
use crate::paxos::doubles::SharedWal;
use crate::paxos::invariants::{self, Proposed};
use crate::paxos::{
    AcceptorState, ClientId, Command, Config, Digest, Effects, Envelope, Incarnation, Input,
    Limits, Message, NodeId, Notice, Persister, Record, Replica, Request, RequestNumber, Slot,
    Timing, Wal,
};

/// Returns the timeouts. Without jitter and with 80 ticks, they are easy to predict.
fn timing() -> Timing {
    Timing { jitter_ticks: 0, ..Timing::from_election(80) }
}

/// A running node: the core, its persister, and the last applied request of each client.
#[derive(Debug)]
struct RunningNode {
    replica: Replica,
    persister: Persister<SharedWal>,
    applied: BTreeMap<ClientId, RequestNumber>,
}

#[derive(Debug, Default)]
pub(super) struct SceneCluster {
    pub(super) limits: Limits,
    /// The slots that the primary of the first view leaves empty.
    pub(super) skip_slots: BTreeSet<Slot>,
    /// Whether a starting node asks its peers if its store was rolled back.
    pub(super) recalls: bool,
    /// The groups of a partition: nodes reach only members of their own group. Without groups, all
    /// nodes reach each other.
    groups: Vec<Vec<NodeId>>,
    /// The recorded moments, for the web page.
    pub(super) timeline: Timeline,
    /// The number of initial members. The other machines may join later.
    founders: usize,
    disks: Vec<SharedWal>,
    live: Vec<Option<RunningNode>>,
    in_flight: Vec<Packet>,
    held: Vec<Packet>,
    /// The history for the invariants: proposals, decisions, and the last state of each disk.
    proposed: Proposed,
    decided: BTreeMap<Slot, Command>,
    images: Vec<AcceptorState>,
    /// Whether the script has broken a rule, after which the invariants do not hold.
    pub(super) has_broken_rule: bool,
    /// The nodes that ignore the votes in promises.
    ignoring: BTreeSet<NodeId>,
    pub(super) decisions: Decisions,
}

impl SceneCluster {
    pub(super) fn new(members: usize) -> SceneCluster {
        SceneCluster { founders: members, ..SceneCluster::default() }.with_machines(members)
    }

    /// Adds machines that do not run yet, and that have no vote.
    pub(super) fn with_joiners(self, joiners: usize) -> SceneCluster {
        let machines = self.founders + joiners;
        self.with_machines(machines)
    }

    fn with_machines(mut self, machines: usize) -> SceneCluster {
        for node in self.disks.len()..machines {
            let disk = SharedWal::default();
            if node >= self.founders {
                let unfit = Record::Standing { pledges: 0, votes: false };
                disk.records.borrow_mut().push(unfit);
            }
            self.images.push(disk.image());
            self.disks.push(disk);
            self.live.push(None);
        }
        self
    }

    pub(super) fn start(&mut self) -> Result<String, Box<dyn Error>> {
        self.timeline.cluster(self.disks.len() as u16);
        for node in self.nodes() {
            if usize::from(node.0) < self.founders {
                self.restart(node)?;
            } else {
                self.timeline.absent(node);
            }
        }
        Ok(String::new())
    }

    pub(super) fn restart(&mut self, node: NodeId) -> Result<String, Box<dyn Error>> {
        let index = usize::from(node.0);
        let members = self.founders as u16;
        let mut config = Config::new(node, Incarnation(1), members, timing());
        config.limits = self.limits;
        config.skip_slots = self.skip_slots.clone();
        config.recalls = self.recalls;
        let mut disk = self.disks[index].clone();
        let state = disk.load()?;
        let is_new = disk.records.borrow().is_empty();
        let mut applied = BTreeMap::new();
        for (_, vote) in state.votes(Slot(0)).take_while(|(slot, _)| *slot < state.mark()) {
            record_applied(&mut applied, &vote.command);
        }
        self.timeline.start(node, &state);
        let replica = Replica::recover(config, state);
        self.live[index] = Some(RunningNode { replica, persister: Persister::new(disk), applied });
        Ok(if is_new { String::new() } else { self.disk(node) })
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        (0..self.disks.len() as u16).map(NodeId).collect()
    }

    pub(super) fn living(&self) -> Vec<NodeId> {
        self.nodes().into_iter().filter(|node| self.replica(*node).is_some()).collect()
    }

    pub(super) fn replica(&self, node: NodeId) -> Option<&Replica> {
        self.live[usize::from(node.0)].as_ref().map(|live| &live.replica)
    }

    /// Returns the input for a request, with the number of its session's last applied request.
    pub(super) fn proposal(&self, at: NodeId, request: Request) -> Input {
        let live = self.live[usize::from(at.0)].as_ref();
        let applied = live.and_then(|live| live.applied.get(&request.client).copied());
        Input::Propose { request, applied: applied.unwrap_or(RequestNumber(0)) }
    }

    /// Runs one turn of a node's loop, including the messages that the node sends to itself.
    pub(super) fn turn(&mut self, node: NodeId, inputs: Vec<Input>) -> String {
        let index = usize::from(node.0);
        let mut out = show::inputs(node, &inputs);
        if self.live[index].is_none() {
            return format!("{node}  is down\n");
        }
        self.timeline.begin_turn();
        self.timeline.inputs(node, &inputs);
        let received = narration::received(&inputs);
        let mut inputs = inputs;
        let quorum = self.quorum();
        let had_agreement = self.decisions.disagreement.is_none();
        while let Some(live) = self.live[index].as_mut() {
            if self.ignoring.contains(&node) && broken_rules::drop_reports(&mut inputs) {
                self.timeline.does(
                    node,
                    vec![Phrase("ignore", "the votes reported in the promises".to_owned())],
                );
            }
            let is_vote = narration::has_vote(&inputs);
            let mut effects = step_all(&mut live.replica, inputs);
            self.timeline.role(node, &live.replica);
            let early = live.persister.release_early(&mut effects).into_messages();
            out += &show::sent("early", &early);
            let early = self.timeline.send(node, early);
            let disk = self.disks[index].clone();
            let before = disk.records.borrow().len();
            let outcome =
                live.persister.persist_observed(effects, &mut AtNode(&mut self.timeline, node));
            out += &show::records(&disk.records.borrow()[before..]);
            let Ok(mut released) = outcome else {
                self.transmit(early);
                return out + &self.crash(node);
            };
            let own = released.take_loopback(node);
            let notices = released.take_notices();
            live.apply(&notices);
            let t = self.timeline.now();
            self.decisions.count_votes(t, node, &disk.records.borrow()[before..], quorum);
            for notice in &notices {
                if let Notice::Decided(slot, command) = notice {
                    self.decisions.record(t, *slot, command, &narration::nodes(&[node]));
                }
            }
            self.timeline.notices(node, &live.replica, &notices, is_vote);
            let sealed = released.into_messages();
            out += &show::sent("sent", &sealed);
            out += &show::notices(&notices);
            let sealed = self.timeline.send(node, sealed);
            self.transmit(early);
            self.transmit(sealed);
            if own.is_empty() {
                break;
            }
            out += &show::own(&own);
            inputs = own.into_iter().map(Input::Message).collect();
        }
        self.timeline.end_turn(node, received);
        if had_agreement && let Some(disagreement) = &self.decisions.disagreement {
            out += &format!("{}\n", disagreement.sentence);
        }
        out
    }

    /// Breaks a rule: the disk of a crashed node loses its last promise or vote.
    pub(super) fn forget(
        &mut self,
        node: NodeId,
        commitment: Commitment,
    ) -> Result<String, Box<dyn Error>> {
        if self.replica(node).is_some() {
            return Err(format!("{node} is still running; crash it before using `forget`").into());
        }
        let disk = &self.disks[usize::from(node.0)];
        commitment.forget(&mut disk.records.borrow_mut())?;
        self.has_broken_rule = true;
        self.timeline.replace_disk(node, &disk.image());
        self.timeline.does(node, vec![Phrase("forget", format!("its last {}", commitment.name()))]);
        Ok(self.disk(node))
    }

    /// Breaks a rule: from now on, the node ignores the votes that promises report.
    pub(super) fn ignore_reports(&mut self, node: NodeId) {
        self.has_broken_rule = true;
        self.ignoring.insert(node);
        let rest = "the votes reported in promises from now on (an injected bug)".to_owned();
        self.timeline.does(node, vec![Phrase("ignore", rest)]);
    }

    /// Reports a hash of the applied state to a node.
    pub(super) fn checkpoint(&mut self, node: NodeId, digest: Digest) {
        if let Some(live) = self.live[usize::from(node.0)].as_mut() {
            live.replica.record_applied(live.replica.decided(), [digest]);
            let reached = format!("slot {} with state hash {:x}", digest.slot, digest.hash);
            self.timeline.does(node, vec![Phrase("reach", reached)]);
        }
    }

    /// Sends messages. Messages that cross a partition are lost.
    fn transmit(&mut self, packets: Vec<Packet>) {
        for packet in packets {
            let (_, Envelope { from, to, message }) = &packet;
            if let Message::Accept(accept) = message
                && !self.has_broken_rule
            {
                let fresh = invariants::l1(&mut self.proposed, &accept.run);
                fresh.expect("one command for a ballot and a slot");
                let images: Vec<AcceptorState> = self.disks.iter().map(SharedWal::image).collect();
                let images: Vec<&AcceptorState> = images.iter().collect();
                let safe = invariants::l2(&images, self.quorum(), &accept.run);
                safe.expect("a later leader proposes what was decided");
            }
            if self.is_joined(*from, *to) {
                self.in_flight.push(packet);
            } else {
                self.timeline.lose(&packet);
            }
        }
    }

    fn is_joined(&self, one: NodeId, other: NodeId) -> bool {
        let joined = |group: &Vec<NodeId>| group.contains(&one) && group.contains(&other);
        self.groups.is_empty() || self.groups.iter().any(joined)
    }

    /// Drops all messages between groups from now on. Without groups, all nodes reach each other.
    pub(super) fn partition(&mut self, groups: Vec<Vec<NodeId>>) {
        self.groups = groups;
        let nodes = self.nodes();
        let lacks = |node: NodeId| -> Vec<NodeId> {
            let others = nodes.iter().copied();
            others.filter(|other| *other != node && !self.is_joined(node, *other)).collect()
        };
        let unreachable = nodes.iter().map(|node| (*node, lacks(*node))).collect();
        self.timeline.cut(unreachable);
    }

    /// Delivers the selected messages in flight, in one turn per receiver. Replies stay in flight.
    pub(super) fn deliver(&mut self, filter: &Filter) -> String {
        let wave = self.take(filter);
        self.timeline.begin_wave();
        let mut out = String::new();
        for node in self.nodes() {
            let mine: Vec<&Packet> = wave.iter().filter(|(_, packet)| packet.to == node).collect();
            if !mine.is_empty() {
                self.timeline.begin_turn();
                mine.iter().for_each(|packet| self.timeline.arrive(packet));
                let inputs = mine.into_iter().map(|(_, packet)| Input::Message(packet.clone()));
                out += &self.turn(node, inputs.collect());
            }
        }
        out
    }

    /// Delivers messages until none is in flight.
    pub(super) fn settle(&mut self) -> String {
        let all = Filter::default();
        let mut out = String::new();
        for _ in 0..100 {
            if self.in_flight.is_empty() {
                return out;
            }
            out += &self.deliver(&all);
        }
        panic!("messages are still in flight after 100 rounds of delivery");
    }

    /// Lets time pass at all running nodes, and settles after each heartbeat interval. One long
    /// tick would make the followers time out, although their leader is alive.
    pub(super) fn run(&mut self, ticks: u64) -> Result<String, String> {
        let interval = timing().heartbeat_ticks;
        let mut out = String::new();
        for passed in (0..ticks).step_by(interval as usize) {
            let elapsed = interval.min(ticks - passed);
            self.timeline.begin_wave();
            for node in self.living() {
                out += &self.turn(node, vec![Input::Tick { elapsed }]);
            }
            out += &self.settle();
            self.check_size()?;
        }
        Ok(out)
    }

    pub(super) fn lose(&mut self, filter: &Filter) -> String {
        let lost = self.take(filter);
        lost.iter().for_each(|packet| self.timeline.lose(packet));
        if !lost.is_empty() {
            self.timeline.happens(narration::network("drops", &lost));
        }
        show::listed("lost", &lost)
    }

    pub(super) fn hold(&mut self, filter: &Filter) -> String {
        let taken = self.take(filter);
        let out = show::listed("held", &taken);
        if !taken.is_empty() {
            self.timeline.happens(narration::network("delays", &taken));
        }
        self.held.extend(taken);
        out
    }

    /// Sends the held messages again, behind all others. The messages stay held.
    pub(super) fn replay(&mut self) -> String {
        if !self.held.is_empty() {
            self.timeline.happens(narration::network("finally delivers", &self.held));
        }
        self.in_flight.extend(self.held.iter().cloned());
        show::listed("again", &self.held)
    }

    pub(super) fn list_in_flight(&self) -> String {
        show::listed("flies", &self.in_flight)
    }

    fn take(&mut self, filter: &Filter) -> Vec<Packet> {
        let taken = |(_, packet): &mut Packet| filter.takes(packet);
        self.in_flight.extract_if(.., taken).collect()
    }

    /// Cuts the power in the next commit of a node, after this number of its records.
    pub(super) fn cut_power(&mut self, node: NodeId, written: usize) {
        self.disks[usize::from(node.0)].power_cut.set(Some(written));
    }

    pub(super) fn crash(&mut self, node: NodeId) -> String {
        self.live[usize::from(node.0)] = None;
        self.timeline.crash(node);
        format!("{node}  crashes\n")
    }

    pub(super) fn status(&self) -> String {
        let mut out = String::new();
        for node in self.nodes() {
            match self.replica(node) {
                Some(replica) => out += &show::status(replica),
                None => writeln!(out, "{node}  down").expect("a string takes all"),
            }
        }
        out
    }

    pub(super) fn disk(&self, node: NodeId) -> String {
        show::disk(node, &self.disks[usize::from(node.0)].image())
    }

    fn quorum(&self) -> usize {
        self.disks.len() / 2 + 1
    }

    /// Refuses a scene that would exhaust memory, as `hold` and `replay` double the messages.
    pub(super) fn check_size(&self) -> Result<(), String> {
        const MOMENTS_MAX: usize = 100_000;
        if self.timeline.moments() + self.in_flight.len() + self.held.len() > MOMENTS_MAX {
            return Err(format!(
                "the scene is too large: the limit is {MOMENTS_MAX} events and messages"
            ));
        }
        Ok(())
    }

    /// Checks all invariants over the disks and the running nodes.
    pub(super) fn check(&mut self) -> Result<(), invariants::Broken> {
        if self.has_broken_rule {
            return Ok(());
        }
        let images: Vec<AcceptorState> = self.disks.iter().map(SharedWal::image).collect();
        for (before, after) in self.images.iter().zip(&images) {
            invariants::a1(before.promised(), after.promised())?;
            invariants::a2(after, Slot(0))?;
            invariants::a3(before, after)?;
        }
        let all: Vec<&AcceptorState> = images.iter().collect();
        invariants::a4(&all, Slot(0))?;
        invariants::a5(&all, self.quorum(), Slot(0))?;
        for live in self.live.iter().flatten() {
            invariants::r1(&mut self.decided, &live.replica, Slot(0))?;
            invariants::r2(&live.replica, Slot(0))?;
            invariants::r5(&live.replica, 100)?;
        }
        self.images = images;
        Ok(())
    }
}

impl RunningNode {
    fn apply(&mut self, notices: &[Notice]) {
        for notice in notices {
            if let Notice::Decided(_, command) = notice {
                record_applied(&mut self.applied, command);
            }
        }
        self.replica.record_applied(self.replica.decided(), None);
    }
}

fn record_applied(applied: &mut BTreeMap<ClientId, RequestNumber>, command: &Command) {
    if let Command::Request(request) = command {
        applied.insert(request.client, request.number);
    }
}

fn step_all(replica: &mut Replica, inputs: Vec<Input>) -> Effects {
    let (first, rest) = {
        let mut steps = inputs.into_iter().chain([Input::Flush]);
        (steps.next().expect("a flush at least"), steps)
    };
    let mut joined = replica.step(first);
    for input in rest {
        joined = joined.then(replica.step(input));
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if R5 ignores how far a leader is ahead of the decided slots, or if it counts the
    /// slots that a leader left empty on purpose.
    #[test]
    fn a_leader_beyond_its_window() {
        let mut cluster = SceneCluster::new(1);
        cluster.start().expect("starts");
        cluster.turn(NodeId(0), vec![Input::Tick { elapsed: 20 }]);
        cluster.turn(NodeId(0), vec![Input::Skip(5000)]);
        let propose = cluster.proposal(NodeId(0), show::request("a1").expect("a request"));
        cluster.turn(NodeId(0), vec![propose]);
        let replica = cluster.replica(NodeId(0)).expect("alive");
        assert!(replica.is_leading() && replica.decided() == Slot(0));
        assert_eq!(invariants::r5(replica, 5000), Ok(()));
        let broken = invariants::r5(replica, 0).expect_err("beyond the window");
        assert_eq!(broken.invariant, "R5");
    }
}
