//! The connection of one client: it reads requests, and sends new archive entries (`subscription`).
//! The event loop and the bulk sender write the replies (`reply_queue`).
//!
//! Pings are sent only while the event loop runs, so that clients leave a node whose disk hangs.

use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::io::{AsyncReadExt, Chain};
use tokio::sync::{mpsc, oneshot};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::authentication::Principal;
use super::download::{self, Download};
use super::reply_queue::ReplyQueue;
use super::subscription::Subscription;
use crate::net::dns::limit_unsent;
use crate::net::tls::{ReadHalf, Stream as Connection};
use crate::node::Event;
use crate::paxos::{ClientId, Digest, NodeId, Slot};
use crate::rsm::call::Call;
use crate::server::Shared;

use crate::server::event_loop::jobs::{Job, PageFilter};
use crate::server::event_loop::progress::Liveness;
use crate::server::transport::Frames;
use crate::wire::client::{FromNode, NoChange, Order, Refusal, SnapshotPart, ToNode};
use crate::wire::frame;

/// The maximum number of bytes that wait unsent in the socket of a client. By default, the kernel
/// takes megabytes of pages, and on a slow link each answer would wait behind them.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Serves a client with this protocol version until the connection ends. `leader` is the leader
/// that the greeting named, and `principal` the owner of the client's certificate.
///
/// # Errors
///
/// Describes the client's protocol violation, if that ended the connection.
pub(crate) async fn serve(
    client: ClientId,
    frames: Frames<Connection>,
    protocol: u16,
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
    let replies = ReplyQueue::new(writing, protocol, shared.dropper());
    let (subscribe, subscribed) = mpsc::channel(4);
    let jobs = shared.jobs.clone();
    let updates = UpdateSender {
        shared: shared.clone(),
        replies: replies.clone(),
        subscribed,
        subscription: Subscription::new(jobs.clone(), Arc::clone(&shared.pages), replies.clone()),
        leader,
        configuration: 0,
        first_slot: Slot(0),
        beats: 0,
    };
    let denied = Principal::denied(principal.clone());
    let download = Download::default();
    let reader =
        Reader { client, principal, shared, replies: replies.clone(), subscribe, download };
    let outcome = tokio::select! {
        why = denied => Err(why),
        outcome = reader.run(stream) => outcome,
        () = updates.run() => Ok(()),
        outcome = replies.write_rest() => outcome,
    };
    replies.close();
    // An error means that the queue is closed, because the node is stopping.
    let _ = jobs.push_now(Job::Disconnected(client));
    outcome
}

type Stream = FramedRead<Chain<Cursor<Bytes>, ReadHalf>, LengthDelimitedCodec>;

struct Reader {
    client: ClientId,
    principal: Option<Principal>,
    shared: Shared,
    replies: ReplyQueue,
    subscribe: mpsc::Sender<(Slot, PageFilter)>,
    /// The snapshot or the long entry that the client is reading.
    download: Download,
}

impl Reader {
    async fn run(mut self, mut stream: Stream) -> Result<(), String> {
        while let Some(bytes) = stream.next().await {
            self.replies.wait_for_window().await;
            let bytes = match bytes {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                    return Err(error.to_string());
                }
                Err(_) => return Ok(()),
            };
            let message = frame::open_known::<ToNode>(&bytes).map_err(|error| error.to_string())?;
            let Some(message) = message else { continue };
            if message.request().is_some_and(|request| request.client != self.client) {
                return Err("it speaks for another client".to_owned());
            }
            if let (Some(principal), Some(request)) = (&self.principal, message.request())
                && let call = Call::of("guard").by(self.client)
                && let Err(why) = call.run(|| principal.may_send(self.shared.guard, &request.body))
            {
                let (number, why) = (request.number, Refusal::Denied(why));
                if !self.replies.send(&FromNode::Rejected { number, why }) {
                    return Ok(());
                }
                continue;
            }
            if self.take(message, bytes.len()).await.is_none() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Handles one message. Returns `None` if the connection must end: the node is stopping, lacks
    /// the requested data, or cannot write to the client any more.
    async fn take(&mut self, message: ToNode, bytes: usize) -> Option<()> {
        let client = self.client;
        let event = match message {
            ToNode::Request(request) => Event::Request(request),
            ToNode::Post(request) => Event::Post(request),
            ToNode::KeepAlive { id } => Event::KeepAlive { client, id },
            ToNode::End => Event::End(client),
            ToNode::Leave => Event::Leave(client),
            ToNode::Lease { id, session } => Event::Lease { id, session },
            ToNode::Query { id, body } => {
                self.replies.expect_answer();
                Event::Query { id, body }
            }
            // A witness has no archive. The client then calls another node.
            ToNode::Subscribe { .. } | ToNode::SubscribeRaw { .. } if self.shared.is_witness => {
                return None;
            }
            ToNode::Subscribe { from } => {
                return self.subscribe.send((from, PageFilter::Filtered)).await.ok();
            }
            ToNode::SubscribeRaw { from } => {
                return match self.must_be_admin_to("read the archive with its hidden lines") {
                    Ok(()) => self.subscribe.send((from, PageFilter::Raw)).await.ok(),
                    result => self.replies.send(&FromNode::Done { id: 0, result }).then_some(()),
                };
            }
            ToNode::Pulse => return Some(()),
            ToNode::Status { id } => {
                let (answer, status) = oneshot::channel();
                self.shared.jobs.push(Job::Status(answer), bytes).await?;
                let status = status.await.ok()?;
                return self.replies.send(&FromNode::Status { id, status }).then_some(());
            }
            ToNode::StateHashes { id } => {
                let result = match self.must_be_admin_to("compare the states") {
                    Ok(()) => self.state_hashes().await?,
                    Err(why) => Err(why),
                };
                return self.replies.send(&FromNode::StateHashes { id, result }).then_some(());
            }
            ToNode::Clocks { id } => {
                let (answer, status) = oneshot::channel();
                self.shared.jobs.push(Job::Clocks(answer), bytes).await?;
                let status = status.await.ok()?;
                return self.replies.send(&FromNode::Clocks { id, status }).then_some(());
            }
            ToNode::SetTimeBack { id } => {
                let mut result = self.must_be_admin_to("set log time back");
                if result.is_ok() {
                    let (answer, proposed) = oneshot::channel();
                    self.shared.jobs.push(Job::SetTimeBack(answer), bytes).await?;
                    result = proposed.await.ok()?;
                }
                return self.replies.send(&FromNode::Done { id, result }).then_some(());
            }
            ToNode::Guests { id } => {
                let sessions = self.shared.connections.all();
                return self.replies.send(&FromNode::Guests { id, sessions }).then_some(());
            }
            ToNode::Snapshot { id, from } => {
                let can_read = self.shared.book.check_release(self.replies.protocol());
                let result = match self.must_be_admin_to("make a backup").and(can_read) {
                    Ok(()) => self.snapshot_part(from).await?,
                    Err(why) => Err(Refusal::Denied(why)),
                };
                return self.replies.send(&FromNode::Snapshot { id, result }).then_some(());
            }
            ToNode::Entry { id, slot, from } => {
                let result = match self.must_be_admin_to("make a backup") {
                    Ok(()) => Ok(self.entry_part(slot, from).await?),
                    Err(why) => Err(Refusal::Denied(why)),
                };
                return self.replies.send(&FromNode::Snapshot { id, result }).then_some(());
            }
            ToNode::Handover { id, to } => {
                let result = match self.must_be_admin_to("hand over") {
                    Ok(()) => self.shared.hand_over(to).await?,
                    Err(why) => Err(why),
                };
                return self.replies.send(&FromNode::Done { id, result }).then_some(());
            }
            ToNode::Members { id } => {
                let (answer, members) = oneshot::channel();
                self.shared.jobs.push(Job::Members(answer), bytes).await?;
                let result = Ok(members.await.ok()?);
                return self.replies.send(&FromNode::Members { id, result }).then_some(());
            }
            ToNode::Change { id, seen, change } => {
                let may = self.principal.as_ref().map_or(Ok(()), |it| it.may_change(&change));
                let result = match may {
                    Ok(()) => {
                        let (answer, result) = oneshot::channel();
                        self.shared.jobs.push(Job::Change(seen, change, answer), bytes).await?;
                        result.await.ok()?
                    }
                    Err(why) => Err(NoChange { why, passes: false }),
                };
                return self.replies.send(&FromNode::Members { id, result }).then_some(());
            }
            ToNode::Retention { id, order, is_preview } => {
                let result = match self.must_be_admin_to("see or change the retention") {
                    Ok(()) => {
                        let (answer, report) = oneshot::channel();
                        self.shared.jobs.push(Job::Retention(order, is_preview, answer), 0).await?;
                        report.await.ok()?
                    }
                    Err(why) => Err(NoChange { why, passes: false }),
                };
                return self.replies.send(&FromNode::Retention { id, result }).then_some(());
            }
            ToNode::RetentionHold { id } => {
                let (answer, hold) = oneshot::channel();
                self.shared.jobs.push(Job::RetentionHold(answer), bytes).await?;
                let hold = hold.await.ok()?;
                return self.replies.send(&FromNode::RetentionHold { id, hold }).then_some(());
            }
            ToNode::Order { id, order } => {
                let result = self.order(order).await?;
                return self.replies.send(&FromNode::Done { id, result }).then_some(());
            }
        };
        self.shared.jobs.push(Job::Client(event, self.replies.clone()), bytes).await
    }

    /// Checks that the client is an admin. A client without a certificate always passes.
    fn must_be_admin_to(&self, what: &str) -> Result<(), String> {
        self.principal.as_ref().map_or(Ok(()), |principal| principal.must_be_admin_to(what))
    }

    /// Returns the part of a snapshot from this byte on. Byte 0 begins a new snapshot. The outer
    /// `None` means that the node is stopping.
    async fn snapshot_part(&mut self, from: u64) -> Option<Result<SnapshotPart, Refusal>> {
        if from == 0 {
            let (answer, snapshot) = oneshot::channel();
            self.shared.jobs.push(Job::Snapshot(answer), 0).await?;
            self.download = match snapshot.await.ok()? {
                Ok(snapshot) => {
                    if let Err(why) = download::check_readable(&snapshot, self.replies.protocol()) {
                        return Some(Err(Refusal::Denied(why)));
                    }
                    Download::of_snapshot(snapshot)
                }
                Err(why) => return Some(Err(why)),
            };
        }
        Some(Ok(self.download.part(from).await))
    }

    /// Returns the part of an archive entry from this byte on. Returns `None` if the node is
    /// stopping, or has no such entry.
    async fn entry_part(&mut self, slot: Slot, from: u64) -> Option<SnapshotPart> {
        if from == 0 {
            let (_, entries) = self.shared.jobs.page(slot, PageFilter::Raw).await?.ok()?;
            self.download = Download::Whole(entries.into_iter().find(|it| it.slot == slot)?.body);
        }
        Some(self.download.part(from).await)
    }

    /// Returns the hashes of the recent checkpoints and of the current state, which another thread
    /// hashes if it is large. The outer `None` means that the node is stopping.
    async fn state_hashes(&self) -> Option<Result<Vec<Digest>, String>> {
        let (answer, hashes) = oneshot::channel();
        self.shared.jobs.push(Job::StateHashes(answer), 0).await?;
        let Some((mut hashes, current)) = hashes.await.ok()? else {
            return Some(Err("it has no state to compare now".to_owned()));
        };
        let hashing = tokio::task::spawn_blocking(move || {
            current.run().map_err(|error| error.to_string())?;
            hashes.extend(current.digest());
            Ok(hashes)
        });
        hashing.await.ok()
    }

    async fn order(&self, order: Order) -> Option<Result<(), String>> {
        if let Err(why) = self.must_be_admin_to("give orders") {
            return Some(Err(why));
        }
        if !self.shared.allow_faults {
            let node = self.shared.identity.node.0;
            return Some(Err(format!("node {node} was not started with --allow-faults")));
        }
        let (answer, result) = oneshot::channel();
        self.shared.jobs.push(Job::Order(order, answer), 0).await?;
        result.await.ok()
    }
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
        let (answer, members) = oneshot::channel();
        self.shared.jobs.push(Job::Members(answer), 0).await?;
        let result = Ok(members.await.ok()?);
        self.replies.send(&FromNode::Members { id: 0, result }).then_some(())
    }

    /// Reports a new leader or first slot to the client. Sends a ping if nothing else was sent
    /// since the event loop's last liveness signal.
    fn send_liveness(&mut self, liveness: Liveness) -> bool {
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
