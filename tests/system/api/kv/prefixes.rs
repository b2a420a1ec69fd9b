//! Reads and deletes a prefix as a whole.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use indelible::services::kv::{Change, Error, KvClient};
use libtest_mimic::{Failed, Trial};
use rexpect::process::WaitStatus;
use rexpect::session::{PtySession, spawn_command};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::prefix_readers::{Pairs, PrefixReader};
use super::{kv, open_client};
use crate::api::clients::PYTHON;
use crate::api::gaps::cut;
use crate::api::http_client::{ApiGateway, Http};
use crate::api::python::Installed;
use crate::api::{formatted, running};
use crate::support::exit::USAGE;
use crate::support::need::Need::{Program, Released};
use crate::support::released;
use crate::support::throttle::Throttle;
use crate::support::{PROGRAM, Run, TIMEOUT, TestCluster, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let old = released::newest();
    let (python, with_old) = ([Program(PYTHON)], [Program(PYTHON), Released(old)]);
    vec![
        test_if("api::kv::large_prefix_survives_leader_kills", &python, || large_prefix(*PROGRAM)),
        test_if(
            "api::kv::large_prefix_works_with_nodes_of_the_previous_release",
            &with_old,
            || large_prefix(old.program),
        ),
        test("api::kv::prefix_reads_are_consistent_under_writes", || consistency(*PROGRAM)),
        test_if(
            "api::kv::prefix_reads_are_consistent_on_nodes_of_the_previous_release",
            &[Released(old)],
            || consistency(old.program),
        ),
        test("api::kv::slow_prefix_reads_time_out_except_in_a_running_watch", slow_reads),
        test("api::kv::prefix_reads_have_the_documented_formats", formats),
        test("api::kv::prefix_deletion_asks_and_skips_changed_keys", confirmation),
        test("api::kv::prefix_deletion_needs_the_flag_and_a_prefix", safeguards),
    ]
}

/// Fails if a read or a deletion stops after one page or at a failover, or goes beyond its prefix.
/// Also fails if a token sees hidden keys, or if a page of only hidden keys ends its listing.
async fn large_prefix(node_program: &str) -> Result<(), Failed> {
    const OUTSIDE: [&str; 4] = ["ap", "app", "app0", "apple"];
    let mut cluster = TestCluster::formatted(3)?;
    for node in 0..3 {
        cluster.set_program_of(NodeId(node), Path::new(node_program));
    }
    cluster.up().await?;
    let tokens = "admin everything-0123456789abcdef\n\
                  some restricted-0123456789abcdef topic:app/0007 topic:app/29* topic:apple\n";
    fs::write(cluster.path("tokens"), tokens)?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let python = Installed::in_folder_of(&cluster)?;

    let client = open_client(&cluster)?;
    let all: Pairs = (0..3000).map(|it| (format!("app/{it:04}"), format!("value {it}"))).collect();
    for chunk in all.chunks(250) {
        try_join_all(chunk.iter().map(|(key, value)| client.put(key, value))).await?;
    }
    try_join_all(OUTSIDE.map(|key| client.put(key, "outside"))).await?;

    let permitted = [&all[7..8], &all[2900..]].concat();
    let through_gateway =
        |secret| PrefixReader::through_gateway(&gateway.http, &python, secret, "app/");
    let mut readers = Vec::new();
    readers.extend(PrefixReader::native(&cluster, "app/")?.map(|reader| (reader, &all)));
    readers.extend(through_gateway("everything-0123456789abcdef").map(|reader| (reader, &all)));
    readers
        .extend(through_gateway("restricted-0123456789abcdef").map(|reader| (reader, &permitted)));
    read_during_failover(&mut cluster, &mut readers).await?;

    delete_during_failover(&mut cluster).await?;
    assert!(kv(&cluster, "list").run()?.success()?.lines().eq(OUTSIDE));
    for (reader, _) in &mut readers {
        reader.expect(&[]).await?;
    }
    Ok(())
}

/// Kills the leader while all readers repeat their reads.
async fn read_during_failover(
    cluster: &mut TestCluster,
    readers: &mut [(PrefixReader, &Pairs)],
) -> Result<(), Failed> {
    try_join_all(readers.iter_mut().map(|(reader, expected)| reader.expect(expected))).await?;
    let is_over = Cell::new(false);
    let reading = readers.iter_mut().map(async |(reader, expected)| {
        while !is_over.get() {
            reader.expect(expected).await?;
        }
        Ok::<(), Failed>(())
    });
    let killing = async {
        let leader = cluster.wait_for_leader().await?;
        cluster.kill(leader);
        cluster.wait_for_leader().await?;
        is_over.set(true);
        cluster.restart(&[leader]).await
    };
    tokio::try_join!(try_join_all(reading), killing).map(drop)
}

/// Deletes `app/`, and kills the leader after the first 100 of its 3,000 keys.
async fn delete_during_failover(cluster: &mut TestCluster) -> Result<(), Failed> {
    let leader = cluster.wait_for_leader().await?;
    let mut watch = open_client(cluster)?.watch("app/").await?;
    let output = cluster.path("deleted");
    let mut deletion =
        kv(cluster, "del --prefix app/ --yes").stdout(File::create(&output)?).start()?;
    let mut deleted = 0;
    while deleted < 3000 {
        if let Change::Delete(_) = timeout(TIMEOUT, watch.recv()).await?? {
            deleted += 1;
            if deleted == 100 {
                cluster.kill(leader);
            }
        }
    }
    assert!(deletion.ended().await?.success());
    let printed = fs::read_to_string(output)?;
    let end = "  app/0009\n  and 2990 more\ndeleted 3000, skipped 0\n";
    assert!(printed.contains("\"app/\": 3000\n") && printed.ends_with(end), "{printed}");
    cluster.restart(&[leader]).await
}

/// A writer sets `app/a` and then `app/z` to the same rising number, with more than a page between
/// them. Fails if a read returns a pair that never existed, or a position that is not its own.
async fn consistency(node_program: &str) -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(1)?;
    cluster.set_program_of(NodeId(0), Path::new(node_program));
    cluster.up().await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let client = open_client(&cluster)?;
    for key in ["app/m1", "app/m2", "app/m3"] {
        client.put(key, &"x".repeat(150 << 10)).await?;
    }
    let write = async |number: u64| {
        client.put("app/a", &number.to_string()).await?;
        client.put("app/z", &number.to_string()).await
    };
    write(0).await?;

    let routes = [
        ("/v1/kv?prefix=app/&", "keys", "key", "position"),
        ("/v1/topics/app%2F*/last?", "events", "topic", "next"),
    ];
    for (path, items, name, position) in routes {
        let first = gateway.http.call(&format!("GET {path}")).await?.ok();
        client.put("app/b", "new").await?;
        client.delete("app/m1").await?;
        let end = write(0).await?.0 + 1;
        let (slots, last) = follow_cursor(&gateway.http, path, first, items, name).await?;
        assert!(
            slots.iter().map(|(key, slot)| (key.clone(), *slot)).eq(client
                .list("app/")
                .await?
                .into_iter()
                .map(|(key, slot)| (key, slot.0))),
            "{path}: {slots:?}"
        );
        assert_eq!(last[position], end, "{path}");
        client.put("app/m1", &"x".repeat(150 << 10)).await?;
    }

    let is_over = Cell::new(false);
    let writing = async {
        for number in (1..).take_while(|_| !is_over.get()) {
            write(number).await?;
        }
        Ok::<(), Failed>(())
    };
    let reading = async {
        for _ in 0..20 {
            let values = client.get_prefix("app/").await?;
            let [first, .., last] = &values[..] else { return Err("too few values".into()) };
            let (a, z): (u64, u64) = (first.value.parse()?, last.value.parse()?);
            assert!(a == z || a == z + 1, "a={a} and z={z} never existed together");
        }
        is_over.set(true);
        Ok(())
    };
    tokio::try_join!(writing, reading).map(drop)
}

/// Over a slow link, each page arrives within the timeout, but all pages together cannot. Fails if
/// such a read ignores its timeout, or if that timeout ends a watch that skips to the current state.
async fn slow_reads() -> Result<(), Failed> {
    const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
    let cluster = running("all", 1).await?;
    let node: SocketAddr = cluster.address(NodeId(0)).parse()?;
    let link = Throttle::between(SocketAddr::new(node.ip(), 0), node, 1 << 20, Duration::ZERO)?;
    let mut remote = cluster.cluster().clone();
    remote.nodes[0].address = link.address().to_string();
    let (writer, reader) = (open_client(&cluster)?, KvClient::open(&remote, SHORT_TIMEOUT)?);
    writer.put("other", "").await?;
    // On a busy machine, even a single query can time out.
    let mut watch = until("the watch starts", async || Ok(reader.watch("app/").await.ok())).await?;

    let keys: Vec<String> = (0..10).map(|number| format!("app/{number}")).collect();
    let mut last = writer.put(&keys[0], "truncated").await?;
    for key in &keys {
        last = writer.put(key, &"x".repeat(190 << 10)).await?;
    }
    cut(&cluster, last.0 + 1)?;
    for key in &keys {
        let change = timeout(TIMEOUT, watch.recv()).await??;
        assert!(matches!(&change, Change::Put(it) if it.key == *key && it.value != "truncated"));
    }

    let error = until("the pages arrive", async || match reader.get_prefix("app/").await {
        Ok(_) => Err("the read has ignored its timeout".into()),
        Err(Error::TimedOut(_)) => Ok(None),
        Err(error) => Ok(Some(error)),
    });
    assert_eq!(error.await?, Error::Unfinished(SHORT_TIMEOUT));
    assert_eq!(KvClient::open(&remote, TIMEOUT)?.get_prefix("app/").await?.len(), keys.len());
    Ok(())
}

/// Adds up a page and those after it. Returns the slot of each name, and the last page.
async fn follow_cursor(
    http: &Http,
    path: &str,
    mut page: Value,
    items: &str,
    name: &str,
) -> Result<(BTreeMap<String, u64>, Value), Failed> {
    let mut slots = BTreeMap::new();
    for _ in 0..20 {
        for item in page[items].as_array().ok_or("a page lacks its items")? {
            let name = item[name].as_str().ok_or("no name")?;
            slots.insert(name.to_owned(), item["slot"].as_u64().ok_or("no slot")?);
        }
        for name in page["deleted"].as_array().ok_or("a page lacks its deletions")? {
            slots.remove(name.as_str().ok_or("no name")?);
        }
        let Some(cursor) = page["cursor"].as_str() else { return Ok((slots, page)) };
        page = http.call(&format!("GET {path}cursor={cursor}")).await?.ok();
    }
    Err("the read does not finish".into())
}

/// Fails if a value can forge a line, if JSON is parsed instead of returned as text, or if an empty
/// result is an error.
async fn formats() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let run = |line: &str| kv(&cluster, line).run()?.success();
    let text_slot = open_client(&cluster)?.put("app/a", "x\napp/c forged").await?.0;
    http.with("Content-Type: application/json")
        .send("PUT /v1/kv/app/b", "1.50")
        .await?
        .expect(204)?;
    run("put apple 1")?;

    assert_eq!(run("get --prefix app/")?, "app/a x\\u{a}app/c forged\napp/b 1.50\n");
    let single_reads = run("get app/a --json")? + &run("get app/b --json")?;
    assert_eq!(run("get --prefix app/ --json")?, single_reads);
    assert_eq!(run("get --prefix none/")?, "");
    assert_eq!(kv(&cluster, "get --prefix").arg("").run()?.success()?.lines().count(), 3);

    let json_slot = kv(&cluster, "get app/b --json").run()?.json()["slot"].take();
    let keys = json!([
        { "key": "app/a", "slot": text_slot, "value": "x\napp/c forged" },
        { "key": "app/b", "slot": json_slot, "value": "1.50" },
    ]);
    let page = http.call("GET /v1/kv?prefix=app/").await?.ok();
    let fields = json!([page["keys"], page["deleted"], page["cursor"], page["next"]]);
    assert_eq!(fields, json!([keys, [], null, null]));
    assert_eq!(http.call("GET /v1/kv?after=app/b").await?.ok()["keys"][0]["key"], "apple");
    for request in [
        "GET /v1/kv?prefix=a*",
        "GET /v1/kv?recurse",
        "GET /v1/kv?cursor=1-2",
        "GET /v1/kv?cursor=1-2-abcdef&after=a",
        "GET /v1/kv/?prefix=app/",
    ] {
        http.call(request).await?.fails("400 bad_request");
    }
    http.call("GET /v1/kv?cursor=1-2-abcdef").await?.fails("409 other_log");
    http.call("DELETE /v1/kv?prefix=app/").await?.fails("405 method_not_allowed");
    Ok(())
}

/// Fails if `del --prefix` deletes without consent, deletes a key that has changed since the
/// question, counts a missing key as skipped, deletes an event topic, or spares a register whose
/// name is not a valid key.
async fn confirmation() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let client = open_client(&cluster)?;
    for key in ["app/changed", "app/gone", "app/same"] {
        client.put(key, "1").await?;
    }
    gateway.http.publish("app%2F%2Fregister?keep=true", "1").await?;
    gateway.http.publish("app%2Fevents", "1").await?;
    let list = || kv(&cluster, "list").run()?.success();
    let ask = || -> Result<PtySession, Failed> {
        let mut terminal = on_terminal(&cluster, "del --prefix app/")?;
        let shown = terminal.exp_string("[y/N]")?;
        for part in [": 4\r\n", "  app//register\r\n", "  app/same\r\n", "cannot be undone"] {
            assert!(shown.contains(part), "{shown}");
        }
        Ok(terminal)
    };

    let mut declined = ask()?;
    declined.send_line("")?;
    expect_exit(declined, 1, "nothing was changed")?;
    let unasked = kv(&cluster, "del --prefix app/").run()?.fails(USAGE, "pass --yes")?;
    unasked.prints(USAGE, "  app/same\n")?;
    assert_eq!(list()?.lines().count(), 4);

    let mut confirmed = ask()?;
    client.put("app/changed", "2").await?;
    client.delete("app/gone").await?;
    client.put("app/new", "1").await?;
    confirmed.send_line("y")?;
    confirmed.exp_string("skipped app/changed")?;
    expect_exit(confirmed, 1, "deleted 3, skipped 1")?;
    assert_eq!(list()?, "app/changed\napp/new\n");
    assert_eq!(gateway.http.events("app%2Fevents").await?.len(), 1);

    expect_exit(on_terminal(&cluster, "del --prefix app/c --yes")?, 0, "deleted 1, skipped 0")?;
    for deleted in [1, 0] {
        let output = kv(&cluster, "del --prefix app/ --json --yes").run()?.prints(0, "")?;
        assert_eq!(output.json(), json!({ "deleted": deleted, "skipped": 0 }));
    }

    // These keys need several batches, of which the last is not full.
    let keys = Vec::from_iter((0..150).map(|number| format!("app/{number}")));
    futures_util::future::try_join_all(keys.iter().map(|key| client.put(key, "1"))).await?;
    kv(&cluster, "del --prefix app/ --yes").run()?.prints(0, "deleted 150, skipped 0")?;
    assert_eq!(list()?, "");
    Ok(())
}

fn on_terminal(cluster: &TestCluster, line: &str) -> Result<PtySession, Failed> {
    let mut command = kv(cluster, line);
    command.stdin(Stdio::inherit());
    Ok(spawn_command(command, Some(TIMEOUT.as_secs() * 1000))?)
}

fn expect_exit(mut terminal: PtySession, status: i32, text: &str) -> Result<(), Failed> {
    let printed = terminal.exp_eof()?;
    assert!(printed.contains(text), "{printed}");
    let ended = terminal.process().wait()?;
    assert!(matches!(ended, WaitStatus::Exited(_, code) if code == status), "{ended:?}: {printed}");
    Ok(())
}

/// Fails if an environment variable or an empty argument causes a mass deletion.
async fn safeguards() -> Result<(), Failed> {
    let mut cluster = formatted("all", 1)?;
    kv(&cluster, "del --prefix --yes").arg("").run()?.fails(USAGE, "the prefix is empty")?;
    kv(&cluster, "del --prefix app --if-last=1").run()?.fails(USAGE, "--if-last")?;
    kv(&cluster, "del --prefix app*").run()?.fails(USAGE, "invalid prefix")?;

    cluster.up().await?;
    kv(&cluster, "put app/a 1").run()?.success()?;
    let variables = [("INDELIBLE_PREFIX", "1"), ("INDELIBLE_YES", "1")];
    assert_eq!(kv(&cluster, "del app").envs(variables).run()?.success()?, "");
    assert_eq!(kv(&cluster, "list").run()?.success()?, "app/a\n");
    Ok(())
}
