//! Tests of the report and the exit status of `make test`. Scripts stand in for cargo and for the
//! simulator, and print the output of runners from `tests/fixtures/runners`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use libtest_mimic::{Failed, Trial};

use crate::support::need::{self, Need};
use crate::support::{Output, Run, command, data};

pub(super) fn tests() -> Vec<Trial> {
    let make = &[Need::Program("make")];
    vec![
        need::test("operations::make_test::passing_run_prints_its_totals", make, good),
        need::test("operations::make_test::the_quick_tier_needs_no_release_build", make, quick),
        need::test("operations::make_test::the_core_tier_complements_the_quick_tier", make, core),
        need::test("operations::make_test::each_failure_prints_a_rerun_command", make, failures),
        need::test("operations::make_test::a_failure_without_a_summary_counts", make, no_summary),
    ]
}

/// The exit status of make after a failure.
const FAILED: i32 = 2;

/// The shell commands that stand in for the parts of `make test`.
struct Parts {
    release: &'static str,
    build: &'static str,
    unit: &'static str,
    integration: &'static str,
    doc: &'static str,
    seeds: &'static str,
}

const GOOD: Parts = Parts {
    release: "true",
    build: "true",
    unit: "true",
    integration: "true",
    doc: "cat runners/doc.txt",
    seeds: "echo '1000 runs in 9.5 s (105/s)'",
};

fn make_test(parts: &Parts) -> Result<Output, Failed> {
    make_tier(parts, "COUNTS=full")
}

fn make_tier(parts: &Parts, counts: &str) -> Result<Output, Failed> {
    let Parts { release, build, unit, integration, doc, seeds } = parts;
    let (project, folder) = (Path::new(env!("CARGO_MANIFEST_DIR")), data()?);
    let root = folder.path();
    for name in ["Makefile", "Cargo.toml", "tests"] {
        symlink(project.join(name), root.join(name))?;
    }
    symlink(project.join("tests/fixtures/runners"), root.join("runners"))?;
    let cargo = format!(
        "case \"$*\" in *--release*) {release};; *--no-run*) {build};; *--lib*) {unit};; \
         *--examples*) {integration};; *--doc*) {doc};; esac"
    );
    fs::create_dir_all(root.join("target/release"))?;
    for (name, script) in [("cargo", cargo.as_str()), ("target/release/indelible", seeds)] {
        fs::write(root.join(name), format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o755))?;
    }
    let mut make = command("make", &format!("--no-print-directory test CARGO=./cargo {counts}"));
    for variable in ["MAKEFLAGS", "COUNTS", "CARGO_TARGET_DIR", "CARGO_BUILD_TARGET_DIR"] {
        make.env_remove(variable);
    }
    make.current_dir(root).run()
}

/// Checks that the output has these texts in this order, and ends with the line of the sums.
fn check(out: &str, texts: &[&str], sums: &str) {
    let mut rest = out;
    for text in texts {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("no {text:?} in:\n{out}")).1;
    }
    // `.ci/run` adds up all such lines.
    let is_sum = |line: &&str| !line.starts_with(' ') && line.contains(" passed, ");
    assert_eq!(out.lines().filter(is_sum).count(), 1, "{out}");
    assert_eq!(out.lines().last(), Some(sums), "{out}");
}

/// Fails if a passed test gets a line, if a long run shows no progress, or if the tests that the
/// Makefile filters out do not count as skipped.
fn good() -> Result<(), Failed> {
    let unit = "echo 'running 200 tests'; seq -f 'test number_%g ... ok' 200
        echo 'test result: ok. 200 passed; 0 failed; 0 ignored; 0 measured; 9 filtered out'";
    let out = make_test(&Parts { unit, ..GOOD })?.success()?;
    let progress = ["  20 of 200\n  40 of 200\n", "1000 runs", "9 with #[ignore]"];
    check(&out, &progress, "212 passed, 0 failed, 9 skipped");
    assert!(!out.contains("number_") && !out.contains("FAILED"), "{out}");
    Ok(())
}

/// Fails if the quick tier builds or runs the release binary, or does not say how to run the rest.
fn quick() -> Result<(), Failed> {
    let unit = "echo 'test result: ok. 8 passed; 0 failed; 9 ignored; 0 measured; 0 filtered out'";
    let parts = Parts { release: "exit 1", seeds: "exit 1", unit, ..GOOD };
    let out = make_tier(&parts, "")?.success()?;
    let end = "\n20 passed, 0 failed, 9 skipped\n\
               This was the quick tier. To run all tests: make test COUNTS=full\n";
    assert!(out.ends_with(end), "{out}");
    make_tier(&Parts { integration: "exit 101", ..parts }, "")?.fails(FAILED, "").map(drop)
}

/// Fails if the core tier repeats the quick tier's unit or documentation tests, compiles the unit
/// tests again with optimization, or omits the seeds.
fn core() -> Result<(), Failed> {
    let unit = "case \"$*\" in *opt-level*) exit 1;; *' --ignored '*) ;; *) exit 1;; esac
        echo 'test result: ok. 8 passed; 0 failed; 0 ignored; 0 measured; 9 filtered out'";
    let out = make_tier(&Parts { unit, doc: "exit 1", ..GOOD }, "COUNTS=core")?.success()?;
    assert!(
        out.contains("1000 runs") && out.contains("\n8 passed, 0 failed, 9 skipped\n"),
        "{out}"
    );
    Ok(())
}

/// Fails if a failure stops the later parts, or if the summaries within nextest's messages count.
fn failures() -> Result<(), Failed> {
    let expected = [
        "FAILED: tests::fails\n",
        "    3 passed, 0 failed is wrong\n",
        "make test-again ARGS='--lib -- --exact tests::fails --include-ignored' COUNTS=full\n",
        "FAILED: membership::given_id::an_emptied_founder\n    not within 60s: the node ends\n",
        "ARGS='--test system -- --exact membership::given_id::an_emptied_founder'",
        "skipped tests:\n   1 needs the previous release",
        "\n   1 with #[ignore]\n",
    ];
    for (unit, failed) in
        [("cat runners/libtest.txt; exit 101", 2), ("cat runners/nextest.txt; exit 100", 3)]
    {
        let parts = Parts { unit, integration: "cat runners/system.txt; exit 101", ..GOOD };
        let out = make_test(&parts)?.fails(FAILED, "")?.out;
        check(&out, &expected, &format!("14 passed, {failed} failed, 2 skipped"));
        assert_eq!(out.matches("to repeat it").count(), failed, "{out}");
    }
    Ok(())
}

/// Fails if an error of the compiler, a killed cargo or a failed seed leaves the status at 0, or if
/// the failed tests of one runner hide the death of another.
fn no_summary() -> Result<(), Failed> {
    for (parts, message, repeat) in [
        (Parts { unit: "echo 'no runner'; exit 101", ..GOOD }, "no runner", "make unit-tests"),
        (Parts { integration: "kill -9 $$", ..GOOD }, "FAILED", "make integration-tests"),
        (Parts { seeds: "echo 'seed 7 fails'; exit 65", ..GOOD }, "seed 7 fails", "make seeds"),
    ] {
        let out = make_test(&parts)?.fails(FAILED, "")?.out;
        check(&out, &[message, "to repeat it: ", repeat], "12 passed, 1 failed, 0 skipped");
    }
    let build = "echo 'error[E0425]'; exit 101";
    let out = make_test(&Parts { build, ..GOOD })?.fails(FAILED, "")?.out;
    check(&out, &["E0425", "to repeat it: make test-build"], "0 passed, 1 failed, 0 skipped");
    let integration = "cat runners/aborted.txt runners/system.txt; exit 101";
    let out = make_test(&Parts { integration, ..GOOD })?.fails(FAILED, "")?.out;
    let expected = ["overflowed its stack", "SIGABRT", "ARGS='--test golden'", "not within 60s"];
    check(&out, &expected, "13 passed, 2 failed, 1 skipped");
    Ok(())
}
