//! Load for a cluster: clients that send requests, and what they measure.
//!
//! A client sends a chat message, or takes and releases a lock of its own. It sends the next
//! request when the reply to the last one has arrived (a closed loop), and gives up when a reply
//! takes too long. The load ends after a number of messages, which the clients share, or after a
//! time. Latency is what a user sees: the time from the call of the client library to the reply,
//! including lost connections and changes of the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::common::exit::{Failure, Status};
use super::common::unanswered;
use crate::client::{Client, Error, Refused};
use crate::services::chat::Message;
use crate::services::lock::{Ask, Mode, Said, ServiceMessage};

/// A load.
#[derive(Clone, Debug)]
pub(super) struct Load {
    /// Number of clients.
    pub(super) clients: usize,
    /// Name of the sender of their messages.
    pub(super) name: Bytes,
    /// Kind of request.
    pub(super) work: Work,
    /// End of the load.
    pub(super) amount: Amount,
}

/// The request that a client repeats.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// Send a chat message with this number of bytes.
    Say(usize),
    /// Take a lock of its own and release it. The pair counts as one request.
    Lock,
}

/// The end of a load.
#[derive(Clone, Copy, Debug)]
pub(super) enum Amount {
    /// After this number of messages from all clients together.
    Messages {
        /// Number of messages.
        count: u64,
        /// Time that a reply may take before its client gives up.
        patience: Duration,
    },
    /// After this time.
    Time {
        /// Time before, which does not count.
        warm_up: Duration,
        /// Time that counts.
        measure: Duration,
    },
}

/// The measurements of one client, or of all together.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    /// Number of messages that were passed to the client library.
    pub(super) sent: u64,
    /// Number of messages with a reply in the measured time.
    pub(super) acknowledged: u64,
    /// Number of messages that were sent more than once.
    pub(super) retried: u64,
    /// Time from the first message to the last reply.
    pub(super) took: Duration,
    /// Reason of a member that refuses a client, if a client got no answer.
    refusal: Option<Refused>,
    latency_us: Histogram<u64>,
}

/// The highest latency that is measured: a minute.
const LATENCY_MAX_US: u64 = 60_000_000;

/// The quantiles that are printed, with their names.
const QUANTILES: [(&str, f64); 4] = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999)];

/// Runs a load with clients that `open` creates. `bar` advances by one for each reply.
///
/// # Errors
///
/// If a message cannot be sent, or a client panicked.
pub(super) async fn run(
    load: &Load,
    bar: &ProgressBar,
    open: impl Fn() -> Client,
) -> Result<Tally, Failure> {
    let drawn = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let mut loops = JoinSet::new();
    for client in 0..load.clients {
        let name = Bytes::from(client.to_string());
        let (load, bar, drawn) = (load.clone(), bar.clone(), Arc::clone(&drawn));
        loops.spawn(Loop { client: open(), name, load, bar, drawn, begun }.run());
    }
    let (mut all, mut clients) = (Tally::new(), Vec::new());
    while let Some(ended) = loops.join_next().await {
        let (one, client) = ended.map_err(|error| Failure::new(Status::Internal, error))??;
        all.add(&one);
        clients.push(client);
    }
    all.took = begun.elapsed();
    join_all(clients.iter().map(Client::leave)).await;
    Ok(all)
}

/// One client.
struct Loop {
    client: Client,
    /// Name of its lock.
    name: Bytes,
    load: Load,
    bar: ProgressBar,
    /// Number of messages that all clients have begun.
    drawn: Arc<AtomicU64>,
    begun: Instant,
}

impl Loop {
    async fn run(self) -> Result<(Tally, Client), Failure> {
        let mut tally = Tally::new();
        while let Some((number, patience)) = self.draw() {
            let asked = Instant::now();
            tally.sent += 1;
            let answer = timeout(patience, self.ask(number)).await.unwrap_or(Ok(None));
            // A client without a reply sends nothing more.
            let Some(()) = answer.map_err(|error| unanswered::by_error(&self.client, &error))?
            else {
                tally.refusal = self.client.refusal();
                break;
            };
            if self.counts(asked) {
                tally.acknowledged += 1;
                tally.latency_us.saturating_record(asked.elapsed().as_micros() as u64);
            }
            self.bar.inc(1);
        }
        tally.retried = self.client.standing().borrow().retried;
        Ok((tally, self.client))
    }

    /// Returns the number of the next message, and the time that its reply may take; `None` at the
    /// end.
    fn draw(&self) -> Option<(u64, Duration)> {
        let number = self.drawn.fetch_add(1, Ordering::Relaxed);
        match self.load.amount {
            Amount::Messages { count, patience } => (number < count).then_some((number, patience)),
            Amount::Time { warm_up, measure } => {
                let left = (warm_up + measure).checked_sub(self.begun.elapsed())?;
                Some((number, left))
            }
        }
    }

    fn counts(&self, asked: Instant) -> bool {
        match self.load.amount {
            Amount::Messages { .. } => true,
            Amount::Time { warm_up, .. } => asked.duration_since(self.begun) >= warm_up,
        }
    }

    /// Sends one request and waits for the answer; `None` if the answer is not the expected one.
    async fn ask(&self, number: u64) -> Result<Option<()>, Error> {
        let Work::Say(size) = self.load.work else { return self.lock_and_unlock().await };
        self.client.submit(self.message(number, size)).await?.reply().await?;
        Ok(Some(()))
    }

    async fn lock_and_unlock(&self) -> Result<Option<()>, Error> {
        let (name, label) = (self.name.clone(), self.load.name.clone());
        let lock = Ask::Lock { names: vec![name.clone()], label, mode: Mode::Now };
        let Some(Said::Granted { tokens }) = self.said(&lock).await? else { return Ok(None) };
        let token = tokens.first().map(|(_, token)| *token);
        let unlock = Ask::Unlock { name, token, session: None };
        Ok((self.said(&unlock).await? == Some(Said::Unlocked)).then_some(()))
    }

    async fn said(&self, ask: &Ask) -> Result<Option<Said>, Error> {
        let reply = self.client.submit(ask.encode()).await?.reply().await?;
        Ok(reply.body.and_then(|body| Said::decode(&body)))
    }

    /// Returns a message with its number, so that a message which is decided twice shows in the
    /// log. A very small size has no room for the number.
    fn message(&self, number: u64, size: usize) -> Bytes {
        let mut text = format!("{number} ").into_bytes();
        text.resize(size, b'x');
        Message { sender: self.load.name.clone(), text: Bytes::from(text) }.encode()
    }
}

impl Tally {
    fn new() -> Tally {
        let latency_us = Histogram::new_with_max(LATENCY_MAX_US, 3).expect("sound bounds");
        Tally {
            sent: 0,
            acknowledged: 0,
            retried: 0,
            took: Duration::ZERO,
            refusal: None,
            latency_us,
        }
    }

    fn add(&mut self, other: &Tally) {
        self.sent += other.sent;
        self.acknowledged += other.acknowledged;
        self.retried += other.retried;
        self.refusal = self.refusal.take().or_else(|| other.refusal.clone());
        self.latency_us.add(&other.latency_us).expect("all have the same bounds");
    }

    /// Returns the failure of a load in which some messages got no answer.
    pub(super) fn unanswered(&self, what: &str) -> Failure {
        unanswered::by_client(self.refusal.as_ref(), what)
    }

    /// Returns the percentiles of the latency as text.
    pub(super) fn latency(&self) -> String {
        if self.latency_us.is_empty() {
            return "no latency was measured".to_owned();
        }
        let mut text = "latency in microseconds: ".to_owned();
        for (name, quantile) in QUANTILES {
            text += &format!("{name} {}, ", self.latency_us.value_at_quantile(quantile));
        }
        text + &format!("max {}", self.latency_us.max())
    }

    /// Adds the percentiles of the latency to a JSON object.
    pub(super) fn latency_into(&self, object: &mut Value) {
        for (name, quantile) in QUANTILES {
            object[format!("{name}_us")] = json!(self.latency_us.value_at_quantile(quantile));
        }
        object["max_us"] = json!(self.latency_us.max());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a percentile has the wrong label, or if `add` forgets a count.
    #[test]
    fn tallies_add_up_and_tell_their_percentiles() {
        let mut all = Tally::new();
        assert_eq!(all.latency(), "no latency was measured");
        for part in [1..=500, 501..=1000] {
            let mut one = Tally { sent: 501, acknowledged: 500, retried: 3, ..Tally::new() };
            part.for_each(|us| one.latency_us.saturating_record(us));
            all.add(&one);
        }
        assert_eq!((all.sent, all.acknowledged, all.retried), (1002, 1000, 6));
        let told = "latency in microseconds: p50 500, p90 900, p99 990, p99.9 999, max 1000";
        assert_eq!(all.latency(), told);
        let mut object = json!({ "clients": 2 });
        all.latency_into(&mut object);
        assert_eq!(
            object.to_string(),
            r#"{"clients":2,"max_us":1000,"p50_us":500,"p90_us":900,"p99.9_us":999,"p99_us":990}"#
        );
    }
}
