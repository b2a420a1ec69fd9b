//! Transcripts of the protocol: each file in `scripts` is a scene that this test runs.
//!
//! `src/apps/replay/book.rs` lists the scenes in reading order, and `indelible replay` plays them.
//! Each scene drives a cluster in memory, message by message, through the public API of the core.
//! The invariants are checked over all nodes after every command. Even a carelessly updated
//! transcript therefore cannot show two decisions for a slot, unless it breaks a rule on purpose.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test golden` renews the transcripts. Compare each changed
//! line with the rules of the protocol.

mod grid;
mod runs;

use std::collections::BTreeSet;

use goldenscript::generate;
use grid::Grid;
use indelible::internals::apps::replay::book::{self, BOOK};
use indelible::internals::apps::replay::{Moment, Script, What};

#[test]
fn the_scripts() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/scripts");
    let files = std::fs::read_dir(folder).expect("the folder of scripts");
    let mut paths: Vec<_> = files.map(|file| file.expect("readable").path()).collect();
    paths.sort();
    let known: BTreeSet<&str> =
        BOOK.iter().flat_map(|chapter| chapter.scenes).map(|scene| scene.name).collect();
    for path in paths {
        println!("{}", path.display());
        let name = path.file_name().and_then(|name| name.to_str()).expect("a name");
        assert!(known.contains(name), "{name} is missing in src/apps/replay/book.rs");
        goldenscript::run(&mut Script::default(), &path).expect("a script that can be read");
    }
}

/// Fails if the page would show other disks or roles than the nodes have: if a slot counts as
/// written before its sync, for example, or if a crash keeps what was not synced.
#[test]
fn the_page_shows_what_the_nodes_hold() {
    for scene in BOOK.iter().flat_map(|chapter| chapter.scenes) {
        let (mut script, moments) = Script::play(scene.script).expect("a script that works");
        let grid = Grid::after(&moments);
        let disks: String = (0..grid.nodes.len()).map(|node| format!("disk n{node}\n")).collect();
        let output = generate(&mut script, &format!("status\n{disks}---\n")).expect("it runs");
        let expected: Vec<String> = output.lines().filter_map(grid::plain).collect();
        assert_eq!(grid.lines(), expected, "{}", scene.name);
    }
}

/// Fails if a broken rule decides no second value, if another scene does, or if the correct run,
/// whose invariants are checked, is missing.
#[test]
fn agreement_is_lost_exactly_where_a_rule_is_broken() {
    let lines = book::lines().expect("a book");
    let mut lost = Vec::new();
    for line in lines.lines().filter(|line| line.contains("Agreement is violated")) {
        let head: serde_json::Value = serde_json::from_str(line).expect("JSON");
        lost.push(head["scene"].as_str().expect("the head of a scene").to_owned());
    }
    let broken = BOOK.iter().find(|chapter| chapter.title == "Break a rule").expect("a chapter");
    assert_eq!(lost, broken.scenes.iter().map(|scene| scene.name).collect::<Vec<_>>());
    assert_eq!(lines.matches(r#"{"correct":true}"#).count(), lost.len());
}

/// Fails if a step has no text, or if a non-routine message gets the sentence for unknown kinds.
#[test]
fn every_step_has_words() {
    for scene in BOOK.iter().flat_map(|chapter| chapter.scenes) {
        let (_, moments) = Script::play(scene.script).expect("a script that works");
        let has_words = |moment: &&Moment| match &moment.what {
            What::Note(text) | What::Sentence(text) => !text.is_empty(),
            _ => false,
        };
        let narrated: BTreeSet<u64> =
            moments.iter().filter(has_words).map(|moment| moment.t).collect();
        let silent = moments.iter().find(|moment| !narrated.contains(&moment.t));
        assert_eq!(silent, None, "{}", scene.name);
        for moment in &moments {
            let What::Sentence(text) = &moment.what else { continue };
            for rest in text.split(" a message of type ").skip(1) {
                let routine = ["ForkCheck", "Pledged", "Recall", "Recollection"];
                assert!(routine.iter().any(|kind| rest.starts_with(kind)), "{text}");
            }
        }
    }
}
