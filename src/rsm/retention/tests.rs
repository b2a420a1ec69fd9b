//! Tests the first slot under random orders, against a model that remembers every entry.

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::paxos::{ClientId, Command, Request, RequestNumber};
use crate::rsm::{Context, Executor, StateMachine};

/// A service that archives every command.
struct Journal;

impl StateMachine for Journal {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        context.archive.append_command(context.at, command);
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

fn line(slot: u64, time_ms: u64, bytes: usize) -> Command {
    let (client, number) = (ClientId(slot.into()), RequestNumber(1));
    let body = Bytes::from(vec![slot as u8; bytes]);
    Command::Request(Request { client, number, low_water: number, ttl_ms: 0, time_ms, body })
}

fn policy(max_age_ms: Option<u64>, max_bytes: Option<u64>) -> Command {
    Command::Retain(Retain::Policy(RetentionPolicy::new(max_age_ms, max_bytes), Vec::new()))
}

/// Fails if an entry goes that no order or limit names, if one stays far beyond a limit, if the
/// base is not a prefix of the archive, or if the result depends on when the archive is flushed.
#[test]
fn retention_truncates_only_entries_beyond_its_limits() {
    for seed in 0..20 {
        let rng = &mut Rng::with_seed(seed);
        let (age, max) = (rng.u64(1..200_000), rng.u64(0..20_000));
        let (age, max): (Option<u64>, _) = (rng.bool().then_some(age), rng.bool().then_some(max));
        let (mut executor, mut flushed) = (Executor::new(Journal), Executor::new(Journal));
        // The slot and the time of each entry, and the extent before it.
        let mut entries: Vec<(Slot, u64, Extent)> = Vec::new();
        let (mut now, mut ordered) = (0, Slot(0));
        for slot in 0..400 {
            let (before, extent) = (executor.archive().first(), executor.archive().extent());
            let command = match rng.u8(..40) {
                _ if slot == 0 => policy(age, max),
                0 => {
                    let first = Slot(rng.u64(..slot + 5));
                    ordered = ordered.max(first.min(Slot(slot)));
                    Command::Retain(Retain::Before(first))
                }
                kind => {
                    now += rng.u64(..2000);
                    entries.extend((kind > 5).then_some((Slot(slot), now, extent)));
                    if kind > 5 { line(slot, now, rng.usize(..300)) } else { Command::Wake(now) }
                }
            };
            executor.apply(Slot(slot), &command);
            flushed.apply(Slot(slot), &command);
            if rng.u8(..10) == 0 {
                flushed.archive_mut().flush().expect("in memory");
            }
            assert_eq!(executor.retention(), flushed.retention());
            let (first, all) = (executor.archive().first(), executor.archive().extent());
            assert!(first >= before.max(ordered), "seed {seed}");
            for (at, time, extent) in entries.iter().filter(|(at, ..)| *at >= before) {
                let size = all.size() - extent.size();
                if *at < first {
                    let is_old = age.is_some_and(|age| time + age <= now);
                    let is_over = max.is_some_and(|max| size > max - max / 4);
                    assert!(*at < ordered || is_old || is_over, "seed {seed}: {at} goes too early");
                } else {
                    let is_young = |age: u64| now < time + age + (age / 64).max(250);
                    let fits = |max: u64| size <= max || at.next() == all.end;
                    assert!(age.is_none_or(is_young) && max.is_none_or(fits), "seed {seed}: {at}");
                }
            }
            let base = executor.retention().base();
            assert!(entries.is_empty() || entries.iter().any(|(.., extent)| *extent == base));
            assert!(base.end <= first && executor.retention().dates.len() <= 66);
        }
    }
}

/// Fails if the dates in a new policy are ignored, or if a snapshot loses the policy or the cut.
#[test]
fn new_policy_truncates_old_history_and_survives_a_snapshot() {
    let mut executor = Executor::new(Journal);
    (0..5).for_each(|slot| drop(executor.apply(Slot(slot), &line(slot, 1000 * slot, 1))));
    let dates = vec![(Slot(2), 1000), (Slot(4), 3000)];
    let order = Retain::Policy(RetentionPolicy::new(Some(2500), None), dates);
    executor.apply(Slot(5), &Command::Retain(order));
    assert_eq!((executor.archive().first(), executor.deadline()), (Slot(2), Some(5500)));
    let mut restored = Executor::on(Journal, executor.archive().clone());
    restored.archive_mut().set_first(Slot(0));
    restored.restore(&executor.snapshot());
    let archive = restored.archive();
    assert_eq!((restored.retention(), archive.first()), (executor.retention(), Slot(2)));
    assert_eq!(archive.unless_cut(|| archive.page(Slot(1), 0).len()), Err(Slot(2)));
    assert_eq!(archive.unless_cut(|| archive.page(Slot(2), 0).len()), Ok(1));
}
