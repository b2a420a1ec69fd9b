//! Conditional appends at two gateways, under kills, pauses and partitions.
//!
//! Each workload also runs without its condition, which shows that its check can fail.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::internals::tools::local::Options;
use indelible::internals::wire::Order;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::http_client::{Answer, ApiGateway, Http};
use super::topics::post;
use crate::support::{TestCluster, options, scale, until};

/// The time after which a client first turns to another gateway. It doubles with each attempt.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);

/// The duration of a pause. It exceeds the timeout of a call and the time to live of a hold.
const PAUSE: Duration = Duration::from_secs(2);

/// The highest value of the counter without a condition.
const PLAIN_GOAL: u64 = 40;

#[derive(Clone, Copy)]
enum Fault {
    KillGateway,
    PauseGateway,
    KillLeader,
    PauseLeader,
    IsolateLeader,
}

/// The state of a run. The counting is split into one part per fault, so that each fault interrupts
/// calls.
struct Run {
    gateways: [Http; 2],
    random: RefCell<fastrand::Rng>,
    goal: u64,
    /// The highest value that a client has written, and the highest that it may write for now.
    counted: Cell<u64>,
    allowed: Cell<u64>,
    /// The number of times that a worker has written after its hold had passed to another.
    deposed: Cell<u64>,
}

/// Fails if the gateway drops `if_last` or `token`, or checks them outside the event's slot.
pub(super) async fn run() -> Result<(), Failed> {
    let options = Options { allow_faults: true, ..options(3) };
    let mut cluster = TestCluster::new(options, |cluster| cluster.with_all_services())?;
    cluster.up().await?;
    let mut gateways =
        [ApiGateway::start(&cluster, "").await?, ApiGateway::start(&cluster, "").await?];
    let run = Run {
        gateways: gateways.each_ref().map(|gateway| gateway.http.clone()),
        random: fastrand::Rng::with_seed(scale::seed()).into(),
        goal: scale::count(100, 2000),
        counted: 0.into(),
        allowed: 0.into(),
        deposed: 0.into(),
    };
    let (acknowledged, ..) = tokio::try_join!(
        try_join_all((0..8).map(|client| run.count(client))),
        try_join_all((0..2).map(|worker| run.work(worker))),
        run.inject(&mut cluster, &mut gateways),
    )?;
    try_join_all((0..8).map(|_| run.count_without_condition())).await?;

    let values = async |topic| {
        let events = run.gateways[0].retrying().events(topic).await?;
        Ok::<Vec<u64>, Failed>(events.iter().filter_map(|event| event["data"].as_u64()).collect())
    };
    let counts_up = |values: &[u64]| values.iter().copied().eq(1..=values.len() as u64);
    let (counter, mut acknowledged) = (values("counter").await?, acknowledged.concat());
    assert!(counts_up(&counter) && counter.len() as u64 == run.goal, "{counter:?}");
    acknowledged.sort_unstable();
    assert_eq!(acknowledged, counter, "exactly one client has won each value");
    assert!(!counts_up(&values("plain-counter").await?), "without `if_last`");
    let tokens = values("work").await?;
    assert!(tokens.is_sorted() && tokens.first() < tokens.last(), "{tokens:?}");
    assert!(!values("plain-work").await?.is_sorted(), "without `token`");
    Ok(())
}

impl Run {
    /// Repeats a call at random gateways until its outcome is known.
    async fn call(&self, request: &str, body: &str) -> Result<Answer, Failed> {
        let mut limit = CALL_TIMEOUT / 2;
        until(request, async || {
            limit = (limit * 2).min(CALL_TIMEOUT * 8);
            let gateway = &self.gateways[self.random.borrow_mut().usize(..2)];
            let answer = timeout(limit, gateway.try_send(request, body.as_bytes())).await;
            // A gateway may die between the head and the body of its answer.
            let is_known =
                |it: &Answer| it.status == 204 || it.status != 503 && !it.json().is_null();
            Ok(answer.ok().and_then(Result::ok).filter(is_known))
        })
        .await
    }

    /// Returns the slot of a counter's last event as `if_last` takes it, and the counter's value.
    async fn read(&self, topic: &str) -> Result<(String, u64), Failed> {
        let page = self.call(&format!("GET /v1/topics/{topic}/events?last=1"), "").await?.ok();
        Ok(match &page["events"][0] {
            Value::Null => ("none".to_owned(), 0),
            event => (event["slot"].to_string(), event["data"].as_u64().ok_or("no value")?),
        })
    }

    /// Counts by compare-and-set. Returns the values that this client has written.
    async fn count(&self, client: u8) -> Result<Vec<u64>, Failed> {
        let mut written = Vec::new();
        loop {
            let (last, value) = self.read("counter").await?;
            if value >= self.goal {
                return Ok(written);
            }
            until("the next part", async || Ok(value < self.allowed.get())).await?;
            // The sequence number gives a retry the outcome of its first copy.
            let producer = format!("producer={client}&seq={}", written.len() + 1);
            let request = post(&format!("counter?if_last={last}&{producer}"));
            let answer = self.call(&request, &(value + 1).to_string()).await?;
            if answer.status == 200 {
                written.push(value + 1);
                self.counted.set(self.counted.get().max(value + 1));
            } else {
                answer.fails("412 not_last");
            }
        }
    }

    async fn count_without_condition(&self) -> Result<(), Failed> {
        while let (_, value @ ..PLAIN_GOAL) = self.read("plain-counter").await? {
            self.call(&post("plain-counter"), &(value + 1).to_string()).await?.ok();
        }
        Ok(())
    }

    /// Takes the lock in turn with another worker, and writes its token as events. The worker never
    /// renews its hold, and writes once more after it has lost it, like a process that was paused.
    async fn work(&self, worker: u8) -> Result<(), Failed> {
        let mut id = 0;
        while self.counted.get() < self.goal || self.deposed.get() < 2 {
            let put = format!("PUT /v1/locks/leader/holds/{worker}-{id}?ttl_ms=1000&wait_ms=300");
            let answer = self.call(&put, "").await?;
            id += u32::from(answer.status != 423);
            if matches!(answer.status, 410 | 423) {
                continue;
            }
            let token = answer.ok()["token"].to_string();
            let fenced = post(&format!("work?lock=leader&token={token}"));
            while self.call(&fenced, &token).await?.status == 200 {
                self.call(&post("plain-work"), &token).await?.ok();
                sleep(Duration::from_millis(20)).await;
            }
            // The pause lets the successor write first.
            sleep(Duration::from_millis(500)).await;
            let (_, newest) = self.read("plain-work").await?;
            self.call(&fenced, &token).await?.fails("412 not_held");
            self.call(&post("plain-work"), &token).await?.ok();
            self.deposed.set(self.deposed.get() + u64::from(newest > token.parse()?));
        }
        Ok(())
    }

    /// Injects each kind of fault, in a random order and in the middle of a part of the counting.
    async fn inject(
        &self,
        cluster: &mut TestCluster,
        gateways: &mut [ApiGateway],
    ) -> Result<(), Failed> {
        use Fault::{IsolateLeader, KillGateway, KillLeader, PauseGateway, PauseLeader};
        let kinds = [KillGateway, PauseGateway, KillLeader, PauseLeader, IsolateLeader];
        let mut faults = kinds.repeat(scale::count(1, 2));
        self.random.borrow_mut().shuffle(&mut faults);
        let part = self.goal / faults.len() as u64;
        for (at, fault) in (0..).zip(faults) {
            self.allowed.set((at + 1) * part);
            for value in self.counted.get()..=at * part + part / 2 {
                until("the clients count", async || Ok(self.counted.get() >= value)).await?;
            }
            let (gateway, leader) =
                (&mut gateways[at as usize % 2], cluster.wait_for_leader().await?);
            match fault {
                KillGateway => gateway.kill_and_restart().await?,
                PauseGateway => {
                    gateway.process.signal(Signal::STOP)?;
                    sleep(PAUSE).await;
                    gateway.process.signal(Signal::CONT)?;
                }
                KillLeader => {
                    cluster.kill(leader);
                    cluster.restart(&[leader]).await?;
                }
                PauseLeader => {
                    cluster.stop(leader);
                    sleep(PAUSE).await;
                    cluster.resume(leader);
                }
                IsolateLeader => {
                    lose(cluster, leader, 100).await?;
                    sleep(PAUSE).await;
                    lose(cluster, leader, 0).await?;
                }
            }
        }
        Ok(())
    }
}

/// Makes all links of a node lose a share of their messages.
async fn lose(cluster: &mut TestCluster, node: NodeId, percent: u8) -> Result<(), Failed> {
    for other in (0..3).map(NodeId).filter(|other| *other != node) {
        cluster.order(node, Order::Lose { to: other, percent }).await?;
        cluster.order(other, Order::Lose { to: node, percent }).await?;
    }
    Ok(())
}
