//! Compares what a watch reports with prefix reads, while names change their kinds.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use indelible::services::kv::{Change, KeyValue, Watch};
use libtest_mimic::{Failed, Trial};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::open_client;
use crate::api::gaps::cut;
use crate::api::http_client::ApiGateway;
use crate::api::running;
use crate::support::{TIMEOUT, scale, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::kv::watch_deletes_a_register_that_becomes_an_event_topic", former_register),
        test("api::kv::watch_always_equals_a_prefix_read", random_writes),
        test("api::kv::watch_reports_a_backlog_in_log_order", backlog),
        test("api::kv::watch_continues_after_a_backlog_of_many_pages", long_backlog),
    ]
}

/// Returns the next change in the format of `kv watch`.
async fn next_line(watch: &mut Watch) -> Result<String, Failed> {
    match timeout(TIMEOUT, watch.recv()).await?? {
        Change::Put(KeyValue { key, value, .. }) => Ok(format!("put {key} {value}")),
        Change::Delete(key) => Ok(format!("del {key}")),
        change => Err(format!("{change:?}").into()),
    }
}

/// Fails if a watch reports a plain event as a value, or skips a kept one, whether it reads each
/// change at once or only after the name has changed its kind again.
async fn former_register() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let client = open_client(&cluster)?;
    client.put("other", "").await?;
    let mut prompt = client.watch("job").await?;
    let mut late = client.watch("job").await?;
    let steps = [
        ("job?keep=true", "1", Some("put job 1")),
        ("job", "2", Some("del job")),
        ("job", "3", None),
        ("job?keep=true", "4", Some("put job 4")),
        ("job?keep=true", "5", Some("put job 5")),
    ];
    for (target, value, line) in steps {
        gateway.http.publish(target, value).await?;
        if let Some(line) = line {
            assert_eq!(next_line(&mut prompt).await?, line);
        }
    }
    for line in steps.into_iter().filter_map(|(.., line)| line) {
        assert_eq!(next_line(&mut late).await?, line);
    }
    Ok(())
}

/// Fails if any sequence of puts, appends, deletions and truncations leaves a watch with a state
/// that differs from a prefix read, or makes it report a plain event.
async fn random_writes() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let client = open_client(&cluster)?;
    let mut rng = fastrand::Rng::with_seed(scale::seed());
    client.put("other", "").await?;
    let mut watch = client.watch("app.").await?;
    let mut watched = BTreeMap::new();
    for round in 0..scale::count(30, 200) {
        for _ in 0..rng.usize(1..8) {
            let name = ["app.a", "app.b", "app.c", "apple"][rng.usize(..4)];
            let (request, body) = match rng.u8(..12) {
                0 => (format!("PUT /v1/kv/{name}"), "1"),
                1..=4 => (format!("POST /v1/topics/{name}/events?keep=true"), "2"),
                5..=8 => (format!("POST /v1/topics/{name}/events"), "plain"),
                9 => (format!("DELETE /v1/kv/{name}"), ""),
                10 => (format!("DELETE /v1/topics/{name}"), ""),
                _ => {
                    cut(&cluster, client.put("other", "").await?.0 + 1)?;
                    continue;
                }
            };
            let response = gateway.http.send(&request, body).await?;
            // A name of the wrong kind refuses the write.
            assert!(matches!(response.status, 200 | 204 | 409), "{request}: {response:?}");
        }
        // This key sorts last, so it also comes last if the watch skips to the current state.
        let end = client.put("app.z", "").await?;
        while watched.get("app.z").is_none_or(|it: &KeyValue| it.slot < end) {
            match timeout(TIMEOUT, watch.recv()).await?? {
                Change::Put(value) => {
                    assert_ne!(value.value, "plain", "round {round}");
                    watched.insert(value.key.clone(), value);
                }
                Change::Delete(key) => assert!(watched.remove(&key).is_some(), "round {round}"),
                change => return Err(format!("{change:?}").into()),
            }
        }
        let found: Vec<KeyValue> = watched.values().cloned().collect();
        assert_eq!(found, client.get_prefix("app.").await?, "round {round}");
    }
    Ok(())
}

/// Fails if a watch loses or reorders changes that exceed one response, or that have more names
/// than one query can select.
async fn backlog() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let client = open_client(&cluster)?;
    let mut watch = client.watch("").await?;
    for (key_count, value_bytes) in [(3, 10_000), (100, 1)] {
        let keys: Vec<String> = (0..150).map(|number| (number % key_count).to_string()).collect();
        let value = "x".repeat(value_bytes);
        let mut slots = try_join_all(keys.iter().map(|key| client.put(key, &value))).await?;
        slots.sort_unstable();
        for slot in slots {
            let change = timeout(TIMEOUT, watch.recv()).await??;
            assert!(matches!(&change, Change::Put(it) if it.slot == slot), "{slot}: {change:?}");
        }
    }
    Ok(())
}

/// Fails if a watch loses, repeats or reorders a change while its subscription skips a backlog, if
/// it misses the writes that arrive meanwhile, or if a cancelled `recv` loses a page.
async fn long_backlog() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let client = open_client(&cluster)?;
    let mut watch = client.watch("app/").await?;
    // These are more keys than a query can select, and their values fill several responses.
    let keys: Vec<String> = (0..400).map(|number| format!("app/{number}")).collect();
    let value = "x".repeat(3000);
    let mut expected = try_join_all(keys.iter().map(|key| client.put(key, &value))).await?;
    expected.sort_unstable();
    let mut received = Vec::new();
    while received.len() < expected.len() {
        let cancelling = async {
            loop {
                if let Some(change) = watch.recv().now_or_never() {
                    return change;
                }
                yield_now().await;
            }
        };
        let Change::Put(KeyValue { slot, .. }) = timeout(TIMEOUT, cancelling).await?? else {
            return Err("a key was reported as deleted".into());
        };
        received.push(slot);
        if received.len() % 50 == 0 {
            client.put("other", "").await?;
            expected.push(client.put("app/late", "").await?);
        }
    }
    assert_eq!(received, expected);
    client.delete("app/0").await?;
    assert_eq!(next_line(&mut watch).await?, "del app/0");
    Ok(())
}
