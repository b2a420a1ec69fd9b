//! Slows a transfer down while its source serves clients.
//!
//! Each chunk reports the source's [`Load`]. For each operation of a client, one later request must
//! wait for credit. An idle or nearly idle source is therefore not paced at all, and a busy one
//! sends at the rate of the credit. That rate includes twice the rate at which clients write, so
//! that the receiver gains on them however fast they are.

use serde::{Deserialize, Serialize};

use super::window::CHUNKS_MAX;

/// The ticks in which a paced transfer earns one chunk, unless heartbeats are more frequent.
const CHUNK_TICKS: u64 = 10;

/// The work that a node has done for clients since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// The number of commands and reads.
    pub(super) operations: u64,
    /// The size of the commands, in bytes.
    pub(super) bytes: u64,
}

/// A token bucket for the requests to one source.
#[derive(Clone, Debug)]
pub(super) struct Pacer {
    chunk_bytes: u64,
    chunk_ticks: u64,
    /// The last load that the source has reported.
    load: Option<Load>,
    /// The number of coming requests that need credit.
    paced: u64,
    /// The credit in bytes, as of the tick `credited_at`.
    credit: u64,
    credited_at: u64,
}

impl Pacer {
    pub(super) fn new(chunk_bytes: u64, heartbeat_ticks: u64, now: u64) -> Pacer {
        let chunk_ticks = heartbeat_ticks.clamp(1, CHUNK_TICKS);
        Pacer { chunk_bytes, chunk_ticks, load: None, paced: 0, credit: 0, credited_at: now }
    }

    /// Records the load that came with a chunk.
    pub(super) fn on_load(&mut self, load: Load) {
        // The first report counts the work before the transfer, which is no reason to pace it.
        let before = self.load.replace(load).unwrap_or(load);
        // The counts begin anew when the source restarts.
        let operations = load.operations.saturating_sub(before.operations);
        self.paced = self.paced.saturating_add(operations).min(CHUNKS_MAX);
        self.earn(load.bytes.saturating_sub(before.bytes).saturating_mul(2));
    }

    /// Returns whether a request may be sent now, and counts the request if so.
    pub(super) fn admit(&mut self, now: u64) -> bool {
        let chunks = (now - self.credited_at) / self.chunk_ticks;
        // The rest of the division stays for the next call, so that frequent calls lose no credit.
        self.credited_at += chunks * self.chunk_ticks;
        self.earn(chunks.saturating_mul(self.chunk_bytes));
        if self.paced > 0 {
            let Some(rest) = self.credit.checked_sub(self.chunk_bytes) else { return false };
            self.credit = rest;
            self.paced -= 1;
        }
        true
    }

    fn earn(&mut self, bytes: u64) {
        // Unlimited credit from a quiet time would leave a later busy time unpaced.
        self.credit = self.credit.saturating_add(bytes).min(CHUNKS_MAX * self.chunk_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of chunks of 1,000 bytes in 1,000 ticks, at most 10 in each tick.
    fn chunks(load_at: impl Fn(u64) -> (u64, u64)) -> usize {
        let mut pacer = Pacer::new(1000, 50, 0);
        let admit = |now: &u64| {
            let (operations, bytes) = load_at(*now);
            let is_admitted = pacer.admit(*now);
            if is_admitted {
                pacer.on_load(Load { operations, bytes });
            }
            is_admitted
        };
        (0..10_000).map(|step| step / 10).filter(admit).count()
    }

    /// Fails if an idle source is paced, if a busy one is not, or if writers can outrun a transfer.
    #[test]
    fn only_a_busy_source_is_paced_and_never_below_its_writers() {
        assert_eq!(chunks(|_| (7, 7)), 10_000);
        assert_eq!(chunks(|now| (now / 20, now)), 10_000);
        assert!((100..=120).contains(&chunks(|now| (now * 30, 0))));
        assert!((2000..=2120).contains(&chunks(|now| (now * 30, now * 1000))));
    }
}
