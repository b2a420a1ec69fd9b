//! What a gateway logs about its webhook.

use libtest_mimic::Failed;

use super::http_client::ApiGateway;
use super::{running, texts};
use crate::support::until;

/// Fails if a parameter loses an alert, or if an alert is refused without a line in the log. Also
/// fails if the log shows a secret or a caller's control characters, or has a line for each call.
pub(super) async fn refusals_are_logged() -> Result<(), Failed> {
    const ALERT: &str = r#"{"text":"disk full"}"#;
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["rejected a webhook"]);
    std::fs::write(
        cluster.path("tokens"),
        "alerts hunter2-a-of-a-bot\nboard hunter2-b-of-a-bot read\n",
    )?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let http = &gateway.http;
    assert_eq!(http.send("POST /hooks/hunter2-a-of-a-bot?channel=ops", ALERT).await?.body, "ok");
    assert_eq!(texts(&http.bearer("hunter2-a-of-a-bot").lines(10).await?), ["disk full"]);

    http.send("POST /hooks/hunter2-c-of-a-bot", ALERT).await?.fails("401 unauthorized");
    http.call("GET /hooks/hunter2-a-of-a-bot").await?.fails("405 method_not_allowed");
    http.with("Origin: http://other.example")
        .send("POST /hooks/hunter2-a-of-a-bot", ALERT)
        .await?
        .fails("403 forbidden");
    let quoting = r#"{"blocks":"/hooks/hunter2-a-of-a-bot \u001b[2J\u202e\nforged"}"#;
    http.send("POST /hooks/hunter2-a-of-a-bot", quoting).await?.fails("400 bad_request");
    for number in 0..100 {
        let body = format!(r#"{{"text":{number}}}"#);
        http.send("POST /hooks/hunter2-a-of-a-bot", body).await?.fails("400 bad_request");
    }
    http.send("POST /hooks/hunter2-b-of-a-bot", ALERT).await?.fails("403 forbidden");
    let last = "rejected a webhook request from 127.0.0.1 (token \"board\") with status 403";
    until("the last refusal is logged", async || Ok(gateway.log().contains(last))).await?;

    let log = gateway.log();
    for part in ["status 401", "status 405", "other.example", "(token \"alerts\")", "invalid JSON"]
    {
        assert!(log.contains(part), "{part}: {log}");
    }
    for part in ["hunter2", "\u{1b}[2J", "\u{202e}", "\nforged"] {
        assert!(!log.contains(part), "{part}: {log}");
    }
    assert!(log.matches("rejected a webhook").count() < 50, "{log}");
    Ok(())
}
