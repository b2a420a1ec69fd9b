//! Writers, a reader and contenders for a lock use two gateways, while leaders and gateways are
//! killed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use libtest_mimic::Failed;
use serde_json::Value;
use tokio::time::sleep;

use super::http_client::{Answer, ApiGateway, Http};
use super::running;
use crate::support::{TestCluster, scale, until};

const LAST_LINE: &str = "the end";

/// The state of a run. The work is split into one part per kill, so that each kill interrupts
/// calls.
struct Run {
    gateways: [Http; 2],
    random: RefCell<fastrand::Rng>,
    lines: Work,
    grants: Work,
    kills: u64,
    /// The number of parts that may begin.
    opened: Cell<u64>,
    is_followed: Cell<bool>,
}

struct Work {
    total: u64,
    begun: Cell<u64>,
}

/// The interval in which a client believed that it held the lock.
#[derive(Debug)]
struct Grant {
    token: u64,
    from: Instant,
    until: Instant,
}

/// Fails if a gateway drops the key, if a resumed stream skips or repeats a line, or if a call for
/// a queued hold answers 200. The lines without keys show that the check finds duplicates.
pub(super) async fn run() -> Result<(), Failed> {
    let mut cluster = running("all", 3).await?;
    let mut gateways =
        [ApiGateway::start(&cluster, "").await?, ApiGateway::start(&cluster, "").await?];
    let run = Run {
        gateways: gateways.each_ref().map(|gateway| gateway.http.clone()),
        random: fastrand::Rng::with_seed(scale::seed()).into(),
        lines: Work { total: scale::count(300, 1000), begun: 0.into() },
        grants: Work { total: scale::count(60, 200), begun: 0.into() },
        kills: scale::count(6, 18),
        opened: 0.into(),
        is_followed: false.into(),
    };
    let working = async {
        until("the stream has begun", async || Ok(run.is_followed.get())).await?;
        let (acknowledged, grants, ()) = tokio::try_join!(
            try_join_all((0..8).map(|_| run.write())),
            try_join_all((0..4).map(|rival| run.compete(rival))),
            run.kill(&mut cluster, &mut gateways),
        )?;
        run.call("POST /v1/lines", LAST_LINE, Some(LAST_LINE)).await?.ok();
        Ok::<_, Failed>((acknowledged.concat(), grants))
    };
    let ((acknowledged, grants), followed) = tokio::try_join!(working, run.follow())?;

    let log = run.gateways[0].retrying().lines(1000).await?;
    let until_last = log.iter().position(|line| line["text"] == LAST_LINE).ok_or("no last line")?;
    assert!(followed == log[..=until_last], "the stream differs from the log");
    let duplicates = |prefix: &str| {
        let texts = log.iter().filter_map(|line| line["text"].as_str()?.strip_prefix(prefix));
        texts.clone().count() - texts.collect::<BTreeSet<_>>().len()
    };
    assert_eq!((acknowledged.len() as u64, duplicates("keyed ")), (run.lines.total, 0));
    for (text, slot) in acknowledged {
        assert!(log.iter().any(|line| line["slot"] == slot && line["text"] == text), "{text}");
    }
    assert!(duplicates("plain ") as u64 >= run.lines.total / 10, "retries without keys");

    let mut grants: Vec<Grant> = grants.into_iter().flatten().collect();
    grants.sort_by_key(|grant| grant.token);
    assert_eq!(grants.len() as u64, run.grants.total);
    for pair in grants.windows(2) {
        assert!(pair[0].token < pair[1].token && pair[0].until <= pair[1].from, "{pair:?}");
    }
    Ok(())
}

impl Run {
    fn any_gateway(&self) -> &Http {
        &self.gateways[self.random.borrow_mut().usize(..2)]
    }

    /// Repeats a call at random gateways until its outcome is known.
    async fn call(&self, request: &str, body: &str, key: Option<&str>) -> Result<Answer, Failed> {
        until(request, async || {
            let gateway = self.any_gateway();
            let gateway = key.map_or_else(|| gateway.clone(), |key| gateway.key(key));
            let answer = gateway.try_send(request, body.as_bytes()).await.ok();
            // A gateway may die between the head and the body of its answer.
            Ok(answer.filter(|it| it.status == 204 || it.status != 503 && !it.json().is_null()))
        })
        .await
    }

    /// Returns whether this many half parts of the work have begun.
    fn has_begun(&self, work: &Work, halves: u64) -> bool {
        2 * work.begun.get() * self.kills >= halves * work.total
    }

    /// Returns the number of the next piece of work, as soon as its part is open.
    async fn next(&self, work: &Work) -> Result<Option<u64>, Failed> {
        until("the next part", async || Ok(!self.has_begun(work, 2 * self.opened.get()))).await?;
        let number = work.begun.replace(work.begun.get() + 1);
        Ok((number < work.total).then_some(number))
    }

    /// Writes each line with an idempotency key and without. Returns the slots of the lines with
    /// keys.
    async fn write(&self) -> Result<Vec<(String, Value)>, Failed> {
        let mut acknowledged = Vec::new();
        while let Some(number) = self.next(&self.lines).await? {
            let (keyed, plain) = (format!("keyed {number}"), format!("plain {number}"));
            // Every tenth answer counts as lost, in addition to those that the kills destroy.
            for _ in 0..if number % 10 == 0 { 2 } else { 1 } {
                let slot = self.call("POST /v1/lines", &keyed, Some(&keyed)).await?.ok();
                acknowledged.push((keyed.clone(), slot["slot"].clone()));
                self.call("POST /v1/lines", &plain, None).await?.ok();
            }
            acknowledged.dedup();
            sleep(Duration::from_millis(10)).await;
        }
        Ok(acknowledged)
    }

    async fn compete(&self, rival: u8) -> Result<Vec<Grant>, Failed> {
        let (mut grants, mut id) = (Vec::new(), 0);
        while self.next(&self.grants).await?.is_some() {
            let hold = |id| format!("/v1/locks/prize/holds/{rival}-{id}");
            let (sent, grant) = until("a grant", async || {
                let (sent, put) = (Instant::now(), format!("PUT {}?wait_ms=300", hold(id)));
                let answer = self.call(&put, "", None).await?;
                id += u32::from(answer.status == 410);
                Ok((!matches!(answer.status, 410 | 423)).then(|| (sent, answer.ok())))
            })
            .await?;
            let from = Instant::now();
            sleep(Duration::from_millis(5)).await;
            let ttl = Duration::from_millis(grant["ttl_ms"].as_u64().ok_or("no time to live")?);
            let token = grant["token"].as_u64().ok_or("no token")?;
            grants.push(Grant { token, from, until: Instant::now().min(sent + ttl) });
            assert_eq!(self.call(&format!("DELETE {}", hold(id)), "", None).await?.status, 204);
            id += 1;
        }
        Ok(grants)
    }

    /// Follows the log from its end, as an `EventSource` behind a proxy does.
    async fn follow(&self) -> Result<Vec<Value>, Failed> {
        let (mut lines, mut last_id) = (Vec::new(), String::new());
        loop {
            let resume = format!("Last-Event-ID: {last_id}");
            let open = async || Ok(self.any_gateway().with(&resume).follow("").await.ok());
            let mut stream = until("a stream opens", open).await?;
            while let Some(event) = stream.next().await? {
                last_id = event.id;
                self.is_followed.set(true);
                let is_last = event.data["text"] == LAST_LINE;
                lines.extend(event.name.is_empty().then_some(event.data));
                if is_last {
                    return Ok(lines);
                }
            }
        }
    }

    /// Kills the leader and both gateways in a random order, each in the middle of a part.
    async fn kill(
        &self,
        cluster: &mut TestCluster,
        gateways: &mut [ApiGateway],
    ) -> Result<(), Failed> {
        let mut victims: Vec<usize> = (0..self.kills as usize).map(|kill| kill % 3).collect();
        self.random.borrow_mut().shuffle(&mut victims);
        for (part, victim) in (1..).zip(victims) {
            self.opened.set(part);
            let is_due = async || Ok(self.has_begun(&self.lines, 2 * part - 1));
            until("the writers go on", is_due).await?;
            if let Some(gateway) = gateways.get_mut(victim) {
                gateway.kill_and_restart().await?;
            } else {
                let leader = cluster.wait_for_leader().await?;
                cluster.kill(leader);
                cluster.restart(&[leader]).await?;
            }
            until("the rivals go on", async || Ok(self.has_begun(&self.grants, 2 * part))).await?;
        }
        self.opened.set(2 * self.kills);
        Ok(())
    }
}
