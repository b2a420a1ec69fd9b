//! A load generator: clients that send requests and measure latency.
//!
//! A client sends chat messages, or takes and releases its own lock. Each client sends the next
//! request when a reply has arrived (a closed loop), and stops after a timeout. The load ends after
//! a total number of messages, or after a time. Latency runs from the call of the client library to
//! the reply, and includes reconnections and leader changes.
//!
//! [`storm`] sends a steady, light load for demonstrations and tests. It measures no rate, never
//! gives up, and records each acknowledgement for a later comparison with the stores.

pub mod storm;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use crate::client::{self, Client, Refused};
use crate::services::all::Refusal;
use crate::services::chat::Message;
use crate::services::lock::{Ask, Mode, Said, ServiceMessage};

/// The parameters of a load test.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of clients.
    clients: usize,
    /// Number of requests that each client has in flight.
    depth: usize,
    /// Sender name in the chat messages.
    name: Bytes,
    /// Kind of request.
    work: Work,
    /// Stop condition.
    amount: Amount,
}

/// The request that a client repeats.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Work {
    /// Send a chat message with this number of bytes.
    Chat(usize),
    /// Take and release the client's own lock. The pair counts as one request.
    Lock,
}

/// The stop condition of a load test.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Amount {
    /// Stop after a total number of messages from all clients.
    Messages {
        /// Number of messages.
        count: u64,
        /// Time that a reply may take before its client gives up.
        timeout: Duration,
    },
    /// Stop after a fixed time.
    Time {
        /// Initial time that is not measured.
        warm_up: Duration,
        /// Measured time after the warm-up.
        measure: Duration,
    },
}

/// The measurements of one client, or of all together.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Tally {
    /// Number of messages that were passed to the client library.
    pub sent: u64,
    /// Number of messages with a reply in the measured time.
    pub acknowledged: u64,
    /// Number of messages that were sent more than once.
    pub retried: u64,
    /// Time from the first message to the last reply.
    pub took: Duration,
    /// The reason why a member refused a client, if a client got no reply.
    pub refusal: Option<Refused>,
    latency_us: Histogram<u64>,
}

/// The reason why a load failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request of this client can never succeed. [`Client::refusal`] may name the cause.
    #[error("{1}")]
    Request(Client, client::Error),
    /// The chat room refuses the messages, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The task of a client panicked.
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

/// The highest latency that is measured: a minute.
const LATENCY_MAX_US: u64 = 60_000_000;

/// The quantiles that are reported, with their names.
const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

impl Load {
    /// Creates a load test with this number of clients, which all send under `name`.
    #[must_use]
    pub fn new(clients: usize, name: impl Into<Bytes>, work: Work, amount: Amount) -> Load {
        Load { clients, depth: 1, name: name.into(), work, amount }
    }

    /// Lets each client have this number of chat messages in flight.
    pub(crate) fn with_depth(self, depth: usize) -> Load {
        Load { depth, ..self }
    }

    /// Runs the load with clients that `open` creates, and calls `on_reply` for each reply. The
    /// clients stop if the future is dropped.
    ///
    /// # Errors
    ///
    /// If a message cannot be sent, or a client panicked. A timeout is not an error: the result
    /// then has fewer acknowledgements than messages.
    pub async fn run(
        self,
        open: impl Fn() -> Client,
        on_reply: impl Fn() + Clone + Send + 'static,
    ) -> Result<Tally, Error> {
        let started = Arc::new(AtomicU64::new(0));
        let begun = Instant::now();
        let mut loops = JoinSet::new();
        for index in 0..self.clients {
            let (load, started) = (self.clone(), Arc::clone(&started));
            loops.spawn(
                ClientLoop { client: open(), index, load, started, begun }.run(on_reply.clone()),
            );
        }
        let (mut all, mut clients) = (Tally::new(), Vec::new());
        while let Some(ended) = loops.join_next().await {
            let (one, client) = ended??;
            all.add(&one);
            clients.push(client);
        }
        all.took = begun.elapsed();
        join_all(clients.iter().map(Client::leave)).await;
        Ok(all)
    }
}

/// The request loop of one client.
struct ClientLoop {
    client: Client,
    /// The index of the client, which is also the name of its lock.
    index: usize,
    load: Load,
    /// Number of messages that all clients together have started to send.
    started: Arc<AtomicU64>,
    begun: Instant,
}

impl ClientLoop {
    async fn run(self, on_reply: impl Fn()) -> Result<(Tally, Client), Error> {
        let mut tally = Tally::new();
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < self.load.depth
                && let Some((number, limit)) = self.next_message()
            {
                tally.sent += 1;
                let (asked, answer) =
                    (Instant::now(), timeout(limit, self.ask(number, tally.sent)));
                in_flight.push(async move { (asked, answer.await.unwrap_or(Ok(None))) });
            }
            let Some((asked, answer)) = in_flight.next().await else { break };
            // A client stops after a timeout or an unexpected reply.
            let Some(()) = answer? else {
                tally.refusal = self.client.refusal();
                break;
            };
            if self.counts(asked) {
                tally.acknowledge(asked.elapsed());
            }
            on_reply();
        }
        drop(in_flight);
        tally.retried = self.client.status().borrow().retried;
        Ok((tally, self.client))
    }

    /// Returns the next message's number and reply timeout; `None` when the load has ended.
    fn next_message(&self) -> Option<(u64, Duration)> {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        match self.load.amount {
            Amount::Messages { count, timeout } => (number < count).then_some((number, timeout)),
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
    async fn ask(&self, number: u64, sequence: u64) -> Result<Option<()>, Error> {
        let failed = |error| Error::Request(self.client.clone(), error);
        let Work::Chat(size) = self.load.work else {
            return self.lock_and_unlock().await.map_err(failed);
        };
        let ticket =
            self.client.submit(self.message(number, sequence, size)).await.map_err(failed)?;
        let reply = ticket.reply().await.map_err(failed)?;
        let refusal = reply.body.as_deref().and_then(Refusal::of_reply);
        refusal.map_or(Ok(Some(())), |why| Err(Error::Refused(why.to_string())))
    }

    async fn lock_and_unlock(&self) -> Result<Option<()>, client::Error> {
        let (name, label) = (Bytes::from(self.index.to_string()), self.load.name.clone());
        let lock = Ask::Lock { names: vec![name.clone()], label, mode: Mode::Now };
        let Some(Said::Granted { tokens }) = self.call(&lock).await? else { return Ok(None) };
        let token = tokens.first().map(|(_, token)| *token);
        let unlock = Ask::Unlock { name, token, session: None };
        Ok((self.call(&unlock).await? == Some(Said::Unlocked)).then_some(()))
    }

    async fn call(&self, ask: &Ask) -> Result<Option<Said>, client::Error> {
        let reply = self.client.submit(ask.encode()).await?.reply().await?;
        Ok(reply.body.and_then(|body| Said::decode(&body)))
    }

    /// Builds a message of `size` bytes. The text begins with `number`, which reveals duplicates in
    /// the log. The client's index and `sequence` follow, and reveal reordering. A small `size`
    /// truncates the text.
    fn message(&self, number: u64, sequence: u64, size: usize) -> Bytes {
        let mut text = format!("{number} client {} seq {sequence} ", self.index).into_bytes();
        text.resize(size, b'x');
        Message { sender: self.load.name.clone(), text: Bytes::from(text) }.encode()
    }
}

impl Tally {
    pub(crate) fn new() -> Tally {
        let latency_us = Histogram::new_with_max(LATENCY_MAX_US, 3).expect("valid bounds");
        Tally {
            sent: 0,
            acknowledged: 0,
            retried: 0,
            took: Duration::ZERO,
            refusal: None,
            latency_us,
        }
    }

    /// Records a reply with its latency.
    pub(crate) fn acknowledge(&mut self, latency: Duration) {
        self.acknowledged += 1;
        self.latency_us.saturating_record(latency.as_micros() as u64);
    }

    fn add(&mut self, other: &Tally) {
        self.sent += other.sent;
        self.acknowledged += other.acknowledged;
        self.retried += other.retried;
        self.refusal = self.refusal.take().or_else(|| other.refusal.clone());
        self.latency_us.add(&other.latency_us).expect("all have the same bounds");
    }

    /// Returns the percentiles and the maximum of the latency in microseconds, with their names.
    #[must_use]
    pub fn latencies_us(&self) -> [(&'static str, u64); 5] {
        QUANTILES.map(|(name, quantile)| (name, self.latency_us.value_at_quantile(quantile)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if `add` forgets a count, or the latencies of a client.
    #[test]
    fn tallies_add_up() {
        let mut all = Tally::new();
        for part in [1..=500, 501..=1000] {
            let mut one = Tally { sent: 501, retried: 3, ..Tally::new() };
            part.for_each(|us| one.acknowledge(Duration::from_micros(us)));
            all.add(&one);
        }
        assert_eq!((all.sent, all.acknowledged, all.retried), (1002, 1000, 6));
        assert_eq!(all.latencies_us().map(|(_, us)| us), [500, 900, 990, 999, 1000]);
    }
}
