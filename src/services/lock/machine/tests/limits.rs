//! Tests of the limits that keep every message within a frame.

use bytes::Bytes;

use super::{LockHarness, lock, session};
use crate::paxos::{ClientId, Slot};
use crate::rsm::{Shortage, StateMachine};
use crate::services::lock::machine::NOTIFIED_MAX;
use crate::services::lock::{Ask, Locks, Mode, Refusal, Said, ServiceMessage, Told};

/// Fails if a limit is off by one or not checked.
#[test]
fn what_breaks_a_rule_changes_nothing() {
    let of = |count: usize, bytes: usize, label: usize| Ask::Lock {
        names: (0..count).map(|at| Bytes::from(vec![at as u8; bytes])).collect(),
        label: Bytes::from(vec![0; label]),
        mode: Mode::Queue,
    };
    let (reason, long) = (Bytes::from(vec![0; 1024]), Bytes::from(vec![0; 1025]));
    let break_off = |reason: &Bytes, label: usize| Ask::Break {
        name: Bytes::from_static(b"free"),
        token: Slot(0),
        reason: reason.clone(),
        label: Bytes::from(vec![0; label]),
    };
    let cases = [
        (of(0, 1, 0), Some(Refusal::NoNames)),
        (of(65, 1, 0), Some(Refusal::TooManyNames)),
        (of(1, 0, 0), Some(Refusal::EmptyName)),
        (of(2, 1025, 0), Some(Refusal::LongName)),
        (of(1, 1, 257), Some(Refusal::LongLabel)),
        (break_off(&long, 0), Some(Refusal::LongReason)),
        (break_off(&reason, 257), Some(Refusal::LongLabel)),
        (break_off(&reason, 256), None),
        (of(64, 1024, 256), None),
    ];
    let mut service = LockHarness::default();
    for (ask, refusal) in cases {
        assert_eq!(service.locks, Locks::default(), "nothing has changed");
        let (said, _) = service.ask(session('A'), &ask);
        match refusal {
            Some(refusal) => assert_eq!(said, Said::Refused(refusal)),
            None => assert!(!matches!(said, Said::Refused(_)), "{said:?}"),
        }
    }
    assert_eq!(service.locks.table.holds().len(), 64);
    let before = service.locks.clone();
    let (reply, told) = service
        .in_next_slot(session('A'), |locks, context| Some(locks.apply(context, b"no command")));
    assert_eq!(reply.as_deref(), Some(&Said::Unreadable.encode()[..]));
    assert_eq!((told, service.locks), (Vec::new(), before));
}

/// Fails if the report of a long cycle lacks its first or last edge, or does not fit into a reply.
#[test]
fn of_a_long_cycle_the_middle_is_left_out() {
    let mut service = LockHarness::default();
    let name = |at: u128| format!("lock {at}");
    (0..40).for_each(|at| {
        service.ask(ClientId(at), &lock(&[&name(at)], Mode::Now));
    });
    (0..39).for_each(|at| {
        service.ask(ClientId(at), &lock(&[&name(at + 1)], Mode::Queue));
    });
    let (said, _) = service.ask(ClientId(39), &lock(&[&name(0)], Mode::Queue));
    let Said::Deadlock { cycle, left_out } = said else { panic!("{said:?}") };
    let waits: Vec<u128> = cycle.iter().map(|edge| edge.session.0).collect();
    let shown: Vec<u128> = std::iter::once(39).chain(0..30).chain([38]).collect();
    assert_eq!((waits, left_out), (shown, 8));
    assert_eq!(cycle.last().map(|edge| edge.holder), Some(ClientId(39)));
}

/// Fails if a freed lock notifies all retrying sessions at once, or prefers the newest.
#[test]
fn only_the_oldest_retrying_sessions_are_notified() {
    let mut service = LockHarness::default();
    let crowd = || (1000..1000 + NOTIFIED_MAX as u128 + 9).map(ClientId);
    service.ask(session('A'), &lock(&["a"], Mode::Now));
    crowd().rev().for_each(|who| drop(service.ask(who, &lock(&["a"], Mode::Retry))));
    let (_, told) = service.ask(
        session('A'),
        &Ask::Unlock { name: Bytes::from_static(b"a"), token: Some(Slot(0)), session: None },
    );
    let names = vec![Bytes::from_static(b"a")];
    let free = |who| (who, Told::Free { names: names.clone() });
    assert!(told.into_iter().eq(crowd().rev().take(NOTIFIED_MAX).map(free)));
}

/// Fails if holds or waiting requests do not count towards the limit, also after a restore, if a
/// full table refuses a retry or an unlock, or if the end of a session gives no room.
#[test]
fn a_full_table_takes_no_new_locks_until_some_are_freed() {
    let request = |number: u128, mode| Ask::Lock {
        names: (0..64).map(|at| format!("{number:500} {at:499}").into()).collect(),
        label: Bytes::new(),
        mode,
    };
    let mut service = LockHarness::default();
    let shortage = |locks: &Locks, who, ask: &Ask| locks.shortage(ClientId(who), &ask.encode());
    service.ask(ClientId(0), &request(0, Mode::Now));
    service.ask(ClientId(1000), &request(0, Mode::Retry));
    // A request counts 64 * 1,048 bytes, so 8 MiB hold 125.
    for who in 1..124 {
        assert_eq!(shortage(&service.locks, who, &request(who, Mode::Now)), None);
        service.ask(ClientId(who), &request(who, Mode::Now));
    }
    let (mut restored, new) = (Locks::default(), request(124, Mode::Now));
    restored.restore(&service.locks.snapshot());
    assert_eq!(shortage(&restored, 124, &new), Some(Shortage::Locks));
    assert_eq!(shortage(&restored, 1000, &request(0, Mode::Retry)), None);
    assert_eq!(shortage(&restored, 5, &request(5, Mode::Now)), None);
    assert_eq!(shortage(&restored, 5, &Ask::Cancel), None);
    assert_eq!([5, 1000, 124].map(|who| restored.is_owner(ClientId(who))), [true, true, false]);
    service.in_next_slot(ClientId(5), |locks, context| {
        locks.end(context);
        None
    });
    assert_eq!(shortage(&service.locks, 124, &new), None);
}

/// Fails if one caller or one session can fill the table for the others, by any choice of labels,
/// or if the reserve has no end.
#[test]
fn a_full_table_has_a_reserve_for_those_with_few_locks() {
    let request = |number: u128, label: &str| Ask::Lock {
        names: (0..64).map(|at| format!("{number:500} {at:499}").into()).collect(),
        label: label.to_owned().into(),
        mode: Mode::Now,
    };
    // Returns how many requests are granted before the first refusal.
    let fill = |service: &mut LockHarness, from: u128, asker: &dyn Fn(u128) -> (u128, String)| {
        (from..).position(|number| {
            let (who, label) = asker(number);
            let ask = request(number, &label);
            let is_refused = service.locks.shortage(ClientId(who), &ask.encode()).is_some();
            if !is_refused {
                service.ask(ClientId(who), &ask);
            }
            is_refused
        })
    };
    let mut service = LockHarness::default();
    let of_token = |number| (number, format!("{number:3} (by x) (by bot)"));
    // A request counts 64 * 1,067 bytes, so 8 MiB hold 122, and a share holds 12.
    assert_eq!(fill(&mut service, 0, &of_token), Some(122));
    assert_eq!(fill(&mut service, 200, &|number| (200, format!("{number:19}"))), Some(12));
    assert_eq!(fill(&mut service, 300, &|number| (number, format!("{number:19}"))), Some(13));
}

/// Fails if the holds of one caller can take all sessions of the cluster.
#[test]
fn a_caller_with_many_locks_gets_no_further_session() {
    let request = |number: u128, label: &'static str| Ask::Lock {
        names: (0..50).map(|at| format!("{number} {at}").into()).collect(),
        label: label.into(),
        mode: Mode::Now,
    };
    let mut service = LockHarness::default();
    let is_refused = |service: &LockHarness, who, label| {
        service.locks.shortage(ClientId(who), &request(1000, label).encode()).is_some()
    };
    for number in 0..1000 {
        assert!(!is_refused(&service, number, "bot"));
        service.ask(ClientId(number), &request(number, "bot"));
    }
    assert!(is_refused(&service, 1000, "job (by bot)"));
    assert!(!is_refused(&service, 1000, "ann") && !is_refused(&service, 0, "bot"));
}
