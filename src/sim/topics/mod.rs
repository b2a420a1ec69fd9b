//! The workload and the invariants of topics. Each lock holder also has an `appender`.
//!
//! The checker reads the result of each slot, and the lock checker's table of holders.
//!
//! - *Compare-and-set*: each event of the register names the slot of the event before it, so no
//!   update is lost or doubled.
//! - *Fencing*: an event is added only while its token holds, so no event of a deposed holder
//!   follows one of its successor.
//! - *Exactly once*: the events of a producer have the numbers 1, 2, 3, and a retry gets the slot
//!   of its first copy.
//! - *Deadlines*: no command is applied after its deadline, and none is refused before it.
//! - *Refusals* are true, and *reads* return exactly the acknowledged events.

pub(super) mod appender;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::world::World;
use crate::paxos::Slot;
use crate::rsm::StateMachine;
use crate::services::all::Reply;
use crate::services::all::deadline::TimedReply;
use crate::services::all::topics::{
    Answer, Append, Command, Once, ProducerId, Query, Refusal, Selection,
};
use crate::wire::{codec, service_tag};

/// The topics and producers that follow from the replies.
#[derive(Debug, Default)]
pub(crate) struct TopicChecker {
    /// The slots of each topic's events.
    events: BTreeMap<String, Vec<Slot>>,
    /// The token of the last event under each lock.
    tokens: BTreeMap<Bytes, Slot>,
    /// The slots of each producer's events. No run lasts an hour, so none may be forgotten.
    producers: BTreeMap<ProducerId, Vec<Slot>>,
    /// A slot from which retention has cut nothing yet. A topic that ends before it may be gone.
    pub(crate) first: Slot,
    /// The kinds of results that appends have had.
    outcomes: BTreeSet<&'static str>,
}

/// The result of an append: the slot of its event and whether it is a retry, or a refusal.
type Appended = Result<(Slot, bool), Refusal>;

/// Decodes the reply to an appender's command: the log time, and the result unless it was late.
/// Returns `None` if the node has refused the command as a whole.
fn decode(slot: Slot, reply: &[u8]) -> Option<(u64, Option<Appended>)> {
    let TimedReply { time_ms, reply } = TimedReply::decode(reply)?;
    let Some(reply) = reply else { return Some((time_ms, None)) };
    let appended = match (Refusal::decode(&reply), Reply::decode(slot, &reply)) {
        (Some(refusal), _) => Err(refusal),
        (_, Some(Reply::Said { slot, is_repeat })) => Ok((slot, is_repeat)),
        (_, Some(Reply::Refused(refusal))) => Err(refusal.into()),
        _ => return None,
    };
    Some((time_ms, Some(appended)))
}

/// Returns the append in a command with its deadline, if the command is an appender's.
pub(crate) fn append_of(command: &[u8]) -> Option<(u64, Append)> {
    let (deadline_ms, command) = service_tag::split_deadline(command);
    let Command::Append(append) = Command::decode(command)? else { return None };
    Some((deadline_ms?, append))
}

impl TopicChecker {
    /// Checks the reply to an append. `holder` returns the token with which a lock is held.
    pub(crate) fn on_append(
        &mut self,
        slot: Slot,
        (deadline_ms, append): (u64, Append),
        reply: &[u8],
        holder: impl Fn(&[u8]) -> Option<Slot>,
    ) {
        let (time_ms, appended) = decode(slot, reply).expect("a reply of topics");
        let is_late = time_ms > deadline_ms;
        assert_eq!(appended.is_none(), is_late, "deadlines: slot {slot} at {time_ms} ms");
        let Some(appended) = appended else {
            self.outcomes.insert("late");
            return;
        };
        let Some(Once::Sequence { producer, seq }) = append.once else { panic!("no producer") };
        let produced = self.producers.entry(producer).or_default();
        let events = self.events.entry(append.topic).or_default();
        let (last, count) = (events.last().copied(), produced.len() as u64);
        let is_last = |it: Option<Slot>| it == last || it.is_none() && last < Some(self.first);
        let is_held = append.fence.as_ref().is_none_or(|(lock, it)| holder(lock) == Some(*it));
        let (outcome, is_true) = match appended {
            Ok((first, true)) => ("retry", seq == count && produced.last() == Some(&first)),
            Ok((_, false)) => {
                let is_next = append.if_last.is_none_or(is_last);
                assert!(is_next, "compare-and-set: slot {slot} overwrites the event in {last:?}");
                assert_eq!(seq, count + 1, "exactly once: the event in slot {slot}");
                if let Some((lock, token)) = append.fence {
                    let earlier = self.tokens.insert(lock, token);
                    let is_current = is_held && earlier <= Some(token);
                    assert!(is_current, "fencing: slot {slot} has an event of a deposed holder");
                }
                produced.push(slot);
                events.push(slot);
                ("event", true)
            }
            Err(Refusal::NotLast { last }) => {
                let is_false = append.if_last.is_some_and(|expected| expected != last);
                ("not last", seq > count && is_false && is_last(last))
            }
            Err(Refusal::NotHeld { last }) => {
                ("not held", seq > count && !is_held && is_last(last))
            }
            // The remaining refusals are those of late copies.
            Err(Refusal::OutOfSequence { last }) => {
                ("other", last == count && !(last..=last + 1).contains(&seq))
            }
            Err(refusal) => ("other", refusal == Refusal::SequenceReused && seq == count),
        };
        self.outcomes.insert(outcome);
        assert!(is_true, "refusals: slot {slot} answers {appended:?} to {seq} after {count}");
    }
}

impl World {
    /// Checks at the end of a run that reading each topic gives its acknowledged events.
    pub(super) fn check_topics(&self) {
        let reference = self.divergence.reference();
        let ask = |query: Query| -> Answer {
            let answer = reference.machine().query(&query.encode(), reference.archive());
            codec::decode(&answer).expect("an answer of topics")
        };
        let kept = reference.archive().first();
        for (topic, acknowledged) in &self.lock_checker.topics.events {
            let (mut read, mut from) = (Vec::new(), None);
            loop {
                let topics = Selection(vec![topic.clone()]);
                let Answer::Events { events, next, end } =
                    ask(Query::From { topics, from, limit: 7 })
                else {
                    panic!("reads: {topic} has no page at {from:?}");
                };
                read.extend(events.into_iter().map(|(slot, _)| slot));
                if next >= end {
                    break;
                }
                from = Some(next);
            }
            let expected: Vec<Slot> =
                acknowledged.iter().copied().filter(|it| *it >= kept).collect();
            assert_eq!(read, expected, "reads: the events of {topic}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::{Scenario, Sinks};

    /// Fails if an invariant of topics breaks, or if the workload never puts one to the test.
    #[test]
    fn appends_under_faults_meet_every_condition() {
        let mut missing = BTreeSet::from(["event", "retry", "late", "not last", "not held"]);
        let scenarios = (0..200).map(|seed| (seed, Scenario::draw(seed, None)));
        for (seed, scenario) in scenarios.filter(|(_, it)| it.tenancy.holders > 1) {
            let mut world = World::new(seed, scenario, Sinks::default());
            world.run_with_faults();
            missing.retain(|outcome| !world.lock_checker.topics.outcomes.contains(outcome));
            if missing.is_empty() {
                return;
            }
        }
        panic!("no run has the outcomes {missing:?}");
    }
}
