//! Tests how the active version appears in an encoded snapshot.

use bytes::Bytes;

use crate::paxos::{
    ClientId, Command, Request, RequestNumber, Retain, RetentionPolicy, Slot, TimeCheck,
};
use crate::rsm::versions::testing::Counter;
use crate::rsm::{Executor, Snapshot, StateMachine};
use crate::wire::codec;

fn after(newest: u32, activates: bool) -> Executor<Counter> {
    let mut executor = Executor::new(Counter::knowing(newest)).with_checkpoints(2);
    let request = |number| {
        let (number, body) = (RequestNumber(number), Bytes::from_static(b"tag"));
        let (client, low_water) = (ClientId(1), number);
        Command::Request(Request { client, number, low_water, ttl_ms: 0, time_ms: 0, body })
    };
    let own = || if activates { Command::Activate(2) } else { Command::Noop };
    for command in [request(1), own(), request(2), own()] {
        executor.apply(executor.applied(), &command);
    }
    executor
}

/// Fails if the versions that a program knows show in its snapshot or its checkpoint.
#[test]
fn inactive_version_changes_no_snapshot_or_checkpoint() {
    let (old, new) = (after(1, false).snapshot(), after(2, false).snapshot());
    assert_eq!(codec::encode(&old), codec::encode(&new));
}

/// Fails if the layout changes, if a snapshot loses the version or its slot, if a repeated
/// activation counts, or if an older program restores the snapshot.
#[test]
fn the_active_version_survives_a_snapshot() {
    let bytes = codec::encode(&after(2, true).snapshot());
    assert_eq!(bytes, include_bytes!("../../../tests/fixtures/snapshot.versioned"));
    let snapshot: Snapshot = codec::decode(&bytes).expect("readable");
    let mut restored = Executor::new(Counter::knowing(2));
    restored.restore(&snapshot);
    assert_eq!((restored.version(), restored.machine().snapshot()), (2, vec![0, 1]));
    let missing = [0, 2].map(|slot| restored.missing_version(Slot(slot), b"tag"));
    assert_eq!(missing, [Some(2), None]);
    let refused = Executor::new(Counter::knowing(1)).try_restore(&snapshot);
    let why = refused.expect_err("an older program").to_string();
    assert!(why.contains("version 2 of the service, but this binary supports only"), "{why}");
}

/// Fails if the layout of the retention in a snapshot changes, without or with time checks.
#[test]
fn retention_has_a_fixed_layout() {
    let mut executor = after(2, true);
    executor.archive_mut().append(Slot(1), Bytes::from_static(b"cut"));
    executor.archive_mut().append(Slot(3), Bytes::from_static(b"kept"));
    let policy = RetentionPolicy::new(Some(1000), Some(2000));
    for order in [Retain::Policy(policy, Vec::new()), Retain::Before(Slot(2))] {
        executor.apply(executor.applied(), &Command::Retain(order));
    }
    let snapshot = fixture("snapshot.retention", &executor);
    assert_eq!((snapshot.base().entries, snapshot), (1, executor.snapshot()));

    for (time_ms, previous) in [(100, None), (9000, Some(Slot(6)))] {
        let check = TimeCheck { time_ms, previous, elapsed_ms: 20, order: None };
        executor.apply(executor.applied(), &Command::TimeCheck(check));
    }
    assert!(executor.retention().waiting().is_some());
    assert_eq!(fixture("snapshot.aging", &executor), executor.snapshot());
}

/// Fails if the encoding leaves out the activations, the retention or an ended session.
#[test]
fn a_snapshot_carries_the_whole_state_of_the_executor() {
    let mut executor = after(2, true);
    let client = ClientId(2);
    let number = RequestNumber(1);
    let body = Bytes::new();
    let leased = Request { client, number, low_water: number, ttl_ms: 5, time_ms: 0, body };
    let cut = Command::Retain(Retain::Before(Slot(2)));
    for command in [Command::Request(leased), Command::End(client), cut] {
        executor.apply(executor.applied(), &command);
    }
    let sessions = codec::decode(&codec::encode(&executor.snapshot().sessions)).expect("readable");
    let mut restored = Executor::new(Counter::knowing(2));
    restored.restore(&Snapshot { sessions, ..executor.snapshot() });
    assert_eq!((restored.version(), restored.archive().first()), (2, Slot(2)));
    assert!(restored.sessions().has_ended(client));
}

/// Reads a stored snapshot, which `UPDATE_GOLDENFILES` first replaces with that of the executor.
fn fixture(name: &str, executor: &Executor<Counter>) -> Snapshot {
    let path = format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, codec::encode(&executor.snapshot())).expect("writable");
    }
    codec::decode(&std::fs::read(path).expect("a file")).expect("readable")
}
