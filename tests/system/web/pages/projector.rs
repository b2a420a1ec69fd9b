//! A poll on the teacher's projector, and on a student's phone.

use std::fs;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::{Gateway, check_layout, running_all};
use crate::support::browser::Browser;
use crate::support::checkers::QR_READER;

const PARTS: &str = "#projected-question, #projected-choices li, #projected-votes, #projecting .qr";

/// Fails if the projector cuts a part off, shows the teacher's vote, misses a vote or the result,
/// hides an outage, or keeps a hidden poll. Fails if a phone shows two cards, or a part of a
/// result.
pub(super) async fn poll() -> Result<(), Failed> {
    let mut cluster = running_all(1).await?;
    let ports = Ports::reserve(1)?;
    let flags = "--join-code=blueotter --moderator-secret=chalkboard --host=a.example,b.example";
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), flags)?;
    let browser = Browser::start()?;
    let link = |host| format!("http://{host}.example:{}/#code=blueotter", ports.port(0));
    let teacher = Person::open(&browser, &link("a"))?;
    browser.join("Ms Lee")?;
    browser.moderate("chalkboard")?;
    // Two choices differ only in their case.
    let others = (3..=8)
        .map(|number| format!("\nThe choice with the number {number}, which takes two lines"));
    let choices = format!("O(n)\no(n){}", others.collect::<String>());
    browser.ask(&"How long does it take? ".repeat(6), &choices)?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "1 vote")?;
    browser.ask("A break?", "")?;
    browser.click(".poll .project")?;
    browser.wait_for("!document.querySelector('#projecting .stale')")?;
    let scan = format!("{}\n{}", fs::read_to_string(QR_READER)?, include_str!("scan.js"));
    assert_eq!(browser.run(&scan)?, link("a"));
    browser.sees_whole(PARTS)?;
    browser.sees_no("#projecting [aria-pressed], #projected-choices b")?;
    cluster.kill(NodeId(0));
    browser
        .sees("#projected-outage", "Too few nodes are up. The room has been unavailable since")?;
    browser.sees_whole(&format!("#projected-outage, {PARTS}"))?;
    browser.sees_no("#projected-time")?;
    cluster.start(NodeId(0))?;
    browser.sees_no("#projected-outage")?;

    let student = Person::open(&browser, "about:blank")?;
    let size = json!({ "width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    browser.go(&link("b"))?;
    browser.join("Kim")?;
    sees_one_card(&browser, "A break?")?;
    browser.click(".front .vote :first-child")?;
    browser.click("#next-poll")?;
    browser.sees(".front.open", "How long")?;
    browser.click(".front .vote :nth-child(2)")?;
    browser.sees(".front", "You have voted.")?;
    sees_one_card(&browser, "How long")?;

    teacher.front()?.sees("#projected-votes", "2 votes")?;
    browser.confirm("#projecting .close")?;
    browser.sees("#projected-choices", "O(n)50%1o(n)50%1")?;
    browser.sees_whole(PARTS)?;
    browser.check_accessibility()?;
    check_layout(&browser)?;
    student.front()?.sees("#past", "o(n) 1")?;
    sees_one_card(&browser, "How long")?;

    // The dialog covers the button, as if another moderator pressed it.
    let hide = "const hide = document.querySelector('#past .hide-poll');
        hide.click();
        setTimeout(() => hide.click(), 600)";
    teacher.front()?.run(hide)?;
    browser.forgets("How long")
}

fn sees_one_card(browser: &Browser, question: &str) -> Result<(), Failed> {
    browser.sees(".front", question)?;
    browser.sees_no("#polls article:not(.front)")?;
    browser.sees_whole(".front")
}
