//! Tests that a room or an API that asks for no secret serves only its own machine.

use libtest_mimic::{Failed, Trial};
use serde_json::json;

use super::tab::Web;
use crate::api::http_client::ApiGateway;
use crate::support::{TestCluster, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("web::gateway::a_room_without_a_code_serves_only_this_machine", local_only),
        test("web::gateway::an_api_without_tokens_serves_only_this_machine", local_api),
    ]
}

/// The headers of requests that come through a proxy, or from a different machine.
const REMOTE: [&str; 8] = [
    "X-Forwarded-For: 192.0.2.7",
    "X-Forwarded-Proto: https",
    "Forwarded: for=192.0.2.7",
    "Via: 1.1 proxy",
    "X-Real-IP: 192.0.2.7",
    "Host: 192.0.2.1:8080",
    "Host: room.example",
    // nginx replaces the host by default.
    "Origin: http://room.example",
];

/// The headers of a browser on this machine, also at the other end of an SSH tunnel.
const LOCAL: [&str; 4] = [
    "",
    "Host: localhost:9999\nOrigin: http://localhost:9999",
    "Host: [::1]:9999\nOrigin: http://[::1]:9999",
    "Host: 127.0.0.2",
];

const REJECTED_HOST: &str = "requests for room.example will be rejected";

/// Fails if a proxy or `--host` alone opens the room, if a refusal lacks the remedy or comes
/// without a warning at startup, if a local browser or a health check is refused, or if a join code
/// or `--open` is not enough.
async fn local_only() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.expect_warnings(&["rejected a web request", REJECTED_HOST]);
    let start = |flags: &str| {
        Web::start(&cluster, &mut cluster.command(&format!("web --host=room.example {flags}")))
    };

    let closed = start("")?;
    closed.wait_for_log(REJECTED_HOST).await?;
    for headers in REMOTE {
        for request in ["GET /", "GET /socket", "POST /socket"] {
            let refusal = closed.http(request, headers).await?.expect(403)?;
            assert!(refusal.contains("--join-code-file") && refusal.contains("--open"));
        }
        closed.http("GET /livez", headers).await?.expect(200)?;
    }
    closed.wait_for_log("This room has no join code or login").await?;
    assert!(closed.tab_with(&[("x-forwarded-for", "192.0.2.7")], json!({})).await.is_err());
    for headers in LOCAL {
        closed.http("GET /", headers).await?.expect(200)?;
    }
    cluster.send("hello\n")?;
    closed.tab(json!({})).await?.lines_until("hello").await?;

    for flags in ["--open", "--join-code=blue-tiger-42"] {
        let web = start(flags)?;
        for headers in REMOTE {
            web.http("GET /", headers).await?.expect(200)?;
        }
    }
    Ok(())
}

/// Fails if the API admits a request that the room rejects, if `--open` or `--host` opens the API,
/// or if a local program or a health check is refused.
async fn local_api() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.expect_warnings(&["rejected a webhook", REJECTED_HOST]);
    let api = ApiGateway::start(&cluster, "--open --host=room.example").await?;
    until("a warning", async || Ok(api.log().contains(REJECTED_HOST))).await?;
    let with = |headers: &str| headers.lines().fold(api.http.clone(), |http, it| http.with(it));
    for headers in REMOTE {
        for request in ["GET /v1/lines", "DELETE /v1/kv/key", "POST /hooks/any"] {
            let response = with(headers).call(request).await?;
            assert!(response.fails("403 forbidden").contains("--tokens"), "{request} {headers}");
        }
        with(headers).call("GET /livez").await?.expect(200)?;
    }
    for headers in LOCAL {
        with(headers).call("GET /v1/lines").await?.expect(200)?;
    }
    Ok(())
}
