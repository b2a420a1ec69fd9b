//! Tests of the web page that `indelible replay` writes, in a browser.

use std::fs;

use indelible::internals::apps::replay::Script;
use indelible::internals::apps::replay::book::BOOK;
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use crate::support::browser::Browser;
use crate::support::checkers::NEEDS;
use crate::support::master::Master;
use crate::support::need::{self, Need, page};
use crate::support::{PROGRAM, Run, TIMEOUT, data, exit, indelible};

#[path = "../../golden/grid.rs"]
#[allow(dead_code, reason = "the transcripts use the rest")]
mod grid;

mod disk_faults;
mod rows;

use grid::{Grid, Node};

/// The page has at most this number of bytes.
const BYTES_MAX: usize = 1_000_000;

/// The page of a simulated run has at most this number of bytes.
const RUN_BYTES_MAX: usize = 2_000_000;

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        need::test("web::replay::every_scene_plays_in_a_browser", &[Need::Browser], plays),
        need::test("web::replay::the_book_is_accessible_and_hides_coming_steps", NEEDS, predicts),
        need::test("web::replay::broken_rule_is_shown_beside_the_correct_run", NEEDS, broken_rules),
        need::test("web::replay::a_step_does_not_undo_a_navigation", NEEDS, navigation),
        need::test("web::replay::a_master_script_explains_its_time_bomb", NEEDS, time_bomb),
        need::test("web::replay::nine_nodes_fit_a_laptop", &[Need::Browser], nine_nodes),
        Trial::test("web::replay::a_run_of_the_simulator_is_a_small_page", plays_a_run),
        Trial::test("web::replay::html_is_not_written_to_a_terminal", || {
            let command = format!("{PROGRAM} replay");
            let mut terminal = rexpect::spawn(&command, Some(u64::try_from(TIMEOUT.as_millis())?))?;
            terminal.exp_string("indelible replay > book.html")?;
            Ok(())
        }),
    ];
    tests.extend(disk_faults::tests());
    tests.extend(rows::tests());
    tests
}

/// Fails if a script of the page throws, if the page asks for anything, if it is wider than a
/// phone, or if it shows other disks than the nodes have.
fn plays() -> Result<(), Failed> {
    let folder = tempfile::tempdir()?;
    let book = indelible("replay").run()?.success()?;
    assert!(book.len() <= BYTES_MAX, "{} bytes", book.len());
    fs::write(folder.path().join("book.html"), book)?;
    let around = format!(
        "<pre></pre><iframe width=320 height=640 src=book.html></iframe><script>{}</script>",
        include_str!("replay.js")
    );
    let around_path = folder.path().join("around.html");
    fs::write(&around_path, around)?;

    let page = page(&around_path.display().to_string())?;
    let shown = page.split_once("<pre>").and_then(|(_, rest)| rest.split_once("</pre>"));
    let shown: Value = serde_json::from_str(shown.ok_or("the browser shows no page")?.0)
        .map_err(|error| format!("the book does not play: {error}"))?;
    assert_eq!(shown["requests"], json!([]));
    let scenes = BOOK.iter().flat_map(|chapter| chapter.scenes);
    assert_eq!(shown["scenes"].as_array().map(Vec::len), Some(scenes.clone().count()));
    for (at, scene) in scenes.enumerate() {
        let (shown, name) = (&shown["scenes"][at], scene.name);
        assert_eq!((&shown["name"], &shown["isAtEnd"]), (&json!(name), &json!(true)), "{name}");
        assert!(shown["widest"].as_u64() <= Some(320), "{name}: {} pixels", shown["widest"]);
        let grid = Grid::after(&Script::play(scene.script)?.1);
        let roles: Vec<&str> = grid.nodes.iter().map(|node| role_name(node.role)).collect();
        assert_eq!(shown["roles"], json!(roles), "{name}");
        for (id, node) in grid.nodes.iter().enumerate() {
            let cells = &shown["cells"][id];
            assert_eq!(*cells, expected(node, cells), "{name}, node {id}");
        }
    }
    Ok(())
}

/// Fails if a later step shows while a class predicts it, or if axe-core finds a fault, on a wide
/// page or on a phone.
fn predicts() -> Result<(), Failed> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("book.html");
    fs::write(&path, indelible("replay").run()?.success()?)?;
    let browser = Browser::start()?;
    browser.go(&format!("file://{}", path.display()))?;
    browser.check_accessibility()?;
    let shown = "[...steps.children].filter(it => it.checkVisibility()).length";
    browser.click("#predict")?;
    browser.click("#on")?;
    browser.wait_for(&format!("{shown} === 2"))?;
    for (key, count) in [("h", "steps.children.length"), ("H", "2")] {
        browser.press(key)?;
        browser.wait_for(&format!("{shown} === {count}"))?;
    }
    browser.click("#predict")?;
    let phone = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    browser.check_accessibility()?;
    browser.click("#contents")?;
    browser.check_accessibility()
}

/// Returns the texts of the elements that a selector finds, if they are visible.
fn texts(browser: &Browser, selector: &str) -> Result<Vec<String>, Failed> {
    let all = format!("[...document.querySelectorAll({selector:?})]");
    let script = format!("return {all}.filter(it => it.checkVisibility()).map(it => it.innerText)");
    let texts: Vec<String> = serde_json::from_value(browser.run(&script)?)?;
    Ok(texts.iter().map(|text| text.split_whitespace().collect::<Vec<_>>().join(" ")).collect())
}

/// Fails if the player writes its old scene into the address before `hashchange` has arrived.
fn navigation() -> Result<(), Failed> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("book.html");
    fs::write(&path, indelible("replay").run()?.success()?)?;
    let browser = Browser::start()?;
    browser.go(&format!("file://{}#52_a_disk_forgets_a_vote", path.display()))?;
    let next = "#53_a_disk_forgets_a_promise";
    browser.run(&format!("location.hash = '{next}'; document.getElementById('on').click()"))?;
    browser.wait_for(&format!("document.querySelector('#scenes [aria-current]').hash === '{next}'"))
}

/// Fails if the loss of agreement is marked before or after the step of the second majority, or if
/// the grid beside it is not the correct run.
fn broken_rules() -> Result<(), Failed> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("book.html");
    fs::write(&path, indelible("replay").run()?.success()?)?;
    let browser = Browser::start()?;
    let scenes = [
        ("52_a_disk_forgets_a_vote", "a1 0.1 ✓"),
        ("53_a_disk_forgets_a_promise", "b1 0.1 ✓"),
        ("54_a_leader_ignores_the_reports", "a1 0.1 ✓"),
    ];
    for (name, correct) in scenes {
        browser.go(&format!("file://{}#{name}", path.display()))?;
        let slot_0 = |grid: &str| texts(&browser, &format!("#{grid} tbody td:nth-child(2)"));
        browser.click("#steps li:has(.disagreement)")?;
        assert_eq!(slot_0("grid")?, ["a1 0.0 ✓", "b1 0.1", "b1 0.1"], "{name}");
        assert_eq!(texts(&browser, "#grid .disputed")?, ["decided twice"], "{name}");
        assert!(
            texts(&browser, "#verdict")?[0].contains("in slot 0: a1 (by nodes 0 and"),
            "{name}"
        );
        browser.click("#back")?;
        assert_eq!(slot_0("grid")?[2], "b1 0.1 …", "{name}");
        assert_eq!(texts(&browser, "#verdict, .disputed")?, [""; 0], "{name}");
        browser.click("#steps li:last-child")?;
        assert_eq!(slot_0("correct-grid")?[1..], [correct; 2], "{name}");
    }
    browser.check_accessibility()?;
    browser.click("#next")?;
    browser.wait_for("!correct.checkVisibility() && !verdict.checkVisibility()")
}

/// Node 0 skips slot 1, and dies when only node 1 has its proposal for slot 2. Fails if the page
/// gives a wrong reason for a slot, shows a message that the bomb has stopped, or lets the dead
/// node lead on.
fn time_bomb() -> Result<(), Failed> {
    let script = "start 3 1\nsendMessage 0 one\nallClear\nskipSlots 1\ntimeBombLeader 1\n\
                  sendMessage 0 two\nallClear\nprintChatLog 0\n";
    let folder = data()?;
    let path = folder.path().join("run.html");
    let master = Master::start_with(folder.path(), &["--replay", &path.to_string_lossy()])?;
    let output = master.finish(script.as_bytes(), TIMEOUT)?.cleanly()?.output;
    assert_eq!(String::from_utf8_lossy(&output), "0 0: one\n2 0: two\n");
    let browser = Browser::start()?;
    browser.go(&format!("file://{}", path.display()))?;
    let commands = (1..).zip(script.lines()).map(|(at, line)| format!("line {at}: {line}"));
    assert_eq!(texts(&browser, "#steps .command")?, commands.collect::<Vec<_>>());

    // A busy machine may hold further elections, so the numbers of nodes and ballots are open.
    let terms = texts(&browser, "#terms tr")?;
    let bombed = terms.iter().position(|term| term.contains("A scripted crash kills node"));
    let bombed = bombed.ok_or_else(|| format!("no bomb: {terms:?}"))?;
    let leader = &terms[bombed]["node ".len()..][..1];
    assert!(terms[bombed].contains("The node dies before sending its Accept"), "{terms:?}");
    assert!(
        terms[bombed + 1]
            .contains("adopts the reported votes for slot 2. It fills slot 1 with a no-op."),
        "{terms:?}"
    );
    let slots = texts(&browser, "#slots tr")?;
    let skipped = format!(
        "node {leader} left this slot empty, as requested by the script's skipSlots command."
    );
    let reasons = [
        ("0 0: one In", "a majority, so it was decided."),
        ("1 no-op In", skipped.as_str()),
        ("2 0: two In", "had to propose “0: two” from line 6 again"),
    ];
    assert_eq!(slots.len(), reasons.len(), "{slots:?}");
    for (slot, (start, reason)) in slots.iter().zip(reasons) {
        assert!(slot.starts_with(start) && slot.contains(reason), "{slot}");
    }
    assert!(slots[2].contains("this value. That is not a majority."), "{slots:?}");

    browser.click(&format!("#terms tr:nth-child({}) button", bombed + 2))?;
    assert_eq!(texts(&browser, "#grid .down .id")?, [leader]);
    assert_eq!(texts(&browser, "#grid .leads .id")?.len(), 1);
    browser.click("#steps li:last-child")?;
    let cells = texts(&browser, "#grid .leads td")?;
    assert!(cells[1].starts_with("no-op ") && cells[2].starts_with("0: two "), "{cells:?}");
    browser.check_accessibility()?;
    let phone = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    browser.wait_for("document.querySelector('main').scrollWidth <= 320")
}

/// Fails if the page does not open with the outcome, if a step leaves its sentence, its disks or
/// its arrows out of sight, or if PageDown or a reload loses the step.
fn nine_nodes() -> Result<(), Failed> {
    const PAGE_DOWN: &str = "\u{e00f}";
    let folder = data()?;
    let path = folder.path().join("run.html");
    let master = Master::start_with(folder.path(), &["--replay", &path.to_string_lossy()])?;
    master.finish(b"start 9 1\nsendMessage 0 hello\nallClear\n", TIMEOUT)?.cleanly()?;
    let browser = Browser::start()?;
    let laptop = json!({ "width": 1366, "height": 768, "deviceScaleFactor": 1, "mobile": false });
    browser.command("Emulation.setDeviceMetricsOverride", &laptop)?;
    browser.go(&format!("file://{}", path.display()))?;
    let is_in_sight = |selector: &str| {
        browser.wait_for(&format!(
            "(() => {{
                const [it, frame] = [{selector:?}, 'main']
                    .map(one => document.querySelector(one).getBoundingClientRect());
                return it.height > 0 && it.top >= frame.top - 1 && it.bottom <= frame.bottom + 1;
            }})()"
        ))
    };
    is_in_sight("#outcome")?;
    assert!(texts(&browser, "#outcome")?[0].contains("(9 of 9). That is a majority"));
    let blanks = "const it = outcome.firstChild; it.textContent = 'a  b'; return it.innerText";
    assert_eq!(browser.run(blanks)?, "a  b", "the outcome collapses blanks");

    browser.press(&PAGE_DOWN.repeat(2))?;
    browser.wait_for("location.hash === '#traces/3'")?;
    for selector in ["#grid", "#diagram", "#steps [aria-current]"] {
        is_in_sight(selector)?;
    }
    browser.go("about:blank")?;
    browser.go(&format!("file://{}#traces/3", path.display()))?;
    browser.wait_for("count.textContent.startsWith('3 of ')")?;
    is_in_sight("#diagram")
}

/// Fails if the page of a run is empty or huge, does not name its seed, or has other nodes than the
/// flags say. Fails if a wrong flag makes a page.
fn plays_a_run() -> Result<(), Failed> {
    let replay = |flags: &str| indelible(&format!("replay {flags}")).run();
    let page = replay("--seed 12 --nodes 4")?.success()?;
    assert!(page.len() <= RUN_BYTES_MAX, "{} bytes", page.len());
    assert!(page.contains("Seed 12, 4 nodes") && page.contains("is decided"), "{page}");
    // The page has a row for each machine that may join.
    replay("--seed 12")?.prints(0, "Seed 12, 3 nodes and 2 that may join")?;
    for flags in ["--seed twelve", "--seed 12 --nodes 10", "--nodes 3"] {
        assert_eq!(replay(flags)?.fails(exit::USAGE, "")?.out, "", "{flags}");
    }
    Ok(())
}

/// Returns the texts of a node's cells, as many as the page shows.
fn expected(node: &Node, shown: &Value) -> Value {
    let count = shown.as_array().map_or(0, Vec::len) as u64;
    let cell = |slot: u64| {
        let Some((ballot, value)) = node.cells.get(&slot) else { return String::new() };
        let mark = (slot < node.decided).then_some("✓");
        let ballot: Vec<&str> = ballot.as_deref().into_iter().chain(mark).collect();
        format!("{value} {}", ballot.join(" "))
    };
    (0..count).map(cell).collect()
}

/// Returns the name that the page shows for a role.
fn role_name(role: &str) -> &str {
    match role {
        "follows" => "follower",
        "canvasses" => "pre-vote",
        "campaigns" => "candidate",
        "leads" => "leader",
        other => other,
    }
}
