//! The child's side of a driven client: orders on standard input, answers on standard output.
//!
//! One task reads orders and records the chat log. A second task submits messages to the client
//! library in order, and blocks while too many are unanswered. One more task for each message waits
//! for its reply. A client that cannot send its messages therefore still answers the harness.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::driven::{Drive, Driving, State, frames};
use crate::client::{self, Client, Page, Ticket};
use crate::paxos::{ClientId, Slot};
use crate::services::chat::Message;
use crate::wire::codec;

const LOG_TARGET: &str = "indelible::local::driver";

/// The maximum size of a log piece in bytes. Only a single line may be longer.
const PIECE_BYTES_MAX: usize = 256 << 10;

/// Runs a chat client with this session and the sender name `name`, and executes the orders on
/// standard input until the input closes. Needs a surrounding tokio runtime with a `LocalSet`.
/// Standard input and output must be pipes.
///
/// # Errors
///
/// If a pipe fails, an order cannot be decoded, or a message is rejected or may be lost.
pub async fn drive(client: Client, session: ClientId, name: Bytes) -> io::Result<()> {
    let stdin = io::stdin().as_fd().try_clone_to_owned()?;
    let stdout = io::stdout().as_fd().try_clone_to_owned()?;
    let mut orders = FramedRead::new(pipe::Receiver::from_owned_fd(stdin)?, frames());
    let answers = FramedWrite::new(pipe::Sender::from_owned_fd(stdout)?, frames());
    let mut pages = client.subscribe(Slot(0)).await.map_err(io::Error::other)?;
    let (report, mut failures) = mpsc::unbounded_channel();
    let mut driver = Driver::new(client, session, name, answers, report);
    loop {
        tokio::select! {
            // Decided messages are read first, so that an answer covers all of them.
            biased;
            Some(page) = pages.recv() => driver.on_page(page),
            // No answer can carry an error, so the harness learns of it from the exit.
            Some(error) = failures.recv() => return Err(describe_failure(&error)),
            () = driver.handed_over() => driver.answer_hand_overs().await?,
            order = orders.next() => match order {
                Some(frame) => {
                    let order = codec::decode(&frame?).map_err(io::Error::other)?;
                    driver.on_order(order).await?;
                }
                None => return Ok(()),
            },
        }
    }
}

fn describe_failure(error: &client::Error) -> io::Error {
    let what = if error.may_have_been_applied() { "may have been lost" } else { "was rejected" };
    io::Error::other(format!("a message {what}: {error}"))
}

struct Driver {
    session: ClientId,
    name: Bytes,
    answers: FramedWrite<pipe::Sender, LengthDelimitedCodec>,
    /// The channel to the task that submits messages.
    submit: mpsc::UnboundedSender<Bytes>,
    sent: u64,
    progress: watch::Receiver<Progress>,
    /// Pending `HandOver` requests: the id of each, and the number of messages sent before it.
    hand_overs: VecDeque<(u64, u64)>,
    log: Vec<(Slot, Message)>,
    seen: Slot,
}

/// The number of messages that have reached a leader's queue, and the number of answered messages.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    handed_over: u64,
    answered: u64,
}

impl Driver {
    fn new(
        client: Client,
        session: ClientId,
        name: Bytes,
        answers: FramedWrite<pipe::Sender, LengthDelimitedCodec>,
        failures: mpsc::UnboundedSender<client::Error>,
    ) -> Driver {
        let (submit, messages) = mpsc::unbounded_channel();
        let (publish, progress) = watch::channel(Progress::default());
        spawn_local(submit_all(client, messages, publish, failures));
        let (hand_overs, log) = (VecDeque::new(), Vec::new());
        Driver { session, name, answers, submit, sent: 0, progress, hand_overs, log, seen: Slot(0) }
    }

    fn on_page(&mut self, page: Page) {
        for entry in page.entries {
            if let Some(message) = Message::decode(&entry.body) {
                self.log.push((entry.slot, message));
            }
        }
        self.seen = page.next;
    }

    async fn on_order(&mut self, order: Drive) -> io::Result<()> {
        match order {
            Drive::Send(text) => {
                let message = Message { sender: self.name.clone(), text };
                self.sent += 1;
                self.submit.send(message.encode()).map_err(io::Error::other)
            }
            Drive::HandOver(id) => {
                self.hand_overs.push_back((id, self.sent));
                Ok(())
            }
            Drive::Sync(id) => {
                let Progress { handed_over, answered } = *self.progress.borrow();
                let state = State {
                    pending: self.sent - answered,
                    unqueued: self.sent - handed_over,
                    seen: self.seen,
                    session: self.session,
                };
                self.send_answer(&Driving::State(id, state)).await
            }
            Drive::PrintLog(id) => self.print(id).await,
        }
    }

    /// Waits until the oldest `HandOver` request can be answered. Never returns if there is none.
    async fn handed_over(&mut self) {
        let Some((_, sent)) = self.hand_overs.front().copied() else {
            return std::future::pending().await;
        };
        // Cannot fail: the submitting task lives as long as `submit`, which this driver owns.
        let _ = self.progress.wait_for(|progress| progress.handed_over >= sent).await;
    }

    async fn answer_hand_overs(&mut self) -> io::Result<()> {
        let handed_over = self.progress.borrow().handed_over;
        while let Some((id, _)) = self.hand_overs.pop_front_if(|(_, sent)| *sent <= handed_over) {
            self.send_answer(&Driving::HandedOver(id)).await?;
        }
        Ok(())
    }

    async fn print(&mut self, id: u64) -> io::Result<()> {
        let mut piece = Vec::new();
        for at in 0..self.log.len() {
            let (slot, message) = &self.log[at];
            let line = message.line(*slot);
            if !piece.is_empty() && piece.len() + line.len() >= PIECE_BYTES_MAX {
                let lines = Bytes::from(std::mem::take(&mut piece));
                self.send_answer(&Driving::Log { id, lines, last: false }).await?;
            }
            piece.extend_from_slice(&line);
            piece.push(b'\n');
        }
        self.send_answer(&Driving::Log { id, lines: Bytes::from(piece), last: true }).await
    }

    async fn send_answer(&mut self, answer: &Driving) -> io::Result<()> {
        self.answers.send(Bytes::from(codec::encode(answer))).await
    }
}

/// Submits messages in order, and counts how many have reached a leader and how many have replies.
/// A failed message never counts as answered, so that the harness cannot mistake it for a success.
async fn submit_all(
    client: Client,
    mut messages: mpsc::UnboundedReceiver<Bytes>,
    publish: watch::Sender<Progress>,
    failures: mpsc::UnboundedSender<client::Error>,
) {
    let publish = Rc::new(publish);
    while let Some(message) = messages.recv().await {
        let submitted = client.submit(message).await;
        let publish = Rc::clone(&publish);
        let failures = failures.clone();
        spawn_local(async move {
            if let Err(error) = follow(submitted, &publish).await {
                tracing::debug!(target: LOG_TARGET, "a message failed: {error}");
                // The receiver is gone if an earlier failure has ended the driver.
                let _ = failures.send(error);
            }
        });
    }
}

/// Updates the progress counts when a message reaches a leader, and when its reply arrives.
async fn follow(
    submitted: Result<Ticket, client::Error>,
    publish: &watch::Sender<Progress>,
) -> Result<(), client::Error> {
    let mut ticket = submitted?;
    ticket.queued().await;
    publish.send_modify(|progress| progress.handed_over += 1);
    ticket.reply().await?;
    publish.send_modify(|progress| progress.answered += 1);
    Ok(())
}
