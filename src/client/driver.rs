//! The driver: the task that holds the client's connection. The `session` decides what is sent, and
//! the `router` to which node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster_identity::ClusterIdentity;
use super::directory::Directory;
use super::discovery::{introduced, with_members};
use super::holdback::Holdback;
use super::link::{Link, LinkError};
use super::questions::Asked;
use super::relay::Relay;
use super::retry::{WAIT, wait};
use super::route::Route;
use super::router::{CONNECT_TIMEOUT, Dial, Hint, Router};
use super::session::{Advice, Awaited, Session, Unanswered};
use super::{Lease, Notice, Options, Page, Refused, Standing};
use crate::cluster::{Cluster, Member};
use crate::paxos::{ClientId, NodeId, Request, RequestNumber, Seat, Slot};
use crate::wire::client::{FromNode, NodeStatus, Refusal, ToNode};
use crate::wire::drop::Dropper;
use crate::wire::hello;

/// The time after which a connection is closed whose node sends pulses, but answers nothing. Such a
/// link works in one direction only.
const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(3);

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
    Submit(RequestNumber, Unanswered),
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
    #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "it serves `lock --verbose`"))]
    ReportTo(mpsc::UnboundedSender<(NodeId, Request)>),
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
    router: Router,
    dialer: Dialer,
    /// The hint that this client has last given to the others of its process.
    hint: Option<Hint>,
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
    /// The connection to a better node is open.
    Moved(Box<Link>),
}

/// The attempt to connect that is running, beside the present connection.
#[derive(Default)]
struct Dialer(Option<(Dial, Dialing)>);

type Dialing = Pin<Box<dyn Future<Output = Result<Link, LinkError>> + Send>>;

impl fmt::Debug for Dialer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.dial().fmt(formatter)
    }
}

impl Dialer {
    fn dial(&self) -> Option<Dial> {
        self.0.as_ref().map(|(dial, _)| *dial)
    }

    /// Waits for the outcome of the attempt, or for ever without one. This method is cancel safe.
    async fn next(&mut self) -> (NodeId, Result<Link, LinkError>) {
        let Some((dial, dialing)) = &mut self.0 else { return std::future::pending().await };
        let outcome = (dial.node, dialing.await);
        self.0 = None;
        outcome
    }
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
        let route = Route::new(cluster.nodes.iter().map(|it| it.id), first, fastrand::u64(..));
        let router = Router::new(route, cluster.election);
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
            router,
            dialer: Dialer::default(),
            hint: None,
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
        let mut next = self.connect().await;
        while let Some(link) = next {
            let node = link.node;
            next = match Visit::new(&mut self, link).run().await {
                End::Moved(link) => Some(*link),
                end => {
                    self.router.on_closed(Instant::now());
                    self.is_backlogged.store(false, Ordering::Relaxed);
                    if self.on_failure(node, end) { self.connect().await } else { None }
                }
            };
        }
        self.show();
    }

    /// Connects to any node. Returns `None` if the handle is dropped: its last requests get one
    /// attempt, and must not arrive long after their callers have gone.
    async fn connect(&mut self) -> Option<Link> {
        while !(self.wishes.is_closed() && self.wishes.is_empty()) {
            self.show();
            self.follow_members();
            if let Some(hint) = self.directory.hint().filter(|_| self.dialer.dial().is_none()) {
                self.router.follow(hint, Instant::now());
            }
            self.steer(Instant::now());
            let (node, dialed) = self.dialer.next().await;
            let link = self.on_dialed(node, dialed);
            if link.is_some() || self.wishes.is_closed() {
                return link;
            }
        }
        None
    }

    /// Records why a connection or an attempt has ended. Returns whether the session goes on.
    fn on_failure(&mut self, node: NodeId, end: End) -> bool {
        match end {
            End::Dropped | End::Moved(_) => return false,
            End::Denied(cause) => {
                // The session cannot go on without that request. All calls fail from now on.
                self.publish_refusal.send_replace(Some(Refused { cause, is_final: true }));
                return false;
            }
            End::Failed(reason) => tracing::debug!(client = %self.id, %node, "{reason}"),
            End::Refused(reason) => {
                tracing::debug!(client = %self.id, %node, "{reason}");
                self.note_refusal(node, Some(reason));
            }
        }
        self.directory.forget(node);
        if self.router.route.is_exhausted() {
            self.directory.read_file();
        }
        self.follow_members();
        !self.wishes.is_closed()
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

    /// Starts or stops an attempt to connect, as the router decides.
    fn steer(&mut self, now: Instant) {
        let dial = self.router.poll(self.session.awaited(), now);
        if dial != self.dialer.dial() {
            self.dialer.0 = dial.map(|dial| (dial, self.dial(dial)));
        }
        let hint = self.router.hint();
        if hint != self.hint {
            self.directory.replace_hint(std::mem::replace(&mut self.hint, hint), hint);
        }
    }

    fn dial(&mut self, Dial { node, at }: Dial) -> Dialing {
        let listed = self.cluster.member(node).map(|member| &member.address);
        // The found and the listed address take turns until the member answers, because the found
        // address may be old.
        let found = self.found.get(&node).filter(|_| !self.missed.remove(&node));
        let address = found.or(listed).cloned().unwrap_or_default();
        if found.is_some() {
            self.missed.insert(node);
        }
        let (protocol, name, id) =
            (self.router.route.protocol(node, at), self.cluster.identity(), self.id);
        Box::pin(async move {
            if at > Instant::now() {
                sleep_until(at).await;
            }
            Link::dial_with(protocol, &address, &name, id, CONNECT_TIMEOUT).await
        })
    }

    /// Returns the new connection, if the attempt has reached this member of the right cluster.
    fn on_dialed(&mut self, node: NodeId, dialed: Result<Link, LinkError>) -> Option<Link> {
        match dialed.map_err(End::from).and_then(|link| self.admit(node, link)) {
            Ok(link) => return Some(link),
            Err(end) => {
                self.router.on_dial_failed(Instant::now());
                self.on_failure(node, end);
            }
        }
        None
    }

    fn admit(&mut self, node: NodeId, link: Link) -> Result<Link, End> {
        if let Err(why) = self.known.compare(&self.cluster.identity(), &link.introduction) {
            return Err(LinkError::Refused(link.address().to_owned(), why).into());
        }
        self.found.extend(link.found.iter().cloned());
        if let Some(configuration) = &link.introduction.configuration {
            self.learn(configuration.number, &introduced(configuration));
        }
        if link.node != node {
            return Err(End::Failed(format!("{} answers at {}", link.node, link.address())));
        }
        self.missed.remove(&node);
        self.note_refusal(node, None);
        if self.router.route.has(node) { Ok(link) } else { Err(End::Failed(HAS_LEFT.to_owned())) }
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
        self.router.route.change(nodes());
        self.known.count(self.cluster.members());
        self.refusals.retain(|node, _| nodes().any(|member| member == *node));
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

    fn show(&self) {
        let (connected, leader) = (self.router.connected(), self.router.leader());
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
    /// Whether the session's messages are sent over this connection at present.
    is_open: bool,
    /// The last time at which the node gave an expected answer, or the beginning.
    answered_at: Instant,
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
    fn new(driver: &'d mut Driver, link: Link) -> Visit<'d> {
        let now = Instant::now();
        driver.router.on_connected((link.node, link.protocol()), link.leader, link.round_trip, now);
        driver.holdback.on_connected(link.round_trip, now);
        Visit {
            driver,
            link,
            is_open: false,
            answered_at: now,
            spoke_at: now,
            members_at: now,
            again_at: None,
            again_in_vain: 0,
            is_used: false,
        }
    }

    /// Serves the session until the connection ends. No request arrives long after that end, when
    /// a dead link returns.
    async fn run(mut self) -> End {
        let end = self.serve().await;
        let session = &self.driver.session;
        if session.unanswered() > 0 {
            if matches!(end, End::Dropped) && !session.has_withdrawn() {
                // A caller that needs no reply may drop the client right after its last request.
                let _ = timeout(CONNECT_TIMEOUT, self.link.finish()).await;
            }
            self.link.abort();
        }
        end
    }

    async fn serve(&mut self) -> End {
        let tick = sleep(GRAIN);
        tokio::pin!(tick);
        let mut is_rare = false;
        let mut wishes = Vec::with_capacity(WISHES_MAX);
        self.ask_for_unknown_leader(Instant::now());
        self.steer(Instant::now());
        loop {
            if is_rare && !self.is_calm() {
                tick.as_mut().reset(Instant::now() + GRAIN);
                is_rare = false;
            }
            if let Err(error) = self.link.writer.write_now() {
                return error.into();
            }
            self.driver.show();
            let is_written = self.link.writer.is_done();
            let end = tokio::select! {
                message = self.link.reader.next() => self.on_message(message),
                message = self.driver.relay.next() => {
                    self.driver.hear(message, Instant::now());
                    None
                }
                count = self.driver.wishes.recv_many(&mut wishes, WISHES_MAX), if self.is_open => {
                    self.on_wishes(count, &mut wishes)
                }
                (node, dialed) = self.driver.dialer.next() => {
                    self.driver.on_dialed(node, dialed).map(|link| End::Moved(Box::new(link)))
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

    /// Carries out the router's decisions: whom to dial, and whether to use this connection.
    fn steer(&mut self, now: Instant) {
        self.driver.steer(now);
        let was_open = std::mem::replace(&mut self.is_open, self.driver.router.is_open(now));
        if self.is_open && !was_open {
            self.again_at = None;
            let introduction = self.driver.session.introduction(now);
            self.driver.holdback.on_resent(&introduction);
            self.say(introduction);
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
            let _ = timeout(CONNECT_TIMEOUT, self.link.finish()).await;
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
        self.driver.router.on_heard(now);
        if let FromNode::Members { result, .. } = &message {
            if let Ok((_, members)) = result {
                self.driver.learn(members.number, &members.seats);
            }
            // The leader may be a new member.
            self.steer(now);
            let has_left = !self.driver.router.route.has(self.link.node);
            return has_left.then(|| End::Failed(HAS_LEFT.to_owned()));
        }
        if let FromNode::Status { id, status } = &message {
            self.on_barrier(*id, status, now);
            return None;
        }
        match self.driver.hear(message, now) {
            Advice::Stay => (),
            Advice::Onward => {
                (self.again_in_vain, self.answered_at) = (0, now);
                self.driver.router.on_progress(Awaited::Answers, now);
            }
            Advice::Advanced => self.driver.router.on_progress(Awaited::Entries, now),
            Advice::Leader(leader) => self.on_leader(leader, now),
            Advice::Refused(leader) => {
                // The node may lead by now, and then it has no news of a leader for this client.
                self.repeat_later(now);
                self.on_leader(leader, now);
            }
            Advice::Again => self.repeat_later(now),
            Advice::Leave(reason) => return Some(End::Failed(reason.to_owned())),
        }
        None
    }

    /// Sends the retries that waited for this barrier.
    fn on_barrier(&mut self, id: u64, status: &NodeStatus, now: Instant) {
        let Driver { session, holdback, router, .. } = &mut *self.driver;
        router.on_status(status, now);
        let lost = holdback.on_barrier(id, status.applied, self.link.carried(), now);
        let lost: Vec<ToNode> = lost.into_iter().filter_map(|it| session.refresh(it)).collect();
        self.say(lost);
    }

    /// Handles the node's report of the leader.
    fn on_leader(&mut self, leader: Option<NodeId>, now: Instant) {
        if !self.driver.router.on_leader(leader, now) {
            return;
        }
        match leader {
            // A leader that was removed lives on for a while, without any news of the others.
            None => self.ask_for_members(now),
            Some(_) => self.ask_for_unknown_leader(now),
        }
        // The node may have ignored earlier messages because it did not lead yet.
        if self.driver.router.is_at_leader() && self.is_open {
            self.driver.session.on_news();
            self.again_at = Some(now);
            self.repeat(now);
        }
        self.steer(now);
    }

    fn ask_for_unknown_leader(&mut self, now: Instant) {
        let router = &self.driver.router;
        if router.leader().is_some_and(|leader| !router.route.has(leader)) {
            self.ask_for_members(now);
        }
    }

    fn ask_for_members(&mut self, now: Instant) {
        self.members_at = now;
        self.say([ToNode::Members { id: 0 }]);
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
            } else if let DriverRequest::ReportTo(observer) = wish {
                relay.report_to(observer);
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
        let is_settled = self.driver.router.is_at_leader() && self.again_at.is_none();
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
        self.driver.router.on_heard(self.link.reader.part_at());
        if self.driver.router.is_silent(now) {
            return Some(End::Failed("it has fallen silent".to_owned()));
        }
        let due = self.driver.holdback.backlog_ends(self.link.carried());
        if due.is_some_and(|due| now >= due.max(self.answered_at) + UNANSWERED_TIMEOUT) {
            return Some(End::Failed("it answers nothing".to_owned()));
        }
        self.steer(now);
        if now.duration_since(self.members_at) >= MEMBERS_COUNT {
            self.ask_for_members(now);
        }
        if self.is_open {
            self.repeat(now);
            self.retry(now);
        }
        if now.duration_since(self.spoke_at) >= PULSE {
            self.say([ToNode::Pulse]);
        }
        None
    }

    /// Sends the keep-alive that is due, and holds back the retries of other overdue messages.
    fn retry(&mut self, now: Instant) {
        let Driver { session, holdback, router, is_backlogged, .. } = &mut *self.driver;
        let overdue = session.overdue(now).into_iter();
        let mut due: Vec<ToNode> = overdue.filter_map(|retry| holdback.hold(retry)).collect();
        let waits = holdback.is_backlogged(self.link.carried(), now);
        if waits {
            router.on_backlog(now);
        }
        is_backlogged.store(waits && router.leader().is_some(), Ordering::Relaxed);
        due.extend(holdback.barrier(now));
        self.say(due);
    }

    fn say(&mut self, messages: impl IntoIterator<Item = ToNode>) {
        for message in messages {
            let message = self.driver.router.address(message);
            if message.request().is_some() && !self.is_used {
                self.is_used = true;
                self.driver.used += 1;
            }
            // A follower passes the request on over a connection of its own.
            self.driver.used += u64::from(matches!(message, ToNode::Post(_)));
            if !self.driver.dropper.drops() {
                self.link.writer.say(&message);
            }
            self.spoke_at = Instant::now();
        }
    }
}

fn grant(session: &mut Session, wish: DriverRequest, now: Instant) -> Option<ToNode> {
    match wish {
        DriverRequest::Submit(number, request) => session.submit(number, request, now),
        DriverRequest::Ask(asked) if asked.is_closed() => None,
        DriverRequest::KeepAlive { on_alive, .. } if on_alive.is_closed() => None,
        DriverRequest::Ask(asked) => Some(session.ask(asked, now)),
        DriverRequest::End { on_ended } => session.end(on_ended, now),
        DriverRequest::KeepAlive { after, on_alive } => session.keep_alive(after, on_alive, now),
        DriverRequest::Subscribe { from, feed } => Some(session.subscribe(from, feed, now)),
        DriverRequest::CopyTo(_) | DriverRequest::ReportTo(_) | DriverRequest::Leave { .. } => None,
    }
}
