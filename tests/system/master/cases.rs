//! Runs every scenario in `tests/cases`, `tests/guarantees` and `tests/experiments` as a grader
//! would: it feeds the input and compares the output byte by byte. `make cases` holds them to the
//! grader's time limit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use crate::support::master::Master;
use crate::support::need::{self, Need};
use crate::support::{data, entries, master, scale};

/// The minimum number of cases. A smaller number means that the folder was not found.
const CASES_MIN: usize = 45;

/// Returns one test for each case, and one that counts the cases.
pub(crate) fn tests() -> Vec<Trial> {
    let cases = [scripts("tests/cases"), scripts("tests/guarantees")].concat();
    let experiments = scripts("tests/experiments");
    let (count, has_experiments) = (cases.len(), !experiments.is_empty());
    let counted = Trial::test("master::cases::are_there", move || {
        assert!(count >= CASES_MIN, "only {count} cases");
        assert!(has_experiments);
        Ok(())
    });
    let name =
        |path: &Path| format!("master::cases::{}", path.file_stem().unwrap_or_default().display());
    let cases = cases.into_iter().map(|path| Trial::test(name(&path), move || check(&path)));
    let experiments = experiments.into_iter().map(|path| {
        need::test(&name(&path), &[Need::SeccompListener], move || check_experiment(&path))
    });
    std::iter::once(counted).chain(cases).chain(experiments).collect()
}

fn scripts(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut found = entries(&folder).unwrap_or_default();
    found.retain(|path| path.extension().is_some_and(|e| e == "test"));
    found.sort();
    found
}

/// Returns a timeout that only a hanging case reaches, even on a busy machine.
fn timeout() -> Duration {
    Duration::from_secs(if scale::is_optimized() { 60 } else { 300 })
}

fn check(path: &Path) -> Result<(), Failed> {
    let input = std::fs::read(path)?;
    let wanted = std::fs::read(path.with_extension("sol"))?;
    // The last line of a script may lack its line end, so this test always removes it.
    let input = input.strip_suffix(b"\n").unwrap_or(&input);
    let answer = master::script(input, timeout())?.output;
    if answer == wanted { Ok(()) } else { Err(difference(&wanted, &answer).into()) }
}

/// Runs an experiment in both commit modes.
fn check_experiment(path: &Path) -> Result<(), Failed> {
    let (input, wanted) = (std::fs::read(path)?, std::fs::read(path.with_extension("sol"))?);
    for mode in ["sled", "tail"] {
        let data = data()?;
        let master = Master::start_with(data.path(), &["--commit", mode])?;
        let answer = master.finish(&input, timeout())?.cleanly()?.output;
        if answer != wanted {
            return Err(format!("in {mode} mode, {}", difference(&wanted, &answer)).into());
        }
    }
    Ok(())
}

/// Describes the first line that differs.
fn difference(wanted: &[u8], answer: &[u8]) -> String {
    let lines = |text: &[u8]| -> Vec<String> {
        text.split_inclusive(|&b| b == b'\n').map(|l| l.escape_ascii().to_string()).collect()
    };
    let (wanted, answer) = (lines(wanted), lines(answer));
    let at = wanted.iter().zip(&answer).take_while(|(w, a)| w == a).count();
    let nothing = "nothing more".to_owned();
    let line = |lines: &[String]| lines.get(at).unwrap_or(&nothing).chars().take(200).collect();
    let (want, got): (String, String) = (line(&wanted), line(&answer));
    let (want_lines, got_lines) = (wanted.len(), answer.len());
    format!("line {}: wanted {want}, got {got} ({want_lines} lines, got {got_lines})", at + 1)
}
