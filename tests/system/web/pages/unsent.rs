//! Text that is typed or queued, but not posted yet.

use std::thread::sleep;
use std::time::Duration;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::log;
use super::person::Person;
use super::room::Room;
use crate::support::browser::{Browser, ENTER};

/// Fails if an older message with the same text hides a queued one.
pub(super) async fn repeated() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.say("ok")?;
    browser.sees_no(".waits")?;
    room.cluster.kill(NodeId(0));
    browser.submit("#text", "ok")?;
    browser.reload()?;
    browser.slot_of("ok")?;
    browser.sees(".waits", "ok")?;
    room.cluster.start(NodeId(0))?;
    browser.sees_no(".waits")?;
    assert_eq!(log(&room.cluster)?.len(), 2);
    Ok(())
}

/// Returns the texts in the log, sorted.
fn posted(room: &Room) -> Result<Vec<String>, Failed> {
    let mut texts = Vec::from_iter(log(&room.cluster)?.into_iter().map(|(_, _, text)| text));
    texts.sort();
    Ok(texts)
}

/// Keeps the pages of this tab from seeing their end, as when a browser shows its error page.
fn suppress_pagehide(browser: &Browser) -> Result<(), Failed> {
    let source = "addEventListener('pagehide', event => event.stopImmediatePropagation())";
    let script = json!({ "source": source });
    browser.command("Page.addScriptToEvaluateOnNewDocument", &script)?;
    browser.reload()
}

/// Fails if the queue is stored only when the page ends, or if the messages of several pages lose
/// their order.
pub(super) async fn without_pagehide() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    suppress_pagehide(browser)?;
    browser.say("one")?;
    room.cluster.kill(NodeId(0));
    for text in ["two", "three", "four"] {
        browser.submit("#text", text)?;
        browser.reload()?;
        browser.sees(".waits", text)?;
    }
    room.cluster.start(NodeId(0))?;
    browser.say("five")?;
    let texts = Vec::from_iter(log(&room.cluster)?.into_iter().map(|(_, _, text)| text));
    assert_eq!(texts, ["one", "two", "three", "four", "five"]);
    Ok(())
}

/// Opens a tab with a copy of the present tab's storage, as the browser's "Duplicate" does.
fn duplicate<'b>(browser: &'b Browser, address: &str) -> Result<Person<'b>, Failed> {
    let storage = browser.run("return { ...sessionStorage }")?;
    let copy = Person::open(browser, &format!("{address}room.css"))?;
    browser.run(&format!("Object.assign(sessionStorage, {storage})"))?;
    Ok(copy)
}

/// Fails if a duplicated tab posts a queued message again, or if new messages of the two tabs share
/// a number, so that one of them is dropped.
pub(super) async fn duplicated_tab() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    let (browser, address) = (&room.browser, room.address("a"));
    let first = Person::open(browser, &address)?;
    browser.join("ann")?;
    room.cluster.kill(NodeId(0));
    browser.submit("#text", "queued")?;
    // No user duplicates a tab faster than this.
    sleep(Duration::from_secs(1));
    let late = duplicate(browser, &address)?;
    let second = duplicate(first.front()?, &address)?;
    browser.go(&address)?;
    browser.sees(".waits", "queued")?;
    browser.submit("#text", "second 1")?;
    first.front()?.submit("#text", "first 1")?;
    room.cluster.start(NodeId(0))?;
    for (tab, text) in [(&first, "first 2"), (&second, "second 2")] {
        tab.front()?.say(text)?;
        browser.sees_no(".waits")?;
    }

    // The last copy connects only after the original has ended its session.
    first.front()?.go("about:blank")?;
    late.front()?.go(&address)?;
    browser.say("late")?;
    assert_eq!(posted(&room)?, ["first 1", "first 2", "late", "queued", "second 1", "second 2"]);
    Ok(())
}

/// Fails if a new name posts the draft, or if a message that has waited for a name is not posted.
pub(super) async fn renamed() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let browser = &room.browser;
    browser.go(&room.address("a"))?;
    browser.click("#name-cancel")?;
    browser.submit("#text", "hello")?;
    browser.join("ann")?;
    browser.slot_of("hello")?;

    browser.fill("#text", "a private draft")?;
    browser.click("#me")?;
    browser.press(&ENTER.to_string())?;
    browser.sees_no("#naming")?;
    assert_eq!(browser.run("return text.value")?, json!("a private draft"));
    Ok(())
}

/// Fails if a tab that shows another site during a sign-out keeps a draft or a queued message.
pub(super) async fn signed_out() -> Result<(), Failed> {
    // Back either resumes the page from the browser's cache, or loads it again.
    return_after_sign_out("history.back()").await?;
    return_after_sign_out("location.replace('./')").await
}

async fn return_after_sign_out(way_back: &str) -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    let (browser, address) = (&room.browser, room.address("a"));
    let first = Person::open(browser, &address)?;
    browser.join("ann")?;
    let second = Person::open(browser, &address)?;
    browser.sees("#names", "ann")?;
    room.cluster.kill(NodeId(0));
    browser.submit("#text", "a private message")?;
    browser.fill("#text", "a private draft")?;
    browser.go(&format!("{address}room.css"))?;
    room.cluster.start(NodeId(0))?;
    first.front()?.sign_out()?;

    second.front()?.run(way_back)?;
    browser.sees("#naming-title", "What is your name?")?;
    let left = browser.run("return [text.value, waiting.textContent]")?;
    assert_eq!(left, json!(["", ""]));
    browser.join("ben")?;
    browser.say("hello")?;
    browser.forgets("a private draft")
}
