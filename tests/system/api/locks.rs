//! Lock holds through the HTTP API in the recommended shape, and on a `lock` cluster without TLS.

use indelible::cluster::Service;
use libtest_mimic::Failed;
use serde_json::json;

use super::http_client::{ApiGateway, Http};
use super::running;
use crate::support::exit::BUSY;
use crate::support::{Run, TestCluster, only, options, until};

pub(super) async fn plain() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), only(Service::Lock))?;
    cluster.up().await?;
    let gateway = holds(&cluster).await?;
    gateway.http.call("GET /v1/lines").await?.fails("404 no_service");
    expiry(&gateway.http).await
}

/// Fails if the gateway asks about a session under the id that it has without a certificate.
pub(super) async fn encrypted() -> Result<(), Failed> {
    holds(&running("all", 1).await?).await.map(drop)
}

/// Fails if a call trusts the stored reply, answers with the caller's time to live, takes a lock
/// when it renews, or finds a hold only at the gateway that began it.
async fn holds(cluster: &TestCluster) -> Result<ApiGateway, Failed> {
    let gateways = (ApiGateway::start(cluster, "").await?, ApiGateway::start(cluster, "").await?);
    let (one, other) = (&gateways.0.http, &gateways.1.http);
    let run = |line: &str| cluster.command(line).run();

    let grant = one.call("PUT /v1/locks/b,a/holds/1?ttl_ms=600000&name=ann").await?.ok();
    let token = grant["token"].as_u64().ok_or("no token")?;
    assert_eq!(grant, json!({ "token": token, "ttl_ms": 600_000 }));
    assert_eq!(
        other.call("PUT /v1/locks/a,%20b/holds/1?ttl_ms=900000&name=ann").await?.ok(),
        grant
    );
    assert_eq!(other.call("POST /v1/locks/a,b/holds/1?name=ann").await?.ok(), grant);
    other.call("POST /v1/locks/a,b/holds/1?name=bob").await?.fails("410 hold_over");
    other.call("POST /v1/locks/free/holds/1").await?.fails("410 hold_over");

    run("lock --nowait --ttl 10s a")?.fails(BUSY, "ann")?;
    assert_eq!(
        one.call("PUT /v1/locks/free,a/holds/2").await?.fails("409 busy"),
        "lock a is held by ann"
    );
    one.call("PUT /v1/locks/free,a/holds/2").await?.fails("410 hold_over");
    assert!(one.call("GET /v1/locks/free").await?.ok()["holder"].is_null());
    run("lock jobs/x --ttl=10m --label=cli")?.success()?;
    assert!(one.call("PUT /v1/locks/jobs%2Fx/holds/1").await?.fails("409 busy").contains("cli"));
    run("lock .indelible/waits/0000000a/0000000b --ttl=10m")?.success()?;
    let markers = ("?prefix=.indelible/waits/", 0);
    for (query, names) in [("", 3), ("?prefix=jobs/", 1), ("?after=a", 2), markers] {
        let page = one.call(&format!("GET /v1/locks{query}")).await?.ok();
        assert_eq!(page["locks"].as_array().map(Vec::len), Some(names), "{page}");
    }

    // A hold keeps its place in the queue between its calls.
    let queued = |id| format!("PUT /v1/locks/a/holds/{id}?ttl_ms=600000&wait_ms=50");
    for (id, place) in [(3, 1), (4, 2), (5, 3), (3, 1)] {
        let message = one.call(&queued(id)).await?.fails("423 waiting");
        assert!(message.contains(&format!("position {place} ")), "{message}");
    }
    other.call("POST /v1/locks/a/holds/3").await?.fails("423 waiting");
    assert_eq!(other.call("DELETE /v1/locks/a/holds/4").await?.status, 204);
    let check = format!("GET /v1/locks/a?token={token}");
    let lock = one.call(&check).await?.ok();
    assert_eq!(
        json!([lock["current"], lock["holder"]["label"], lock["waiting"]]),
        json!([true, "ann", 2])
    );

    run(&format!("lock break a --token={token} --reason=test"))?.success()?;
    one.call("PUT /v1/locks/a,b/holds/1?name=ann").await?.fails("410 hold_over");
    one.call("POST /v1/locks/a,b/holds/1?name=ann").await?.fails("410 hold_over");
    assert_eq!(one.call(&check).await?.ok()["current"], false);
    let next = other.call(&queued(3)).await?.ok()["token"].as_u64();
    assert!(next > Some(token), "{next:?}");
    for _twice in 0..2 {
        assert_eq!(one.call("DELETE /v1/locks/a/holds/3").await?.status, 204);
    }
    assert!(other.call(&queued(5)).await?.ok()["token"].as_u64() > next);
    assert_eq!(one.call("DELETE /v1/locks/a/holds/never").await?.status, 204);
    Ok(gateways.0)
}

/// Fails if replicas with one name look alike, if a label hides the caller's name, or if a stream
/// misses a change of the holder or repeats a state.
pub(super) async fn watch() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let mut stream = http.stream("/v1/locks/lead").await?;
    assert_eq!(stream.event().await?.data, json!({ "name": "lead", "holder": null, "waiting": 0 }));
    for (label, shown) in [("web-1", "web-1"), ("x%20(by%20root)", "x (by root)")] {
        let hold = "/v1/locks/lead/holds/".to_owned() + label;
        let grant = http.send(&format!("PUT {hold}?ttl_ms=600000&label={label}"), "{}").await?.ok();
        let mut late = http.stream("/v1/locks/lead").await?;
        let holder = &stream.event().await?.data["holder"];
        assert_eq!(&late.event().await?.data["holder"], holder, "a new stream is current");
        let expected = json!([shown, "api", grant["token"]]);
        assert_eq!(json!([holder["label"], holder["by"], holder["token"]]), expected);
        http.call(&format!("DELETE {hold}")).await?;
        assert!(stream.event().await?.data["holder"].is_null());
    }
    // These names nearly fill the longest URL that the manual allows.
    let names: Vec<String> = (0..58).map(|number| format!("{number:01024}")).collect();
    http.call(&format!("PUT /v1/locks/{}/holds/1", names.join(","))).await?.ok();
    Ok(())
}

/// Fails if a repeated PUT does not renew, or if the gateway renews between calls.
async fn expiry(http: &Http) -> Result<(), Failed> {
    let mut id = 0;
    // On a busy machine the pause between two calls can exceed the time to live. Then try again.
    until("a hold outlives its first lease", async || {
        id += 1;
        let put = format!("PUT /v1/locks/short-{id}/holds/1?ttl_ms=1000");
        for _ in 0..8 {
            if http.call(&put).await?.status != 200 {
                return Ok(false);
            }
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
        Ok(true)
    })
    .await?;
    let rival = format!("PUT /v1/locks/short-{id}/holds/2?ttl_ms=60000&wait_ms=5000");
    until("the rival gets the lock", async || Ok(http.call(&rival).await?.status == 200)).await?;
    http.call(&format!("POST /v1/locks/short-{id}/holds/1")).await?.fails("410 hold_over");
    Ok(())
}
