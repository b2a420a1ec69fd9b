//! Tests what ages the history of an executor, with time checks as a leader proposes them.

use bytes::Bytes;
use fastrand::Rng;

use super::*;
use crate::paxos::{ClientId, Command, Request, RequestNumber, Retain, RetentionPolicy};
use crate::rsm::{Archive, Context, Executor, StateMachine};

const MINUTE: u64 = 60_000;
const DAY: u64 = 1440 * MINUTE;
const YEAR: u64 = 365 * DAY;

/// A service that archives every command, and the end of every session.
struct Journal;

impl StateMachine for Journal {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        context.archive.append_command(context.at, command);
        Vec::new()
    }

    fn end(&mut self, context: &mut Context<'_>) {
        context.archive.append(context.at, Bytes::from_static(b"left"));
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// An executor, and the clocks of its leader.
struct Cluster {
    executor: Executor<Journal>,
    wall_ms: u64,
    /// The monotonic time since the last check.
    elapsed_ms: u64,
}

impl Cluster {
    fn keeping(age_ms: u64) -> Cluster {
        let mut cluster =
            Cluster { executor: Executor::new(Journal), wall_ms: 50 * YEAR, elapsed_ms: 0 };
        cluster.check(Some(Retain::Policy(RetentionPolicy::new(Some(age_ms), None), Vec::new())));
        cluster
    }

    fn apply(&mut self, command: &Command) -> Slot {
        let slot = self.executor.applied();
        self.executor.apply(slot, command);
        slot
    }

    /// Appends an entry in a new session, which is named after the slot.
    fn write(&mut self) -> Slot {
        let client = ClientId(self.executor.applied().0.into());
        let number = RequestNumber(1);
        let time_ms = self.wall_ms;
        let body = Bytes::from_static(b"line");
        let request = Request { client, number, low_water: number, ttl_ms: 1, time_ms, body };
        self.apply(&Command::Request(request))
    }

    fn check(&mut self, order: Option<Retain>) -> Command {
        let previous = self.executor.retention().last_check().map(|last| last.slot);
        let elapsed_ms = std::mem::take(&mut self.elapsed_ms);
        let check =
            Command::TimeCheck(TimeCheck { time_ms: self.wall_ms, previous, elapsed_ms, order });
        self.apply(&check);
        check
    }

    /// Lets time pass on all clocks, with a check each minute while one is needed.
    fn run(&mut self, for_ms: u64) {
        for _ in 0..for_ms / MINUTE {
            self.wall_ms += MINUTE;
            self.elapsed_ms += MINUTE;
            if self.executor.next_history_check_ms().is_some() {
                self.check(None);
            }
        }
    }

    fn step(&mut self, by_ms: u64) {
        self.wall_ms += by_ms;
        self.check(None);
    }

    fn set_back(&mut self, by_ms: u64) {
        self.wall_ms -= by_ms;
        self.apply(&Command::SetTime(self.wall_ms));
    }

    fn has(&self, entry: Slot) -> bool {
        self.executor.archive().first() <= entry
    }

    /// Runs until an entry is cut, and returns how many minutes that took.
    fn minutes_left(&mut self, entry: Slot) -> u64 {
        let has_gone = |_: &u64| {
            self.run(MINUTE);
            !self.has(entry)
        };
        (1..20 * 1440).find(has_gone).expect("the entry goes")
    }
}

/// Fails if a step counts at once, if a second step ends the grace period of the first, or if the
/// grace period is not a day.
#[test]
fn clock_jump_counts_only_after_a_one_day_grace_period() {
    let mut cluster = Cluster::keeping(90 * DAY);
    let old = cluster.write();
    cluster.step(YEAR);
    let new = cluster.write();
    cluster.run(DAY / 2);
    cluster.step(2 * DAY);
    let waiting = cluster.executor.retention().waiting().expect("a report");
    assert_eq!((waiting.step_ms / DAY, waiting.grace_left_ms), (367, DAY / 2));
    assert_eq!(waiting.cuts_before, Some(old.next()));
    assert_eq!(cluster.minutes_left(old), 720);
    assert!(cluster.has(new));
}

/// Fails if the grace period ends while the clocks say that the step was wrong.
#[test]
fn no_grace_period_ends_while_log_time_is_ahead() {
    let mut cluster = Cluster::keeping(10 * DAY);
    let entry = cluster.write();
    cluster.step(YEAR);
    cluster.wall_ms -= YEAR;
    cluster.run(2 * DAY);
    assert!(cluster.has(entry));
    cluster.set_back(0);
    assert_eq!(cluster.minutes_left(entry), 8 * 1440 + 2);
}

/// Fails if setting log time back confirms the part of a step that it has not undone.
#[test]
fn partly_reverted_clock_jump_keeps_its_grace_period() {
    let mut cluster = Cluster::keeping(90 * DAY);
    let entry = cluster.write();
    cluster.step(YEAR);
    cluster.set_back(YEAR / 2);
    assert_eq!(cluster.minutes_left(entry), 1440);
}

/// Fails if the timestamp of a request cuts, or if a copy of a check counts its time again.
#[test]
fn only_the_next_check_measures_time() {
    let mut cluster = Cluster::keeping(DAY);
    let entry = cluster.write();
    (cluster.wall_ms, cluster.elapsed_ms) = (cluster.wall_ms + MINUTE, MINUTE);
    let check = cluster.check(None);
    for _ in 0..2000 {
        cluster.wall_ms += DAY;
        cluster.write();
        cluster.apply(&check);
    }
    assert!(cluster.has(entry));
}

/// Fails if an entry gets the stale log time of an idle cluster, or of one whose clocks are behind.
#[test]
fn an_entry_is_dated_when_it_is_appended() {
    for is_end in [true, false] {
        let mut cluster = Cluster::keeping(5 * DAY);
        let session = cluster.write();
        cluster.run(10 * DAY);
        assert!(!cluster.has(session));
        let entry = if is_end {
            cluster.apply(&Command::End(ClientId(session.0.into())))
        } else {
            let right_ms = std::mem::replace(&mut cluster.wall_ms, YEAR);
            let entry = cluster.write();
            cluster.wall_ms = right_ms;
            entry
        };
        cluster.check(None);
        assert_eq!(cluster.executor.retention().waiting(), None);
        assert_eq!(cluster.minutes_left(entry), 5 * 1440 + 2);
    }
}

/// Fails if the downtime of frequent restarts delays cuts for good, or raises a warning.
#[test]
fn short_outages_count_after_their_grace_period() {
    let mut cluster = Cluster::keeping(10 * DAY);
    let entry = cluster.write();
    let written_ms = cluster.wall_ms;
    while cluster.has(entry) {
        assert!(cluster.executor.retention().waiting().is_none_or(|it| it.cuts_before.is_some()));
        cluster.run(59 * MINUTE);
        cluster.step(MINUTE);
    }
    assert_eq!((cluster.wall_ms - written_ms) / (60 * MINUTE), 241);
}

/// Fails if a restored policy cuts by age or by size before an admin's order, or not after it.
#[test]
fn a_restored_policy_is_suspended() {
    let policy = Retain::Policy(RetentionPolicy::new(Some(DAY), Some(100)), Vec::new());
    for order in [Retain::Resume, policy.clone()] {
        let mut cluster = Cluster::keeping(DAY);
        cluster.check(Some(policy.clone()));
        let entry = cluster.write();
        let mut backup = cluster.executor.snapshot();
        backup.clear_aging();
        backup.mark_restored(false);
        cluster.executor.restore(&backup);
        for _ in 0..3000 {
            cluster.wall_ms += DAY;
            cluster.run(MINUTE);
            cluster.write();
            cluster.check(None);
        }
        assert!(cluster.has(entry) && cluster.executor.retention().is_suspended());
        cluster.check(Some(order));
        assert!(!cluster.has(entry) && !cluster.executor.retention().is_suspended());
    }
}

/// Fails if an entry goes before its age or a day has really passed, under any steps in either
/// direction, or if the steps grow without bound.
#[test]
fn random_clock_jumps_never_expire_an_entry_early() {
    let mut cut = 0;
    for seed in 0..20 {
        let rng = &mut Rng::with_seed(seed);
        let age_ms = rng.u64(300 * MINUTE..2 * DAY);
        let mut cluster = Cluster::keeping(age_ms);
        let (mut true_ms, mut entries) = (0, VecDeque::new());
        for _ in 0..4000 {
            match rng.u8(..100) {
                0 => cluster.wall_ms += rng.u64(..3 * DAY),
                1 => cluster.wall_ms -= rng.u64(..DAY),
                2..5 => cluster.set_back(0),
                5..30 => entries.push_back((cluster.write(), true_ms)),
                _ => {
                    cluster.run(MINUTE);
                    true_ms += MINUTE;
                }
            }
            while let Some((slot, written_ms)) = entries.pop_front_if(|it| !cluster.has(it.0)) {
                assert!(true_ms - written_ms >= age_ms.min(DAY), "seed {seed}: slot {slot}");
                cut += 1;
            }
            let aging = cluster.executor.retention().aging.as_ref().expect("checks");
            assert!(aging.steps.len() as u64 <= GRACE_PARTS + 1);
        }
    }
    assert!(cut > 1000, "only {cut} entries were cut");
}
