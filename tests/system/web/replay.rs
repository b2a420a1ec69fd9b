//! Tests of the web page that `indelible replay` writes, in a browser.

use std::fs;

use indelible::apps::replay::Script;
use indelible::apps::replay::book::BOOK;
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use crate::support::browser::Browser;
use crate::support::checkers::NEEDS;
use crate::support::need::{self, Need, page};
use crate::support::{PROGRAM, Run, TIMEOUT, exit, indelible};

#[path = "../../golden/grid.rs"]
#[allow(dead_code, reason = "the transcripts use the rest")]
mod grid;

use grid::{Grid, Node};

/// The page has at most this number of bytes.
const BYTES_MAX: usize = 1_000_000;

/// The page of a simulated run has at most this number of bytes.
const RUN_BYTES_MAX: usize = 2_000_000;

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        need::test("web::replay::every_scene_plays_in_a_browser", &[Need::Browser], plays),
        need::test("web::replay::the_book_is_accessible_and_hides_coming_steps", NEEDS, predicts),
        Trial::test("web::replay::a_run_of_the_simulator_is_a_small_page", plays_a_run),
        Trial::test("web::replay::a_terminal_gets_no_page", || {
            let command = format!("{PROGRAM} replay");
            let mut terminal = rexpect::spawn(&command, Some(u64::try_from(TIMEOUT.as_millis())?))?;
            terminal.exp_string("indelible replay > book.html")?;
            Ok(())
        }),
    ]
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
        let roles: Vec<&str> = grid.nodes.iter().map(|node| node.role).collect();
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
    browser.press("h")?;
    browser.wait_for(&format!("{shown} === steps.children.length"))?;
    let phone = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    browser.check_accessibility()?;
    browser.click("#contents")?;
    browser.check_accessibility()
}

/// Fails if the page of a run is empty or huge, does not name its seed, or has other nodes than the
/// flags say. Fails if a wrong flag makes a page.
fn plays_a_run() -> Result<(), Failed> {
    let replay = |flags: &str| indelible(&format!("replay {flags}")).run();
    let page = replay("--seed 12 --nodes 4")?.success()?;
    assert!(page.len() <= RUN_BYTES_MAX, "{} bytes", page.len());
    assert!(page.contains("Seed 12, 4 nodes") && page.contains("is decided"), "{page}");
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
