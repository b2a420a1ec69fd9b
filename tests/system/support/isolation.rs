//! Runs each test in a process of its own, which has its own home folder.
//!
//! All that a test starts inherits these surroundings, so no test can forget them. The process is
//! this binary in the role `test`. It ends with the runner, however the runner ends.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use indelible::tools::local::tied;
use libtest_mimic::{Arguments, ColorSetting, Completion, Failed, Measurement, Trial};

use super::home::Home;
use super::{Run, command, durations, need, scale};

/// Returns a test of the same name and kind that runs `test` in a new process.
pub(crate) fn isolate(test: &Trial) -> Trial {
    let name = test.name().to_owned();
    if test.is_bench() {
        return Trial::bench(test.name(), move |is_test| {
            let report = run_process(name, if is_test { "--test" } else { "--bench" })?;
            Ok(measurement(&report))
        });
    }
    Trial::ignorable_test(test.name(), move || match need::skip(&name)? {
        Some(reason) => Ok(Completion::ignored_with(reason)),
        None => run_process(name, "--test").map(|_| Completion::Completed),
    })
}

/// Runs the process of a test, and returns the report of its test harness.
fn run_process(name: String, mode: &str) -> Result<String, Failed> {
    let home = Home::new()?;
    let report = home.path().join("report");
    let mut process = Command::new(std::env::current_exe()?);
    process.args(["--role", "test", &name, mode]).arg(&report).arg(std::process::id().to_string());
    // A soak draws its seed once, in the runner.
    process.env("INDELIBLE_SEED", scale::seed().to_string());
    home.give_to(&mut process).stdin(Stdio::null());
    let status = durations::record(name, || process.status())?;
    let report = fs::read_to_string(report).unwrap_or_default();
    if status.success() {
        return Ok(report);
    }
    Err(failure(&report)
        .map_or_else(|| format!("its process ended with {status}").into(), Failed::from))
}

/// Returns the message of the failed test in a report.
fn failure(report: &str) -> Option<&str> {
    let (_, rest) = report.split_once(" ----\n")?;
    Some(rest.rsplit_once("\nfailures:\n")?.0.trim_end())
}

/// Parses the line `test NAME ... bench: 1,234 ns/iter (+/- 0)` of a report.
fn measurement(report: &str) -> Option<Measurement> {
    let (number, _) = report.split_once(" bench:")?.1.split_once("ns/iter")?;
    Some(Measurement { avg: number.trim().replace(',', "").parse().ok()?, variance: 0 })
}

/// The role `test`: runs one test on the main thread, and writes the report to a file.
pub(crate) fn test_role(words: &[String]) -> ExitCode {
    let [name, mode, report, runner] = words else { return ExitCode::FAILURE };
    tied::die_with(runner.parse().expect("a process id")).expect("a signal at the runner's end");
    let mut tests = crate::tests();
    tests.retain(|test| test.name() == name);
    assert_eq!(tests.len(), 1, "the number of tests that are called {name}");
    let arguments = Arguments {
        bench: mode == "--bench",
        test_threads: Some(1),
        logfile: Some(report.clone()),
        color: Some(ColorSetting::Never),
        ..Arguments::default()
    };
    libtest_mimic::run(&arguments, tests).exit_code()
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    vec![Trial::test("support::isolation::a_process_has_a_home_of_its_own", own_home)]
}

/// Fails if a process that a test starts inherits the user's home, or a path into it.
fn own_home() -> Result<(), Failed> {
    let script = "echo \"$HOME\"; echo \"$HISTFILE$XDG_CONFIG_HOME\"";
    let printed = command("sh", "-c").arg(script).run()?.success()?;
    let (home, other_paths) = printed.split_once('\n').ok_or("two lines")?;
    assert!(Path::new(home).starts_with(env!("CARGO_TARGET_TMPDIR")), "{home}");
    assert_eq!(other_paths, "\n");
    Ok(())
}
