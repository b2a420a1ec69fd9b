//! One user's visit to the room, with the same keys and clicks in every engine.

use std::fs;
use std::path::{Path, PathBuf};

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::{Site, visible};
use crate::support::browser::{Browser, Engine};
use crate::support::{Run, until};

/// Fails if an engine cannot run a script of the page, loses or duplicates a queued message in a
/// reload, cannot reach a control in the phone layout, or does not save an export.
pub(super) async fn journey(engine: Engine) -> Result<(), Failed> {
    let mut site = Site::start().await?;
    let _gateway = site.gateway(0, "")?;
    let downloads = create_download_directory()?;
    let browser = Browser::of(engine)?;
    browser.resize(500, 800)?;
    browser.enter(&site.address(0))?;
    browser.type_and_submit("#text", "hello")?;
    browser.slot_of("hello")?;

    site.cluster.kill(NodeId(0));
    browser.type_and_submit("#text", "queued")?;
    browser.sees(".waits", "queued")?;
    browser.run("window.isOld = true; location.reload()")?;
    browser.wait_for("!window.isOld")?;
    browser.sees(".waits", "queued")?;
    site.cluster.start(NodeId(0))?;
    browser.slot_of("queued")?;
    browser.wait_for(&format!("!{}", visible(".waits, #silence")))?;

    vote(&browser)?;
    hide(&browser)?;
    let log = site.cluster.command("chat").run()?.success()?;
    let messages: Vec<_> = log.lines().filter_map(|line| Some(line.split_once(' ')?.1)).collect();
    assert_eq!(messages, ["ann: hello", "ann: queued"]);
    export(&browser, &downloads).await
}

/// Sets the desktop's download directory in the test's home, because the engines' defaults differ.
fn create_download_directory() -> Result<PathBuf, Failed> {
    let home = std::env::home_dir().ok_or("no home directory")?;
    let (settings, downloads) = (home.join(".config"), home.join("Downloads"));
    fs::create_dir_all(&settings)?;
    fs::create_dir_all(&downloads)?;
    fs::write(settings.join("user-dirs.dirs"), "XDG_DOWNLOAD_DIR=\"$HOME/Downloads\"\n")?;
    Ok(downloads)
}

fn vote(browser: &Browser) -> Result<(), Failed> {
    browser.click_until("#polls-tab", &visible("#ask"))?;
    browser.click_until("#ask", &visible("#asking"))?;
    browser.click_until("#question", "document.activeElement.id === 'question'")?;
    browser.press("Is it clear?")?;
    browser.click_until("#asking .main", &format!("!{}", visible("#asking")))?;
    browser.click_until(".vote :last-child", &visible(".vote [aria-pressed=true]"))?;
    browser.sees(".poll", "You have voted.1 vote")?;
    browser.sees(".vote [aria-pressed=true]", "No")?;
    browser.click_until(".tabs :first-child", "document.body.dataset.view === 'room'")
}

fn hide(browser: &Browser) -> Result<(), Failed> {
    browser.type_and_submit("#text", "a mistake")?;
    let slot = browser.slot_of("a mistake")?;
    browser.click_until(&format!("[id='{slot}'] .hide"), &visible("#hiding"))?;
    browser.sees("#hiding-text", "a mistake")?;
    browser.click_until("#hide", &format!("!{}", visible("#hiding")))?;
    browser.wait_for("!document.getElementById('lines').textContent.includes('a mistake')")
}

async fn export(browser: &Browser, downloads: &Path) -> Result<(), Failed> {
    browser.click_until("#people-tab", &visible("#export"))?;
    browser.click_until("#export", &visible("#exporting"))?;
    browser.click_until("#export-log", "document.getElementById('exported').textContent")?;
    browser.sees("#exported", "Exported 2 rows")?;
    let name = browser.run("return `${document.getElementById('room').textContent}-log.csv`")?;
    let path = downloads.join(name.as_str().ok_or("a name")?);
    // Firefox creates an empty file first.
    let read = async || Ok(fs::read_to_string(&path).ok().filter(|file| !file.is_empty()));
    let file = until("the browser saves the export", read).await?;
    let rows: Vec<&str> = file.lines().collect();
    assert_eq!(rows.len(), 3, "{file}");
    assert!(rows[1].ends_with("\"hello\"") && rows[2].ends_with("\"queued\""), "{file}");
    Ok(())
}
