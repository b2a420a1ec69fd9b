//! The search for linearizability, without the slots: is there *any* order of the operations that
//! respects real time and explains every answer?
//!
//! The algorithm is by Wing and Gong (1993), with Lowe's memo (*Testing for linearizability*,
//! 2017). The next operation can be any that was invoked before the earliest answer still
//! outstanding. The search goes back when no operation fits, and never tries the same set of
//! operations twice in the same state.
//!
//! - The set is stored as a *cut*: an index above all operations taken, in order of invocation, and
//!   the missing operations (holes) below this index. All holes were in flight together when the
//!   last operation taken was invoked. So there are never more holes than concurrent operations,
//!   however long the history is.
//! - If a read fits now, the search takes it and tries no alternative. A read changes nothing, so
//!   any order that continues from here also works with the read first.
//! - The slots decide only the order in which the candidates are *tried*, never the verdict. The
//!   order of the log is the first guess, so a correct history needs only one pass.
//! - An operation without an answer may be taken or left out. An unanswered read is ignored.
//!
//! The search takes too long if too many operations are in flight. So it does not begin above
//! [`WIDTH_MAX`] concurrent operations, and stops after [`STEPS_MAX`] steps. Each case has a
//! verdict of its own, so that the caller can count them. No error hides behind [`STEPS_MAX`]: if a
//! history passes the witness check, the first guess is right.
//!
//! The crate stateright 0.31 has a `LinearizabilityTester`, but that tester does not fit. The
//! tester has no memo, and allows one operation in flight for each thread, where a session may have
//! several. The tester also copies the history in each step of a recursion that is as deep as the
//! history is long. And the crate would add fourteen others to the library, including a web server.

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
        /// The number of operations that were tried: the length of the history if each guess was
        /// right.
        steps: u64,
    },
    /// No order explains every answer.
    Refused {
        /// A description of the point where the longest attempt ended.
        why: String,
    },
    /// Not judged: more than [`WIDTH_MAX`] operations were in flight together.
    TooWide {
        /// The number of operations in flight.
        width: usize,
    },
    /// Not judged: the search found no order within [`STEPS_MAX`] steps.
    TooLong,
}

/// A set of operations in the order of invocation: all below `high` except the holes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cut {
    high: usize,
    /// The missing operations below `high`, in ascending order.
    holes: Vec<usize>,
}

/// A point of the search: the operations taken, the state, and the candidates still to be tried.
struct Turn<M> {
    cut: Cut,
    model: M,
    /// The candidates still to be tried, with the best guess last.
    untried: Vec<usize>,
}

struct Search<'a, M: Model> {
    /// The operations on one object, in the order of invocation.
    operations: Vec<&'a Operation<M>>,
    /// The index above all answered operations.
    answered: usize,
    tried: BTreeSet<(Cut, M)>,
    steps: u64,
    /// The largest set of operations for which an order was found.
    farthest: Cut,
}

impl<M: Model + Ord> History<M> {
    /// Searches for an order that explains the answers, starting from the state `model`. The search
    /// handles each object separately and returns the worst verdict: refused, then not judged, then
    /// linear.
    pub fn check_linear(&self, model: M) -> Verdict {
        let mut objects: BTreeMap<&[u8], Vec<&Operation<M>>> = BTreeMap::new();
        let telling = |one: &&Operation<M>| one.answer.is_some() || !one.is_read();
        for operation in self.operations().iter().filter(telling) {
            objects.entry(M::object(&operation.input)).or_default().push(operation);
        }
        let verdicts = objects.into_values().map(|operations| judge(operations, model.clone()));
        verdicts.fold(Verdict::Linear { steps: 0 }, graver)
    }
}

fn graver(one: Verdict, other: Verdict) -> Verdict {
    match (one, other) {
        (Verdict::Linear { steps: a }, Verdict::Linear { steps: b }) => {
            Verdict::Linear { steps: a + b }
        }
        (refused @ Verdict::Refused { .. }, _) | (_, refused @ Verdict::Refused { .. }) => refused,
        (wide @ Verdict::TooWide { .. }, _) | (_, wide @ Verdict::TooWide { .. }) => wide,
        (Verdict::TooLong, _) | (_, Verdict::TooLong) => Verdict::TooLong,
    }
}

fn judge<M: Model + Ord>(mut operations: Vec<&Operation<M>>, model: M) -> Verdict {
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
    let mut poll_checker: Vec<Moment> = operations.iter().filter_map(|one| returned(one)).collect();
    poll_checker.sort_unstable();
    let in_flight = operations.iter().enumerate().map(|(index, operation)| {
        index + 1 - poll_checker.partition_point(|returned| *returned < operation.invoked)
    });
    in_flight.max().unwrap_or(0)
}

fn returned<M: Model>(operation: &Operation<M>) -> Option<Moment> {
    operation.answer.as_ref().map(|answer| answer.returned)
}

impl<M: Model + Ord> Search<'_, M> {
    fn run(mut self, model: M) -> Verdict {
        let first = self.turn(Cut::default(), model);
        // The search has its own stack instead of a recursion, because a history may be longer than
        // a thread's stack allows.
        let mut path = vec![first];
        while let Some(turn) = path.last_mut() {
            if self.is_done(&turn.cut) {
                return Verdict::Linear { steps: self.steps };
            }
            let Some(next) = turn.untried.pop() else {
                path.pop();
                continue;
            };
            if self.steps == STEPS_MAX {
                return Verdict::TooLong;
            }
            self.steps += 1;
            let taken = self.take(turn, next);
            path.extend(taken);
        }
        Verdict::Refused { why: self.why() }
    }

    /// Takes the operation `next` if its answer fits and the result was not reached before.
    fn take(&mut self, turn: &mut Turn<M>, next: usize) -> Option<Turn<M>> {
        let operation = self.operations[next];
        let mut model = turn.model.clone();
        let computed = model.apply(None, &operation.input);
        let told = operation.answer.as_ref();
        if told.is_some_and(|answer| !M::agrees(&computed, &answer.output)) {
            return None;
        }
        if operation.is_read() {
            turn.untried.clear();
        }
        let cut = turn.cut.with(next);
        if self.farthest.len() < cut.len() {
            self.farthest.clone_from(&cut);
        }
        let is_new = self.tried.insert((cut.clone(), model.clone()));
        is_new.then(|| self.turn(cut, model))
    }

    fn turn(&self, cut: Cut, model: M) -> Turn<M> {
        let mut untried = self.candidates(&cut);
        let guess = |index: &usize| {
            let operation = self.operations[*index];
            let at = operation.at();
            (at.is_none(), at, !operation.is_read(), operation.invoked)
        };
        untried.sort_by_key(|index| std::cmp::Reverse(guess(index)));
        Turn { cut, model, untried }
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
        let next: Vec<String> = next.iter().map(|index| self.told(*index)).collect();
        format!("{fit} of {all} operations fit; next can be none of: {}", next.join("; "))
    }

    fn told(&self, index: usize) -> String {
        let operation = self.operations[index];
        let answer = operation.answer.as_ref();
        answer.map_or_else(
            || operation.to_string(),
            |answer| format!("{operation}, told {:?}", answer.output),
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
