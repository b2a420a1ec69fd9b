//! A gateway as a service: health checks, metrics, its log, systemd, and reloads of secrets.

use std::fs;
use std::os::unix::net::UnixDatagram;

use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::room::member;
use super::tab::Web;
use super::{assert_says, running};
use crate::support::need::Need;
use crate::support::{
    Run, TIMEOUT, TestCluster, command, exit, http, options, replace_file, test, test_if, until,
};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("web::gateway::service::an_outage_reaches_probes_metrics_log_and_systemd", outage),
        test_if(
            "web::gateway::service::prometheus_reads_the_metrics",
            &[Need::Program("promtool")],
            metrics,
        ),
        test("web::gateway::service::a_replaced_join_code_ends_open_pages", join_code),
        test("web::gateway::service::moderation_is_logged_and_ends_with_its_secret", moderators),
        test("web::gateway::service::admin_certificate_is_required_and_reloaded", certificate),
    ]
}

/// Returns the value of the gateway's first series that begins like this, after the common prefix.
fn metric(port: u16, series: &str) -> Result<String, Failed> {
    let (page, series) = (http::get(port, "/metrics")?.1, format!("indelible_gateway_{series}"));
    let line = page.lines().find(|line| line.starts_with(&series));
    let value = line.and_then(|line| line.rsplit(' ').next());
    Ok(value.ok_or_else(|| format!("no {series} in {page}"))?.to_owned())
}

/// Fails if a probe needs a token, a join code or an allowed host name; if either port, the metrics,
/// the default log or systemd miss an outage or its end; or if page and API both log it.
async fn outage() -> Result<(), Failed> {
    let mut cluster = running(Cluster::with_all_services).await?;
    // The path of a socket has at most 107 bytes.
    let (ports, folder) = (Ports::reserve(1)?, tempfile::tempdir()?);
    let (api, socket) = (ports.port(0), folder.path().join("notify"));
    let systemd = UnixDatagram::bind(&socket)?;
    systemd.set_read_timeout(Some(TIMEOUT))?;
    let reported = |text: &str| -> Result<(), Failed> {
        let mut bytes = [0; 1024];
        loop {
            let length = systemd.recv(&mut bytes)?;
            if bytes[..length].starts_with(text.as_bytes()) {
                return Ok(());
            }
        }
    };
    let mut web = cluster.command(&format!("web --api=127.0.0.1:{api} --join-code=open-sesame"));
    web.env("INDELIBLE_API_TOKENS", "cron 0123456789abcdef").env("NOTIFY_SOCKET", &socket);
    let mut web = Web::start(&cluster, &mut web)?;
    reported("READY=1\nSTATUS=serving\n")?;
    // An overloaded machine may have caused an outage already.
    let (logged, outages) = (web.log().len(), metric(api, "outages_total")?);
    web.child.signal(Signal::HUP)?;
    for path in ["/livez", "/readyz", "/metrics"] {
        web.http(&format!("GET {path}"), "Host: balancer.example\r\n").await?.expect(200)?;
    }

    cluster.kill(NodeId(0));
    reported("READY=1\nSTATUS=cannot reach a majority")?;
    for port in [web.port, api] {
        assert_eq!((http::get(port, "/livez")?.0, http::get(port, "/readyz")?.0), (200, 503));
        assert_eq!(metric(port, "ready")?, "0");
    }
    assert_ne!(metric(api, "outages_total")?, outages);
    until("the outage is logged", async || {
        Ok(web.log()[logged..].contains("is unavailable to this gateway"))
    })
    .await?;
    cluster.restart(&[NodeId(0)]).await?;
    let log = until("its end is logged", async || {
        Ok(web.log()[logged..]
            .split_once("is responding again")
            .map(|(before, _)| before.to_owned()))
    });
    assert_eq!(log.await?.matches("is unavailable to this gateway").count(), 1, "{}", web.log());
    http::wait_for(api, "/readyz", 200).await?;
    web.child.signal(Signal::TERM)?;
    reported("STOPPING=1\n")?;
    assert!(web.child.ended().await?.success());
    Ok(())
}

/// Fails if a metric breaks a rule of Prometheus, if the manual or an alert has another name for
/// it, or if tabs and responses are not counted.
async fn metrics() -> Result<(), Failed> {
    let (cluster, ports) = (running(Cluster::with_all_services).await?, Ports::reserve(1)?);
    let api = ports.port(0);
    let web = Web::of(&[&cluster], &format!("--api=127.0.0.1:{api}"))?;
    let ann = member(&web, "ann").await?;
    assert_eq!(http::get(api, "/v1/nothing")?.0, 404);
    assert_eq!(metric(api, "api_responses_total{code=\"404\"}")?, "1");
    assert_eq!(metric(api, "limit{kind=\"tabs\"}")?, "1000");
    assert_eq!(metric(api, "in_use{kind=\"tabs\"}")?, "1");
    drop(ann);
    until("the tab is gone", async || Ok(metric(api, "in_use{kind=\"tabs\"}")? == "0")).await?;

    let page = http::get(web.port, "/metrics")?.1;
    let names = |text: &str| -> Vec<String> {
        let is_end = |char: char| !char.is_ascii_lowercase() && char != '_';
        let rests = text.split("indelible_gateway_").skip(1);
        rests.filter_map(|rest| rest.split(is_end).next().map(str::to_owned)).collect()
    };
    let (exported, manual) = (names(&page), include_str!("../../../../docs/monitoring.md"));
    for name in &exported {
        assert!(manual.contains(&format!("`gateway_{name}")), "the manual lacks {name}");
    }
    for name in names(include_str!("../../../../packaging/alerts.yml")) {
        assert!(exported.contains(&name), "an alert uses {name}");
    }
    command("promtool", "check metrics").run_with(page)?.success().map(drop)
}

/// Fails if the former code, its pass or an open page outlives a reload, if a reload of the same
/// code ends a page, if a bad file opens the room, or if a keyboard cannot type a pasted code.
async fn join_code() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    cluster.expect_warnings(&["join code"]);
    let write = |text: &str| fs::write(cluster.path("code"), text);
    write("blue tiger 42\n")?;
    let mut web = Web::start(&cluster, &mut cluster.command("web --join-code-file=code"))?;
    let mut ann = web.tab(json!({ "code": "blue tiger 42" })).await?;
    let pass = ann.next("room").await?["pass"].clone();

    write("\n")?;
    web.child.signal(Signal::HUP)?;
    web.wait_for_log("The previous join code remains valid").await?;
    assert_eq!(metric(web.port, "reload_failed{file=\"join_code\"}")?, "1");
    assert_eq!(web.tab(json!({})).await?.next("locked").await?["why"], "code");
    write("BLUE TIGER 42\r\n")?;
    until("the good file is read", async || Ok(metric(web.port, "reload_failed")? == "0")).await?;
    ann.claim("ann").await?;
    assert!(ann.say("ann", "still here").await?.is_u64());

    write("cafe\u{301} au lait\n")?;
    web.child.signal(Signal::HUP)?;
    assert_says(&ann.next("locked").await?["text"], "join code for this room has changed");
    ann.rest().await?;
    let mut former = web.tab(json!({ "code": "blue tiger 42", "pass": pass })).await?;
    assert_eq!(former.next("locked").await?["why"], "wrong");
    web.tab(json!({ "code": "caf\u{e9} au lait" })).await?.next("room").await?;
    web.wait_for_log("loaded a new join code").await?;
    assert!(!web.log().contains("tiger") && !web.log().contains("lait"), "{}", web.log());
    Ok(())
}

/// Fails if the log lacks a moderator's name, address or action, or has a user's text unescaped; or
/// if the former secret keeps its rights on an open page or at a new sign-in.
async fn moderators() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    cluster.expect_warnings(&["loaded a new moderator secret"]);
    fs::write(cluster.path("secret"), "the-old-words\n")?;
    let flags = "--open --trusted-proxy=127.0.0.1 --moderator-secret-file=secret";
    let mut web = Web::start(&cluster, &mut cluster.command(&format!("web {flags}")))?;
    let mut ann = member(&web, "ann").await?;
    let (first, second) = (ann.say("ann", "one").await?, ann.say("ann", "two").await?);
    let proxy = [("x-forwarded-for", "10.2.2.2:4711")];
    let mut kim = web.tab_with(&proxy, json!({ "secret": "kim" })).await?;
    kim.send(json!({ "name": "kim" })).await?;
    kim.send(json!({ "moderate": "the-old-words" })).await?;
    kim.when("you", |you| you["moderator"] == true).await?;
    assert_eq!(kim.act(json!({ "hide": first })).await?, Value::Null);
    web.wait_for_log(&format!("moderator \"kim\" at 10.2.2.2: Hide({first})\n")).await?;
    kim.act(json!({ "block": "a\n\u{202e}b" })).await?;
    web.wait_for_log(r#"at 10.2.2.2: Block("a\n\u{202e}b")"#).await?;
    kim.act(json!({ "close": 99 })).await?;
    web.wait_for_log("Close(99) failed").await?;

    fs::write(cluster.path("secret"), "the-new-words\n")?;
    web.child.signal(Signal::HUP)?;
    let you = kim.when("you", |you| you["sorry"].is_string()).await?;
    assert_eq!(you["moderator"], false);
    assert_says(&you["sorry"], "moderator secret has changed");
    // Earlier reports must not count as the answers below.
    kim.unread.clear();
    assert_says(&kim.act(json!({ "hide": second })).await?, "Only the author");
    for (secret, is_right) in [("the-old-words", false), ("the-new-words", true)] {
        assert_eq!(kim.call(json!({ "moderate": secret }), "you").await?["moderator"], is_right);
    }
    assert_eq!(ann.act(json!({ "hide": second })).await?, Value::Null);
    assert!(!web.log().contains("-words") && !web.log().contains("\"ann\""), "{}", web.log());
    Ok(())
}

/// Fails if the refusal of an API gateway speaks only of the page, or if a failed reload of the
/// certificate ends the gateway or stays out of its metrics.
async fn certificate() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.expect_warnings(&["keeping the previous certificate"]);
    let file = fs::read_to_string(cluster.cluster_file())?;
    replace_file(cluster.cluster_file(), format!("{file}\n[tls]\nadmins = [\"ops\"]\n"))?;
    cluster.command("certs make --out certs").run()?.success()?;
    cluster.offline("certs client ops ann --out certs").run()?.success()?;
    let refused = cluster.command("web --api=127.0.0.1:0 --certs=certs/client-ann").run()?;
    refused.fails(exit::FORBIDDEN, "API clients; add \"ann\"")?;

    let certs = format!("--certs={}", cluster.path("certs/node-0").display());
    cluster.set_flags(&[&certs]);
    cluster.start_all()?;
    let mut web = Web::start(&cluster, &mut cluster.command("web --certs=certs/client-ops"))?;
    http::wait_for(web.port, "/readyz", 200).await?;
    assert!(metric(web.port, "certificate_expiry")?.parse::<u64>()? > 1 << 30);
    assert_eq!(metric(web.port, "reload_failed{file=\"certificate\"}")?, "0");
    fs::write(cluster.path("certs/client-ops/client.crt"), "")?;
    web.child.signal(Signal::HUP)?;
    until("the reload fails", async || Ok(metric(web.port, "reload_failed")? == "1")).await?;
    assert!(member(&web, "kim").await?.say("kim", "hello").await?.is_u64());
    Ok(())
}
