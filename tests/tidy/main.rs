//! Checks every file under `src` against the rules of this project.
//!
//! The rules state which modules may import each other, and which may use the disk, the clock or a
//! certain crate. Otherwise a reviewer would have to check this each time. `rules` defines the
//! rules, and `planted` proves that each of them can fail. `planted_bugs` checks the bugs that
//! are planted for the simulator, `vocabulary` the words in identifiers and messages, and `manual`
//! the docs.

mod lexer;
mod manual;
mod paths;
mod planted;
mod planted_bugs;
mod rules;
mod texts;
mod vocabulary;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rules::{File, RULES};

#[test]
fn every_source_file_is_tidy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let files = sources(&root);
    assert!(files.len() > 5, "the sources were not found under {}", root.display());
    let mut complaints = Vec::new();
    for path in files {
        let name = path.strip_prefix(&root).expect("below src").to_string_lossy().into_owned();
        let source = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let file = File::new(&name, &source);
        for (rule, check) in RULES {
            let found = check(&file).into_iter();
            complaints.extend(found.map(|v| format!("src/{name}:{}: {rule}: {}", v.line, v.why)));
        }
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn the_web_page_shows_texts_as_texts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/apps/web/page");
    let files = std::fs::read_dir(&folder).expect("the parts of the page");
    let files: Vec<PathBuf> = files.map(|file| file.expect("a file").path()).collect();
    assert!(files.len() > 3, "the page was not found in {}", folder.display());
    for path in files {
        let source = std::fs::read_to_string(&path).expect("a part of the page is UTF-8");
        assert_eq!(rules::markup(&source), [], "{}", path.display());
    }
}

/// Fails if a file that logs has moved without a `LOG_TARGET`: a filter such as
/// `indelible::transport=debug` would match nothing, silently.
#[test]
fn released_log_targets_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut targets = BTreeSet::new();
    for path in sources(&root) {
        let source = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        let name = path.strip_prefix(&root).expect("below src").to_string_lossy();
        let module = name.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
        let declared = source.split_once("const LOG_TARGET: &str = \"");
        let declared = declared.and_then(|(_, rest)| rest.split('"').next());
        if source.contains("tracing::") {
            targets.insert(declared.map_or(format!("indelible::{module}"), str::to_owned));
        }
    }
    let released = include_str!("../released/0.2.0/log_targets.txt").lines();
    let lost: Vec<&str> = released.filter(|target| !targets.contains(*target)).collect();
    assert_eq!(lost, [""; 0], "no file logs under these targets");
}

/// Fails if property tests use other cases in each run. `.cargo/config.toml` sets their seed.
#[test]
fn property_tests_have_a_seed() {
    let seed = std::env::var("PROPTEST_RNG_SEED").unwrap_or_default();
    assert!(seed.parse::<u64>().is_ok(), "run the tests with cargo, inside this folder: {seed:?}");
}

/// Returns all `.rs` files below `folder` in order.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let files = files_below(folder).into_iter();
    files.filter(|path| path.extension().is_some_and(|e| e == "rs")).collect()
}

/// Returns all files below `folder` in order.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder of sources");
    let mut paths: Vec<PathBuf> = entries.map(|e| e.expect("an entry").path()).collect();
    paths.sort();
    let below = |path: PathBuf| if path.is_dir() { files_below(&path) } else { vec![path] };
    paths.into_iter().flat_map(below).collect()
}
