//! The chat room in a browser: `indelible web` with real nodes, while nodes and gateways die.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use indelible::cluster::{Cluster, Service};
use indelible::internals::cluster::ELECTION_DEFAULT;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::json;
use tokio::time::sleep;

use crate::support::browser::{Browser, ENTER, TAB};
use crate::support::gateway::Gateway;
use crate::support::need::Need;
use crate::support::simulated_page::SimulatedPage;
use crate::support::{
    Run, TIMEOUT, TestCluster, checkers, data, indelible, only, scale, test, test_if,
};

mod cleanup;
mod daily;
mod features;
mod high_slots;
mod load;
mod mistaps;
mod moderation;
mod names;
mod outages;
mod person;
mod polls;
mod projector;
mod proxies;
mod reading;
mod room;
mod secrets;
mod sign_in;
mod sign_out;
mod unread;
mod unsent;
mod votes;

use person::Person;

pub(crate) const ROLES: &[(&str, crate::Role)] = &[("crowd", load::role)];

pub(crate) fn tests() -> Vec<Trial> {
    const NEEDS: &[Need] = &[Need::Browser, Need::Program("chromedriver")];
    const NGINX: &[Need] = &[NEEDS[0], NEEDS[1], Need::Program("nginx")];
    vec![
        test("web::pages::messages_appear_exactly_once_despite_kills", storm),
        Trial::test("web::pages::wrong_files_and_ports_are_named", refusals),
        test_if("web::pages::two_tabs_outlive_a_leader_and_a_gateway", NEEDS, tabs),
        test_if("web::pages::web_ui_is_accessible_and_reports_failures", NEEDS, anybody),
        test_if(
            "web::pages::a_class_behind_nginx_outlives_leader_and_gateway",
            NGINX,
            proxies::class,
        ),
        test_if("web::pages::a_proxy_works_or_the_page_names_the_cause", NGINX, proxies::mistakes),
        test_if("web::pages::a_class_uses_each_feature", NEEDS, features::features),
        test_if(
            "web::pages::a_lesson_works_from_invitation_to_export",
            checkers::NEEDS,
            daily::lesson,
        ),
        test_if("web::pages::a_hidden_tab_counts_each_new_line", NEEDS, unread::counted),
        test_if("web::pages::a_moderator_undoes_a_flood", NEEDS, moderation::flood),
        test_if("web::pages::the_slots_of_a_restored_room_are_exact", NEEDS, high_slots::exact),
        test_if(
            "web::pages::a_vote_and_a_block_outlast_a_sign_out",
            NEEDS,
            sign_out::shared_computer,
        ),
        test_if(
            "web::pages::a_poll_fills_a_projector_and_fits_a_phone",
            checkers::NEEDS,
            projector::poll,
        ),
        test_if("web::pages::nothing_is_lost_offline_or_with_another_log", NEEDS, outages::offline),
        test_if("web::pages::blocked_storage_and_a_slow_link_work", NEEDS, outages::poor_browser),
        test_if("web::pages::replaced_secrets_are_asked_for_again", NEEDS, secrets::replaced),
        test_if("web::pages::a_repeated_message_stays_queued", NEEDS, unsent::repeated),
        test_if("web::pages::the_queue_is_stored_at_once", NEEDS, unsent::without_pagehide),
        test_if(
            "web::pages::a_duplicated_tab_posts_each_message_once",
            NEEDS,
            unsent::duplicated_tab,
        ),
        test_if("web::pages::renaming_keeps_the_draft", NEEDS, unsent::renamed),
        test_if("web::pages::sign_out_clears_an_absent_tab", NEEDS, unsent::signed_out),
        test_if("web::pages::a_link_signs_nobody_in", NEEDS, sign_in::link),
        test_if("web::pages::a_mistyped_sign_in_key_is_reported", NEEDS, sign_in::mistyped),
        test_if("web::pages::a_canceled_sign_in_key_is_dropped", NEEDS, sign_in::canceled),
        test_if("web::pages::a_sign_in_key_is_never_published", NEEDS, sign_in::kept_private),
        test_if("web::pages::a_late_refusal_does_not_interrupt_typing", NEEDS, names::late_refusal),
        test_if("web::pages::names_that_cannot_work_are_rejected", NEEDS, names::limits),
        test_if("web::pages::the_log_stays_visible_in_an_outage", NEEDS, outages::old_lines),
        test_if("web::pages::many_searches_outlast_an_outage", NEEDS, outages::many_searches),
        test_if("web::pages::a_poll_hidden_offline_disappears", NEEDS, polls::hidden_offline),
        test_if("web::pages::freeing_names_keeps_blocks", NEEDS, moderation::kept_block),
        test_if("web::pages::a_double_click_does_not_confirm", NEEDS, polls::double_click),
        test_if("web::pages::a_double_tap_votes_once", NEEDS, mistaps::next_poll),
        test_if("web::pages::a_second_tap_or_key_does_not_hide", NEEDS, mistaps::confirmation),
        test_if("web::pages::a_reload_skips_a_hidden_flood", NEEDS, moderation::hidden_flood),
        test_if("web::pages::poll_results_outlast_an_outage", NEEDS, polls::results_in_outage),
        test_if("web::pages::moderation_outlasts_a_reconnect", NEEDS, moderation::long_list),
        test_if("web::pages::queued_moderation_is_listed", NEEDS, moderation::queued),
        test_if("web::pages::a_renamed_author_closes_an_old_poll", NEEDS, polls::old_poll),
        test_if("web::pages::each_tab_shows_the_present_vote", NEEDS, votes::deleted),
        test_if("web::pages::a_reload_in_an_outage_can_vote", NEEDS, votes::reload_in_outage),
        test_if("web::pages::a_queued_vote_can_be_too_late", NEEDS, votes::too_late),
        test_if(
            "web::pages::results_show_behind_open_polls",
            NEEDS,
            votes::results_behind_open_polls,
        ),
        test_if("web::pages::a_range_skips_the_moderators_names", NEEDS, cleanup::own_names),
        test_if("web::pages::affected_names_are_listed_first", NEEDS, cleanup::shared_browser),
        test_if("web::pages::an_already_freed_name_is_skipped", NEEDS, cleanup::already_freed),
        test_if("web::pages::a_hidden_message_can_still_block", NEEDS, cleanup::hidden_by_author),
        test_if("web::pages::a_reload_in_an_outage_can_moderate", NEEDS, cleanup::reload_in_outage),
        test_if("web::pages::no_sign_in_key_is_posted", NEEDS, sign_in::any_key),
        test_if("web::pages::copied_refers_to_the_shown_key", NEEDS, sign_in::copied),
        test_if("web::pages::an_aimed_tap_counts_at_once", NEEDS, mistaps::aimed),
        test_if("web::pages::an_old_result_never_covers_a_vote", NEEDS, votes::previous_result),
        test_if("web::pages::an_unconfirmed_vote_is_not_rejected", NEEDS, votes::lost_confirmation),
        test_if("web::pages::a_phone_shows_the_newest_poll", NEEDS, votes::newest_first),
        test_if("web::pages::a_vote_waits_for_the_name", NEEDS, votes::before_the_name),
        test_if("web::pages::enter_leads_to_the_choices", NEEDS, polls::enter_in_question),
        test_if("web::pages::a_newcomer_is_asked_for_one_name", NEEDS, names::newcomer_in_outage),
        test_if("web::pages::a_reloading_user_is_counted_once", NEEDS, names::counted_once),
        test_if("web::pages::a_changed_code_is_not_incorrect", NEEDS, secrets::replaced_after_link),
        test_if("web::pages::earlier_messages_keep_the_position", NEEDS, reading::position),
        test_if("web::pages::the_hint_follows_a_code_block", NEEDS, reading::hint),
        test_if("web::pages::no_notice_quotes_a_hidden_poll", NEEDS, votes::hidden_question),
        test_if("web::pages::a_queued_name_outlasts_a_reload", NEEDS, names::queued_over_reload),
        test_if("web::pages::hiding_lists_its_names", NEEDS, moderation::reach_of_a_message),
    ]
}

/// Starts a cluster of this service alone.
async fn running(service: Service, nodes: u16) -> Result<TestCluster, Failed> {
    let shape = |it: Cluster| Cluster { election: ELECTION_DEFAULT, ..only(service)(it) };
    TestCluster::running_as(nodes, &[], shape).await
}

/// Starts a cluster that runs all services.
async fn running_all(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::running(nodes, &[]).await
}

/// Waits until a node leads, kills it, and returns its id.
async fn kill_leader(cluster: &mut TestCluster) -> Result<NodeId, Failed> {
    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader);
    Ok(leader)
}

const PAGES: u64 = 5;

/// Pages talk while leaders and gateways are killed, and while they lose their connections. At the
/// end the log has each line once, in the order of its page, and each page shows exactly the log.
/// Fails if a gateway numbers the lines itself, or if a session begins anew at another gateway.
async fn storm() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let mut cluster = TestCluster::running(3, &[]).await?;
    let ports = Ports::reserve(2)?;
    let ports = [ports.port(0), ports.port(1)];
    let lines = scale::page_lines();
    let all = (PAGES * lines) as usize;
    let mut pages: Vec<SimulatedPage> =
        (0..PAGES).map(|id| SimulatedPage::new(format!("page-{id}"), rng.fork())).collect();
    let talking = join_all(pages.iter_mut().map(|page| page.talk(&ports, lines, all)));
    let killing = async {
        let mut gateways = Vec::new();
        for port in ports {
            gateways.push(Gateway::start(&[&cluster], port, &[])?);
        }
        loop {
            sleep(Duration::from_millis(rng.u64(100..500))).await;
            if rng.bool() {
                let at = rng.usize(..ports.len());
                gateways.remove(at);
                sleep(Duration::from_millis(rng.u64(..200))).await;
                gateways.insert(at, Gateway::start(&[&cluster], ports[at], &[])?);
            } else {
                let leader = kill_leader(&mut cluster).await?;
                sleep(Duration::from_millis(rng.u64(..500))).await;
                cluster.start(leader)?;
                cluster.ready(TIMEOUT).await?;
            }
        }
    };
    let killed: Result<(), Failed> = tokio::select! {
        _ = talking => Ok(()),
        killed = killing => killed,
    };
    killed?;
    let log = log(&cluster)?;
    assert_eq!(log.len(), all, "{log:?}");
    for (id, page) in pages.iter().enumerate() {
        let name = format!("page-{id}");
        let own = log.iter().filter(|(_, author, _)| *author == name);
        let own: Vec<&String> = own.map(|(_, _, text)| text).collect();
        let said: Vec<String> = (1..=lines).map(SimulatedPage::text).collect();
        assert_eq!(own, said.iter().collect::<Vec<_>>(), "{name}");
        assert_eq!(page.shown, log, "{name}");
    }
    Ok(())
}

/// Returns the log of the room, as `chat` prints it: slots, names and texts.
fn log(cluster: &TestCluster) -> Result<Vec<(u64, String, String)>, Failed> {
    let lines = cluster.command("chat").run()?.out;
    let line = |line: &str| {
        let (slot, line) = line.split_once(' ')?;
        let (name, text) = line.split_once(": ")?;
        Some((slot.parse().ok()?, name.to_owned(), text.to_owned()))
    };
    lines.lines().map(|it| line(it).ok_or_else(|| format!("not a line: {it}").into())).collect()
}

/// Fails if a wrong command line opens a page, or if its message does not name the cause.
fn refusals() -> Result<(), Failed> {
    let data = data()?;
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let listen = format!("--listen={}", taken.local_addr()?);
    for (name, service) in [("a", "chat"), ("b", "chat"), ("c", "lock")] {
        let file = format!(
            "cluster = \"{name}\"\nservice = \"{service}\"\n[[node]]\nid = 0\naddress = \"127.0.0.1:1\"\n"
        );
        std::fs::write(data.path().join(format!("{name}.toml")), file)?;
    }
    for (line, status, expected) in [
        (&["a.toml", "b.toml"][..], 64, "a.toml and b.toml are both chat clusters; pass only one"),
        (&["c.toml"], 64, "the web UI requires a chat cluster"),
        (&["d.toml"], 66, "d.toml"),
        (&["a.toml", "--others=x;y"], 64, "expected HOST:PORT"),
        (&["a.toml", &listen], 69, "is already in use; choose a different address with --listen"),
    ] {
        indelible("web").current_dir(data.path()).args(line).run()?.fails(status, expected)?;
    }
    Ok(())
}

/// An expression that is true if the log of the page has this line.
fn shows(text: &str) -> String {
    format!(
        "[...document.querySelectorAll('#lines li[id] .text')].some(it => it.textContent === {text:?})"
    )
}

/// Two people talk, each in a tab. The leader is killed, then the gateway, and a page is loaded
/// again while its line has no answer. Both pages then show the log, each line once. Fails if a
/// page does not find the other gateway, forgets a line at its end, or draws a line twice.
async fn tabs() -> Result<(), Failed> {
    let mut cluster = running(Service::Chat, 3).await?;
    let ports = Ports::reserve(2)?;
    let (one, two) = (ports.port(0), ports.port(1));
    let first = Gateway::start(&[&cluster], one, &[two])?;
    let _second = Gateway::start(&[&cluster], two, &[one])?;
    let browser = Browser::start()?;
    let address = format!("http://127.0.0.1:{one}/");

    let ann = browser.tab()?;
    browser.go(&address)?;
    browser.join("ann")?;
    browser.press(&format!("hello{ENTER}"))?;
    browser.wait_for(&shows("hello"))?;
    browser.check(include_str!("session.js"))?;
    browser.sees("#lacks", "does not support polls, timestamps, protected names")?;
    browser.sees_no(".hide")?;
    let bob = browser.new_tab()?;
    browser.turn_to(&bob)?;
    browser.go(&address)?;
    browser.click("#me")?;
    browser.join("bob")?;
    browser.press(&format!("hi, ann{ENTER}"))?;
    browser.wait_for(&shows("hi, ann"))?;

    let dead = kill_leader(&mut cluster).await?;
    browser.press(&format!("still here{ENTER}"))?;
    browser.wait_for(&shows("still here"))?;
    browser.wait_for(
        "document.querySelector('.note')?.textContent
            .includes(' is now the leader; service resumed after ')",
    )?;
    browser.wait_for(
        "document.getElementById('state').textContent.startsWith('2 of 3 nodes are up.')",
    )?;

    // Without a majority, a line waits in the page, also in the next one of this tab.
    kill_leader(&mut cluster).await?;
    browser.press(&format!("patience{ENTER}"))?;
    browser.wait_for("document.querySelector('.waits')?.textContent.includes('patience')")?;
    browser.wait_for("!document.getElementById('silence').hidden")?;
    browser.run("location.reload()")?;
    browser.wait_for("document.querySelector('.waits')?.textContent.includes('patience')")?;
    cluster.start(dead)?;
    browser.wait_for(&shows("patience"))?;
    browser.wait_for("document.getElementById('silence').hidden")?;

    drop(first);
    browser.press(&format!("{TAB}"))?;
    browser.run("document.getElementById('text').focus()")?;
    browser.press(&format!("another gateway{ENTER}"))?;
    browser.wait_for(&shows("another gateway"))?;
    let log = json!(log(&cluster)?);
    assert_eq!(browser.lines()?, log);
    browser.turn_to(&ann)?;
    browser.wait_for(&shows("another gateway"))?;
    assert_eq!(browser.lines()?, log);
    Ok(())
}

/// Texts that would be harmful as markup, or would widen the page.
const STRANGE: [&str; 4] =
    ["<script>document.body.remove()</script>", "<img src=x onerror=alert(1)>", "\u{202e}abc", ""];

/// A person votes and writes with the keyboard alone, on a page of 320 pixels. Fails if a text acts
/// as markup, if the page is wider than its window, if a control has no name, or if a text has too
/// little contrast, in the light or in the dark. Also fails if older lines do not come, or if a
/// page goes on after its log was replaced by another one, or does not report that the polls and
/// the locks have died.
async fn anybody() -> Result<(), Failed> {
    let chat = running(Service::Chat, 1).await?;
    let polls = running(Service::Poll, 1).await?;
    let locks = running(Service::Lock, 1).await?;
    let ports = Ports::reserve(1)?;
    let _gateway = Gateway::start(&[&chat, &polls, &locks], ports.port(0), &[])?;
    let lines: String = (0..LINES).map(|line| format!("line {line}\n")).collect();
    chat.command("chat").run_with(lines)?.success()?;
    SimulatedPage::is_of_another_room(ports.port(0))
        .await
        .ok_or("a page of another log is not told")?;
    let browser = Browser::start()?;
    let size = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    browser.go(&format!("http://127.0.0.1:{}/#10", ports.port(0)))?;
    // The page opens at the line of its address, and loads later ones on request.
    browser.wait_for("document.querySelector('.linked .text')?.textContent === 'line 10'")?;
    browser.wait_for("newer.hidden || newer.click()")?;
    let slots: Vec<u64> = (0..LINES).collect();
    let shown =
        browser.run("return [...document.querySelectorAll('#lines li')].map(it => +it.id)")?;
    assert_eq!(shown, json!(slots));
    browser.submit("#name", "a:b")?;
    browser.wait_for("document.getElementById('name-error').textContent.includes('no colon')")?;
    browser.join("ann")?;
    for text in STRANGE {
        let long = "x".repeat(4000);
        let text = if text.is_empty() { &long } else { text };
        browser.submit("#text", text)?;
        let shown = text.replace('\u{202e}', "");
        browser.wait_for(&format!(
            "document.querySelector('#lines li[id]:last-of-type .text')?.textContent === {}",
            json!(shown)
        ))?;
    }
    browser.submit("#text", &"y".repeat(4001))?;
    browser.sees("#notices", "This message is too long: 4,001 bytes, but the limit is 4,000.")?;
    check_layout(&browser)?;

    // The keyboard alone: to the polls, a question, and an answer.
    walk(&browser, "polls-tab")?;
    browser.press(" ")?;
    walk(&browser, "ask")?;
    browser.press(&format!("{ENTER}"))?;
    browser.wait_for("document.getElementById('asking').open")?;
    browser.press(&format!("Is it safe?{ENTER}"))?;
    browser.wait_for("document.querySelector('.poll.open .vote button')")?;
    browser.run("document.querySelector('.vote button').id = 'yes'")?;
    check_layout(&browser)?;
    assert_eq!(browser.spoken(".poll")?, spoken("article", "Poll: Is it safe?"));
    assert_eq!(browser.spoken("#yes")?, spoken("button", "Yes"));
    walk(&browser, "yes")?;
    browser.press(" ")?;
    browser.wait_for("document.getElementById('past').textContent.includes('Yes 1No 0')")?;
    for view in ["people-tab", "locks-tab"] {
        browser.run(&format!("document.getElementById('{view}').click()"))?;
        check_layout(&browser)?;
    }

    let size = json!({ "width": 1280, "height": 820, "deviceScaleFactor": 1, "mobile": false });
    browser.command("Emulation.setDeviceMetricsOverride", &size)?;
    check_layout(&browser)?;
    assert_eq!(browser.spoken("#log")?, spoken("log", "Messages"));
    assert_eq!(browser.spoken("#text")?, spoken("textbox", "Message"));
    assert_eq!(browser.spoken("#me")?, spoken("button", "You are ann"));

    released_polls(&browser, ports.port(0))?;
    drop((polls, locks));
    browser.wait_for("!document.getElementById('polls-silence').hidden")?;
    browser.wait_for("!document.getElementById('locks-silence').hidden")?;
    Ok(())
}

/// Fails if a latecomer to a poll of a poll cluster reads no reason, or if the first tab cannot
/// vote after a second one has closed.
fn released_polls(browser: &Browser, port: u16) -> Result<(), Failed> {
    let first = browser.tab()?;
    browser.ask("Who is here?", "")?;
    browser.sees(".poll.open", "Who is here?")?;
    Person::open(browser, &format!("http://localhost:{port}/"))?;
    browser.join("kim")?;
    browser.sees(".poll", "Only people who were in the room")?;
    browser.sees_no(".vote button")?;
    let second = Person::open(browser, &format!("http://127.0.0.1:{port}/"))?;
    browser.turn_to(&first)?;
    browser.sees("#notices", "is now being used to vote in another window")?;
    second.front()?.go("about:blank")?;
    browser.turn_to(&first)?;
    browser.wait_for("!notices.textContent.includes('another window')")?;
    browser.click(".vote :last-child")?;
    browser.sees("#past", "Who is here?Yes 0No 1")
}

fn spoken(role: &str, name: &str) -> (String, String) {
    (role.to_owned(), name.to_owned())
}

/// The number of lines in a room that is older than its page: more than a page loads at once.
const LINES: u64 = 450;

/// Presses Tab until the element with this id has the focus.
fn walk(browser: &Browser, id: &str) -> Result<(), Failed> {
    for _ in 0..40 {
        if browser.run("return document.activeElement.id")? == json!(id) {
            return Ok(());
        }
        browser.press(&TAB.to_string())?;
    }
    Err(format!("the keyboard does not lead to {id}").into())
}

/// Checks the page's width and contrast, in the light and the dark theme.
fn check_layout(browser: &Browser) -> Result<(), Failed> {
    for scheme in ["light", "dark"] {
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        browser.command("Emulation.setEmulatedMedia", &media)?;
        let faults = browser.run(include_str!("layout.js"))?;
        assert_eq!(faults, json!([]), "{scheme}");
    }
    Ok(())
}
