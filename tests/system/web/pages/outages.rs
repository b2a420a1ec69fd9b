//! The room's page when its network, its storage or its log fails.

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::room::Room;
use super::{Gateway, log, running_all};
use crate::support::Run;
use crate::support::browser::Browser;

/// Presses "Send" as soon as the page has started afresh, before it has connected again, and delays
/// its claim of the name. A line that does not wait for the claim is refused.
const SEND_AHEAD_OF_THE_CLAIM: &str = r##"
    const send = WebSocket.prototype.send;
    WebSocket.prototype.send = function (text) {
        if (text.startsWith('{"name"')) setTimeout(() => send.call(this, text), 500);
        else send.call(this, text);
    };
    const notices = document.querySelector("#notices");
    new MutationObserver((_, observer) => {
        if (!notices.textContent.includes("this page was reset")) return;
        observer.disconnect();
        document.querySelector("#form .box button").click();
    }).observe(notices, { childList: true, subtree: true });
"##;

/// Fails if a vote or a question without a connection is dropped or doubled, also over a reload; if
/// a page that was opened by name finds no other gateway; if it keeps a line that was hidden while
/// it was away; or if it mixes two logs, or drops an unsent line with the first one.
pub(super) async fn offline() -> Result<(), Failed> {
    let mut cluster = running_all(1).await?;
    let ports = Ports::reserve(2)?;
    let (one, two) = (ports.port(0), ports.port(1));
    let flags = |other| format!("--host=room.example --others=127.0.0.1:{other}");
    let first = Gateway::with_flags(&cluster, one, &flags(two))?;
    let browser = Browser::start()?;
    let address = format!("http://room.example:{one}/");
    let away = Person::open(&browser, &address)?;
    browser.join("ann")?;
    let slot = browser.say("a secret")?;
    // This tab cannot connect until the end of the next step.
    browser.run("window.Socket = WebSocket; window.WebSocket = { OPEN: Socket.OPEN }")?;
    let ann = Person::open(&browser, &address)?;
    browser.ask("First?", "")?;
    browser.sees(".poll.open", "First?")?;

    drop(first);
    browser.sees("#since", "No connection since")?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "Your vote is queued")?;
    browser.ask("Second?", "")?;
    browser.sees("#asked", "Second?")?;
    browser.hide(slot)?;
    let second = Gateway::with_flags(&cluster, two, &flags(one))?;
    browser.sees(".poll", "You have voted.1 vote")?;
    browser.sees("#open", "Second?")?;
    browser.forgets("a secret")?;
    away.front()?.slot_of("a secret")?;
    browser.run("window.WebSocket = Socket")?;
    browser.forgets("a secret")?;
    browser.go("about:blank")?;

    // The question reaches the gateway, but has no answer before the reload.
    let first = Gateway::with_flags(&cluster, one, &flags(two))?;
    cluster.stop(NodeId(0));
    ann.front()?.ask("Third?", "")?;
    browser.reload()?;
    browser.sees("#asked", "Third?")?;
    cluster.resume(NodeId(0));
    browser.sees_no("#asked article")?;
    browser.say("the exam is on Monday")?;
    browser.sees("#open", "Third?")?;
    assert_eq!(browser.run("return document.querySelectorAll('.poll').length")?, json!(3));

    drop((first, second));
    browser.sees("#since", "No connection since")?;
    browser.submit("#text", "which room?")?;
    browser.click(".poll.open .vote button")?;
    let cluster = running_all(1).await?;
    cluster.command("chat --name=bob").run_with("the exam is on Friday\n".repeat(60))?.success()?;
    browser.run(SEND_AHEAD_OF_THE_CLAIM)?;
    let _gateway = Gateway::with_flags(&cluster, one, &flags(two))?;
    browser.sees("#notices", "Your unconfirmed messages are back in the input box.")?;
    browser.sees("#notices", "Your vote was not retried because the room was restored")?;
    browser.sees_no(".poll")?;
    browser.slot_of("which room?")?;
    let log = log(&cluster)?;
    assert_eq!((browser.lines()?, log.len()), (json!(log), 61));
    Ok(())
}

/// A browser that blocks storage opens a full room over 128 kbit/s. Fails if the page's script ends
/// at its first access to the storage, or if the page gives a slow connection up.
pub(super) async fn poor_browser() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    let ports = Ports::reserve(1)?;
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), "")?;
    let lines = format!("{}\n", "long ".repeat(200)).repeat(250);
    cluster.command("chat --name=ines").run_with(lines)?.success()?;
    let browser = Browser::with(&json!({ "profile.default_content_setting_values.cookies": 2 }))?;
    let link = json!({
        "offline": false, "latency": 100, "downloadThroughput": 16_000, "uploadThroughput": 16_000,
    });
    browser.command("Network.enable", &json!({}))?;
    browser.command("Network.emulateNetworkConditions", &link)?;
    let count = "window.sockets = 0;
        window.WebSocket = class extends WebSocket { constructor(it) { super(it); sockets += 1; } }";
    browser.command("Page.addScriptToEvaluateOnNewDocument", &json!({ "source": count }))?;
    browser.go(&format!("http://127.0.0.1:{}/", ports.port(0)))?;
    browser.join("ann")?;
    browser.sees("#notices", "This browser blocks storage")?;
    browser.say("slowly")?;
    // A busy machine may cost one connection.
    assert!(browser.run("return sockets")?.as_u64() <= Some(2));
    Ok(())
}

/// Fails if searches during an outage crowd out the last search, or a request for earlier messages.
pub(super) async fn many_searches() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    let lines: String = (0..450).map(|line| format!("line {line}\n")).collect();
    room.cluster.command("chat --name=ines").run_with(format!("needle\n{lines}"))?.success()?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.slot_of("line 449")?;
    room.cluster.kill(NodeId(0));
    browser.click("#search")?;
    // This is more than the gateway queues.
    for number in 0..15 {
        browser.submit("#query", &format!("guess {number}"))?;
    }
    browser.submit("#query", "needle")?;
    browser.run("older.click()")?;
    room.cluster.start(NodeId(0))?;
    browser.sees("#found", "needle")?;
    browser.slot_of("line 100").map(drop)
}

/// Fails if the way from an old message back to the newest ones needs the nodes, or if a request
/// for earlier messages gives no feedback or is dropped.
pub(super) async fn old_lines() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    let lines: String = (0..700).map(|line| format!("line {line}\n")).collect();
    room.cluster.command("chat --name=ines").run_with(format!("needle\n{lines}"))?.success()?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.slot_of("line 699")?;
    browser.click("#search")?;
    browser.submit("#query", "needle")?;
    browser.click("#found a")?;
    browser.sees(".linked", "needle")?;

    room.cluster.kill(NodeId(0));
    browser.submit("#text", "hello")?;
    browser.slot_of("line 699")?;
    browser.click("#older")?;
    browser.sees("#older", "Waiting for earlier messages")?;
    room.cluster.start(NodeId(0))?;
    browser.slot_of("line 400")?;
    browser.sees("#older", "Show earlier messages")?;
    browser.slot_of("hello").map(drop)
}
