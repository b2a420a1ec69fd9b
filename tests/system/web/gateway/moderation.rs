//! Moderation through gateways: what one browser can do, and how pages learn of a removal.

use indelible::cluster::Cluster;
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use super::room::{MODERATED, member, moderator};
use super::tab::Web;
use super::{assert_says, running};
use crate::support::{Run, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("web::gateway::name_and_vote_limits_apply_per_browser", one_person),
        test("web::gateway::a_hidden_author_leaves_every_page", hidden_author),
        test("web::gateway::a_vote_and_a_block_outlast_a_sign_out", signed_out),
        test("web::gateway::user_with_a_long_login_can_post", long_login),
        test("web::gateway::a_room_without_moderation_names_the_setting", not_enabled),
        test("web::gateway::a_browser_cannot_take_the_names_of_programs", reserved_names),
    ]
}

/// Fails if a browser can claim a name, or a look-alike of it, that the manual's commands use, or
/// if a longer name is rejected too.
async fn reserved_names() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], "")?;
    let mut ann = member(&web, "ann").await?;
    for name in ["terminal", "api", "A P I", "termina1", "\u{430}pi"] {
        let you = ann.call(json!({ "name": name }), "you").await?;
        assert_eq!(you["name"], "ann", "{name}");
        assert_says(&you["sorry"], "is reserved for programs");
    }
    assert_eq!(ann.call(json!({ "name": "apis" }), "you").await?["name"], "apis");
    cluster.command("chat --name=terminal").run_with("hello\n")?.success().map(drop)
}

/// Fails if the response names only the flag, which users of Compose and systemd do not set.
async fn not_enabled() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], "")?;
    let mut ann = member(&web, "ann").await?;
    let response = ann.call(json!({ "moderate": "open-sesame" }), "you").await?;
    assert_eq!(response["moderator"], false);
    assert_says(&response["sorry"], "--moderator-secret (or INDELIBLE_MODERATOR_SECRET)");
    Ok(())
}

/// Fails if a look-alike passes, if a browser votes twice or takes a sixth name, if it escapes by
/// sending no secret, or if a block of a mistyped name is called done.
async fn one_person() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], MODERATED)?;
    let (mut real, mut sam) = (member(&web, "Ms Rivera").await?, member(&web, "sam").await?);
    let copy = sam.call(json!({ "name": "Ms Riv\u{435}ra" }), "you").await?;
    assert_says(&copy["sorry"], "looks too similar to “Ms Rivera”");
    real.act(json!({ "ask": { "question": "Cancel the exam?", "seconds": 600 } })).await?;
    for name in ["sam", "sam 2", "sam 3", "sam 4", "sam 5"] {
        assert_eq!(sam.call(json!({ "name": name }), "you").await?["name"], name);
        assert_eq!(sam.act(json!({ "vote": [1, 0] })).await?, Value::Null);
    }
    assert_says(
        &sam.call(json!({ "name": "sam 6" }), "you").await?["sorry"],
        "limit of 5 registered names",
    );
    let without_secret = web.tab(json!({ "name": "sam 7", "secret": null })).await?.rest().await?;
    assert_says(&json!(without_secret)[0]["sorry"], "Reload the page");
    real.act(json!({ "close": 1 })).await?;
    let result = &sam.when("polls", |polls| polls["past"][0].is_object()).await?["past"][0];
    assert_eq!((&result["counts"], &result["asker"]), (&json!([1, 0]), &json!("Ms Rivera")));

    assert_says(&sam.call(json!("names"), "sorry").await?, "Only a moderator");
    assert_says(&sam.act(json!({ "close_room": true })).await?, "Only a moderator");
    let mut teacher = moderator(&web).await?;
    for action in ["free", "block"] {
        assert_says(&teacher.act(json!({ action: "sum" })).await?, "This name is not in use");
    }
    assert_eq!(teacher.act(json!({ "block": "sam" })).await?, Value::Null);
    let refused = sam.next("you").await?;
    assert_says(&refused["sorry"], "blocked");
    assert!(!refused["sorry"].to_string().contains("different name"), "{refused}");
    Ok(())
}

/// Fails if the lines of a hidden author stay in a gateway's cache or on a page that was away, or
/// if a line right behind the moderator secret lacks the mark.
async fn hidden_author() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], MODERATED)?;
    let (mut ann, mut sam) = (member(&web, "ann").await?, member(&web, "sam").await?);
    let first = sam.say("sam", "rude").await?;
    ann.send(json!({ "moderate": "open-sesame" })).await?;
    let last = ann.say("ann", "polite").await?.as_u64().ok_or("refused")?;
    let lines = sam.lines_until("polite").await?;
    assert_eq!((&lines[0][5], &lines[1][5]), (&Value::Null, &json!(true)));

    assert_eq!(ann.act(json!({ "hide_author": first })).await?, Value::Null);
    let removed = sam.next("removed").await?;
    assert_eq!(removed[0][0], lines[0][4]);
    let younger = Web::of(&[&cluster], "")?;
    let mut back = younger.tab(json!({ "first": first, "next": last + 1 })).await?;
    assert_eq!(back.next("removed").await?, removed);
    for web in [&web, &younger] {
        assert_eq!(web.tab(json!({})).await?.next("lines").await?[2], json!(lines[1..]));
    }
    Ok(())
}

/// Fails if only the page enforces the vote or the block of a browser's earlier user, or if a line
/// right behind the hello overtakes the check.
async fn signed_out() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], MODERATED)?;
    let mut sam = member(&web, "sam").await?;
    let claim = sam.call(json!({ "name": "sam" }), "you").await?["claim"].clone();
    sam.act(json!({ "ask": { "question": "Cancel the exam?", "seconds": 600 } })).await?;
    assert_eq!(sam.act(json!({ "vote": [1, 0] })).await?, Value::Null);
    member(&web, "bob").await?;
    let earlier = json!([{ "claim": claim, "polls": [1] }]);
    let hello = json!({ "secret": "bob", "name": "bob", "earlier_users": earlier });
    let mut bob = web.tab(hello.clone()).await?;
    assert_says(
        &bob.act(json!({ "vote": [1, 0] })).await?,
        "has already voted in this poll as “sam”",
    );

    assert_eq!(moderator(&web).await?.act(json!({ "block": "sam" })).await?, Value::Null);
    bob.when("you", |you| you["name"].is_null()).await?;
    assert_says(
        &web.tab(hello).await?.say("bob", "rude").await?,
        "blocked because it was used by “sam”",
    );
    assert!(sam.say("sam", "rude").await?.is_string());
    Ok(())
}

/// Fails if a login is held to the length of a typed name, or to that of the state machine.
async fn long_login() -> Result<(), Failed> {
    let cluster = running(Cluster::with_all_services).await?;
    let web = Web::of(&[&cluster], "--user-header x-user --trusted-proxy 127.0.0.1")?;
    let longest = format!("{}@{}example.edu", "a".repeat(64), "b.".repeat(89));
    for login in ["alexandra.fernandez@students.example.edu", &longest] {
        let mut tab = web.tab_with(&[("x-user", login)], json!({})).await?;
        assert_says(&tab.next("you").await?["name"], &login[..40]);
        assert!(tab.say("", "hello").await?.is_u64());
    }
    Ok(())
}
