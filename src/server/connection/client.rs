//! The connection of one client: it reads messages for `requests`, and sends new archive entries
//! (`subscription`). The event loop and the bulk sender write the replies (`reply_queue`).
//!
//! Pings are sent only while the event loop runs, so that clients leave a node whose disk hangs.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::io::{AsyncReadExt, Chain};
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::authentication::Principal;
use super::download::Download;
use super::multiplexed::MultiplexedSessions;
use super::read_rights::ReadRights;
use super::reply_queue::ReplyQueue;
use super::requests::RequestHandler;
use super::subscription::Subscription;
use crate::net::dns::limit_unsent;
use crate::net::tls::{ReadHalf, Stream as Connection};
use crate::paxos::{ClientId, NodeId, Slot};
use crate::rsm::sessions::ENDED_SLOTS;
use crate::server::Shared;
use crate::server::event_loop::jobs::{Job, PageFilter};
use crate::server::event_loop::progress::Liveness;
use crate::server::membership::reconfiguration::current_members;
use crate::server::transport::Frames;
use crate::wire::client::{FromNode, ToNode};
use crate::wire::frame;

/// The maximum number of bytes that wait unsent in the socket of a client. By default, the kernel
/// takes megabytes of pages, and on a slow link each answer would wait behind them.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The growth of the log, in slots, after which a client is told the decided slot. A session's
/// first request names that slot, so it must lag by much less than [`ENDED_SLOTS`].
const DECIDED_STEP: u64 = ENDED_SLOTS / 16;

/// Serves a client with this protocol version until the connection ends. `leader` is the leader
/// that the greeting named, and `principal` the owner of the client's certificate.
///
/// # Errors
///
/// Describes the client's protocol violation, if that ended the connection.
pub(crate) async fn serve(
    client: ClientId,
    frames: Frames<Connection>,
    leader: Option<NodeId>,
    principal: Option<Principal>,
    shared: Shared,
) -> Result<(), String> {
    let _registration = shared.connections.register(client);
    let parts = frames.into_parts();
    limit_unsent(parts.io.socket(), UNSENT_BYTES_MAX);
    let (reading, writing) = parts.io.into_split();
    // Read the buffer first: it holds the bytes that followed the client's hello. `FramedRead`
    // would ignore a given buffer until the socket has more data.
    let reading = Cursor::new(parts.read_buf.freeze()).chain(reading);
    let stream = FramedRead::new(reading, frame::codec(frame::REQUEST_BYTES_MAX));
    let replies = ReplyQueue::new(writing, shared.dropper());
    let (subscribe, subscribed) = mpsc::channel(4);
    let jobs = shared.jobs.clone();
    let rights = ReadRights { principal: principal.clone(), has_topics: shared.has_topics };
    let pages = Arc::clone(&shared.pages);
    let updates = UpdateSender {
        shared: shared.clone(),
        replies: replies.clone(),
        subscribed,
        subscription: Subscription::new(jobs.clone(), pages, replies.clone(), rights.clone()),
        leader,
        configuration: 0,
        first_slot: Slot(0),
        decided: Slot(0),
        beats: 0,
    };
    let denied = Principal::denied(principal.clone());
    let download = Download::default();
    let on_closed = move |session| {
        // An error means that the queue is closed, because the node is stopping.
        let _ = jobs.push_now(Job::Disconnected(session));
    };
    let multiplexed = MultiplexedSessions::new(on_closed.clone(), Instant::now());
    let handler = RequestHandler {
        client,
        principal,
        rights,
        shared,
        replies: replies.clone(),
        subscribe,
        download,
        multiplexed,
    };
    // Unlike the branches of a `select!`, these futures are polled only when they are woken, so a
    // request does not pay for the other three.
    let mut parts = FuturesUnordered::from_iter([
        read_requests(stream, handler).boxed(),
        updates.run().map(Ok).boxed(),
        replies.write_rest().boxed(),
        denied.map(Err).boxed(),
    ]);
    let outcome = parts.next().await.expect("the set is not empty");
    drop(parts);
    replies.close();
    on_closed(client);
    outcome
}

type Stream = FramedRead<Chain<Cursor<Bytes>, ReadHalf>, LengthDelimitedCodec>;

/// Passes the client's messages to `handler`, one at a time, until the connection ends.
///
/// # Errors
///
/// Describes the client's protocol violation.
async fn read_requests(mut stream: Stream, mut handler: RequestHandler) -> Result<(), String> {
    let mut budgets = handler.shared.budgets.clone();
    while let Some(bytes) = stream.next().await {
        // A client that does not read its answers must not fill the node's memory with them.
        handler.replies.wait_for_window().await;
        let bytes = match bytes {
            Ok(bytes) => bytes,
            Err(error) if frame::is_malformed(&error) => return Err(error.to_string()),
            Err(_) => return Ok(()),
        };
        let message = frame::open_known::<ToNode>(&bytes).map_err(|error| error.to_string())?;
        // A message of a later release is skipped.
        let Some(message) = message else { continue };
        // The handshake has checked only the session of the hello against the certificate.
        if message.request().is_some_and(|request| request.client != handler.client) {
            return Err("received a request whose client ID differs from the one in the handshake"
                .to_owned());
        }
        let jobs = budgets.choose(&message, bytes.len());
        if handler.handle(message, bytes.len(), jobs).await.is_none() {
            return Ok(());
        }
    }
    Ok(())
}

/// Pushes updates to a client: new archive entries, members and leaders, and pings.
struct UpdateSender {
    shared: Shared,
    replies: ReplyQueue,
    subscribed: mpsc::Receiver<(Slot, PageFilter)>,
    subscription: Subscription,
    /// The leader that was last reported to the client.
    leader: Option<NodeId>,
    /// The number of the configuration that was last reported to the client.
    configuration: u32,
    /// The first slot of the history that was last reported to the client.
    first_slot: Slot,
    /// The decided slot that was last reported to the client.
    decided: Slot,
    beats: u64,
}

impl UpdateSender {
    /// Runs until the connection or the node ends.
    async fn run(mut self) {
        let mut progress = self.shared.progress.clone();
        loop {
            let applied = *progress.applied.borrow_and_update();
            self.subscription.fetch_next(applied);
            let is_idle = self.subscription.is_idle();
            let goes_on = tokio::select! {
                Some(from) = self.subscribed.recv() => {
                    self.subscription.seek(from);
                    true
                }
                sent = self.subscription.send_page() => sent.is_some(),
                changed = progress.applied.changed(), if is_idle => changed.is_ok(),
                changed = progress.liveness.changed() => {
                    let now = *progress.liveness.borrow_and_update();
                    changed.is_ok()
                        && self.send_members(now).await.is_some()
                        && self.send_liveness(now)
                }
            };
            if !goes_on {
                return;
            }
        }
    }

    /// Sends a new configuration to the client, so that an idle client still finds the cluster
    /// after all members are replaced. Returns `None` if the connection must end.
    async fn send_members(&mut self, liveness: Liveness) -> Option<()> {
        if liveness.configuration <= self.configuration {
            return Some(());
        }
        self.configuration = liveness.configuration;
        let result = Ok(self.shared.jobs.call(0, |node| current_members(node)).await?);
        self.replies.send(&FromNode::Members { id: 0, result }).then_some(())
    }

    /// Reports a new leader, first slot or decided slot to the client. Sends a ping if nothing else
    /// was sent since the event loop's last liveness signal.
    fn send_liveness(&mut self, liveness: Liveness) -> bool {
        // This comes before the leader, because a client trusts the slot of a node that knows one.
        let decided = self.shared.book.decided();
        if decided >= self.decided.plus(DECIDED_STEP) {
            self.decided = decided;
            self.replies.send(&FromNode::Decided(decided));
        }
        if liveness.leader != self.leader {
            self.leader = liveness.leader;
            if !self.replies.send(&FromNode::Leader(liveness.leader)) {
                return false;
            }
        }
        if liveness.first_slot != self.first_slot {
            self.first_slot = liveness.first_slot;
            self.replies.send(&FromNode::FirstSlot(liveness.first_slot));
        }
        if liveness.beats == self.beats {
            return true;
        }
        self.beats = liveness.beats;
        let goes_on = self.replies.take_has_sent() || self.replies.send(&FromNode::Pulse);
        // Clear the flag again, so that this ping does not suppress the next ping.
        self.replies.take_has_sent();
        goes_on
    }
}
