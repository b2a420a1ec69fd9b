//! Tests of the master program, which runs scripts of commands on a chat cluster.

mod cases;
mod commit;
mod experiments;
mod failures;
mod grade;
mod input;
mod model;
mod outcomes;
mod partitions;
mod process;
mod replay;
mod suspended;
mod time_bombs;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        cases::tests(),
        commit::tests(),
        experiments::tests(),
        failures::tests(),
        grade::tests(),
        input::tests(),
        model::tests(),
        outcomes::tests(),
        partitions::tests(),
        process::tests(),
        replay::tests(),
        suspended::tests(),
        time_bombs::tests(),
    ];
    parts.into_iter().flatten().collect()
}
