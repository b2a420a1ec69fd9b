//! The search for linearizability, without the slots: is there *any* order of the operations that
//! respects real time and explains every answer?
//!
//! The algorithm is by Wing and Gong (1993), with Lowe's memo (*Testing for linearizability*,
//! 2017). An operation can come next if it was invoked before the earliest outstanding answer. The
//! search backtracks when no operation fits. It never tries the same set of operations twice in the
//! same state.
//!
//! - A set of operations is stored as a *cut*: an upper bound on their indices, in invocation
//!   order, and the missing indices (holes) below the bound. All holes were in flight when the last
//!   operation of the set was invoked, so their number is limited by the concurrency.
//! - If a read fits now, the search takes it and tries no alternative. A read changes nothing, so
//!   any order that continues from here also works with the read first.
//! - The slots decide only the order in which the candidates are *tried*, never the verdict. The
//!   order of the log is the first guess, so a correct history needs only one pass.
//! - An operation without an answer may be taken or left out. An unanswered read is ignored.
//!
//! The search is too slow if many operations are in flight. It therefore refuses more than
//! [`WIDTH_MAX`] concurrent operations, and stops after [`STEPS_MAX`] steps. Each limit has its own
//! verdict. The step limit hides no bug: if a history passes the witness check, the search succeeds
//! at its first guess.
//!
//! The `LinearizabilityTester` of stateright 0.31 is unsuitable. It has no memo, and allows only
//! one operation in flight per thread, while a session may have several. It copies the history at
//! each level of a deep recursion. The crate would also add fourteen dependencies.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{History, Model, Moment, Operation};

/// The maximum number of operations on one object that may be in flight together.
pub const WIDTH_MAX: usize = 8;

/// The maximum number of operations that the search tries for one object.
pub const STEPS_MAX: u64 = 100_000;

/// The result of a search for linearizability.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// An order exists that explains every answer.
    Linear {
        /// The number of operations tried. Equals the history's length if no guess was wrong.
        steps: u64,
    },
    /// No order explains every answer.
    Refused {
        /// A description of the point where the longest attempt ended.
        why: String,
    },
    /// Inconclusive: more than [`WIDTH_MAX`] operations were in flight together.
    TooWide {
        /// The number of operations in flight.
        width: usize,
    },
    /// Inconclusive: the search found no order within [`STEPS_MAX`] steps.
    TooLong,
}

/// A set of operations in the order of invocation: all below `high` except the holes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cut {
    high: usize,
    /// The missing operations below `high`, in ascending order.
    holes: Vec<usize>,
}

/// A stack frame of the search: the operations taken, the resulting state, and untried candidates.
struct Frame<M> {
    cut: Cut,
    model: M,
    /// The candidates still to be tried, with the best guess last.
    untried: Vec<usize>,
}

struct Search<'a, M: Model> {
    /// The operations on one object, in the order of invocation.
    operations: Vec<&'a Operation<M>>,
    /// One more than the index of the last answered operation.
    answered: usize,
    tried: BTreeSet<(Cut, M)>,
    steps: u64,
    /// The largest set of operations for which an order was found.
    farthest: Cut,
}

impl<M: Model + Ord> History<M> {
    /// Searches for an order that explains the answers, starting from the state `model`. Checks
    /// each object separately, and returns the worst verdict: refused, inconclusive, or linear.
    pub fn check_linear(&self, model: M) -> Verdict {
        let mut objects: BTreeMap<&[u8], Vec<&Operation<M>>> = BTreeMap::new();
        let is_relevant = |one: &&Operation<M>| one.answer.is_some() || !one.is_read();
        for operation in self.operations().iter().filter(is_relevant) {
            objects.entry(M::object(&operation.input)).or_default().push(operation);
        }
        let verdicts =
            objects.into_values().map(|operations| check_object(operations, model.clone()));
        verdicts.fold(Verdict::Linear { steps: 0 }, worse)
    }
}

fn worse(one: Verdict, other: Verdict) -> Verdict {
    match (one, other) {
        (Verdict::Linear { steps: a }, Verdict::Linear { steps: b }) => {
            Verdict::Linear { steps: a + b }
        }
        (refused @ Verdict::Refused { .. }, _) | (_, refused @ Verdict::Refused { .. }) => refused,
        (wide @ Verdict::TooWide { .. }, _) | (_, wide @ Verdict::TooWide { .. }) => wide,
        (Verdict::TooLong, _) | (_, Verdict::TooLong) => Verdict::TooLong,
    }
}

fn check_object<M: Model + Ord>(mut operations: Vec<&Operation<M>>, model: M) -> Verdict {
    operations.sort_by_key(|operation| operation.invoked);
    let width = width(&operations);
    if width > WIDTH_MAX {
        return Verdict::TooWide { width };
    }
    let answered = operations.iter().rposition(|operation| operation.answer.is_some());
    let (tried, farthest) = (BTreeSet::new(), Cut::default());
    let answered = answered.map_or(0, |last| last + 1);
    Search { operations, answered, tried, steps: 0, farthest }.run(model)
}

/// Returns the maximum number of operations in flight. Unanswered operations stay in flight.
fn width<M: Model>(operations: &[&Operation<M>]) -> usize {
    let mut returns: Vec<Moment> = operations.iter().filter_map(|one| returned(one)).collect();
    returns.sort_unstable();
    let in_flight = operations.iter().enumerate().map(|(index, operation)| {
        index + 1 - returns.partition_point(|returned| *returned < operation.invoked)
    });
    in_flight.max().unwrap_or(0)
}

fn returned<M: Model>(operation: &Operation<M>) -> Option<Moment> {
    operation.answer.as_ref().map(|answer| answer.returned)
}

impl<M: Model + Ord> Search<'_, M> {
    fn run(mut self, model: M) -> Verdict {
        let first = self.frame(Cut::default(), model);
        // An explicit stack, because recursion over a long history could cause a stack overflow.
        let mut path = vec![first];
        while let Some(frame) = path.last_mut() {
            if self.is_done(&frame.cut) {
                return Verdict::Linear { steps: self.steps };
            }
            let Some(next) = frame.untried.pop() else {
                path.pop();
                continue;
            };
            if self.steps == STEPS_MAX {
                return Verdict::TooLong;
            }
            self.steps += 1;
            let taken = self.take(frame, next);
            path.extend(taken);
        }
        Verdict::Refused { why: self.why() }
    }

    /// Takes the operation `next` if its answer fits and the result was not reached before.
    fn take(&mut self, frame: &mut Frame<M>, next: usize) -> Option<Frame<M>> {
        let operation = self.operations[next];
        let mut model = frame.model.clone();
        let computed = model.apply(None, &operation.input);
        let received = operation.answer.as_ref();
        if received.is_some_and(|answer| !M::agrees(&computed, &answer.output)) {
            return None;
        }
        if operation.is_read() {
            frame.untried.clear();
        }
        let cut = frame.cut.with(next);
        if self.farthest.len() < cut.len() {
            self.farthest.clone_from(&cut);
        }
        let is_new = self.tried.insert((cut.clone(), model.clone()));
        is_new.then(|| self.frame(cut, model))
    }

    fn frame(&self, cut: Cut, model: M) -> Frame<M> {
        let mut untried = self.candidates(&cut);
        let guess = |index: &usize| {
            let operation = self.operations[*index];
            let at = operation.at();
            (at.is_none(), at, !operation.is_read(), operation.invoked)
        };
        untried.sort_by_key(|index| std::cmp::Reverse(guess(index)));
        Frame { cut, model, untried }
    }

    /// Returns all operations that may be next: invoked before the earliest outstanding answer.
    fn candidates(&self, cut: &Cut) -> Vec<usize> {
        let mut soonest: Option<Moment> = None;
        let mut found = Vec::with_capacity(WIDTH_MAX);
        let outside = cut.holes.iter().copied().chain(cut.high..self.operations.len());
        for index in outside {
            let operation = self.operations[index];
            if soonest.is_some_and(|soonest| soonest < operation.invoked) {
                break;
            }
            found.push(index);
            let returned = returned(operation);
            soonest = soonest.into_iter().chain(returned).min();
        }
        found
    }

    /// Whether only operations without an answer are left.
    fn is_done(&self, cut: &Cut) -> bool {
        let is_open = |index: &usize| self.operations[*index].answer.is_none();
        self.answered <= cut.high && cut.holes.iter().all(is_open)
    }

    fn why(&self) -> String {
        let (fit, all) = (self.farthest.len(), self.operations.len());
        let next = self.candidates(&self.farthest);
        let next: Vec<String> = next.iter().map(|index| self.describe(*index)).collect();
        format!(
            "only {fit} of {all} operations could be put in a valid order. None of these \
             operations can come next:\n  {}",
            next.join(";\n  ")
        )
    }

    fn describe(&self, index: usize) -> String {
        let operation = self.operations[index];
        let answer = operation.answer.as_ref();
        answer.map_or_else(
            || operation.to_string(),
            |answer| format!("{operation}, which returned {:?}", answer.output),
        )
    }
}

impl Cut {
    fn len(&self) -> usize {
        self.high - self.holes.len()
    }

    fn with(&self, index: usize) -> Cut {
        let mut cut = self.clone();
        if index < cut.high {
            cut.holes.retain(|hole| *hole != index);
        } else {
            cut.holes.extend(cut.high..index);
            cut.high = index + 1;
        }
        cut
    }
}
