//! Students share a computer, and one of them tries "Sign out" against the vote and the block.

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;

use super::person::Person;
use super::{Gateway, running_all};
use crate::support::browser::Browser;

/// Each step names the bugs that it finds.
pub(super) async fn shared_computer() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    let ports = Ports::reserve(1)?;
    let flags = "--moderator-secret=chalk-and-talk --host=teacher.example,lab.example";
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), flags)?;
    let browser = Browser::start()?;
    let open = |host| Person::open(&browser, &format!("http://{host}.example:{}/", ports.port(0)));
    let teacher = open("teacher")?;
    browser.join("Ms Rivera")?;
    browser.moderate("chalk-and-talk")?;
    browser.ask("Is it clear?", "")?;
    let lab = open("lab")?;
    browser.join("ann")?;
    browser.say("Which room?")?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "1 vote")?;

    privacy(&browser)?;
    one_vote(&teacher, &lab)?;
    block(&teacher, &lab)
}

fn free(teacher: &Person, name: &str) -> Result<(), Failed> {
    let browser = teacher.front()?;
    browser.click("#manage")?;
    browser.fill("#name-filter", name)?;
    browser.sees("#name-count", "0 of 1 name")?;
    browser.click("#all-names")?;
    browser.run("unblock.checkVisibility() && unblock.click()")?;
    browser.confirm("#free")?;
    browser.sees("#manage-status", "Freed")?;
    browser.click("#managing .cancel")
}

/// Fails if the next person gets the secret, the name, the draft or the choice of the last one.
fn privacy(browser: &Browser) -> Result<(), Failed> {
    let secret = browser.run("return JSON.parse(localStorage['indelible:/:secret'])")?;
    browser.fill("#text", "a private draft")?;
    browser.sign_out()?;
    browser.forgets(secret.as_str().ok_or("a secret")?)?;
    browser.forgets("a private draft")?;
    browser.submit("#name", "ann")?;
    browser.sees("#name-error", "is already taken")?;
    browser.join("ben")?;
    browser.sees(".poll", "has already voted in this poll as “ann”")?;
    browser.sees_no(".vote [aria-pressed]")
}

/// Fails if a second sign-out gives a second vote, if the moderator cannot allow one, or if the
/// next poll is barred too.
fn one_vote(teacher: &Person, lab: &Person) -> Result<(), Failed> {
    let browser = lab.front()?;
    browser.sign_out()?;
    browser.join("cleo")?;
    browser.sees(".poll", "has already voted in this poll as “ann”")?;
    browser.sees_no(".vote button")?;
    free(teacher, "ann")?;
    lab.front()?.click(".vote :last-child")?;
    browser.sees(".poll", "2 votes")?;
    browser.sign_out()?;
    browser.join("dan")?;
    browser.sees(".poll", "has already voted in this poll as “cleo”")?;
    teacher.front()?.close_poll()?;
    browser.ask("A break?", "")?;
    lab.front()?.sees(".poll.open", "A break?")?;
    browser.click(".poll.open .vote :first-child")?;
    browser.sees(".poll", "1 vote")
}

/// Fails if a sign-out ends a block, if the moderator cannot lift it, or if hiding a person hides
/// the lines of the computer's earlier users.
fn block(teacher: &Person, lab: &Person) -> Result<(), Failed> {
    let browser = lab.front()?;
    browser.say("polite")?;
    browser.sign_out()?;
    browser.join("sam")?;
    let slot = browser.say("rude")?;
    teacher.front()?.click(&format!("[id='{slot}'] .hide"))?;
    browser.click("#hide-author")?;
    browser.sees("#hiding-reach", "This affects")?;
    for control in ["#block-author", "#hide"] {
        browser.click(control)?;
    }
    lab.front()?.sees("#name-error", "blocked")?;
    browser.sign_out()?;
    browser.submit("#name", "eve")?;
    browser.sees("#name-error", "blocked because it was used by “sam”")?;
    free(teacher, "sam")?;
    lab.front()?.join("eve")?;
    browser.forgets("rude")?;
    browser.slot_of("polite").map(drop)
}
