//! A benchmark that keeps many holds through one gateway of three nodes, while the leader is
//! killed. `INDELIBLE_HOLDS` sets their number, and `INDELIBLE_SECONDS` the duration.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Measurement, Trial};
use tokio::time::{Instant, sleep, sleep_until};

use super::http_client::ApiGateway;
use super::running;
use crate::support::http::Connection;
use crate::support::{TIMEOUT, block_on};

const HOLDS: u32 = 10_000;

const TTL: Duration = Duration::from_secs(10);

/// The number of connections to the gateway. Each has one call in flight.
const CONNECTIONS: u32 = 128;

/// The settings of a run.
#[derive(Clone, Copy)]
struct Size {
    holds: u32,
    ttl: Duration,
    /// The interval between the renewals of one hold.
    interval: Duration,
    duration: Duration,
}

/// The state that the holders of a run share.
struct Run {
    size: Size,
    began: Instant,
    has_new_leader: Cell<bool>,
    renewals: Cell<u64>,
    /// The longest time from sending one successful call of a hold to the answer to the next.
    longest_gap: Cell<Duration>,
}

struct Hold {
    number: u32,
    /// The first answer, with the fencing token. Empty until the hold is acquired.
    grant: String,
    /// The time at which the last successful call was sent.
    renewed_at: Instant,
}

/// Returns the benchmark. It fails if a hold is lost, or gets another fencing token.
pub(super) fn tests() -> Vec<Trial> {
    vec![Trial::bench("api::many_holds::holds_survive_a_leader_failure", |is_test| {
        let setting = |name, default| std::env::var(name).map_or(Ok(default), |it| it.parse());
        let size = match is_test {
            // The time to live outlasts any wait, so the test does not depend on the machine's
            // speed.
            true => Size {
                holds: 50,
                ttl: 2 * TIMEOUT,
                interval: Duration::from_millis(200),
                duration: Duration::from_secs(1),
            },
            false => Size {
                holds: setting("INDELIBLE_HOLDS", HOLDS)?,
                ttl: TTL,
                interval: TTL / 3,
                duration: Duration::from_secs(setting("INDELIBLE_SECONDS", 180)?.into()),
            },
        };
        let (report, longest_gap) = block_on(keep_holds(size))?;
        if !is_test {
            eprintln!("\n{report}");
            // The cluster may keep a hold longer, but its holder must stop when its time is up.
            assert!(longest_gap < size.ttl, "a holder could not renew in time");
        }
        Ok(Some(Measurement { avg: longest_gap.as_nanos() as u64, variance: 0 }))
    })]
}

/// Returns the report, and the longest gap between two renewals.
async fn keep_holds(size: Size) -> Result<(String, Duration), Failed> {
    let mut cluster = running("all", 3).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let address = cluster.address(NodeId(0)).to_owned();
    let run = Run {
        size,
        began: Instant::now(),
        has_new_leader: Cell::new(false),
        renewals: Cell::new(0),
        longest_gap: Cell::default(),
    };
    let holders = (0..CONNECTIONS.min(size.holds)).map(|first| run.hold(&gateway, first));
    let failing_over = async {
        sleep(size.duration / 2).await;
        let leader = cluster.wait_for_leader().await?;
        cluster.kill(leader);
        cluster.wait_for_leader().await?;
        run.has_new_leader.set(true);
        cluster.restart(&[leader]).await
    };
    tokio::try_join!(try_join_all(holders), failing_over)?;
    let took = run.began.elapsed();
    let left = gateway.http.retrying().call("GET /v1/locks").await?.ok();
    assert_eq!(left["locks"], serde_json::json!([]), "all holds are released");
    let (renewals, longest_gap) = (run.renewals.get(), run.longest_gap.get());
    let report = format!(
        "{} holds of {:?} for {took:.0?}, with node 0 at {address} and a killed leader: none is \
         lost. {renewals} renewals ({:.0}/s); the longest gap between two is {longest_gap:.1?}, \
         and {:.1?} is planned",
        size.holds,
        size.ttl,
        renewals as f64 / took.as_secs_f64(),
        size.interval
    );
    Ok((report, longest_gap))
}

impl Run {
    /// Acquires, renews and releases the holds of one connection. The calls of all holds are spread
    /// evenly over the interval.
    async fn hold(&self, gateway: &ApiGateway, first: u32) -> Result<(), Failed> {
        let Size { holds, interval, duration, .. } = self.size;
        let mut connection = gateway.http.retrying().connect().await?;
        let numbers = (first..holds).step_by(CONNECTIONS as usize);
        let new = |number| Hold { number, grant: String::new(), renewed_at: self.began };
        let mut own: Vec<Hold> = numbers.map(new).collect();
        for round in 0.. {
            // Every hold is renewed at least once by the new leader.
            let is_last = self.began.elapsed() >= duration && self.has_new_leader.get();
            for hold in &mut own {
                sleep_until(self.began + interval * round + interval * hold.number / holds).await;
                self.renew(hold, &mut connection).await?;
                if is_last {
                    connection.send(&format!("DELETE {}", hold.path()), "").await?.expect(204)?;
                }
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    /// Renews a hold, or acquires it in the first round.
    async fn renew(&self, hold: &mut Hold, connection: &mut Connection) -> Result<(), Failed> {
        let sent_at = Instant::now();
        if hold.grant.is_empty() {
            let request = format!("PUT {}?ttl_ms={}", hold.path(), self.size.ttl.as_millis());
            hold.grant = connection.send(&request, "").await?.expect(200)?;
        } else {
            let grant = connection.send(&format!("POST {}", hold.path()), "").await?.expect(200);
            let gap = hold.renewed_at.elapsed();
            let at = self.began.elapsed();
            let grant =
                grant.map_err(|it| format!("at {at:.1?}, after a gap of {gap:.1?}: {it:?}"))?;
            assert_eq!(grant, hold.grant, "the token of hold {}", hold.number);
            self.longest_gap.set(self.longest_gap.get().max(gap));
            self.renewals.set(self.renewals.get() + 1);
        }
        hold.renewed_at = sent_at;
        Ok(())
    }
}

impl Hold {
    fn path(&self) -> String {
        format!("/v1/locks/job-{}/holds/one", self.number)
    }
}
