//! The loop of the node's thread: waits for a job, drains the queue, and handles all jobs at once.
//!
//! A turn first handles what the peers sent, and then what clients sent. So the votes on earlier
//! requests give their answers before the commit of new requests begins. The loop returns whenever
//! a commit is due, and `threads` resumes it: after that commit, or beside a slow one.
//!
//! Only this loop reads the clock for the node. Each turn reports the elapsed time to the node
//! first. So a node that was blocked learns of its own silence before it sees any new message, and
//! a leader with a dead disk has stopped leading when it wakes.
//!
//! `jobs` is the queue into the loop, and `batching` groups client requests for one commit.
//! Messages leave through `peer_network`, over the connections in `peers`. `progress` reports to
//! the tasks of clients, and `snapshot_writer` takes snapshots to the disk. `empty_slots` logs
//! what becomes of the slots that the node was told to leave empty.

pub(super) mod batching;
mod empty_slots;
pub(super) mod jobs;
pub(super) mod peer_network;
pub(super) mod peers;
pub(super) mod progress;
pub(super) mod snapshot_writer;
pub(super) mod threads;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use super::connection::bulk_sender::BulkSender;
use super::connection::reply_queue::ReplyQueue;
use super::membership::leadership_transfer::LeadershipTransfers;
use super::membership::reconfiguration::Reconfigurations;
use super::output::recovery_log::RecoveryLog;
use super::output::status_log::{self, StatusLog};
use super::stats::recorder::StatsRecorder;
use crate::node::{self, Event, Node, Output};
use crate::paxos::{
    ClientId, Commit, Incarnation, Members, NodeId, Request, RequestNumber, Slot, Wal,
};
use crate::rsm::StateMachine;
use crate::server::transport::address_book::AddressBook;
use crate::wire::client::{FromNode, Order, Role};
use crate::wire::protocol;
use batching::Batcher;
use empty_slots::EmptySlots;
use jobs::{Job, Reading, Waiting};
use peer_network::{DECIDE_DELAY, PeerNetwork};
use peers::Peers;
use progress::Publisher;
use snapshot_writer::SnapshotWriter;
use threads::Ended;

const LOG_TARGET: &str = "indelible::server::drive";

const TURN_MAX: usize = 1024;

/// The longest interval between two ticks of the node. A short election timeout makes it shorter.
const TICK_MAX: Duration = Duration::from_millis(10);

/// The minimum number of ticks in an election timeout.
const TICKS: u32 = 40;

/// The interval between two signs of life from this thread, which clients receive as pulses.
const BEAT: Duration = Duration::from_millis(100);

/// The delay before a client is told that its request is queued. Most replies come sooner, and each
/// message costs as much as a reply.
const QUEUED_AFTER: Duration = Duration::from_millis(100);

/// The size of one archive page in bytes.
pub(super) const PAGE_BYTES: usize = 256 << 10;

type Outcome<T, W> = Result<T, node::Error<<W as Wal>::Error>>;

/// The next part of a turn. A commit may come between any two.
#[derive(Clone, Copy, Debug)]
enum Phase {
    Peers,
    Clients,
    Report,
    Stop,
}

/// The node, its clock, and the queues for its jobs and answers.
pub(super) struct EventLoop<W: Wal, M> {
    node: Node<W, M>,
    phase: Phase,
    inbox: mpsc::UnboundedReceiver<Waiting>,
    /// Limits the wait for the inbox.
    timer: Runtime,
    /// The buffer for the jobs of a turn.
    turn: Vec<Waiting>,
    /// The jobs for the end of this turn.
    later: Vec<Job>,
    /// Whether this turn is the last one.
    stops: bool,
    /// Brings the commit that has ended on the other thread.
    ended: (Sender<Ended<W>>, Receiver<Ended<W>>),
    snapshot_writer: SnapshotWriter,
    network: PeerNetwork,
    peers: Arc<Peers>,
    publisher: Publisher,
    book: Arc<AddressBook>,
    /// The newest store of each peer that this loop has reported to the address book.
    stores: Vec<(NodeId, Option<Incarnation>)>,
    recovery_log: RecoveryLog,
    routes: BTreeMap<ClientId, ReplyQueue>,
    /// The queues with added answers. All answers to one client leave in one write.
    answered: Vec<ReplyQueue>,
    bulk_sender: BulkSender,
    batcher: Batcher,
    /// The queued requests whose clients were not told yet, with the time of their arrival.
    queued: VecDeque<(Instant, ClientId, RequestNumber)>,
    queries: BTreeMap<u64, (u64, ReplyQueue)>,
    queries_asked: u64,
    tick: Duration,
    ticked: Instant,
    beat: Instant,
    is_settled: bool,
    status_log: StatusLog,
    empty_slots: EmptySlots,
    leadership_transfers: LeadershipTransfers,
    reconfigurations: Reconfigurations,
    recorder: StatsRecorder,
}

impl<W: Wal, M: StateMachine> EventLoop<W, M> {
    pub(super) fn new(
        (node, snapshot_writer): (Node<W, M>, SnapshotWriter),
        inbox: mpsc::UnboundedReceiver<Waiting>,
        peers: Arc<Peers>,
        publisher: Publisher,
        book: Arc<AddressBook>,
        election: Duration,
        bulk_sender: BulkSender,
    ) -> EventLoop<W, M> {
        let stores = node.replica().config().peers().map(|peer| (peer, None)).collect();
        let timer = Builder::new_current_thread().enable_time().build();
        EventLoop {
            empty_slots: EmptySlots::new(node.replica()),
            node,
            phase: Phase::Peers,
            inbox,
            timer: timer.expect("a timer needs nothing that can be refused"),
            turn: Vec::with_capacity(TURN_MAX),
            later: Vec::new(),
            stops: false,
            ended: channel(),
            snapshot_writer,
            network: PeerNetwork::new(Arc::clone(&peers)),
            peers,
            publisher,
            book,
            stores,
            recovery_log: RecoveryLog::default(),
            routes: BTreeMap::new(),
            answered: Vec::new(),
            bulk_sender,
            batcher: Batcher::new(),
            queued: VecDeque::new(),
            queries: BTreeMap::new(),
            queries_asked: 0,
            tick: (election / TICKS).clamp(Duration::from_millis(1), TICK_MAX),
            ticked: Instant::now(),
            beat: Instant::now(),
            is_settled: false,
            status_log: StatusLog::default(),
            leadership_transfers: LeadershipTransfers::default(),
            reconfigurations: Reconfigurations::default(),
            recorder: StatsRecorder::default(),
        }
    }

    /// Publishes the statistics of the node, now and from now on.
    pub(super) fn with_recorder(mut self, recorder: StatsRecorder) -> EventLoop<W, M> {
        self.recorder = recorder;
        self.recorder.publish(&self.node, &self.network);
        self
    }

    /// Goes on after a commit, or else beside the one in flight. Runs until the next commit is due,
    /// and returns it. Returns `None` after the order to stop.
    fn resume(&mut self, ended: Option<Ended<W>>) -> Outcome<Option<Commit<W>>, W> {
        if let Some(ended) = ended {
            self.finish(ended)?;
        } else if self.node.is_committing() {
            let outputs = self.node.proceed(&mut self.network)?;
            self.deliver(outputs);
        }
        loop {
            if let Some(commit) = self.node.take_commit() {
                return Ok(Some(commit));
            }
            if let Some(ended) = self.ended_commit() {
                self.finish(ended)?;
                continue;
            }
            self.phase = match self.phase {
                Phase::Peers => {
                    self.hear_peers()?;
                    Phase::Clients
                }
                Phase::Clients => {
                    self.hear_clients()?;
                    Phase::Report
                }
                Phase::Report => {
                    self.report();
                    if self.stops { Phase::Stop } else { Phase::Peers }
                }
                Phase::Stop => return self.node.settle().map(|()| None).map_err(node::Error::Log),
            };
        }
    }

    /// Returns the commit in flight if it has ended. Waits for it if the loop cannot go on.
    fn ended_commit(&mut self) -> Option<Ended<W>> {
        if !self.node.is_committing() {
            return None;
        }
        if !self.node.is_blocked() && !self.stops {
            return self.ended.1.try_recv().ok();
        }
        // A leader that has handed over sends its clients to the next one.
        self.publisher.publish(self.node.applied(), self.leader(), false);
        self.ended.1.recv().ok()
    }

    fn finish(&mut self, (committed, took): Ended<W>) -> Outcome<(), W> {
        let committed = committed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        took.into_iter().for_each(|took| self.batcher.note_commit(took));
        let outputs = self.node.finish(committed, &mut self.network)?;
        self.deliver(outputs);
        Ok(())
    }

    /// Waits for jobs, up to a tick. Returns false if the node is idle.
    fn collect(&mut self, turn: &mut Vec<Waiting>) -> bool {
        if self.batcher.pause() {
            turn.extend(std::iter::from_fn(|| self.inbox.try_recv().ok()).take(TURN_MAX));
            return true;
        }
        let is_waiting = self.network.is_waiting() || !self.batcher.is_empty();
        let timeout = if is_waiting { DECIDE_DELAY } else { self.tick };
        let jobs = self.inbox.recv_many(turn, TURN_MAX);
        let waited = self.timer.block_on(async { tokio::time::timeout(timeout, jobs).await });
        self.stops |= waited == Ok(0);
        is_waiting || waited.is_ok()
    }

    /// Collects the next jobs, and handles the events of the peers.
    fn hear_peers(&mut self) -> Outcome<(), W> {
        let mut turn = std::mem::take(&mut self.turn);
        if !self.collect(&mut turn) && !self.is_settled && !self.node.is_committing() {
            self.node.stage_settle();
            self.is_settled = true;
        }
        let mut events = Vec::with_capacity(turn.len() + 1);
        events.extend(self.tick());
        if !events.is_empty() && self.node.deadline().is_some() {
            events.push(Event::Clock(now_ms()));
        }
        for waiting in turn.drain(..) {
            self.recorder.take(&waiting);
            match waiting.job {
                Job::Event(event) => {
                    self.recovery_log.note(&event, self.node.replica().config());
                    events.push(event);
                }
                Job::Receiving(from) => self.node.note_receiving(from),
                Job::Ask(event, reply) => {
                    let event = self.route(event, reply);
                    self.batcher.add(event, waiting.bytes);
                }
                Job::Order(Order::Skip(count), done) if self.leads() => {
                    self.batcher.add(Event::Skip(count), 0);
                    self.later.push(Job::Order(Order::Skip(count), done));
                }
                Job::Order(Order::Heal, done) if self.leads() => {
                    self.batcher.add(Event::Heal, 0);
                    self.later.push(Job::Order(Order::Heal, done));
                }
                Job::Fail(error) => return Err(error.into()),
                Job::Handover(to, done) => {
                    events.extend(self.leadership_transfers.begin(&self.node, to, done))
                }
                Job::Change(seen, change, done) => {
                    let begun =
                        self.reconfigurations.begin(&self.node, &self.book, seen, &change, done);
                    events.extend(begun);
                }
                Job::Stop => self.stops = true,
                Job::Committed => (),
                job @ (Job::Order(..)
                | Job::Page(..)
                | Job::Status(_)
                | Job::Snapshot(_)
                | Job::Members(_)
                | Job::Gone(_)) => self.later.push(job),
            }
        }
        self.turn = turn;
        self.is_settled &= self.batcher.is_empty() && events.iter().all(is_time);
        self.handle(events)
    }

    /// Handles the events of the clients, unless they should wait for more.
    fn hear_clients(&mut self) -> Outcome<(), W> {
        let asked = match self.stops {
            true => self.batcher.take_all(),
            false => self.batcher.take(self.node.replica().is_deciding()),
        };
        self.handle(asked)
    }

    /// Ends a turn: publishes the node's state, and handles the jobs that ask for it.
    fn report(&mut self) {
        self.tell_queued();
        self.flush();
        self.publish();
        self.leadership_transfers.answer(&self.node);
        self.reconfigurations.answer(&self.node);
        for job in std::mem::take(&mut self.later) {
            self.after(job);
        }
        self.network.send_waiting(if self.stops { Duration::ZERO } else { DECIDE_DELAY });
    }

    /// Handles these events, whose records share a commit.
    fn handle(&mut self, events: Vec<Event>) -> Outcome<(), W> {
        if !events.is_empty() {
            let outputs = self.node.begin(events, &mut self.network)?;
            self.deliver(outputs);
        }
        Ok(())
    }

    /// Sends the answers, and reports changes of the node's state.
    fn deliver(&mut self, outputs: Vec<Output>) {
        self.answer(outputs);
        self.flush();
        if !self.node.is_blocked() {
            self.note_stores();
            self.recovery_log.tell(&self.node, &self.book);
            self.status_log.tell(&self.node);
            self.empty_slots.log(self.node.replica());
        }
    }

    /// Writes the added answers to their sockets.
    fn flush(&mut self) {
        self.bulk_sender.flush(&mut self.answered);
    }

    /// Records the reply queue for a client's event, and returns the event for the node.
    fn route(&mut self, event: Event, reply: ReplyQueue) -> Event {
        let client = match &event {
            Event::Request(request) | Event::Post(request) => request.client,
            Event::KeepAlive { client, .. } | Event::End(client) => *client,
            // Two clients may use the same id, so the node gets a unique one.
            Event::Lease { id, session } => {
                return Event::Lease { id: self.note_question(*id, reply), session: *session };
            }
            Event::Query { id, body } => {
                return Event::Query { id: self.note_question(*id, reply), body: body.clone() };
            }
            _ => return event,
        };
        self.routes.insert(client, reply);
        match event {
            Event::Request(request) => Event::Request(timed(request)),
            Event::Post(request) => Event::Post(timed(request)),
            event => event,
        }
    }

    /// Records a query, and returns the id under which the node will answer it.
    fn note_question(&mut self, id: u64, reply: ReplyQueue) -> u64 {
        self.queries_asked += 1;
        self.queries.insert(self.queries_asked, (id, reply));
        self.queries_asked
    }

    /// Returns the time since the last tick in whole milliseconds, as an event.
    fn tick(&mut self) -> Option<Event> {
        let elapsed = self.ticked.elapsed().as_millis() as u64;
        self.ticked += Duration::from_millis(elapsed);
        (elapsed > 0).then_some(Event::Tick { elapsed })
    }

    fn leads(&self) -> bool {
        self.node.status().role == Role::Leader
    }

    /// Handles a job that needs the state after this turn.
    fn after(&mut self, job: Job) {
        // Send errors are ignored: the asker is gone, and needs no answer.
        match job {
            Job::Page(from, Reading::Filtered, page) => {
                let _ = page.send(self.node.shown_entries(from, PAGE_BYTES));
            }
            Job::Page(from, Reading::Raw, page) => {
                let _ = page.send(self.node.entries(from, PAGE_BYTES));
            }
            Job::Status(status) => {
                let _ = status.send(self.node.status());
            }
            Job::Members(members) => {
                let config = self.node.replica().config();
                let _ = members.send((config.since(), config.present()));
            }
            Job::Snapshot(snapshot) => {
                let _ = snapshot.send(self.node.backup());
            }
            Job::Order(order, done) => {
                let _ = done.send(self.obey(&order));
            }
            Job::Gone(client) if self.routes.get(&client).is_some_and(ReplyQueue::is_closed) => {
                self.routes.remove(&client);
            }
            _ => (),
        }
    }

    fn obey(&mut self, order: &Order) -> Result<(), String> {
        match order {
            Order::Heal => Ok(()),
            Order::Bomb(_) | Order::Skip(_) if !self.leads() => {
                Err(format!("node {} does not lead", self.node.status().node.0))
            }
            Order::Skip(_) => Ok(()),
            Order::Lose { to, percent } => {
                self.network.lose(*to, *percent);
                Ok(())
            }
            Order::Bomb(fuse) => {
                self.network.arm(*fuse);
                Ok(())
            }
        }
    }

    fn answer(&mut self, outputs: Vec<Output>) {
        let mut last_answered = None;
        for output in outputs {
            self.recorder.note(&output);
            let (client, answer) = match output {
                Output::Queued(client, number) if self.may_wait(client) => {
                    self.queued.push_back((self.ticked, client, number));
                    continue;
                }
                Output::Queued(client, number) => (client, FromNode::Queued(number)),
                Output::Reply { client, number, slot, outcome } => {
                    // A client with many requests in flight should not hold back those that came.
                    if last_answered.replace(client) != Some(client) {
                        self.batcher.expect_one();
                    }
                    (client, FromNode::Reply { number, slot, outcome })
                }
                Output::Rejected(client, number, why) => {
                    (client, FromNode::Rejected { number, why })
                }
                Output::Alive { client, id } => (client, FromNode::Alive { id }),
                Output::Ended(client) => (client, FromNode::Ended),
                Output::Notice { client, slot, body } => (client, FromNode::Notice { slot, body }),
                Output::Left { id, result } => {
                    if let Some((id, replies)) = self.queries.remove(&id) {
                        self.add(replies, &FromNode::Left { id, result });
                    }
                    continue;
                }
                Output::Draft(draft) => {
                    self.snapshot_writer.submit(draft);
                    continue;
                }
                Output::Moved(node, address) => {
                    let address = String::from_utf8_lossy(&address);
                    self.book.hear_of(node, &address);
                    tracing::info!(
                        target: LOG_TARGET,
                        peer = node.0, "node {} has moved to {address}", node.0
                    );
                    continue;
                }
                Output::Rejoined => {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "this member votes from now on: it has everything that it needs"
                    );
                    continue;
                }
                Output::Differs(difference) => {
                    status_log::tell_difference(&difference);
                    continue;
                }
                Output::Members(since, members) => {
                    self.enter(since, &members);
                    continue;
                }
                Output::Answer { id, result } => {
                    if let Some((id, replies)) = self.queries.remove(&id) {
                        self.add(replies, &FromNode::Answer { id, result });
                    }
                    continue;
                }
            };
            self.tell(client, &answer);
        }
    }

    /// Goes over to new members.
    fn enter(&mut self, since: Slot, members: &Members) {
        let number = members.number;
        let config = self.node.replica().config();
        tracing::info!(target: LOG_TARGET, number, "members from slot {since} on: {members}");
        self.book.enter(members);
        self.publisher.enter(number);
        self.peers.enter(members.seats.iter().map(|seat| seat.id));
        self.stores = config.peers().map(|peer| (peer, None)).collect();
        self.recovery_log.enter(config, since);
    }

    fn tell(&mut self, client: ClientId, answer: &FromNode) {
        if let Some(replies) = self.routes.get(&client).cloned()
            && !self.add(replies, answer)
        {
            self.routes.remove(&client);
        }
    }

    /// Adds an answer, which `flush` sends. Returns false if the client is gone.
    fn add(&mut self, replies: ReplyQueue, answer: &FromNode) -> bool {
        let is_there = replies.add(answer);
        if !self.answered.last().is_some_and(|last| last.is_same(&replies)) {
            self.answered.push(replies);
        }
        is_there
    }

    /// Whether the message that a request is queued may be delayed. Clients of release 0.1.0 always
    /// get it at once.
    fn may_wait(&self, client: ClientId) -> bool {
        self.routes.get(&client).is_some_and(|it| it.protocol() > protocol::OLDEST)
    }

    /// Tells clients whose requests have been in the queue for a long time.
    fn tell_queued(&mut self) {
        let is_due = |queued: &mut (Instant, _, _)| queued.0.elapsed() >= QUEUED_AFTER;
        while let Some((_, client, number)) = self.queued.pop_front_if(is_due) {
            let is_answered = self.node.executor().sessions().last(client) >= Some(number);
            // If this node no longer leads, the next leader answers.
            if !is_answered && self.node.replica().has_request_of(client) {
                self.tell(client, &FromNode::Queued(number));
            }
        }
    }

    /// Reports newly recorded stores of the peers to the address book. After that the book refuses
    /// older ones.
    fn note_stores(&mut self) {
        let state = self.node.replica().state();
        for (peer, known) in &mut self.stores {
            let newest = state.incarnation(*peer);
            if let Some(store) = newest
                && newest != *known
            {
                self.book.record(*peer, store);
            }
            *known = newest;
        }
    }

    fn publish(&mut self) {
        let is_beat = self.beat.elapsed() >= BEAT;
        if is_beat {
            self.beat = Instant::now();
            self.recorder.publish(&self.node, &self.network);
        }
        self.publisher.publish(self.node.applied(), self.leader(), is_beat);
    }

    /// The leader that clients should call.
    fn leader(&self) -> Option<NodeId> {
        self.node.leader().or_else(|| self.successor())
    }

    /// Returns a member that can lead, if this node has left. Nobody informs it of the leader any
    /// more, and its clients must not wait for that.
    fn successor(&self) -> Option<NodeId> {
        let config = self.node.replica().config();
        let mut replicas = config.nodes().filter(|node| !config.witnesses.contains(node));
        if config.has_removed(config.node) { replicas.next() } else { None }
    }
}

/// Returns whether the event only reports the time.
fn is_time(event: &Event) -> bool {
    matches!(event, Event::Tick { .. } | Event::Clock(_))
}

/// Adds the current time to a request. The protocol never relies on this time.
fn timed(request: Request) -> Request {
    Request { time_ms: now_ms(), ..request }
}

/// Returns the system clock in milliseconds since 1970.
fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(0))
}
