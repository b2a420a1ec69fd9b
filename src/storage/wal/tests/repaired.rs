//! Tests of damage in the middle of a log: repaired if all lost data is decided, refused otherwise.

use super::{TestStore, ballot, gone, slots, state};
use crate::paxos::testing::command;
use crate::paxos::{Command, Incarnation, NodeId, PValue, Record, Run, Slot, Wal};
use crate::storage::wal::high_water::HighWater;

/// Creates one commit for each slot, which accepts that slot and marks earlier slots as decided.
fn decided(slots: std::ops::Range<u64>) -> Vec<Vec<Record>> {
    let accept = |slot| {
        let (after, first, commands) = (Slot(slot), Slot(slot), vec![Command::Noop]);
        vec![
            Record::Accepted(Run { ballot: ballot(1, 2), after, first, commands }),
            Record::Decided(Slot(slot)),
        ]
    };
    slots.map(accept).collect()
}

/// Creates a store with these commits, and damages the values at these places.
fn damaged(commits: &[Vec<Record>], places: &[u64]) -> TestStore {
    let case = TestStore::with(commits);
    let log = case.log();
    for place in places {
        let mut value = log.values().expect("read")[*place as usize].1.to_vec();
        value[45] ^= 4;
        log.append(*place, &[value]).expect("written");
    }
    case
}

/// Fails if lost slots count as present, or if present slots count as lost.
#[test]
fn the_loss_of_decided_slots_is_tolerated() {
    let commits = decided(0..20);
    for places in [&[3][..], &[0], &[3, 4, 9], &[0, 1, 2, 17]] {
        let case = damaged(&commits, places);
        let mut store = case.open().expect("repaired");
        assert_eq!(store.recovery().lost, places.len() as u64);
        let (found, whole) = (store.load().expect("loads"), state(&commits));
        assert!(found.is_repair_of(&whole), "{found:?}");
        // The lost commit also held the mark that decided the slot before it.
        let first = Slot(places[0].saturating_sub(1));
        assert_eq!(found.known(), first, "from there on it asks others");
        let held: Vec<u64> = found.votes(Slot(0)).map(|(slot, _)| slot.0).collect();
        let is_lost = |slot: &u64| places.contains(slot) || places.contains(&(slot + 1));
        let left: Vec<u64> = (0..20).filter(|slot| !is_lost(slot)).collect();
        assert_eq!(held, left);
        assert_eq!(found.commitments(), whole.commitments(), "others remember that many");
        let again = Record::Learned { first, commands: vec![Command::Noop] };
        assert!(found.then([again]).known() > first, "learnt again");
    }
}

/// Fails if the range of slots that a lost commit may have mentioned is too small.
#[test]
fn what_may_be_a_vote_is_refused() {
    let refused = |places: &[u64]| damaged(&decided(0..20), places).damage();
    assert_eq!(
        refused(&[19]),
        "acknowledged writes are missing because the log ends at position 19 instead of 20"
    );
    let mut commits = decided(0..20);
    commits.push(vec![Record::Decided(Slot(20))]);
    assert!(damaged(&commits, &[19]).open().is_ok(), "once it is decided it may go");
    commits.insert(
        7,
        vec![Record::Accepted(Run {
            ballot: ballot(1, 2),
            after: Slot(7),
            first: Slot(7),
            commands: vec![Command::Noop; 30],
        })],
    );
    let far = damaged(&commits, &[7]).damage();
    assert_eq!(
        far,
        "log record 7 has an invalid checksum; the lost data may include votes for slots 20..37"
    );
}

/// Fails if the log may lose a peer's incarnation, a recovery response, a trim, or its own status.
#[test]
fn the_loss_of_an_irreplaceable_record_is_refused() {
    let incarnation = Incarnation(5);
    let vital = [
        Record::Incarnation { node: NodeId(1), incarnation },
        Record::Testified { node: NodeId(1), incarnation },
        Record::Standing { pledges: 7, votes: true },
    ];
    for record in vital {
        let mut commits = decided(0..20);
        commits[5].push(record);
        let what = damaged(&commits, &[5]).damage();
        assert_eq!(
            what,
            "log record 5 has an invalid checksum; the lost data cannot be repaired automatically"
        );
    }
    let mut commits = decided(0..20);
    commits[5].push(Record::Heard { node: NodeId(1), incarnation, pledges: 3 });
    assert!(damaged(&commits, &[5]).open().is_ok(), "what others told is a hint");
}

/// Checks that a lost promise is restored from the high-water file, which covers all sent promises.
#[test]
fn a_lost_promise_is_restored_from_the_high_water_file() {
    let mut commits = decided(0..20);
    commits[5].push(Record::Promised(ballot(9, 1)));
    let mut store = damaged(&commits, &[5]).open().expect("repaired");
    assert_eq!(store.load().expect("loads").promised(), Some(ballot(9, 1)));
}

/// A crash comes between a promise and its high-water mark. Fails if the next start does not write
/// the mark: the node would send the promise, and a later repair would lose it.
#[test]
fn a_start_covers_the_promise_of_an_interrupted_commit() {
    let case = TestStore::with(&decided(0..5));
    let before = std::fs::read(case.file("high-water")).expect("read");
    case.commit(&[vec![Record::Promised(ballot(9, 1))], vec![Record::Decided(Slot(5))]]);
    std::fs::write(case.file("high-water"), before).expect("written");
    let _running = case.open().expect("opens");
    let mark = HighWater::open(&case.file("high-water")).expect("opens").written().mark;
    assert_eq!(mark.promised, Some(ballot(9, 1)));
}

/// Checks that the highest accepted ballot survives the loss of the accepted run. Without that
/// ballot, a candidate could adopt a value from an earlier ballot.
#[test]
fn a_lost_acceptance_leaves_its_ballot() {
    let mut commits = decided(0..20);
    let run =
        |ballot| Run { ballot, after: Slot(5), first: Slot(5), commands: vec![Command::Noop] };
    commits[6] = vec![Record::Accepted(run(ballot(4, 1)))];
    commits.truncate(7);
    commits.push(vec![Record::Decided(Slot(6))]);
    let mut store = damaged(&commits, &[6]).open().expect("repaired");
    let chain = store.load().expect("loads").chain().expect("a chain");
    assert_eq!((chain.ballot, chain.from, chain.end), (ballot(4, 1), Slot(6), Slot(6)));
}

/// Checks that an older vote for a slot does not count as the decided value, because the lost vote
/// may have been for another value.
#[test]
fn an_older_vote_does_not_stand_in_for_a_lost_one() {
    let run = |round, command| {
        let (after, first, commands) = (Slot(5), Slot(5), vec![command]);
        vec![Record::Accepted(Run { ballot: ballot(round, 1), after, first, commands })]
    };
    let mut commits = decided(0..5);
    commits.push(vec![Record::Decided(Slot(5))]);
    commits.extend([run(2, Command::Noop), run(3, command(1)), vec![Record::Decided(Slot(6))]]);
    let mut store = damaged(&commits, &[7]).open().expect("repaired");
    let found = store.load().expect("loads");
    assert_eq!((found.vote(Slot(5)), found.known(), found.mark()), (None, Slot(5), Slot(6)));
}

/// Releases before 0.7.0 recorded votes below the decided mark. Fails if such a vote passes for the
/// decision once the mark is lost: at the repair, or after any later trim.
#[test]
fn a_stale_vote_of_an_earlier_release_is_never_decided() {
    let (ballot, stale) = (ballot(1, 2), command(9));
    let run = Run { ballot, after: Slot(5), first: Slot(5), commands: vec![stale.clone(); 3] };
    let pvalue =
        |(slot, command): (Slot, &Command)| PValue { ballot, slot, command: command.clone() };
    let accepted = run.iter().map(pvalue).collect();
    let imported = Record::Imported { promised: Some(ballot), chain: None, accepted };
    let learned = |first, count| {
        vec![Record::Learned { first: Slot(first), commands: vec![command(1); count] }]
    };
    for vote in [Record::Accepted(run), imported] {
        let commits = [learned(0, 5), learned(5, 2), vec![vote], learned(7, 2)];
        let case = damaged(&commits, &[1]);
        let found = case.open().expect("repaired").load().expect("loads");
        assert_eq!((found.known(), found.mark()), (Slot(5), Slot(9)));
        assert_eq!(found.commitments(), 1);
        case.commit(&[learned(5, 2)]);
        for below in 4..=8 {
            let mut store = case.open().expect("opens");
            assert_eq!(store.recovery().lost, u64::from(below < 8), "the gap goes with its slots");
            let found = store.load().expect("loads");
            assert_eq!(found.known(), Slot(9));
            assert!(found.votes(Slot(0)).all(|(_, vote)| vote.command != stale), "{found:?}");
            store.commit(&found.trim(Slot(below))).expect("committed");
        }
    }
}

/// Checks that a repaired log accepts commits, and is repaired at each start until a trim heals it.
#[test]
fn a_repaired_log_goes_on() {
    let case = damaged(&decided(0..20), &[3]);
    case.commit(&decided(20..25));
    let mut store = case.open().expect("repaired again");
    assert_eq!(store.recovery().lost, 1);
    let trim = store.load().expect("loads").trim(Slot(15));
    store.commit(&trim).expect("committed");
    drop(store);
    let mut store = case.open().expect("opens");
    assert_eq!(store.recovery().lost, 0);
    let found = store.load().expect("loads");
    assert_eq!((found.trimmed(), found.known(), found.mark()), (Slot(15), Slot(24), Slot(24)));
}

/// Fails if values have no numbers: a missing value in the middle would not be detected.
#[test]
fn a_gap_in_the_numbers_is_refused_with_its_place() {
    let case = TestStore::with(&slots(0..6));
    case.log().change(gone(3..4)).expect("removed");
    assert!(case.damage().starts_with(
        "log record 3 is missing (found record 4 instead); the lost data may include votes"
    ));
}

/// Fails if values do not contain their own numbers: swapped values would be accepted.
#[test]
fn swapped_values_are_refused() {
    let case = TestStore::with(&slots(0..6));
    let log = case.log();
    let values = log.values().expect("read");
    log.append(2, &[values[4].1.to_vec()]).expect("written");
    log.append(4, &[values[2].1.to_vec()]).expect("written");
    drop(log);
    assert!(case.damage().starts_with(
        "log record 2 has the wrong sequence number (4); the lost data may include votes"
    ));
}

#[test]
fn a_value_that_fails_its_checksum_is_refused_with_its_place() {
    let case = TestStore::with(&slots(0..6));
    let log = case.log();
    let mut value = log.values().expect("read")[3].1.to_vec();
    value[40] ^= 1;
    log.append(3, &[value]).expect("written");
    drop(log);
    assert!(
        case.damage()
            .starts_with("log record 3 has an invalid checksum; the lost data may include votes")
    );
}
