//! Tests of the command line: errors, environment variables, the commands that messages and the
//! manual print, and `indelible local`.

mod advice;
mod bad_input;
mod bench;
mod confirmation;
pub(crate) mod demo_power;
mod demonstrations;
mod demos;
mod diagnosis;
mod environment;
mod extremes;
mod first_steps;
mod inspect;
mod local_cluster;
pub(crate) mod local_command;
mod piped_file;
mod readme;
mod slips;
mod startup;
mod terminal;
mod twins;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        advice::tests(),
        bad_input::tests(),
        bench::tests(),
        confirmation::tests(),
        demo_power::tests(),
        demonstrations::tests(),
        demos::tests(),
        diagnosis::tests(),
        environment::tests(),
        extremes::tests(),
        first_steps::tests(),
        inspect::tests(),
        local_cluster::tests(),
        local_command::tests(),
        piped_file::tests(),
        readme::tests(),
        slips::tests(),
        startup::tests(),
        twins::tests(),
    ];
    parts.into_iter().flatten().collect()
}
