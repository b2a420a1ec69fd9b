//! Writers and watchers under leader failures, truncation and large numbers of keys.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::path::Path;

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use indelible::services::kv::{Change, Condition, Error, KvClient};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use tokio::time::timeout;

use super::{kv, open_client};
use crate::api::gaps::cut;
use crate::api::running;
use crate::support::exit::CONFIG;
use crate::support::need::Need::Released;
use crate::support::processes::Process;
use crate::support::released;
use crate::support::{PROGRAM, Run, TIMEOUT, TestCluster, scale, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let old = released::newest();
    vec![
        test("api::kv::counter_stays_exact_while_leaders_are_killed", counter),
        test("api::kv::watch_survives_truncation", || truncation(*PROGRAM)),
        test_if(
            "api::kv::watch_works_with_nodes_of_the_previous_release",
            &[Released(old)],
            || truncation(old.program),
        ),
        test("api::kv::list_and_watch_read_all_pages", many_keys),
    ]
}

/// Fails if a retried write is applied twice or reported as a conflict, if a read is stale, or if a
/// watch skips or repeats a change after a failover.
async fn counter() -> Result<(), Failed> {
    let mut cluster = running("all", 3).await?;
    let clients: Vec<KvClient> = (0..4).map(|_| open_client(&cluster)).collect::<Result<_, _>>()?;
    let mut watch = clients[0].watch("counter").await?;
    let acknowledged = RefCell::new(Vec::new());
    let count = || acknowledged.borrow().len();
    let is_done = Cell::new(false);

    let counting = clients.iter().map(async |client| {
        while !is_done.get() {
            let written = try_increment(client, count()).await?;
            acknowledged.borrow_mut().extend(written);
        }
        Ok::<(), Failed>(())
    });
    let wait_for_progress = async || {
        let goal = count() + 10;
        until("the counter advances", async || Ok(count() >= goal)).await
    };
    let killing = async {
        for _ in 0..scale::count(2, 5) {
            wait_for_progress().await?;
            let leader = cluster.wait_for_leader().await?;
            cluster.kill(leader);
            wait_for_progress().await?;
            cluster.restart(&[leader]).await?;
        }
        is_done.set(true);
        Ok(())
    };
    tokio::try_join!(try_join_all(counting), killing)?;

    let mut values = acknowledged.take();
    values.sort_unstable();
    assert!(values.iter().copied().eq(1..=values.len()), "{values:?}");
    assert_eq!(kv(&cluster, "get counter").run()?.success()?, values.len().to_string());
    for value in values {
        let change = timeout(TIMEOUT, watch.recv()).await??;
        assert!(matches!(&change, Change::Put(it) if it.value == value.to_string()), "{change:?}");
    }
    Ok(())
}

/// Returns the new value of the counter, or `None` after a conflict.
async fn try_increment(client: &KvClient, acknowledged: usize) -> Result<Option<usize>, Failed> {
    let (value, condition): (usize, _) = match client.get("counter").await? {
        Some(found) => (found.value.parse()?, Condition::LastSlot(found.slot)),
        None => (0, Condition::Missing),
    };
    assert!(value >= acknowledged, "read {value} after {acknowledged} increments");
    match client.put_if("counter", &(value + 1).to_string(), condition).await {
        Ok(_) => Ok(Some(value + 1)),
        Err(Error::Conflict { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Fails if `watch` exits at truncated history, misses a deletion in it, or repeats an unchanged
/// value. Also fails if it keeps waiting after its cluster has been replaced.
async fn truncation(node_program: &str) -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(1)?;
    cluster.set_program_of(NodeId(0), Path::new(node_program));
    cluster.up().await?;
    cluster.wait_for_id().await?;
    let client = open_client(&cluster)?;
    for key in ["app/a", "app/b", "app/c", "apple"] {
        client.put(key, "1").await?;
    }
    let output = cluster.path("watched");
    let mut watch = kv(&cluster, "watch app/");
    watch.stdout(File::create(&output)?).stderr(File::create(cluster.path("errors"))?);
    let mut watch = watch.start()?;
    let mut expected = String::new();
    let mut expect_lines = async |lines: &str| {
        expected += lines;
        until(lines, async || Ok(fs::read(&output)?.len() >= expected.len())).await?;
        assert_eq!(fs::read_to_string(&output)?, expected);
        Ok::<(), Failed>(())
    };
    expect_lines("put app/a 1\nput app/b 1\nput app/c 1\n").await?;

    // The restart closes the watcher's connection, so the next changes cannot wait in its socket.
    Process::of(watch.id()).ok_or("the watcher has exited")?.pause().await?;
    cluster.kill(NodeId(0));
    cluster.up().await?;
    client.put("app/a", "skipped").await?;
    client.delete("app/b").await?;
    cut(&cluster, client.put("app/a", "2").await?.0 + 1)?;
    watch.signal(Signal::CONT)?;
    expect_lines("del app/b\nput app/a 2\n").await?;

    client.put("apple", "2").await?;
    client.delete("apple").await?;
    client.put("app/d", "x\ndel app/c").await?;
    // A deletion would withhold the value if it came first.
    expect_lines("put app/d x\\u{a}del app/c\n").await?;
    client.delete("app/d").await?;
    expect_lines("del app/d\n").await?;

    cluster.create_again().await?;
    assert_eq!(watch.ended().await?.code(), Some(CONFIG));
    Ok(())
}

/// Fails if `list` or `watch` stops after the 1,000 keys that fit into one response.
async fn many_keys() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let client = open_client(&cluster)?;
    let keys: Vec<String> = (0..1100).map(|number| format!("{number:04}")).collect();
    try_join_all(keys.iter().map(|key| client.put(key, ""))).await?;
    assert!(client.list("").await?.iter().map(|(key, _)| key).eq(&keys));
    let mut watch = client.watch("").await?;
    for key in keys {
        let change = timeout(TIMEOUT, watch.recv()).await??;
        assert!(matches!(&change, Change::Put(it) if it.key == key), "{change:?}");
    }
    Ok(())
}
