//! Text that is typed or queued, but not posted yet.

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::log;
use super::person::Person;
use super::room::Room;
use crate::support::browser::ENTER;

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
