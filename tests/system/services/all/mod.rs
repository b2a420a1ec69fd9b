//! Tests of clusters with `service = "all"`: every command, on real nodes.

mod erasing;
mod memory;
mod rate;
mod readers;
mod room;

use std::fs;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use indelible::client::{Options, new_id};
use indelible::cluster::{Cluster, Service};
use indelible::internals::services::chat::{History, HistoryAsk, Message};
use indelible::internals::services::poll::Settled;
use indelible::internals::tools::local::Ports;
use indelible::internals::wire::codec;
use indelible::paxos::{NodeId, Slot};
use indelible::{Client, client};
use libtest_mimic::{Failed, Trial};
use rexpect::process::WaitStatus;
use rexpect::session::spawn_command;
use rustix::process::Signal;
use tokio::time::timeout;

use self::room::Room;
use crate::support::need::Need;
use crate::support::voters::{self, Voter, poll_client};
use crate::support::{
    Run, TIMEOUT, TestCluster, exit, isolation, options, released, replace_file, test, test_if,
    until,
};

pub(crate) fn tests() -> Vec<Trial> {
    let xz = &[Need::Program("xz")];
    vec![
        test("services::all::three_services_outlive_their_leader", three_services),
        test("services::all::hidden_messages_reach_admin_tools_but_not_readers", hiding),
        test(
            "services::all::erasing_backup_omits_hidden_and_truncated_text",
            erasing::leaves_no_byte,
        ),
        test("services::all::chat_has_times_and_reports_refusals", chat),
        test("services::all::clients_of_the_library_get_their_own_service", library),
        test("services::all::only_admins_and_readers_read_keys", readers::keys),
        test("services::all::only_its_own_certificate_unlocks_a_lock", readers::unlock),
        test("services::all::certificates_name_the_cluster_and_guard_hidden_lines", certificates),
        test_if("services::all::a_chat_backup_of_a_release_is_restored", xz, chat_backup),
        test("services::all::poll_supervisors_log_nothing_until_polls_are_used", unused_polls),
        rate::benchmark(),
        memory::benchmark(),
        memory::restarts(),
    ]
}

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Creates a cluster of all services, and starts none of its nodes.
fn formatted(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::new(options(nodes), Cluster::with_all_services)
}

async fn running(nodes: u16) -> Result<TestCluster, Failed> {
    let mut cluster = formatted(nodes)?;
    cluster.up().await?;
    Ok(cluster)
}

/// Fails if the supervisors log although nobody uses polls, or stay silent once somebody does.
async fn unused_polls() -> Result<(), Failed> {
    let mut cluster = running(3).await?;
    let polls = poll_client(&cluster);
    until("both are backups", async || Ok(polls.office().await?.backups.len() == 2)).await?;
    let dead = NodeId((cluster.wait_for_leader().await?.0 + 1) % 3);
    cluster.kill(dead);
    until("a backup is gone", async || Ok(polls.office().await?.backups.len() < 2)).await?;
    let logs = || NODES.map(|node| cluster.log(node)).concat();
    let names_a_backup = |line: &str| line.contains("backup") && !line.contains("hash function");
    assert!(!logs().lines().any(names_a_backup), "{}", logs());
    output(&cluster, "poll open question --for 1h")?;
    until("the warning", async || Ok(logs().contains("has missed 5 heartbeats"))).await
}

/// Runs a command that must succeed, and returns its output.
fn output(cluster: &TestCluster, line: &str) -> Result<String, Failed> {
    cluster.command(line).run()?.success()
}

/// Sends one line as `ann`, and returns its slot.
fn say(cluster: &TestCluster, text: &str) -> Result<u64, Failed> {
    let log = cluster.send(&format!("{text}\n"))?;
    let slot = log.lines().find_map(|line| line.strip_suffix(&format!(" ann: {text}")));
    Ok(slot.ok_or(format!("no {text:?} in {log}"))?.parse()?)
}

/// Takes and releases a lock, and returns its fencing token.
fn token(cluster: &TestCluster) -> Result<u64, Failed> {
    let mut lock = cluster.command("lock door");
    Ok(lock.args(["--", "printenv", "INDELIBLE_LOCK_TOKEN"]).run()?.success()?.trim().parse()?)
}

/// Waits until the log names the leader as primary, and all other live nodes as backups.
async fn supervised(cluster: &mut TestCluster) -> Result<(), Failed> {
    let polls = poll_client(cluster);
    until("the supervisors record the primary and its backups", async || {
        let (roles, leader) = (polls.office().await?, cluster.leader().await);
        let others = cluster.alive().into_iter().filter(|node| Some(*node) != leader);
        let has_primary = roles.primary.map(|primary| NodeId(primary.id)) == leader;
        Ok(has_primary && roles.backups.keys().copied().map(NodeId).eq(others))
    })
    .await
}

/// Waits until all nodes have applied the same, and checks that `verify` finds this in their logs
/// and in these files.
async fn verified(cluster: &TestCluster, files: &str) -> Result<u64, Failed> {
    until("the logs are identical", async || {
        let verify = cluster.command(&format!("verify --json {files}")).run()?;
        let found = verify.json();
        assert_ne!(found["verdict"], "differ", "{found}");
        let is_identical = verify.status == 0 && found["verdict"] == "identical";
        Ok(found["logs"][0]["lines"].as_u64().filter(|_| is_identical))
    })
    .await
}

/// Fails if a client lacks the tag of its service, if no supervisor runs or its pace is that of a
/// poll cluster, if `join` or `replace` takes the cluster for another service, or if `--log-file`,
/// `verify`, `inspect` or `audit --acks` decodes entries as those of a chat cluster.
async fn three_services() -> Result<(), Failed> {
    let (mut cluster, ports) = (formatted(3)?, Ports::reserve(1)?);
    for node in NODES {
        let log = format!("--log-file={}", cluster.path(&format!("{}.executed", node.0)).display());
        cluster.set_flags_of(node, &[&log, "--snapshot-every=10", "--margin-slots=5"]);
    }
    assert_eq!(Cluster::read(&cluster.cluster_file())?.election, Duration::from_millis(400));
    cluster.up().await?;
    supervised(&mut cluster).await?;
    let voter = Voter::start(&cluster, "bob", "yes")?;
    voters::joined(&poll_client(&cluster), &["bob"]).await?;
    let first = (say(&cluster, "before")?, token(&cluster)?);
    cluster.command("poll open Lunch? --wait").run()?.prints(0, "(1 yes, 0 no, 0 abstained)")?;

    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader);
    supervised(&mut cluster).await?;
    let second = (say(&cluster, "after")?, token(&cluster)?);
    assert!(first.0 < first.1 && first.1 < second.0 && second.0 < second.1, "one log");
    cluster.command("poll open Tea? --wait").run()?.prints(0, "poll 2: 100 % voted yes")?;
    voter.wait_for_results("1 1 0\n2 1 0\n").await?;
    cluster.command("poll show 1").run()?.prints(0, "Lunch?")?;
    let lines = format!("{} ann: before\n{} ann: after\n", first.0, second.0);
    assert_eq!(output(&cluster, "chat")?, lines);
    assert_eq!(output(&cluster, "chat --tail=2")?, lines);

    cluster.wipe(leader)?;
    let mut replace = cluster.on_store(leader, &format!("replace {} --ballast=0", leader.0));
    let replaced = cluster.spawn(leader, &mut replace)?;
    let votes = async |node| {
        let probe = client::Probe::find_node(cluster.cluster(), node, TIMEOUT / 30).await;
        let Ok(mut probe) = probe else { return Ok(false) };
        Ok(probe.status().await.is_ok_and(|status| status.votes))
    };
    until("the new store votes", async || votes(leader).await).await?;
    let join = format!("join 3 --ballast=0 --address={}", isolation::address(ports.port(0)));
    let joined = cluster.spawn(NodeId(3), &mut cluster.on_store(NodeId(3), &join))?;
    let polls = poll_client(&cluster);
    until("both are backups", async || Ok(polls.office().await?.backups.len() == 3)).await?;
    until("the new member votes", async || votes(NodeId(3)).await).await?;
    cluster.command("status").run()?.prints(0, " leader ")?;
    let survivor = (leader.0 + 1) % 3;
    assert_eq!(
        verified(&cluster, &format!("{survivor}.executed")).await?,
        4,
        "two lines, two polls"
    );

    drop((voter, replaced, joined));
    cluster.kill_all(&NODES);
    let inspect = cluster.offline(&format!("inspect --entries node-{survivor}")).run()?;
    assert_eq!(inspect.success()?, lines);
    cluster.offline("inspect node-3").run()?.prints(0, " (all services)\n")?;
    let audit = "audit --acks=acks node-0 node-1 node-2 node-3";
    fs::write(cluster.path("acks"), &lines)?;
    cluster.command(audit).run()?.prints(0, "proved")?;
    fs::write(cluster.path("acks"), lines.replace("after", "never"))?;
    cluster.command(audit).run()?.prints(exit::REFUTED, "ann: after").map(drop)
}

/// Fails if a node sends a hidden line to a subscriber, also to one that resumes its feed, if a
/// backup or `verify` gets the filtered archive, if a restore shows the line again, or if it needs
/// no first slot.
async fn hiding() -> Result<(), Failed> {
    let mut cluster = running(1).await?;
    let out = cluster.path("followed");
    let mut follower = cluster.command("chat --follow").stdout(fs::File::create(&out)?).start()?;
    let followed = async |lines: &str| {
        until("the follower prints", async || Ok(fs::read_to_string(&out)?.ends_with(lines))).await
    };
    let mut shown = format!("{} ann: hello\n", say(&cluster, "hello")?);
    followed(&shown).await?;
    follower.signal(Signal::STOP)?;
    cluster.kill(NODES[0]);
    cluster.up().await?;
    let secret = say(&cluster, "my password")?;
    Room::open(&cluster).hide(secret).await?;
    shown += &format!("{} ann: oops\n", say(&cluster, "oops")?);
    follower.signal(Signal::CONT)?;
    followed("oops\n").await?;
    assert_eq!(fs::read_to_string(&out)?, shown);
    for flags in ["", "--tail=2"] {
        assert_eq!(output(&cluster, &format!("chat {flags}"))?, shown);
    }
    assert!(!output(&cluster, "chat --times")?.contains("password"));
    assert_eq!(verified(&cluster, "").await?, 4, "three lines, and the hiding");

    let before = token(&cluster)?;
    output(&cluster, "backup --to=live.backup")?;
    cluster.shut_down(NODES[0]).await?;
    output(&cluster, "backup --to=cold.backup --from-store=node-0")?;
    cluster.offline("inspect --entries node-0").run()?.prints(0, "my password")?;
    for backup in ["live.backup", "cold.backup"] {
        let checked = format!("{} (all)", cluster.cluster().short_name());
        cluster.offline(&format!("backup --check {backup}")).run()?.prints(0, &checked)?;
        let restore = |into: &TestCluster, flags: &str| {
            let line = format!("restore --id=0 --ballast=0 --store=restored {flags}");
            into.command(&line).arg(cluster.path(backup)).run()
        };
        restore(&cluster, "--first-slot=5000")?.fails(exit::CONFIG, "choose a different name")?;
        let mut new = formatted(1)?;
        restore(&new, "")?.fails(exit::USAGE, "Add --first-slot")?;
        restore(&new, "--first-slot=5000")?.success()?;
        new.wipe(NODES[0])?;
        fs::rename(new.path("restored"), new.store(NODES[0]))?;
        new.up().await?;
        assert_eq!(output(&new, "chat")?, shown);
        assert!(before < 5000 && token(&new)? >= 5000);
    }
    Ok(())
}

/// Fails if `chat` takes a refusal for a success, prints a line break of a message, ignores the
/// reader's zone, or accepts `--times` on a cluster without times.
async fn chat() -> Result<(), Failed> {
    let cluster = running(1).await?;
    cluster.expect_warnings(&["connection closed: this is cluster"]);
    let room = Room::open(&cluster);
    room.claim("Bob").await?;
    room.block("eve").await?;
    for (name, why) in [("bob", "is already taken"), ("eve", "has blocked this name")] {
        for flags in ["", "--follow", "--batch=3"] {
            let mut chat = cluster.command(&format!("chat --name={name} {flags}"));
            assert_eq!(chat.run_with("hi\n")?.fails(exit::FORBIDDEN, why)?.out, "");
        }
    }
    let mut typing = cluster.command("chat --name=bob");
    typing.env("TERM", "xterm").stdin(Stdio::inherit());
    let mut terminal = spawn_command(typing, Some(u64::try_from(TIMEOUT.as_millis())?))?;
    terminal.exp_string("-- connected to replica 0")?;
    terminal.send_line("hi")?;
    terminal.exp_string("is already taken")?;
    assert!(matches!(terminal.process().wait()?, WaitStatus::Exited(_, exit::FORBIDDEN)));

    let start = SystemTime::now() - Duration::from_secs(1);
    let message = Message { sender: "ann".into(), text: "one\n99 bob: two".into() };
    let client = Client::connect(cluster.cluster());
    let slot = timeout(TIMEOUT, client.submit(message.encode()).await?.reply()).await??.slot;
    let (line, end) = (format!("{slot} ann: one\\u{{a}}99 bob: two\n"), SystemTime::now());
    assert_eq!(output(&cluster, "chat")?, line);
    for (zone, minutes) in [("UTC", 0), ("IST-5:30", 330)] {
        let timed = cluster.command("chat --times").env("TZ", zone).run()?.success()?;
        let time = timed.strip_suffix(&format!(" {line}")).ok_or(timed.clone())?;
        let time = humantime::parse_rfc3339_weak(time)? - Duration::from_mins(minutes);
        assert!(start <= time && time <= end, "{zone}: {timed}");
    }
    let addresses = format!("--replicas={}", cluster.address(NODES[0]));
    let by_flags = format!("chat {addresses} --cluster-name={}", cluster.cluster().short_name());
    assert_eq!(cluster.offline(&by_flags).arg("--service=all").run()?.success()?, line);
    cluster.offline(&by_flags).run()?.fails(exit::CONFIG, "with the `all` service")?;
    cluster
        .offline(&by_flags)
        .arg("--times")
        .run()?
        .fails(exit::CONFIG, "does not record timestamps")
        .map(drop)
}

/// A program that was written for a cluster of one service reads the file of this one.
///
/// Fails if its feed or its history has the entries of another service or a tag, if a choice of the
/// service changes the identity, or if the client of an application's service is accepted.
async fn library() -> Result<(), Failed> {
    let cluster = running(1).await?;
    let config = Cluster::read(&cluster.cluster_file())?;
    let first = say(&cluster, "one")?;
    output(&cluster, "poll open Lunch? --wait")?;
    let last = say(&cluster, "two")?;
    let entries = async |client: Client| {
        let (mut pages, mut entries) = (client.subscribe(Slot(0)).await?, Vec::new());
        loop {
            let page = timeout(TIMEOUT, pages.recv()).await?.ok_or("the feed has ended")?;
            entries.extend(page.entries);
            if page.next > Slot(last) {
                return Ok::<_, Failed>(entries);
            }
        }
    };
    let chat = Client::connect(&config);
    let lines = entries(chat.clone()).await?;
    let line = |slot, text: &'static str| {
        (Slot(slot), Message { sender: "ann".into(), text: text.into() }.encode())
    };
    let found: Vec<_> = lines.iter().map(|entry| (entry.slot, entry.body.clone())).collect();
    assert_eq!(found, [line(first, "one"), line(last, "two")]);
    let history = chat.query(codec::encode(&HistoryAsk { from: Slot(0) }).into());
    assert_eq!(codec::decode::<History>(&timeout(TIMEOUT, history).await??)?.entries, lines);

    let polls = entries(Client::connect(&config.clone().with_service(Service::Poll))).await?;
    let results = codec::decode::<Settled>(&polls.first().ok_or("no result")?.body)?.0;
    assert_eq!((polls.len(), &results[0].question[..]), (1, &b"Lunch?"[..]));
    let open = |service| Client::open_service(service, &config, new_id(), Options::default());
    assert_eq!(entries(open("poll")).await?, polls);
    assert_eq!(entries(open("lock")).await?, []);
    let own = open("kv");
    until("the refusal", async || Ok(own.refusal().is_some_and(|it| it.is_final))).await
}

/// Fails if the names of members have the suffix of the identity, if the supervisor lacks a right,
/// or if a client that is no admin gets the raw archive.
async fn certificates() -> Result<(), Failed> {
    let cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    let listed = fs::read_to_string(cluster.cluster_file())?;
    replace_file(cluster.cluster_file(), format!("{listed}\n[tls]\nadmins = [\"ops\"]\n"))?;
    output(&cluster, "certs make --out certs")?;
    cluster.offline("certs client ops ann --out certs").run()?.success()?;
    let _node = cluster.spawn(NODES[0], &mut cluster.node(NODES[0], "--certs=certs/node-0"))?;
    let as_ann = |line: &str| cluster.command(&format!("{line} --certs=certs/client-ann"));
    as_ann("chat --wait=60s").run_with("hello\n")?.prints(0, " ann: hello\n")?;
    as_ann("chat --name=bob").run_with("hello\n")?.fails(exit::FORBIDDEN, "only admins")?;
    let has_primary = async || Ok(as_ann("poll status").run()?.out.contains(": primary 127."));
    until("the supervisor records the primary", has_primary).await?;
    let refused = as_ann("verify").run()?;
    assert!(refused.status != 0 && refused.out.contains("only admins may read"), "{refused:?}");
    cluster
        .command("verify --certs=certs/client-ops")
        .run()?
        .prints(0, "identical: 1 line")
        .map(drop)
}

/// The new cluster keeps the name of the old one, which its identity allows.
///
/// Fails if a line changes its slot or gets a time, or if the members begin with different states.
async fn chat_backup() -> Result<(), Failed> {
    let named = |it: Cluster| Cluster { name: "moved".to_owned(), ..it }.with_all_services();
    let mut cluster = TestCluster::new(options(3), named)?;
    released::unpack("0.2.0", "moved.", cluster.folder())?;
    for node in NODES {
        cluster.wipe(node)?;
        let restore = format!("restore moved.backup --id={} --ballast=0", node.0);
        cluster.on_store(node, &restore).run()?.prints(0, "of moved, begins at slot 83")?;
    }
    cluster.up().await?;
    let old = fs::read_to_string(cluster.path("moved.all"))?;
    assert_eq!(output(&cluster, "chat")?, old);
    let untimed: String = old.lines().map(|line| format!("---------- --:--:-- {line}\n")).collect();
    assert_eq!(output(&cluster, "chat --times")?, untimed);
    let (first, rest) = old.split_once('\n').ok_or("a line")?;
    Room::open(&cluster).hide(first.split(' ').next().ok_or("a slot")?.parse()?).await?;
    let slot = say(&cluster, "and on")?;
    assert_eq!(output(&cluster, "chat")?, format!("{rest}{slot} ann: and on\n"));
    assert!(slot >= 83 && token(&cluster)? > slot);
    verified(&cluster, "").await?;
    fs::write(cluster.path("acks"), format!("{old}{slot} ann: and on\n"))?;
    cluster.kill_all(&NODES);
    output(&cluster, "audit --acks=acks node-0 node-1 node-2").map(drop)
}
