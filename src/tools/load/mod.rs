//! A load generator: clients that send requests and measure latency.
//!
//! A client sends chat messages, or takes and releases its own lock. Each client sends the next
//! request when a reply has arrived (a closed loop), and stops after a timeout. The load ends after
//! a total number of messages, or after a time. Latency runs from the call of the client library to
//! the reply, and includes reconnections and leader changes.
//!
//! A closed loop sends nothing during an outage, so its percentiles hide one. With a fixed rate,
//! each request is due at a certain time, and its latency runs from then, even if it is sent later.
//!
//! [`storm`] sends a steady, light load for demonstrations and tests. It measures no rate, never
//! gives up, and records each acknowledgement for a later comparison with the stores.

pub(crate) mod history;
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
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{self, Client, Refused, Reply};
use crate::services::all::Refusal;
use crate::services::chat::Message;
use crate::services::lock::{Ask, Mode, Said, ServiceMessage};
use crate::wire::frame::BODY_BYTES_MAX;
use history::{History, Placement};

/// The parameters of a load test.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of clients.
    clients: usize,
    /// Number of requests that each client has in flight.
    depth: usize,
    /// Requests per second of all clients together; `None` for a closed loop.
    rate: Option<u64>,
    /// Sender name in the chat messages.
    name: Bytes,
    /// Kind of request.
    work: Work,
    /// Stop condition.
    amount: Amount,
    /// Stops the clients early. Requests in flight are then not counted.
    interruption: CancellationToken,
    /// Receives each acknowledged chat message.
    history: Option<Arc<History>>,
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
    /// Stop after a fixed time, and then wait a little for the remaining replies.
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
    /// Number of requests that a timed load has given up. The latencies include their waits.
    pub(crate) unanswered: u64,
    /// The longest wait of these requests.
    pub(crate) unanswered_wait: Duration,
    /// The time at which the last of these requests was due, since the start of the load.
    last_unanswered: Option<Duration>,
    /// The time of the last reply, since the start of the load.
    last_reply: Duration,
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
    /// The message size exceeds the limit of any request.
    #[error("a message of {0} bytes is too long: the limit is {BODY_BYTES_MAX} bytes")]
    TooLong(usize),
    /// The number of clients exceeds the limit.
    #[error("cannot run {0} clients: the limit is {CLIENTS_MAX}")]
    TooManyClients(usize),
    /// A different session holds or reserves this lock of a client.
    #[error("lock {0} is in use by a different client")]
    LockBusy(String),
    /// The lock service has neither granted nor released a client's lock.
    #[error("unexpected response for lock {name}: {reply}")]
    UnexpectedReply {
        /// The name of the lock.
        name: String,
        /// A description of the reply.
        reply: String,
    },
    /// The task of a client panicked.
    #[error(transparent)]
    Panicked(#[from] JoinError),
}

/// The time for which a timed load waits for replies after its end. Requests are always in flight
/// at the end, and only this wait tells them from those that get no reply.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of clients. Each needs a local port for its connection to the leader.
const CLIENTS_MAX: usize = u16::MAX as usize;

/// The quantiles that are reported, with their names.
const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

impl Load {
    /// Creates a load test with this number of clients, which all send under `name`.
    #[must_use]
    pub fn new(clients: usize, name: impl Into<Bytes>, work: Work, amount: Amount) -> Load {
        let interruption = CancellationToken::new();
        let name = name.into();
        Load { clients, depth: 1, rate: None, name, work, amount, interruption, history: None }
    }

    /// Rejects a load that could exhaust the memory before it fails for a different reason.
    pub(crate) fn check(clients: usize, work: Work) -> Result<(), Error> {
        match work {
            // The client library checks this too, but only after the message has been allocated.
            Work::Chat(size) if size > BODY_BYTES_MAX => Err(Error::TooLong(size)),
            _ if clients > CLIENTS_MAX => Err(Error::TooManyClients(clients)),
            _ => Ok(()),
        }
    }

    /// Lets each client have this number of chat messages in flight.
    pub(crate) fn with_depth(self, depth: usize) -> Load {
        Load { depth, ..self }
    }

    /// Sets the requests per second of a timed load. The rate must not be 0.
    pub(crate) fn with_rate(self, rate: Option<u64>) -> Load {
        Load { rate, ..self }
    }

    /// Records each acknowledged chat message in this history.
    pub(crate) fn with_history(self, history: Option<Arc<History>>) -> Load {
        Load { history, ..self }
    }

    /// Makes the load return its result so far when this token is canceled.
    pub(crate) fn until(self, interruption: CancellationToken) -> Load {
        Load { interruption, ..self }
    }

    /// Runs the load with clients that `open` creates, and calls `on_reply` with the latency of
    /// each reply. The clients stop if the future is dropped.
    ///
    /// # Errors
    ///
    /// If a request cannot be sent or is rejected, or a client panicked. A timeout is not an error:
    /// the result then has fewer acknowledgements than messages.
    pub async fn run(
        self,
        open: impl Fn() -> Client,
        on_reply: impl Fn(Duration) + Clone + Send + 'static,
    ) -> Result<Tally, Error> {
        Load::check(self.clients, self.work)?;
        // The locks must differ from those of applications, and of any other load.
        let run_id = fastrand::u64(..);
        let started = Arc::new(AtomicU64::new(0));
        let begun = Instant::now();
        let mut loops = JoinSet::new();
        for index in 0..self.clients {
            let (load, started) = (self.clone(), Arc::clone(&started));
            let lock_name = format!("bench-{run_id:016x}-{index}");
            let client = ClientLoop { client: open(), index, lock_name, load, started, begun };
            loops.spawn(client.run(on_reply.clone()));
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
    index: usize,
    lock_name: String,
    load: Load,
    /// Number of messages that all clients together have started to send.
    started: Arc<AtomicU64>,
    begun: Instant,
}

/// A request that a client is about to send. Its times count from the start of the load.
#[derive(Clone, Copy)]
struct Planned {
    number: u64,
    due: Duration,
    deadline: Duration,
}

/// The way in which a request ends.
enum Outcome {
    Acknowledged,
    TimedOut,
}

impl ClientLoop {
    async fn run(self, on_reply: impl Fn(Duration)) -> Result<(Tally, Client), Error> {
        let mut tally = Tally::new();
        let mut in_flight = FuturesUnordered::new();
        let mut interrupted = Box::pin(self.load.interruption.clone().cancelled_owned());
        loop {
            while in_flight.len() < self.load.depth
                && let Some(request) = self.next_request(tally.sent)
            {
                tally.sent += 1;
                let outcome = self.send(request, tally.sent);
                in_flight.push(async move { (request, outcome.await) });
            }
            let next = tokio::select! {
                biased;
                next = in_flight.next() => next,
                () = &mut interrupted => None,
            };
            let Some((request, outcome)) = next else { break };
            match (outcome?, self.load.amount) {
                (Outcome::Acknowledged, amount) => {
                    let now = self.begun.elapsed();
                    let latency = now.saturating_sub(request.due);
                    tally.record_reply(amount, now, latency);
                    on_reply(latency);
                }
                // The loop goes on in order to count the other requests that were due.
                (Outcome::TimedOut, Amount::Time { .. }) => {
                    tally.refusal = self.client.refusal();
                    tally.record_unanswered(request);
                }
                (Outcome::TimedOut, Amount::Messages { .. }) => {
                    tally.refusal = self.client.refusal();
                    break;
                }
            }
        }
        drop(in_flight);
        tally.retried = self.client.status().borrow().retried;
        Ok((tally, self.client))
    }

    /// Returns the request that follows `sent` others of this client; `None` after the last one.
    fn next_request(&self, sent: u64) -> Option<Planned> {
        let (number, due) = match self.load.rate {
            None => (self.started.fetch_add(1, Ordering::Relaxed), self.begun.elapsed()),
            // The clients take turns.
            Some(rate) => {
                let number = sent * self.load.clients as u64 + self.index as u64;
                (number, Duration::from_secs_f64(number as f64 / rate as f64))
            }
        };
        let deadline = match self.load.amount {
            Amount::Messages { count, timeout } => {
                (number < count).then(|| due.saturating_add(timeout))
            }
            Amount::Time { warm_up, measure } => {
                let end = warm_up.saturating_add(measure);
                (due < end).then(|| end.saturating_add(DRAIN_TIMEOUT))
            }
        }?;
        Some(Planned { number, due, deadline })
    }

    /// Sends a request when it is due, and waits for the reply until its deadline.
    async fn send(&self, request: Planned, sequence: u64) -> Result<Outcome, Error> {
        if let Some(early) = request.due.checked_sub(self.begun.elapsed()) {
            sleep(early).await;
        }
        let Some(limit) = request.deadline.checked_sub(self.begun.elapsed()) else {
            return Ok(Outcome::TimedOut);
        };
        timeout(limit, self.ask(request.number, sequence)).await.unwrap_or(Ok(Outcome::TimedOut))
    }

    /// Sends one request and waits for the answer.
    async fn ask(&self, number: u64, sequence: u64) -> Result<Outcome, Error> {
        let Work::Chat(size) = self.load.work else {
            return self.lock_and_unlock().await.map(|()| Outcome::Acknowledged);
        };
        let Reply { slot, body } = self.submit(self.message(number, sequence, size)).await?;
        if let Some(why) = Refusal::of_reply(&body.unwrap_or_default()) {
            return Err(Error::Refused(why.to_string()));
        }
        if let Some(history) = &self.load.history {
            history.record(Placement { number, slot });
        }
        Ok(Outcome::Acknowledged)
    }

    async fn lock_and_unlock(&self) -> Result<(), Error> {
        let (name, label) = (Bytes::from(self.lock_name.clone()), self.load.name.clone());
        let lock = Ask::Lock { names: vec![name.clone()], label, mode: Mode::Now };
        let reply = self.call(lock.encode()).await?;
        let Some(Said::Granted { tokens }) = Said::decode(&reply) else {
            return Err(self.lock_error(&reply));
        };
        let token = tokens.first().map(|(_, token)| *token);
        let reply = self.call(Ask::Unlock { name, token, session: None }.encode()).await?;
        match Said::decode(&reply) {
            Some(Said::Unlocked) => Ok(()),
            _ => Err(self.lock_error(&reply)),
        }
    }

    fn lock_error(&self, reply: &[u8]) -> Error {
        let name = self.lock_name.clone();
        let reply = match (Said::decode(reply), Refusal::of_reply(reply)) {
            (Some(Said::Busy { .. }), _) => return Error::LockBusy(name),
            (Some(Said::NotOwner { .. }), _) => "the lock was revoked or has expired".to_owned(),
            (Some(other), _) => format!("{other:?}"),
            (None, Some(why)) => why.to_string(),
            (None, None) => "it cannot be decoded".to_owned(),
        };
        Error::UnexpectedReply { name, reply }
    }

    /// Sends a command, and returns the body of its reply.
    async fn call(&self, command: Bytes) -> Result<Bytes, Error> {
        Ok(self.submit(command).await?.body.unwrap_or_default())
    }

    async fn submit(&self, command: Bytes) -> Result<Reply, Error> {
        let failed = |error| Error::Request(self.client.clone(), error);
        let ticket = self.client.submit(command).await.map_err(failed)?;
        ticket.reply().await.map_err(failed)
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
        let latency_us = Histogram::new(3).expect("a valid precision");
        Tally {
            sent: 0,
            acknowledged: 0,
            unanswered: 0,
            unanswered_wait: Duration::ZERO,
            last_unanswered: None,
            last_reply: Duration::ZERO,
            retried: 0,
            took: Duration::ZERO,
            refusal: None,
            latency_us,
        }
    }

    /// Records a reply with its latency.
    pub(crate) fn acknowledge(&mut self, latency: Duration) {
        self.acknowledged += 1;
        self.record_latency(latency);
    }

    fn record_latency(&mut self, latency: Duration) {
        self.latency_us.record(latency.as_micros() as u64).expect("the histogram grows");
    }

    /// Records a reply that arrives at `now`, counted from the start of the load.
    fn record_reply(&mut self, amount: Amount, now: Duration, latency: Duration) {
        self.last_reply = now;
        match amount {
            Amount::Time { warm_up, .. } if now < warm_up => (),
            // A reply after the end would raise the rate, but its latency may show an outage.
            Amount::Time { warm_up, measure } if now - warm_up > measure => {
                self.record_latency(latency);
            }
            Amount::Time { .. } | Amount::Messages { .. } => self.acknowledge(latency),
        }
    }

    fn record_unanswered(&mut self, Planned { due, deadline, .. }: Planned) {
        self.unanswered += 1;
        self.unanswered_wait = self.unanswered_wait.max(deadline - due);
        self.last_unanswered = self.last_unanswered.max(Some(due));
        self.record_latency(deadline - due);
    }

    /// Whether no client got any reply after an unanswered request was due. An overloaded cluster
    /// also leaves requests unanswered, but keeps replying.
    pub(crate) fn ends_in_an_outage(&self) -> bool {
        self.last_unanswered.is_some_and(|due| due >= self.last_reply)
    }

    fn add(&mut self, other: &Tally) {
        self.sent += other.sent;
        self.acknowledged += other.acknowledged;
        self.unanswered += other.unanswered;
        self.unanswered_wait = self.unanswered_wait.max(other.unanswered_wait);
        self.last_unanswered = self.last_unanswered.max(other.last_unanswered);
        self.last_reply = self.last_reply.max(other.last_reply);
        self.retried += other.retried;
        self.refusal = self.refusal.take().or_else(|| other.refusal.clone());
        self.latency_us.add(&other.latency_us).expect("the histogram grows");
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

    /// Fails if a reply outside the measured time raises the rate, if a wait is left out of the
    /// latency, or if a cluster that still replies to another client counts as down.
    #[test]
    fn late_and_missing_replies_count_as_latency() {
        let us = Duration::from_micros;
        let amount = Amount::Time { warm_up: us(100), measure: us(1000) };
        let counts = |it: &Tally| (it.acknowledged, it.unanswered, it.latencies_us()[4].1);
        let (mut stuck, mut served, mut all) = (Tally::new(), Tally::new(), Tally::new());
        stuck.record_reply(amount, us(99), us(99));
        stuck.record_reply(amount, us(200), us(10));
        assert_eq!((counts(&stuck), stuck.ends_in_an_outage()), ((1, 0, 10), false));
        stuck.record_unanswered(Planned { number: 2, due: us(200), deadline: us(1700) });
        all.add(&stuck);
        assert_eq!((counts(&all), all.ends_in_an_outage()), ((1, 1, 1500), true));
        served.record_reply(amount, us(1101), us(900));
        assert_eq!(counts(&served), (0, 0, 900));
        all.add(&served);
        assert_eq!((all.unanswered_wait, all.ends_in_an_outage()), (us(1500), false));
    }
}
