//! The web UI in Chromium, Firefox and WebKit: a shared journey, reconnects, and layout.

use std::thread::sleep;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use serde_json::json;

use crate::support::browser::Engine::{self, Chromium, Firefox, WebKit};
use crate::support::browser::{Browser, ENTER};
use crate::support::gateway::Gateway;
use crate::support::need::Need;
use crate::support::{TIMEOUT, TestCluster, test_if};

mod journey;
mod layout;
mod reconnects;

pub(crate) fn tests() -> Vec<Trial> {
    let with_nginx = |engine: Engine| [engine.needs(), &[Need::Program("nginx")]].concat();
    let mut tests = vec![
        test_in(Chromium, "a_silent_gateway_is_left_after_one_timeout", reconnects::silent),
        test_if(
            "web::engines::chromium::a_blocked_probe_does_not_prevent_a_reconnect",
            &with_nginx(Chromium),
            reconnects::blocked,
        ),
        test_if(
            "web::engines::firefox::a_proxy_error_opens_no_socket",
            &with_nginx(Firefox),
            reconnects::behind_proxy,
        ),
        test_in(WebKit, "back_reconnects_during_an_outage", reconnects::back),
        test_in(WebKit, "the_outage_status_fits_a_phone", layout::status),
        test_in(WebKit, "moderation_labels_do_not_overlap", layout::moderation),
        test_in(WebKit, "the_live_view_shrinks_with_its_window", layout::live_grid),
        test_in(WebKit, "key_events_are_underlined", layout::key_events),
    ];
    for engine in [Chromium, Firefox, WebKit] {
        tests.extend([
            test_in(engine, "a_user_joins_posts_votes_hides_and_exports", journey::journey),
            test_in(engine, "an_outage_fails_one_socket_per_gateway", reconnects::outage),
        ]);
    }
    tests
}

/// Returns a test that runs in this engine.
fn test_in(
    engine: Engine,
    name: &str,
    body: impl AsyncFnOnce(Engine) -> Result<(), Failed> + Send + 'static,
) -> Trial {
    let name = format!("web::engines::{engine:?}::{name}").to_lowercase();
    test_if(&name, engine.needs(), async move || body(engine).await)
}

/// A one-node cluster with ports for three gateways.
struct Site {
    cluster: TestCluster,
    ports: Ports,
}

impl Site {
    async fn start() -> Result<Site, Failed> {
        Ok(Site { cluster: TestCluster::running(1, &[]).await?, ports: Ports::reserve(3)? })
    }

    fn port(&self, gateway: usize) -> u16 {
        self.ports.port(gateway)
    }

    fn address(&self, gateway: usize) -> String {
        format!("http://127.0.0.1:{}/", self.port(gateway))
    }

    fn gateway(&self, gateway: usize, flags: &str) -> Result<Gateway, Failed> {
        Gateway::with_flags(&self.cluster, self.port(gateway), flags)
    }
}

/// An expression that is true if this selector has a visible element.
fn visible(selector: &str) -> String {
    format!("[...document.querySelectorAll({})].some(it => it.checkVisibility())", json!(selector))
}

impl Browser {
    /// Opens the room, and joins it as `ann`.
    fn enter(&self, address: &str) -> Result<(), Failed> {
        self.go(address)?;
        self.type_and_submit("#name", "ann")?;
        self.sees("#me", "You are ann")
    }

    /// Types into an empty field with the keyboard, and presses Enter until the page takes the text.
    fn type_and_submit(&self, field: &str, text: &str) -> Result<(), Failed> {
        let element = format!("document.querySelector({})", json!(field));
        self.repeat_until(&format!("document.activeElement === {element}"), || self.click(field))?;
        self.press(text)?;
        let is_taken = format!("!{element}.value || !{}", visible(field));
        self.repeat_until(&is_taken, || self.press(&ENTER.to_string()))
    }

    /// Clicks until the expression is true.
    fn click_until(&self, selector: &str, expression: &str) -> Result<(), Failed> {
        self.sees(selector, "")?;
        self.repeat_until(expression, || self.click(selector))
    }

    /// Repeats an input until the expression is true, as a user would: the page ignores a
    /// tap or a key that could be the second half of a double one.
    fn repeat_until(
        &self,
        expression: &str,
        input: impl Fn() -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
        let (start, mut last_input) = (Instant::now(), None::<Instant>);
        while self.run(&format!("return Boolean({expression})"))? != json!(true) {
            if start.elapsed() > TIMEOUT {
                let text = self.run("return document.body.innerText")?;
                return Err(
                    format!("no input makes {expression} true in this page:\n{text}").into()
                );
            }
            if last_input.is_none_or(|at| at.elapsed() > REPEAT_INTERVAL) {
                input()?;
                last_input = Some(Instant::now());
            }
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}
