//! `bench --progress`: the rate and latency of each interval of a run.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cli::apps::load;
use crate::cli::common::exit::Failure;
use crate::cli::write_line;
use crate::tools::load::Tally;

/// Counts each reply in the interval in which it arrives, however late that interval is printed.
pub(super) struct Progress {
    started: Instant,
    started_on_clock: SystemTime,
    warm_up: Duration,
    measure: Duration,
    interval: Duration,
    /// The intervals that have replies and are not printed yet, by index.
    pending: Mutex<BTreeMap<u128, Tally>>,
}

impl Progress {
    /// Starts the warm-up. `interval` must not be zero.
    pub(super) fn start(warm_up: Duration, measure: Duration, interval: Duration) -> Progress {
        Progress {
            started: Instant::now(),
            started_on_clock: SystemTime::now(),
            warm_up,
            measure,
            interval,
            pending: Mutex::default(),
        }
    }

    /// Records a reply that has just arrived.
    pub(super) fn acknowledge(&self, latency: Duration) {
        // The time is read under the lock, so that the reply's interval is not printed yet.
        let mut pending = self.pending();
        let measured = self.started.elapsed().checked_sub(self.warm_up);
        if let Some(measured) = measured.filter(|measured| *measured < self.measure) {
            let index = measured.as_nanos() / self.interval.as_nanos();
            pending.entry(index).or_insert_with(Tally::new).acknowledge(latency);
        }
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<u128, Tally>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints a line at the end of each interval, including those without a reply.
    pub(super) async fn print(&self, json: bool) -> Result<(), Failure> {
        let mut begin = Duration::ZERO;
        while begin < self.measure {
            // The last interval may be shorter.
            let end = begin.saturating_add(self.interval).min(self.measure);
            let since_start = self.warm_up.saturating_add(end);
            sleep(since_start.saturating_sub(self.started.elapsed())).await;
            let index = begin.as_nanos() / self.interval.as_nanos();
            let tally = self.pending().remove(&index).unwrap_or_else(Tally::new);
            // Dividing nanoseconds avoids results such as 1.1400000000000001.
            let second = end.as_nanos() as f64 / 1e9;
            let rate = tally.acknowledged as f64 * 1e9 / (end - begin).as_nanos() as f64;
            write_line(&if json {
                let mut object = json!({
                    "second": number(second),
                    "timestamp": timestamp(self.started_on_clock + since_start),
                    "rate": number(rate),
                });
                // A latency of 0 would make an outage look fast in a plot.
                for (name, us) in tally.latencies_us() {
                    object[format!("{name}_us")] = json!((tally.acknowledged > 0).then_some(us));
                }
                object.to_string()
            } else {
                format!("second {second}: {rate:.0}/s; {}", load::latency(&tally))
            })?;
            begin = end;
        }
        Ok(())
    }
}

/// Formats a time like the timestamps in a node's log.
pub(super) fn timestamp(time: SystemTime) -> String {
    humantime::format_rfc3339_micros(time).to_string()
}

/// Returns a JSON number, which is an integer if it has no fraction.
fn number(value: f64) -> Value {
    if value.fract() == 0.0 { json!(value as u64) } else { json!(value) }
}
