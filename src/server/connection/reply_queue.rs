//! The answers to one client, with a limit on waiting answers.
//!
//! The node's thread adds answers and writes them to the socket (`FrameQueue`). It never waits: the
//! task of the connection writes what the socket does not take at once.
//!
//! A message that does not fit into a frame is replaced here, on its way out (`substitutes`). The
//! replicated state keeps the whole reply, so it is the same on nodes of all releases.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::net::tls::WriteHalf;
use crate::server::transport::frame_queue::FrameQueue;
use crate::wire::client::{FromNode, Outcome};
use crate::wire::drop::Dropper;
use crate::wire::frame;
use crate::wire::protocol::Since;

const LOG_TARGET: &str = "indelible::server::reply_queue";

/// The maximum size of waiting answers for one client in bytes. A client with more waiting answers
/// does not read them.
const ANSWERS_BYTES_MAX: usize = 4 << 20;

/// The time for which a socket may take nothing before its connection ends.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The queue. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ReplyQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The protocol version of the client.
    protocol: u16,
    socket: Arc<WriteHalf>,
    /// `None` after the connection has ended.
    outbox: Mutex<Option<Outbox>>,
    /// Wakes the task: the socket did not take everything, or the connection must end.
    left: Notify,
    /// Reports that the task has written the rest.
    drained: Notify,
}

#[derive(Debug)]
struct Outbox {
    frames: FrameQueue,
    dropper: Dropper,
    /// Whether an answer was added since the last call of `take_spoken`.
    has_spoken: bool,
    /// The size of the last message that was too long. A retry of it is not logged again.
    too_long: usize,
}

impl ReplyQueue {
    /// Creates the queue for a client with this protocol. The `dropper` chooses answers to lose, as
    /// fault injection.
    pub(crate) fn new(socket: WriteHalf, protocol: u16, dropper: Dropper) -> ReplyQueue {
        let socket = Arc::new(socket);
        let frames = FrameQueue::new(Arc::clone(&socket));
        let outbox = Mutex::new(Some(Outbox { frames, dropper, has_spoken: false, too_long: 0 }));
        let (left, drained) = (Notify::new(), Notify::new());
        ReplyQueue(Arc::new(Shared { protocol, socket, outbox, left, drained }))
    }

    pub(crate) fn is_same(&self, other: &ReplyQueue) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn protocol(&self) -> u16 {
        self.0.protocol
    }

    /// Adds an answer, and writes it. Returns false if the client is gone, or reads so little that
    /// its connection must end.
    pub(crate) fn tell(&self, message: &FromNode) -> bool {
        self.add(message) && self.flush()
    }

    /// Adds an answer, which `flush` writes later. Returns false like `tell`.
    pub(crate) fn add(&self, message: &FromNode) -> bool {
        self.add_framed(message, frame::framed(message))
    }

    /// Like [`add`](ReplyQueue::add), for a message that is encoded already.
    pub(crate) fn add_framed(&self, message: &FromNode, framed: Bytes) -> bool {
        let mut open = self.outbox();
        let Some(outbox) = open.as_mut() else { return false };
        outbox.has_spoken = true;
        if !message.is_known_to(self.0.protocol) || outbox.dropper.drops() {
            return true;
        }
        if framed.len() <= frame::ANSWER_BYTES_MAX {
            return self.push(outbox, framed);
        }
        let (bytes, (what, substitutes)) = (framed.len(), substitutes(message, self.0.protocol));
        if std::mem::replace(&mut outbox.too_long, bytes) != bytes {
            tracing::error!(
                target: LOG_TARGET,
                "{what} is not sent to a client: it needs {bytes} bytes, and a frame holds {}",
                frame::ANSWER_BYTES_MAX
            );
        }
        let mut known = substitutes.iter().filter(|it| it.is_known_to(self.0.protocol));
        known.all(|substitute| self.push(outbox, frame::framed(substitute)))
    }

    /// Queues a frame. Returns false if too much is waiting.
    fn push(&self, outbox: &mut Outbox, framed: Bytes) -> bool {
        let has_room = outbox.frames.bytes() <= ANSWERS_BYTES_MAX;
        if has_room {
            outbox.frames.push(framed);
        } else {
            self.0.left.notify_one();
        }
        has_room
    }

    /// Writes the added answers. Returns false if the connection is broken.
    pub(crate) fn flush(&self) -> bool {
        let mut open = self.outbox();
        let Some(outbox) = open.as_mut() else { return false };
        match outbox.frames.flush() {
            Ok(false) => return true,
            Ok(true) => (),
            Err(_) => *open = None,
        }
        self.0.left.notify_one();
        open.is_some()
    }

    /// Whether anything was added since the last call.
    pub(crate) fn take_spoken(&self) -> bool {
        self.outbox().as_mut().is_some_and(|outbox| std::mem::take(&mut outbox.has_spoken))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.outbox().is_none()
    }

    /// Drops all answers, because the connection has ended.
    pub(crate) fn close(&self) {
        *self.outbox() = None;
    }

    /// Waits until the client reads its answers.
    pub(crate) async fn has_room(&self) {
        while self.outbox().as_ref().is_some_and(|outbox| outbox.frames.is_left()) {
            self.0.drained.notified().await;
        }
    }

    /// Writes what the socket did not take at once, until the connection must end.
    ///
    /// # Errors
    ///
    /// If the client does not read its answers.
    pub(crate) async fn write_rest(&self) -> Result<(), String> {
        loop {
            let is_left = match &*self.outbox() {
                None => return Ok(()),
                Some(outbox) if outbox.frames.bytes() > ANSWERS_BYTES_MAX => {
                    return Err("it does not read its answers".to_owned());
                }
                Some(outbox) => outbox.frames.is_left(),
            };
            tokio::select! {
                () = self.0.left.notified() => (),
                ready = timeout(WRITE_TIMEOUT, self.0.socket.writable()), if is_left => {
                    let mut open = self.outbox();
                    let Some(outbox) = open.as_mut().filter(|_| matches!(ready, Ok(Ok(())))) else {
                        return Ok(());
                    };
                    match outbox.frames.write() {
                        Ok(true) => (),
                        Ok(false) => self.0.drained.notify_one(),
                        Err(_) => return Ok(()),
                    }
                }
            }
        }
    }

    fn outbox(&self) -> MutexGuard<'_, Option<Outbox>> {
        // The frames are complete even after a panic.
        self.0.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a description of a message that does not fit into a frame, and the messages that replace
/// it.
///
/// Clients before protocol 5 learn that their request is applied, without its reply. They have no
/// message that fails a query or a subscription alone, so those stay unanswered. A notice is
/// dropped, which its contract allows.
fn substitutes(message: &FromNode, protocol: u16) -> (String, Vec<FromNode>) {
    match *message {
        FromNode::Reply { number, slot, .. } => {
            let forgotten = FromNode::Reply { number, slot, outcome: Outcome::Forgotten };
            let exact = FromNode::ReplyTooLong { number, slot };
            let reply = if exact.is_known_to(protocol) { exact } else { forgotten };
            (format!("the reply of slot {slot}"), vec![reply])
        }
        FromNode::Answer { id, .. } => {
            ("the answer to a query".to_owned(), vec![FromNode::AnswerTooLong { id }])
        }
        // Only a page with a single entry can be this long. The empty page leads up to that entry.
        FromNode::Entries { first, ref entries, .. } => {
            let slot = entries.first().map_or(first, |entry| entry.slot);
            let before = FromNode::Entries { first, next: slot, entries: Vec::new() };
            let end = FromNode::EntryTooLong { slot };
            (format!("the archive entry of slot {slot}"), vec![before, end])
        }
        FromNode::Notice { slot, .. } => (format!("a notice of slot {slot}"), Vec::new()),
        _ => ("an answer".to_owned(), Vec::new()),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::net::tls::Stream;
    use crate::paxos::{RequestNumber, Slot};
    use crate::wire::drop::Loss;
    use crate::wire::protocol::NEWEST;

    /// Returns a connected client, and the queue of the answers to it.
    pub(in crate::server) async fn client() -> (TcpStream, ReplyQueue) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let client = TcpStream::connect(address).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        let (_, socket) = Stream::from(stream).into_split();
        (client, ReplyQueue::new(socket, NEWEST, Loss::default().dropper(0, 1)))
    }

    /// Fails if the task does not write what the socket did not take at once, or if the queue has
    /// no limit.
    #[tokio::test]
    async fn a_client_may_read_late_but_must_read() {
        let (mut client, replies) = client().await;
        let reply = FromNode::Reply {
            number: RequestNumber(1),
            slot: Slot(1),
            outcome: Outcome::Applied(Bytes::from(vec![0; 1 << 19])),
        };
        let writer = replies.clone();
        let task = tokio::spawn(async move { writer.write_rest().await });
        assert!((0..8).all(|_| replies.tell(&reply)), "there is room");
        let mut received = vec![0; 8 * frame::framed(&reply).len()];
        client.read_exact(&mut received).await.expect("everything arrives");
        // The system buffers some megabytes more than the limit.
        let sent = (0..64).take_while(|_| replies.tell(&reply)).count();
        assert!((8..64).contains(&sent), "{sent} answers were taken");
        assert!(task.await.expect("no panic").is_err(), "it does not read");
        replies.close();
        assert!(!replies.tell(&reply) && replies.is_closed());
    }
}
