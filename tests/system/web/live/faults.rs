//! What the live view shows while nodes are wiped, isolated or without a majority.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use libtest_mimic::Failed;
use serde_json::json;

use super::{Live, click};
use crate::support::browser::Browser;
use crate::support::http::Http;
use crate::support::until;

/// Opens the page, and waits until all nodes have some decided messages.
pub(super) fn open() -> Result<(Live, Browser), Failed> {
    let browser = Browser::start()?;
    let live = Live::start()?;
    browser.go(&format!("http://{}/", live.address))?;
    browser.sees("#news", "is the leader. 5 of 5")?;
    browser.wait_for("document.querySelectorAll('#grid .decided').length >= 15")?;
    Ok((live, browser))
}

/// Presses the buttons with these labels beside the nodes.
pub(super) fn press(browser: &Browser, labels: &[&str]) -> Result<(), Failed> {
    for label in labels {
        let button = format!("document.querySelector('[aria-label=\"{label}\"]')");
        browser.wait_for(&button)?;
        browser.run(&format!("{button}.click()"))?;
    }
    Ok(())
}

fn check_disks(browser: &Browser) -> Result<(), Failed> {
    click(browser, "Check the disks")?;
    click(browser, "Check")?;
    browser.sees("dialog button", "Close")
}

/// Fails if an empty disk fails the check or keeps its node down, if a loss is not counted, or
/// if the result has a second verdict.
pub(super) async fn check() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 3", "Kill node 4", "Wipe the disk of node 2"])?;
    check_disks(&browser)?;
    browser.sees("dialog p", "The disk of node 2 is empty.")?;
    browser.sees("dialog p", "on a majority of the disks")?;
    browser.sees("dialog pre", "node-0 node-1 node-3 node-4")?;
    click(&browser, "Close")?;
    browser.sees("#news", "is the leader. 5 of 5")?;

    // Nodes 3 and 4 miss some messages, and then hold the only disks.
    press(&browser, &["Kill node 3", "Kill node 4"])?;
    click(&browser, "Step through one write")?;
    browser.sees("#steps", "Your message is decided")?;
    click(&browser, "Kill all")?;
    for node in 0..3 {
        press(&browser, &[&format!("Wipe the disk of node {node}")])?;
    }
    check_disks(&browser)?;
    browser.wait_for(
        r"/no disk has [1-9]\d* of the/.test(document.querySelector('dialog').innerText)",
    )?;
    browser.sees("dialog .bad", "Data was lost")?;
    let shown = browser.run("return document.querySelector('dialog').innerText")?.to_string();
    assert!(shown.contains("LINES") && !shown.contains("inconclusive"), "{shown}");
    drop(browser);
    live.end().await
}

/// Fails if a wiped node that waits for its peers shows its old votes, counts as up, or is labeled
/// as down or as a follower.
pub(super) async fn wiped() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 3", "Kill node 4", "Wipe the disk of node 2"])?;
    let row = "#grid tbody tr:nth-child(3)";
    browser.sees(row, "no promise")?;
    browser.wait_for(&format!("!document.querySelector('{row} td:not(.free)')"))?;
    browser.sees("#news", "2 of 5 nodes are up; wiped node 2 is waiting")?;
    browser.sees(&format!("{row} .role"), "waiting")?;
    click(&browser, "Start all")?;
    browser.sees(&format!("{row} .decided"), "")?;
    browser.wait_for(&format!("document.querySelector('{row}').matches('.follows, .leads')"))?;
    drop(browser);
    live.end().await
}

/// Fails if slow motion looks live, outlasts its write, or hides that the write cannot finish.
pub(super) async fn slow_motion() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Isolate node 4"])?;
    browser.sees("#grid tbody tr:nth-child(5)", "pre-vote")?;
    browser.wait_for("/Node [0-3] is the leader/.test(news.textContent)")?;
    // Each step stays for its reading time, so the page gets a faster clock.
    browser.run("const { now } = Date; Date.now = () => now() * 8")?;
    click(&browser, "Step through one write")?;
    browser.sees("#news", "Slow motion.")?;
    browser.sees("#play", "Back to live")?;
    browser.sees("#play", "Freeze view")?;
    let is_present = "document.querySelector('#steps > :last-child[aria-current]')";
    browser.wait_for(is_present)?;

    press(&browser, &["Kill node 0", "Kill node 1"])?;
    click(&browser, "Step through one write")?;
    browser.sees("#news", "Your message is waiting for a majority.")?;
    browser.wait_for(is_present)?;
    browser.sees("#play", "Freeze view")?;
    click(&browser, "Start all")?;
    browser.wait_for("!news.textContent.includes('waiting')")?;
    drop(browser);
    live.end().await
}

/// Fails if pre-votes keep adding steps, or if the saved page lacks the key events.
pub(super) async fn pre_votes() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 2", "Kill node 3", "Kill node 4"])?;
    browser.sees("#steps", "The repetitions are not shown.")?;
    browser.wait_for("document.querySelectorAll('#grid tr.canvasses').length === 2")?;
    let count = || Ok::<_, Failed>(browser.run("return steps.children.length")?.as_u64());
    let before = count()?.ok_or("a count")?;
    sleep(Duration::from_secs(4));
    // The nodes may not have finished the rounds that the page shows.
    assert!(count()? <= Some(before + 30), "{before} steps, and then {:?}", count()?);

    let folder = tempfile::tempdir()?;
    let path = folder.path().join("run.html");
    fs::write(&path, Http::new(&live.address).fetch("GET /run.html", "")?.body)?;
    browser.go(&format!("file://{}", path.display()))?;
    browser.click("#key-events .fault")?;
    let current = "document.querySelector('#steps [aria-current]').textContent";
    browser.wait_for(&format!("/You killed node 4/.test({current})"))?;
    drop(browser);
    live.end().await
}

/// Fails if the page shows Accepts that the dying leader has never sent, if a button that needs a
/// leader is silent without one, or if a long headline or a cut link moves the buttons.
pub(super) async fn buttons() -> Result<(), Failed> {
    let (live, browser) = open()?;
    let places = || {
        let mut places = Vec::new();
        for (width, height) in [(390, 800), (1366, 650), (1366, 1000)] {
            let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
            browser.command("Emulation.setDeviceMetricsOverride", &size)?;
            places.push(browser.run(
                "document.querySelector('main').scrollTop = 0;
                 return [...document.querySelectorAll('.acts')]
                    .map(it => it.getBoundingClientRect().top)",
            )?);
        }
        Ok::<_, Failed>(places)
    };
    let before = places()?;
    click(&browser, "Kill the leader mid-write")?;
    browser.sees("#steps", "The node dies before sending its Accept to nodes")?;
    browser.wait_for(r"/asks node \d to accept/.test(steps.textContent)")?;

    click(&browser, "Start all")?;
    browser.sees("#news", "is the leader. 5 of 5")?;
    press(&browser, &["Isolate node 0"])?;
    browser.sees("#grid", "no link to nodes 1, 2, 3, 4")?;
    assert_eq!(places()?, before);
    for button in ["Kill the leader", "Kill the leader mid-write", "Skip a log slot"] {
        click(&browser, "Kill all")?;
        browser.wait_for("news.textContent.startsWith('0 of 5')")?;
        click(&browser, button)?;
        browser.sees("#news", "That button needs a leader")?;
    }
    assert_eq!(places()?, before);
    drop(browser);
    live.end().await
}

/// Fails if the election that a death causes is listed or drawn before that death.
pub(super) async fn death_first() -> Result<(), Failed> {
    let (live, browser) = open()?;
    for (button, death) in
        [("Kill the leader mid-write", "killed mid-write"), ("Kill the leader", "You killed")]
    {
        click(&browser, button)?;
        let events = "[...document.querySelectorAll('#key-list button')]";
        let at = format!("{events}.findIndex(it => it.textContent.includes('{death}'))");
        browser.wait_for(&format!("{at} > 0"))?;
        // The list has the newest event first.
        browser.run(&format!("{events}[{at} - 1].click()"))?;
        browser.sees("#steps [aria-current]", "becomes the leader")?;
        assert_eq!(browser.run("return grid.querySelectorAll('tr.leads').length")?, 1);
        click(&browser, "Back to live")?;
        browser.wait_for("news.textContent.includes('is the leader')")?;
    }
    drop(browser);
    live.end().await
}

/// Fails if the space bar presses the button of the node that a digit has selected.
pub(super) async fn space() -> Result<(), Failed> {
    const LEFT: char = '\u{e012}';
    let (live, browser) = open()?;
    for (keys, next) in [("4k", "Start"), ("S", "Kill")] {
        browser.press(keys)?;
        browser.sees(&format!("[aria-label='{next} node 4']"), next)?;
    }
    browser.press(&LEFT.to_string())?;
    browser.sees("#play", "Back to live")?;
    browser.press(" ")?;
    browser.sees("#play", "Freeze view")?;
    browser.sees("#news", "5 of 5")?;
    drop(browser);
    live.end().await
}

/// Fails if each unanswered request of a wiped node adds a step.
pub(super) async fn rejoins() -> Result<(), Failed> {
    let (live, browser) = open()?;
    click(&browser, "0")?;
    press(&browser, &["Isolate node 4", "Wipe the disk of node 4"])?;
    // The node may get its answers before it is isolated again, and then needs another wipe.
    let outcomes = "/Rejoin message. The repetitions are not shown|the other nodes reported/g";
    let seen = format!("(steps.textContent.match({outcomes}) ?? [])");
    for wipes in 1.. {
        browser.wait_for(&format!("{seen}.length >= {wipes}"))?;
        if browser.run(&format!("return {seen}.at(-1).startsWith('Rejoin')"))? == true {
            break;
        }
        assert!(wipes < 20, "the node always recovers");
        press(&browser, &["Wipe the disk of node 4"])?;
    }
    browser.sees("#grid tbody tr:nth-child(5) .role", "waiting")?;
    let count = || browser.run("return steps.textContent.split('permission to rejoin').length");
    let before = count()?.as_u64().ok_or("a count")?;
    sleep(Duration::from_secs(3));
    // The node asks ten times per second. Each change of a link shows three more requests.
    assert!(count()?.as_u64() <= Some(before + 6), "{before} steps, and then {}", count()?);
    drop(browser);
    live.end().await
}

/// Fails if routine steps push a listed event out of an open page or a reloaded one, or if the page
/// keeps all of them.
pub(super) async fn old_event() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 4"])?;
    click(&browser, "10")?;
    browser.run(
        "window.added = 0;
         new MutationObserver(changes => changes.forEach(it => added += it.addedNodes.length))
            .observe(steps, { childList: true })",
    )?;
    // A busy machine may need more than one timeout for all of these steps.
    let has_gap = "steps.textContent.includes('Steps without a key event are omitted here.')";
    for count in (100..=3000).step_by(100) {
        browser.wait_for(&format!("added >= {count} || {has_gap}"))?;
    }
    click(&browser, "0")?;
    for is_reloaded in [false, true] {
        if is_reloaded {
            browser.go(&format!("http://{}/", live.address))?;
        }
        browser.wait_for(has_gap)?;
        click(&browser, "You killed node 4.")?;
        browser.sees("#steps [aria-current]", "You killed node 4.")?;
    }
    drop(browser);
    live.end().await
}

/// Fails if a node that the check restarts sends a message over a link that should be cut.
pub(super) async fn isolated_check() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Isolate node 4"])?;
    check_disks(&browser)?;
    click(&browser, "Close")?;
    browser.wait_for("/Node [0-3] is the leader. 5 of 5/.test(news.textContent)")?;
    // The traces are numbered by the starts of all nodes.
    let isolated = live.folder()?.join("4-10.trace");
    let has_dropped =
        async || Ok(fs::read_to_string(&isolated).is_ok_and(|trace| trace.contains(r#"{"lost""#)));
    until("node 4 drops a message", has_dropped).await?;
    let trace = fs::read_to_string(&isolated)?;
    let crosses = |line: &&str| line.starts_with(r#"{"sent""#) || line.starts_with(r#"{"receipt""#);
    assert_eq!(trace.lines().find(crosses), None);
    drop(browser);
    live.end().await
}

/// Fails if a node that is down still shows its links as cut after they are restored.
pub(super) async fn down_links() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Isolate node 4"])?;
    browser.sees("#grid", "no link to nodes 0, 1, 2, 3")?;
    press(&browser, &["Kill node 4", "Connect node 4"])?;
    browser.wait_for("grid.querySelector('.down') && !grid.querySelector('.cut')")?;
    drop(browser);
    live.end().await
}

/// Fails if the check is listed as the user's kills or as recoveries, also of a node that was down,
/// or without its result.
pub(super) async fn check_event() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 4"])?;
    check_disks(&browser)?;
    click(&browser, "Close")?;
    browser.sees("#key-list .recovery", "You checked the disks. Nothing was lost")?;
    browser.sees("#news", "is the leader. 5 of 5")?;
    browser.wait_for("!grid.querySelector('.down')")?;
    let listed = browser.run("return document.querySelector('#key-list').textContent")?.to_string();
    assert!(listed.matches("killed").count() == 1 && !listed.contains("recovered"), "{listed}");
    assert!(listed.contains("The check also starts node 4."), "{listed}");
    drop(browser);
    live.end().await
}
