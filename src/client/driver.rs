//! The driver: the task that holds the client's connection and follows the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::cluster_identity::ClusterIdentity;
use super::directory::Directory;
use super::discovery::{introduced, with_members};
use super::holdback::Holdback;
use super::link::{Link, LinkError};
use super::questions::Asked;
use super::relay::Relay;
use super::retry::{WAIT, wait};
use super::route::Route;
use super::session::{Advice, Session, Unanswered};
use super::{Answer, Lease, Notice, Options, Page, Refused, Standing};
use crate::cluster::{Cluster, Member};
use crate::paxos::{ClientId, NodeId, RequestNumber, Seat, Slot};
use crate::wire::client::{FromNode, Refusal, ToNode};
use crate::wire::drop::Dropper;
use crate::wire::hello;

/// The time limit for a node to accept a connection, and again to greet.
const DIAL_PATIENCE: Duration = Duration::from_secs(1);

/// The time without a byte after which a node is given up. Nodes pulse ten times as often.
const SILENCE: Duration = Duration::from_secs(1);

/// The number of round trips by which [`SILENCE`] grows, so that TCP can resend a lost segment.
const SILENT_ROUND_TRIPS: u32 = 3;

/// The time after which a waiting client leaves a node that knows no leader, or an election timeout
/// if that is longer. Such a node may be cut off from the nodes that know a leader.
pub(super) const LEADERLESS: Duration = Duration::from_secs(1);

/// The time after which the client sends a pulse if it has sent nothing else.
const PULSE: Duration = Duration::from_secs(1);

/// The time after which the client asks again for the members. A client that stays with one leader
/// must know the others when that leader dies, and nodes of earlier releases report no changes.
const MEMBERS_COUNT: Duration = Duration::from_secs(10);

/// The reason to leave a node that answers, but is no member any more.
const HAS_LEFT: &str = "it has left the cluster";

/// The first and the maximum delay before requests that a node did not accept are sent again.
pub(super) const AGAIN: (Duration, Duration) =
    (Duration::from_millis(25), Duration::from_millis(800));

/// The shortest interval at which the driver checks its timers. Requests do not wait for these
/// checks.
const GRAIN: Duration = Duration::from_millis(25);

/// The maximum number of requests that the driver takes from the handle at once.
const WISHES_MAX: usize = 64;

/// A request from the client's handle to the driver.
#[derive(Debug)]
pub(super) enum DriverRequest {
    Submit {
        number: RequestNumber,
        body: Bytes,
        on_queued: oneshot::Sender<()>,
        on_reply: oneshot::Sender<Answer>,
        place: OwnedSemaphorePermit,
    },
    Ask(Asked),
    End {
        on_ended: oneshot::Sender<()>,
    },
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "it serves the HTTP API"))]
    KeepAlive {
        after: u64,
        on_alive: oneshot::Sender<Result<(), super::Error>>,
    },
    Subscribe {
        from: Slot,
        feed: mpsc::Sender<Page>,
    },
    CopyTo(BTreeSet<NodeId>),
    Leave {
        on_left: oneshot::Sender<()>,
    },
}

#[derive(Debug)]
pub(super) struct Driver {
    /// The cluster with the newest known members.
    cluster: Cluster,
    /// The number of the last change of members that the client knows of.
    configuration: u32,
    directory: Directory,
    /// The addresses at which nodes have found the members.
    found: BTreeMap<NodeId, String>,
    /// The members that did not answer at the address found. The listed address may be right again.
    missed: BTreeSet<NodeId>,
    id: ClientId,
    known: ClusterIdentity,
    session: Session,
    holdback: Holdback,
    /// Whether messages to or from the leader wait behind other data on the connection.
    pub(super) is_backlogged: Arc<AtomicBool>,
    relay: Relay,
    route: Route,
    wishes: mpsc::Receiver<DriverRequest>,
    publish: watch::Sender<Standing>,
    /// For each member that refused the last call: the reason.
    refusals: BTreeMap<NodeId, String>,
    publish_refusal: watch::Sender<Option<Refused>>,
    dropper: Dropper,
    /// The number of connections over which requests were sent.
    used: u64,
    /// Informs the caller when the client has left. Set while the client leaves.
    leaving: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
enum End {
    /// The client's handle was dropped, so the driver ends, too.
    Dropped,
    /// The node does not work at the moment.
    Failed(String),
    /// The node refuses this client, for the given reason.
    Refused(String),
    /// The client lacks the right to send a request, for the given reason.
    Denied(String),
    /// Another node leads.
    Moved,
}

impl From<LinkError> for End {
    fn from(error: LinkError) -> End {
        match error {
            LinkError::Refused(..) => End::Refused(error.to_string()),
            LinkError::Unreachable(..) | LinkError::Broken(..) => End::Failed(error.to_string()),
        }
    }
}

impl Driver {
    pub(super) fn new(
        cluster: Cluster,
        id: ClientId,
        options: Options,
        known: ClusterIdentity,
        wishes: mpsc::Receiver<DriverRequest>,
        (publish, publish_refusal): (watch::Sender<Standing>, watch::Sender<Option<Refused>>),
        notices: broadcast::Sender<Notice>,
    ) -> Driver {
        let dropper = options.loss.dropper((id.0 >> 64) as u64, id.0 as u64);
        let relay = Relay::new(options.way, id);
        let session = Session::new(id, options.ttl, relay.are_used(), notices);
        let first = fastrand::usize(..usize::from(u16::MAX));
        let route = Route::new(cluster.nodes.iter().map(|member| member.id), first);
        let (found, missed) = (BTreeMap::new(), BTreeSet::new());
        Driver {
            directory: Directory::of(&cluster),
            cluster,
            configuration: 0,
            found,
            missed,
            id,
            known,
            session,
            holdback: Holdback::new(Instant::now()),
            is_backlogged: Arc::default(),
            relay,
            route,
            wishes,
            publish,
            refusals: BTreeMap::new(),
            publish_refusal,
            dropper,
            used: 0,
            leaving: None,
        }
    }

    /// Records that a former client has sent requests of this session. A copy may still be under
    /// way, so this client must never ask the cluster to forget the session.
    pub(super) fn on_resumed(&mut self) {
        self.used = 1;
    }

    /// Keeps the session connected until the handle is dropped.
    pub(super) async fn run(mut self) {
        loop {
            if self.route.is_exhausted() {
                self.directory.read_file();
            }
            self.follow_members();
            let (node, pause) = self.route.pick(Instant::now());
            sleep(pause).await;
            if self.wishes.is_closed() && self.wishes.is_empty() {
                return;
            }
            let end = match self.dial(node).await {
                Ok(link) => {
                    self.note_refusal(node, None);
                    self.visit(link).await
                }
                Err(end) => end,
            };
            self.show(None, None);
            self.is_backlogged.store(false, Ordering::Relaxed);
            match end {
                End::Dropped => return,
                End::Denied(cause) => {
                    // The session cannot go on without that request. All calls fail from now on.
                    self.publish_refusal.send_replace(Some(Refused { cause, is_final: true }));
                    return;
                }
                End::Moved => {}
                End::Failed(reason) => {
                    tracing::debug!(client = %self.id, %node, "{reason}");
                    self.route.failed(node, Instant::now());
                }
                End::Refused(reason) => {
                    tracing::debug!(client = %self.id, %node, "{reason}");
                    self.note_refusal(node, Some(reason));
                    self.route.failed(node, Instant::now());
                }
            }
        }
    }

    /// Records whether the last call to this node was refused, and why.
    fn note_refusal(&mut self, node: NodeId, cause: Option<String>) {
        match cause {
            Some(cause) => self.refusals.insert(node, cause),
            None => self.refusals.remove(&node),
        };
        let is_lasting = |member: &Member| {
            self.refusals.get(&member.id).is_some_and(|cause| hello::is_lasting(cause))
        };
        let is_final = self.cluster.nodes.iter().all(is_lasting);
        let cause = self.refusals.values().next().cloned();
        self.publish_refusal.send_replace(cause.map(|cause| Refused { cause, is_final }));
    }

    async fn dial(&mut self, node: NodeId) -> Result<Link, End> {
        let member = self.cluster.member(node);
        let listed = &member.ok_or_else(|| End::Failed("no such node".to_owned()))?.address;
        // The found and the listed address take turns until the member answers, because the found
        // address may be old.
        let found = self.found.get(&node).filter(|_| !self.missed.remove(&node));
        let address = found.unwrap_or(listed).clone();
        if found.is_some() {
            self.missed.insert(node);
        }
        let (protocol, name) = (self.route.protocol(node, Instant::now()), self.cluster.identity());
        let link = Link::dial_with(protocol, &address, &name, self.id, DIAL_PATIENCE).await?;
        if let Err(why) = self.known.compare(&name, &link.introduction) {
            return Err(LinkError::Refused(address, why).into());
        }
        self.found.extend(link.found.iter().cloned());
        if let Some(configuration) = &link.introduction.configuration {
            self.learn(configuration.number, &introduced(configuration));
        }
        if link.node != node {
            return Err(End::Failed(format!("{} answers at {address}", link.node)));
        }
        self.missed.remove(&node);
        Ok(link)
    }

    /// Goes over to these members, unless the client knows later ones.
    fn learn(&mut self, configuration: u32, seats: &[Seat]) {
        if configuration > self.configuration {
            let (cluster, _) = with_members(&self.cluster, configuration, seats, &self.found);
            self.directory.report(configuration, &cluster.nodes);
            self.follow_members();
        }
    }

    /// Goes over to the newest members that any client of this process knows.
    fn follow_members(&mut self) {
        let Some(newer) = self.directory.newer(&self.cluster, self.configuration) else { return };
        (self.configuration, self.cluster) = newer;
        let nodes = || self.cluster.nodes.iter().map(|member| member.id);
        self.route.change(nodes());
        self.known.count(self.cluster.members());
        self.refusals.retain(|node, _| nodes().any(|member| member == *node));
    }

    async fn visit(&mut self, link: Link) -> End {
        if !self.route.has(link.node) {
            return End::Failed(HAS_LEFT.to_owned());
        }
        let now = Instant::now();
        self.route.reached(link.node, link.protocol(), now);
        self.holdback.on_connected(link.round_trip, now);
        let leader = link.leader;
        let mut visit = Visit::new(self, link, now);
        visit.note_leader(leader, now);
        if visit.moves(now) {
            return End::Moved;
        }
        let introduction = visit.driver.session.introduction(now);
        visit.driver.holdback.on_resent(&introduction);
        visit.say(introduction);
        visit.run().await
    }

    /// Passes a message to the session, and drops the retries that it makes needless.
    fn hear(&mut self, message: FromNode, now: Instant) -> Advice {
        self.holdback.on_message(&message);
        let advice = self.session.hear(message, now);
        if self.session.lease() == Lease::Over {
            self.holdback.drop_requests();
        }
        advice
    }

    fn show(&self, connected: Option<NodeId>, leader: Option<NodeId>) {
        let retried = self.session.retried().saturating_sub(self.holdback.spared());
        let (unanswered, lease) = (self.session.unanswered(), self.session.lease());
        let standing = Standing { connected, leader, unanswered, retried, lease };
        self.publish.send_if_modified(|held| {
            let changed = *held != standing;
            *held = standing;
            changed
        });
    }
}

/// A connection, from the greeting to its end.
#[derive(Debug)]
struct Visit<'d> {
    driver: &'d mut Driver,
    link: Link,
    /// The leader that the node knows.
    leader: Option<NodeId>,
    /// The time since which the node knows no leader.
    leaderless_since: Option<Instant>,
    /// The leader, if it is another node. The driver connects to it as soon as the route allows.
    wanted: Option<NodeId>,
    heard_at: Instant,
    spoke_at: Instant,
    /// The time of the last question for the members, or the beginning.
    members_at: Instant,
    /// The time at which everything is sent again, because the node did not accept something.
    again_at: Option<Instant>,
    /// The number of recent repetitions that made no progress.
    again_in_vain: u32,
    is_used: bool,
}

impl<'d> Visit<'d> {
    fn new(driver: &'d mut Driver, link: Link, now: Instant) -> Visit<'d> {
        Visit {
            driver,
            link,
            leader: None,
            leaderless_since: None,
            wanted: None,
            heard_at: now,
            spoke_at: now,
            members_at: now,
            again_at: None,
            again_in_vain: 0,
            is_used: false,
        }
    }

    async fn run(mut self) -> End {
        let tick = sleep(GRAIN);
        tokio::pin!(tick);
        let mut is_rare = false;
        let mut wishes = Vec::with_capacity(WISHES_MAX);
        loop {
            if is_rare && !self.is_calm() {
                tick.as_mut().reset(Instant::now() + GRAIN);
                is_rare = false;
            }
            if let Err(error) = self.link.writer.write_now() {
                return error.into();
            }
            self.driver.show(Some(self.link.node), self.leader);
            let is_written = self.link.writer.is_done();
            let end = tokio::select! {
                message = self.link.reader.next() => self.on_message(message),
                message = self.driver.relay.next() => {
                    self.driver.hear(message, Instant::now());
                    None
                }
                count = self.driver.wishes.recv_many(&mut wishes, WISHES_MAX) => {
                    self.on_wishes(count, &mut wishes)
                }
                written = self.link.writer.write(), if !is_written => written.err().map(End::from),
                () = &mut tick => {
                    let now = Instant::now();
                    let end = self.on_tick(now);
                    is_rare = self.is_calm();
                    tick.as_mut().reset(now + self.until_tick(now));
                    end
                }
            };
            if let Some(on_left) = self.driver.leaving.take() {
                self.leave().await;
                // The caller may have stopped waiting.
                let _ = on_left.send(());
                return End::Dropped;
            }
            if let Some(end) = end {
                return end;
            }
        }
    }

    /// Asks the node to forget the session, if that is safe. A late copy of a request would begin
    /// the session anew. So all requests must be answered, and all copies must have been sent over
    /// this connection, which the node reads in order. Messages over another connection may still
    /// be under way.
    async fn leave(&mut self) {
        let Driver { session, relay, used, .. } = &*self.driver;
        if session.may_be_forgotten() && !relay.have_sent() && self.is_used && *used == 1 {
            self.say([ToNode::Leave]);
            // If the message does not arrive, the cluster keeps the session.
            let _ = timeout(DIAL_PATIENCE, self.link.finish()).await;
        }
    }

    fn on_message(&mut self, message: Result<FromNode, LinkError>) -> Option<End> {
        let message = match message {
            Ok(message) => message,
            Err(error) => return Some(error.into()),
        };
        if let FromNode::Rejected { why: Refusal::Denied(why), .. } = message {
            return Some(End::Denied(format!("{} refuses: {why}", self.link.address())));
        }
        let now = Instant::now();
        self.heard_at = now;
        if let FromNode::Members { result, .. } = &message {
            if let Ok((_, members)) = result {
                self.driver.learn(members.number, &members.seats);
            }
            // The leader may be a new member.
            if self.moves(now) {
                return Some(End::Moved);
            }
            let has_left = !self.driver.route.has(self.link.node);
            return has_left.then(|| End::Failed(HAS_LEFT.to_owned()));
        }
        if let FromNode::Status { id, status } = &message {
            let lost =
                self.driver.holdback.on_barrier(*id, status.applied, self.link.carried(), now);
            self.say(lost);
            return None;
        }
        match self.driver.hear(message, now) {
            Advice::Stay => None,
            Advice::Onward => {
                self.again_in_vain = 0;
                None
            }
            Advice::Leader(leader) => self.on_leader(leader, now).then_some(End::Moved),
            Advice::Refused(leader) => {
                // The node may lead by now, and then it has no news of a leader for this client.
                self.repeat_later(now);
                self.on_leader(leader, now).then_some(End::Moved)
            }
            Advice::Again => {
                self.repeat_later(now);
                None
            }
            Advice::Leave(reason) => Some(End::Failed(reason.to_owned())),
        }
    }

    /// Handles the node's report of the leader. Returns whether to connect to that leader at once.
    fn on_leader(&mut self, leader: Option<NodeId>, now: Instant) -> bool {
        let is_news = self.leader != leader;
        self.note_leader(leader, now);
        if leader == Some(self.link.node) && is_news {
            // The node may have ignored earlier messages because it did not lead yet.
            self.driver.session.on_news();
            self.again_at = Some(now);
            self.repeat(now);
        }
        self.moves(now)
    }

    fn note_leader(&mut self, leader: Option<NodeId>, now: Instant) {
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = leader.is_none().then_some(since);
        // A leader that was removed lives on for a while, without any news of the others.
        let has_lost_one = self.leader.is_some() && leader.is_none();
        self.leader = leader;
        self.wanted = leader.filter(|leader| *leader != self.link.node);
        if has_lost_one || self.wanted.is_some_and(|leader| !self.driver.route.has(leader)) {
            self.ask_for_members(now);
        }
    }

    fn ask_for_members(&mut self, now: Instant) {
        self.members_at = now;
        self.say([ToNode::Members { id: 0 }]);
    }

    /// Whether it is time to connect to the leader.
    fn moves(&mut self, now: Instant) -> bool {
        let Some(wanted) = self.wanted else { return false };
        let is_time = self.driver.route.move_at(wanted, now).is_some_and(|at| at <= now);
        if is_time {
            self.driver.route.move_to(wanted, now);
        }
        is_time
    }

    /// Whether the client waits for an answer that another node might provide sooner.
    fn is_stranded(&self, now: Instant) -> bool {
        let cluster = &self.driver.cluster;
        let patience = cluster.election.max(LEADERLESS);
        let is_over = self.leaderless_since.is_some_and(|since| now - since >= patience);
        is_over && self.driver.session.is_waiting() && cluster.members() > 1
    }

    /// Lets everything be sent again soon, because the node did not accept something.
    fn repeat_later(&mut self, now: Instant) {
        if self.again_at.is_none() && !self.driver.holdback.are_refusals_stale() {
            self.again_at = Some(now + wait(AGAIN.0, AGAIN.1, self.again_in_vain));
            self.again_in_vain = self.again_in_vain.saturating_add(1);
        }
    }

    /// Sends everything again if that is due and all earlier messages are written.
    fn repeat(&mut self, now: Instant) {
        if self.again_at.is_some_and(|at| at <= now) && self.link.writer.is_done() {
            self.again_at = None;
            let everything = self.driver.session.everything(now);
            if !everything.is_empty() {
                let barrier = self.driver.holdback.before_copies(now);
                self.driver.holdback.on_resent(&everything);
                self.say([barrier].into_iter().chain(everything));
            }
        }
    }

    fn on_wishes(&mut self, count: usize, wishes: &mut Vec<DriverRequest>) -> Option<End> {
        if count == 0 {
            return Some(End::Dropped);
        }
        let (here, now) = (self.link.node, Instant::now());
        let Driver { session, holdback, relay, cluster, found, leaving, .. } = &mut *self.driver;
        let mut said = Vec::new();
        for wish in wishes.drain(..) {
            if let DriverRequest::CopyTo(nodes) = wish {
                relay.copy_to(nodes);
            } else if let DriverRequest::Leave { on_left } = wish {
                *leaving = Some(on_left);
            } else if let Some(message) = grant(session, wish, now) {
                if let ToNode::Subscribe { from } = message {
                    holdback.on_subscribed(from);
                }
                said.extend(relay.post(message, here, cluster, found));
            }
        }
        self.say(said);
        None
    }

    /// Whether the driver has only timers that are longer than [`GRAIN`].
    fn is_calm(&self) -> bool {
        let is_settled = self.leader == Some(self.link.node) && self.again_at.is_none();
        is_settled && self.driver.session.has_only_requests() && self.driver.holdback.is_idle()
    }

    /// The time until the next check. A thousand clients in one process would otherwise spend more
    /// on these checks than on requests.
    fn until_tick(&self, now: Instant) -> Duration {
        if !self.is_calm() {
            return GRAIN;
        }
        let due = self.driver.session.requests_due_at().unwrap_or(now + WAIT.0);
        due.saturating_duration_since(now).clamp(GRAIN, WAIT.0)
    }

    fn on_tick(&mut self, now: Instant) -> Option<End> {
        let heard_at = self.heard_at.max(self.link.reader.part_at());
        if now.duration_since(heard_at) >= SILENCE + self.link.round_trip * SILENT_ROUND_TRIPS {
            return Some(End::Failed("it has fallen silent".to_owned()));
        }
        if self.moves(now) {
            return Some(End::Moved);
        }
        if self.is_stranded(now) {
            return Some(End::Failed("it knows no leader".to_owned()));
        }
        if now.duration_since(self.members_at) >= MEMBERS_COUNT {
            self.ask_for_members(now);
        }
        self.repeat(now);
        self.retry(now);
        if now.duration_since(self.spoke_at) >= PULSE {
            self.say([ToNode::Pulse]);
        }
        None
    }

    /// Sends the keep-alive that is due, and holds back the retries of other overdue messages.
    fn retry(&mut self, now: Instant) {
        let Driver { session, holdback, is_backlogged, .. } = &mut *self.driver;
        let overdue = session.overdue(now).into_iter();
        let mut due: Vec<ToNode> = overdue.filter_map(|retry| holdback.hold(retry)).collect();
        let leads = self.leader == Some(self.link.node);
        let waits = leads && holdback.is_backlogged(self.link.carried(), now);
        is_backlogged.store(waits, Ordering::Relaxed);
        due.extend(holdback.barrier(now));
        self.say(due);
    }

    fn say(&mut self, messages: impl IntoIterator<Item = ToNode>) {
        for message in messages {
            if message.request().is_some() && !self.is_used {
                self.is_used = true;
                self.driver.used += 1;
            }
            if !self.driver.dropper.drops() {
                self.link.writer.say(&message);
            }
            self.spoke_at = Instant::now();
        }
    }
}

fn grant(session: &mut Session, wish: DriverRequest, now: Instant) -> Option<ToNode> {
    match wish {
        DriverRequest::Submit { number, body, on_queued, on_reply, place } => {
            let on_queued = Some(on_queued);
            session.submit(number, Unanswered { body, on_queued, on_reply, place }, now)
        }
        DriverRequest::Ask(asked) => Some(session.ask(asked, now)),
        DriverRequest::End { on_ended } => session.end(on_ended, now),
        DriverRequest::KeepAlive { after, on_alive } => session.keep_alive(after, on_alive, now),
        DriverRequest::Subscribe { from, feed } => Some(session.subscribe(from, feed, now)),
        DriverRequest::CopyTo(_) | DriverRequest::Leave { .. } => None,
    }
}
