//! The loop of the node's thread: waits for a job, drains the queue, and handles all jobs at once.
//!
//! A turn first handles what the peers sent, and then what clients sent. So the votes on earlier
//! requests give their answers before the commit of new requests begins.
//!
//! Only this loop reads the clock for the node. Each turn reports the elapsed time to the node
//! first. So after a stalled commit the node learns of its own silence before it sees any new
//! message, and a leader with a dead disk has stopped leading when it wakes.
//!
//! `jobs` is the queue into the loop, and `batching` groups client requests for one commit.
//! Messages leave through `peer_network`, over the connections in `peers`. `progress` reports to
//! the tasks of clients, and `snapshot_writer` takes snapshots to the disk.

pub(super) mod batching;
pub(super) mod jobs;
pub(super) mod peer_network;
pub(super) mod peers;
pub(super) mod progress;
pub(super) mod snapshot_writer;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;

use super::connection::bulk_sender::BulkSender;
use super::connection::reply_queue::ReplyQueue;
use super::membership::leadership_transfer::LeadershipTransfers;
use super::membership::reconfiguration::Reconfigurations;
use super::output::recovery_log::RecoveryLog;
use super::output::status_log::{self, StatusLog};
use super::stats::recorder::StatsRecorder;
use crate::node::{self, Event, Node, Output};
use crate::paxos::{ClientId, Incarnation, Members, NodeId, Request, RequestNumber, Slot, Wal};
use crate::rsm::StateMachine;
use crate::server::transport::address_book::AddressBook;
use crate::wire::client::{FromNode, Order, Role};
use crate::wire::protocol;
use batching::Batcher;
use jobs::{Job, Reading, Waiting};
use peer_network::{DECIDE_DELAY, PeerNetwork};
use peers::Peers;
use progress::Publisher;
use snapshot_writer::SnapshotWriter;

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

/// The node, its clock, and the queues for its answers.
pub(super) struct EventLoop<W, M> {
    node: Node<W, M>,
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
    leadership_transfers: LeadershipTransfers,
    reconfigurations: Reconfigurations,
    recorder: StatsRecorder,
}

impl<W: Wal, M: StateMachine> EventLoop<W, M> {
    pub(super) fn new(
        (node, snapshot_writer): (Node<W, M>, SnapshotWriter),
        peers: Arc<Peers>,
        publisher: Publisher,
        book: Arc<AddressBook>,
        election: Duration,
        bulk_sender: BulkSender,
    ) -> EventLoop<W, M> {
        let stores = node.replica().config().peers().map(|peer| (peer, None)).collect();
        EventLoop {
            node,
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

    /// Runs until it is told to stop, or the log fails.
    pub(super) fn run(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Waiting>,
    ) -> Result<(), node::Error<W::Error>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a timer needs nothing that can be refused");
        let mut turn = Vec::with_capacity(TURN_MAX);
        loop {
            if self.batcher.pause() {
                turn.extend(std::iter::from_fn(|| inbox.try_recv().ok()).take(TURN_MAX));
            } else {
                let is_waiting = self.network.is_waiting() || !self.batcher.is_empty();
                let timeout = if is_waiting { DECIDE_DELAY } else { self.tick };
                let waited = runtime.block_on(async {
                    tokio::time::timeout(timeout, inbox.recv_many(&mut turn, TURN_MAX)).await
                });
                match waited {
                    Ok(0) => return self.settle(),
                    Ok(_) => (),
                    Err(_) if !self.is_settled && !is_waiting => {
                        self.settle()?;
                        self.is_settled = true;
                    }
                    Err(_) => (),
                }
            }
            let is_last = self.turn(&mut turn)?;
            self.network.send_waiting(if is_last { Duration::ZERO } else { DECIDE_DELAY });
            if is_last {
                return self.settle();
            }
        }
    }

    fn settle(&mut self) -> Result<(), node::Error<W::Error>> {
        self.node.settle().map_err(node::Error::Log)
    }

    /// Handles the collected jobs. Returns true if one of them was the order to stop.
    fn turn(&mut self, turn: &mut Vec<Waiting>) -> Result<bool, node::Error<W::Error>> {
        let mut events = Vec::with_capacity(turn.len() + 1);
        let mut later = Vec::new();
        events.extend(self.tick());
        if !events.is_empty() && self.node.deadline().is_some() {
            events.push(Event::Clock(now_ms()));
        }
        let mut stop = false;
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
                    self.batcher.add(event);
                }
                Job::Order(Order::Skip(count), done) if self.leads() => {
                    self.batcher.add(Event::Skip(count));
                    later.push(Job::Order(Order::Skip(count), done));
                }
                Job::Order(Order::Heal, done) if self.leads() => {
                    self.batcher.add(Event::Heal);
                    later.push(Job::Order(Order::Heal, done));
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
                Job::Stop => stop = true,
                job @ (Job::Order(..)
                | Job::Page(..)
                | Job::Status(_)
                | Job::Snapshot(_)
                | Job::Members(_)
                | Job::Gone(_)) => later.push(job),
            }
        }
        self.is_settled &= self.batcher.is_empty() && events.iter().all(is_time);
        self.handle(events)?;
        let asked = match stop {
            true => self.batcher.take_all(),
            false => self.batcher.take(self.node.replica().is_deciding()),
        };
        self.handle(asked)?;
        self.tell_queued();
        self.flush();
        self.publish();
        self.leadership_transfers.answer(&self.node);
        self.reconfigurations.answer(&self.node);
        for job in later {
            self.after(job);
        }
        Ok(stop)
    }

    /// Handles these events with one commit, and sends the answers.
    fn handle(&mut self, events: Vec<Event>) -> Result<(), node::Error<W::Error>> {
        if !events.is_empty() {
            let outputs = self.node.handle(events, &mut self.network)?;
            self.answer(outputs);
            self.flush();
            self.note_stores();
            self.recovery_log.tell(&self.node, &self.book);
            self.status_log.tell(&self.node);
        }
        Ok(())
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
        for output in outputs {
            self.recorder.note(&output);
            let (client, answer) = match output {
                Output::Queued(client, number) if self.may_wait(client) => {
                    self.queued.push_back((self.ticked, client, number));
                    continue;
                }
                Output::Queued(client, number) => (client, FromNode::Queued(number)),
                Output::Reply { client, number, slot, outcome } => {
                    self.batcher.expect_one();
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
        self.answered.push(replies);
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
        let leader = self.node.leader().or_else(|| self.successor());
        self.publisher.publish(self.node.applied(), leader, is_beat);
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
