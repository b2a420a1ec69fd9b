//! A few simulator seeds for the quick tier. The full tier runs thousands with `make seeds`.

use libtest_mimic::{Failed, Trial};

use crate::support::{Run, indelible};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("consensus::seeds::simulated_clusters_pass", || simulate("", 8)),
        Trial::test("consensus::seeds::simulated_logs_pass", || simulate("--wal", 40)),
    ]
}

/// Fails if a seed violates an invariant, such as "persist before send".
fn simulate(flags: &str, seeds: u32) -> Result<(), Failed> {
    let output = indelible(&format!("sim {flags} --count {seeds}")).run()?;
    output.prints(0, &format!("{seeds} runs ")).map(drop)
}
