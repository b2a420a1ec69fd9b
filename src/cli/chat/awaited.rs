//! Everything that a piped `chat` waits for: answers to its messages, the end of the log, and the
//! lines up to there.
//!
//! Time is counted in ticks while this process runs. An hour for which the process was stopped does
//! not count, and neither does the time in which messages wait behind other data on a slow link.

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
use crate::cli::common::diagnosis::Diagnosis;
use crate::cli::common::exit::Failure;
use crate::cli::common::unanswered;
use crate::client::{Client, Error, Refused, Reply, Ticket};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::text::terminal::harmless;

/// Time without an answer after which `chat` reports it.
const QUIET: Duration = Duration::from_secs(2);

/// Length of a tick.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Awaited {
    client: Client,
    cluster: Cluster,
    /// The question to the members for the cause of a silence.
    diagnosis: Option<LocalBoxFuture<'static, Diagnosis>>,
    answers: FuturesOrdered<Answered>,
    /// Whether one more message waits to be accepted by the client library.
    pub(super) is_reading_paused: bool,
    sent: usize,
    /// Every line below this slot is printed.
    seen: Slot,
    /// Every line below this slot must be printed before the end.
    through: Slot,
    tick: Interval,
    /// Time without an answer, and its beginning.
    silent: Duration,
    since: SystemTime,
    /// Text that reports the end of a silence which was reported.
    over: Option<&'static str>,
    wait: Duration,
    /// Whether to wait for ever.
    follows: bool,
    verbose: bool,
}

type Answered = Pin<Box<dyn Future<Output = Result<Answer, Error>>>>;

pub(super) enum Answer {
    /// The request with this number has this reply.
    Decided(u64, Reply),
    /// The log ends there.
    End(Slot),
}

/// An event of the wait.
pub(super) enum Event {
    Answered(Result<Answer, Error>),
    Diagnosed(Diagnosis),
    Tick,
}

impl Awaited {
    /// Returns a value that waits for nothing yet. The log is printed from this slot on.
    pub(super) fn new(client: Client, cluster: &Cluster, args: &ChatArgs, from: Slot) -> Awaited {
        let mut tick = interval(TICK);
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
            over: None,
            wait: *args.wait,
            follows: args.follow,
            verbose: args.verbose,
        }
    }

    /// Returns the number of messages that were sent.
    pub(super) fn sent(&self) -> usize {
        self.sent
    }

    /// Whether everything is answered and printed.
    pub(super) fn is_done(&self) -> bool {
        self.answers.is_empty() && self.seen >= self.through
    }

    /// Adds a message that was sent.
    pub(super) fn add(&mut self, ticket: Ticket) {
        self.sent += 1;
        let number = ticket.number;
        self.push(async move { Ok(Answer::Decided(number, ticket.reply().await?)) });
    }

    /// Adds a question for the end of the log.
    pub(super) fn add_end(&mut self, end: impl Future<Output = Result<Slot, Error>> + 'static) {
        self.push(async move { end.await.map(Answer::End) });
    }

    /// Waits until all is answered, and returns the end of the log.
    pub(super) async fn end(mut self) -> Result<Slot, Failure> {
        while !self.answers.is_empty() {
            let event = self.next().await;
            self.take(event)?;
        }
        Ok(self.through)
    }

    fn push(&mut self, answer: impl Future<Output = Result<Answer, Error>> + 'static) {
        if self.is_done() {
            self.go_on();
        }
        self.answers.push_back(Box::pin(answer));
    }

    /// Notes that every line below this slot is printed.
    pub(super) fn on_seen(&mut self, next: Slot) {
        self.seen = next;
        if self.answers.is_empty() {
            self.go_on();
        }
    }

    /// Waits for the next event; for ever, if nothing is awaited. The future may be dropped at any
    /// time.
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

    pub(super) fn take(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Answered(answer) => self.on_answer(answer),
            Event::Diagnosed(diagnosis) => self.on_diagnosis(&diagnosis),
            Event::Tick if self.client.is_backlogged() => Ok(()),
            Event::Tick => {
                self.silent += TICK;
                self.on_silence()
            }
        }
    }

    fn on_answer(&mut self, answer: Result<Answer, Error>) -> Result<(), Failure> {
        let answer = answer.map_err(|error| unanswered::by_error(&self.client, &error))?;
        if let Some(over) = self.over {
            print_notice(&format!("{over}, after {:.1} s", self.silent.as_secs_f64()));
        }
        self.go_on();
        match answer {
            Answer::Decided(number, reply) => {
                let slot = super::accepted(&reply)?;
                self.through = self.through.max(slot.next());
                if self.verbose {
                    print_notice(&format!("#{number} decided in slot {slot}"));
                }
            }
            Answer::End(end) => self.through = self.through.max(end),
        }
        Ok(())
    }

    fn go_on(&mut self) {
        self.over = None;
        self.diagnosis = None;
        self.silent = Duration::ZERO;
        self.since = SystemTime::now();
        self.tick.reset();
    }

    fn is_timed_out(&self) -> bool {
        self.silent >= self.wait && !self.follows
    }

    fn on_silence(&mut self) -> Result<(), Failure> {
        let is_news = self.silent >= QUIET && self.over.is_none();
        match self.client.refusal() {
            Some(refusal) if refusal.is_final || self.is_timed_out() => {
                return Err(unanswered::refused(&refusal, &self.what("messages ")));
            }
            Some(Refused { cause, .. }) if is_news => {
                let (cause, at) = (harmless(cause.as_bytes()), clock(self.since));
                self.report("an answer", &format!("{cause}; since {at} {}", self.what("")));
            }
            None if (is_news || self.is_timed_out()) && self.diagnosis.is_none() => {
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
            return Err(unanswered::by_diagnosis(diagnosis, &self.what("messages ")));
        }
        let (at, what) = (clock(self.since), self.what(""));
        if diagnosis.has_majority() {
            self.report(
                "an answer",
                &format!("waiting since {at}: {what}. {}", diagnosis.advice()),
            );
        } else {
            self.report("a quorum again", &format!("no quorum since {at}: {what}"));
        }
        Ok(())
    }

    /// Reports a silence. `over` is the text for its end.
    fn report(&mut self, over: &'static str, line: &str) {
        let paused = if self.is_reading_paused { "; reading has paused" } else { "" };
        self.over = Some(over);
        print_notice(&format!("{line}{paused}"));
    }

    /// Describes what is missing.
    fn what(&self, messages: &str) -> String {
        let in_hand = usize::from(self.is_reading_paused);
        match (self.answers.len() + in_hand, self.sent + in_hand) {
            (0, _) => format!("the log is printed up to slot {} of {}", self.seen, self.through),
            (_, 0) => "the log may have more lines".to_owned(),
            (open, sent) => format!("{open} of {sent} {messages}undecided"),
        }
    }
}
