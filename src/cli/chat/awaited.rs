//! Tracks the outstanding work of a piped `chat`: replies, the log's end, and unprinted lines.
//!
//! Timeouts count ticks of the running process, not wall-clock time. Time is not counted while the
//! process is suspended, or while messages queue behind other data on a slow link.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::future::{LocalBoxFuture, OptionFuture};
use futures_util::stream::FuturesOrdered;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::ChatArgs;
use super::piped::print_notice;
use super::status_line::clock;
use crate::cli::common::exit::Failure;
use crate::cli::common::unanswered;
use crate::client::Diagnosis;
use crate::client::{Client, Error, Refused, Reply, Ticket};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::text::terminal::harmless;

/// Time without a reply after which `chat` prints a warning.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// Resolution of the reply timeout.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Awaited {
    client: Client,
    cluster: Cluster,
    /// A running query that asks the members why no reply arrives.
    diagnosis: Option<LocalBoxFuture<'static, Diagnosis>>,
    answers: FuturesOrdered<Answered>,
    /// Whether input is paused because the client library has not accepted the next message yet.
    pub(super) is_reading_paused: bool,
    sent: usize,
    /// Every line below this slot is printed.
    seen: Slot,
    /// Every line below this slot must be printed before `chat` exits.
    through: Slot,
    tick: Interval,
    /// Time without a reply. `since` is the start of that period.
    silent: Duration,
    since: SystemTime,
    /// Text to print when replies resume. Set only after an outage was reported.
    recovery_text: Option<&'static str>,
    wait: Duration,
    /// Whether to wait without a timeout (`--follow`).
    follows: bool,
    verbose: bool,
}

type Answered = Pin<Box<dyn Future<Output = Result<Answer, Error>>>>;

pub(super) enum Answer {
    /// A request's number and its reply.
    Decided(u64, Reply),
    /// The slot at which the log ends.
    End(Slot),
}

/// A result of [`Awaited::next`].
pub(super) enum Event {
    Answered(Result<Answer, Error>),
    Diagnosed(Diagnosis),
    Tick,
}

impl Awaited {
    /// Creates a tracker with nothing outstanding. The log is printed from slot `from` on.
    pub(super) fn new(client: Client, cluster: &Cluster, args: &ChatArgs, from: Slot) -> Awaited {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Awaited {
            client,
            cluster: cluster.clone(),
            diagnosis: None,
            answers: FuturesOrdered::new(),
            is_reading_paused: false,
            sent: 0,
            seen: from,
            through: Slot(0),
            tick,
            silent: Duration::ZERO,
            since: SystemTime::now(),
            recovery_text: None,
            wait: *args.wait,
            follows: args.follow,
            verbose: args.verbose,
        }
    }

    /// Returns the number of messages that were sent.
    pub(super) fn sent(&self) -> usize {
        self.sent
    }

    /// Whether every message that was sent is decided.
    pub(super) fn are_all_decided(&self) -> bool {
        self.answers.is_empty()
    }

    /// Whether everything is answered and printed.
    pub(super) fn is_done(&self) -> bool {
        self.answers.is_empty() && self.seen >= self.through
    }

    /// Tracks a sent message until its reply arrives.
    pub(super) fn add(&mut self, ticket: Ticket) {
        self.sent += 1;
        let number = ticket.number;
        self.push(async move { Ok(Answer::Decided(number, ticket.reply().await?)) });
    }

    /// Tracks a query for the slot at which the log ends.
    pub(super) fn add_end(&mut self, end: impl Future<Output = Result<Slot, Error>> + 'static) {
        self.push(async move { end.await.map(Answer::End) });
    }

    /// Waits for all outstanding replies, and returns the slot at which the log ends.
    pub(super) async fn end(mut self) -> Result<Slot, Failure> {
        while !self.answers.is_empty() {
            let event = self.next().await;
            self.on_event(event)?;
        }
        Ok(self.through)
    }

    fn push(&mut self, answer: impl Future<Output = Result<Answer, Error>> + 'static) {
        if self.is_done() {
            self.reset_timeout();
        }
        self.answers.push_back(Box::pin(answer));
    }

    /// Records that every line below slot `next` is printed.
    pub(super) fn on_seen(&mut self, next: Slot) {
        self.seen = next;
        if self.answers.is_empty() {
            self.reset_timeout();
        }
    }

    /// Waits for the next event. Never resolves if nothing is outstanding. Cancel safe.
    pub(super) async fn next(&mut self) -> Event {
        if self.is_done() {
            return std::future::pending().await;
        }
        tokio::select! {
            biased;
            Some(answer) = self.answers.next() => Event::Answered(answer),
            Some(found) = OptionFuture::from(self.diagnosis.as_mut()) => Event::Diagnosed(found),
            _ = self.tick.tick() => Event::Tick,
        }
    }

    pub(super) fn on_event(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Answered(answer) => self.on_answer(answer),
            Event::Diagnosed(diagnosis) => self.on_diagnosis(&diagnosis),
            Event::Tick if self.client.is_backlogged() => Ok(()),
            Event::Tick => {
                self.silent += TICK_INTERVAL;
                self.on_silence()
            }
        }
    }

    fn on_answer(&mut self, answer: Result<Answer, Error>) -> Result<(), Failure> {
        let answer = answer.map_err(|error| unanswered::by_error(&self.client, &error))?;
        if let Some(recovery_text) = self.recovery_text {
            print_notice(&format!("{recovery_text} after {:.1} s", self.silent.as_secs_f64()));
        }
        self.reset_timeout();
        match answer {
            Answer::Decided(number, reply) => {
                let slot = super::accepted(&reply)?;
                self.through = self.through.max(slot.next());
                if self.verbose {
                    print_notice(&format!("message #{number} decided in slot {slot}"));
                }
            }
            Answer::End(end) => self.through = self.through.max(end),
        }
        Ok(())
    }

    fn reset_timeout(&mut self) {
        self.recovery_text = None;
        self.diagnosis = None;
        self.silent = Duration::ZERO;
        self.since = SystemTime::now();
        self.tick.reset();
    }

    fn is_timed_out(&self) -> bool {
        self.silent >= self.wait && !self.follows
    }

    fn on_silence(&mut self) -> Result<(), Failure> {
        let should_warn = self.silent >= WARNING_DELAY && self.recovery_text.is_none();
        match self.client.refusal() {
            Some(refusal) if refusal.is_final || self.is_timed_out() => {
                return Err(unanswered::refused(&refusal, &self.backlog()));
            }
            Some(Refused { cause, .. }) if should_warn => {
                let (cause, at) = (harmless(cause.as_bytes()), clock(self.since));
                self.report(
                    "responses resumed",
                    &format!("no response since {at} ({}). {cause}", self.backlog()),
                );
            }
            None if (should_warn || self.is_timed_out()) && self.diagnosis.is_none() => {
                let cluster = self.cluster.clone();
                self.diagnosis = Some(Box::pin(async move { Diagnosis::of(&cluster).await }));
            }
            Some(_) | None => (),
        }
        Ok(())
    }

    fn on_diagnosis(&mut self, diagnosis: &Diagnosis) -> Result<(), Failure> {
        self.diagnosis = None;
        if self.is_timed_out() {
            return Err(unanswered::by_diagnosis(diagnosis, &self.backlog()));
        }
        let (at, what) = (clock(self.since), self.backlog());
        if diagnosis.has_majority() {
            self.report(
                "responses resumed",
                &format!("no response since {at} ({what}). {}", diagnosis.advice()),
            );
        } else {
            self.report("quorum restored", &format!("no quorum since {at}: {what}"));
        }
        Ok(())
    }

    /// Reports an outage. `recovery_text` is printed when replies resume.
    fn report(&mut self, recovery_text: &'static str, line: &str) {
        let paused = if self.is_reading_paused { "; paused reading input" } else { "" };
        self.recovery_text = Some(recovery_text);
        print_notice(&format!("{line}{paused}"));
    }

    /// Describes the undecided messages or unprinted lines, for a warning or an error.
    fn backlog(&self) -> String {
        let in_hand = usize::from(self.is_reading_paused);
        match (self.answers.len() + in_hand, self.sent + in_hand) {
            (0, _) => format!(
                "the chat log was printed only up to slot {} of {}",
                self.seen, self.through
            ),
            (_, 0) => "recent messages may not be shown".to_owned(),
            (open, sent) => format!("{open} of {sent} messages not yet decided"),
        }
    }
}
