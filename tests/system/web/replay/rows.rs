//! Tests that a node's row in a replay shows only colors and labels that apply to it.

use libtest_mimic::{Failed, Trial};
use serde_json::json;

use super::disk_faults::Replay;
use crate::support::need::{self, Need};

const NEEDS: &[Need] = &[Need::Browser, Need::Program("chromedriver")];

pub(super) fn tests() -> Vec<Trial> {
    vec![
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
