//! The state of a node between two events: the real node on a disk in memory, and all outcomes of
//! one event.
//!
//! In one event, a node handles one input and its messages to itself, in as many commits as needed.
//! The power can fail in each commit. Then the early messages have been sent, any prefix of the
//! commit's records is on disk, and the node restarts. A power cut between a commit and the sending
//! of its messages needs no event of its own, since a message may stay in flight for ever.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;

use super::SearchOptions;
use super::global_invariants;
use super::interner::PreVote;
use crate::node::{self, Event, Node, StoredFiles};
use crate::paxos::claims::persist_before_send;
use crate::paxos::invariants::{self, Verdict};
use crate::paxos::{
    AcceptorState, Ballot, Change, ClientId, Config, Envelope, Incarnation, Network, NodeId,
    PreVoteAnswer, Record, Released, Request, RequestNumber, Seal, Slot, Timing, Wal,
};
use crate::rsm::{Archive, Context, StateMachine};

/// The incarnation of every node's store: no store is ever replaced here.
const STORE: Incarnation = Incarnation(1);

/// The length of a tick, longer than every timer, so that clocks are not part of a state.
const LONG_TICKS: u64 = 1 << 12;

/// The shortest election timeout. All other timers derive from it and are far shorter than a tick.
const ELECTION_TICKS: u64 = 16;

/// An input to a node.
#[derive(Clone, Debug)]
pub(super) enum NodeInput {
    Deliver(Envelope),
    /// The node's election timer expires, these peers grant its pre-vote, and it campaigns.
    Campaign(Vec<PreVote>),
    Propose(Request),
    /// The node is asked to remove the last member.
    Change,
    /// The node crashes between two events and restarts.
    Restart,
}

/// The state of a node after an event, and the messages that it sent during the event.
#[derive(Debug)]
pub(super) struct After {
    pub(super) node_state: NodeState,
    pub(super) sent: Vec<Envelope>,
    /// Whether the power failed during the event and the node has restarted.
    pub(super) is_crash: bool,
}

/// The state of a node between two events, and the settings with which it restarts.
#[derive(Clone, Debug)]
pub(super) struct NodeState(Node<Disk, Echo>, Config);

impl NodeState {
    /// Creates a node that knows its peers' stores and nothing else.
    pub(super) fn first(node: NodeId, options: &SearchOptions) -> NodeState {
        let world = options.world;
        let others = (0..world.members).map(NodeId).filter(|other| *other != node);
        let met = others.map(|node| Record::Incarnation { node, incarnation: STORE });
        let timing = Timing::from_election(ELECTION_TICKS);
        let mut config = Config::new(node, STORE, world.members, timing);
        config.limits.window_runs = usize::from(world.window);
        // Disks never lose acknowledged data here, so the search for rolled-back stores is off.
        config.recalls = false;
        NodeState::start(config, Disk::holding(AcceptorState::replay(met), options.is_lying))
    }

    fn start(config: Config, disk: Disk) -> NodeState {
        let opened = Node::open(config.clone(), disk, StoredFiles::default(), Echo);
        NodeState(opened.expect("a disk whose power is on"), config)
    }

    pub(super) fn node(&self) -> &Node<Disk, Echo> {
        &self.0
    }

    /// Returns the state that a crash would leave on disk, which is also the replica's current one.
    pub(super) fn state(&self) -> &AcceptorState {
        self.0.replica().state()
    }

    /// Returns the ballot in which the node campaigns or leads. This ballot equals the node's
    /// promise, since a node that promises a higher ballot steps down.
    pub(super) fn own_ballot(&self) -> Option<Ballot> {
        let replica = self.0.replica();
        let is_active = replica.is_leading() || replica.is_campaigning();
        self.state().promised().filter(|_| is_active)
    }

    /// Returns all outcomes of an input: the normal outcome, and one for each possible power cut.
    ///
    /// # Errors
    ///
    /// Fails if the node broke one of its own invariants, or sent a claim that was not yet on disk.
    pub(super) fn follow(&self, input: &NodeInput) -> Result<Vec<After>, invariants::Broken> {
        if matches!(input, NodeInput::Restart) {
            let node_state = self.restarted();
            self.check(&node_state, true)?;
            return Ok(vec![After { node_state, sent: Vec::new(), is_crash: true }]);
        }
        let (whole, commits) = self.play(input, None)?;
        let mut all = vec![whole];
        for (commit, records) in commits.into_iter().enumerate() {
            for written in 0..records {
                all.push(self.play(input, Some(PlannedPowerCut { commit, written }))?.0);
            }
        }
        Ok(all)
    }

    /// Runs the node on an input, perhaps with a power cut. Also returns the size of each commit.
    fn play(
        &self,
        input: &NodeInput,
        power_cut: Option<PlannedPowerCut>,
    ) -> Result<(After, Vec<usize>), invariants::Broken> {
        let NodeState(mut node, config) = self.clone();
        let disk = node.wal().same();
        disk.prepare(power_cut);
        let mut wire = Wire { disk: disk.same(), sent: Vec::new(), verdict: Ok(()) };
        let played = perform(&mut node, input, &mut wire);
        wire.verdict?;
        let is_crash = played.is_err();
        let node_state = match played {
            Ok(()) => NodeState(node, config),
            Err(_) => NodeState(node, config).restarted(),
        };
        self.check(&node_state, is_crash)?;
        Ok((After { node_state, sent: wire.sent, is_crash }, disk.commits()))
    }

    fn restarted(&self) -> NodeState {
        NodeState::start(self.1.clone(), self.0.wal().clone())
    }

    /// Checks the invariants that a single node must keep, whatever the other nodes do.
    fn check(&self, after: &NodeState, is_crash: bool) -> Verdict {
        let (before, now) = (self.state(), after.state());
        invariants::a1(before.promised(), now.promised())?;
        invariants::a2(now, Slot(0))?;
        invariants::a3(before, now)?;
        invariants::r2(after.0.replica(), Slot(0))?;
        let decided = after.0.replica().decided();
        let floor = if is_crash { before.mark() } else { self.0.replica().decided() };
        invariants::r4(floor, decided)?;
        global_invariants::fresh_ballot(before.promised(), self.own_ballot(), after.own_ballot())?;
        global_invariants::all_on_disk(now, &after.0.wal().image())
    }
}

pub(super) fn request(client: u64) -> Request {
    Request {
        client: ClientId(u128::from(client + 1) << 96),
        number: RequestNumber(1),
        low_water: RequestNumber(1),
        ttl_ms: 0,
        time_ms: 0,
        body: Bytes::from(vec![client as u8]),
    }
}

fn perform(
    node: &mut Node<Disk, Echo>,
    input: &NodeInput,
    wire: &mut Wire,
) -> Result<(), node::Error<PowerCut>> {
    match input {
        NodeInput::Deliver(envelope) => {
            drop(node.handle([Event::Message(envelope.clone())], wire)?)
        }
        NodeInput::Propose(request) => drop(node.handle([Event::Request(request.clone())], wire)?),
        NodeInput::Campaign(answers) => campaign(node, answers, wire)?,
        NodeInput::Change => {
            let replica = node.replica();
            let last = replica.config().nodes().last().expect("a cluster has members");
            if let Ok(members) = replica.members_after(&Change::Remove(last)) {
                node.handle([Event::Change(members)], wire)?;
            }
        }
        NodeInput::Restart => unreachable!("a restart is no event of a node that runs"),
    }
    Ok(())
}

/// Advances time until the node requests pre-votes, and then delivers the answers.
fn campaign(
    node: &mut Node<Disk, Echo>,
    answers: &[PreVote],
    wire: &mut Wire,
) -> Result<(), node::Error<PowerCut>> {
    let to = node.replica().config().node;
    // A leader or candidate steps down in the first tick, and requests pre-votes in the second.
    for _ in 0..2 {
        if !node.replica().is_in_pre_vote() {
            node.handle([node::NodeInput::tick(LONG_TICKS)], wire)?;
        }
    }
    let mut asked = wire.sent.iter().filter_map(global_invariants::pre_vote_round);
    let Some(round) = asked.next_back() else { return Ok(()) };
    for (from, promised, decided) in answers.iter().copied() {
        let seal = Seal { incarnation: STORE, known: Vec::new() };
        let answer = PreVoteAnswer { round, yes: true, promised, decided, seal };
        let envelope = Envelope { from, to, message: answer.into() };
        node.handle([Event::Message(envelope)], wire)?;
    }
    Ok(())
}

/// A state machine that replies to each command with the command itself.
#[derive(Clone, Debug)]
pub(super) struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        command.to_vec()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// Collects the messages that a node sends in one event, and checks their claims against the disk.
struct Wire {
    disk: Disk,
    sent: Vec<Envelope>,
    verdict: Verdict,
}

impl Network for Wire {
    fn send(&mut self, released: Released) {
        for envelope in released.into_messages() {
            let claims = persist_before_send(&self.disk.image(), &envelope);
            self.verdict = std::mem::replace(&mut self.verdict, Ok(())).and(claims);
            self.sent.push(envelope);
        }
    }
}

/// A disk in memory that can lose power during a commit. A clone is an independent copy.
#[derive(Debug)]
pub(super) struct Disk(Rc<RefCell<DiskState>>);

#[derive(Clone, Debug, Default)]
struct DiskState {
    image: AcceptorState,
    /// The number of records in each commit of the current event.
    commits: Vec<usize>,
    power_cut: Option<PlannedPowerCut>,
    /// Whether the disk acknowledges records without keeping them. The search must detect this.
    is_lying: bool,
}

/// A planned power cut: the index of the commit, and the number of its records that reach the disk.
#[derive(Clone, Copy, Debug)]
struct PlannedPowerCut {
    commit: usize,
    written: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("power cut")]
pub(super) struct PowerCut;

impl Disk {
    fn holding(image: AcceptorState, is_lying: bool) -> Disk {
        Disk(Rc::new(RefCell::new(DiskState { image, is_lying, ..DiskState::default() })))
    }

    /// Returns a handle to the same disk, for inspection while a node uses the disk.
    fn same(&self) -> Disk {
        Disk(Rc::clone(&self.0))
    }

    fn prepare(&self, power_cut: Option<PlannedPowerCut>) {
        let mut inner = self.0.borrow_mut();
        inner.commits.clear();
        inner.power_cut = power_cut;
    }

    fn image(&self) -> AcceptorState {
        self.0.borrow().image.clone()
    }

    fn commits(&self) -> Vec<usize> {
        self.0.borrow().commits.clone()
    }
}

impl Clone for Disk {
    fn clone(&self) -> Disk {
        Disk(Rc::new(RefCell::new(self.0.borrow().clone())))
    }
}

impl Wal for Disk {
    type Error = PowerCut;

    fn commit(&mut self, records: &[Record]) -> Result<(), PowerCut> {
        let mut inner = self.0.borrow_mut();
        let commit = inner.commits.len();
        inner.commits.push(records.len());
        let power_cut = inner.power_cut.filter(|power_cut| power_cut.commit == commit);
        let durable = if inner.is_lying { 0 } else { records.len() };
        let written = power_cut.map_or(durable, |power_cut| power_cut.written);
        let image = std::mem::take(&mut inner.image);
        inner.image = image.then(records[..written].iter().cloned());
        if power_cut.is_some() { Err(PowerCut) } else { Ok(()) }
    }

    fn load(&mut self) -> Result<AcceptorState, PowerCut> {
        Ok(self.0.borrow().image.clone())
    }
}
