//! A teacher undoes a flood in a real browser.

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::room::Room;
use super::{check_layout, running_all};
use crate::support::Run;
use crate::support::browser::Browser;
use crate::web::gateway::tab::{Web, random_id};

const VISITORS: usize = 300;

/// The visitors at a time. A page skips lines if more than 50 arrive at once.
const TOGETHER: usize = 30;

/// Fails if anything of 300 visitors stays on a page or in the history, if the class loses a line
/// or a vote, if the flood moves a control out of sight, if a line or a poll of the moderator lacks
/// the mark, or if the switch does not decide whether a newcomer joins.
pub(super) async fn flood() -> Result<(), Failed> {
    let cluster = running_all(1).await?;
    let flags = "--moderator-secret=chalk-and-talk --host=teacher.example,ann.example,ben.example";
    let gateway = Web::of(&[&cluster], flags)?;
    let browser = Browser::start()?;
    let open = |host| Person::open(&browser, &format!("http://{host}.example:{}/", gateway.port));

    let teacher = open("teacher")?;
    browser.join("Ms Rivera")?;
    browser.moderate("chalk-and-talk")?;
    browser.say("The exam is on Monday.")?;
    // The poll must stay open to the end. On a busy machine, the default of five minutes runs out.
    browser.run("document.getElementById('seconds').value = 86400")?;
    browser.ask("Is it clear?", "")?;
    let ann = open("ann")?;
    browser.join("ann")?;
    browser.say("Which room?")?;
    browser.click(".vote :first-child")?;
    browser.sees(".poll", "1 vote")?;
    browser.sees("#lines li:first-child .badge", "Moderator")?;
    browser.sees_no("#lines li:last-child .badge")?;
    browser.sees(".poll .badge", "Moderator")?;

    for first in (0..VISITORS).step_by(TOGETHER) {
        try_join_all((first..first + TOGETHER).map(|number| visit(&gateway, number))).await?;
        browser.wait_for(&has_lines(first + TOGETHER + 2))?;
    }
    browser.sees(".poll", "301 votes")?;
    browser.sees("#past", "rude poll")?;
    browser.say("Please stop.")?;
    let class: Vec<_> = (browser.lines()?.as_array().into_iter().flatten())
        .filter(|line| line[1] == "ann" || line[1] == "Ms Rivera")
        .cloned()
        .collect();

    // The moderator's six actions. The class has come first, so its two names end the list.
    teacher.front()?.sees("#open", "rude poll")?;
    browser.sees_whole("#manage, #ask")?;
    browser.click("#manage")?;
    browser.click("#close-room")?;
    browser.sees("#manage-status", "Closed the room to new users.")?;
    browser.sees("#name-count", "0 of 302 names")?;
    browser.click("#name-rows li:nth-last-child(3) button")?;
    browser.click("#hide-all")?;
    check_layout(&browser)?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 2 names")?;

    let ben = open("ben")?;
    browser.submit("#name", "ben")?;
    browser.sees("#name-error", "closed the chat room")?;
    for person in [&teacher, &ann, &ben] {
        person.front()?.slot_of("Which room?")?;
        browser.forgets("rude")?;
        // A page that has skipped lines loads them in parts.
        browser.wait_for(&has_lines(class.len()))?;
        assert_eq!(browser.lines()?, json!(class));
    }
    let printed = cluster.command("chat").run()?.out;
    assert_eq!(printed.lines().count(), class.len());
    assert!(printed.contains(" [moderator] Ms Rivera: The exam is on Monday.\n"), "{printed}");
    teacher.front()?.click("#close-room")?;
    browser.sees("#manage-status", "Opened the room to new users.")?;
    ben.front()?.join("ben")?;

    settings(&teacher, &ben)?;
    one_author(&teacher, &ben)
}

/// An expression that is true if the page shows this number of lines.
fn has_lines(count: usize) -> String {
    format!("document.querySelectorAll('#lines li[id]').length == {count}")
}

/// A visitor with a fresh secret takes a name, writes, votes in poll 1, and asks.
async fn visit(gateway: &Web, number: usize) -> Result<(), Failed> {
    let name = format!("troll {number}");
    let mut tab = gateway.tab(json!({ "secret": random_id() })).await?;
    tab.next("you").await?;
    assert_eq!(tab.call(json!({ "name": name }), "you").await?["sorry"], json!(null));
    assert!(tab.say(&name, &format!("rude line {number}")).await?.is_u64());
    assert_eq!(tab.act(json!({ "vote": [1, 1] })).await?, json!(null));
    // Half of the polls end at once, and become results.
    let seconds = if number.is_multiple_of(2) { 3600 } else { 1 };
    let ask = json!({ "question": format!("rude poll {number}"), "seconds": seconds });
    let refusal = tab.act(json!({ "ask": ask })).await?;
    assert!(refusal.as_str().is_none_or(|why| why.contains("open polls")), "{refusal}");
    tab.send(json!("bye")).await
}

/// Fails if the class's vote is lost, or if a notice, a switch or a hidden poll misses a page.
fn settings(teacher: &Person, ben: &Person) -> Result<(), Failed> {
    let browser = teacher.front()?;
    browser.click("#restrict-polls")?;
    browser.submit("#notice", "Room 12")?;
    browser.click("#managing .cancel")?;
    // The notice moves other parts of the page, and a click at that moment would miss.
    browser.sees("#pinned", "Room 12")?;
    browser.close_poll()?;
    ben.front()?.sees("#past", "Is it clear?Yes 1No 0")?;
    browser.sees("#past", "Moderator Ms Rivera")?;
    browser.sees("#pinned", "Room 12")?;
    browser.sees_no("#ask")?;
    teacher.front()?.confirm("#past .hide-poll")?;
    ben.front()?.sees_no("#past article")
}

/// Fails if the dialog of a line misses the author's other lines, other names or browser.
fn one_author(teacher: &Person, ben: &Person) -> Result<(), Failed> {
    let browser = ben.front()?;
    browser.say("rude once")?;
    browser.click("#me")?;
    browser.join("benny")?;
    let slot = browser.say("rude twice")?;
    teacher.front()?.click(&format!("[id='{slot}'] .hide"))?;
    browser.click("#hide-author")?;
    browser.sees("#hiding-reach", "This affects")?;
    for control in ["#block-author", "#hide"] {
        browser.click(control)?;
    }
    browser.forgets("rude")?;
    ben.front()?.sees("#name-error", "blocked")?;
    browser.run("document.getElementById('name-error').textContent = ''")?;
    browser.submit("#name", "somebody else")?;
    browser.sees("#name-error", "blocked")?;
    browser.forgets("rude")
}

/// Fails if freeing a range of names lifts a block or leaves the blocked user's messages, or if the
/// moderator cannot lift the block on purpose.
pub(super) async fn kept_block() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    let (mut spammer, _other) = (room.visitor("spammer").await?, room.visitor("troll").await?);
    spammer.say("spammer", "rude").await?;
    browser.slot_of("rude")?;
    browser.click("#manage")?;
    browser.sees("#name-count", "0 of 3 names")?;
    let block = json!({ "block_names": { "names": ["spammer"], "hide": false } });
    room.assistant().await?.act(block).await?;
    browser.sees("#name-rows", "blocked")?;

    browser.click("#name-rows li:nth-child(2) button")?;
    browser.click("#hide-all")?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 2 names")?;
    browser.sees("#name-rows", "spammerblocked")?;
    browser.forgets("rude")?;

    browser.click("#all-names")?;
    browser.click("#unblock")?;
    check_layout(browser)?;
    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 1 name")
}

/// Fails if moderation that waits for the nodes looks done, or shows no sign of waiting.
pub(super) async fn queued() -> Result<(), Failed> {
    let mut room = Room::moderated().await?;
    let browser = &room.browser;
    browser.click("#manage")?;
    room.cluster.kill(NodeId(0));
    browser.click("#close-room")?;
    browser.submit("#notice", "Room 12")?;
    let queue = "not done yet: close the room to new users; pin the notice.";
    browser.sees("#managing .queue", queue)?;
    browser.sees("#close-room:indeterminate", "")?;
    check_layout(browser)?;
    browser.reload()?;
    browser.sees("#outages .queue", queue)?;

    room.cluster.start(NodeId(0))?;
    browser.sees("#pinned", "Room 12")?;
    browser.sees_no(".queue")?;
    browser.click("#manage")?;
    browser.sees("#close-room:checked:not(:indeterminate)", "")
}

/// Fails if a new page, or an open one, needs a click to get past a flood of hidden messages.
pub(super) async fn hidden_flood() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    browser.say("The exam is on Monday.")?;
    let flood = format!("{}the last\n", "rude\n".repeat(1500));
    room.cluster.command("chat --name=spammer").run_with(flood)?.success()?;
    let slot = browser.slot_of("the last")?;
    assert_eq!(room.assistant().await?.act(json!({ "hide_author": slot })).await?, json!(null));
    browser.forgets("rude")?;
    browser.reload()?;
    browser.slot_of("The exam is on Monday.").map(drop)
}

/// Fails if a reconnect closes the dialog or discards its input, or if a list that is sent in parts
/// is reported by its last part.
pub(super) async fn long_list() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let browser = &room.browser;
    // Each name has over 100 bytes, so that 120 of them need two messages.
    for number in 0..120 {
        room.visitor(&format!("{}{number}", "🙂".repeat(28))).await?;
    }
    browser.click("#manage")?;
    browser.sees("#name-count", "0 of 121 names")?;
    browser.click("#all-names")?;
    browser.fill("#notice", "Room 12")?;
    browser.disconnect()?;
    let _late = room.visitor("late").await?;
    browser.reconnect()?;
    browser.sees("#name-count", "120 of 122 names")?;
    assert_eq!(browser.run("return notice.value")?, json!("Room 12"));

    browser.confirm("#free")?;
    browser.sees("#name-count", "0 of 2 names")?;
    browser.sees("#manage-status", "Freed 120 names.")
}

/// Fails if the dialog of a message does not list the author's names, if it promises to reach them
/// after that message's name was freed, or if a moderator can block the own browser unwarned.
pub(super) async fn reach_of_a_message() -> Result<(), Failed> {
    let room = Room::moderated().await?;
    let (browser, mut sam) = (&room.browser, room.visitor("sam").await?);
    sam.say("sam", "rude once").await?;
    sam.claim("troll").await?;
    sam.say("troll", "rude twice").await?;
    browser.click(&format!("[id='{}'] .hide", browser.slot_of("rude twice")?))?;
    browser.click("#hide-author")?;
    browser.sees("#hiding-reach", "affects “\u{2068}sam\u{2069}”, “\u{2068}troll")?;
    browser.sees_no("#hiding-own")?;
    assert_eq!(room.assistant().await?.act(json!({ "free": "troll" })).await?, json!(null));
    browser.sees("#hiding-reach", "under the author's other names will remain")?;
    check_layout(browser)?;
    browser.click("#hide")?;
    browser.forgets("rude twice")?;

    browser.click(&format!("[id='{}'] .hide", browser.say("my own")?))?;
    browser.click("#block-author")?;
    browser.sees("#hiding-own", "your own browser. If you block it")
}
