//! The room of an `all` cluster, through gateways: names, moderation, polls and history.

use std::fmt::Write;

use indelible::client::{Client, Options, new_id};
use indelible::cluster::Cluster;
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use super::tab::{Tab, Web};
use super::{assert_says, running};
use crate::support::{Run, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("web::gateway::a_name_belongs_to_its_browser", names),
        test("web::gateway::hidden_text_leaves_every_page", hiding),
        test("web::gateway::a_poll_of_the_room_takes_latecomers", polls),
        test("web::gateway::history_and_search_return_each_message_once", history),
        test("web::gateway::a_page_learns_where_the_history_begins", cut_history),
        test("web::gateway::a_page_learns_where_the_backlog_ends", backlog),
    ]
}

pub(super) const MODERATED: &str = "--moderator-secret open-sesame";

/// Opens a tab that has claimed a name. The name is also its secret.
pub(super) async fn member(web: &Web, name: &str) -> Result<Tab, Failed> {
    let mut tab = web.tab(json!({ "secret": name })).await?;
    tab.next("you").await?;
    assert_eq!(tab.call(json!({ "name": name }), "you").await?["name"], name);
    Ok(tab)
}

/// Opens the tab of a moderator without a name.
pub(super) async fn moderator(web: &Web) -> Result<Tab, Failed> {
    let mut tab = web.tab(json!({ "secret": "teacher" })).await?;
    tab.next("you").await?;
    assert_eq!(tab.call(json!({ "moderate": "open-sesam" }), "you").await?["moderator"], false);
    assert_says(&tab.act(json!({ "block": "ann" })).await?, "Only a moderator");
    assert_eq!(tab.call(json!({ "moderate": "open-sesame" }), "you").await?["moderator"], true);
    Ok(tab)
}

/// Fails if another browser can use a claimed name, if a reconnect takes
/// back a freed name, or if a repeated `free` takes the name from its next owner.
async fn names() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let (one, two) = (Web::of(&[&cluster], MODERATED)?, Web::of(&[&cluster], "")?);
    let mut ann = member(&one, "Ann Lee").await?;
    let mut phone = two.tab(json!({ "secret": "Ann Lee", "name": "ann  lee" })).await?;
    assert_eq!(phone.next("you").await?["name"], "Ann Lee");
    assert!(phone.say("Ann Lee", "from my phone").await?.is_u64());

    let mut eve = member(&two, "eve").await?;
    let refused = eve.call(json!({ "name": " ANN LEE" }), "you").await?;
    assert_eq!(refused["name"], "eve");
    assert_says(&refused["sorry"], "is already taken");
    assert_says(&eve.say("Ann Lee", "forged").await?, "is already taken");
    assert_says(&eve.say("eve", "a\u{1b}b").await?, "control character");
    assert!(eve.say("eve", "the numbers go on").await?.is_u64());
    assert_eq!(ann.lines_until("the numbers go on").await?.len(), 2);

    let mut teacher = moderator(&one).await?;
    let free = json!({ "do": ["1", { "free": "ann lee" }] });
    teacher.call(free.clone(), "done").await?;
    assert_eq!(phone.next("you").await?["name"], Value::Null);
    let mut back = one.tab(json!({ "secret": "Ann Lee", "name": "Ann Lee" })).await?;
    assert_says(&back.next("you").await?["sorry"], "removed its registration");
    assert_eq!(eve.call(json!({ "name": "ann lee" }), "you").await?["name"], "ann lee");
    teacher.call(free, "done").await?;
    assert!(eve.say("ann lee", "mine now").await?.is_u64());

    assert_eq!(teacher.act(json!({ "block": "Ann Lee" })).await?, Value::Null);
    teacher.when("you", |you| you["blocked"] == json!(["ann lee"])).await?;
    assert_says(&eve.next("you").await?["sorry"], "blocked");
    assert_says(&eve.say("ann lee", "still here").await?, "blocked");
    assert!(!one.log().contains("sesam"), "{}", one.log());
    Ok(())
}

/// Fails if a stranger can hide a line, or if a hidden line stays on an open page, on a page that
/// returns to a younger gateway, in the gateway's cache, in history or in search.
async fn hiding() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], MODERATED)?;
    let (mut ann, mut bob) = (member(&web, "ann").await?, member(&web, "bob").await?);
    let own = ann.say("ann", "password hunter2").await?;
    let other = bob.say("bob", "password hunter3").await?;
    let last = ann.say("ann", "two\nlines\u{200f}").await?.as_u64().ok_or("refused")?;
    let lines = bob.lines_until("two\nlines\u{200f}").await?;
    assert!(lines.iter().all(|line| line[3].as_u64() > Some(1 << 40)), "times: {lines:?}");

    assert_says(&bob.act(json!({ "hide": own })).await?, "Only the author");
    assert_eq!(ann.act(json!({ "hide": own })).await?, Value::Null);
    assert_eq!(bob.next("hidden").await?, json!([own]));
    assert_eq!(moderator(&web).await?.act(json!({ "hide": other })).await?, Value::Null);
    assert_eq!(bob.next("hidden").await?, json!([other]));

    let younger = Web::of(&[&cluster], "")?;
    let mut back = younger.tab(json!({ "first": own, "next": last + 1 })).await?;
    assert_eq!(back.next("hidden").await?, json!([own, other]));
    let visible = json!(lines[2..]);
    for web in [&web, &younger] {
        let mut tab = web.tab(json!({})).await?;
        assert_eq!(tab.next("lines").await?[2], visible);
        assert_eq!(tab.call(json!({ "older": last + 1 }), "older").await?[2], visible);
        assert_eq!(tab.call(json!({ "newer": 0 }), "newer").await?[2], visible);
        assert_eq!(tab.call(json!({ "around": own }), "around").await?[2], visible);
        let found = tab.call(json!({ "search": { "text": "hunter" } }), "found").await?;
        assert_eq!(found["lines"], json!([]));
    }
    Ok(())
}

/// Fails if a repeated question opens two polls, if a latecomer cannot vote or a name votes twice,
/// if a stranger closes a poll, or if the ids of the two kinds of polls collide.
async fn polls() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let (one, two) = (Web::of(&[&cluster], MODERATED)?, Web::of(&[&cluster], "")?);
    let mut ann = member(&one, "ann").await?;
    let poll = json!({ "question": "When?", "seconds": 600, "choices": ["Mon", "Tue", "Wed"] });
    let ask = json!({ "do": ["1", { "ask": poll }] });
    assert_eq!(ann.call(ask.clone(), "done").await?[1], Value::Null);
    let mut again = two.tab(json!({ "secret": "ann", "name": "ann" })).await?;
    assert_eq!(again.call(ask, "done").await?[1], Value::Null);

    let mut kim = member(&two, "kim").await?;
    let seen = kim.poll(|poll| poll["mine"] == true).await?;
    assert_eq!((&seen["choices"], &seen["closable"]), (&poll["choices"], &json!(false)));
    assert_eq!(kim.act(json!({ "vote": [1, 2] })).await?, Value::Null);
    assert_says(&kim.act(json!({ "vote": [1, 0] })).await?, "has already voted");
    let mut phone = one.tab(json!({ "secret": "kim", "name": "kim" })).await?;
    phone.poll(|poll| poll["choice"] == 2).await?;
    assert_eq!(ann.poll(|poll| poll["voted"] == 1).await?["choice"], Value::Null);
    assert_says(&kim.act(json!({ "close": 1 })).await?, "Only the poll's creator");
    assert_eq!(ann.act(json!({ "close": 1 })).await?, Value::Null);
    let seen = kim.when("polls", |polls| polls["past"][0]["counts"] == json!([0, 0, 1])).await?;
    assert_eq!(seen["open"], json!([]));

    // A yes/no poll, and a poll from a terminal.
    let mut sam = member(&two, "sam").await?;
    sam.act(json!({ "ask": { "question": "Clear?", "seconds": 600 } })).await?;
    assert_eq!(sam.act(json!({ "vote": [2, 0] })).await?, Value::Null);
    let mut teacher = moderator(&one).await?;
    assert_eq!(teacher.act(json!({ "close": 2 })).await?, Value::Null);
    sam.when("people", |people| people["count"] == 3).await?;
    cluster.command("poll open Lunch?").run_async().await?.success()?;
    let id = kim.poll(|poll| poll["question"] == "Lunch?").await?["id"].clone();
    // The phone has joined last, and the first tab of the same person votes all the same.
    assert_eq!(kim.act(json!({ "vote": [id, 1] })).await?, Value::Null);
    assert_eq!(teacher.act(json!({ "close": id })).await?, Value::Null);
    let (mut results, mut before) = (Vec::new(), Value::Null);
    while results.is_empty() || !before.is_null() {
        let page = kim.call(json!({ "results": before }), "results").await?;
        results
            .extend(page["past"].as_array().into_iter().flatten().map(|it| it["counts"].clone()));
        before = page["next"].clone();
    }
    assert_eq!(json!(results), json!([[1, 0], [0, 0, 1], [0, 1]]));
    Ok(())
}

/// Fails if other entries of the log push lines off a new page, or if pages of history or of a
/// search skip or repeat a line, on either kind of cluster.
async fn history() -> Result<(), Failed> {
    const LINES: usize = 1500;
    let text = |number: usize| format!("line {number} {}", "x".repeat(number % 7 * 40));
    let all = (0..LINES).fold(String::new(), |mut all, number| {
        let _ = writeln!(all, "{}.", text(number));
        all
    });
    let numbers = |lines: &Value| -> Vec<usize> {
        let number = |line: &Value| line[2].as_str()?.split(' ').nth(1)?.parse().ok();
        lines.as_array().into_iter().flatten().filter_map(number).collect()
    };
    for shape in [Cluster::with_all_services, |chat| chat] {
        let cluster = running(shape).await?;
        cluster.send(&all)?;
        if cluster.cluster().runs_all() {
            fill_slots(cluster.cluster(), 1200).await?;
        }
        let web = Web::of(&[&cluster], "")?;
        let mut tab = web.tab(json!({})).await?;
        let newest = json!(tab.lines_until(&format!("{}.", text(LINES - 1))).await?);
        assert!(numbers(&newest).ends_with(&Vec::from_iter(LINES - 100..LINES)));

        let (mut found, mut before) = (Vec::new(), Value::Null);
        while found.is_empty() || !before.is_null() {
            let search = json!({ "search": { "text": "\"7 X\"", "before": before } });
            let page = tab.call(search, "found").await?;
            assert!(page.to_string().len() < 10_000, "a page is bounded");
            found.extend(page["lines"].as_array().into_iter().flatten().cloned());
            before = page["next"].clone();
        }
        let wanted = (0..LINES).rev().filter(|number| text(*number).contains("7 x"));
        assert_eq!(numbers(&json!(found)), wanted.collect::<Vec<_>>());

        let around = tab.call(json!({ "around": found[found.len() - 9][0] }), "around").await?;
        let newer = tab.call(json!({ "newer": around[1] }), "newer").await?;
        let (mut shown, mut first) =
            ([numbers(&around[2]), numbers(&newer[2])].concat(), around[0].clone());
        tab.send(json!({ "older": first })).await?;
        while first != 0 {
            let older = tab.when("older", |older| older[1] == first).await?;
            (shown, first) = ([numbers(&older[2]), shown].concat(), older[0].clone());
        }
        assert!(shown.len() > 120 && shown.iter().copied().eq(0..shown.len()), "{shown:?}");
    }
    Ok(())
}

/// Decides this number of commands of the lock service, which leave no line.
async fn fill_slots(cluster: &Cluster, count: usize) -> Result<(), Failed> {
    let client = Client::open_service("lock", cluster, new_id(), Options::default());
    for _ in 1..count {
        client.submit("".into()).await?;
    }
    client.submit("".into()).await?.reply().await?;
    Ok(())
}

/// Fails if a gateway serves cut lines from its cache, or stops at a cut, before or after its start.
async fn cut_history() -> Result<(), Failed> {
    for shape in [Cluster::with_all_services, |chat| chat] {
        let cluster = running(shape).await?;
        let early = Web::of(&[&cluster], "")?;
        let mut tab = early.tab(json!({})).await?;
        cluster.send("one\ntwo\nthree\n")?;
        let first = tab.lines_until("three").await?[2][0].clone();
        cluster.command(&format!("retention --yes --before={first}")).run()?.success()?;
        assert_eq!(tab.next("begins").await?, first);
        for web in [early, Web::of(&[&cluster], "")?] {
            let mut tab = web.tab(json!({})).await?;
            assert_eq!(tab.lines_until("three").await?.len(), 1);
            assert_eq!(tab.next("begins").await?, first);
            assert_eq!(tab.call(json!({ "older": first }), "older").await?, json!([0, first, []]));
            assert_eq!(tab.call(json!({ "newer": 0 }), "newer").await?[2][0][2], "three");
        }
    }
    Ok(())
}

/// Fails if the backlog leaves out an old line or includes a new one, at a gateway that has
/// followed the log or at one that has just started.
async fn backlog() -> Result<(), Failed> {
    for shape in [Cluster::with_all_services, |chat| chat] {
        let cluster = running(shape).await?;
        let early = Web::of(&[&cluster], "")?;
        let mut watcher = early.tab(json!({})).await?;
        cluster.send("old\n")?;
        let old = watcher.lines_until("old").await?[0][0].as_u64();
        let mut ends = Vec::new();
        for web in [&early, &Web::of(&[&cluster], "")?] {
            ends.push(web.tab(json!({})).await?.next("backlog").await?.as_u64());
        }
        cluster.send("new\n")?;
        let new = watcher.lines_until("new").await?[0][0].as_u64();
        assert!(ends.iter().all(|end| old < *end && *end <= new), "{old:?} {ends:?} {new:?}");
    }
    Ok(())
}
