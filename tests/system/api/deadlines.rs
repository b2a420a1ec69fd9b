//! The deadlines of keyed calls, at a gateway whose clock `faketime` sets.

use std::fs;
use std::time::Duration;

use futures_util::future::try_join_all;
use libtest_mimic::Failed;
use rustix::process::Signal;

use super::http_client::ApiGateway;
use super::{running, texts};
use crate::support::{Run, command};

const CALLS: [(&str, &str); 3] = [
    ("POST /v1/lines", "a line"),
    ("POST /v1/polls", r#"{"question": "a poll?"}"#),
    ("POST /v1/topics/a/events", "an event"),
];

/// Fails if a keyed call has no deadline, if its time in the socket of a paused gateway does not
/// count, or if a gateway with a wrong clock refuses a call.
pub(super) async fn run() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let (library, clock) =
        (command("faketime", "-f +0 printenv LD_PRELOAD").run()?.success()?, cluster.path("clock"));
    fs::write(&clock, "-1h")?;
    let variables = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME_TIMESTAMP_FILE", clock.to_str().ok_or("a path")?),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let mut gateway = ApiGateway::start_with(&cluster, "", &variables).await?;
    let http = gateway.http.clone();
    for (request, body) in CALLS {
        http.key(request).try_send(request, body.as_bytes()).await?.ok();
    }

    gateway.process.signal(Signal::STOP)?;
    let late = CALLS
        .map(async |(request, body)| http.key("late").try_send(request, body.as_bytes()).await);
    let resuming = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        fs::write(&clock, "-49m")?;
        gateway.process.signal(Signal::CONT)
    };
    let (answers, resumed) = tokio::join!(try_join_all(late), resuming);
    resumed?;
    for answer in answers? {
        assert!(answer.fails("503 unavailable").contains("not applied"));
    }
    // For a second after the pause, the gateway still rejects requests with keys.
    let http = http.retrying();
    assert_eq!((texts(&http.lines(10).await?), http.events("a").await?.len()), (vec!["a line"], 1));
    http.call("GET /v1/polls/2").await?.fails("404 not_found");
    http.key("later").append("later").await.map(drop)
}
