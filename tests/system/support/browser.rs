//! A browser, driven through fantoccini with key presses and mouse clicks.
//!
//! Dropping a [`Browser`] ends the browser and its driver, also when a test fails.

use std::fmt::Display;
use std::thread::sleep;
use std::time::{Duration, Instant};

use axum::http::Method;
use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::error::{CmdError, ErrorStatus, NewSessionError};
use fantoccini::wd::WebDriverCompatibleCommand;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use libtest_mimic::Failed;
use serde_json::{Value, json};
use tokio::time::timeout;
use url::{ParseError, Url};

use self::driver::Driver;
pub(crate) use self::driver::Engine;
use super::{BACKGROUND, TIMEOUT};

mod driver;

pub(crate) const TAB: char = '\u{e004}';
pub(crate) const ENTER: char = '\u{e007}';
pub(crate) const UP: char = '\u{e013}';
const SHIFT: char = '\u{e008}';

/// The time within which the driver must answer. On a busy machine, a browser starts very slowly.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(240);

/// A running browser.
pub(crate) struct Browser {
    client: Client,
    _driver: Driver,
}

impl Browser {
    /// Starts Chromium with an empty profile.
    pub(crate) fn start() -> Result<Browser, Failed> {
        Browser::of(Engine::Chromium)
    }

    /// Starts a browser with an empty profile.
    pub(crate) fn of(engine: Engine) -> Result<Browser, Failed> {
        Browser::connect(Driver::start(engine)?)
    }

    /// Like [`Browser::start`], with these preferences in the profile.
    pub(crate) fn with(preferences: &Value) -> Result<Browser, Failed> {
        let mut driver = Driver::start(Engine::Chromium)?;
        driver.capabilities["goog:chromeOptions"]["prefs"] = preferences.clone();
        Browser::connect(driver)
    }

    fn connect(driver: Driver) -> Result<Browser, Failed> {
        let (address, mut wanted) = (driver.address(), driver.capabilities.clone());
        // By default, the driver gives up on a script after 30 seconds.
        wanted["timeouts"] = json!({ "script": DRIVER_TIMEOUT.as_secs() * 1000 });
        let wanted = serde_json::from_value(wanted)?;
        let connecting = async {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            builder.capabilities(wanted);
            loop {
                match builder.connect(&address).await {
                    // The driver does not listen yet.
                    Err(NewSessionError::FailedC(_) | NewSessionError::Lost(_)) => {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    // geckodriver waits only a minute for Firefox, and that limit has no setting.
                    Err(NewSessionError::UnexpectedError(CmdError::Standard(error)))
                        if error.error == ErrorStatus::Timeout => {}
                    connected => return connected,
                }
            }
        };
        let client = wait(connecting)?;
        Ok(Browser { client, _driver: driver })
    }

    /// Resizes the window, and waits until the page has this width. The height includes the
    /// toolbars. A window is at least 447 pixels wide in WebKit, and 500 in the other engines.
    pub(crate) fn resize(&self, width: u32, height: u32) -> Result<(), Failed> {
        wait(self.client.set_window_size(width, height))?;
        self.wait_for(&format!("innerWidth === {width}"))
    }

    /// Opens an address in the present tab, and waits until the page is drawn. Chromium ignores
    /// keys before that.
    pub(crate) fn go(&self, address: &str) -> Result<(), Failed> {
        wait(self.client.goto(address))?;
        // A tab in the background is never drawn.
        let drawn = "return new Promise(done => {
            requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(done, 50)));
            setTimeout(done, 1000);
        })";
        self.run(drawn).map(drop)
    }

    /// Opens another tab, and returns its name.
    pub(crate) fn new_tab(&self) -> Result<String, Failed> {
        Ok(wait(self.client.new_window(true))?.handle.into())
    }

    /// Returns the name of the present tab.
    pub(crate) fn tab(&self) -> Result<String, Failed> {
        Ok(wait(self.client.window())?.into())
    }

    /// Switches to a tab.
    pub(crate) fn turn_to(&self, tab: &str) -> Result<(), Failed> {
        wait(self.client.switch_to_window(tab.to_owned().try_into()?))
    }

    /// Runs the body of a function in the page, and returns its result.
    pub(crate) fn run(&self, script: &str) -> Result<Value, Failed> {
        wait(self.client.execute(script, Vec::new()))
    }

    /// Waits until this expression is true in the page.
    pub(crate) fn wait_for(&self, expression: &str) -> Result<(), Failed> {
        let start = Instant::now();
        while self.run(&format!("return Boolean({expression})"))? != json!(true) {
            if start.elapsed() > TIMEOUT {
                let text = self.run("return document.body.innerText")?;
                return Err(format!("{expression} is never true in this page:\n{text}").into());
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Presses these keys, one after the other.
    pub(crate) fn press(&self, keys: &str) -> Result<(), Failed> {
        let press = |keyboard: KeyActions, value: char| {
            keyboard.then(KeyAction::Down { value }).then(KeyAction::Up { value })
        };
        let keyboard = keys.chars().fold(KeyActions::new("keys".to_owned()), press);
        wait(self.client.perform_actions(keyboard))
    }

    /// Presses a key together with Shift.
    pub(crate) fn press_shifted(&self, value: char) -> Result<(), Failed> {
        let down = [SHIFT, value].map(|value| KeyAction::Down { value });
        let up = [value, SHIFT].map(|value| KeyAction::Up { value });
        let keys = down.into_iter().chain(up);
        let keyboard = keys.fold(KeyActions::new("keys".to_owned()), KeyActions::then);
        wait(self.client.perform_actions(keyboard))
    }

    /// Clicks the first element of a selector with the mouse, as soon as that is possible.
    pub(crate) fn click(&self, selector: &str) -> Result<(), Failed> {
        let start = Instant::now();
        while let Err(failed) = self.click_once(selector) {
            if start.elapsed() > TIMEOUT {
                let text = self.run("return document.body.innerText")?;
                return Err(format!("cannot click {selector}: {failed:?}\n{text}").into());
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Fails if the page discards the click, as it does where another control has just been.
    fn click_once(&self, selector: &str) -> Result<(), Failed> {
        // A discarded click passes the window, but never reaches a later listener of the document.
        self.run(
            "window.isClickDiscarded = false;
             const once = { capture: true, once: true };
             window.addEventListener('click', () => { window.isClickDiscarded = true; }, once);
             document.addEventListener('click', () => { window.isClickDiscarded = false; }, once)",
        )?;
        wait(async { self.client.find(Locator::Css(selector)).await?.click().await })?;
        // The script can fail if the click has loaded a new page.
        if self.run("return window.isClickDiscarded").is_ok_and(|it| it == json!(true)) {
            return Err("the page discards the click".into());
        }
        Ok(())
    }

    /// Returns the role and the name of an element, as a screen reader gets them.
    pub(crate) fn spoken(&self, selector: &str) -> Result<(String, String), Failed> {
        let element = wait(self.client.find(Locator::Css(selector)))?.element_id();
        let ask = |what: &str| {
            let path = format!("element/{element}/computed{what}");
            let answer = wait(self.client.issue_cmd(RawCommand { path, body: None }))?;
            Ok::<_, Failed>(answer.as_str().unwrap_or_default().to_owned())
        };
        Ok((ask("role")?, ask("label")?))
    }

    /// Sends a command of Chromium's own protocol.
    pub(crate) fn command(&self, name: &str, settings: &Value) -> Result<Value, Failed> {
        let body = Some(json!({ "cmd": name, "params": settings }));
        wait(self.client.issue_cmd(RawCommand { path: "goog/cdp/execute".to_owned(), body }))
    }
}

/// Blocks on an answer of the driver. Uses a new thread, because some tests run in a runtime.
fn wait<T: Send, E: Display + Send>(
    asking: impl Future<Output = Result<T, E>> + Send,
) -> Result<T, Failed> {
    let waiting = || BACKGROUND.block_on(async { timeout(DRIVER_TIMEOUT, asking).await });
    let answer = std::thread::scope(|scope| scope.spawn(waiting).join());
    Ok(answer.map_err(|_| "the browser's thread panicked")???)
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Closes the browser. If this call fails, the driver closes the browser when it exits.
        let _ = wait(self.client.clone().close());
    }
}

/// A WebDriver command that fantoccini lacks: a POST with a body, or a GET.
#[derive(Debug)]
struct RawCommand {
    path: String,
    body: Option<Value>,
}

impl WebDriverCompatibleCommand for RawCommand {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        base.join(&format!("session/{}/{}", session.unwrap_or_default(), self.path))
    }

    fn method_and_body(&self, _url: &Url) -> (Method, Option<String>) {
        match &self.body {
            Some(body) => (Method::POST, Some(body.to_string())),
            None => (Method::GET, None),
        }
    }
}
