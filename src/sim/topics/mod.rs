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
//! - *Kinds*: no key command changes an event topic, and a key takes only kept events.
//! - *Refusals* are true.
//!
//! Deletions are writes, and meet the same conditions. `readers` has the invariants of reads.

pub(super) mod appender;
mod model;
mod readers;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;

use self::model::Model;
use self::readers::{Readers, View};
use super::checks::divergence::Reference;
use crate::paxos::Slot;
use crate::services::all::Reply;
use crate::services::all::deadline::TimedReply;
use crate::services::all::topics::{Action, Command, Once, ProducerId, Refusal, Write};
use crate::wire::service_tag;

/// The topics and producers that follow from the replies.
#[derive(Debug, Default)]
pub(crate) struct TopicChecker {
    model: Model,
    readers: Readers,
    /// The token of the last write under each lock.
    tokens: BTreeMap<Bytes, Slot>,
    /// The slots of each producer's writes. No run lasts an hour, so none may be forgotten.
    producers: BTreeMap<ProducerId, Vec<Slot>>,
    /// A slot from which retention has cut nothing yet. A topic that ends before it may be gone.
    pub(crate) first: Slot,
    /// The kinds of results that writes have had.
    outcomes: BTreeSet<&'static str>,
}

/// The result of a write: its slot and whether it is a retry, or a refusal.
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

/// Returns the write in a command with its deadline, if the command is an appender's.
pub(crate) fn write_of(command: &[u8]) -> Option<(u64, Write)> {
    let (deadline_ms, command) = service_tag::split_deadline(command);
    let write = match Command::decode(command)? {
        Command::Append(append) => append.into(),
        Command::Write(write) | Command::Key(write) => write,
        Command::Delete { .. } => return None,
    };
    Some((deadline_ms?, write))
}

impl TopicChecker {
    /// Checks the reply to a write. `holder` returns the token with which a lock is held.
    pub(crate) fn on_write(
        &mut self,
        slot: Slot,
        (deadline_ms, write): (u64, Write),
        reply: &[u8],
        holder: impl Fn(&[u8]) -> Option<Slot>,
    ) {
        let (time_ms, appended) = decode(slot, reply).expect("a reply of topics");
        let is_late = time_ms > deadline_ms;
        assert_eq!(
            appended.is_none(),
            is_late,
            "invariant `deadlines` violated: slot {slot} at {time_ms} ms was wrongly treated as \
             late or on time"
        );
        let Some(appended) = appended else {
            self.outcomes.insert("late");
            return;
        };
        let Some(Once::Sequence { producer, seq }) = write.once else {
            panic!("a simulated topic write is missing its producer ID and sequence number")
        };
        let produced = self.producers.entry(producer).or_default();
        let topic = self.model.topic(&write.topic);
        let count = produced.len() as u64;
        let is_last = |found: Option<Slot>| topic.may_end_with(found, self.first);
        let is_held = write.fence.as_ref().is_none_or(|(lock, it)| holder(lock) == Some(*it));
        let (outcome, is_true) = match appended {
            Ok((first, true)) => ("retry", seq == count && produced.last() == Some(&first)),
            Ok((_, false)) => {
                let is_next = write.if_last.is_none_or(is_last);
                assert!(
                    is_next,
                    "invariant `compare-and-set` violated: slot {slot} overwrote an unexpected \
                     event"
                );
                assert_eq!(
                    seq,
                    count + 1,
                    "invariant `exactly once` violated: the event in slot {slot} is out of \
                     sequence"
                );
                if let Some((lock, token)) = write.fence {
                    let earlier = self.tokens.insert(lock, token);
                    let is_current = is_held && earlier <= Some(token);
                    assert!(
                        is_current,
                        "invariant `fencing` violated: slot {slot} has a write from a former lock \
                         holder"
                    );
                }
                let may_be_missing = is_last(None);
                let is_on_event_topic = write.action.is_for_keys() && topic.has_plain_events();
                let exposes_key = matches!(write.action, Action::Append(_)) && topic.is_key();
                assert!(
                    (may_be_missing || !is_on_event_topic) && !exposes_key,
                    "invariant `kinds` violated: the write in slot {slot} does not suit its name"
                );
                produced.push(slot);
                // Retention has ended such a topic, so the deletion of a key has found nothing.
                if !(is_on_event_topic && write.action == Action::DeleteKey) {
                    topic.record(slot, &write.action);
                }
                ("event", true)
            }
            Err(Refusal::NotLast { last }) => {
                let is_false = write.if_last.is_some_and(|expected| expected != last);
                ("not last", seq > count && is_false && is_last(last))
            }
            Err(Refusal::NotHeld { last }) => {
                let is_deletion = write.action == Action::Delete;
                let outcome = if is_deletion { "deposed deletion" } else { "not held" };
                (outcome, seq > count && !is_held && is_last(last))
            }
            Err(Refusal::EventTopic) => (
                "event topic",
                seq > count && write.action.is_for_keys() && topic.has_plain_events(),
            ),
            Err(Refusal::IsKey) => {
                ("key", seq > count && matches!(write.action, Action::Append(_)) && topic.is_key())
            }
            // The remaining refusals are those of late copies.
            Err(Refusal::OutOfSequence { last }) => {
                ("other", last == count && !(last..=last + 1).contains(&seq))
            }
            Err(refusal) => ("other", refusal == Refusal::SequenceReused && seq == count),
        };
        self.outcomes.insert(outcome);
        assert!(
            is_true,
            "invariant `rejections` violated: the write in slot {slot} returned the unexpected \
             result {appended:?} (sequence number: {seq}, earlier writes by this producer: \
             {count})"
        );
    }
}

impl TopicChecker {
    /// Lets a reader of topics take a turn. The checker has learned all slots up to this one.
    pub(super) fn read(&mut self, slot: Slot, reference: &Reference, clock: u64) {
        // The reference may have applied later slots, which the model does not have yet.
        if reference.applied() != slot.next() {
            return;
        }
        // A generator of its own, so that reads change no other draw.
        let mut rng = Rng::with_seed((clock << 32) ^ slot.0);
        self.readers.step(&View::new(reference, &self.model, rng.bool()), &mut rng);
    }

    /// Checks at the end of a run that reading each topic gives its acknowledged events.
    pub(super) fn check_at_end(&self, reference: &Reference) {
        View::new(reference, &self.model, false).check_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::faults::features::Feature;
    use crate::sim::world::World;
    use crate::sim::{Scenario, Sinks};

    /// Fails if an invariant of writes breaks, or if the workload never puts one to the test.
    #[test]
    #[ignore = "full tier"]
    fn appends_under_faults_meet_every_condition() {
        let mut missing = BTreeSet::from(["event", "retry", "late", "not last", "not held"]);
        let scenarios = (0..200).map(|seed| (seed, Scenario::draw(seed, None)));
        for (seed, scenario) in scenarios.filter(|(_, it)| it.tenancy.holders > 1) {
            let mut world = World::new(seed, scenario, Sinks::default());
            world.run_with_faults();
            missing
                .retain(|outcome| !world.parties.locks.checker.topics.outcomes.contains(outcome));
            if missing.is_empty() {
                return;
            }
        }
        panic!("no run has the outcomes {missing:?}");
    }

    /// Fails if a reader is told too much or too little. Most drawn scenarios decide too few slots
    /// for a cut between two writes, so this one has only crashes and retention.
    #[test]
    #[ignore = "full tier"]
    fn readers_are_told_exactly_what_they_have_missed() {
        let mut missing = BTreeSet::from([
            "gone",
            "deletion",
            "spared",
            "resumed in the cut",
            "deposed deletion",
            "event topic",
            "key",
            "replaced value",
            "omitted value",
        ]);
        let mut scenario = Scenario::calm(3, 64);
        scenario.storm_ticks *= 2;
        scenario.load.clients = 1;
        scenario.process.crash_ticks = 800;
        scenario.process.restart_ticks = 100;
        scenario.snapshot_slots = 50;
        scenario.chunk_bytes = 4096;
        scenario.tenancy.holders = 3;
        scenario.tenancy.ttl_ticks_min = 500;
        scenario.tenancy.ttl_ticks_max = 500;
        for seed in Feature::Retention.seeds().take(40) {
            let mut world = World::new(seed, scenario.clone(), Sinks::default());
            world.run_with_faults();
            let TopicChecker { outcomes, readers, .. } = &world.parties.locks.checker.topics;
            missing.retain(|it| !outcomes.contains(it) && !readers.outcomes.contains(it));
        }
        assert!(missing.is_empty(), "no run has the outcomes {missing:?}");
    }
}
