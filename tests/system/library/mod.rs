//! Tests of the library as an application uses it: a state machine of its own, and
//! `examples/kv.rs`.

mod admin_commands;
pub(crate) mod kv;
mod manual;
pub(crate) mod state_machines;
pub(crate) mod versions;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        admin_commands::tests(),
        kv::tests(),
        manual::tests(),
        state_machines::tests(),
        versions::tests(),
    ];
    parts.into_iter().flatten().collect()
}
