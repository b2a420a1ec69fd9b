//! The driver: the task that owns the client's connection. `session` chooses the messages to send,
//! and `router` chooses the node to send them to.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::attempt::{Attempt, Running};
use super::cluster_identity::ClusterIdentity;
use super::directory::Directory;
use super::discovery::{introduced, with_members};
use super::holdback::Holdback;
use super::link::{Link, LinkError};
use super::questions::PendingQuery;
use super::relay::Relay;
use super::retry::{RETRY_TIMEOUT, backoff};
use super::route::Route;
use super::router::{CONNECT_TIMEOUT, Dial, Hint, Inquiry, Router};
use super::session::{Action, Awaited, Session, Unanswered};
use super::{ClientStatus, Lease, Notice, Options, Page, Refused};
use crate::cluster::{Cluster, Member};
use crate::paxos::{self, ClientId, NodeId, Request, RequestNumber, Slot};
use crate::wire::client::{FromNode, NodeStatus, Refusal, ToNode};
use crate::wire::drop::Dropper;
use crate::wire::hello;

/// The timeout for closing a connection on which the node sends pings but no answers. Such a
/// connection works in one direction only.
const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(3);

/// The idle time after which the client sends a ping.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between membership queries. A client needs the current members when its leader
/// dies, and nodes of earlier releases do not announce reconfigurations.
const MEMBERSHIP_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The reason for disconnecting from a node that was removed from the cluster.
const REMOVED: &str = "it has left the cluster";

/// The initial and the maximum delay before rejected requests are resent.
pub(super) const RESEND_DELAY: (Duration, Duration) =
    (Duration::from_millis(25), Duration::from_millis(800));

/// The minimum interval between timer checks. New requests are sent at once, without a check.
const TICK_INTERVAL: Duration = Duration::from_millis(25);

/// The maximum number of requests that the driver takes from the handle at once.
const BATCH_MAX: usize = 64;

/// A request from the `Client` handle to the driver task.
#[derive(Debug)]
pub(super) enum DriverRequest {
    Submit(RequestNumber, Unanswered),
    Ask(PendingQuery),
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
    /// The newest configuration number that the client knows.
    configuration: u32,
    directory: Directory,
    /// The members' addresses as other nodes report them, which may differ from the cluster file.
    found: BTreeMap<NodeId, String>,
    /// The members that did not answer at the address in `found`. The listed address is tried next.
    missed: BTreeSet<NodeId>,
    id: ClientId,
    known: ClusterIdentity,
    session: Session,
    holdback: Holdback,
    /// Whether messages to or from the leader wait behind other data on the connection.
    pub(super) is_backlogged: Arc<AtomicBool>,
    relay: Relay,
    router: Router,
    /// The connection attempt in progress. The current connection stays open meanwhile.
    dialer: Attempt<Dial, Result<Link, LinkError>>,
    inquiry: Attempt<Inquiry, Option<NodeId>>,
    /// The leader hint that this client last shared with the other clients of its process.
    hint: Option<Hint>,
    requests: mpsc::Receiver<DriverRequest>,
    publish: watch::Sender<ClientStatus>,
    /// For each member that refused the last connection attempt: the reason.
    refusals: BTreeMap<NodeId, String>,
    publish_refusal: watch::Sender<Option<Refused>>,
    dropper: Dropper,
    /// The number of connections over which requests were sent.
    used: u64,
    /// The channel that completes `Client::leave`. Set only while that call is in progress.
    leaving: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
enum End {
    /// The client's handle was dropped, so the driver ends, too.
    Dropped,
    /// The node is unreachable or unusable, for the given reason.
    Failed(String),
    /// The node refuses this client, for the given reason.
    Refused(String),
    /// The client lacks the right to send a request, for the given reason.
    Denied(String),
    /// The client switches to this new connection, to a better node.
    Moved(Box<Link>),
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
        requests: mpsc::Receiver<DriverRequest>,
        (publish, publish_refusal): (watch::Sender<ClientStatus>, watch::Sender<Option<Refused>>),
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
            dialer: Attempt::new(None),
            inquiry: Attempt::new(None),
            hint: None,
            requests,
            publish,
            refusals: BTreeMap::new(),
            publish_refusal,
            dropper,
            used: 0,
            leaving: None,
        }
    }

    /// The first slot of the history, as far as nodes have reported it.
    pub(super) fn first_slot(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.session.first_slot)
    }

    /// Marks the session as resumed from an earlier client. That client's requests may still be in
    /// flight, so this client must never ask the cluster to forget the session.
    pub(super) fn on_resumed(&mut self) {
        self.used = 1;
    }

    /// Keeps the session connected until the handle is dropped.
    pub(super) async fn run(mut self) {
        let mut next = self.connect().await;
        while let Some(link) = next {
            let node = link.node;
            next = match Connection::new(&mut self, link).run().await {
                End::Moved(link) => Some(*link),
                end => {
                    self.router.on_closed(Instant::now());
                    self.is_backlogged.store(false, Ordering::Relaxed);
                    if self.on_failure(node, end) { self.connect().await } else { None }
                }
            };
        }
        self.publish_status();
    }

    /// Connects to any node. After the handle is dropped, makes at most one more attempt, and
    /// returns `None` if that fails. Requests must not arrive long after their callers have gone.
    async fn connect(&mut self) -> Option<Link> {
        while !(self.requests.is_closed() && self.requests.is_empty()) {
            self.publish_status();
            self.sync_members();
            if let Some(hint) = self.directory.hint().filter(|_| self.dialer.key().is_none()) {
                self.router.follow(hint, Instant::now());
            }
            self.update_dialer(Instant::now());
            let (dial, dialed) = tokio::select! {
                outcome = self.dialer.next() => outcome,
                (_, leader) = self.inquiry.next() => {
                    self.router.on_inquiry(leader, Instant::now());
                    continue;
                }
            };
            let link = self.on_dialed(dial.node, dialed);
            if link.is_some() || self.requests.is_closed() {
                return link;
            }
        }
        None
    }

    /// Handles the end of a connection or connection attempt. Returns whether to reconnect.
    fn on_failure(&mut self, node: NodeId, end: End) -> bool {
        match end {
            End::Dropped | End::Moved(_) => return false,
            End::Denied(cause) => {
                // Later requests cannot be applied without the denied one, so all calls now fail.
                self.publish_refusal.send_replace(Some(Refused { cause, is_final: true }));
                return false;
            }
            End::Failed(reason) => tracing::debug!(client = %self.id, %node, "{reason}"),
            End::Refused(reason) => {
                tracing::debug!(client = %self.id, %node, "{reason}");
                self.record_refusal(node, Some(reason));
            }
        }
        self.directory.forget(node);
        if self.router.route.is_exhausted() {
            self.directory.read_file();
        }
        self.sync_members();
        !self.requests.is_closed()
    }

    /// Records why `node` refused the last connection attempt; `None` if it accepted.
    fn record_refusal(&mut self, node: NodeId, cause: Option<String>) {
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

    /// Starts or cancels a dial and an inquiry as the router decides, and shares the leader hint.
    fn update_dialer(&mut self, now: Instant) {
        let dial = self.router.poll(self.session.awaited(), now);
        if dial != self.dialer.key() {
            self.dialer = Attempt::new(dial.map(|dial| (dial, self.dial(dial))));
        }
        let inquiry = self.router.inquiry();
        if inquiry != self.inquiry.key() {
            self.inquiry = Attempt::new(inquiry.map(|inquiry| (inquiry, self.inquire(inquiry))));
        }
        let hint = self.router.hint();
        if hint != self.hint {
            self.directory.replace_hint(std::mem::replace(&mut self.hint, hint), hint);
        }
    }

    /// Attempts alternate between the reported address and the one in the cluster file, because the
    /// reported address may be stale.
    fn dial(&mut self, dial: Dial) -> Running<Result<Link, LinkError>> {
        let dialing = self.dial_as(self.id, dial);
        if self.found.contains_key(&dial.node) && !self.missed.remove(&dial.node) {
            self.missed.insert(dial.node);
        }
        dialing
    }

    /// An inquiry has a client id of its own, because the session may connect to the same node.
    fn inquire(&self, inquiry: Inquiry) -> Running<Option<NodeId>> {
        let dialing = self.dial_as(super::new_id(), Dial { node: inquiry.member, at: inquiry.at });
        Box::pin(self.directory.inquiry(inquiry.suspect).run(inquiry, dialing))
    }

    fn dial_as(&self, id: ClientId, Dial { node, at }: Dial) -> Running<Result<Link, LinkError>> {
        let listed = self.cluster.member(node).map(|member| &member.address);
        let found = self.found.get(&node).filter(|_| !self.missed.contains(&node));
        let address = found.or(listed).cloned().unwrap_or_default();
        let (protocol, name) = (self.router.route.protocol(node, at), self.cluster.identity());
        Box::pin(async move {
            if at > Instant::now() {
                sleep_until(at).await;
            }
            Link::dial_with(protocol, &address, &name, id, CONNECT_TIMEOUT).await
        })
    }

    /// Returns the new connection if the attempt reached `node` in the right cluster.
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
            self.adopt_members(configuration.number, &introduced(configuration));
        }
        if link.node != node {
            return Err(End::Failed(format!("{} answers at {}", link.node, link.address())));
        }
        self.missed.remove(&node);
        self.record_refusal(node, None);
        if self.router.route.has(node) { Ok(link) } else { Err(End::Failed(REMOVED.to_owned())) }
    }

    /// Adopts a reported configuration, unless the client already knows a newer one.
    fn adopt_members(&mut self, configuration: u32, members: &[paxos::MemberEntry]) {
        if configuration > self.configuration {
            let (cluster, _) = with_members(&self.cluster, configuration, members, &self.found);
            self.directory.report(configuration, &cluster.nodes);
            self.sync_members();
        }
    }

    /// Adopts the newest configuration that any client of this process knows.
    fn sync_members(&mut self) {
        let Some(newer) = self.directory.newer(&self.cluster, self.configuration) else { return };
        (self.configuration, self.cluster) = newer;
        let nodes = || self.cluster.nodes.iter().map(|member| member.id);
        self.router.route.change(nodes());
        self.known.count(self.cluster.members());
        self.refusals.retain(|node, _| nodes().any(|member| member == *node));
    }

    /// Passes a node's message to the session, and cancels the retries that the message answers.
    fn on_session_message(&mut self, message: FromNode, now: Instant) -> Action {
        self.holdback.on_message(&message);
        let advice = self.session.on_message(message, now);
        if self.session.lease() == Lease::Over {
            self.holdback.drop_requests();
        }
        advice
    }

    fn publish_status(&self) {
        let (connected, leader) = (self.router.connected(), self.router.leader());
        let retried = self.session.retried().saturating_sub(self.holdback.spared());
        let (unanswered, lease) = (self.session.unanswered(), self.session.lease());
        let status = ClientStatus { connected, leader, unanswered, retried, lease };
        self.publish.send_if_modified(|held| {
            let changed = *held != status;
            *held = status;
            changed
        });
    }
}

/// The driver's state for one connection, from the handshake until the connection closes.
#[derive(Debug)]
struct Connection<'d> {
    driver: &'d mut Driver,
    link: Link,
    /// Whether the router currently allows the session's messages on this connection.
    is_open: bool,
    /// The time of the node's last expected answer; initially the time of connecting.
    answered_at: Instant,
    sent_at: Instant,
    /// The time of the last membership query; initially the time of connecting.
    members_at: Instant,
    /// The time at which all unanswered messages are resent, after the node rejected one.
    resend_at: Option<Instant>,
    /// The number of resends since the last expected answer, for the backoff.
    resends: u32,
    is_used: bool,
}

impl<'d> Connection<'d> {
    fn new(driver: &'d mut Driver, link: Link) -> Connection<'d> {
        let now = Instant::now();
        driver.router.on_connected((link.node, link.protocol()), link.leader, link.round_trip, now);
        driver.holdback.on_connected(link.round_trip, now);
        Connection {
            driver,
            link,
            is_open: false,
            answered_at: now,
            sent_at: now,
            members_at: now,
            resend_at: None,
            resends: 0,
            is_used: false,
        }
    }

    /// Serves the session until the connection ends. Then discards unsent requests, which could
    /// otherwise reach the node much later, when a dead network link recovers.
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
        let tick = sleep(TICK_INTERVAL);
        tokio::pin!(tick);
        let mut is_slow_tick = false;
        let mut batch = Vec::with_capacity(BATCH_MAX);
        self.ask_for_unknown_leader(Instant::now());
        self.update_route(Instant::now());
        loop {
            if is_slow_tick && !self.is_quiescent() {
                tick.as_mut().reset(Instant::now() + TICK_INTERVAL);
                is_slow_tick = false;
            }
            if let Err(error) = self.link.writer.write_now() {
                return error.into();
            }
            self.driver.publish_status();
            let is_written = self.link.writer.is_done();
            let end = tokio::select! {
                message = self.link.reader.next() => self.on_message(message),
                message = self.driver.relay.next() => {
                    self.driver.on_session_message(message, Instant::now());
                    None
                }
                count = self.driver.requests.recv_many(&mut batch, BATCH_MAX), if self.is_open => {
                    self.on_requests(count, &mut batch)
                }
                (dial, dialed) = self.driver.dialer.next() => {
                    self.driver.on_dialed(dial.node, dialed).map(|link| End::Moved(Box::new(link)))
                }
                (_, leader) = self.driver.inquiry.next() => {
                    let now = Instant::now();
                    self.driver.router.on_inquiry(leader, now);
                    self.update_route(now);
                    None
                }
                written = self.link.writer.write(), if !is_written => written.err().map(End::from),
                () = &mut tick => {
                    let now = Instant::now();
                    let end = self.on_tick(now);
                    is_slow_tick = self.is_quiescent();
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

    /// Applies the router's decisions: which node to dial, and whether to send on this connection.
    fn update_route(&mut self, now: Instant) {
        self.driver.update_dialer(now);
        let was_open = std::mem::replace(&mut self.is_open, self.driver.router.is_open(now));
        if self.is_open && !was_open {
            self.resend_at = None;
            let introduction = self.driver.session.on_connected(now);
            self.driver.holdback.on_resent(&introduction);
            self.send(introduction);
        }
    }

    /// Asks the node to forget the session, if no late copy of a request can recreate the session.
    /// All requests must be answered, and all copies must have used this connection, which the node
    /// reads in order. Copies on another connection could still be in flight.
    async fn leave(&mut self) {
        let Driver { session, relay, used, .. } = &*self.driver;
        if session.may_be_forgotten() && !relay.have_sent() && self.is_used && *used == 1 {
            self.send([ToNode::Leave]);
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
        self.driver.router.on_received(now);
        if let FromNode::Members { result, .. } = &message {
            if let Ok((_, members)) = result {
                self.driver.adopt_members(members.number, &members.seats);
            }
            // The leader may be a new member.
            self.update_route(now);
            let has_left = !self.driver.router.route.has(self.link.node);
            return has_left.then(|| End::Failed(REMOVED.to_owned()));
        }
        if let FromNode::Status { id, status } = &message {
            self.on_barrier(*id, status, now);
            return None;
        }
        match self.driver.on_session_message(message, now) {
            Action::Continue => (),
            Action::Answered => {
                (self.resends, self.answered_at) = (0, now);
                self.driver.router.on_progress(Awaited::Answers, now);
            }
            Action::Advanced => self.driver.router.on_progress(Awaited::Entries, now),
            Action::Leader(leader) => self.on_leader(leader, now),
            Action::Refused(leader) => {
                // The node may have become leader meanwhile, and would not announce that again.
                self.schedule_resend(now);
                self.on_leader(leader, now);
            }
            Action::Resend => self.schedule_resend(now),
            Action::Leave(reason) => return Some(End::Failed(reason.to_owned())),
        }
        None
    }

    /// Handles the answer to a barrier (see `holdback`): sends the retries that waited for it.
    fn on_barrier(&mut self, id: u64, status: &NodeStatus, now: Instant) {
        let Driver { session, holdback, router, .. } = &mut *self.driver;
        router.on_status(status, now);
        let lost = holdback.on_barrier(id, status.applied, self.link.carried(), now);
        let lost: Vec<ToNode> = lost.into_iter().filter_map(|it| session.refresh(it)).collect();
        self.send(lost);
    }

    /// Handles the node's report of the leader.
    fn on_leader(&mut self, leader: Option<NodeId>, now: Instant) {
        if !self.driver.router.on_leader(leader, now) {
            return;
        }
        match leader {
            // A removed leader keeps running for a while, and never learns of its successor.
            None => self.ask_for_members(now),
            Some(_) => self.ask_for_unknown_leader(now),
        }
        // The node may have ignored earlier messages because it did not lead yet.
        if self.driver.router.is_at_leader() && self.is_open {
            self.driver.session.reset_backoff();
            self.resend_at = Some(now);
            self.resend_if_due(now);
        }
        self.update_route(now);
    }

    fn ask_for_unknown_leader(&mut self, now: Instant) {
        let router = &self.driver.router;
        if router.leader().is_some_and(|leader| !router.route.has(leader)) {
            self.ask_for_members(now);
        }
    }

    fn ask_for_members(&mut self, now: Instant) {
        self.members_at = now;
        self.send([ToNode::Members { id: 0 }]);
    }

    /// Schedules a resend of all unanswered messages, after the node has rejected one.
    fn schedule_resend(&mut self, now: Instant) {
        if self.resend_at.is_none() && !self.driver.holdback.are_refusals_stale() {
            self.resend_at = Some(now + backoff(RESEND_DELAY.0, RESEND_DELAY.1, self.resends));
            self.resends = self.resends.saturating_add(1);
        }
    }

    /// Resends all unanswered messages if the resend is due and the write buffer is empty.
    fn resend_if_due(&mut self, now: Instant) {
        if self.resend_at.is_some_and(|at| at <= now) && self.link.writer.is_done() {
            self.resend_at = None;
            let copies = self.driver.session.resend_all(now);
            if !copies.is_empty() {
                let barrier = self.driver.holdback.before_copies(now);
                self.driver.holdback.on_resent(&copies);
                self.send([barrier].into_iter().chain(copies));
            }
        }
    }

    fn on_requests(&mut self, count: usize, requests: &mut Vec<DriverRequest>) -> Option<End> {
        if count == 0 {
            return Some(End::Dropped);
        }
        let (here, now) = (self.link.node, Instant::now());
        let Driver { session, holdback, relay, cluster, found, leaving, .. } = &mut *self.driver;
        let mut messages = Vec::new();
        for request in requests.drain(..) {
            if let DriverRequest::CopyTo(nodes) = request {
                relay.copy_to(nodes);
            } else if let DriverRequest::ReportTo(observer) = request {
                relay.report_to(observer);
            } else if let DriverRequest::Leave { on_left } = request {
                *leaving = Some(on_left);
            } else if let Some(message) = to_message(session, request, now) {
                if let ToNode::Subscribe { from } = message {
                    holdback.on_subscribed(from);
                }
                messages.extend(relay.post(message, here, cluster, found));
            }
        }
        self.send(messages);
        None
    }

    /// Whether timer checks may be less frequent than [`TICK_INTERVAL`].
    fn is_quiescent(&self) -> bool {
        let is_settled = self.driver.router.is_at_leader() && self.resend_at.is_none();
        is_settled && self.driver.session.has_only_requests() && self.driver.holdback.is_idle()
    }

    /// Returns the time until the next timer check. With checks at a fixed short interval, a
    /// thousand clients in one process would spend more time on timers than on requests.
    fn until_tick(&self, now: Instant) -> Duration {
        if !self.is_quiescent() {
            return TICK_INTERVAL;
        }
        let due = self.driver.session.requests_due_at().unwrap_or(now + RETRY_TIMEOUT.0);
        due.saturating_duration_since(now).clamp(TICK_INTERVAL, RETRY_TIMEOUT.0)
    }

    fn on_tick(&mut self, now: Instant) -> Option<End> {
        self.driver.router.on_received(self.link.reader.part_at());
        if self.driver.router.is_silent(now) {
            return Some(End::Failed("it has fallen silent".to_owned()));
        }
        let due = self.driver.holdback.backlog_ends(self.link.carried());
        if due.is_some_and(|due| now >= due.max(self.answered_at) + UNANSWERED_TIMEOUT) {
            return Some(End::Failed("it answers nothing".to_owned()));
        }
        self.update_route(now);
        if now.duration_since(self.members_at) >= MEMBERSHIP_REFRESH_INTERVAL {
            self.ask_for_members(now);
        }
        if self.is_open {
            self.resend_if_due(now);
            self.retry(now);
        }
        if now.duration_since(self.sent_at) >= PING_INTERVAL {
            self.send([ToNode::Pulse]);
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
        self.send(due);
    }

    fn send(&mut self, messages: impl IntoIterator<Item = ToNode>) {
        for message in messages {
            let message = self.driver.router.address(message);
            if message.request().is_some() && !self.is_used {
                self.is_used = true;
                self.driver.used += 1;
            }
            // A follower passes the request on over a connection of its own.
            self.driver.used += u64::from(matches!(message, ToNode::Post(_)));
            if !self.driver.dropper.drops() {
                self.link.writer.enqueue(&message);
            }
            self.sent_at = Instant::now();
        }
    }
}

fn to_message(session: &mut Session, request: DriverRequest, now: Instant) -> Option<ToNode> {
    match request {
        DriverRequest::Submit(number, request) => session.submit(number, request, now),
        DriverRequest::Ask(query) if query.is_closed() => None,
        DriverRequest::KeepAlive { on_alive, .. } if on_alive.is_closed() => None,
        DriverRequest::Ask(query) => Some(session.ask(query, now)),
        DriverRequest::End { on_ended } => session.end(on_ended, now),
        DriverRequest::KeepAlive { after, on_alive } => session.keep_alive(after, on_alive, now),
        DriverRequest::Subscribe { from, feed } => Some(session.subscribe(from, feed, now)),
        DriverRequest::CopyTo(_) | DriverRequest::ReportTo(_) | DriverRequest::Leave { .. } => None,
    }
}
