//! The operator replaces both secrets under an open page.

use std::fs;

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;

use super::person::Person;
use super::{Gateway, running_all};
use crate::support::browser::Browser;

/// Fails if a user who came by a link is told that the code is incorrect when it has changed, or if
/// a mistyped new code is called changed.
pub(super) async fn replaced_after_link() -> Result<(), Failed> {
    let (cluster, ports) = (running_all(1).await?, Ports::reserve(1)?);
    cluster.expect_warnings(&["the previous one is no longer valid", "incorrect join code"]);
    fs::write(cluster.path("code"), "blue heron")?;
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), "--join-code-file=code")?;
    let browser = Browser::start()?;
    Person::open(&browser, &format!("http://127.0.0.1:{}/#code=blue%20heron", ports.port(0)))?;
    browser.join("ann")?;
    fs::write(cluster.path("code"), "grey heron")?;
    browser.sees("#code-error", "join code for this room has changed")?;
    browser.submit("#code", "green heron")?;
    browser.sees("#code-error", "Incorrect join code")
}

/// Fails if a moderator loses the rights without a word, if the browser keeps the former secret, or
/// if the new join code interrupts typing, or costs the person's name or draft.
pub(super) async fn replaced() -> Result<(), Failed> {
    let (cluster, ports) = (running_all(1).await?, Ports::reserve(1)?);
    cluster.expect_warnings(&["the previous one is no longer valid"]);
    fs::write(cluster.path("code"), "blue heron")?;
    fs::write(cluster.path("secret"), "chalk-and-talk")?;
    let flags = "--join-code-file=code --moderator-secret-file=secret";
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), flags)?;
    let browser = Browser::start()?;
    let _ann = Person::open(&browser, &format!("http://127.0.0.1:{}/", ports.port(0)))?;
    browser.submit("#code", "blue heron")?;
    browser.join("ann")?;
    browser.click("#me")?;
    browser.click("#moderating summary")?;
    browser.submit("#moderator", "chalk-and-talk")?;
    browser.sees("#me", "(moderator)")?;

    fs::write(cluster.path("secret"), "pen-and-paper")?;
    browser.sees("#notices", "moderator secret has changed")?;
    browser.forgets("chalk-and-talk")?;

    browser.fill("#text", "a draft")?;
    fs::write(cluster.path("code"), "grey heron")?;
    // The dialog waits until the user has left the input box.
    browser.sees("#notices", "join code for this room has changed")?;
    browser.sees_no("#entering")?;
    browser.run("text.blur()")?;
    browser.sees("#code-error", "join code for this room has changed")?;
    browser.submit("#code", "grey heron")?;
    browser.sees_no("#entering")?;
    browser.click("#form .box button")?;
    browser.slot_of("a draft")?;
    browser.sees("#me", "You are ann")
}
