//! How the page finds a gateway again after it has lost its connection.

use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::json;

use super::Site;
use crate::support::browser::{Browser, Engine};
use crate::support::nginx::nginx;
use crate::support::{Run, TestCluster};
use crate::web::gateway::tab::Web;

const RECORD_ATTEMPTS: &str = include_str!("attempts.js");

/// Fails if the page tries a silent gateway a second time before the next one, or if one gateway's
/// silence lengthens the timeout of a different gateway.
pub(super) async fn silent(engine: Engine) -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let start = |flags: &str| Web::of(&[&cluster], &format!("--host=127.0.0.1 {flags}"));
    let (mut second, third) = (start("")?, start("")?);
    let others = format!("--others=127.0.0.1:{},127.0.0.1:{}", second.port, third.port);
    let mut first = start(&others)?;
    let ports = [first.port, second.port, third.port];
    let browser = Browser::of(engine)?;
    let script = json!({ "source": format!("{{ {RECORD_ATTEMPTS} }}") });
    browser.command("Page.addScriptToEvaluateOnNewDocument", &script)?;
    browser.go(&format!("http://127.0.0.1:{}/", first.port))?;
    receives(&browser, &cluster, "hello")?;

    for gateway in [&mut first, &mut second] {
        gateway.child.signal(Signal::STOP)?;
        // Six seconds pass after the gateway's last message, which may still be in flight.
        browser.run(
            "const skip = () => { attempts.skipped += 6000; };
             attempts.socket.addEventListener('message', skip);
             skip()",
        )?;
        receives(&browser, &cluster, &format!("without {}", gateway.port))?;
    }
    assert_eq!(browser.run("return attempts.sockets")?, json!(ports));
    Ok(())
}

/// Fails if the page keeps opening sockets during an outage, because Firefox delays each socket
/// longer than the last. Also fails if the page cannot probe a gateway at a different origin.
pub(super) async fn outage(engine: Engine) -> Result<(), Failed> {
    let site = Site::start().await?;
    let listing = |other| format!("--others=127.0.0.1:{}", site.port(other));
    let own = site.gateway(0, &listing(1))?;
    let browser = watch(engine, &site, 0)?;
    drop(own);
    assert_sockets_fail_once(&browser)?;
    let _other = site.gateway(1, &listing(0))?;
    receives(&browser, &site.cluster, "welcome back")
}

/// Fails if the page takes a proxy's error for a response of the gateway, or does not explain it.
pub(super) async fn behind_proxy() -> Result<(), Failed> {
    let site = Site::start().await?;
    let gateway = site.gateway(0, "")?;
    let _nginx = nginx(site.cluster.folder(), &proxy(&site, ""), site.port(1)).await?;
    let browser = watch(Engine::Firefox, &site, 1)?;
    drop(gateway);
    assert_sockets_fail_once(&browser)?;
    browser.sees("#cause", "The proxy cannot reach the gateway.")?;
    let _gateway = site.gateway(0, "")?;
    receives(&browser, &site.cluster, "welcome back")
}

/// Fails if the page waits forever for a probe that a proxy drops, although sockets work.
pub(super) async fn blocked() -> Result<(), Failed> {
    let site = Site::start().await?;
    let gateway = site.gateway(0, "")?;
    let servers = proxy(&site, "if ($request_method = POST) { return 444; }");
    let _nginx = nginx(site.cluster.folder(), &servers, site.port(1)).await?;
    let browser = watch(Engine::Chromium, &site, 1)?;
    drop(gateway);
    browser.wait_for("attempts.requests.length > 1")?;
    let _gateway = site.gateway(0, "")?;
    browser.run("attempts.skipped += 76_000")?;
    receives(&browser, &site.cluster, "welcome back")
}

/// Fails if Back replaces the cached page with the browser's error page, or if the cached page does
/// not reconnect, or loses or duplicates its queued message.
pub(super) async fn back(engine: Engine) -> Result<(), Failed> {
    let site = Site::start().await?;
    let gateway = site.gateway(0, "")?;
    let _elsewhere = site.gateway(1, "")?;
    let browser = Browser::of(engine)?;
    browser.enter(&site.address(0))?;
    drop(gateway);
    browser.sees("#since", "No connection since")?;
    browser.type_and_submit("#text", "queued")?;
    browser.go(&format!("{}room.css", site.address(1)))?;
    browser.run("history.back()")?;
    browser.sees(".waits", "queued")?;

    let _gateway = site.gateway(0, "")?;
    browser.slot_of("queued")?;
    browser.type_and_submit("#text", "later")?;
    browser.slot_of("later")?;
    assert_eq!(site.cluster.command("chat").run()?.success()?.lines().count(), 2);
    Ok(())
}

/// Opens the room at one of the site's ports, and records the attempts after its first connection.
fn watch(engine: Engine, site: &Site, port: usize) -> Result<Browser, Failed> {
    let browser = Browser::of(engine)?;
    browser.go(&site.address(port))?;
    receives(&browser, &site.cluster, "hello")?;
    browser.run(RECORD_ATTEMPTS)?;
    Ok(browser)
}

/// Posts a message from the command line, and waits until the page shows it.
fn receives(browser: &Browser, cluster: &TestCluster, text: &str) -> Result<(), Failed> {
    cluster.command("chat --name=ines").run_with(format!("{text}\n"))?.success()?;
    browser.slot_of(text).map(drop)
}

/// Checks that 30 attempts, about as many as in two minutes, open at most one socket per gateway.
fn assert_sockets_fail_once(browser: &Browser) -> Result<(), Failed> {
    // The event ends the page's pause between two attempts.
    browser.wait_for(
        "dispatchEvent(new Event('online'))
            && attempts.sockets.length + attempts.requests.length >= 30",
    )?;
    let sockets = browser.run("return attempts.sockets")?;
    assert_eq!(sockets, browser.run("return [...new Set(attempts.sockets)]")?);
    Ok(())
}

/// Returns an nginx server at the site's second port, which forwards to the first.
fn proxy(site: &Site, directives: &str) -> String {
    format!(
        "server {{ listen 127.0.0.1:{}; location / {{
            {directives}
            proxy_pass http://127.0.0.1:{};
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
        }} }}",
        site.port(1),
        site.port(0)
    )
}
