//! Calls with a key that reach a released gateway first, and are repeated at this one.

use std::fs;

use libtest_mimic::{Failed, Trial};

use super::http_client::ApiGateway;
use super::running;
use crate::support::need::Need;
use crate::support::released::{self, Release};
use crate::support::test_if;

const JSON: &str = "Content-Type: application/json";
const LATIN_1: &str = "Content-Type: application/json; charset=iso-8859-1";

/// A route, a content type, and a body in which `?` stands for any word.
const CALLS: [(&str, &str, &str); 9] = [
    ("/v1/lines", JSON, r#"{"text":"?"}"#),
    ("/v1/lines", LATIN_1, r#"{"text":"Köln ?"}"#),
    ("/v1/polls", JSON, r#"{"question":"?"}"#),
    ("/v1/polls", LATIN_1, r#"{"question":"Köln ?"}"#),
    ("/hooks/secret", JSON, r#"{"text":"?"}"#),
    ("/hooks/secret", JSON, r#"{"text":"?\n<http://a|b>","attachments":[{"text":"c"}]}"#),
    ("/hooks/secret", LATIN_1, r#"{"text":"Köln\n?"}"#),
    ("/v1/topics/t/events", JSON, r#""?""#),
    ("/v1/topics/t/events", LATIN_1, r#""Köln ?""#),
];

pub(super) fn tests() -> Vec<Trial> {
    let trial = |release: &'static Release| {
        let name = format!("api::retry_is_deduplicated_after_upgrade_from_{}", release.label());
        test_if(&name, &[Need::Released(release)], move || find_copies(release))
    };
    released::since("0.3.0").iter().map(trial).collect()
}

/// Fails if a retry adds a second copy or is refused, because the releases read its key or its body
/// differently. Also fails if the search for a copy adds a line, or lets other content pass.
async fn find_copies(release: &Release) -> Result<(), Failed> {
    for flags in ["", "--tokens=tokens"] {
        let cluster = running("all", 1).await?;
        cluster.expect_warnings(&["refused a webhook", "rejected a webhook"]);
        fs::write(cluster.path("tokens"), "cron secret\n")?;
        let old = ApiGateway::start_program(release.program, &cluster, flags, &[]).await?;
        let new = ApiGateway::start(&cluster, flags).await?;
        let mut lines = 0;
        for (number, (route, kind, body)) in CALLS.into_iter().enumerate() {
            if route.starts_with("/v1/topics") && release.version == "0.3.0" {
                continue;
            }
            let request = format!("POST {route}");
            for key in [format!("k{number}"), format!(r#""q\"{number}""#)] {
                let send = async |gateway: &ApiGateway, word| {
                    let http = gateway.http.bearer("secret").key(&key).with(kind);
                    http.send(&request, body.replace('?', word)).await
                };
                let first = send(&old, "paid").await?;
                assert_eq!(first.status, 200, "{key} {body}: {}", first.body);
                assert_eq!(send(&new, "paid").await?.body, first.body, "{key} {body}");
                send(&new, "other").await?.fails("422 key_reused");
                match route {
                    // A name may have only a few open polls.
                    "/v1/polls" => {
                        let close = format!("POST /v1/polls/{}/close", first.ok()["id"]);
                        new.http.bearer("secret").call(&close).await?.ok();
                    }
                    "/v1/lines" | "/hooks/secret" => lines += 1,
                    _ => (),
                }
            }
        }
        assert_eq!(new.http.bearer("secret").lines(100).await?.len(), lines);
    }
    Ok(())
}
