//! Tests that a room without a join code, a login or `--open` serves only its own machine.

use libtest_mimic::{Failed, Trial};
use serde_json::json;

use super::tab::Web;
use crate::support::{TestCluster, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![test("web::gateway::a_room_without_a_code_serves_only_this_machine", local_only)]
}

/// The headers of requests that come through a proxy, or from a different machine.
const REMOTE: [&str; 7] = [
    "X-Forwarded-For: 192.0.2.7",
    "X-Forwarded-Proto: https",
    "Forwarded: for=192.0.2.7",
    "Via: 1.1 proxy",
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

/// Fails if a proxy or `--host` alone opens the room, if a refusal lacks the remedy, if a local
/// browser or a health check is refused, or if a join code or `--open` is not enough.
async fn local_only() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.expect_warnings(&["rejected a web request"]);
    let start = |flags: &str| {
        Web::start(&cluster, &mut cluster.command(&format!("web --host=room.example {flags}")))
    };

    let closed = start("")?;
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
