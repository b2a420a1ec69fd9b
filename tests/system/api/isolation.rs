//! A well-behaved client next to each kind of misbehaving client, at one gateway.
//!
//! The token `payroll` belongs to the well-behaved client, and `crawler` to the misbehaving one.

use std::cell::Cell;
use std::fs::{self, File};
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::internals::net::raise_file_limit;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::Value;
use tokio::time::sleep;

use super::clients::PYTHON;
use super::http_client::{ApiGateway, Http};
use super::{formatted, running};
use crate::snapshots::behind_link;
use crate::support::need::Need;
use crate::support::{Run, TestCluster, command, released, test, test_if, until};

/// The gateway's limit on streams, and its limit on lock waits.
const LIMIT: u64 = 256;

/// The gateway's limit on concurrent requests.
const REQUESTS_MAX: u64 = 512;

/// The pause before a client repeats a request.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::isolation::a_client_keeps_its_lock_next_to_misbehaving_ones", async || {
            misbehaving(SharedGateway::start().await?).await
        }),
        test("api::isolation::a_client_keeps_its_lock_over_a_delayed_link", delayed_link),
        test("api::isolation::a_stalled_leader_causes_no_rejected_renewal", stalled_leader),
        test("api::isolation::pollers_of_large_events_block_no_lock_or_register", large_events),
        test_if(
            "api::isolation::the_released_python_client_waits_for_a_busy_lock",
            &[Need::Program(PYTHON)],
            released_client,
        ),
    ]
}

/// A gateway with two tokens. `payroll` holds the lock `payday`, and `crawler` holds `index`.
struct SharedGateway {
    gateway: ApiGateway,
    payroll: Http,
    crawler: Http,
    /// The response with which `payroll` got its lock.
    grant: Value,
    cluster: TestCluster,
}

/// Fails if any request of the well-behaved client fails, or if it loses its lock.
async fn misbehaving(shared: SharedGateway) -> Result<(), Failed> {
    let is_done = Cell::new(false);
    let behaving = async {
        while !is_done.get() {
            shared.write_and_renew().await?;
            sleep(PAUSE).await;
        }
        Ok::<_, Failed>(())
    };
    let misbehaving = async {
        shared.send_large_bodies_with_a_revoked_token().await?;
        shared.leak_streams().await?;
        shared.with_all_wait_slots_taken(shared.acquire_without_a_wait_slot()).await?;
        shared.leak_connections().await?;
        is_done.set(true);
        Ok(())
    };
    tokio::try_join!(behaving, misbehaving).map(drop)
}

/// Like [`misbehaving`], with a round trip of 40 ms between the gateway and the leader.
async fn delayed_link() -> Result<(), Failed> {
    let mut cluster = formatted("all", 1)?;
    let _link = behind_link(&mut cluster, NodeId(0), (100 << 20, Duration::from_millis(20)))?;
    cluster.up().await?;
    misbehaving(SharedGateway::start_on(cluster).await?).await
}

/// Fails if writers or pollers can take the slots of renewals and releases, or if lock waiters can
/// take more than three quarters of the other slots.
async fn stalled_leader() -> Result<(), Failed> {
    for (request, body, slots) in [
        ("POST /v1/topics/pages/events", "1", REQUESTS_MAX),
        ("GET /v1/topics/pages/events?last=1", "", REQUESTS_MAX),
        ("PUT /v1/locks/index/holds/ID?ttl_ms=600000&wait_ms=8000", "", REQUESTS_MAX * 3 / 4),
    ] {
        let mut shared = SharedGateway::start().await?;
        shared.cluster.expect_faults();
        shared.cluster.stop(NodeId(0));
        let is_rejected = Cell::new(false);
        let worker = async |id: u64| -> Result<(), Failed> {
            let request = request.replace("ID", &id.to_string());
            loop {
                if shared.crawler.send(&request, body).await?.status == 429 {
                    is_rejected.set(true);
                    sleep(PAUSE).await;
                }
            }
        };
        let holder = async {
            until("the crawler is at its limit", async || Ok(is_rejected.get())).await?;
            let requests = ["POST /v1/locks/payday/holds/1", "DELETE /v1/locks/other/holds/1"];
            // An admitted request waits for the leader until it times out.
            for answer in try_join_all(requests.map(|it| shared.payroll.call(it))).await? {
                answer.fails("503 unavailable");
            }
            Ok(())
        };
        tokio::select! {
            failed = try_join_all((0..slots + 20).map(worker)) => failed.map(drop),
            result = holder => result,
        }?;
        shared.cluster.resume(NodeId(0));
        let renewal = shared.payroll.retrying().call("POST /v1/locks/payday/holds/1").await?;
        assert_eq!(renewal.ok(), shared.grant);
    }
    Ok(())
}

/// Fails if reads near the end of the log, which count as short, lose responses or cause other
/// requests to fail when their events are large.
async fn large_events() -> Result<(), Failed> {
    let shared = SharedGateway::start().await?;
    let event = format!("\"{}\"", "x".repeat(180 << 10));
    for _ in 0..8 {
        shared.crawler.publish("pages", &event).await?;
    }
    // Small responses make the gateway expect more of them.
    for _ in 0..30 {
        shared.crawler.call("GET /v1/topics/quiet/events?from=0").await?.ok();
    }
    let reader = async |_| {
        let page = shared.crawler.call("GET /v1/topics/pages/events?from=0").await?.ok();
        assert_eq!(page["events"][0]["data"].as_str().map(str::len), Some(180 << 10));
        Ok::<_, Failed>(())
    };
    let holder = async {
        shared.write_and_renew().await?;
        shared.payroll.call("GET /v1/topics/salaries/last").await?.expect(200)
    };
    tokio::try_join!(try_join_all((0..64).map(reader)), holder).map(drop)
}

/// Fails if a request without a wait slot gets a status after which the client gives up.
async fn released_client() -> Result<(), Failed> {
    const SCRIPT: &str = r#"
import logging, sys
from indelible import Client
logging.basicConfig()
with Client(sys.argv[1], secret="payroll-0123456789abcdef", timeout=120) as client, client.lock("report"):
    print("acquired")
"#;
    let shared = SharedGateway::start().await?;
    shared.crawler.call("PUT /v1/locks/report/holds/1?ttl_ms=600000").await?.ok();
    let output = shared.cluster.path("python.out");
    let file = File::create(&output)?;
    let mut python = command(PYTHON, "-B -c");
    python.args([SCRIPT, &format!("http://{}", shared.payroll.address)]);
    python.env("PYTHONPATH", released::newest().python_client()).env("no_proxy", "*");
    python.stdout(file.try_clone()?).stderr(file);
    let waiting = async {
        let mut python = python.start()?;
        until("the client has been rejected twice", async || {
            let printed = fs::read_to_string(&output)?;
            assert!(python.is_alive() && !printed.contains("acquired"), "{printed}");
            Ok(printed.matches("waiting for locks").count() >= 2)
        })
        .await?;
        shared.crawler.call("DELETE /v1/locks/report/holds/1").await?.expect(204)?;
        let status = python.ended().await?;
        let printed = fs::read_to_string(&output)?;
        assert!(status.success() && printed.contains("acquired"), "{printed}");
        Ok(())
    };
    shared.with_all_wait_slots_taken(waiting).await
}

impl SharedGateway {
    async fn start() -> Result<SharedGateway, Failed> {
        SharedGateway::start_on(running("all", 1).await?).await
    }

    async fn start_on(cluster: TestCluster) -> Result<SharedGateway, Failed> {
        raise_file_limit();
        cluster.expect_warnings(&["rejecting requests: too many"]);
        fs::write(
            cluster.path("tokens"),
            "payroll payroll-0123456789abcdef\ncrawler crawler-0123456789abcdef\n",
        )?;
        let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
        let [payroll, crawler] = ["payroll", "crawler"]
            .map(|name| gateway.http.bearer(&format!("{name}-0123456789abcdef")));
        let grant = payroll.call("PUT /v1/locks/payday/holds/1?ttl_ms=600000").await?.ok();
        crawler.call("PUT /v1/locks/index/holds/first?ttl_ms=600000").await?.ok();
        Ok(SharedGateway { gateway, payroll, crawler, grant, cluster })
    }

    /// One round of the well-behaved client, with a new connection for each request. Every renewal
    /// must succeed, so the test does not depend on the lock's time to live.
    async fn write_and_renew(&self) -> Result<(), Failed> {
        self.payroll.publish("salaries", "1").await?;
        assert_eq!(self.payroll.call("POST /v1/locks/payday/holds/1").await?.ok(), self.grant);
        self.gateway.http.call("GET /livez").await?.expect(200)?;
        // The gateway's readiness probe has a timeout of 2 s, which a busy machine can exceed.
        self.gateway.http.retrying().call("GET /readyz").await?.expect(200).map(drop)
    }

    /// Waits for the warning about a limit, and checks that the first one names the crawler.
    async fn expect_crawler_in_log(&self, limit: &str) -> Result<(), Failed> {
        let find = async || {
            let log = self.gateway.log();
            let mut lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            Ok(lines.find(|line| line.contains(limit)).map(str::to_owned))
        };
        let warning = until("the rejection is logged", find).await?;
        assert!(warning.contains("client \"crawler\" is using"), "{warning}");
        Ok(())
    }

    /// Fails if the gateway closes a connection instead of reading the body that it rejects.
    async fn send_large_bodies_with_a_revoked_token(&self) -> Result<(), Failed> {
        let mut connection = self.gateway.http.bearer("revoked").connect().await?;
        for _ in 0..5 {
            let answer = connection.send("POST /v1/topics/a/events", &"x".repeat(1 << 20)).await?;
            answer.fails("401 unauthorized");
        }
        Ok(())
    }

    /// Fails if one token cannot use all streams, if closed streams still count for their token, if
    /// the log names the rejected token, or if every rejection is logged.
    async fn leak_streams(&self) -> Result<(), Failed> {
        const PATH: &str = "/v1/topics/pages/events";
        let open = async |http: &Http, count| {
            let mut streams = Vec::new();
            for _ in 0..count {
                streams.push(http.stream(PATH).await?);
            }
            Ok::<_, Failed>(streams)
        };
        let mut own = open(&self.payroll, LIMIT).await?;
        own.truncate(1);
        until("the streams close", async || Ok(self.payroll.in_use("streams").await? == 1)).await?;
        let _leaked = open(&self.crawler, LIMIT - 1).await?;

        let follower = self.payroll.with("Accept: text/event-stream");
        for _ in 0..2 {
            follower.call(&format!("GET {PATH}")).await?.fails("429 limit");
        }
        self.expect_crawler_in_log("open streams").await?;
        self.write_and_renew().await?;
        assert_eq!(self.gateway.log().matches("open streams").count(), 1);
        Ok(())
    }

    /// Runs `work` while more of the crawler's workers wait for `index` than the gateway allows.
    /// A wait ends after 8 s, so a slot is occasionally free for a moment.
    async fn with_all_wait_slots_taken(
        &self,
        work: impl Future<Output = Result<(), Failed>>,
    ) -> Result<(), Failed> {
        let worker = async |id| -> Result<(), Failed> {
            let request = format!("PUT /v1/locks/index/holds/{id}?ttl_ms=600000&wait_ms=8000");
            loop {
                if self.crawler.call(&request).await?.status != 423 {
                    sleep(PAUSE).await;
                }
            }
        };
        let working = async {
            let is_full = async || Ok(self.crawler.in_use("waits").await? == LIMIT);
            until("all wait slots are taken", is_full).await?;
            work.await
        };
        tokio::select! {
            failed = try_join_all((0..LIMIT + 4).map(worker)) => failed.map(drop),
            result = working => result,
        }
    }

    /// Fails if a free lock is rejected, if a rejection queues a new hold or uses up its id, or if
    /// a queued hold loses its place or is not told of its grant.
    async fn acquire_without_a_wait_slot(&self) -> Result<(), Failed> {
        let put = async |lock: &str, id: u32| {
            let request = format!("PUT /v1/locks/{lock}/holds/{id}?ttl_ms=600000&wait_ms=1");
            self.payroll.call(&request).await
        };
        for number in 0..5 {
            put(&format!("free-{number}"), 1).await?.ok();
        }

        // Hold 2 of this lock was queued at a different gateway.
        put("invoices", 1).await?.ok();
        let other = ApiGateway::start(&self.cluster, "--tokens=tokens").await?;
        let queue = "PUT /v1/locks/invoices/holds/2?ttl_ms=600000&wait_ms=1";
        other.http.bearer("payroll-0123456789abcdef").call(queue).await?.fails("423 waiting");
        let is_rejected = async || Ok(put("invoices", 2).await?.error() == "429 limit");
        until("the queued hold is rejected", is_rejected).await?;

        let mut id = 2;
        until("a new hold is rejected", async || {
            id += 1;
            let answer = put("invoices", id).await?;
            if answer.status == 423 {
                self.payroll.call(&format!("DELETE /v1/locks/invoices/holds/{id}")).await?;
            }
            Ok(answer.error() == "429 limit")
        })
        .await?;
        assert_eq!(self.payroll.call("GET /v1/locks/invoices").await?.ok()["waiting"], 1);
        self.expect_crawler_in_log("waiting for locks").await?;
        self.write_and_renew().await?;

        for (holder, next) in [(1, 2), (2, id)] {
            let release = format!("DELETE /v1/locks/invoices/holds/{holder}");
            self.payroll.call(&release).await?.expect(204)?;
            put("invoices", next).await?.ok();
        }
        Ok(())
    }

    /// Fails if idle connections fill the port, which accepts 1,024.
    async fn leak_connections(&self) -> Result<(), Failed> {
        let mut leaked = Vec::new();
        for _ in 0..1100 {
            let mut connection = self.crawler.connect().await?;
            connection.send("GET /livez", "").await?.expect(200)?;
            leaked.push(connection);
        }
        self.write_and_renew().await
    }
}
