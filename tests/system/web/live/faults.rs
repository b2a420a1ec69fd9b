//! What the live view shows while nodes are wiped, isolated or without a majority.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use libtest_mimic::Failed;
use serde_json::json;

use super::{Live, click};
use crate::support::browser::Browser;
use crate::support::http::Http;

/// Opens the page, and waits until all nodes have some decided messages.
fn open() -> Result<(Live, Browser), Failed> {
    let browser = Browser::start()?;
    let live = Live::start()?;
    browser.go(&format!("http://{}/", live.address))?;
    browser.sees("#news", "is the leader. 5 of 5")?;
    browser.wait_for("document.querySelectorAll('#grid .decided').length >= 15")?;
    Ok((live, browser))
}

/// Presses the buttons with these labels beside the nodes.
fn press(browser: &Browser, labels: &[&str]) -> Result<(), Failed> {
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

/// Fails if an empty disk fails the check or keeps its node down, or if a loss is not counted.
pub(super) async fn check() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 3", "Kill node 4", "Wipe the disk of node 2"])?;
    check_disks(&browser)?;
    browser.sees("dialog p", "The disk of node 2 is empty.")?;
    browser.sees("dialog p", "on a majority of the disks")?;
    browser.sees("dialog pre", "4 stores of 5 members")?;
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
    drop(browser);
    live.end().await
}

/// Fails if a wiped node that waits for its peers shows its old votes, or counts as up.
pub(super) async fn wiped() -> Result<(), Failed> {
    let (live, browser) = open()?;
    press(&browser, &["Kill node 3", "Kill node 4", "Wipe the disk of node 2"])?;
    let row = "#grid tbody tr:nth-child(3)";
    browser.sees(row, "no promise")?;
    browser.wait_for(&format!("!document.querySelector('{row} td:not(.free)')"))?;
    browser.sees("#news", "2 of 5 nodes are up; wiped node 2 is waiting")?;
    click(&browser, "Start all")?;
    browser.sees(&format!("{row} .decided"), "")?;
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
    // The second node may not have finished its three rounds.
    assert!(count()? <= Some(before + 12), "{before} steps, and then {:?}", count()?);

    let folder = tempfile::tempdir()?;
    let path = folder.path().join("run.html");
    fs::write(&path, Http::new(&live.address).fetch("GET /run.html", "")?.body)?;
    browser.go(&format!("file://{}", path.display()))?;
    browser.click("#key-events .fault")?;
    // A busy machine may replace the step with a summary.
    let current = "document.querySelector('#steps [aria-current]').textContent";
    browser.wait_for(&format!("/You killed node 4|too many to show/.test({current})"))?;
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
    // The next leader may ask all nodes before the demo has noticed the death.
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
