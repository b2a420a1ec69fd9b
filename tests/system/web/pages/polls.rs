//! Polls across disconnects, outages, double clicks and changes of name.

use std::thread::sleep;
use std::time::Duration;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::room::Room;
use crate::support::browser::{Browser, ENTER};

/// Fails if a poll that is hidden during a disconnect stays on the projector, under "All results"
/// or in the screen reader's status line, or if a visible poll disappears with it.
pub(super) async fn hidden_offline() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    for question in ["Lunch?", "A rude poll"] {
        browser.ask(question, "")?;
        browser.close_poll()?;
        browser.sees("#past", question)?;
    }
    browser.click("#all-results")?;
    browser.click("#results .project")?;
    browser.sees("#projected-question", "A rude poll")?;
    browser.disconnect()?;
    room.assistant().await?.act(json!({ "hide_poll": 2 })).await?;
    browser.reconnect()?;
    browser.forgets("rude")?;
    browser.sees_no("#projecting")?;
    browser.sees("#results", "Lunch?")
}

/// Fails if a double click or a double tap confirms, or if the question moves the button.
pub(super) async fn double_click() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.ask("Lunch?", "")?;
    browser.sees(".poll", "Lunch?")?;
    let _ann = room.visitor("ann").await?;
    for button in [".poll .close", ".poll .hide-poll"] {
        only_asks(browser, button)?;
    }
    browser.click("#manage")?;
    browser.sees("#name-count", "0 of 2 names")?;
    browser.click("#all-names")?;
    for button in ["#free", "#block"] {
        only_asks(browser, button)?;
    }
    browser.click("#managing .cancel")?;
    browser.click(".poll .project")?;
    only_asks(browser, "#projecting .close")?;
    browser.click("#projecting .close")?;
    browser.sees_no("#projected-rule")
}

/// Double-clicks a button, and checks that it stays in place, and has sent no action.
fn only_asks(browser: &Browser, selector: &str) -> Result<(), Failed> {
    let button = format!("document.querySelector({})", json!(selector));
    let place = format!(
        "const {{ x, y, width, height }} = {button}.getBoundingClientRect();
         return [x + width / 2, y + height / 2, width]"
    );
    let before = browser.run(&place)?;
    browser.run(&format!(
        "window.actions = 0;
         window.send ??= WebSocket.prototype.send;
         WebSocket.prototype.send = function (text) {{
             if ('do' in Object(JSON.parse(text))) actions += 1;
             send.call(this, text);
         }};
         {button}.click();
         {button}.click()"
    ))?;
    // The system's setting decides how slow a double click of the mouse may be.
    sleep(Duration::from_millis(600));
    for kind in ["mousePressed", "mouseReleased"] {
        let (x, y) = (&before[0], &before[1]);
        let event = json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": 2 });
        browser.command("Input.dispatchMouseEvent", &event)?;
    }
    assert_eq!(browser.run("return actions")?, json!(0), "{selector}");
    browser.sees(selector, "Really")?;
    assert_eq!(browser.run(&place)?, before, "{selector}");
    Ok(())
}

/// Fails if Enter in the question posts a yes/no poll, instead of leading to the choices.
pub(super) async fn enter_in_question() -> Result<(), Failed> {
    let room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.click("#ask")?;
    browser.submit("#question", "Which room?")?;
    assert_eq!(browser.run("return document.activeElement.id")?, json!("choices"));
    browser.press(&format!("12{ENTER}14"))?;
    browser.click("#asking .main")?;
    browser.sees(".poll", "Which room?1214")?;
    browser.sees_no(".poll + .poll")
}

/// Fails if "All results" or the export of results gives up when it starts during an outage.
pub(super) async fn results_in_outage() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.command("Browser.setDownloadBehavior", &json!({ "behavior": "deny" }))?;
    browser.ask("Lunch?", "")?;
    browser.close_poll()?;
    browser.sees("#past", "Lunch?")?;
    room.cluster.kill(NodeId(0));
    browser.click("#export")?;
    browser.click("#export-results")?;
    browser.run("document.getElementById('all-results').click()")?;
    // The outage must outlast the gateway's timeout for one query.
    sleep(Duration::from_secs(7));
    room.cluster.start(NodeId(0))?;
    browser.sees("#exported", "Exported 2 rows")?;
    browser.sees("#results", "Lunch?")
}

/// Fails if a new name costs the right to close a poll or hide a message, if anybody else has that
/// right, or if a poll that closes after many newer ones shows no result.
pub(super) async fn old_poll() -> Result<(), Failed> {
    let room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    let slot = browser.say("a typo")?;
    browser.run("document.getElementById('seconds').value = 86400")?;
    browser.ask("The first poll", "")?;
    browser.sees(".poll", "The first poll")?;
    // A tab may open ten polls per minute.
    for number in 0..3 {
        let mut tab = room.visitor(&format!("visitor {number}")).await?;
        for action in [json!({ "close": 1 }), json!({ "hide": slot })] {
            assert!(tab.act(action).await?.is_string(), "only the author may do this");
        }
        for poll in 0..8 {
            let question = format!("Newer poll {number}-{poll}");
            let ask = json!({ "ask": { "question": question, "seconds": 1 } });
            assert_eq!(tab.act(ask).await?, Value::Null);
        }
    }
    // A poll that closed after the first one would displace its result.
    browser.sees("#past", "Newer poll 2-7")?;
    browser.sees_no(".poll + .poll")?;
    browser.click("#me")?;
    browser.join("annie")?;
    browser.close_poll()?;
    browser.sees("#past", "The first poll")?;
    browser.hide(slot)?;
    browser.forgets("a typo")?;
    browser.reload()?;
    browser.sees("#past", "The first poll")
}
