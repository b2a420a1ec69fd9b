//! The witness check: verifies a history in the order of the slots that its answers report.
//!
//! Each answered write reports its slot, and each read reports how many slots it saw. The history
//! thus contains the cluster's order, and no search is needed. That order must respect real time,
//! and a replay in that order must produce every answer. The check takes O(n log n) at any
//! concurrency. It also detects bugs that the search misses. Examples are a stale read whose value
//! later became correct again, or two swapped writes whose replies look right.
//!
//! Each operation gets a position: 2s + 1 for the write of slot s, and 2n for a read of n slots.
//! One rule then checks real time for reads and writes alike: if A was answered before B was
//! invoked, A must not have a higher position than B. Only reads may share a position.
//!
//! The check is never inconclusive. If a history passes, the replayed order proves that it is
//! linearizable. A history that fails may look correct to users, but shows a bug.

use std::collections::BTreeMap;

use thiserror::Error;

use super::history::{History, Model, Operation};
use crate::paxos::{ClientId, Slot};

/// Two facts in a history that cannot both be true of a replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Contradiction {
    /// A write received two different answers.
    #[error(
        "one write received two different responses. Operation: {operation}. First response (slot \
         {at}): {first}. Second response (slot {then}): {second}"
    )]
    AnsweredTwice {
        /// The write.
        operation: String,
        /// The slot in the first answer.
        at: Slot,
        /// The first answer.
        first: String,
        /// The slot in the second answer.
        then: Slot,
        /// The second answer.
        second: String,
    },
    /// A write is in two slots.
    #[error("the same write appears in slots {at} and {also}: {operation}")]
    TwoSlots {
        /// The write.
        operation: String,
        /// The slot in the write's answer. Without an answer, the write's first slot in the log.
        at: Slot,
        /// The second slot in the log.
        also: Slot,
    },
    /// Two writes are in the same slot.
    #[error("two writes share one slot: {first} and {second}")]
    OneSlot {
        /// One write.
        first: String,
        /// The other write.
        second: String,
    },
    /// The order of the log contradicts real time.
    #[error(
        "operation A finished before B started, but the log has B first. A is {first}. B is \
         {second}"
    )]
    RealTime {
        /// The operation that was answered first.
        first: String,
        /// The operation that was invoked after that answer.
        second: String,
    },
    /// The writes of a client are not in the order of its session.
    #[error("a client sent write A before B, but the log has B first. A is {first}. B is {second}")]
    Session {
        /// The write that was invoked first.
        first: String,
        /// The write that was invoked second.
        second: String,
    },
    /// An answer differs from the result of a replay in the order of the slots.
    #[error(
        "a response does not match the log. Expected {computed}, but received {told}. Operation: \
         {operation}. Previous write: {after}"
    )]
    Replay {
        /// The operation with the wrong answer.
        operation: String,
        /// The last write before it, in the order of the slots.
        after: String,
        /// The answer that the client received.
        told: String,
        /// The answer that the model computes.
        computed: String,
    },
}

/// An operation with its position in the reported order.
struct Placed<'a, M: Model> {
    place: u128,
    operation: &'a Operation<M>,
}

impl<M: Model> History<M> {
    /// Checks the history against the order of its own slots, starting from the state `model`.
    ///
    /// # Errors
    ///
    /// Returns the first contradiction found, with the operations involved.
    pub fn check_witness(&self, model: M) -> Result<(), Contradiction> {
        self.operations().iter().try_for_each(has_consistent_answers)?;
        let placed: Vec<_> = self.operations().iter().filter_map(placed).collect();
        real_time(&placed)?;
        sessions(&placed)?;
        replay(placed, model)
    }
}

impl<M: Model> Clone for Placed<'_, M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M: Model> Copy for Placed<'_, M> {}

/// Returns an operation with its position, or `None` if it is not known to have taken effect.
fn placed<M: Model>(operation: &Operation<M>) -> Option<Placed<'_, M>> {
    let Slot(at) = operation.at()?;
    let place = 2 * u128::from(at) + u128::from(!operation.is_read());
    Some(Placed { place, operation })
}

fn has_consistent_answers<M: Model>(operation: &Operation<M>) -> Result<(), Contradiction> {
    if let (Some(answer), Some(other)) = (&operation.answer, &operation.other_answer) {
        return Err(Contradiction::AnsweredTwice {
            operation: operation.to_string(),
            at: answer.at,
            first: format!("{:?}", answer.output),
            then: other.at,
            second: format!("{:?}", other.output),
        });
    }
    let Some(at) = operation.at() else { return Ok(()) };
    let also = operation.decided.iter().find(|slot| **slot != at);
    also.map_or(Ok(()), |also| {
        Err(Contradiction::TwoSlots { operation: operation.to_string(), at, also: *also })
    })
}

/// Checks real time: if A was answered before B was invoked, B must not be ordered before A.
fn real_time<M: Model>(placed: &[Placed<'_, M>]) -> Result<(), Contradiction> {
    let invoked = placed.iter().map(|one| (one.operation.invoked, one, false));
    let returned = placed.iter().filter_map(|one| {
        let answer = one.operation.answer.as_ref()?;
        Some((answer.returned, one, true))
    });
    let mut events: Vec<_> = invoked.chain(returned).collect();
    events.sort_unstable_by_key(|(moment, ..)| *moment);
    let mut furthest: Option<&Placed<'_, M>> = None;
    for (_, one, is_answer) in events {
        let behind = furthest.filter(|furthest| one.place < furthest.place);
        match (is_answer, behind) {
            (true, None) => furthest = Some(one),
            (true, Some(_)) | (false, None) => (),
            (false, Some(furthest)) => {
                let (first, second) = describe(furthest, one);
                return Err(Contradiction::RealTime { first, second });
            }
        }
    }
    Ok(())
}

/// Checks that a session's writes are in the order of their numbers, even if they overlapped.
fn sessions<M: Model>(placed: &[Placed<'_, M>]) -> Result<(), Contradiction> {
    let mut writes: Vec<_> = placed.iter().filter(|one| !one.operation.is_read()).collect();
    writes.sort_unstable_by_key(|one| one.operation.invoked);
    let mut last: BTreeMap<ClientId, &Placed<'_, M>> = BTreeMap::new();
    for one in writes {
        let before = last.insert(one.operation.client, one);
        if let Some(before) = before.filter(|before| one.place < before.place) {
            let (first, second) = describe(before, one);
            return Err(Contradiction::Session { first, second });
        }
    }
    Ok(())
}

/// Replays all operations in the order of their positions, and checks each answer.
fn replay<M: Model>(mut placed: Vec<Placed<'_, M>>, mut model: M) -> Result<(), Contradiction> {
    placed.sort_by_key(|one| one.place);
    let mut last: Option<Placed<'_, M>> = None;
    for one in placed {
        let operation = one.operation;
        if let Some(same) = last.filter(|last| last.place == one.place) {
            let (first, second) = describe(&same, &one);
            return Err(Contradiction::OneSlot { first, second });
        }
        let computed = model.apply(operation.at(), &operation.input);
        if let Some(answer) = &operation.answer
            && !M::agrees(&computed, &answer.output)
        {
            let after = last.map(|last| last.operation.to_string());
            return Err(Contradiction::Replay {
                operation: operation.to_string(),
                after: after.unwrap_or_else(|| "none".to_owned()),
                told: format!("{:?}", answer.output),
                computed: format!("{computed:?}"),
            });
        }
        if !operation.is_read() {
            last = Some(one);
        }
    }
    Ok(())
}

fn describe<M: Model>(first: &Placed<'_, M>, second: &Placed<'_, M>) -> (String, String) {
    (first.operation.to_string(), second.operation.to_string())
}
