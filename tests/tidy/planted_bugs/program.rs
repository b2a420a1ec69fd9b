//! Builds the unit tests of a copy of the library with all bugs, and runs them with one bug on.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{fs, io};

use super::plant::plant;
use super::{Bug, read_source, root};

/// The time limit of a directed test, because a bug may cause an endless loop.
const TEST_TIMEOUT: &str = "120s";

/// The exit status of `timeout` when the time is over.
const TIMED_OUT: i32 = 124;

/// The test program that holds all bugs, their directed tests and `tests/sabotage/driver.rs`.
pub(super) struct Program(PathBuf);

impl Program {
    /// Builds the program, with the features of the ordinary tests, whose dependencies it shares.
    pub(super) fn build(bugs: &[Bug]) -> io::Result<Program> {
        let scratch = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let (copy, target) = (scratch.join("sabotage"), scratch.parent().expect("a target folder"));
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        fs::create_dir_all(&copy)?;
        // Cargo looks for all targets of the manifest, also for those that it does not build.
        for entry in fs::read_dir(root())? {
            let name = entry?.file_name();
            if !["src", "target", ".git"].iter().any(|own| name == *own) {
                std::os::unix::fs::symlink(root().join(&name), copy.join(&name))?;
            }
        }
        let copied = Command::new("cp").arg("-R").arg(root().join("src")).arg(&copy).status()?;
        assert!(copied.success(), "the sources were not copied");
        for (file, text) in sources(bugs)? {
            fs::write(copy.join(file), text)?;
        }

        let built = Command::new(env!("CARGO"))
            .args(["test", "--locked", "--lib", "--no-run"])
            .arg("--message-format=json-render-diagnostics")
            .arg("--config=profile.dev.package.indelible.opt-level=1")
            .arg("--config=profile.dev.package.indelible.debug=false")
            // With the profile of the unit tests, cargo would take this program for theirs.
            .arg("--config=profile.dev.package.indelible.codegen-units=64")
            .arg("--target-dir")
            .arg(target)
            .current_dir(&copy)
            .output()?;
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        let executable = |line| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            message["executable"].as_str().map(PathBuf::from)
        };
        let messages = String::from_utf8_lossy(&built.stdout);
        Ok(Program(messages.lines().find_map(executable).expect("cargo names the program")))
    }

    /// Runs the test of this name with the bug of this number. Returns the reason if it fails.
    pub(super) fn test_failure(&self, bug: usize, test: &str) -> Option<String> {
        let list = Command::new(&self.0).arg("--list").output().expect("the program starts");
        let (list, ending) = (String::from_utf8_lossy(&list.stdout), format!("::{test}"));
        let mut paths = list.lines().filter_map(|line| line.strip_suffix(": test"));
        let path = paths.find(|path| path.ends_with(&ending));
        let path = path.unwrap_or_else(|| panic!("{test} is no unit test"));
        let output = Command::new("timeout")
            .args(["--foreground", TEST_TIMEOUT])
            .arg(&self.0)
            .args([path, "--exact", "--include-ignored", "--nocapture"])
            .env("SABOTAGE_BUG", bug.to_string())
            .output()
            .expect("the program starts");
        match output.status.code() {
            Some(0) => None,
            Some(TIMED_OUT) => Some("no end".to_owned()),
            _ => Some(reason(&output)),
        }
    }

    /// Runs seeds with the bug of this number. Returns the first seed that fails, and the reason.
    pub(super) fn first_failure(
        &self,
        bug: usize,
        is_wal: bool,
        seeds: Range<u64>,
    ) -> Option<(u64, String)> {
        let output = Command::new(&self.0)
            .args(["sabotage::search", "--exact", "--nocapture"])
            .env("SABOTAGE_BUG", bug.to_string())
            .env("SABOTAGE_WAL", is_wal.to_string())
            .env("SABOTAGE_FIRST", seeds.start.to_string())
            .env("SABOTAGE_END", seeds.end.to_string())
            .output()
            .expect("the program starts");
        let begun = String::from_utf8_lossy(&output.stdout);
        let seed = begun.lines().rev().find_map(|line| line.parse().ok());
        (!output.status.success()).then(|| (seed.expect("a seed has begun"), reason(&output)))
    }
}

/// Returns the text of each Rust file of the copy.
fn sources(bugs: &[Bug]) -> io::Result<BTreeMap<String, String>> {
    let mut planted = plant(bugs, read_source).unwrap_or_else(|all| panic!("{}", all.join("\n")));
    let tests: Vec<&String> = bugs.iter().filter_map(|bug| bug.test.as_ref()).collect();
    let mut sources = BTreeMap::new();
    for path in crate::sources(&root().join("src")) {
        let file = path.strip_prefix(root()).expect("a source").to_string_lossy().into_owned();
        let mut text = planted.remove(&file).map_or_else(|| fs::read_to_string(&path), Ok)?;
        // Without the other tests, most of the library is dead code, which needs no compilation.
        if !tests.iter().any(|test| text.contains(&format!("fn {test}("))) {
            text = text.replace("#[tokio::test]", "#[test]").replace("#[test]", "#[cfg(false)]");
        }
        if file == "src/lib.rs" {
            text = format!("#![allow(warnings)] {text}mod sabotage;\n");
        }
        sources.insert(file, text);
    }
    let driver = fs::read_to_string(root().join("tests/sabotage/driver.rs"))?;
    sources.insert("src/sabotage.rs".to_owned(), driver);
    Ok(sources)
}

/// Returns the first line of the message with which the program has failed.
fn reason(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let panic = stderr.lines().skip_while(|line| !line.contains(" panicked at ")).nth(1);
    // A program that is killed from outside gives no reason, and has found nothing.
    let why = panic.or_else(|| stderr.trim().lines().next());
    why.unwrap_or_else(|| panic!("the program has failed with {}", output.status)).to_owned()
}
