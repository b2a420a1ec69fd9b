//! The window of a transfer: which byte ranges of a stream are requested, and how many at a time.
//!
//! The window holds as many chunks as the link has recently delivered in 1.5 round trips and one
//! heartbeat interval, and one more. A fast link is therefore kept full, while other messages wait
//! little behind the chunks. A link that needs longer than that for one chunk carries one at a
//! time.
//!
//! Links deliver in order, so an answer shows that all earlier requests without an answer were
//! lost. Only those are repeated. Chunks that arrive behind a gap wait here until the gap is
//! filled.
//!
//! Invariant: the requested and the waiting chunks together are at most [`CHUNKS_MAX`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

/// The maximum size of a window. With chunks of 256 KiB, this is 60 MB/s at a round trip of 80 ms,
/// and leaves room for other messages in the source's send queue of 8 MiB.
pub(super) const CHUNKS_MAX: u64 = 20;

/// The requests in flight to one source, and the measurements of the link to it.
#[derive(Clone, Debug)]
pub(super) struct Window {
    chunk_bytes: u64,
    heartbeat_ticks: u64,
    /// The number of requests that may be in flight.
    size: u64,
    /// The shortest time that any answer has taken, in ticks.
    round_trip: u64,
    /// The number of chunks that have arrived.
    answers: u64,
    /// The requests without an answer, in the order of sending.
    in_flight: VecDeque<Request>,
    lost: VecDeque<Range<u64>>,
    /// The chunks that the caller has not taken yet, by offset.
    arrived: BTreeMap<u64, Bytes>,
    /// The end of the highest requested range.
    requested: u64,
}

#[derive(Clone, Debug)]
struct Request {
    range: Range<u64>,
    sent_at: u64,
    /// The value of [`Window::answers`] at the time of the request.
    answers: u64,
}

impl Window {
    /// Creates a window of one chunk, for a link whose empty round trip took this many ticks.
    pub(super) fn new(chunk_bytes: u64, heartbeat_ticks: u64, round_trip: u64) -> Window {
        Window {
            chunk_bytes,
            heartbeat_ticks,
            size: 1,
            round_trip,
            answers: 0,
            in_flight: VecDeque::new(),
            lost: VecDeque::new(),
            arrived: BTreeMap::new(),
            requested: 0,
        }
    }

    /// Whether a request waits for its answer.
    pub(super) fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether all requested ranges have arrived and were taken.
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.lost.is_empty() && self.arrived.is_empty()
    }

    /// Returns the range to request next, if there is room. `missing` is the rest of the stream.
    pub(super) fn next_range(&self, missing: Range<u64>) -> Option<Range<u64>> {
        if self.in_flight.len() as u64 >= self.size {
            return None;
        }
        // Lost ranges come first, and need no room: the chunks that fill the window wait for them.
        if let Some(lost) = self.lost.front() {
            return Some(lost.clone());
        }
        // Chunks behind a gap are no longer in flight, and would pile up in memory.
        if (self.in_flight.len() + self.arrived.len()) as u64 >= CHUNKS_MAX {
            return None;
        }
        // An empty window may have served the other stream, whose offsets do not count here.
        let start = if self.is_empty() { missing.start } else { self.requested };
        let new = start..missing.end.min(start + self.chunk_bytes);
        (!new.is_empty()).then_some(new)
    }

    /// Records the request for the range that [`next_range`](Window::next_range) has returned.
    pub(super) fn on_request(&mut self, range: Range<u64>, now: u64) {
        // A repeated range lies below the highest requested one.
        if self.lost.pop_front().is_none() {
            self.requested = range.end;
        }
        self.in_flight.push_back(Request { range, sent_at: now, answers: self.answers });
    }

    /// Returns the length of the request in flight at this offset, if there is one.
    pub(super) fn expected(&self, offset: u64) -> Option<u64> {
        let request = self.in_flight.iter().find(|it| it.range.start == offset)?;
        Some(request.range.end - offset)
    }

    /// Stores an [expected](Window::expected) chunk, and adapts the size of the window.
    pub(super) fn on_chunk(&mut self, offset: u64, bytes: Bytes, now: u64) {
        while let Some(request) = self.in_flight.pop_front() {
            if request.range.start == offset {
                self.arrived.insert(offset, bytes);
                return self.resize(&request, now);
            }
            // This request was sent earlier, so its answer would have arrived earlier.
            self.lost.push_back(request.range);
        }
    }

    fn resize(&mut self, answered: &Request, now: u64) {
        self.answers += 1;
        let delivered = self.answers - answered.answers;
        let took = now - answered.sent_at;
        self.round_trip = self.round_trip.min(took);
        let horizon = self.round_trip * 3 / 2 + self.heartbeat_ticks;
        let fitting = 1 + delivered * horizon / took.max(1);
        // One fast answer proves little, so the window at most doubles in a round trip.
        self.size = fitting.min(self.size + 1).min(CHUNKS_MAX);
    }

    /// Records that all requests in flight were lost, as when a connection breaks.
    pub(super) fn on_all_lost(&mut self) {
        self.lost.extend(self.in_flight.drain(..).map(|request| request.range));
        self.size = 1;
    }

    /// Removes and returns the chunk at this offset, if it has arrived.
    pub(super) fn take(&mut self, offset: u64) -> Option<Bytes> {
        self.arrived.remove(&offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends all requests that the window allows, and returns their offsets.
    fn fill(window: &mut Window, position: u64, now: u64) -> Vec<u64> {
        let request = || {
            let range = window.next_range(position..u64::MAX)?;
            window.on_request(range.clone(), now);
            Some(range.start)
        };
        std::iter::from_fn(request).collect()
    }

    /// Fetches 500 chunks over a link that needs `chunk_ticks` for each. Returns the share of the
    /// time in which the link was busy, and the longest wait of a chunk in the link's queue.
    fn run(chunk_ticks: u64, round_trip: u64) -> (f64, u64) {
        let mut window = Window::new(1, 50, round_trip);
        let (mut now, mut idle_at, mut longest) = (0, 0_u64, 0);
        let mut arrivals = VecDeque::new();
        for position in 0..500 {
            for _ in fill(&mut window, position, now) {
                longest = longest.max(idle_at.saturating_sub(now));
                idle_at = idle_at.max(now) + chunk_ticks;
                arrivals.push_back(idle_at + round_trip);
            }
            now = arrivals.pop_front().expect("a request is in flight");
            window.on_chunk(position, Bytes::new(), now);
            window.take(position).expect("it has arrived");
        }
        ((500 * chunk_ticks) as f64 / now as f64, longest)
    }

    /// Fails if the window does not grow on a long link, or if it grows on a slow one.
    #[test]
    fn the_window_fills_the_link_but_not_its_queue() {
        for (chunk_ticks, round_trip) in [(1, 0), (6, 80), (26, 80), (26, 200), (60, 10)] {
            let (busy, longest) = run(chunk_ticks, round_trip);
            assert!(busy > 0.85, "{chunk_ticks}, {round_trip}: {busy}");
            assert!(longest <= 50 + round_trip / 2 + chunk_ticks, "{chunk_ticks}: {longest}");
        }
        assert_eq!(run(2100, 200).1, 0);
    }

    /// Fails if a chunk that has arrived is requested again, or if chunks pile up behind a gap.
    #[test]
    fn only_a_lost_chunk_is_repeated_and_few_wait_behind_it() {
        let mut window = Window { size: 2, ..Window::new(1, 50, 0) };
        let mut requested = Vec::new();
        for _ in 0..100 {
            for offset in fill(&mut window, 0, 0).into_iter().filter(|offset| *offset > 0) {
                requested.push(offset);
                window.on_chunk(offset, Bytes::new(), 0);
            }
        }
        assert_eq!(requested, (1..CHUNKS_MAX).collect::<Vec<_>>());
        window.on_all_lost();
        assert_eq!(fill(&mut window, 0, 0), [0]);
    }
}
