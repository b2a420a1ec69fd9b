//! The WebDriver server of each browser engine, and the settings with which it starts a browser.
//!
//! Every browser can reach only the loopback address, even if its test has no network namespace.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use crate::support::need::{BROWSER_FLAGS, Need};
use crate::support::{Child, Run, command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Engine {
    /// The only engine in which names under `.example` lead to the loopback address.
    Chromium,
    Firefox,
    /// The engine of Safari, as WebKitGTK's MiniBrowser.
    WebKit,
}

impl Engine {
    pub(crate) fn needs(self) -> &'static [Need] {
        match self {
            Engine::Chromium => &[Need::Browser, Need::Program("chromedriver")],
            Engine::Firefox => &[Need::Program("firefox"), Need::Program("geckodriver")],
            Engine::WebKit => &[Need::Program("WebKitWebDriver"), Need::Program("Xvfb")],
        }
    }
}

/// A running WebDriver server. Dropping this value kills it.
pub(super) struct Driver {
    /// The capabilities to request for a session.
    pub(super) capabilities: Value,
    _server: Child,
    _display: Option<Child>,
    ports: Ports,
}

impl Driver {
    pub(super) fn start(engine: Engine) -> Result<Driver, Failed> {
        let ports = Ports::reserve(3)?;
        // Nothing listens at the proxy's port, so requests for all other hosts fail.
        let closed = format!("127.0.0.1:{}", ports.port(1));
        let proxy = json!({
            "proxyType": "manual", "httpProxy": closed, "sslProxy": closed, "noProxy": ["127.0.0.1"],
        });
        let mut display = None;
        let (mut server, capabilities) = match engine {
            Engine::Chromium => {
                let flags =
                    BROWSER_FLAGS.map(|it| it.replace("=MAP ", "=MAP *.example 127.0.0.1, MAP "));
                let flags = [&flags[..], &["--window-size=1280,900".to_owned()]].concat();
                (Command::new("chromedriver"), json!({ "goog:chromeOptions": { "args": flags } }))
            }
            Engine::Firefox => {
                let preferences = json!({
                    // Firefox's own services would otherwise bypass the proxy after it has failed.
                    "network.proxy.allow_bypass": false,
                    "network.proxy.failover_direct": false,
                    "network.dns.forceResolve": "127.0.0.1",
                });
                let options = json!({ "args": ["-headless"], "prefs": preferences });
                let server = command("geckodriver", &format!("--websocket-port={}", ports.port(2)));
                (server, json!({ "moz:firefoxOptions": options, "proxy": proxy }))
            }
            Engine::WebKit => {
                let (xvfb, name) = start_display()?;
                display = Some(xvfb);
                let mut server = Command::new("WebKitWebDriver");
                server.env("DISPLAY", name).env("GDK_BACKEND", "x11");
                // The driver's clicks miss their targets if the user's desktop scales the page.
                server.env("GSETTINGS_BACKEND", "memory").env_remove("GDK_DPI_SCALE");
                (server, json!({ "proxy": proxy }))
            }
        };
        server.arg(format!("--port={}", ports.port(0))).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Driver { capabilities, _server: server.start()?, _display: display, ports })
    }

    pub(super) fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.port(0))
    }
}

/// Starts an X server, because MiniBrowser has no headless mode. Returns the name of its display.
fn start_display() -> Result<(Child, String), Failed> {
    // The server listens only on an abstract socket. A file in /tmp/.X11-unix would be shared with
    // other network namespaces, in which the same display number may be in use.
    let flags = "-displayfd 1 -nolisten tcp -nolisten unix -screen 0 1400x1000x24";
    let mut xvfb = command("Xvfb", flags).stdout(Stdio::piped()).stderr(Stdio::null()).start()?;
    let number = BufReader::new(xvfb.stdout.as_mut().ok_or("a pipe")?).lines().next();
    Ok((xvfb, format!(":{}", number.ok_or("Xvfb exited at startup")??)))
}
