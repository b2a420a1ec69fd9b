//! Tests of what a package has beside the program: completions, manual pages, and the unit file.

use std::fs;
use std::process::{Command, Stdio};

use libtest_mimic::{Failed, Trial};

use crate::need::{self, Need};
use crate::support::{PROGRAM, Run, data, entries, indelible};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("packaging::bash_reads_its_completions", completions),
        Trial::test("packaging::the_summary_fits_into_a_line", summary),
        need::test("packaging::man_reads_the_manual_pages", &[Need::Program("man")], manual),
        need::test("packaging::systemd_reads_the_unit", &[Need::Program("systemd-analyze")], unit),
    ]
}

/// Runs a command that must succeed and log nothing. Returns its output.
fn quiet(command: &mut Command) -> Result<String, Failed> {
    let output = command.stdin(Stdio::null()).run()?;
    assert!(output.err.is_empty(), "{output:?}");
    output.success()
}

/// Fails if a shell is missing, or if the script has no flag of a node.
fn completions() -> Result<(), Failed> {
    let folder = data()?;
    for shell in ["bash", "zsh", "fish"] {
        let script = quiet(indelible("completions").arg(shell))?;
        assert!(script.contains("snapshot-every"), "{shell}: {script}");
        fs::write(folder.path().join(shell), script)?;
    }
    quiet(Command::new("bash").arg("-n").arg(folder.path().join("bash"))).map(drop)
}

/// Fails if a package would begin its description with the end of the summary.
fn summary() -> Result<(), Failed> {
    let summary = env!("CARGO_PKG_DESCRIPTION");
    if summary.len() < 80 { Ok(()) } else { Err(format!("too long: {summary}").into()) }
}

/// Fails if a page has a line that `man` takes for a command, or if a command has no page.
fn manual() -> Result<(), Failed> {
    let folder = data()?;
    quiet(indelible("man").arg(folder.path()))?;
    let pages = entries(folder.path())?;
    assert!(pages.len() > 20, "{pages:?}");
    for page in ["indelible.1", "indelible-node.1", "indelible-lock-ls.1"] {
        let mut man = Command::new("man");
        man.args(["--warnings", "-E", "UTF-8", "-l"]).arg(folder.path().join(page));
        let text = quiet(man.env("MANWIDTH", "100").env_remove("MAN_KEEP_FORMATTING"))?;
        assert!(text.contains("SYNOPSIS") && text.contains("--log"), "{page}: {text}");
    }
    Ok(())
}

/// Fails if systemd does not know a setting of the unit.
fn unit() -> Result<(), Failed> {
    let folder = data()?;
    let unit = include_str!("../../packaging/indelible@.service");
    // The program of the unit is not installed here.
    let file = folder.path().join("indelible@0.service");
    fs::write(&file, unit.replace("/usr/bin/indelible", PROGRAM))?;
    quiet(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(file)).map(drop)
}
