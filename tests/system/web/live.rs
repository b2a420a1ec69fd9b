//! Tests of `demo live` with real nodes, with and without a browser, and of its nodes' traces.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Stdio};

use futures_util::{SinkExt, StreamExt};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::support::browser::Browser;
use crate::support::checkers::NEEDS;
use crate::support::http::Http;
use crate::support::need::Need;
use crate::support::{Child, Output, Run, TIMEOUT, data, exit, indelible, test, test_if, until};

mod controls;
mod faults;

pub(crate) fn tests() -> Vec<Trial> {
    let needs = &[Need::Browser, Need::Program("chromedriver")];
    vec![
        test_if("web::live::a_person_breaks_nodes_and_checks_their_disks", needs, breaks),
        test_if("web::live::key_events_stay_visible_and_lead_to_their_steps", needs, key_events),
        test_if("web::live::the_check_reports_empty_disks_and_losses", needs, faults::check),
        test_if("web::live::a_wiped_node_is_drawn_empty", needs, faults::wiped),
        test_if("web::live::slow_motion_returns_to_the_present", needs, faults::slow_motion),
        test_if("web::live::pre_votes_keep_the_fault_in_the_history", needs, faults::pre_votes),
        test_if("web::live::buttons_report_their_effect_and_stay_put", needs, faults::buttons),
        test_if("web::live::a_death_precedes_its_election", needs, faults::death_first),
        test_if("web::live::space_does_not_press_a_selected_node", needs, faults::space),
        test_if("web::live::requests_to_rejoin_are_folded", needs, faults::rejoins),
        test_if("web::live::a_key_event_outlasts_routine_steps", needs, faults::old_event),
        test_if("web::live::the_check_is_one_key_event", needs, faults::check_event),
        test_if("web::live::a_frozen_view_outlasts_its_steps", needs, controls::frozen_view),
        test_if("web::live::space_does_not_repeat_the_check", needs, controls::space_after_check),
        test_if("web::live::a_double_click_kills_one_leader", needs, controls::double_click),
        test_if("web::live::a_saved_run_opens_at_its_linked_step", needs, controls::saved_run),
        test_if("web::live::saving_without_the_demo_is_reported", needs, controls::failed_save),
        test_if("web::live::the_check_keeps_a_node_isolated", needs, faults::isolated_check),
        test_if("web::live::a_down_node_keeps_no_cut_links", needs, faults::down_links),
        test_if("web::live::the_view_is_accessible", NEEDS, accessible),
        test("web::live::the_banner_counts_only_nodes_that_vote", wipes),
        test("web::live::the_check_reports_messages_on_a_minority", on_minority),
        test("web::live::live_run_is_served_and_its_traces_replay", plays_traces),
    ]
}

/// A running `demo live`. Dropping this value ends the process and its nodes.
pub(super) struct Live {
    process: Child,
    pub(super) address: String,
    data: TempDir,
    /// Holds the pipe open, because the process would exit at a write to a closed pipe.
    out: BufReader<ChildStdout>,
}

impl Live {
    pub(super) fn start() -> Result<Live, Failed> {
        let data = data()?;
        let mut command = indelible("demo live --listen 127.0.0.1:0 --data");
        command.arg(data.path());
        let mut process = command.stdout(Stdio::piped()).start()?;
        let out = BufReader::new(process.stdout.take().ok_or("no output")?);
        let mut live = Live { process, address: String::new(), data, out };
        let mut line = String::new();
        live.out.read_line(&mut line)?;
        let address = line.split_once("http://").and_then(|(_, rest)| rest.split_once('/'));
        live.address = address.ok_or(format!("no address: {line}"))?.0.to_owned();
        Ok(live)
    }

    /// Returns the folder of the run.
    fn folder(&self) -> Result<PathBuf, Failed> {
        Ok(fs::read_dir(self.data.path())?.next().ok_or("no folder")??.path())
    }

    /// Ends the demonstration as Ctrl-C does, and checks that it leaves nothing behind.
    pub(super) async fn end(self) -> Result<(), Failed> {
        self.process.stop(Signal::INT).await?;
        assert_eq!(fs::read_dir(self.data.path())?.count(), 0, "files stay");
        assert!(TcpStream::connect(&self.address).is_err(), "the port stays open");
        Ok(())
    }
}

/// Fails if axe-core finds a fault, on a wide page, on a phone or in a dialog. The load stops
/// first, because a page that draws all the time leaves a busy machine no time for the check.
async fn accessible() -> Result<(), Failed> {
    let browser = Browser::start()?;
    let live = Live::start()?;
    browser.go(&format!("http://{}/", live.address))?;
    browser.wait_for("document.querySelector('.rates') && document.querySelector('.decided')")?;
    click(&browser, "0")?;
    browser.check_accessibility()?;
    let phone = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    browser.check_accessibility()?;
    click(&browser, "Check the disks")?;
    browser.check_accessibility()
}

/// Fails if a button does nothing, if the page shows another disk than the nodes have, if a lost
/// leader is not replaced, or if the check of the disks finds no proof.
async fn breaks() -> Result<(), Failed> {
    let live = Live::start()?;
    let browser = Browser::start()?;
    browser.go(&format!("http://{}/", live.address))?;
    let banner =
        |text: &str| format!("document.querySelector('#news').textContent.includes('{text}')");
    browser.wait_for(&banner("is the leader. 5 of 5"))?;
    browser.wait_for("document.querySelectorAll('.decided').length > 12")?;
    browser
        .wait_for("document.querySelector('#key').innerText.includes('indicates the ballot')")?;
    let before = browser.run("return document.querySelector('#news').textContent[5]")?;
    click(&browser, "Kill the leader")?;
    browser.wait_for(&banner("is the leader. 4 of 5"))?;
    let leader = browser.run("return document.querySelector('#news').textContent[5]")?;
    assert_ne!(leader, before);
    // The keyboard alone is enough: a number picks the node, and S starts it.
    browser.press(&format!("{}s", before.as_str().unwrap_or_default()))?;
    browser.wait_for(&banner("is the leader. 5 of 5"))?;
    assert_eq!(browser.spoken(".acts button")?, ("button".to_owned(), "Kill node 0".to_owned()));

    // The window of a browser on a screen of 1366 × 768.
    let laptop = json!({ "width": 1366, "height": 650, "deviceScaleFactor": 1, "mobile": false });
    browser.command("Emulation.setDeviceMetricsOverride", &laptop)?;
    browser
        .wait_for("(it => it.scrollHeight <= it.clientHeight)(document.querySelector('main'))")?;
    click(&browser, "Step through one write")?;
    let current = "document.querySelector('#steps [aria-current]').textContent";
    browser.wait_for(&format!("{current}.includes('You sent one message')"))?;
    let steps = "document.querySelector('#steps').textContent";
    browser
        .wait_for(&format!("/You sent one message.*majority of votes, so slot/s.test({steps})"))?;
    click(&browser, "1")?;

    let phone = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    assert_eq!(browser.run("return document.documentElement.scrollWidth")?, json!(320));
    browser.command("Emulation.clearDeviceMetricsOverride", &json!({}))?;

    click(&browser, "Kill all")?;
    browser.wait_for(&banner("0 of 5 nodes are up. Writes are blocked until 3 nodes are up."))?;
    browser.wait_for("document.querySelectorAll('#grid tr.down').length === 5")?;
    let shown = browser.run(include_str!("live.js"))?;
    for node in 0..5 {
        let store = live.folder()?.join(format!("node-{node}"));
        same(&shown[node], &indelible("inspect --json").arg(store).run()?.json())
            .map_err(|why| format!("node {node}: {why}"))?;
    }
    click(&browser, "Start all")?;
    browser.wait_for(&banner("is the leader. 5 of 5"))?;

    click(&browser, "Check the disks")?;
    click(&browser, "Check")?;
    browser.wait_for("document.querySelector('dialog pre')?.textContent.includes('proved')")?;
    click(&browser, "Close")?;
    browser.wait_for(&banner("is the leader. 5 of 5"))?;
    drop(browser);
    live.end().await
}

/// Fails if a fault, an election or a recovery is not listed or is lost in a reload, if a click does
/// not show its moment, if a cross covers a label, or if "Pause" also names the playback button.
async fn key_events() -> Result<(), Failed> {
    let browser = Browser::start()?;
    let live = Live::start()?;
    let laptop = json!({ "width": 1366, "height": 650, "deviceScaleFactor": 1, "mobile": false });
    browser.command("Emulation.setDeviceMetricsOverride", &laptop)?;
    let address = format!("http://{}/", live.address);
    browser.go(&address)?;
    browser.wait_for("document.querySelector('#key-events .election')")?;
    browser.wait_for("document.querySelector('.acts') && !document.querySelector('tr.down')")?;
    assert_eq!(browser.spoken("#play")?.1, "Freeze view");
    browser.run("document.querySelector('[aria-label=\"Kill node 1\"]').click()")?;
    // Messages to the dead node are lost.
    browser.wait_for("document.querySelector('#diagram .message + .cross')")?;
    click(&browser, "0")?;

    browser.go(&address)?;
    browser.wait_for("document.querySelector('#key-events .fault')")?;
    click(&browser, "You killed node 1.")?;
    let current = "document.querySelector('#steps [aria-current]').textContent";
    browser.wait_for(&format!("/You killed node 1/.test({current})"))?;
    assert_eq!(browser.spoken("#play")?.1, "Back to live");
    assert_eq!(browser.run(include_str!("covered_labels.js"))?, json!([]));

    click(&browser, "Start all")?;
    browser.wait_for("document.querySelector('#key-events .recovery')")?;
    let top = "document.querySelector('#key-events').getBoundingClientRect().top";
    assert_eq!(browser.run(&format!("return {top} > 0"))?, json!(true));
    drop(browser);
    live.end().await
}

/// Fails if a wiped node counts as a voter before it has recovered, or never again; or if a
/// visitor behind a proxy may press buttons.
async fn wipes() -> Result<(), Failed> {
    let live = Live::start()?;
    let mut request = format!("ws://{}/socket", live.address).into_client_request()?;
    let (mut tab, _) = connect_async(request.clone()).await?;
    request.headers_mut().insert("x-forwarded-for", "192.0.2.7".parse()?);
    let (mut visitor, _) = connect_async(request).await?;
    let first = visitor.next().await.ok_or("no message")??;
    assert!(first.to_text()?.contains("\"may_press\":false"));
    drop(visitor);
    let mut press =
        async |presses: &[&str], expected: &[&str]| exchange(&mut tab, presses, expected).await;
    press(&[], &["is the leader. 5 of 5"]).await?;
    let kills = [r#"{"kill":2}"#, r#"{"kill":3}"#, r#"{"kill":4}"#];
    let (wipe, starts) = ([r#"{"wipe":2}"#], [r#""start_all""#]);
    press(&[&kills[..], &wipe].concat(), &["2 of 5 nodes are up; wiped node 2 is"]).await?;
    press(&starts, &["is the leader. 5 of 5", "that the other nodes reported"]).await?;
    press(&kills[1..], &["is the leader. 3 of 5"]).await?;
    let wipes = [r#""kill_all""#, r#"{"wipe":0}"#, r#"{"wipe":1}"#, r#"{"wipe":3}"#];
    press(&wipes, &["3 of 5 disks are wiped"]).await?;
    live.end().await
}

/// Fails if the check is good news although a message is left on one disk of five, if it does not
/// count that disk, or if it quotes the audit's "proved".
async fn on_minority() -> Result<(), Failed> {
    let live = Live::start()?;
    let (mut tab, _) = connect_async(format!("ws://{}/socket", live.address)).await?;
    exchange(&mut tab, &[], &["is the leader. 5 of 5"]).await?;
    exchange(&mut tab, &[r#"{"kill":0}"#, r#"{"kill":4}"#], &["is the leader. 3 of 5"]).await?;
    exchange(&mut tab, &[r#""send_one""#], &["Your message is decided"]).await?;
    let wipes = [r#""kill_all""#, r#"{"wipe":0}"#, r#"{"wipe":1}"#, r#"{"wipe":2}"#, r#""check""#];
    let received = exchange(&mut tab, &wipes, &[r#"{"proof":"#]).await?;
    let result: Value = serde_json::from_str(received.lines().last().ok_or("no result")?)?;
    assert_eq!(result["proof"]["is_bad"], true, "{result}");
    let text = result.to_string();
    assert!(text.contains("on only 1 of the 5 disks") && !text.contains("proved"), "{text}");
    live.end().await
}

/// Sends commands, and waits for all of these texts. Returns the demo's messages, one a line.
async fn exchange(
    tab: &mut WebSocketStream<MaybeTlsStream<tokio::net::TcpStream>>,
    presses: &[&str],
    expected: &[&str],
) -> Result<String, Failed> {
    for press in presses {
        tab.send((*press).into()).await?;
    }
    let waiting = async {
        let mut received = String::new();
        while !expected.iter().all(|text| received.contains(text)) {
            received += tab.next().await.ok_or("closed")??.to_text()?;
            received.push('\n');
        }
        Ok::<_, Failed>(received)
    };
    timeout(TIMEOUT, waiting).await.map_err(|_| format!("no news: {expected:?}"))?
}

fn click(browser: &Browser, text: &str) -> Result<(), Failed> {
    let script = format!(
        "[...document.querySelectorAll('button')].find(it => it.textContent === '{text}').click()"
    );
    browser.run(&script).map(drop)
}

/// Compares a node's row on the page with its store. Writes in progress may be missing.
fn same(shown: &Value, store: &Value) -> Result<(), String> {
    let ballot = |it: &Value| format!("{}.{}", it["round"], it["owner"]);
    let promised = format!("promise {}", ballot(&store["promised"]));
    if !shown["promise"].as_str().is_some_and(|it| it.starts_with(&promised)) {
        return Err(format!("{promised}, but the page shows {}", shown["promise"]));
    }
    let accepted = store["accepted"].as_array().into_iter().flatten();
    let accepted: BTreeMap<u64, String> =
        accepted.map(|it| (it["slot"].as_u64().unwrap_or(0), ballot(it))).collect();
    let decided = store["decided"].as_u64().unwrap_or(0);
    let cells = shown["cells"].as_array().into_iter().flatten();
    let shown_decided = cells.clone().rfind(|cell| cell["is"] == "decided");
    let shown_decided = shown_decided.and_then(|cell| cell["slot"].as_u64());
    for cell in cells {
        let (slot, is) = (cell["slot"].as_u64().unwrap_or(0), cell["is"].as_str().unwrap_or(""));
        let expected = match accepted.get(&slot) {
            // The page shows only synced marks, but an unsynced one may survive the kill.
            _ if slot < decided && is == "accepted" && Some(slot) > shown_decided => "accepted",
            _ if slot < decided => "decided",
            Some(ballot) if cell["text"].as_str() == Some(ballot) => "accepted",
            Some(ballot) => return Err(format!("slot {slot} is from ballot {ballot}: {cell}")),
            None => "free",
        };
        if is != "doubtful" && is.replace("hole", "free") != expected {
            return Err(format!("slot {slot} is {expected}, but the page shows {is}"));
        }
    }
    Ok(())
}

/// Fails if a foreign page can open a socket, if a port that is in use gets no clear status,
/// if the traces of real nodes do not play, or if another file gets no clear answer.
async fn plays_traces() -> Result<(), Failed> {
    let live = Live::start()?;
    until("a slot is decided", async || {
        Ok(shows_decision(&Http::new(&live.address).fetch("GET /run.html", "")?.body))
    })
    .await?;
    indelible("demo live --listen").arg(&live.address).run()?.fails(exit::UNAVAILABLE, "")?;
    let upgrade = Http::new(&live.address)
        .with("Connection: Upgrade")
        .with("Upgrade: websocket")
        .with("Sec-WebSocket-Version: 13")
        .with("Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==");
    for (origin, status) in [("evil.example", 403), (&live.address, 101)] {
        let mut connection = upgrade.with(&format!("Origin: http://{origin}")).connect().await?;
        connection.try_send("GET /socket", "").await?.expect(status)?;
    }
    let folder = data()?;
    let mut traces = Vec::new();
    for node in 0..5 {
        let path = folder.path().join(format!("{node}.trace"));
        let trace = live.folder()?.join(format!("{node}-{}.trace", node + 1));
        // A majority can decide before the last node has started.
        let is_written = async || Ok(fs::metadata(&trace).is_ok_and(|it| it.len() >= 1000));
        until("each node writes a trace", is_written).await?;
        fs::copy(trace, &path)?;
        traces.push(path);
    }
    live.end().await?;

    let paths: Vec<&Path> = traces.iter().map(PathBuf::as_path).collect();
    let page = replay(&paths)?.success()?;
    assert!(page.contains("becomes the leader in ballot"), "the traces show no election");
    assert!(shows_decision(&page), "the traces show no decision");
    // This trace covers only a part of the cluster, is torn, and was saved by an editor.
    let mut text = fs::read_to_string(&traces[1])?.replace('\n', "\r\n");
    text.truncate(text.len() - 9);
    fs::write(&traces[1], text)?;
    replay(&paths[1..3])?.prints(0, "no trace")?;
    let other = folder.path().join("other");
    let old = fs::read_to_string(&traces[0])?;
    let old: String =
        old.lines().filter(|it| !it.contains("\"at\"")).map(|it| it.to_owned() + "\n").collect();
    let cases = [
        ("", "not a trace, or"),
        ("hello\n", "not a trace, or"),
        ("0 ann: hello\n1 bob: hi\n", "line 1 is not a valid trace line"),
        (old.as_str(), "no timestamps"),
    ];
    for (text, expected) in cases {
        fs::write(&other, text)?;
        assert_eq!(replay(&[&other])?.fails(exit::DISK, expected)?.out, "");
    }
    replay(&[&traces[2], &traces[2]])?.fails(exit::DISK, "another file")?;
    replay(&[&folder.path().join("missing")])?.fails(exit::MISSING, "")?;
    Ok(())
}

/// Whether a page shows the receipt of a vote, which no estimate does, and a majority. The word
/// "decided" proves nothing: a node that starts alone asks for "the decided commands".
fn shows_decision(page: &str) -> bool {
    page.contains("receives the vote") && page.contains("majority of votes, so slot")
}

fn replay(traces: &[&Path]) -> Result<Output, Failed> {
    indelible("replay --trace").args(traces).run()
}
