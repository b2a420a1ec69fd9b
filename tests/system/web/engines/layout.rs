//! Style rules that WebKit treats differently from the other engines.

use libtest_mimic::Failed;
use serde_json::json;

use super::{Site, visible};
use crate::support::browser::{Browser, Engine};
use crate::web::live::Live;

/// About the narrowest window that WebKit's MiniBrowser allows.
const PHONE_WIDTH: u32 = 450;

/// Fails if the status of an outage is not a single line below the input box, or if the outage
/// moves a control.
pub(super) async fn status(engine: Engine) -> Result<(), Failed> {
    let site = Site::start().await?;
    let gateway = site.gateway(0, "")?;
    let browser = Browser::of(engine)?;
    browser.resize(PHONE_WIDTH, 800)?;
    browser.enter(&site.address(0))?;
    browser.wait_for("!document.getElementById('state').textContent")?;
    let places = "return [...document.querySelectorAll('.tabs, .box')]
        .map(it => it.getBoundingClientRect().top)";
    let usual = browser.run(places)?;

    drop(gateway);
    browser.sees("#state", "No connection.")?;
    let lines = "const text = document.createRange();
        text.selectNodeContents(document.getElementById('state'));
        return text.getClientRects().length";
    assert_eq!(browser.run(lines)?, json!(1));
    assert_eq!(browser.run(places)?, usual);
    let is_below = "const [box, state] = ['.box', '#state']
            .map(it => document.querySelector(it).getBoundingClientRect());
        return box.bottom <= state.top && state.bottom <= innerHeight";
    assert_eq!(browser.run(is_below)?, json!(true));
    let _gateway = site.gateway(0, "")?;
    browser.wait_for("!document.getElementById('state').textContent")
}

/// Fails if a part of the dialog is shorter than its text, which then covers the next part.
pub(super) async fn moderation(engine: Engine) -> Result<(), Failed> {
    let site = Site::start().await?;
    let _gateway = site.gateway(0, "--moderator-secret=chalk-and-talk")?;
    let browser = Browser::of(engine)?;
    browser.resize(PHONE_WIDTH, 700)?;
    browser.enter(&site.address(0))?;
    browser.click_until("#me", &visible("#naming"))?;
    browser.click_until("#moderating summary", "document.getElementById('moderating').open")?;
    browser.type_and_submit("#moderator", "chalk-and-talk")?;
    browser.click_until("#manage", &visible("#managing"))?;
    browser.sees("#name-count", "1 name")?;
    let overflowing = "return [...document.querySelectorAll('#managing > :not(#name-list)')]
        .filter(it => it.scrollHeight > it.clientHeight + 2).map(it => it.textContent)";
    assert_eq!(browser.run(overflowing)?, json!([]));
    Ok(())
}

/// Fails if the grid keeps the width of columns that a narrower window has removed.
pub(super) async fn live_grid(engine: Engine) -> Result<(), Failed> {
    let (browser, live) = (Browser::of(engine)?, Live::start()?);
    browser.resize(PHONE_WIDTH, 800)?;
    browser.go(&format!("http://{}/", live.address))?;
    browser.wait_for("document.querySelector('#grid .slot')")?;
    let fits = format!("document.getElementById('grid').offsetWidth <= {PHONE_WIDTH}");
    browser.wait_for(&fits)?;
    browser.resize(800, 800)?;
    browser.wait_for("document.querySelectorAll('#grid .slot').length > 5")?;
    browser.resize(PHONE_WIDTH, 800)?;
    browser.wait_for(&fits)?;
    drop(browser);
    live.end().await
}

/// Fails if nothing shows that a key event can be clicked.
pub(super) async fn key_events(engine: Engine) -> Result<(), Failed> {
    let (browser, live) = (Browser::of(engine)?, Live::start()?);
    browser.go(&format!("http://{}/", live.address))?;
    let event = "document.querySelector('#key-events button:enabled')";
    browser.wait_for(event)?;
    let decoration = format!(
        "const style = getComputedStyle({event});
         return [style.textDecorationLine, style.textDecorationStyle]"
    );
    assert_eq!(browser.run(&decoration)?, json!(["underline", "dotted"]));
    drop(browser);
    live.end().await
}
