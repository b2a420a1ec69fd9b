//! The count of unread lines and their marker, from the moment at which a page opens.

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;

use super::person::Person;
use super::{Gateway, running_all};
use crate::support::browser::Browser;

/// Fails if a hidden tab does not count the first line of an empty room, or the line after it.
pub(super) async fn counted() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    let ports = Ports::reserve(1)?;
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), "")?;
    let browser = Browser::start()?;
    Person::open(&browser, &format!("http://127.0.0.1:{}/", ports.port(0)))?;
    browser.join("kim")?;
    browser.sees("#empty", "This room is empty.")?;
    browser
        .run("Object.defineProperty(document, 'hidden', { value: true, configurable: true })")?;
    cluster.send("good morning\n")?;
    browser.wait_for("document.title.startsWith('(1) ')")?;
    cluster.send("@kim look\n")?;
    browser.wait_for("document.title.startsWith('(2) Mention · ')")?;
    browser.check(include_str!("unread.js"))
}
