//! The queue of planned events, ordered by time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

pub(crate) struct Queue<E> {
    order: u64,
    planned: BinaryHeap<Reverse<Planned<E>>>,
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue { order: 0, planned: BinaryHeap::new() }
    }
}

impl<E> Queue<E> {
    /// Plans an event at the given time, after all earlier plans for the same time.
    pub(crate) fn push(&mut self, at: u64, event: E) {
        self.order += 1;
        self.planned.push(Reverse(Planned { at, order: self.order, event }));
    }

    /// Removes and returns the first event, if it is planned for `now` or earlier.
    pub(crate) fn pop_due(&mut self, now: u64) -> Option<E> {
        let Reverse(first) = self.planned.peek()?;
        if first.at > now {
            return None;
        }
        self.pop().map(|(_, event)| event)
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, E)> {
        self.planned.pop().map(|Reverse(planned)| (planned.at, planned.event))
    }
}

/// A planned event. Events of the same time happen in the order in which they were planned.
struct Planned<E> {
    at: u64,
    order: u64,
    event: E,
}

impl<E> PartialEq for Planned<E> {
    fn eq(&self, other: &Planned<E>) -> bool {
        self.order == other.order
    }
}

impl<E> Eq for Planned<E> {}

impl<E> PartialOrd for Planned<E> {
    fn partial_cmp(&self, other: &Planned<E>) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for Planned<E> {
    fn cmp(&self, other: &Planned<E>) -> Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}
