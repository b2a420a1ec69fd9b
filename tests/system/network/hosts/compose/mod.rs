//! Runs the recipes of `docs/containers.md` on the services of `packaging/compose.yaml`.
//!
//! `engine` stands in for the container engine, and `live` has the scenario of the live view.

mod engine;
mod live;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use libtest_mimic::Failed;
use serde_json::json;

use super::image::{DOCKERFILE, ROOT};
use super::{Scenario, id_in};
use crate::support::http::Http;
use crate::support::need::Need;
use crate::support::{Run, command, data, entries, exit, released, until};
use engine::{Engine, OWNER, PAGE, give};

const REPEAT: &str = "compose::is_safe_to_repeat";
const UPGRADE: &str = "compose::takes_over_the_volumes_of_a_release";
const TOOLS: &str = "compose::cli_runs_each_part_in_the_users_folder";
const SETTINGS: &str = "compose::settings_reach_the_page_and_the_api";
const RESTORE: &str = "compose::a_backup_on_the_host_is_restored";
const LIVE: &str = "compose::live_view_buttons_require_the_key";
const LOGS: &str = "compose::nodes_log_at_info_unless_the_user_sets_a_level";
const PROXY: &str = "compose::the_page_behind_a_proxy_needs_a_join_code";
const SALVAGE: &str = "compose::the_last_volume_is_restored_with_any_folder";
const ALONE: &str = "compose::local_in_the_image_says_who_can_reach_it";

pub(super) const NAMES: [&str; 10] =
    [REPEAT, UPGRADE, TOOLS, SETTINGS, RESTORE, LIVE, LOGS, PROXY, SALVAGE, ALONE];

const NODES: [&str; 3] = ["node0", "node1", "node2"];

/// Returns what a scenario needs beside network namespaces.
pub(super) fn needs(name: &str) -> Vec<Need> {
    match name {
        LIVE => vec![Need::Compose, Need::Browser, Need::Program("chromedriver")],
        UPGRADE => vec![Need::Compose, Need::Released(released::newest())],
        _ if NAMES.contains(&name) => vec![Need::Compose],
        _ => Vec::new(),
    }
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let (name, data) = (NAMES.into_iter().find(|it| *it == name)?, data.to_owned());
    Some(Box::pin(async move {
        let engine = Engine::new(data)?;
        match name {
            REPEAT => repeat(engine).await,
            UPGRADE => upgrade(engine).await,
            TOOLS => tools(&engine),
            SETTINGS => settings(engine).await,
            RESTORE => restore(engine).await,
            LOGS => logs(engine).await,
            PROXY => proxy(engine).await,
            SALVAGE => salvage(engine).await,
            ALONE => alone(engine).await,
            _ => live::buttons(engine).await,
        }
    }))
}

/// Sends lines through the service `cli`, and returns the whole chat.
fn send(engine: &Engine, lines: &str) -> Result<String, Failed> {
    engine.run("cli", "chat --name=ann --wait=60s")?.run_with(lines)?.success()
}

/// A text of the commands for the first start.
const FIRST_START: &str = "cd packaging";

/// Fails unless the nodes run with the id of their cluster, and `.env` is the user's.
fn check_pinned(engine: &Engine) -> Result<(), Failed> {
    let status = engine.run("cli", "status")?.run()?.success()?;
    for node in NODES {
        assert_eq!(engine.services[node]["environment"]["INDELIBLE_CLUSTER_ID"], id_in(&status)?);
    }
    assert_eq!(engine.file(".env").metadata()?.uid(), OWNER);
    Ok(())
}

/// Fails if a node creates a store after the loss of all volumes.
async fn found_nothing(engine: &mut Engine) -> Result<(), Failed> {
    engine.down().await?;
    for node in NODES {
        fs::remove_dir_all(engine.volume(node))?;
        engine.start(node, "")?;
    }
    for node in NODES {
        let refused = engine.running.get_mut(node).ok_or("it was started")?.ended().await?;
        let log = engine.log(node);
        assert!(
            refused.code() == Some(exit::CONFIG) && log.contains("the cluster already exists"),
            "{log}"
        );
        assert!(!engine.volume(node).join("store/identity").exists());
    }
    Ok(())
}

/// Fails if a service needs another to start first, if an old address is kept, if an emptied volume
/// votes, if `cli` needs node 0, if the page is healthy without a majority, or if the first start
/// pins no id.
async fn repeat(mut engine: Engine) -> Result<(), Failed> {
    engine.follow(FIRST_START).await?;
    check_pinned(&engine)?;
    let pinned = fs::read(engine.file(".env"))?;
    engine.follow(FIRST_START).await?;
    assert_eq!(fs::read(engine.file(".env"))?, pinned);
    send(&engine, "first\n")?;
    engine.down().await?;
    engine.up().await?;
    assert!(send(&engine, "second\n")?.contains("first"));
    assert!(!engine.log("node0").contains("not on a persistent volume"));

    engine.stop("node1").await?;
    fs::remove_dir_all(engine.volume("node1"))?;
    engine.start("node1", "")?;
    let refused = engine.running.get_mut("node1").ok_or("it was started")?.ended().await?;
    assert_eq!(refused.code(), Some(exit::CONFIG), "{}", engine.log("node1"));
    engine.wait_for_health("node1", false).await?;
    for _ in 0..2 {
        engine.start("node1", "replace 1")?;
        engine.wait_for_health("node1", true).await?;
        engine.stop("node1").await?;
    }
    engine.up().await?;

    engine.stop("node0").await?;
    assert!(send(&engine, "third\n")?.contains("second"));
    let has_leader = async || Ok(engine.run("cli", "status")?.run()?.out.contains("leader"));
    until("the status shows a leader", has_leader).await?;
    engine.run("cli", "lock a -- true")?.run()?.success()?;
    engine.stop("node1").await?;
    engine.wait_for_health("page", false).await?;
    engine.up().await?;
    found_nothing(&mut engine).await
}

/// Starts the nodes as the compose file of release 0.3.0 does, with the previous release.
/// Fails if the variables describe another cluster than the cluster file of that release.
async fn upgrade(mut engine: Engine) -> Result<(), Failed> {
    let members = (0..3).map(|id| format!("[[node]]\nid = {id}\naddress = \"node{id}:7000\"\n"));
    let file = format!("cluster = \"room\"\nservice = \"all\"\n{}", members.collect::<String>());
    for node in NODES {
        engine.exec(node, "tee /var/lib/indelible/cluster.toml")?.run_with(&file)?.success()?;
        engine.services[node]["entrypoint"] = json!(["indelible-old"]);
        engine.services[node]["environment"] = json!({
            "INDELIBLE_CLUSTER_FILE": "/var/lib/indelible/cluster.toml",
            "INDELIBLE_STORE": "/var/lib/indelible/store",
            "INDELIBLE_LISTEN": "0.0.0.0:7000",
            "INDELIBLE_TLS": "off",
            "HEALTH_PATH": "/readyz",
        });
    }
    engine.up().await?;
    send(&engine, "before\n")?;
    engine.set_env("")?;
    for node in NODES {
        engine.stop(node).await?;
        engine.up().await?;
    }
    engine.exec("node0", "indelible status")?.run()?.success()?;
    engine.exec("node0", "indelible chat --name ann")?.run_with("after\n")?.prints(0, "before")?;
    let backup = engine.exec("node0", "indelible backup --to room.backup")?.run()?;
    backup.fails(exit::CONFIG, "in the volume /var/lib/indelible").map(drop)
}

/// Fails if `cli` cannot read the user's private files, if the user does not own what it writes, or
/// if a store that would vanish with its container is created.
fn tools(engine: &Engine) -> Result<(), Failed> {
    let script = "start 3 1\r\nsendMessage 0 hello\r\nallClear\r\nprintChatLog 0\r\n";
    engine.run("cli", "master")?.run_with(script)?.prints(0, "0 0: hello")?;
    for (name, text) in [("one.test", script), ("one.sol", "0 0: hello\r\n")] {
        fs::write(engine.file(name), text)?;
        give(&engine.file(name), OWNER)?;
    }
    engine.run("cli", "grade . --limit 60s")?.run()?.prints(0, "1 passed")?;
    let replay = engine.run("cli", "replay --seed 1 --to run.html")?.run()?;
    assert_eq!((replay.status, &*replay.err), (0, ""));
    assert_eq!(engine.file("run.html").metadata()?.uid(), OWNER);
    engine.run("cli", "master --keep")?.run()?.fails(0, "Mount a volume")?;
    engine
        .run("node0", "format --id 0 --ballast 0 --store team")?
        .run()?
        .fails(exit::CONFIG, "in the volume /var/lib/indelible")?;
    Ok(())
}

/// Fails if a setting of `.env` does not reach the page, if the API is open without tokens or
/// beyond loopback, if a published page admits everyone, or if a health check needs a secret.
async fn settings(mut engine: Engine) -> Result<(), Failed> {
    const SECRET: &str = "6f1c0a7be2d94c58a3f07d1e9b24c685";
    let get = |engine: &Engine, port: u16, path: &str, secret: &str| {
        let http = Http::new(format!("{}:{port}", engine.address("page")));
        http.with("Host: class.example").bearer(secret).fetch(&format!("GET {path}"), "")
    };
    engine.up().await?;
    assert!(get(&engine, 7080, "/", "")?.body.contains("INDELIBLE_WEB_HOST=class.example"));
    assert_eq!(get(&engine, 7080, "/livez", "")?.status, 200);
    assert!(get(&engine, 7081, "/livez", "").is_err());
    // The engine passes on the requests of a browser on the host, and those of a proxy there.
    let on_host =
        Http::new(format!("{}:7080", engine.address("page"))).with("Host: 127.0.0.1:7080");
    on_host.fetch("GET /", "")?.expect(200)?;
    let proxied = on_host.with("X-Forwarded-For: 192.0.2.7").fetch("GET /", "")?.expect(403)?;
    assert!(proxied.contains("INDELIBLE_JOIN_CODE"), "{proxied}");

    engine.stop("page").await?;
    engine.set_env("INDELIBLE_PUBLISH=0.0.0.0")?;
    engine.start("page", "")?;
    let refused = engine.running.remove("page").ok_or("it was started")?.ended().await?;
    let log = engine.log("page");
    assert!(refused.code() == Some(exit::USAGE) && log.contains("--open"), "{log}");

    engine.set_env(&format!(
        "INDELIBLE_WEB_HOST=class.example\r\nINDELIBLE_PUBLISH=0.0.0.0\r\n\
         INDELIBLE_JOIN_CODE=open sesame\r\nINDELIBLE_API_TOKENS=cron a{SECRET}, tv {SECRET} read\r\n"
    ))?;
    let ports = &engine.services["page"]["ports"];
    assert_eq!([&ports[0]["host_ip"], &ports[1]["host_ip"]], ["0.0.0.0", "127.0.0.1"]);
    assert_eq!(ports[1]["published"], "7081");
    engine.up().await?;
    assert_eq!(get(&engine, 7080, "/", "")?.status, 200);
    assert_eq!(get(&engine, 7081, "/v1/lines", SECRET)?.status, 200);
    assert_eq!(get(&engine, 7081, "/v1/lines", "wrong")?.status, 401);
    let is_ready = async || Ok(get(&engine, 7081, "/readyz", "")?.status == 200);
    until("the API is ready", is_ready).await?;
    let log = engine.log("page");
    assert!(!log.contains("http://0.0.0.0") && !log.contains(SECRET), "{log}");
    Ok(())
}

/// Fails if the image opens the room behind a proxy because its port is published on loopback, or
/// if a join code or an explicit opt-out is not enough.
async fn proxy(mut engine: Engine) -> Result<(), Failed> {
    const SETTING: &str = "INDELIBLE_TRUSTED_PROXY=127.0.0.1";
    let by_flag = "web --listen 0.0.0.0:7080 --trusted-proxy=127.0.0.1";
    for (settings, line) in [(SETTING, ""), ("", by_flag)] {
        engine.set_env(settings)?;
        engine.run("page", line)?.run_async().await?.fails(exit::USAGE, "INDELIBLE_JOIN_CODE")?;
    }
    for remedy in ["INDELIBLE_JOIN_CODE=green-tea-at-four", "INDELIBLE_WEB_OPEN=1"] {
        engine.set_env(&format!("{SETTING}\n{remedy}"))?;
        engine.start("page", "")?;
        let page = Http::new(format!("{}:7080", engine.address("page")));
        until("the gateway listens", async || Ok(page.is_ok("/livez"))).await?;
        engine.stop("page").await?;
    }
    Ok(())
}

/// Follows the recipe for two lost volumes. Fails if `restore` cannot see the backup when
/// `INDELIBLE_FOLDER` is a different directory.
async fn salvage(mut engine: Engine) -> Result<(), Failed> {
    let between = |start: &str, end: &str| {
        let found = PAGE.split_once(start).and_then(|(_, rest)| rest.split_once(end));
        found.map(|(text, _)| text).ok_or("the page has no such recipe")
    };
    engine.up().await?;
    send(&engine, "saved\n")?;
    let is_everywhere = async || Ok(engine.run("cli", "verify")?.run()?.out.contains("identical"));
    until("node 2 has the message", is_everywhere).await?;
    engine.down().await?;
    for node in ["node0", "node1"] {
        fs::remove_dir_all(engine.volume(node))?;
    }
    engine.run("node2", between("run --rm node2 ", " &&")?)?.run()?.success()?;
    engine.set_env("INDELIBLE_CLUSTER_NAME=room2\nINDELIBLE_FOLDER=./elsewhere")?;
    engine.run("restore", between("from that volume: pass `", "`")?)?.run()?.success()?;
    engine.up().await?;
    assert!(send(&engine, "again\n")?.contains("saved"));
    Ok(())
}

/// Runs the page's `docker run` example. Fails if the host cannot reach its web UI, or if `local`
/// reports an open room although it listens on the container's loopback address.
async fn alone(mut engine: Engine) -> Result<(), Failed> {
    let example = PAGE.lines().find(|line| line.trim_start().starts_with("local /var/lib/"));
    let example = example.ok_or("the page has no such example")?;
    engine.services["page"]["entrypoint"] = json!(["indelible"]);
    engine.services["page"]["environment"] = json!({});
    for (line, message, is_reachable) in [
        (example, "To join, open http://127.0.0.1:7080/#code=", true),
        (example.trim_end_matches("0.0.0.0:7080"), "listens only inside this container", false),
    ] {
        engine.start("page", line)?;
        until("the cluster has started", async || Ok(engine.log("page").contains("Ctrl-C")))
            .await?;
        let log = engine.log("page");
        assert!(log.contains(message) && log.contains("room is open") == is_reachable, "{log}");
        let page = Http::new(format!("{}:7080", engine.address("page")));
        assert_eq!(page.is_ok("/livez"), is_reachable);
        engine.stop("page").await?;
    }
    Ok(())
}

/// Fails if the nodes do not log their recovery and the election, if other services or commands in
/// a node's container log more than before, or if the level in `.env` does not reach the nodes.
async fn logs(mut engine: Engine) -> Result<(), Failed> {
    engine.up().await?;
    send(&engine, "first\n")?;
    let has_election =
        async || Ok(NODES.iter().any(|it| engine.log(it).contains("became the leader")));
    until("a node logs its election", has_election).await?;
    for node in NODES {
        assert!(engine.log(node).contains("recovered"), "{}", engine.log(node));
    }
    for service in ["page", "cli", "pin", "restore"] {
        assert!(engine.services[service]["environment"]["INDELIBLE_LOG"].is_null(), "{service}");
    }
    for line in ["status", "kv put a b", "lock a -- true", "backup --to /var/lib/indelible/backup"]
    {
        let output = engine.exec("node0", &format!("indelible {line}"))?.run()?;
        assert!(output.status == 0 && !output.err.contains("INFO"), "{line}: {output:?}");
    }

    engine.down().await?;
    let salvage =
        "backup --accept-loss --from-store /var/lib/indelible/store --to /var/lib/indelible/last";
    let output = engine.run("node0", salvage)?.run()?;
    assert!(output.status == 0 && !output.err.contains("INFO"), "{output:?}");

    engine.set_env("INDELIBLE_LOG=warn")?;
    engine.up().await?;
    for node in NODES {
        assert!(!engine.log(node).contains("INFO"), "{}", engine.log(node));
    }
    Ok(())
}

/// Fails if a refused restore changes a store, if the nodes cannot use the restored stores, also on
/// a new volume, if a former store is removed, if the new id is not pinned, or if a second restore
/// replaces the stores of the pinned cluster.
async fn restore(mut engine: Engine) -> Result<(), Failed> {
    engine.follow(FIRST_START).await?;
    send(&engine, "saved\n")?;
    let backup = engine.run("cli", "backup --to room.backup")?.run()?;
    assert_eq!((backup.status, &*backup.err), (0, ""));
    assert_eq!(engine.file("room.backup").metadata()?.uid(), OWNER);
    send(&engine, "later\n")?;
    engine.run("cli", "backup --to room.backup")?.run()?.fails(exit::EXISTS, "room.backup")?;
    let whole = fs::read(engine.file("room.backup"))?;
    fs::write(engine.file("torn.backup"), &whole[..whole.len() - 9])?;

    engine.run("restore", "room.backup")?.run()?.fails(exit::BUSY, "docker compose down")?;
    engine.down().await?;
    engine.set_env("")?;
    engine.run("restore", "room.backup")?.run()?.fails(exit::CONFIG, "INDELIBLE_CLUSTER_NAME")?;
    engine.set_env("INDELIBLE_CLUSTER_NAME=room2")?;
    engine.run("restore", "torn.backup")?.run()?.fails(exit::DISK, "is corrupted at byte")?;
    assert_eq!(entries(&engine.volume("node0"))?, [engine.volume("node0").join("store")]);

    fs::remove_dir_all(engine.volume("node2"))?;
    let output = engine.follow("restore room.backup").await?;
    assert!(output.contains("node1: moved the previous store"), "{output}");
    assert_eq!(entries(&engine.volume("node0"))?.len(), 2);
    check_pinned(&engine)?;
    let chat = send(&engine, "again\n")?;
    assert!(chat.contains("saved") && !chat.contains("later"), "{chat}");

    engine.down().await?;
    engine.run("restore", "room.backup")?.run()?.fails(exit::CONFIG, "INDELIBLE_CLUSTER_ID")?;
    assert_eq!(entries(&engine.volume("node0"))?.len(), 2);
    found_nothing(&mut engine).await
}

/// Fails if the image's build copies the docs or tests, if `.dockerignore` hides what it copies, or
/// if the manifest names a file that it does not copy.
pub(super) fn build_context() -> Result<(), Failed> {
    let (context, ignored) = (data()?, fs::read_to_string(format!("{ROOT}/.dockerignore"))?);
    let copies = DOCKERFILE.lines().filter_map(|line| line.strip_prefix("COPY "));
    let sources = copies.filter(|it| !it.starts_with("--")).filter_map(|it| it.rsplit_once(' '));
    for source in sources.flat_map(|(sources, _)| sources.split(' ')) {
        assert!(![".", "docs", "tests", "README.md"].contains(&source));
        assert!(ignored.lines().any(|line| line == format!("!{source}")), "{source}");
        let mut copy = command("cp", &format!("-r --parents {source}"));
        copy.arg(context.path()).current_dir(ROOT).run()?.success()?;
    }
    let mut cargo = command(env!("CARGO"), "metadata --offline --no-deps --format-version 1");
    cargo.current_dir(context.path()).run()?.success().map(drop)
}
