//! Choosing a name: late answers, and names that cannot work.

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::person::Person;
use super::room::Room;
use crate::support::browser::{Browser, ENTER};

/// Waits for a notice, types the rest of a message, and checks that the box has all of it.
fn keeps_typing(browser: &Browser, notice: &str, whole: &str) -> Result<(), Failed> {
    browser.sees("#notices", notice)?;
    browser.press(" the end")?;
    assert_eq!(browser.run("return text.value")?, json!(whole));
    Ok(())
}

/// Fails if a queued name is invisible, or if a late refusal or a freed name opens the dialog in
/// the middle of a message, whose rest then becomes the user's name.
pub(super) async fn late_refusal() -> Result<(), Failed> {
    let mut room = Room::moderated().await?;
    room.join("b", "ann")?;
    let browser = &room.browser;
    room.cluster.kill(NodeId(0));
    browser.click("#me")?;
    browser.submit("#name", "Ms Lee")?;
    browser.click("#name-cancel")?;
    browser.sees("#notices", "is queued")?;
    browser.fill("#text", "up to")?;
    room.cluster.start(NodeId(0))?;
    keeps_typing(browser, "was rejected", "up to the end")?;
    browser.press(&ENTER.to_string())?;
    browser.slot_of("up to the end")?;
    browser.click("#notices button")?;
    browser.sees("#name-error", "is already taken")?;
    browser.click("#name-cancel")?;

    browser.fill("#text", "once more to")?;
    assert_eq!(room.assistant().await?.act(json!({ "free": "ann" })).await?, Value::Null);
    keeps_typing(browser, "You need a name", "once more to the end")?;
    browser.press(&ENTER.to_string())?;
    browser.join("annie")?;
    browser.slot_of("once more to the end").map(drop)
}

/// Fails if a newcomer whose name is queued is asked for a name again, also after a reload, or if
/// the queued messages are lost, whether the name is accepted or not.
pub(super) async fn newcomer_in_outage() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    let (_ann, browser) = (room.visitor("ann").await?, &room.browser);
    let mut tabs = Vec::new();
    for host in ["a", "b"] {
        tabs.push(Person::open(browser, &room.address(host))?);
        browser.sees("#naming", "")?;
    }
    room.cluster.kill(NodeId(0));
    for (tab, name) in tabs.iter().zip(["kim", "ann"]) {
        tab.front()?.submit("#name", name)?;
        browser.click("#name-cancel")?;
        browser.submit("#text", &format!("I am {name}"))?;
        assert_eq!(browser.run("return naming.open")?, json!(false));
        browser.reload()?;
        browser.sees("#me", &format!("Joining as {name}"))?;
        browser.sees(".waits", &format!("I am {name}"))?;
    }
    room.cluster.start(NodeId(0))?;
    browser.sees("#notices", "back in the input box")?;
    assert_eq!(browser.run("return text.value")?, json!("I am ann"));
    tabs[0].front()?.slot_of("I am kim")?;
    browser.sees("#me", "You are kim")?;
    browser.sees_no("#naming")
}

/// Fails if a reload drops a queued change of name, or a vote that waits for a queued name.
pub(super) async fn queued_over_reload() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.visitor("ann").await?.ask("Lunch?").await?;
    let browser = &room.browser;
    let mut tabs = Vec::new();
    for host in ["a", "b"] {
        tabs.push(Person::open(browser, &room.address(host))?);
        browser.sees(".poll.open", "Lunch?")?;
    }
    browser.click("#name-cancel")?;
    tabs[0].front()?.join("kim")?;
    room.cluster.kill(NodeId(0));
    let cases = [("#me", "kimberly", "#notices"), (".vote :last-child", "ben", ".poll")];
    for (tab, (button, name, report)) in tabs.iter().zip(cases) {
        tab.front()?.click(button)?;
        browser.submit("#name", name)?;
        browser.click("#name-cancel")?;
        browser.sees(report, "is queued")?;
        browser.reload()?;
        browser.sees(report, "is queued")?;
    }
    room.cluster.start(NodeId(0))?;
    browser.sees(".poll", "You have voted.1 vote")?;
    browser.sees(".vote [aria-pressed]", "No")?;
    tabs[0].front()?.sees("#me", "You are kimberly")?;
    browser.sees_no("#notices p")
}

/// Fails if a named user who reloads during an outage also counts as a user without a name.
pub(super) async fn counted_once() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.sees("#names", "ann")?;
    room.cluster.kill(NodeId(0));
    browser.reload()?;
    browser.sees("#since", "Too few nodes are up")?;
    browser.sees("#names", "ann")?;
    assert_eq!(browser.run("return names.textContent")?, json!("ann (you)"));
    let _reader = room.gateway.tab(json!({})).await?;
    browser.sees("#names", "1 without a name")
}

/// Fails if a change of case seems to work, if the dialog accepts a name that "Here now" cannot
/// list, or if it rejects the longest one that works.
pub(super) async fn limits() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let browser = &room.browser;
    Person::open(browser, &room.address("a"))?;
    browser.submit("#name", &"ก".repeat(25))?;
    browser.sees("#name-error", "75 bytes, but the limit is 64")?;
    let longest = "ก".repeat(21) + "a";
    browser.join(&longest)?;
    browser.sees("#names", &longest)?;

    browser.click("#me")?;
    browser.join("ann")?;
    browser.click("#me")?;
    browser.submit("#name", "Ann")?;
    browser.sees("#name-error", "The case and spacing of a name cannot be changed")?;
    browser.sees("#me", "You are ann")
}
