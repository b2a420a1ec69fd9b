//! Two users try every feature of the room's page on an `all` cluster.

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::{Gateway, check_layout, running_all};
use crate::support::browser::{Browser, ENTER, TAB, UP};
use crate::support::{Run, TestCluster};

/// The number of lines before the people come: several times what a page loads at once.
const LINES: usize = 700;

const NAME: &str = "Christopher Columbus Langdell";

/// Two people use each feature of the page. Each step names the bugs that it finds.
pub(super) async fn features() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    cluster.expect_warnings(&["incorrect moderator secret"]);
    let ports = Ports::reserve(1)?;
    let flags = "--moderator-secret=chalk-and-talk --host=ann.example,chris.example,phone.example";
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), flags)?;
    let lines: String = (0..LINES).map(|line| format!("line {line}\n")).collect();
    cluster.command("chat --name=ines").run_with(lines)?.success()?;
    let browser = Browser::start()?;
    let address = |host: &str| format!("http://{host}.example:{}/", ports.port(0));

    let ann = Person::open(&browser, &address("ann"))?;
    browser.join("ann")?;
    browser.ask("Is it clear?", "")?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "1 vote")?;
    let chris = Person::open(&browser, &address("chris"))?;
    browser.submit("#name", " A nn")?;
    browser.sees("#name-error", "a different name")?;
    browser.join(NAME)?;
    // A latecomer votes, and does not see the vote of another.
    browser.sees(".poll.open", "1 vote")?;
    browser.sees_no(".vote [aria-pressed]")?;
    browser.click(".vote :last-child")?;
    browser.sees(".poll", "2 votes")?;

    messages(&ann, &chris)?;
    unread(&cluster, &browser, &address("ann"))?;
    history(&browser, &address("ann"))?;
    moderation(&ann, &chris)?;
    second_device(ann.front()?, &address("phone"))?;
    cut_line(&cluster, &browser, &address("ann"))?;
    browser.check(include_str!("log.js"))
}

/// Fails if a link to a line that retention has cut calls the line hidden, or gets no answer.
fn cut_line(cluster: &TestCluster, browser: &Browser, address: &str) -> Result<(), Failed> {
    let first = browser.say("the first that stays")?;
    cluster.command(&format!("retention --yes --before={first}")).run()?.success()?;
    browser.sees("#begins", "")?;
    browser.go(&format!("{address}#20"))?;
    browser.sees("#notices", "Message 20 was removed")?;
    browser.slot_of("the first that stays").map(drop)
}

/// Fails if Shift-Enter sends, or Enter within a code fence, if a reload loses the draft, if a name
/// is cut, if a direction mark shows as an escape, or if a time is in the gateway's zone.
fn messages(ann: &Person, chris: &Person) -> Result<(), Failed> {
    let browser = chris.front()?;
    browser.fill("#text", "@Ann see https://example.org/a?b=1.")?;
    browser.press_shifted(ENTER)?;
    browser.press("x")?;
    browser.reload()?;
    browser.click("#form .box button")?;
    let slot = browser.slot_of("@Ann see https://example.org/a?b=1.\nx")?;
    browser.sees_no(".mentions")?;
    browser.press(&format!("```{ENTER}a{ENTER}b{ENTER}```{ENTER}"))?;
    browser.sees("#lines .block", "a\nb")?;
    browser.say("\u{5e9}\u{5dc}\u{5d5}\u{5dd}!\u{200f}\n\n  pasted")?;

    // Kathmandu is 5:45 ahead of UTC all year.
    ann.front()?
        .command("Emulation.setTimezoneOverride", &json!({ "timezoneId": "Asia/Katmandu" }))?;
    browser.reload()?;
    browser.sees(".mentions mark", "@Ann")?;
    browser.sees(".text a[href='https://example.org/a?b=1']", "")?;
    let found = browser.run(&format!(
        "const part = name => document.getElementById({slot}).querySelector(name);
         const there = new Date(Date.parse(part('time').dateTime) + 345 * 60_000).toISOString();
         const isWhole = ['b', '.head'].every(it => part(it).scrollWidth <= part(it).clientWidth);
         return [part('time').textContent === there.slice(11, 16), isWhole, part('b').innerText]"
    ))?;
    assert_eq!(found, json!([true, true, NAME]));
    check_layout(browser)
}

/// Fails if the page forgets how far the person has read, or opens at the end instead.
fn unread(cluster: &TestCluster, browser: &Browser, address: &str) -> Result<(), Failed> {
    browser.say("see you")?;
    browser.go("about:blank")?;
    let lines: String = (0..300).map(|line| format!("missed {line}\n")).collect();
    cluster.command("chat --name=ines").run_with(lines)?.success()?;
    browser.go(address)?;
    browser.sees("li:has(.unread) .text", "missed 0")?;
    browser.wait_for(&is_in_sight(".unread"))?;
    browser.click("#newest")?;
    browser.slot_of("missed 299")?;
    browser.wait_for(&is_in_sight("#lines li:last-child .text"))
}

fn is_in_sight(selector: &str) -> String {
    format!(
        "(it => it && document.elementFromPoint(it.x + 5, it.y + 5)?.closest('#log'))
            (document.querySelector('{selector}')?.getBoundingClientRect())"
    )
}

/// Fails if a search or a link ends at the lines that the page has, if the way from there to the
/// newest line has a gap, or if a link beyond the end stops new lines.
fn history(browser: &Browser, address: &str) -> Result<(), Failed> {
    browser.click("#search")?;
    browser.submit("#query", "\"LINE 1\"")?;
    let all = "Found 111 messages in the entire history.";
    let is_over = format!("searched.textContent === '{all}'");
    loop {
        browser.sees("#searched", "Found")?;
        if browser.run(&format!("return {is_over}"))? == json!(true) {
            break;
        }
        browser.click("#further")?;
    }
    browser.click("#found li:last-child a")?;
    browser.wait_for("document.querySelector('.linked .text')?.textContent === 'line 1'")?;
    browser.reload()?;
    browser.wait_for(&is_in_sight(".linked .text"))?;
    browser.wait_for("newer.hidden || newer.click()")?;
    assert_eq!(browser.lines()?.as_array().map(Vec::len), Some(LINES + 304));
    browser.go(&format!("{address}#99999999"))?;
    browser.sees("#notices", "Message 99999999 was not found.")?;
    browser.click("#notices button")?;
    browser.say("still here").map(drop)
}

/// Fails if a moderator lacks a button, if a hidden line stays among the results of a search, or if
/// a blocked person learns no reason.
fn moderation(ann: &Person, chris: &Person) -> Result<(), Failed> {
    let browser = chris.front()?;
    browser.say("something rude")?;
    browser.click("#search")?;
    browser.submit("#query", "rude")?;
    browser.sees("#found", "something rude")?;
    browser.click("#searching .cancel")?;
    browser.ask("Shall we go home?", "")?;

    ann.front()?.click("#me")?;
    browser.click("#moderating summary")?;
    browser.submit("#moderator", "a guess")?;
    browser.sees("#moderator-error", "secret")?;
    browser.submit("#moderator", "chalk-and-talk")?;
    browser.sees("#me", "(moderator)")?;
    browser.reload()?;
    browser.sees("#me", "(moderator)")?;
    browser.slot_of("something rude")?;
    // The keyboard alone: into the log, to its last line, past its link, to its button.
    browser.run("log.focus()")?;
    browser.press(&format!("{UP}{TAB}{TAB}{ENTER}"))?;
    browser.sees("#hiding", "something rude")?;
    browser.click("#hide")?;
    browser.forgets("something rude")?;
    browser.sees(".poll + .poll", "Shall we go home?")?;
    for result in ["Is it clear?Yes 1No 1", "Shall we go home?Yes 0No 0"] {
        browser.close_poll()?;
        browser.sees("#past", result)?;
    }
    browser.click("#all-results")?;
    browser.sees("#results", "Is it clear?Yes 1No 1")?;
    check_layout(browser)?;
    browser.click("#reviewing .cancel")?;

    let manage = |action: &str| {
        ann.front()?.click("#manage")?;
        browser.fill("#name-filter", "langdell")?;
        browser.sees("#name-count", "0 of 1 name")?;
        browser.click("#all-names")?;
        if action == "Free" {
            browser.click("#unblock")?;
        }
        browser.confirm(&format!("#{}", action.to_lowercase()))?;
        browser.sees("#manage-status", if action == "Free" { "Freed" } else { "Blocked" })?;
        browser.click("#managing .cancel")
    };
    manage("Block")?;
    chris.front()?.sees("#name-error", "blocked")?;
    browser.forgets("something rude")?;
    manage("Free")?;
    chris.front()?.join(NAME)?;
    browser.say("sorry").map(drop)
}

/// Fails if the sign-in key does not bring the name, or brings the rights of a moderator.
fn second_device(browser: &Browser, address: &str) -> Result<(), Failed> {
    browser.click("#me")?;
    let key = browser.run("return document.getElementById('sign-in-key').value")?;
    let size = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    browser.go(address)?;
    browser.submit("#name", key.as_str().ok_or("a key")?)?;
    browser.sees("#me", "You are ann")?;
    browser.say("from my phone")?;
    browser.sees_no("#manage")?;
    check_layout(browser)
}
