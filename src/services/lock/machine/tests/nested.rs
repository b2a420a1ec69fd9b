//! Scripted tests of markers, under both versions of the service.

use bytes::Bytes;

use super::{LockHarness, lock, session};
use crate::paxos::Slot;
use crate::rsm::{Archive, Context, StateMachine};
use crate::services::all::All;
use crate::services::lock::version::VERSION_QUERY;
use crate::services::lock::{Answer, Ask, Locks, Mode, Question, Said, ServiceMessage, markers};
use crate::wire::service_tag::{LOCK, tagged};

/// A holds `a`, and B queues for `a` and `b`. Then C, inside A, asks for `name`. Returns the reply
/// to C. `wrap` turns a message of the lock service into one of the machine.
fn inner_request(
    machine: &mut impl StateMachine,
    wrap: impl Fn(&[u8]) -> Bytes,
    name: &str,
) -> Said {
    let names = vec![markers::name(&markers::short_id(session('A')), session('C'))];
    let steps = [
        ('A', lock(&["a"], Mode::Now)),
        ('B', lock(&["a", "b"], Mode::Queue)),
        ('C', Ask::Lock { names, label: Bytes::new(), mode: Mode::Now }),
        ('C', lock(&[name], Mode::Queue)),
    ];
    let mut archive = Archive::default();
    let mut reply = Vec::new();
    for (slot, (letter, ask)) in (0..).zip(steps) {
        let mut context = Context::new(Slot(slot), &mut archive);
        context.session = session(letter);
        reply = machine.apply(&mut context, &wrap(&ask.encode()));
    }
    Said::decode(&reply).expect("a reply")
}

/// Checks which version of the lock service each version of a machine has, also after a restore.
fn check_versions<M: StateMachine + Default>(wrap: fn(&[u8]) -> Bytes, lock_versions: &[u8]) {
    assert_eq!(M::default().newest_version() as usize, lock_versions.len());
    for (version, lock_version) in (1..).zip(lock_versions) {
        for is_restored in [false, true] {
            let started = || {
                let mut machine = M::default();
                (2..=version).for_each(|version| machine.activate(version));
                if is_restored {
                    machine.restore(&machine.snapshot());
                }
                machine
            };
            let reported = started().query(&wrap(VERSION_QUERY), &Archive::default());
            assert_eq!(reported, [*lock_version]);
            let for_free = inner_request(&mut started(), wrap, "b");
            let for_outer = inner_request(&mut started(), wrap, "a");
            if *lock_version == 1 {
                assert_eq!(for_free, Said::Queued { ahead: 1 });
                assert_eq!(for_outer, Said::Queued { ahead: 1 });
            } else {
                assert_eq!(for_free, Said::Granted { tokens: vec![("b".into(), Slot(3))] });
                assert!(matches!(for_outer, Said::Deadlock { .. }), "{for_outer:?}");
            }
        }
    }
}

/// Fails if a released version follows markers: members of 0.4.0 would then diverge, and old logs
/// would replay differently. Also fails if the new version is not activated, or a restore loses it.
#[test]
fn only_new_versions_follow_markers() {
    check_versions::<Locks>(Bytes::copy_from_slice, &[1, 2]);
    check_versions::<All>(|message| tagged(LOCK, message), &[1, 1, 2, 2]);
}

/// Fails if any holder of a marker may overtake the queue.
#[test]
fn an_inner_request_keeps_its_place_behind_an_unrelated_one() {
    let mut service = LockHarness::with_version_2();
    service.ask(session('A'), &lock(&["a"], Mode::Now));
    service.ask(session('B'), &lock(&["b"], Mode::Now));
    service.ask(session('C'), &lock(&["b", "c"], Mode::Queue));
    service.nest(session('D'), &[session('A')]);
    assert_eq!(service.ask(session('D'), &lock(&["c"], Mode::Queue)).0, Said::Queued { ahead: 1 });
}

/// Fails if a list has markers, or if the search of version 1 cannot find them.
#[test]
fn markers_are_listed_only_by_their_prefix() {
    let mut service = LockHarness::default();
    service.ask(session('A'), &lock(&[".a"], Mode::Now));
    service.nest(session('B'), &[session('A')]);
    let holders = |prefix: Bytes| match service.question(&Question::List { after: None, prefix }) {
        Answer::List { locks, .. } => locks.iter().map(|(_, hold, _)| hold.session).collect(),
        _ => Vec::new(),
    };
    assert_eq!(holders("".into()), [session('A')]);
    assert_eq!(holders(".".into()), [session('A')]);
    assert_eq!(holders(markers::prefix(session('A'))), [session('B')]);
}
