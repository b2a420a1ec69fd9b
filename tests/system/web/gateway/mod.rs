//! `indelible web` over real WebSockets, without a browser: join codes, proxies, limits, and
//! clusters of single services. `room` tests the features of `all` clusters.

use std::fs;
use std::io::Read;
use std::process::Stdio;

use futures_util::SinkExt;
use futures_util::future::try_join_all;
use indelible::cluster::{Cluster, Service};
use indelible::internals::cluster::ELECTION_DEFAULT;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use crate::support::need::Need;
use crate::support::{
    Run, TestCluster, command, data, exit, indelible, only, options, test, test_if,
};

mod benchmarks;
mod export;
mod local_only;
mod moderation;
mod room;
mod service;
pub(crate) mod tab;

use tab::{Web, random_id};

pub(crate) fn tests() -> Vec<Trial> {
    let own = [
        Trial::test("web::gateway::wrong_flags_are_named_and_secrets_are_not", flags),
        test("web::gateway::nothing_is_sent_without_the_join_code", join_code),
        test_if(
            "web::gateway::a_room_beyond_loopback_needs_a_code_a_login_or_open",
            &[Need::Network],
            open_room,
        ),
        test("web::gateway::a_room_behind_a_proxy_needs_a_code_a_login_or_open", proxied_room),
        test("web::gateway::refusals_name_the_variables", variables),
        test("web::gateway::a_proxy_works_or_is_explained", proxy),
        test("web::gateway::each_kind_of_message_has_a_limit", limits),
        test("web::gateway::an_idle_tab_stays_connected", idle_tab),
        test("web::gateway::web_ui_detects_a_replaced_cluster", another_log),
        test("web::gateway::a_page_learns_of_a_lost_majority", lost_majority),
        test("web::gateway::tabs_that_ask_together_all_get_their_lines", burst),
        test("web::gateway::a_poll_cluster_loses_and_reveals_nothing", poll_cluster),
    ];
    own.into_iter()
        .chain(room::tests())
        .chain(moderation::tests())
        .chain(export::tests())
        .chain(local_only::tests())
        .chain(service::tests())
        .chain(benchmarks::tests())
        .collect()
}

/// Starts a cluster of one node.
async fn running(shape: impl FnOnce(Cluster) -> Cluster) -> Result<TestCluster, Failed> {
    let shape = |it| Cluster { election: ELECTION_DEFAULT, ..shape(it) };
    let mut cluster = TestCluster::new(options(1), shape)?;
    // `room::moderator` tries a wrong secret first.
    cluster.expect_warnings(&["incorrect moderator secret"]);
    cluster.up().await?;
    Ok(cluster)
}

#[track_caller]
fn assert_says(text: &Value, part: &str) {
    assert!(text.as_str().is_some_and(|text| text.contains(part)), "{text} lacks {part:?}");
}

/// The gateway reaches only one node of three. Fails if the WebSocket does not report the lost
/// majority, or if the page still waits after the other nodes are back.
async fn lost_majority() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    let web = Web::of(&[&cluster], "")?;
    let mut tab = web.tab(json!({})).await?;
    tab.when("state", |state| state["leader"].is_u64()).await?;
    let others = [NodeId(1), NodeId(2)];
    others.iter().for_each(|node| cluster.stop(*node));
    let is_cut_off = |state: &Value| state["nodes"] == json!([true, false, false]);
    tab.when("state", |state| is_cut_off(state) && state["waiting_since"].is_u64()).await?;
    tab.unread.clear();
    others.iter().for_each(|node| cluster.resume(*node));
    tab.when("state", |state| state["waiting_since"].is_null()).await?;
    cluster.send("after\n")?;
    tab.lines_until("after").await.map(drop)
}

/// The answers together exceed the node's queue for the gateway's connection. Fails if the node
/// closes that connection, or if a tab keeps its turn.
async fn burst() -> Result<(), Failed> {
    let mut cluster = running(Cluster::with_all_services).await?;
    cluster.send(&format!("{}\n", "x".repeat(25_000)).repeat(12))?;
    let web = Web::of(&[&cluster], "")?;
    let mut tabs = try_join_all((0..40).map(|_| web.tab(json!({ "secret": "ann" })))).await?;
    try_join_all(tabs.iter_mut().map(|tab| tab.next("lines"))).await?;
    // The queries arrive together after this pause.
    cluster.stop(NodeId(0));
    try_join_all(tabs.iter_mut().map(|tab| tab.send(json!({ "newer": 0 })))).await?;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    cluster.resume(NodeId(0));
    try_join_all(tabs.iter_mut().map(|tab| tab.next("newer"))).await?;
    let log = cluster.log(NodeId(0));
    assert!(!log.contains("is not reading"), "{log}");
    Ok(())
}

/// Fails if a flag is accepted that would have no effect, or if help or a refusal quotes a secret.
fn flags() -> Result<(), Failed> {
    let data = data()?;
    for service in ["chat", "all"] {
        let node = "[[node]]\nid = 0\naddress = \"127.0.0.1:1\"";
        let file = format!("cluster = \"a\"\nservice = \"{service}\"\n{node}\n");
        fs::write(data.path().join(service), file)?;
    }
    fs::write(data.path().join("two"), "hunter2-one\nhunter2-two\n")?;
    for (line, status, expected) in [
        ("", exit::USAGE, "pass -f FILE"),
        ("all chat", exit::USAGE, "omit the other cluster files"),
        ("chat --moderator-secret hunter2-x", exit::USAGE, "service = \"all\""),
        (
            "all --join-code hunter2-x --moderator-secret Hunter2-x",
            exit::USAGE,
            "is the same as the join code",
        ),
        ("all --join-code=", exit::USAGE, "expected a single line"),
        ("all --join-code-file two", exit::CONFIG, "two: expected a single line"),
        ("all --join-code-file none", exit::MISSING, "none"),
        ("all --user-header x-user", exit::USAGE, "--trusted-proxy"),
        ("all --trusted-proxy proxy.example", exit::USAGE, "expected an IP address"),
    ] {
        let output = indelible(&format!("web {line}")).current_dir(&data).run()?;
        assert!(!output.fails(status, expected)?.err.contains("unter2"), "{line}");
    }
    let secrets = ["INDELIBLE_JOIN_CODE", "INDELIBLE_MODERATOR_SECRET"].map(|it| (it, "hunter2"));
    let help = indelible("web --help").envs(secrets).run()?.success()?;
    assert!(help.contains("INDELIBLE_JOIN_CODE") && !help.contains("hunter2"), "{help}");
    Ok(())
}

/// Fails if a page without the code gets anything but its refusal or can write, if guesses are not
/// slowed down or keep the right code out, or if a code is logged.
async fn join_code() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    cluster.expect_warnings(&["incorrect join code"]);
    // The file is in UTF-16 with a byte order mark, as Notepad saves it.
    let code = "\u{feff}Blue Tiger 42\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(cluster.path("code"), code.collect::<Vec<u8>>())?;
    let mut command = indelible("web --others 127.0.0.77:7080 --log debug");
    command.env("INDELIBLE_CLUSTER_FILE", cluster.cluster_file());
    let web = Web::start(&cluster, command.env("INDELIBLE_JOIN_CODE_FILE", cluster.path("code")))?;
    let page = web.http("GET /", "").await?;
    assert!(!page.head.contains("127.0.0.77") && !page.body.contains("127.0.0.77"));

    let stranger = web.tab(json!({ "name": "eve", "pass": "" })).await?;
    let line = Message::text(json!({ "say": [1, "eve", "let me in"] }).to_string());
    let got = stranger.send_until_closed(vec![line]).await?;
    assert!(matches!(&got[..], [only] if only["locked"]["why"] == "code"), "{got:?}");

    let start = std::time::Instant::now();
    let guesses = try_join_all((0..6).map(|_| web.tab(json!({ "code": "red-tiger" })))).await?;
    let mut ann = web.tab(json!({ "code": " bluetiger 42" })).await?;
    let greeting = ann.next("room").await?;
    for got in try_join_all(guesses.into_iter().map(tab::Tab::rest)).await? {
        assert!(matches!(&got[..], [only] if only["locked"]["why"] == "wrong"), "{got:?}");
    }
    assert!(start.elapsed().as_secs() >= 1, "six guesses have five delays between them");
    web.tab(json!({ "pass": greeting["pass"] })).await?.next("room").await?;
    ann.claim("ann").await?;
    ann.say("ann", "hello").await?;
    assert_eq!(ann.lines_until("hello").await?.len(), 1);
    web.wait_for_log("incorrect join code from 127.0.0.1").await?;
    assert!(!web.log().to_lowercase().contains("tiger"), "{}", web.log());
    Ok(())
}

/// Starts gateways on all addresses of an empty network namespace. Fails if one starts without a
/// join code, a login or `--open`, or if one of these is not enough.
async fn open_room() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let isolated = |flags: &str| {
        let web = indelible(&format!("web --listen 0.0.0.0:7080 {flags} -f"));
        let mut isolated = command("unshare", "--net");
        isolated.arg(web.get_program()).args(web.get_args()).arg(cluster.cluster_file());
        isolated
    };
    isolated("").run()?.fails(exit::USAGE, "--open")?;
    for flags in ["--open", "--join-code blue-tiger-42", "--user-header X --trusted-proxy ::1"] {
        let mut web = isolated(flags).stdout(Stdio::piped()).stderr(Stdio::null()).start()?;
        web.stdout.as_mut().ok_or("a pipe")?.read_exact(&mut [0])?;
        web.stop(Signal::INT).await?;
    }
    Ok(())
}

/// Fails if a gateway on loopback admits everyone who reaches its proxy, or if a join code, a login
/// or `--open` is not enough.
async fn proxied_room() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let mut web = cluster.command("web --listen=127.0.0.1:0 --trusted-proxy=127.0.0.1");
    web.run_async().await?.fails(exit::USAGE, "anyone who can reach the proxy")?;
    for flags in ["--open", "--join-code blue-tiger-42", "--user-header X"] {
        let web = Web::of(&[&cluster], &format!("--trusted-proxy=127.0.0.1 {flags}"))?;
        web.http("GET /", "").await?.expect(200)?;
    }
    Ok(())
}

/// Fails if a refusal names only flags, which users of Compose and systemd do not set.
async fn variables() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let taken = taken.local_addr()?;
    for (settings, named) in [
        ("WEB_LISTEN=0 TRUSTED_PROXY=::1", "TRUSTED_PROXY JOIN_CODE_FILE USER_HEADER WEB_OPEN=1"),
        ("API=0 JOIN_CODE=blue-tiger-42", "TOKENS API_TOKENS"),
        ("API=0 API_TOKENS=short", "API_TOKENS"),
        ("WEB_LISTEN=0 MODERATOR_SECRET=two\nlines", "MODERATOR_SECRET"),
        ("USER_HEADER=X", "TRUSTED_PROXY"),
        ("TOKENS=tokens.txt", "API"),
        (&format!("WEB_LISTEN={taken}"), "WEB_LISTEN"),
        (&format!("API={taken}"), "API"),
    ] {
        let mut web = cluster.command("web");
        for (name, value) in settings.split(' ').filter_map(|setting| setting.split_once('=')) {
            web.env(format!("INDELIBLE_{name}"), value);
        }
        let output = web.run_async().await?;
        for name in named.split(' ') {
            assert!(output.err.contains(&format!("INDELIBLE_{name}")), "{name}: {output:?}");
        }
    }
    Ok(())
}

/// Fails if a page behind a proxy that replaces the host is refused in spite of `--host`, if a
/// refusal reaches neither page nor terminal, or if the proxy's name can be bypassed.
async fn proxy() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    cluster.expect_warnings(&["rejected a web request"]);
    let flags = "--host room.example --user-header x-user --trusted-proxy";
    let web = Web::of(&[&cluster], &format!("{flags} 127.0.0.0/8"))?;
    let foreign = "Origin: https://hall.example:8443\r\n";
    let script = web.http("GET /room.js", foreign).await?.head;
    let tag = script.lines().find_map(|line| line.strip_prefix("etag: ")).ok_or("no script")?;
    let cached = format!("If-None-Match: W/{tag}\r\n");
    let stripped = "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    for (request, headers, status, expected) in [
        ("GET /room.js", &*cached, 304, ""),
        ("POST /socket", foreign, 403, "--host hall.example:8443"),
        ("POST /socket", "Origin: https://room.example\r\n", 426, "proxy_set_header Upgrade"),
        ("GET /socket", stripped, 400, ""),
        ("GET /chat/", "", 404, "proxy_pass"),
    ] {
        let body = web.http(request, headers).await?.expect(status)?;
        assert!(body.contains(expected), "{body}");
    }
    web.wait_for_log("--host hall.example:8443").await?;
    web.wait_for_log("is not forwarding WebSocket connections").await?;

    let headers = [("origin", "https://room.example:8443"), ("x-user", "ann")];
    let mut ann = web.tab_with(&headers, json!({ "name": "bob" })).await?;
    assert_eq!(ann.next("you").await?["name"], "ann");
    assert_eq!(ann.call(json!({ "name": "bob" }), "you").await?["name"], "ann");
    ann.say("bob", "hello").await?;
    assert_eq!(ann.lines_until("hello").await?[0][1], "ann");
    assert_says(&web.tab(json!({})).await?.next("locked").await?["text"], "x-user");
    let other = Web::of(&[&cluster], &format!("{flags} 10.0.0.1"))?;
    let refusal = other.tab_with(&headers, json!({})).await?.next("locked").await?;
    assert_says(&refusal["text"], "--trusted-proxy 127.0.0.1 (or INDELIBLE_TRUSTED_PROXY)");
    Ok(())
}

/// Fails if a kind of message has no limit, or if a tab is slowed or closed without a reason.
async fn limits() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], "")?;
    let mut tab = web.tab(json!({ "secret": "a" })).await?;
    for _ in 0..400 {
        tab.sink.feed(Message::text(json!({ "session": random_id() }).to_string())).await?;
    }
    tab.sink.flush().await?;
    assert_says(&tab.next("sorry").await?, "100 requests per 5 s");

    let mut tab = web.tab(json!({ "secret": "a" })).await?;
    for number in 0..25 {
        tab.send(json!({ "name": format!("ann {}", number % 2) })).await?;
        tab.send(json!({ "do": ["", { "ask": { "question": "", "seconds": 1 } }] })).await?;
    }
    assert_says(
        &tab.when("you", |you| you["sorry"].is_string()).await?["sorry"],
        "Too many name changes",
    );
    tab.when("done", |done| done[1].to_string().contains("Too many new polls")).await?;

    let pings = vec![Message::Ping(Vec::new().into()); 400];
    for (frames, expected) in [
        (pings, "Too many pings: the limit is 50"),
        (vec![Message::text("{\"shout\":1}")], "invalid request"),
        (
            vec![Message::text("{\"say\":[7,\"ann\",\"hi\"]}")],
            "session is invalid. Reload the page",
        ),
    ] {
        let replies = web.tab(json!({})).await?.send_until_closed(frames).await?;
        assert_says(&replies.last().ok_or("no message")?["sorry"], expected);
    }
    Ok(())
}

/// Fails if pongs do not reset the gateway's idle timeout of 10 seconds, or if the test client
/// stops answering pings while a test blocks its thread.
async fn idle_tab() -> Result<(), Failed> {
    let cluster = running(only(Service::Chat)).await?;
    let web = Web::of(&[&cluster], "")?;
    let mut tab = web.tab(json!({})).await?;
    tab.next("room").await?;
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert!(tab.say("ann", "still here").await?.is_u64());
    Ok(())
}

/// A cluster is deleted and made again under a running gateway. Fails if an open page is not told,
/// if a page goes on with its old lines or session at a new gateway, or if a page of the same log
/// must start afresh.
async fn another_log() -> Result<(), Failed> {
    let mut old = running(only(Service::Chat)).await?;
    let web = Web::of(&[&old], "")?;
    let session = random_id();
    let mut ann = web.tab(json!({ "session": session })).await?;
    let log = ann.when("room", |room| room["log"].is_string()).await?["log"].clone();
    ann.say("ann", "the exam is on Monday").await?;
    let second = Web::of(&[&old], "")?;
    second
        .tab(json!({ "log": log, "next": 0 }))
        .await?
        .lines_until("the exam is on Monday")
        .await?;

    old.create_again().await?;
    old.send("the exam is on Friday\nnote the date\n")?;
    let is_told = |state: &Value| {
        state["trouble"].as_str().is_some_and(|it| it.contains("first connected to"))
    };
    ann.when("state", is_told).await?;
    let web = Web::of(&[&old], "")?;
    let returning = web.tab(json!({ "log": log, "next": 1 })).await?.rest().await?;
    assert!(matches!(&returning[..], [.., last] if last == "anew"), "{returning:?}");
    assert!(returning.iter().all(|message| message.get("lines").is_none()), "{returning:?}");
    // This page has not learned its log's id, but its session is unknown.
    let mut unaware = web.tab(json!({ "session": session, "after": 1, "next": 1 })).await?;
    unaware.call(json!({ "say": [2, "ann", "again"] }), "anew").await?;
    let lines = web.tab(json!({})).await?.lines_until("note the date").await?;
    assert_eq!(lines[0][2], "the exam is on Friday");
    Ok(())
}

/// Fails if a latecomer gets no reason, if a tab with the same name sees a vote, if a tab is left
/// out of polls after a second tab has closed, or if a question after an outage does not open
/// exactly one poll.
async fn poll_cluster() -> Result<(), Failed> {
    let chat = running(only(Service::Chat)).await?;
    let mut polls = running(only(Service::Poll)).await?;
    let web = Web::of(&[&chat, &polls], "")?;
    let mut ann = web.tab(json!({ "name": "ann" })).await?;
    let mut sam = web.tab(json!({ "name": "sam", "secret": "one" })).await?;
    ann.when("people", |people| people["count"] == 2).await?;
    // A tab's requests run in order, so this answer shows that ann has joined the poll service.
    assert_says(&ann.act(json!({ "vote": [1, 0] })).await?, "who were in the room");
    let ask = json!({ "do": ["1", { "ask": { "question": "Clear?", "seconds": 600 } }] });
    for _ in 0..2 {
        assert_eq!(sam.call(ask.clone(), "done").await?, json!(["1", null]));
    }
    assert_eq!(sam.act(json!({ "vote": [1, 1] })).await?, Value::Null);
    assert_eq!(sam.poll(|poll| poll["voted"] == 1).await?["choice"], 1);
    assert_says(&sam.act(json!({ "hide": 0 })).await?, "service = \"all\"");

    let mut namesake = web.tab(json!({ "name": "sam", "secret": "two" })).await?;
    let seen = namesake.poll(|poll| poll["answered"] == true).await?;
    assert_eq!(seen["choice"], Value::Null);
    for guess in [0, 1] {
        assert_says(&namesake.act(json!({ "vote": [1, guess] })).await?, "has already voted");
    }
    sam.next("elsewhere").await?;
    drop(namesake);
    sam.next("here").await?;
    let mut kim = web.tab(json!({ "name": "kim" })).await?;
    assert_says(&kim.poll(|_| true).await?["why"], "who were in the room when this poll opened");

    polls.stop(NodeId(0));
    let again = json!({ "do": ["2", { "ask": { "question": "Again?", "seconds": 600 } }] });
    for message in [again.clone(), again, json!({ "do": ["3", { "vote": [1, 0] }] })] {
        ann.send(message).await?;
    }
    // Messages are read in order, so the answer shows that the gateway has those above.
    ann.say("ann", "is anybody there?").await?;
    polls.resume(NodeId(0));
    let seen = ann.when("polls", |polls| polls["past"][0]["id"] == 1).await?;
    assert_eq!(seen["past"][0]["counts"], json!([1, 1]));
    assert_eq!(seen["open"].as_array().map(Vec::len), Some(1), "{seen}");
    assert_eq!(ann.call(json!({ "results": null }), "results").await?["past"], seen["past"]);
    Ok(())
}
