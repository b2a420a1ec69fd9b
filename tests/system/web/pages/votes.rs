//! What a page shows of the user's own vote, and of results.

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::Gateway;
use super::person::Person;
use super::room::Room;

/// Fails if a second tab does not learn of a vote, or if a deleted vote still shows as cast.
pub(super) async fn deleted() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.ask("Lunch?", "")?;
    let first = room.join("b", "ann")?;
    let slot = browser.say("rude")?;
    let second = Person::open(browser, &room.address("b"))?;
    browser.sees(".poll.open", "Lunch?")?;
    first.front()?.click(".vote :first-child")?;
    for tab in [&first, &second] {
        tab.front()?.sees(".poll", "You have voted.1 vote")?;
        browser.sees(".vote [aria-pressed]", "Yes")?;
    }

    assert_eq!(room.assistant().await?.act(json!({ "hide_author": slot })).await?, Value::Null);
    for tab in [&first, &second] {
        tab.front()?.sees(".poll.open", "0 votes")?;
        browser.sees_no(".vote [aria-pressed]")?;
    }
    first.front()?.click(".vote :last-child")?;
    browser.sees(".poll", "You have voted.1 vote")
}

/// Fails if a reload during an outage takes the buttons from a named user, offers a second vote, or
/// lets the vote escape the record that outlasts a sign-out.
pub(super) async fn reload_in_outage() -> Result<(), Failed> {
    let mut room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.ask("Lunch?", "")?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "You have voted.1 vote")?;
    browser.ask("A break?", "")?;
    browser.sees(".poll.open", "A break?")?;

    room.cluster.kill(NodeId(0));
    browser.reload()?;
    browser.sees(".poll.open", "A break?")?;
    browser.sees(".poll:first-child", "You have voted.")?;
    browser.forgets("Enter your name before voting")?;
    browser.click(".poll.open .vote :last-child")?;
    browser.sees(".poll:last-child", "Your vote is queued")?;
    room.cluster.start(NodeId(0))?;
    browser.sees(".poll:last-child", "You have voted.1 vote")?;
    browser.sign_out()?;
    browser.join("ben")?;
    browser.sees(".poll:last-child", "has already voted in this poll as “ann”")
}

/// Fails if the page or the projector promises that a queued vote counts, or if the voter is not
/// told that it came too late.
pub(super) async fn too_late() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.ask("Lunch?", "")?;
    browser.sees(".poll.open", "Lunch?")?;
    browser.disconnect()?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "It counts only if it is sent before the poll ends.")?;
    browser.click(".poll .project")?;
    browser.sees("#projected-outage", "count only if the poll is still open")?;
    browser.click("#projecting .cancel")?;
    assert_eq!(room.assistant().await?.act(json!({ "close": 1 })).await?, Value::Null);
    browser.reconnect()?;
    browser.sees("#notices", "Lunch?\u{2069}” was rejected. The poll is closed.")?;
    browser.sees("#past", "Lunch?Yes 0No 0")
}

/// Fails if a notice quotes a poll that was hidden before the vote was rejected, or afterward.
pub(super) async fn hidden_question() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let (browser, mut assistant) = (&room.browser, room.assistant().await?);
    let mut ann = room.visitor("ann").await?;
    for question in ["A rude poll", "A nasty poll"] {
        ann.ask(question).await?;
        browser.sees(".poll.open", question)?;
    }
    browser.disconnect()?;
    browser.run("for (const it of document.querySelectorAll('.vote :first-child')) it.click()")?;
    for action in [json!({ "hide_poll": 1 }), json!({ "close": 2 })] {
        assert_eq!(assistant.act(action).await?, Value::Null);
    }
    browser.reconnect()?;
    browser.sees("#notices", "Your vote was rejected.")?;
    browser.sees("#notices", "A nasty poll\u{2069}” was rejected.")?;
    browser.forgets("rude")?;
    assert_eq!(assistant.act(json!({ "hide_poll": 2 })).await?, Value::Null);
    browser.forgets("nasty")?;
    browser.sees("#notices > :nth-child(2)", "Your vote was rejected.")
}

/// Fails if a counted vote is reported as rejected because its confirmation was lost and the poll
/// has closed, or if the report does not name the poll.
pub(super) async fn lost_confirmation() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let mut ann = room.visitor("ann").await?;
    ann.ask("Lunch?").await?;
    room.join("a", "kim")?;
    let browser = &room.browser;
    browser.run(
        "const { send } = WebSocket.prototype;
         WebSocket.prototype.send = function (text) {
             send.call(this, text);
             if (!text.startsWith('{\"do\"')) return;
             WebSocket.prototype.send = send;
             window.Socket = WebSocket;
             window.WebSocket = { OPEN: Socket.OPEN };
             window.deaf = Object.assign(this, { onmessage: null });
         }",
    )?;
    browser.click(".poll.open .vote :first-child")?;
    ann.poll(|poll| poll["voted"] == 1).await?;
    assert_eq!(ann.act(json!({ "close": 1 })).await?, Value::Null);
    browser.run("deaf.close()")?;
    browser.sees("#since", "No connection since")?;
    browser.reconnect()?;
    browser.sees("#past", "Lunch?Yes 1No 0")?;
    browser.sees("#notices", "Your vote")?;
    let notice = browser.run("return notices.textContent")?.to_string();
    assert!(notice.contains("Lunch?") && notice.contains("may have been counted"), "{notice}");
    assert!(!notice.contains("rejected"), "{notice}");
    Ok(())
}

/// Fails if the result of the previous poll covers a vote that waits or was counted, or if the
/// result of the new poll does not show.
pub(super) async fn previous_result() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, mut ann) = (&room.browser, room.visitor("ann").await?);
    Person::on_phone(browser, &room.address("a"))?;
    browser.join("kim")?;
    ann.ask("Lunch?").await?;
    browser.sees(".front.open", "Lunch?")?;
    assert_eq!(ann.act(json!({ "close": 1 })).await?, Value::Null);
    browser.sees("#past .front", "Lunch?")?;
    ann.ask("A break?").await?;
    browser.sees(".front.open", "A break?")?;
    browser.disconnect()?;
    browser.click(".front .vote :first-child")?;
    browser.sees(".front", "Your vote is queued")?;
    browser.reconnect()?;
    browser.sees(".front", "You have voted.1 vote")?;
    assert_eq!(ann.act(json!({ "close": 2 })).await?, Value::Null);
    browser.sees("#past .front", "A break?Yes 1No 0")
}

/// Fails if an older poll covers a new one on a phone, if it replaces the vote or that poll's
/// result by itself, or if it is not offered after the vote.
pub(super) async fn newest_first() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, mut ann) = (&room.browser, room.visitor("ann").await?);
    ann.ask("Lunch?").await?;
    Person::on_phone(browser, &room.address("a"))?;
    browser.join("kim")?;
    browser.sees(".front.open", "Lunch?")?;
    ann.ask("Is it clear?").await?;
    browser.sees(".front.open", "Is it clear?")?;
    browser.click(".front .vote :first-child")?;
    browser.sees(".front", "You have voted.1 vote")?;
    assert_eq!(ann.act(json!({ "close": 2 })).await?, Value::Null);
    browser.sees("#past .front", "Is it clear?Yes 1No 0")?;
    browser.click("#next-poll")?;
    browser.sees(".front.open", "Lunch?")?;
    browser.sees_no("#next-poll")
}

/// Fails if the choice of a reader is dropped when the reader enters a name, or if a choice is
/// cast later although the reader has declined to enter one.
pub(super) async fn before_the_name() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let (browser, mut ann) = (&room.browser, room.visitor("ann").await?);
    ann.ask("Lunch?").await?;
    Person::on_phone(browser, &room.address("a"))?;
    browser.click("#name-cancel")?;
    browser.click(".front .vote :first-child")?;
    browser.click("#name-cancel")?;
    browser.click(".front .vote :last-child")?;
    browser.join("kim")?;
    browser.sees(".front", "You have voted.1 vote")?;
    browser.sees(".vote [aria-pressed]", "No")?;

    Person::on_phone(browser, &room.address("b"))?;
    browser.click("#name-cancel")?;
    browser.click(".front .vote :first-child")?;
    browser.click("#name-cancel")?;
    browser.click("#me")?;
    browser.join("ben")?;
    browser.say("not yet")?;
    browser.sees(".front.open", "1 vote")
}

/// Fails if a new gateway looks for results only among the newest polls, which are all open.
pub(super) async fn results_behind_open_polls() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let ask = |question| json!({ "ask": { "question": question, "seconds": 86400 } });
    let mut ann = room.visitor("ann").await?;
    for action in [ask("Lunch?"), json!({ "close": 1 })] {
        assert_eq!(ann.act(action).await?, Value::Null);
    }
    // A tab may open ten polls per minute.
    for number in 0..3 {
        let mut tab = room.visitor(&format!("visitor {number}")).await?;
        for _ in 0..7 {
            assert_eq!(tab.act(ask("A newer poll")).await?, Value::Null);
        }
    }
    let ports = Ports::reserve(1)?;
    let _gateway = Gateway::with_flags(&room.cluster, ports.port(0), "")?;
    let browser = &room.browser;
    browser.go(&format!("http://127.0.0.1:{}/", ports.port(0)))?;
    browser.join("ben")?;
    browser.sees("#past", "Lunch?")?;
    browser.click("#all-results")?;
    browser.sees("#results", "Lunch?")
}
