//! Moderation that could hit the wrong person, or that races with other users.

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::check_layout;
use super::room::Room;
use crate::support::browser::Browser;

/// Lets the moderator try the name `test123` between the arrivals of two spammers.
async fn rename_during_flood(room: &Room) -> Result<(), Failed> {
    room.visitor("spam 1").await?.say("spam 1", "rude 1").await?;
    for name in ["test123", "Ms Lee"] {
        room.browser.click("#me")?;
        room.browser.join(name)?;
    }
    room.visitor("spam 2").await?.say("spam 2", "rude 2").await.map(drop)
}

/// Opens the list, waits until it has this number of names, and selects up to a row.
fn select_up_to(browser: &Browser, row: usize, names: usize) -> Result<(), Failed> {
    browser.click("#manage")?;
    browser.sees("#name-count", &format!("0 of {names} names"))?;
    browser.click(&format!("#name-rows li:nth-child({row}) button"))
}

fn selected(browser: &Browser) -> Result<Value, Failed> {
    browser.run(
        "return [...document.querySelectorAll('#name-rows li:has(:checked) bdi')]
            .map(it => it.textContent)",
    )
}

/// Fails if a range selects one of the moderator's own names, even in a browser that has no record
/// of that name, so that the cleanup hides the moderator's messages and polls.
pub(super) async fn own_names() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.say("The exam is on Monday.")?;
    browser.ask("Is it clear?", "")?;
    browser.close_poll()?;
    rename_during_flood(&room).await?;
    browser.run("localStorage.removeItem('indelible:/:users')")?;
    browser.reload()?;
    browser.say("Please stop.")?;

    select_up_to(browser, 3, 4)?;
    assert_eq!(selected(browser)?, json!(["spam 2", "spam 1"]));
    browser.sees("#name-rows li:nth-child(2)", "test123you")?;
    browser.sees("#name-rows li:nth-child(2) .shared", "Ms Lee")?;
    browser.click("#hide-all")?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 2 names")?;
    browser.forgets("rude")?;
    browser.reload()?;
    browser.slot_of("The exam is on Monday.")?;
    browser.sees("#past", "Is it clear?")
}

/// Fails if blocking or hiding affects an unselected name without listing it first, even one that
/// is newer than the list, if canceling has an effect, or if merely freeing a name asks.
pub(super) async fn shared_browser() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    let mut sam = room.visitor("sam").await?;
    sam.say("sam", "my homework").await?;
    for name in ["troll", "tried"] {
        sam.claim(name).await?;
    }
    select_up_to(browser, 1, 4)?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 3 names")?;

    browser.click("#name-rows li:first-child button")?;
    sam.claim("samuel").await?;
    browser.confirm("#block")?;
    for name in ["sam", "samuel"] {
        browser.sees("#affected li", &format!("{name}same browser as “\u{2068}troll"))?;
    }
    browser.sees("#affecting", "locked out")?;
    check_layout(browser)?;
    browser.click("#affecting .cancel")?;
    assert!(sam.say("samuel", "still here").await?.is_u64());

    assert_eq!(selected(browser)?, json!(["troll"]));
    browser.click("#hide-all")?;
    browser.confirm("#free")?;
    browser.sees("#affecting", "will be hidden")?;
    browser.slot_of("my homework")?;
    browser.click("#affect")?;
    browser.forgets("my homework")
}

/// Fails if a name that another moderator has just freed stops the others from being freed, or is
/// skipped in silence, or if a name that has a new owner stays selected.
pub(super) async fn already_freed() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let (browser, mut assistant) = (&room.browser, room.assistant().await?);
    for name in ["one", "two", "three", "four", "five"] {
        room.visitor(name).await?;
    }
    // The page is disconnected, so only the gateway can notice the freed name.
    select_up_to(browser, 3, 6)?;
    browser.disconnect()?;
    assert_eq!(assistant.act(json!({ "free": "four" })).await?, Value::Null);
    browser.confirm("#free")?;
    browser.reconnect()?;
    browser.sees("#manage-status", "Freed 2 names. Skipped “\u{2068}four")?;
    browser.sees("#name-count", "0 of 3 names")?;

    browser.click("#all-names")?;
    assert_eq!(assistant.act(json!({ "free": "two" })).await?, Value::Null);
    let mut new_owner = room.visitor("two").await?;
    browser.click("#free")?;
    browser.sees("#manage-status", "Skipped “\u{2068}two")?;
    assert_eq!(selected(browser)?, json!(["one"]));
    browser.run("document.activeElement.blur()")?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 2 names")?;
    assert!(new_owner.say("two", "still mine").await?.is_u64());
    Ok(())
}

/// Fails if an author escapes a block by hiding the message while the moderator's dialog is open,
/// or if the dialog keeps the hidden text.
pub(super) async fn hidden_by_author() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let (browser, mut sam) = (&room.browser, room.visitor("sam").await?);
    sam.say("sam", "rude").await?;
    let slot = browser.slot_of("rude")?;
    browser.click(&format!("[id='{slot}'] .hide"))?;
    browser.click("#block-author")?;
    browser.sees("#hiding-reach", "This affects only")?;
    assert_eq!(sam.act(json!({ "hide": slot })).await?, Value::Null);
    browser.forgets("rude")?;
    assert_eq!(browser.run("return hiding.open")?, json!(true));
    browser.sees("#hiding-text", "already hidden")?;
    browser.click("#hide")?;
    sam.when("you", |you| you["sorry"].to_string().contains("blocked")).await.map(drop)
}

/// Fails if a moderator who reloads during an outage cannot queue moderation, or keeps the controls
/// after giving them up.
pub(super) async fn reload_in_outage() -> Result<(), Failed> {
    let mut room = Room::moderated().await?;
    let mut sam = room.visitor("sam").await?;
    sam.say("sam", "rude").await?;
    sam.ask("Cancel the exam?").await?;
    let browser = &room.browser;
    let slot = browser.slot_of("rude")?;
    browser.sees(".poll", "Cancel the exam?")?;
    room.cluster.kill(NodeId(0));
    browser.reload()?;
    browser.sees("#manage", "Moderate")?;
    browser.hide(slot)?;
    browser.close_poll()?;
    browser.sees("#outages .queue", "close the poll")?;
    room.cluster.start(NodeId(0))?;
    browser.forgets("rude")?;
    browser.sees("#past", "Cancel the exam?")?;

    room.cluster.kill(NodeId(0));
    browser.reload()?;
    browser.click("#me")?;
    browser.click("#moderating summary")?;
    browser.click("#stop-moderating")?;
    browser.sees_no("#manage")?;
    room.cluster.start(NodeId(0))?;
    browser.say("an ordinary user")?;
    browser.sees_no("#manage, #lines .badge")
}
