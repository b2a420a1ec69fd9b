//! Tests of the demonstration by views on the loopback, with one test for each step.
//!
//! The demonstration checks its own results, and a failed test shows its output. These bugs make
//! the steps fail:
//!
//! - normal: a log file omits the last line of a page, or acceptances are not recorded;
//! - primary-dies, in-a-row, at-once: the succession goes against the ring (`ring_distance`);
//! - skipped-slot: a hole is filled in the first view, or phase 1 adopts no value;
//! - loss: a leader never resends a run;
//! - recovery: acceptances are not recorded, or a restarted node starts its log file anew.

use indelible::internals::apps::demo;
use indelible::internals::apps::demo::views::{Loopback, Options, Step, play};
use libtest_mimic::{Failed, Trial};

use crate::support::{PROGRAM, Run, data, entries, exit, indelible, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    let step = |step: Step| {
        let name = step.name().replace('-', "_");
        test(&format!("consensus::views::{name}"), move || played(step, 2))
    };
    let about = [
        test("consensus::views::with_f_of_1", || played(Step::InARow, 1)),
        Trial::test("consensus::views::help_names_the_steps", help),
        Trial::test("consensus::views::a_step_that_is_none_is_refused", refused),
    ];
    Step::ALL.into_iter().map(step).chain(about).collect()
}

/// Runs a step of the demonstration with 2f+1 replicas.
async fn played(step: Step, f: u16) -> Result<(), Failed> {
    let data = data()?;
    let common = demo::Options {
        data: data.path().to_owned(),
        keep: false,
        program: (*PROGRAM).into(),
        commit: Default::default(),
    };
    let options = Options { common, f, seed: scale::seed() };
    let (steps, mut ground, mut out) = ([step], Loopback, Vec::new());
    let ended = play(&options, &steps, &mut ground, &mut out).await;
    let printed = String::from_utf8(out)?;
    ended.map_err(|error| format!("{error}; it was told:\n{printed}"))?;
    assert!(printed.contains(step.sentence()) && printed.contains("\nChecked: "), "{printed}");
    assert!(entries(data.path())?.is_empty(), "its folders are gone");
    Ok(())
}

fn help() -> Result<(), Failed> {
    let help = indelible("demo views --help").run()?.out;
    for step in Step::ALL {
        assert!(help.contains(&format!("\n  {} ", step.name())), "{} in {help}", step.name());
    }
    Ok(())
}

fn refused() -> Result<(), Failed> {
    let expected = "unknown step `half`; the steps are normal, ";
    indelible("demo views --step half").run()?.fails(exit::USAGE, expected).map(drop)
}
