//! The sign-in key, which brings a name to another browser.

use indelible::paxos::NodeId;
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

/// Fails if a key that waits for its check outlasts its dialog or a different name, so that a new
/// user gets the secret of the key's owner.
pub(super) async fn canceled() -> Result<(), Failed> {
    for closes_dialog in [true, false] {
        let mut room = Room::start("").await?;
        let (secret, browser) = (secret_of_ann(&room)?, &room.browser);
        Person::open(browser, &room.address("b"))?;
        browser.sees("#naming", "")?;
        room.cluster.kill(NodeId(0));
        browser.submit("#name", &format!("name=ann&secret={secret}"))?;
        browser.sees("#name-error", "Waiting for the server")?;
        if closes_dialog {
            browser.click("#name-cancel")?;
            browser.click("#me")?;
        }
        browser.submit("#name", "ben")?;
        room.cluster.start(NodeId(0))?;
        browser.sees("#me", "You are ben")?;
        browser.forgets(&secret)?;
    }
    Ok(())
}

/// Fails if a double click selects a part of the key, or if its secret can be published as a name,
/// a message, a poll or a notice.
pub(super) async fn kept_private() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.click("#me")?;
    browser.click("#device summary")?;
    browser.double_click("#sign-in-key", 0.7)?;
    let key = browser.run(
        "const { value, selectionStart, selectionEnd } = document.getElementById('sign-in-key');
         return value.slice(selectionStart, selectionEnd)",
    )?;
    let secret = key.as_str().and_then(|key| key.strip_prefix("name=Ms+Lee&secret="));
    let secret = secret.filter(|it| it.len() == 32).ok_or(format!("selected: {key}"))?;
    browser.click("#name-cancel")?;

    let refusal = "contains your sign-in key";
    browser.submit("#text", &format!("Is {secret} my key?"))?;
    browser.sees("#notices", refusal)?;
    browser.ask("Which one?", &format!("this\n{secret}"))?;
    browser.sees("#ask-error", refusal)?;
    browser.click("#asking .cancel")?;
    browser.click("#manage")?;
    browser.submit("#notice", secret)?;
    browser.sees("#manage-status", refusal)?;

    Person::open(browser, &room.address("b"))?;
    browser.submit("#name", secret)?;
    browser.sees("#name-error", "sign-in key is incomplete")?;
    browser.join("ben")?;
    // Other hexadecimal text, such as a checksum, is an ordinary message.
    browser.say(&"5f".repeat(16))?;
    browser.forgets(secret)
}

/// Fails if a shortened key or another browser's key can be posted, also past the page's own check,
/// or if a name of repeated letters counts as a key.
pub(super) async fn any_key() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, secret) = (&room.browser, secret_of_ann(&room)?);
    browser.submit("#text", &secret[..31])?;
    browser.sees("#notices", "contains your sign-in key")?;

    let key = format!("name=ann&secret={secret}");
    room.join("b", &"a".repeat(24))?;
    for text in [&key, &key[..key.len() - 1]] {
        browser.submit("#text", text)?;
        browser.sees("#notices", "contains a sign-in key")?;
        assert_eq!(browser.run("return text.value")?, json!(text));
        browser.click("#notices button")?;
    }
    let mut eve = room.visitor("eve").await?;
    let ask = json!({ "ask": { "question": key, "seconds": 60 } });
    for error in [eve.say("eve", &key).await?, eve.act(ask).await?] {
        assert!(error.to_string().contains("contains a sign-in key"), "{error}");
    }
    browser.say("nothing else")?;
    assert_eq!(browser.lines()?.as_array().map(Vec::len), Some(1));
    Ok(())
}

/// Fails if the button still claims that the key is copied in a reopened dialog, or after another
/// tab has changed the name.
pub(super) async fn copied() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, first) = (&room.browser, room.join("a", "ann")?);
    let label = || browser.run("return document.getElementById('copy').textContent");
    for _ in 0..2 {
        browser.click("#me")?;
        browser.click("#device summary")?;
        assert_eq!(label()?, json!("Copy"));
        browser.click("#copy")?;
        assert_eq!(label()?, json!("Copied"));
        browser.click("#name-cancel")?;
    }
    browser.click("#me")?;
    browser.click("#device summary")?;
    browser.click("#copy")?;
    Person::open(browser, &room.address("a"))?;
    browser.click("#me")?;
    browser.join("annie")?;
    first.front()?.sees("#me", "You are annie")?;
    assert_eq!(label()?, json!("Copy"));
    Ok(())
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
