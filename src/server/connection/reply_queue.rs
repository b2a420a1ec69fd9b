//! The answers to one client, and the backpressure on a client whose answers wait.
//!
//! The node's thread adds answers and writes them to the socket (`FrameQueue`). It never waits: the
//! task of the connection writes what the socket does not take at once.
//!
//! The connection reads no further message while its answers fill a window. A query counts from
//! when it is read, with the size of recent answers. If answers are much longer than expected,
//! those past a hard limit are dropped, and the client retries. A connection ends only if its
//! socket takes nothing for a long time.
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

/// The size of waiting and expected answers in bytes above which a client's messages are not read.
const WINDOW_BYTES: usize = 4 << 20;

/// The size of waiting answers in bytes above which further ones are dropped.
const ANSWERS_BYTES_MAX: usize = 4 * WINDOW_BYTES;

/// The expected size of the first answer to a query: a full page.
const EXPECTED_BYTES_FIRST: usize = 256 << 10;

/// The least expected size of an answer, with which 256 queries fill the window.
const EXPECTED_BYTES_MIN: usize = WINDOW_BYTES / 256;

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
    /// Wakes the reader of the connection: the window may have opened.
    written: Notify,
}

#[derive(Debug)]
struct Outbox {
    frames: FrameQueue,
    dropper: Dropper,
    /// Whether an answer was added since the last call of `take_spoken`.
    has_spoken: bool,
    /// The size of the last message that was too long. A retry of it is not logged again.
    too_long: usize,
    /// The number of queries that the node has not answered yet.
    queries: usize,
    /// The expected size of an answer: the maximum of the recent ones, which decays.
    expected_bytes: usize,
}

impl Outbox {
    fn is_window_full(&self) -> bool {
        self.frames.bytes() + self.queries * self.expected_bytes > WINDOW_BYTES
    }

    /// Records the node's answer to a query, which has `bytes` unless it is a refusal.
    fn on_answer(&mut self, bytes: Option<usize>) {
        self.queries = self.queries.saturating_sub(1);
        if let Some(bytes) = bytes {
            let expected = bytes.max(self.expected_bytes / 8 * 7);
            self.expected_bytes = expected.clamp(EXPECTED_BYTES_MIN, frame::ANSWER_BYTES_MAX);
        }
    }

    /// Queues a frame, or drops it if too much is waiting.
    fn push(&mut self, framed: Bytes) {
        if self.frames.bytes() <= ANSWERS_BYTES_MAX {
            self.frames.push(framed);
        }
    }
}

impl ReplyQueue {
    /// Creates the queue for a client with this protocol. The `dropper` chooses answers to lose, as
    /// fault injection.
    pub(crate) fn new(socket: WriteHalf, protocol: u16, dropper: Dropper) -> ReplyQueue {
        let socket = Arc::new(socket);
        let frames = FrameQueue::new(Arc::clone(&socket));
        let outbox = Mutex::new(Some(Outbox {
            frames,
            dropper,
            has_spoken: false,
            too_long: 0,
            queries: 0,
            expected_bytes: EXPECTED_BYTES_FIRST,
        }));
        let (left, drained, written) = (Notify::new(), Notify::new(), Notify::new());
        ReplyQueue(Arc::new(Shared { protocol, socket, outbox, left, drained, written }))
    }

    pub(crate) fn is_same(&self, other: &ReplyQueue) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn protocol(&self) -> u16 {
        self.0.protocol
    }

    /// Adds an answer, and writes it. Returns false if the client is gone.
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
        if let FromNode::Answer { result, .. } = message {
            outbox.on_answer(result.is_ok().then_some(framed.len()));
        }
        if !message.is_known_to(self.0.protocol) || outbox.dropper.drops() {
            return true;
        }
        if framed.len() <= frame::ANSWER_BYTES_MAX {
            outbox.push(framed);
            return true;
        }
        let (bytes, (what, substitutes)) = (framed.len(), substitutes(message, self.0.protocol));
        if std::mem::replace(&mut outbox.too_long, bytes) != bytes {
            tracing::error!(
                target: LOG_TARGET,
                "{what} is not sent to a client: it needs {bytes} bytes, and a frame holds {}",
                frame::ANSWER_BYTES_MAX
            );
        }
        let known = substitutes.iter().filter(|it| it.is_known_to(self.0.protocol));
        known.for_each(|substitute| outbox.push(frame::framed(substitute)));
        true
    }

    /// Writes the added answers. Returns false if the connection is broken.
    pub(crate) fn flush(&self) -> bool {
        let mut open = self.outbox();
        let Some(outbox) = open.as_mut() else { return false };
        match outbox.frames.flush() {
            Ok(false) => (),
            Ok(true) => self.0.left.notify_one(),
            Err(_) => {
                *open = None;
                self.0.left.notify_one();
            }
        }
        self.0.written.notify_one();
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

    /// Counts a query towards the window, until the node's answer or refusal is added.
    pub(crate) fn expect_answer(&self) {
        if let Some(outbox) = self.outbox().as_mut() {
            outbox.queries += 1;
        }
    }

    /// Waits until the next message of the client may be read. Only one task may wait here.
    pub(crate) async fn wait_for_window(&self) {
        while self.outbox().as_ref().is_some_and(Outbox::is_window_full) {
            self.0.written.notified().await;
        }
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
            let Some(is_left) = self.outbox().as_ref().map(|it| it.frames.is_left()) else {
                return Ok(());
            };
            tokio::select! {
                () = self.0.left.notified() => (),
                ready = timeout(WRITE_TIMEOUT, self.0.socket.writable()), if is_left => {
                    let mut open = self.outbox();
                    let outbox = match (open.as_mut(), ready) {
                        (Some(outbox), Ok(Ok(()))) => outbox,
                        (Some(outbox), Err(_)) if outbox.is_window_full() => {
                            return Err("it does not read its answers".to_owned());
                        }
                        _ => return Ok(()),
                    };
                    match outbox.frames.write() {
                        Ok(true) => (),
                        Ok(false) => self.0.drained.notify_one(),
                        Err(_) => return Ok(()),
                    }
                    self.0.written.notify_one();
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
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::net::tls::Stream;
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

    fn answer(bytes: usize) -> FromNode {
        FromNode::Answer { id: 1, result: Ok(vec![0; bytes].into()) }
    }

    /// Counts queries until the window is full, and returns their number.
    fn fill_window(replies: &ReplyQueue) -> usize {
        let is_open = |_: &usize| replies.wait_for_window().now_or_never().is_some();
        (0..1000).take_while(is_open).map(|_| replies.expect_answer()).count()
    }

    /// Fails if the queue has no limit, if a full queue ends the connection or lets more messages
    /// in, or if the task does not write what the socket did not take at once.
    #[tokio::test]
    async fn a_client_that_reads_late_keeps_its_connection_in_bounded_memory() {
        let (mut client, replies) = client().await;
        let (writer, long) = (replies.clone(), answer(1 << 19));
        tokio::spawn(async move { writer.write_rest().await });
        assert!((0..100).all(|_| replies.add(&long)));
        let waiting = replies.outbox().as_ref().expect("open").frames.bytes();
        assert_eq!(waiting, 32 * frame::framed(&long).len());
        assert_eq!(fill_window(&replies), 0);
        assert!(replies.flush());
        let mut received = vec![0; waiting];
        let both =
            async { tokio::join!(client.read_exact(&mut received), replies.wait_for_window()) };
        timeout(2 * WRITE_TIMEOUT, both).await.expect("in time").0.expect("everything arrives");
        replies.close();
        assert!(!replies.tell(&long) && replies.is_closed());
    }

    /// Fails if unanswered queries do not count, if a refused one counts for ever, or if queries
    /// with short answers get no larger window than those with pages.
    #[tokio::test]
    async fn the_window_of_queries_follows_the_size_of_their_answers() {
        let (_client, replies) = client().await;
        let refusal = FromNode::Answer { id: 1, result: Err(crate::wire::client::Refusal::Busy) };
        assert_eq!(fill_window(&replies), 17);
        assert!((0..17).all(|_| replies.tell(&refusal)));
        assert_eq!(fill_window(&replies), 17);
        assert!((0..30).all(|_| replies.tell(&answer(1))));
        assert!((256..=257).contains(&fill_window(&replies)));
        assert!((0..256).all(|_| replies.add(&refusal)) && replies.add(&answer(900 << 10)));
        assert_eq!(fill_window(&replies), 4);
    }
}
