//! A lesson on the room's page: the invitation, a phone, mentions, hostile links and the export.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::{Gateway, running_all};
use crate::support::TIMEOUT;
use crate::support::browser::Browser;
use crate::support::checkers::QR_READER;

/// A join code with the characters that mean something in a link.
const CODE: &str = "C++&é=100%#1.";

/// A teacher invites a student, who has a phone. Each step names the bugs that it finds.
pub(super) async fn lesson() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    cluster.expect_warnings(&["incorrect join code"]);
    let ports = Ports::reserve(1)?;
    let flags = format!("--join-code={CODE} --host=phone.example");
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), &flags)?;
    let browser = Browser::start()?;
    // The link is typed, without escapes.
    let own = format!("http://127.0.0.1:{}/", ports.port(0));
    let teacher = Person::open(&browser, &format!("{own}#code={CODE}"))?;
    browser.join("Ms Lee")?;
    let address = format!("http://phone.example:{}/", ports.port(0));
    let link = invite(&browser, &address)?;

    let student = Person::open(&browser, "about:blank")?;
    let size = json!({ "width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    browser.go(&link)?;
    browser.click("#name-cancel")?;
    teacher.front()?.sees("#names", "1 without a name")?;
    browser.sees("#people-count", "2")?;
    student.front()?.click("#me")?;
    browser.join("Kim Park")?;

    phone(&teacher, &student)?;
    attention(&teacher, &student)?;
    hostile_links(student.front()?, &address)?;
    export(teacher.front()?)
}

/// Fails if a new room shows nodes and locks instead of the way to invite, if nobody is warned of a
/// loopback address, or if a scanner reads another link than the page shows. Returns the link.
fn invite(browser: &Browser, address: &str) -> Result<String, Failed> {
    browser.sees("#empty", "This room is empty.")?;
    browser.sees_no("#locks, #dots")?;
    browser.check_accessibility()?;
    browser.click("#show-nodes")?;
    browser.sees("#state", "1 of 1 node is up.")?;
    browser.click("#empty .invite")?;
    browser.sees("#invitation-error", "only on this computer")?;
    browser.sees("#invitation-error", "--web 0.0.0.0:7080")?;
    browser.fill("#address", address)?;
    browser.wait_for("!qr.matches('.stale')")?;
    browser.check_accessibility()?;
    let link = browser.run("return invitation.value")?;
    let scan = format!("{}\n{}", fs::read_to_string(QR_READER)?, include_str!("scan.js"));
    assert_eq!(browser.run(&scan)?, link);
    browser.click("#inviting .cancel")?;
    Ok(link.as_str().ok_or("a link")?.to_owned())
}

/// Fails if a choice is covered or out of sight, or if the vote or the result shows only under
/// "Polls". Fails if a long line can be scrolled only with a pointer.
fn phone(teacher: &Person, student: &Person) -> Result<(), Failed> {
    let browser = teacher.front()?;
    browser.say(&["long"; 40].join("\n"))?;
    browser.sees_no("#empty")?;
    let choices = (1..=8).map(|number| format!("The choice with number {number}\n"));
    browser.ask("Which of these eight choices is the right one?", &choices.collect::<String>())?;
    student.front()?.sees(".poll.open", "number 8")?;
    browser.sees_whole(".vote button")?;
    browser.check_accessibility()?;
    browser.click(".vote :last-child")?;
    browser.sees(".poll", "You have voted.")?;
    browser.sees(".vote [aria-pressed]", "number 8")?;
    teacher.front()?.close_poll()?;
    browser.click("#who-knows summary")?;
    browser.sees("#secrecy", "operator can find out how you voted")?;
    browser.check_accessibility()?;
    student.front()?.sees("#past li", "number 8 1")?;
    browser.click("#dismiss")?;
    browser.sees_no("#past")?;
    browser.click("#people-tab")?;
    browser.check_accessibility()?;
    browser.click(".tabs :first-child")
}

/// The teacher's tab counts as hidden, and its notifications are recorded. Fails if a mention or a
/// poll goes unnoticed or stays in the title, or if a notification comes without a request.
fn attention(teacher: &Person, student: &Person) -> Result<(), Failed> {
    let browser = teacher.front()?;
    browser.run(
        "Object.defineProperty(document, 'hidden', { value: true, configurable: true });
         window.shown = [];
         window.Notification = class {
             static permission = 'granted';
             static requestPermission = async () => 'granted';
             constructor(title, { body }) { shown.push(body); }
             close() {}
         }",
    )?;
    student.front()?.say("请@ms lee看一下")?;
    teacher.front()?.wait_for("document.title.startsWith('(1) Mention · ')")?;
    browser.click("#notify")?;
    browser.sees("#notices .success", "You will get notifications")?;
    browser.sees_no("#notices button")?;
    student.front()?.say("=not for you")?;
    browser.say("@Ms Lee again")?;
    teacher.front()?.wait_for("document.title.startsWith('(3) Mention · ')")?;
    student.front()?.click("#polls-tab")?;
    browser.ask("A break?", "")?;
    browser.click(".tabs :first-child")?;
    teacher.front()?.wait_for("document.title.startsWith('(3) Mention · New poll · ')")?;
    assert_eq!(browser.run("return shown")?, json!(["@Ms Lee again", "A break?"]));
    browser.run("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")?;
    browser.wait_for("document.title === room.textContent")
}

/// Fails if a link replaces the code, the secret or the name of a browser that has them.
fn hostile_links(browser: &Browser, address: &str) -> Result<(), Failed> {
    let stored = "return ['code', 'secret', 'name'].map(it => localStorage[`indelible:/:${it}`])";
    let before = browser.run(stored)?;
    let name = format!("#name=eve&secret={}&code=wrong", "e".repeat(32));
    for rest in ["#code=wrong", "?new#code=wrong", &name] {
        browser.go(&format!("{address}{rest}"))?;
        browser.wait_for("!location.hash")?;
        browser.say(&format!("after {}", rest.len()))?;
        assert_eq!(browser.run(stored)?, before, "{rest}");
    }
    browser.sees("#notices", "A link cannot sign you in.")
}

/// Fails if the page does not save the parts of an export as one file.
fn export(browser: &Browser) -> Result<(), Failed> {
    let folder = tempfile::tempdir()?;
    let saving = json!({ "behavior": "allow", "downloadPath": folder.path() });
    browser.command("Browser.setDownloadBehavior", &saving)?;
    browser.click("#export")?;
    browser.sees("#exporting", "inside a message")?;
    browser.click("#export-log")?;
    browser.sees("#exported", "Exported 7 rows to ")?;
    browser.sees("#exported", "-log.csv.")?;
    browser.check_accessibility()?;
    let name = browser.run("return `${room.textContent}-log.csv`")?;
    let path = folder.path().join(name.as_str().ok_or("a name")?);
    let start = Instant::now();
    while !path.exists() && start.elapsed() < TIMEOUT {
        sleep(Duration::from_millis(50));
    }
    let file = fs::read_to_string(path)?;
    assert!(
        file.starts_with("\u{feff}\"slot\",") && file.contains("\"'=not for you\"\r\n"),
        "{file}"
    );
    Ok(())
}
