//! Tests of the live view's controls: freezing, saving, and presses that the user does not intend.

use std::fs;

use libtest_mimic::Failed;
use serde_json::json;

use super::click;
use super::faults::{open, press};
use crate::support::browser::Browser;
use crate::support::http::Http;

/// The text of the step that the page shows, with its time.
const CURRENT: &str = "steps.querySelector('[aria-current]').textContent";

/// Makes the page list the commands that it sends in `sent`.
fn record_commands(browser: &Browser) -> Result<(), Failed> {
    let script = "window.sent = [];
        const { send } = WebSocket.prototype;
        WebSocket.prototype.send = function (text) {
            sent.push(JSON.parse(text));
            send.call(this, text);
        }";
    browser.run(script).map(drop)
}

/// Fails if a frozen view changes when the demo drops its step, if it then misses key events, or if
/// it cannot return to the present.
pub(super) async fn frozen_view() -> Result<(), Failed> {
    let (live, browser) = open()?;
    // A second connection shows what the page is told.
    browser.run(
        "Object.assign(window, { newest: 0, dropped: 0 });
         new WebSocket(`ws://${location.host}/socket`).onmessage = ({ data }) => {
            const { more, omitted } = JSON.parse(data);
            if (more) newest = JSON.parse(more.trim().split('\\n').at(-1)).t;
            dropped = Math.max(dropped, ...(omitted ?? []).map(it => it.last));
         }",
    )?;
    click(&browser, "10")?;
    // The demo keeps the steps around the first election. A busy machine needs several timeouts.
    for step in (100..=300).step_by(100) {
        browser.wait_for(&format!("newest >= {step}"))?;
    }
    let frozen = browser.run(&format!(
        "document.body.dispatchEvent(new KeyboardEvent('keydown', {{ key: 'End', bubbles: true }}));
         play.click();
         window.frozenAt = newest;
         return {CURRENT}"
    ))?;
    for count in (100..=10_000).step_by(100) {
        browser.wait_for(&format!("newest >= frozenAt + {count} || dropped >= frozenAt"))?;
    }
    browser.wait_for("dropped >= frozenAt")?;
    click(&browser, "0")?;
    press(&browser, &["Kill node 4"])?;
    browser.sees("#key-list", "You killed node 4.")?;
    assert_eq!(browser.run(&format!("return {CURRENT}"))?, frozen);

    browser.press(" ")?;
    browser.sees("#play", "Freeze view")?;
    browser.sees("#grid .down .id", "4")?;
    click(&browser, "You killed node 4.")?;
    browser.sees("#steps [aria-current]", "You killed node 4.")?;
    drop(browser);
    live.end().await
}

/// Fails if the space bar opens the check again after clicks with the mouse, or confirms a check
/// that the keyboard has opened.
pub(super) async fn space_after_check() -> Result<(), Failed> {
    let (live, browser) = open()?;
    record_commands(&browser)?;
    let check = "header button:last-child";
    for button in [check, "dialog [value=Check]", "dialog [value=Close]"] {
        browser.click(button)?;
    }
    for label in ["Back to live", "Freeze view"] {
        browser.press(" ")?;
        assert_eq!(browser.run("return play.textContent")?, label);
    }
    browser.run(&format!("document.querySelector('{check}').focus()"))?;
    browser.press(" ")?;
    browser.sees("dialog button", "Cancel")?;
    browser.press(" ")?;
    browser.wait_for("document.querySelector('dialog').returnValue === 'Cancel'")?;
    assert_eq!(browser.run("return sent")?, json!(["check"]));
    drop(browser);
    live.end().await
}

/// Fails if a double click or a held Enter key sends its command twice, or if a later click is
/// ignored.
pub(super) async fn double_click() -> Result<(), Failed> {
    let (live, browser) = open()?;
    record_commands(&browser)?;
    let button = "document.querySelector('.break [value*=kill_leader]')";
    let click_times = |count: u32| {
        let center = browser.run(&format!(
            "{button}.scrollIntoView({{ block: 'center' }});
             const {{ x, y, width, height }} = {button}.getBoundingClientRect();
             return [x + width / 2, y + height / 2]"
        ))?;
        for count in 1..=count {
            for kind in ["mousePressed", "mouseReleased"] {
                let (x, y) = (&center[0], &center[1]);
                let event =
                    json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": count });
                browser.command("Input.dispatchMouseEvent", &event)?;
            }
        }
        browser.run("return sent.length")
    };
    assert_eq!(click_times(2)?, 1);
    assert_eq!(click_times(1)?, 2);
    browser.run(&format!("{button}.focus()"))?;
    for is_repeat in [false, true, true] {
        let event =
            json!({ "type": "keyDown", "key": "Enter", "text": "\r", "autoRepeat": is_repeat });
        browser.command("Input.dispatchKeyEvent", &event)?;
    }
    assert_eq!(browser.run("return sent")?, json!(["kill_leader", "kill_leader", "kill_leader"]));
    drop(browser);
    live.end().await
}

/// Fails if a link to a step of a saved run leaves that step out of sight in the list of events.
pub(super) async fn saved_run() -> Result<(), Failed> {
    let (live, browser) = open()?;
    browser.wait_for("steps.children.length > 40")?;
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("run.html");
    fs::write(&path, Http::new(&live.address).fetch("GET /run.html", "")?.body)?;
    live.end().await?;
    let laptop = json!({ "width": 1366, "height": 650, "deviceScaleFactor": 1, "mobile": false });
    browser.command("Emulation.setDeviceMetricsOverride", &laptop)?;
    browser.go(&format!("file://{}#live/40", path.display()))?;
    let is_in_sight =
        "const [it, list] = [steps.children[39], steps].map(it => it.getBoundingClientRect());
        return it.bottom > list.top && it.top < list.bottom";
    assert_eq!(browser.run(is_in_sight)?, true);
    Ok(())
}

/// Fails if a button, or the link that saves the run, is silent after the demo has stopped.
pub(super) async fn failed_save() -> Result<(), Failed> {
    let (live, browser) = open()?;
    live.end().await?;
    browser.sees("#news", "Disconnected from the demo.")?;
    click(&browser, "Kill all")?;
    browser.sees("dialog p", "That button had no effect")?;
    click(&browser, "Close")?;
    browser.click("header a")?;
    browser.sees("dialog p", "Cannot save this run")
}
