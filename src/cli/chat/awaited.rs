//! Everything that a piped `chat` waits for: answers to its messages, the end of the log, and the
//! lines up to there.
//!
//! Time is counted in ticks while this process runs. An hour for which the process was stopped does
//! not count, and neither does the time in which messages wait behind other data on a slow link.

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::ChatArgs;
use super::piped::print_notice;
use super::status_line::clock;
use crate::cli::common::exit::Failure;
use crate::cli::common::unanswered;
use crate::client::{Client, Error, Refused, Reply, Ticket};
use crate::paxos::Slot;
use crate::text::terminal::harmless;

/// Time without an answer after which `chat` reports it.
const QUIET: Duration = Duration::from_secs(2);

/// Length of a tick.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Awaited {
    client: Client,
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
    Tick,
}

impl Awaited {
    /// Returns a value that waits for nothing yet. The log is printed from this slot on.
    pub(super) fn new(client: Client, args: &ChatArgs, from: Slot) -> Awaited {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Awaited {
            client,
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
            _ = self.tick.tick() => Event::Tick,
        }
    }

    pub(super) fn take(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Answered(answer) => self.on_answer(answer),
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
        self.silent = Duration::ZERO;
        self.since = SystemTime::now();
        self.tick.reset();
    }

    fn on_silence(&mut self) -> Result<(), Failure> {
        let refusal = self.client.refusal();
        let is_final = refusal.as_ref().is_some_and(|refused| refused.is_final);
        if self.silent >= self.wait && !self.follows || is_final {
            return Err(unanswered::by_client(refusal.as_ref(), &self.what("messages ")));
        }
        if self.silent >= QUIET && self.over.is_none() {
            let at = clock(self.since);
            let paused = if self.is_reading_paused { "; reading has paused" } else { "" };
            let (over, line) = match refusal {
                Some(Refused { cause, .. }) => {
                    let cause = harmless(cause.as_bytes());
                    ("an answer", format!("{cause}; since {at} {}", self.what("")))
                }
                None => ("a quorum again", format!("no quorum since {at}: {}", self.what(""))),
            };
            self.over = Some(over);
            print_notice(&format!("{line}{paused}"));
        }
        Ok(())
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
