//! A closed-loop load generator, the same for all systems.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Outcome;
use super::servers::Usage;

/// A client with a connection, which performs one write at a time.
pub(crate) trait Session: Send + 'static {
    /// Overwrites `key` and returns when the cluster has acknowledged the write. A system without
    /// keys appends the value instead.
    fn write(&mut self, key: &str, value: Vec<u8>) -> impl Future<Output = Outcome<()>> + Send;
}

/// A client that can also read.
pub(crate) trait Reader: Session {
    /// Returns the value of `key`.
    fn read(&mut self, key: &str) -> impl Future<Output = Outcome<Bytes>> + Send;
}

/// The size of the value that a read fetches.
const READ_BYTES: usize = 256;

/// A session that reads in place of each write, and fails if it gets a wrong value.
pub(crate) struct Reading<R> {
    reader: R,
    expected: Vec<u8>,
}

impl<R: Reader> Reading<R> {
    /// Stores the value that this client will read.
    pub(crate) async fn prepare(mut reader: R, client: usize) -> Outcome<Reading<R>> {
        let expected = value(client, 0, READ_BYTES);
        reader.write(&key(client), expected.clone()).await?;
        Ok(Reading { reader, expected })
    }
}

impl<R: Reader> Session for Reading<R> {
    async fn write(&mut self, key: &str, _value: Vec<u8>) -> Outcome<()> {
        let value = self.reader.read(key).await?;
        if value != self.expected {
            return Err(format!("{key} has the wrong value: {value:?}").into());
        }
        Ok(())
    }
}

/// The clients of a load, and their requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    /// The size of each write; `None` for reads.
    pub(crate) bytes: Option<usize>,
    pub(crate) clients: usize,
}

/// How long a load runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// The initial time that is not measured.
    pub(crate) warm_up: Duration,
    /// The measured time.
    pub(crate) measure: Duration,
}

/// The result of a load.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    /// The latency in microseconds of each write that was acknowledged in the measured time.
    pub(crate) latency_us: Histogram<u64>,
    /// The resources that servers and clients used in the measured time.
    pub(crate) usage: Usage,
}

const LATENCY_MAX_US: u64 = 60_000_000;

/// How long the end of a load waits for the answer to a client's last request.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the loop with these sessions against servers with these process ids.
pub(crate) async fn run<S: Session>(
    sessions: Vec<S>,
    bytes: usize,
    plan: Plan,
    servers: &[u32],
) -> Outcome<Measured> {
    let (counts, ends) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let mut loops = JoinSet::new();
    for (index, mut session) in sessions.into_iter().enumerate() {
        let (counts, ends) = (Arc::clone(&counts), Arc::clone(&ends));
        loops.spawn(async move {
            // A histogram for each client would fill the caches that the servers share.
            let mut latency = Vec::new();
            let key = key(index);
            for number in 0_u64.. {
                if ends.load(Ordering::Relaxed) {
                    break;
                }
                let began = Instant::now();
                session.write(&key, value(index, number, bytes)).await?;
                // A write that began in the warm-up counts too, or slow systems would lose more.
                if counts.load(Ordering::Relaxed) && !ends.load(Ordering::Relaxed) {
                    latency.push(began.elapsed().as_micros() as u32);
                }
            }
            Outcome::Ok(latency)
        });
    }
    tokio::time::sleep(plan.warm_up).await;
    let before = Usage::now(servers);
    counts.store(true, Ordering::Relaxed);
    tokio::time::sleep(plan.measure).await;
    ends.store(true, Ordering::Relaxed);
    let usage = Usage::now(servers).since(before);
    let mut latency_us = Histogram::<u64>::new_with_max(LATENCY_MAX_US, 3)?;
    let unanswered = |_| "a request was never answered";
    while let Some(ended) =
        timeout(LAST_ANSWER_TIMEOUT, loops.join_next()).await.map_err(unanswered)?
    {
        for latency in ended?? {
            latency_us.saturating_record(u64::from(latency));
        }
    }
    Ok(Measured { latency_us, usage })
}

/// The key that a client uses in every case and round. Fresh keys would exceed Indelible's limit of
/// 4 MiB for all values together.
pub(crate) fn key(client: usize) -> String {
    format!("bench/{client}")
}

/// A value that differs from all others of this load.
pub(crate) fn value(client: usize, number: u64, bytes: usize) -> Vec<u8> {
    let mut value = format!("{client} {number} ").into_bytes();
    value.resize(bytes, b'x');
    value
}
