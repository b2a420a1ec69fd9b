//! A second tap or key that lands on something new.
//!
//! Each event carries its own time, so the tests do not depend on the machine's speed.

use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::person::Person;
use super::room::Room;
use crate::support::browser::{Browser, ENTER, TAB};

/// Clicks `first`, and 250 ms later the middle of `second`.
fn double_tap(browser: &Browser, first: &str, second: &str) -> Result<(), Failed> {
    browser.run(
        "const record = event => { window.tappedAt = performance.timeOrigin + event.timeStamp; };
         addEventListener('click', record, true)",
    )?;
    browser.click(first)?;
    let timestamp = browser.run("return (tappedAt + 250) / 1000")?;
    let point = browser.point_of(second, 0.5)?;
    for kind in ["mousePressed", "mouseReleased"] {
        let event = json!({
            "type": kind, "x": point["x"], "y": point["y"], "button": "left", "clickCount": 1,
            "timestamp": timestamp,
        });
        browser.command("Input.dispatchMouseEvent", &event)?;
    }
    Ok(())
}

/// Presses Enter on an element at these times in seconds. A held key stays down between them.
fn enter(browser: &Browser, selector: &str, times: &[f64], is_held: bool) -> Result<(), Failed> {
    // Shift ends the sequence of any earlier key.
    browser.press("\u{e008}")?;
    let focus = format!("document.querySelector({}).focus(); return Date.now()", json!(selector));
    let start = browser.run(&focus)?.as_f64().ok_or("a time")? / 1000.0 - times[times.len() - 1];
    for (at, time) in times.iter().enumerate() {
        let event = |kind| {
            json!({
                "type": kind, "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13,
                "autoRepeat": is_held && at > 0, "timestamp": start + time,
            })
        };
        browser.command("Input.dispatchKeyEvent", &event("keyDown"))?;
        if !is_held || at + 1 == times.len() {
            browser.command("Input.dispatchKeyEvent", &event("keyUp"))?;
        }
    }
    Ok(())
}

/// Fails if a double tap on a phone votes in the next poll, or if that poll then takes no vote.
pub(super) async fn next_poll() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let mut ann = room.visitor("ann").await?;
    for question in ["Lunch?", "A break?"] {
        let ask = json!({ "ask": { "question": question, "seconds": 3600 } });
        assert_eq!(ann.act(ask).await?, Value::Null);
    }
    let browser = &room.browser;
    Person::open(browser, "about:blank")?;
    let size = json!({ "width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    browser.go(&room.address("a"))?;
    browser.join("kim")?;
    browser.sees(".front.open", "Lunch?")?;
    let yes = ".front .vote :first-child";
    double_tap(browser, yes, yes)?;
    browser.sees(".front.open", "A break?")?;
    browser.click(".front .vote :last-child")?;
    browser.sees(".front", "You have voted.1 vote")?;
    browser.sees(".front [aria-pressed]", "No")
}

/// Fails if a double tap, Enter twice or a held Enter answers a confirmation, or if a deliberate
/// Enter does not.
pub(super) async fn confirmation() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    let hide = format!("[id='{}'] .hide", browser.say("keep this")?);
    let still_asks = |input: &str| {
        assert_eq!(browser.run("return hiding.open")?, json!(true), "{input}");
        browser.click("#hiding .cancel")
    };
    double_tap(browser, &hide, "#hide")?;
    still_asks("a double tap")?;
    enter(browser, &hide, &[0.0, 0.2], false)?;
    still_asks("Enter twice")?;
    enter(browser, &hide, &[0.0, 0.6, 0.7], true)?;
    still_asks("a held Enter")?;

    browser.ask("Lunch?", "")?;
    browser.sees(".poll", "Lunch?")?;
    enter(browser, ".poll .close", &[0.0, 0.6], true)?;
    browser.sees(".poll .close", "Really close?")?;
    browser.say("still open")?;
    browser.sees(".poll.open", "Lunch?")?;

    enter(browser, &hide, &[0.0], false)?;
    browser.press(&format!("{TAB}{ENTER}"))?;
    browser.forgets("keep this")
}
