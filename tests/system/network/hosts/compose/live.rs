//! The live view in a container, as a browser sees it through a published port.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::spawn;

use libtest_mimic::Failed;
use serde_json::json;

use super::engine::Engine;
use crate::support::browser::Browser;
use crate::support::until;

const PAGE: &str = "http://127.0.0.1:7090/";

/// Sends a wrong key and the order to kill node 4. Closing waits until the server has read both.
const HAND_MADE: &str = r#"return new Promise(done => {
    const socket = new WebSocket(`ws://${location.host}/socket`);
    socket.onopen = () => {
        for (const it of [{ key: "" }, { key: "0".repeat(32) }, { kill: 4 }]) {
            socket.send(JSON.stringify(it));
        }
        socket.close();
    };
    socket.onclose = () => done();
})"#;

/// Fails if the printed link gives no buttons, if a visitor without the key can kill a node, if the
/// key stays in the address or gets into a saved page, or if the container is unhealthy.
pub(super) async fn buttons(mut engine: Engine) -> Result<(), Failed> {
    engine.start("cli", "demo live")?;
    let printed = async || {
        let log = engine.log("cli");
        let link = log.split_whitespace().find(|word| word.starts_with(PAGE));
        Ok(link.filter(|_| log.contains("Ctrl-C")).map(str::to_owned))
    };
    let link = until("the link is printed", printed).await?;
    let key = link.split_once("#key=").ok_or("no key")?.1;
    engine.wait_for_health("cli", true).await?;
    publish(engine.address("cli"))?;

    let browser = Browser::start()?;
    let shows =
        |text: &str| browser.wait_for(&format!("document.body.innerText.includes('{text}')"));
    browser.go(PAGE)?;
    shows("is the leader. 5 of 5")?;
    shows("View only")?;
    assert_eq!(browser.run("return document.querySelectorAll('.acts, .break button').length")?, 0);
    browser.run(HAND_MADE)?;

    // The link loads no new page in this tab. A reload keeps the buttons, and a new tab gets them.
    browser.go(&link)?;
    shows("Kill the leader")?;
    browser.go(PAGE)?;
    shows("Kill the leader")?;
    browser.turn_to(&browser.new_tab()?)?;
    browser.go(&link)?;
    shows("Kill the leader")?;
    assert_eq!(browser.run("return location.href")?, PAGE);
    browser.run("document.querySelector('[aria-label=\"Kill node 0\"]').click()")?;
    browser.wait_for("document.querySelector('[aria-label=\"Start node 0\"]')")?;
    // Orders run in turn, so the hand-made one would have killed its node by now.
    browser.wait_for("document.querySelector('[aria-label=\"Kill node 4\"]')")?;

    let saved = "return fetch('run.html').then(it => it.text())
        .then(text => text + document.documentElement.outerHTML)";
    let saved = browser.run(saved)?;
    assert!(saved != json!(null) && !saved.to_string().contains(key));
    assert_eq!(engine.log("cli").matches(key).count(), 1);
    drop(browser);
    engine.down().await
}

/// Forwards the port from loopback, so that the container sees the address of the switch.
fn publish(container: String) -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:7090")?;
    let forward = |mut from: TcpStream, mut to: TcpStream| {
        spawn(move || {
            let _either_end_may_reset = io::copy(&mut from, &mut to);
            to.shutdown(Shutdown::Write)
        })
    };
    spawn(move || -> io::Result<()> {
        for outer in listener.incoming() {
            let (outer, inner) = (outer?, TcpStream::connect((&*container, 7090))?);
            forward(outer.try_clone()?, inner.try_clone()?);
            forward(inner, outer);
        }
        Ok(())
    });
    Ok(())
}
