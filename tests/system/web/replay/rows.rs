//! Tests that a node's row in a replay shows the right slots, colors and labels.

use libtest_mimic::{Failed, Trial};
use serde_json::json;

use super::disk_faults::Replay;
use crate::support::need::{self, Need};

const NEEDS: &[Need] = &[Need::Browser, Need::Program("chromedriver")];

pub(super) fn tests() -> Vec<Trial> {
    const DISK_FAULTS: &[Need] = &[Need::SeccompListener, NEEDS[0], NEEDS[1]];
    vec![
        need::test("web::replay::rows::the_slot_in_play_is_in_view", DISK_FAULTS, slot_in_play),
        need::test("web::replay::rows::a_fetched_cell_has_no_ballot_color", NEEDS, fetched_cell),
        need::test("web::replay::rows::a_down_node_keeps_no_cut_links", NEEDS, cut_links),
    ]
}

/// Node 2 fetches slot 1. Fails if that cell has the color of the node's promise, in either theme.
fn fetched_cell() -> Result<(), Failed> {
    let replay = Replay::of(
        "start 3 1\nsendMessage 0 a\ncrashServer 2\nsendMessage 0 b\ncrashServer 1\n\
         restartServer 2\nallClear\n",
    )?;
    let cells = "#grid tbody tr:last-child .decided";
    assert_eq!(replay.text(cells)?, "0: a 0.0 ✓\n0: b ✓");
    for theme in ["light", "dark"] {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": theme }] });
        replay.browser.command("Emulation.setEmulatedMedia", &features)?;
        let colors = replay.browser.run(&format!(
            "const [voted, fetched] = [...document.querySelectorAll({cells:?})]
                .map(it => getComputedStyle(it).backgroundColor);
             return {{ voted, fetched, neutral: getComputedStyle(count).color }}"
        ))?;
        assert_eq!(colors["fetched"], colors["neutral"], "{theme}");
        assert_ne!(colors["voted"], colors["neutral"], "{theme}");
    }
    Ok(())
}

/// Fails if a node that is down still shows a link as cut after the partition has healed, or if a
/// node that restarts during a partition does not.
fn cut_links() -> Result<(), Failed> {
    let replay = Replay::of(
        "start 3 1\npartition 2\ncrashServer 2\nrestartServer 2\nallClear\nprintText cut\n\
         crashServer 2\nhealPartition\n",
    )?;
    assert_eq!(replay.text("#grid .down .id")?, "2");
    assert_eq!(replay.text("#grid .cut")?, "");
    replay.go_to("printText cut")?;
    assert_eq!(replay.text("#grid tbody tr:last-child .cut")?, "no link to nodes 0, 1");
    Ok(())
}

/// Node 2 holds two slots, and slot 8 is written but never fsynced. Fails if the grid omits the
/// unsynced cells, if node 2 looks empty, if a step or a click in the table leaves its slot out of
/// view, or if the reader cannot move the window.
fn slot_in_play() -> Result<(), Failed> {
    let send = |numbers: std::ops::Range<u32>| -> String {
        numbers.map(|number| format!("sendMessage 0 m{number}\nallClear\n")).collect()
    };
    let replay = Replay::of(&format!(
        "trackDisks\nstart 3 1\n{}crashServer 2\n{}stallDisk 0 1\n{}",
        send(0..2),
        send(2..8),
        send(8..9)
    ))?;
    let browser = &replay.browser;
    let phone = json!({ "width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": true });
    browser.command("Emulation.setDeviceMetricsOverride", &phone)?;
    let is_in_view = |slot: u32| {
        browser.wait_for(&format!(
            "[...grid.querySelectorAll('thead th')].some(it => {{
                const {{ left, right }} = it.getBoundingClientRect();
                const names = grid.querySelector('.who').getBoundingClientRect();
                return it.textContent === '{slot}' && left >= names.right && right <= innerWidth;
            }})"
        ))
    };
    is_in_view(8)?;
    assert_eq!(replay.text("#grid .wrote")?.matches("0: m8").count(), 2);
    assert_eq!(replay.text("#grid .behind")?, "◂ ends at slot 1");

    for slot in [3, 0] {
        browser.click("#earlier-slots")?;
        is_in_view(slot)?;
    }
    assert_eq!(replay.text("#grid .down td")?.matches("0: m").count(), 2);
    browser.click("#later-slots")?;
    is_in_view(5)?;
    for slot in [6, 0, 8] {
        browser.click(&format!("#slots tr:nth-child({}) button", slot + 1))?;
        is_in_view(slot)?;
    }
    Ok(())
}
