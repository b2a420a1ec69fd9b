//! A second tap or key that lands on something new, and quick taps that are meant.
//!
//! Each event carries its own time, so the tests do not depend on the machine's speed.

use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::person::Person;
use super::room::{Room, SECRET};
use crate::support::browser::{Browser, ENTER, TAB};

/// Waits until the page has been drawn, and has then been left alone for longer than a double tap.
fn pause(browser: &Browser) -> Result<(), Failed> {
    let script = "return new Promise(done => requestAnimationFrame(() => setTimeout(done, 700)))";
    browser.run(script).map(drop)
}

/// Records the reports of ignored input in `reports`, because each shows only briefly.
fn record_reports(browser: &Browser) -> Result<(), Failed> {
    let script = "window.reports = [];
        new MutationObserver(changes => {
            const added = changes.flatMap(it => [...it.addedNodes]);
            const shown = added.filter(it => it.id === 'ignored' && it.checkVisibility());
            reports.push(...shown.map(it => it.textContent));
        }).observe(document.body, { subtree: true, childList: true })";
    browser.run(script).map(drop)
}

/// Checks that the page has reported an ignored input since the last call.
fn has_reported(browser: &Browser) -> Result<(), Failed> {
    browser.wait_for("reports.splice(0).some(it => it.includes('was ignored'))")
}

/// Records in `changedAt` when an element next changes.
fn record_change(browser: &Browser, id: &str) -> Result<(), Failed> {
    pause(browser)?;
    let script = format!(
        "new MutationObserver((_, observer) => {{
             window.changedAt = performance.timeOrigin + performance.now();
             observer.disconnect();
         }}).observe(document.getElementById('{id}'), {{ subtree: true, childList: true }})"
    );
    browser.run(&script).map(drop)
}

/// Clicks `first`, and 250 ms later the middle of `second`.
fn double_tap(browser: &Browser, first: &str, second: &str) -> Result<(), Failed> {
    browser.run(
        "const record = event => { window.tappedAt = performance.timeOrigin + event.timeStamp; };
         addEventListener('click', record, true)",
    )?;
    browser.click(first)?;
    tap(browser, second, "tappedAt + 250")
}

/// Clicks the middle of an element, at the time in milliseconds that an expression gives.
fn tap(browser: &Browser, selector: &str, time: &str) -> Result<(), Failed> {
    let timestamp = browser.run(&format!("return ({time}) / 1000"))?;
    let point = browser.point_of(selector, 0.5)?;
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

/// Fails if a double tap on a phone votes in the next poll, if a tap votes in a poll that has just
/// replaced another one, if the page ignores either in silence, or if it then takes no vote.
pub(super) async fn next_poll() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, mut ann) = (&room.browser, room.visitor("ann").await?);
    for question in ["A break?", "Lunch?"] {
        ann.ask(question).await?;
    }
    Person::on_phone(browser, &room.address("a"))?;
    browser.join("kim")?;
    browser.sees(".front.open", "Lunch?")?;
    record_reports(browser)?;
    pause(browser)?;
    let yes = ".front .vote :first-child";
    let point = browser.point_of(yes, 0.5)?;
    double_tap(browser, yes, yes)?;
    browser.sees(".front", "You have voted.1 vote")?;
    // A longer poll has a choice just where "Next poll" was.
    browser.run(&format!(
        "const {{ x, y }} = {point};
         const place = {{ position: 'fixed', left: `${{x - 20}}px`, top: `${{y - 10}}px` }};
         Object.assign(document.getElementById('next-poll').style, place)"
    ))?;
    double_tap(browser, "#next-poll", yes)?;
    browser.run("document.getElementById('next-poll').style = ''")?;
    has_reported(browser)?;
    browser.sees(".front.open", "A break?")?;
    browser.sees(".front", "0 votes")?;

    browser
        .wait_for("document.querySelector('.poll:not(.front)').textContent.includes('1 vote')")?;
    pause(browser)?;
    browser.run("window.changedAt = performance.timeOrigin + performance.now()")?;
    ann.ask("A quiz?").await?;
    browser.sees(".front.open", "A quiz?")?;
    tap(browser, yes, "changedAt + 200")?;
    has_reported(browser)?;
    browser.click(".front .vote :last-child")?;
    browser.click("#next-poll")?;
    browser.sees(".front.open", "A break?")?;
    browser.click(".front .vote :last-child")?;
    browser.sees(".front", "You have voted.1 vote")?;
    let choices = "return [...document.querySelectorAll('.vote [aria-pressed]')]
        .map(it => it.textContent)";
    assert_eq!(browser.run(choices)?, json!(["No", "Yes", "No"]));
    Ok(())
}

/// Fails if a well-aimed tap is ignored 200 ms after a notice is pinned, a tab or a dialog is
/// opened, or an outage begins, or if the outage moves a control.
pub(super) async fn aimed() -> Result<(), Failed> {
    let mut room = Room::start(&format!("--moderator-secret={SECRET}")).await?;
    let (mut ann, mut assistant) = (room.visitor("ann").await?, room.assistant().await?);
    let browser = &room.browser;
    ann.ask("Lunch?").await?;
    Person::on_phone(browser, &room.address("a"))?;
    browser.join("kim")?;
    browser.sees(".front.open", "Lunch?")?;
    let yes = ".poll.open .vote :first-child";
    let has_voted = || {
        let count = browser.run("return document.querySelectorAll('.poll.open').length")?;
        assert_eq!(count, json!(0), "the tap was ignored");
        Ok::<_, Failed>(())
    };
    record_change(browser, "pinned-text")?;
    assert_eq!(assistant.act(json!({ "pin": "Room 12" })).await?, Value::Null);
    browser.sees("#pinned", "Room 12")?;
    tap(browser, yes, "changedAt + 200")?;
    has_voted()?;

    ann.ask("A break?").await?;
    browser.sees(".front.open", "A break?")?;
    double_tap(browser, "#polls-tab", yes)?;
    has_voted()?;
    double_tap(browser, "#search", "#searching .cancel")?;
    assert_eq!(browser.run("return searching.open")?, json!(false));
    browser.click(".tabs :first-child")?;

    ann.ask("A quiz?").await?;
    browser.sees(".front.open", "A quiz?")?;
    let places =
        "return [...document.querySelectorAll('header button, .front button, .box button')]
        .map(it => it.getBoundingClientRect()).map(({ x, y }) => [x, y])";
    let before = browser.run(places)?;
    record_change(browser, "state")?;
    room.cluster.kill(NodeId(0));
    browser.sees("#state", "0 of 1 node")?;
    browser.sees("#since", "Too few nodes are up")?;
    browser.wait_for("!document.getElementById('polls-silence').hidden")?;
    assert_eq!(browser.run(places)?, before);
    tap(browser, yes, "changedAt + 200")?;
    has_voted()?;
    room.cluster.start(NodeId(0))?;
    browser.sees(".front", "You have voted.1 vote")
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
    // Put the message's button just beside the middle of the dialog's, as some screens do.
    browser.click(&hide)?;
    let point = browser.point_of("#hide", 0.5)?;
    browser.click("#hiding .cancel")?;
    browser.run(&format!(
        "const {{ x, y }} = {point};
         const place = {{ position: 'fixed', left: `${{x + 2}}px`, top: `${{y - 10}}px` }};
         Object.assign(document.querySelector({}).style, place)",
        json!(hide)
    ))?;
    record_reports(browser)?;
    double_tap(browser, &hide, "#hide")?;
    has_reported(browser)?;
    still_asks("a double tap")?;
    enter(browser, &hide, &[0.0, 0.2], false)?;
    has_reported(browser)?;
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
