//! Runs every scenario in `tests/cases` as a grader would: it feeds the input and compares the
//! output byte by byte. `make cases` holds them to the time limit of a grader.

use std::path::{Path, PathBuf};
use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use crate::support::{entries, master, scale};

/// The minimum number of cases. A smaller number means that the folder was not found.
const CASES_MIN: usize = 45;

/// Returns one test for each case, and one that counts the cases.
pub(crate) fn tests() -> Vec<Trial> {
    let cases = cases();
    let count = cases.len();
    let counted = Trial::test("master::cases::are_there", move || {
        assert!(count >= CASES_MIN, "only {count} cases");
        Ok(())
    });
    let each = cases.into_iter().map(|path| {
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Trial::test(format!("master::cases::{name}"), move || check(&path))
    });
    std::iter::once(counted).chain(each).collect()
}

fn cases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cases");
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
