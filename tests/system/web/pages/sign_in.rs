//! The sign-in key, which brings a name to another browser.

use libtest_mimic::Failed;
use serde_json::json;

use super::check_layout;
use super::person::Person;
use super::room::Room;

/// Lets `ann` join in browser `a`, and returns her secret.
fn secret_of_ann(room: &Room) -> Result<String, Failed> {
    room.join("a", "ann")?;
    let secret = room.browser.run("return JSON.parse(localStorage['indelible:/:secret'])")?;
    Ok(secret.as_str().ok_or("a secret")?.to_owned())
}

/// Fails if an entry in the browser's history signs anybody in, if the page offers the key as a
/// URL, or if the pasted text of a saved link does not work.
pub(super) async fn link() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, secret) = (&room.browser, secret_of_ann(&room)?);
    let key = format!("name=ann&secret={secret}");
    let link = format!("{}#{key}", room.address("b"));
    Person::open(browser, &link)?;
    browser.sees("#naming-title", "What is your name?")?;
    assert_eq!(browser.run("return location.hash")?, json!(""));
    browser.forgets(&secret)?;

    browser.submit("#name", &link)?;
    browser.sees("#me", "You are ann")?;
    browser.say("from my phone")?;
    assert_eq!(browser.run("return document.getElementById('sign-in-key').value")?, json!(key));
    browser.sign_out()?;
    browser.forgets(&secret)
}

/// Fails if a wrong key gets no error or blocks the right one, if the dialog keeps an old error, or
/// if a room without a moderator advises asking one.
pub(super) async fn mistyped() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, secret) = (&room.browser, secret_of_ann(&room)?);
    Person::open(browser, &room.address("b"))?;
    browser.submit("#name", "ann")?;
    browser.sees("#name-error", "is already taken")?;
    let advises = "return naming.textContent.includes('ask a moderator')";
    assert_eq!(browser.run(advises)?, json!(false));
    browser.submit("#name", &format!("name=ann&secret={}", &secret[1..]))?;
    browser.sees("#name-error", "incomplete or mistyped")?;
    browser.submit("#name", &format!("name=ann&secret={}", "0".repeat(32)))?;
    browser.sees("#name-error", "was rejected")?;
    check_layout(browser)?;

    browser.submit("#name", &format!("name=ann&secret={secret}"))?;
    browser.sees_no("#naming")?;
    browser.reload()?;
    browser.say("from my phone")?;
    browser.click("#me")?;
    browser.submit("#name", &format!("name=eve&secret={}", "e".repeat(32)))?;
    browser.sees("#name-error", "still signed in")
}
