//! Tests of the lock service with real nodes and many sessions in this process.
//!
//! The answers of all sessions are compared with a separate model, in the order of their slots. A
//! lock has one holder, a token is the slot of its grant, and each refusal has a reason.
//!
//! The tests fail if `unlock` does not check the token, if a held lock is granted, if a session
//! applies a request twice, if `end` frees no locks, if a follower drops requests that it should
//! forward, if a leader takes forwarded requests out of order, or if a leader answers without a
//! quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use indelible::cluster::Service;
use indelible::internals::client::Way;
use indelible::internals::tools::local::LocalCluster;
use indelible::internals::wire::Loss;
use indelible::paxos::{ClientId, NodeId, Slot};
use indelible::services::lock::client::{Error, LockClient, Outcome, Terms, Want};
use indelible::services::lock::{Ask, By, Mode, Said};
use libtest_mimic::{Failed, Trial};
use tokio::sync::Barrier;

use crate::support::final_checks::{kill_and_audit, same_state};
use crate::support::{TIMEOUT, TestCluster, master, only, scale, test};

mod model;

use model::{Op, Record};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::locks::contention_under_kills_and_loss", contention),
        test("services::locks::one_of_twenty_gets_one_lock_and_each_its_own", twenty),
        test("services::locks::no_name_has_blanks_around_it", blanks),
        test("services::locks::without_a_quorum_nothing_is_granted", quorum),
        test("services::locks::the_demonstration_ends_with_its_proof", demonstration),
        test("services::locks::a_session_outlives_its_leader_and_ends_in_silence", silence),
    ]
}

/// Names may arrive with blanks around them, as clients of 0.1.0 send them. Fails if the state
/// machine that wraps the service does not forward the service's rules.
async fn blanks() -> Result<(), Failed> {
    let mut cluster = running(3, &[]).await?;
    let (name, blank) = (Bytes::from_static(b"a"), Bytes::from_static(b" a"));
    for way in [Way::Leader, Way::Hash] {
        let open = || {
            LockClient::open(
                cluster.cluster(),
                Terms { way, patience: TIMEOUT, ..Terms::default() },
            )
        };
        let (mut one, mut other) = (open(), open());
        let granted = one.lock(std::slice::from_ref(&blank), Want::Now).await?;
        let Outcome::Granted(tokens) = granted else { return Err(format!("{granted:?}").into()) };
        assert_eq!(tokens[0].0, name);
        let busy = other.lock(std::slice::from_ref(&name), Want::Now).await?;
        assert!(matches!(busy, Outcome::Busy { .. }), "{busy:?}");
        one.end().await?;
        other.end().await?;
    }
    kill_and_audit(&mut cluster)
}

/// Starts a cluster whose clients in this process use the lock service.
pub(crate) async fn running(nodes: u16, flags: &[&str]) -> Result<TestCluster, Failed> {
    TestCluster::running_as(nodes, flags, |cluster| cluster.with_service(Service::Lock)).await
}

/// Starts a cluster that runs the lock service alone.
pub(crate) async fn alone(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::running_as(nodes, &[], only(Service::Lock)).await
}

fn terms(label: impl Into<String>) -> Terms {
    Terms { patience: TIMEOUT, label: Bytes::from(label.into()), ..Terms::default() }
}

fn names(names: &[&str]) -> Vec<Bytes> {
    names.iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect()
}

/// Runs many sessions with eight locks and five replicas. Five percent of the messages are lost,
/// and the leader is killed again and again.
async fn contention() -> Result<(), Failed> {
    let seed = scale::seed();
    let drop_seed = format!("--drop-seed={seed}");
    let mut cluster = running(5, &["--drop-messages=0.05", &drop_seed]).await?;
    let all: Vec<String> = (0..8).map(|lock| format!("lock {lock}")).collect();
    let shared = Rc::new(Shared::default());
    // An overloaded leader cannot renew all leases in time, and correctly lets sessions expire.
    let session_count: usize = scale::count(16, 64);
    let each = scale::lock_operations() / session_count as u64;
    let mut sessions = Vec::new();
    for at in 0..session_count {
        let loss = Loss::new(0.05, seed).expect("a share");
        let way = [Way::Leader, Way::Random, Way::Hash][at % 3];
        let config = cluster.cluster().clone();
        let (shared, all) = (Rc::clone(&shared), all.clone());
        let rng = Rng::with_seed(seed ^ at as u64);
        let ttl = Duration::from_secs(30);
        sessions.push(tokio::task::spawn_local(async move {
            let lock_client =
                LockClient::open(&config, Terms { loss, way, ttl, ..terms(at.to_string()) });
            Player { lock_client, shared, all, rng }.play(each).await
        }));
    }
    while !sessions.iter().all(tokio::task::JoinHandle::is_finished) {
        tokio::time::sleep(Duration::from_millis(scale::count(500, 2000))).await;
        let Some(leader) = cluster.leader().await else { continue };
        cluster.kill(leader);
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.start(leader)?;
    }
    for session in sessions {
        session.await??;
    }
    let records = shared.records.take();
    model::check(&records)?;
    cluster.ready(TIMEOUT).await?;
    kill_and_audit(&mut cluster)
}

/// The state that all sessions of this process share.
#[derive(Default)]
struct Shared {
    records: std::cell::RefCell<Vec<Record>>,
    /// The session that currently believes to hold each lock.
    believed: std::cell::RefCell<BTreeMap<Bytes, ClientId>>,
}

struct Player {
    lock_client: LockClient,
    shared: Rc<Shared>,
    all: Vec<String>,
    rng: Rng,
}

impl Player {
    async fn play(mut self, operations: u64) -> Result<(), Failed> {
        let mut done = 0;
        while done < operations {
            let wanted = self.wanted();
            let (slot, said) = self.ask(Op::Lock(wanted.clone())).await?;
            done += 1;
            let Said::Granted { tokens } = said else {
                tokio::time::sleep(Duration::from_millis(self.rng.u64(0..20))).await;
                continue;
            };
            self.believe(&wanted, slot)?;
            tokio::time::sleep(Duration::from_millis(self.rng.u64(0..3))).await;
            if self.rng.u8(0..4) == 0 {
                // The session requests its own locks again, and gets the same tokens.
                self.ask(Op::Lock(wanted.clone())).await?;
                done += 1;
            }
            self.shared
                .believed
                .borrow_mut()
                .retain(|_, session| *session != self.lock_client.id());
            for (name, token) in tokens {
                self.ask(Op::Unlock(name.clone(), token)).await?;
                done += 1;
                if self.rng.u8(0..8) == 0 {
                    // A late second `Unlock` must not free a lock that was granted since.
                    self.ask(Op::Unlock(name, token)).await?;
                    done += 1;
                }
            }
        }
        self.lock_client.end().await?;
        Ok(())
    }

    /// Selects one to three locks.
    fn wanted(&mut self) -> Vec<Bytes> {
        let count = self.rng.usize(1..4);
        let picked = self.rng.choose_multiple(self.all.iter(), count);
        picked.into_iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect()
    }

    async fn ask(&self, op: Op) -> Result<(Slot, Said), Failed> {
        let label = self.lock_client.terms().label.clone();
        let ask = match op.clone() {
            Op::Lock(names) => Ask::Lock { names, label, mode: Mode::Now },
            Op::Unlock(name, token) => Ask::Unlock { name, token: Some(token), session: None },
        };
        let (slot, said) = self.lock_client.ask(&ask).await?;
        let record = Record { slot, session: self.lock_client.id(), op, said: said.clone() };
        self.shared.records.borrow_mut().push(record);
        Ok((slot, said))
    }

    /// Checks that no other session of this process believes to hold the same locks.
    fn believe(&self, names: &[Bytes], slot: Slot) -> Result<(), Failed> {
        let mut believed = self.shared.believed.borrow_mut();
        for name in names {
            if let Some(other) = believed.insert(name.clone(), self.lock_client.id())
                && other != self.lock_client.id()
            {
                return Err(format!("{name:?} is held by {other}, and granted in {slot}").into());
            }
        }
        Ok(())
    }
}

/// Twenty sessions send their requests at the same moment, each through another replica than its
/// neighbours.
async fn twenty() -> Result<(), Failed> {
    let mut cluster = running(5, &[]).await?;
    for round in 0..scale::count(2, 5) {
        let one = ask_at_once(&cluster, |_| format!("the lock {round}")).await?;
        let granted = one.iter().filter(|outcome| matches!(outcome, Outcome::Granted(_))).count();
        assert_eq!(granted, 1, "of twenty one has it: {one:?}");
        let own = ask_at_once(&cluster, |at| format!("lock {at} of {round}")).await?;
        assert!(own.iter().all(|outcome| matches!(outcome, Outcome::Granted(_))), "{own:?}");
        let tokens: BTreeSet<Slot> = own
            .iter()
            .flat_map(|outcome| match outcome {
                Outcome::Granted(tokens) => tokens.iter().map(|(_, token)| *token).collect(),
                Outcome::Busy { .. } | Outcome::Deadlock { .. } | Outcome::Refused(_) => Vec::new(),
            })
            .collect();
        assert_eq!(tokens.len(), 20, "each has a token of its own");
    }
    kill_and_audit(&mut cluster)
}

async fn ask_at_once(
    cluster: &LocalCluster,
    lock: impl Fn(u16) -> String,
) -> Result<Vec<Outcome>, Failed> {
    let barrier = std::sync::Arc::new(Barrier::new(20));
    let mut asking = tokio::task::JoinSet::new();
    for at in 0..20u16 {
        let way = Way::Node(NodeId(at % 5));
        let mut lock_client =
            LockClient::open(cluster.cluster(), Terms { way, ..terms(at.to_string()) });
        let (barrier, wanted) = (barrier.clone(), names(&[&lock(at)]));
        asking.spawn(async move {
            barrier.wait().await;
            let outcome = lock_client.lock(&wanted, Want::Now).await;
            // Each lock stays held until all sessions have an answer.
            barrier.wait().await;
            lock_client.end().await?;
            outcome
        });
    }
    let outcomes = asking.join_all().await;
    Ok(outcomes.into_iter().collect::<Result<_, Error>>()?)
}

/// Two of five nodes may die. With three dead nodes no lock is granted, and no client gets a grant.
/// When one node is back, the service continues with the same state.
async fn quorum() -> Result<(), Failed> {
    let mut cluster = running(5, &[]).await?;
    let mut holder = LockClient::open(cluster.cluster(), terms("holder"));
    let held_names = names(&["kept"]);
    let Outcome::Granted(held) = holder.lock(&held_names, Want::Now).await? else {
        return Err("it is free".into());
    };
    let leader = cluster.leader().await.ok_or("somebody leads")?;
    let others: Vec<NodeId> = (0..5).map(NodeId).filter(|node| *node != leader).collect();
    cluster.kill_all(&[leader, others[0]]);
    assert_eq!(holder.lock(&held_names, Want::Now).await?, Outcome::Granted(held.clone()));
    cluster.kill(others[1]);
    let short_timeout = Duration::from_secs(2);
    let mut asking =
        LockClient::open(cluster.cluster(), Terms { patience: short_timeout, ..terms("asker") });
    for wanted in ["kept", "free"] {
        let answer = asking.lock(&names(&[wanted]), Want::Now).await;
        assert_eq!(answer, Err(Error::Silent(short_timeout)), "{wanted}");
    }
    cluster.start(others[1])?;
    assert_eq!(holder.lock(&held_names, Want::Now).await?, Outcome::Granted(held.clone()));
    let mut later = LockClient::open(cluster.cluster(), terms("later"));
    let refused = later.lock(&held_names, Want::Now).await?;
    let is_held = |by: &By| matches!(by, By::Held(hold) if hold.token == held[0].1);
    assert!(matches!(&refused, Outcome::Busy { by, .. } if is_held(by)), "{refused:?}");
    for node in [leader, others[0]] {
        cluster.start(node)?;
    }
    cluster.ready(TIMEOUT).await?;
    same_state(&mut cluster, 5).await?;
    kill_and_audit(&mut cluster)
}

async fn demonstration() -> Result<(), Failed> {
    master::demonstration(
        "lock",
        &["The counter reached 200", "status 76", "eve waits for pen, held by ann"],
    )
}

/// A session survives changes of leader. A silent session ends after its time to live, and not
/// before. A session that ends cleanly frees its locks at once.
async fn silence() -> Result<(), Failed> {
    let mut cluster = running(3, &[]).await?;
    let ttl = Duration::from_secs(4);
    let mut holder = LockClient::open(cluster.cluster(), Terms { ttl, ..terms("holder") });
    let wanted = names(&["it"]);
    let granted = holder.lock(&wanted, Want::Now).await?;
    for _ in 0..scale::count(2, 3) {
        let leader = cluster.leader().await.ok_or("somebody leads")?;
        cluster.kill(leader);
        tokio::time::sleep(ttl / 2).await;
        assert_eq!(holder.lock(&wanted, Want::Now).await?, granted, "the same token");
        cluster.start(leader)?;
        cluster.ready(TIMEOUT).await?;
    }
    tokio::time::sleep(ttl + ttl / 2).await;
    // This lease outlasts the wait for its lock, which only a clean end can free in time.
    let lasting = Terms { ttl: 4 * TIMEOUT, ..terms("waiting") };
    let mut waiting = LockClient::open(cluster.cluster(), lasting);
    let refused = waiting.lock(&wanted, Want::Now).await?;
    assert!(matches!(refused, Outcome::Busy { .. }), "it was kept alive: {refused:?}");
    drop(holder);
    let (fell_silent, until) = (Instant::now(), tokio::time::Instant::now() + TIMEOUT);
    let taken = waiting.lock(&wanted, Want::Queue(Some(until))).await?;
    let after = fell_silent.elapsed();
    assert!(matches!(taken, Outcome::Granted(_)), "{taken:?}");
    // Without delays, the last keep-alive was at most a quarter of the time to live ago.
    assert!(after > ttl / 2, "freed {after:?} after it fell silent");
    let mut next = LockClient::open(cluster.cluster(), terms("next"));
    let (wanting, ending) = (next.lock(&wanted, Want::Again(Some(until))), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        waiting.end().await
    });
    let (taken, ended) = tokio::join!(wanting, ending);
    ended?;
    assert!(matches!(taken?, Outcome::Granted(_)), "a clean end frees before the time to live");
    kill_and_audit(&mut cluster)
}
