//! `chat` on a terminal.
//!
//! `chat` sends one message at a time. Lines typed meanwhile are queued, with a notice. The user's
//! own lines appear only when they are decided, in log order. Without a quorum, `chat` prints a
//! notice and keeps waiting. The `--wait` timeout applies only after Ctrl-D.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant, SystemTime};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval};

use super::lines::{Delivery, Gap};
use super::status_line::{StatusLine, count};
use super::terminal::{Terminal, Typed};
use super::views::{self, View};
use super::{ChatArgs, Start};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::row::fit;
use crate::cli::common::unanswered;
use crate::client::{Client, ClientStatus, Error, Reply};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::text::terminal::harmless;

/// Interval between checks for a changed status.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of typed lines queued for sending.
const WAITING_MAX: usize = 10_000;

pub(super) async fn run(
    args: &ChatArgs,
    cluster: Cluster,
    client: Client,
    start: Start,
) -> Result<(), Failure> {
    let system = |error| Failure::system(&error);
    // Install the signal handlers first, so that no signal leaves the terminal in raw mode.
    let interrupted = signal(SignalKind::interrupt()).map_err(system)?;
    let terminated = signal(SignalKind::terminate()).map_err(system)?;
    let connection = client.status();
    let (publish, view) = watch::channel(None);
    tokio::spawn(views::watch(cluster, connection.clone(), publish));
    let terminal =
        Terminal::open(format!("{}> ", harmless(args.name.as_bytes()))).map_err(system)?;
    terminal.print("-- press Enter to send a message, and Ctrl-C to leave").await;
    let sources = Sources { pages: start.pages, connection, view, interrupted, terminated };
    let mut chat = Interactive {
        args,
        client,
        terminal,
        status_line: StatusLine::new(Instant::now()),
        waiting: VecDeque::new(),
        pending: None,
        own_last: None,
        seen: start.from,
        acknowledged_at: Instant::now(),
        is_leaving: false,
    };
    let outcome = chat.run(sources).await;
    let open = chat.undecided();
    let left = chat.leave().await;
    // An error takes precedence over the report of undecided lines.
    outcome.and(if open == 0 { Ok(()) } else { Err(left) })
}

/// The event sources other than the terminal.
struct Sources {
    pages: mpsc::Receiver<Delivery>,
    connection: watch::Receiver<ClientStatus>,
    view: watch::Receiver<View>,
    interrupted: Signal,
    terminated: Signal,
}

/// A message that was sent and is not answered.
struct PendingMessage {
    number: u64,
    at: Instant,
    reply: Pin<Box<dyn Future<Output = Result<Reply, Error>>>>,
}

/// The state of `chat` on a terminal.
struct Interactive<'a> {
    args: &'a ChatArgs,
    client: Client,
    terminal: Terminal,
    status_line: StatusLine,
    /// Lines that were typed and not sent.
    waiting: VecDeque<String>,
    pending: Option<PendingMessage>,
    /// Slot of the last line that this user sent.
    own_last: Option<Slot>,
    /// Every line below this slot was passed to the terminal.
    seen: Slot,
    /// Start of the `--wait` timeout: the last reply, or the first line typed after it.
    acknowledged_at: Instant,
    /// Whether the user has pressed Ctrl-D and `chat` waits for the undecided lines.
    is_leaving: bool,
}

impl Interactive<'_> {
    async fn run(&mut self, mut from: Sources) -> Result<(), Failure> {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_done() {
            let permit = self.terminal.permit();
            let paging = async { Some((permit.await?, from.pages.recv().await?)) };
            tokio::select! {
                typed = self.terminal.next() => match typed {
                    Typed::Line(text) => self.on_line(text).await,
                    Typed::Garbled => self.terminal.print("-- not sent: invalid UTF-8").await,
                    Typed::End => self.on_end().await,
                    Typed::Left => return Ok(()),
                },
                Some((permit, page)) = paging => {
                    let lines;
                    (self.seen, lines) = match page {
                        Ok(page) => (page.next, self.args.format().lines(&page)),
                        Err(Gap { next: Some(next), why, .. }) => (next, format!("-- {why}\n")),
                        Err(Gap { why, .. }) => return Err(Failure::new(Status::Disk, why)),
                    };
                    if !lines.is_empty() {
                        permit.send(lines);
                    }
                }
                reply = answered(&mut self.pending) => self.on_reply(reply).await?,
                Ok(()) = from.connection.changed() => {
                    let now = *from.connection.borrow_and_update();
                    self.status_line.on_connection(now.connected, now.leader, Instant::now());
                }
                Ok(()) = from.view.changed() => {
                    self.status_line.on_view(*from.view.borrow_and_update());
                }
                _ = tick.tick() => self.on_tick().await?,
                _ = from.interrupted.recv() => return Ok(()),
                _ = from.terminated.recv() => return Ok(()),
            }
        }
        Ok(())
    }

    fn undecided(&self) -> usize {
        self.waiting.len() + usize::from(self.pending.is_some())
    }

    /// Whether the user has pressed Ctrl-D and has seen all own lines decided.
    fn is_done(&self) -> bool {
        let all_seen = self.own_last.is_none_or(|last| self.seen > last);
        self.is_leaving && !self.args.follow && self.undecided() == 0 && all_seen
    }

    async fn on_line(&mut self, text: String) {
        if text.is_empty() {
            return;
        }
        if self.undecided() == 0 {
            self.acknowledged_at = Instant::now();
        } else if self.waiting.len() >= WAITING_MAX {
            let line =
                format!("-- not sent (too many queued messages): {}", harmless(text.as_bytes()));
            return self.terminal.print(&line).await;
        } else {
            let (before, text) = (count(self.undecided()), harmless(text.as_bytes()));
            self.terminal
                .print(&format!("-- queued (waiting for {before} to be decided): {text}"))
                .await;
        }
        self.waiting.push_back(text);
        self.send_next().await;
    }

    /// Sends the first waiting line, if no other message is unanswered.
    async fn send_next(&mut self) {
        while self.pending.is_none() {
            let Some(text) = self.waiting.pop_front() else { break };
            // `submit` does not block here, because no other request is in flight.
            let ticket = self.client.submit(super::message(&self.args.name, text.as_bytes())).await;
            match ticket {
                Ok(ticket) => {
                    let (number, at) = (ticket.number, Instant::now());
                    self.pending =
                        Some(PendingMessage { number, at, reply: Box::pin(ticket.reply()) });
                    if self.args.verbose {
                        self.terminal.print(&format!("-- message #{number} sent")).await;
                    }
                }
                Err(error) => self.terminal.print(&format!("-- not sent: {error}")).await,
            }
        }
        let pending = self.pending.as_ref().filter(|_| !self.client.is_backlogged());
        self.status_line.on_unanswered(pending.map(|pending| pending.at));
    }

    async fn on_reply(&mut self, reply: Result<Reply, Error>) -> Result<(), Failure> {
        self.acknowledged_at = Instant::now();
        let pending = self.pending.take();
        let reply = match reply {
            Err(error) if !error.may_have_been_applied() => {
                self.terminal.print(&format!("-- rejected: {error}")).await;
                self.send_next().await;
                return Ok(());
            }
            reply => reply.map_err(|error| unanswered::by_error(&self.client, &error))?,
        };
        self.own_last = self.own_last.max(Some(super::accepted(&reply)?));
        if let Some(pending) = pending
            && self.args.verbose
        {
            let line = format!("-- message #{} decided in slot {}", pending.number, reply.slot);
            self.terminal.print(&line).await;
        }
        self.send_next().await;
        Ok(())
    }

    async fn on_end(&mut self) {
        self.is_leaving = true;
        self.acknowledged_at = Instant::now();
        let undecided = self.undecided();
        if undecided > 0 {
            let lines = count(undecided);
            let line = format!("-- {lines} not yet decided; waiting (press Ctrl-C to exit now)");
            self.terminal.print(&line).await;
        }
    }

    async fn on_tick(&mut self) -> Result<(), Failure> {
        let undecided = self.undecided();
        let refusal = self.client.refusal();
        self.status_line.on_refusal(refusal.map(|refused| harmless(refused.cause.as_bytes())));
        if let Some(line) = self.status_line.poll(undecided, Instant::now(), SystemTime::now()) {
            self.terminal.print(&fit(&line)).await;
        }
        let silent = self.acknowledged_at.elapsed();
        if self.is_leaving && !self.args.follow && undecided > 0 && silent >= *self.args.wait {
            return Err(self.left());
        }
        Ok(())
    }

    /// Returns the failure that reports how many lines are undecided at exit.
    fn left(&self) -> Failure {
        let waiting = self.waiting.len();
        let mut line = format!("exited with {} not yet decided", count(self.undecided()));
        if self.pending.is_some() {
            line += if waiting == 0 { "; it" } else { ": 1" };
            line += " was sent and may still be delivered";
        }
        if waiting > 0 {
            line += if self.pending.is_some() { ", and " } else { ": " };
            let verb = if waiting == 1 { "was" } else { "were" };
            line += &format!("{waiting} {verb} never sent");
        }
        Failure::new(Status::Unavailable, line)
    }

    async fn leave(self) -> Failure {
        let left = self.left();
        self.client.leave().await;
        self.terminal.close("-- left the chat room").await;
        left
    }
}

/// Waits for the pending message's reply. Never resolves without a pending message. Cancel safe.
async fn answered(pending: &mut Option<PendingMessage>) -> Result<Reply, Error> {
    match pending {
        Some(pending) => pending.reply.as_mut().await,
        None => std::future::pending().await,
    }
}
