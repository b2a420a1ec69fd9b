//! Tests of the built-in services: chat, locks, polls, and all three on one cluster.

mod all;
mod chat;
pub(crate) mod lock_command;
mod lock_job;
mod lock_json;
mod lock_rules;
pub(crate) mod lock_stops;
mod locks;
mod poll_supervisor;
mod polls;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        all::tests(),
        chat::tests(),
        lock_command::tests(),
        lock_job::tests(),
        lock_json::tests(),
        lock_rules::tests(),
        lock_stops::tests(),
        locks::tests(),
        poll_supervisor::tests(),
        polls::tests(),
    ];
    parts.into_iter().flatten().collect()
}
