//! Tests of reconfiguration, and of members that start on an empty, lost or damaged store.

mod cluster_id;
mod commands;
mod given_id;
mod init;
mod joins;
mod long_lived_clients;
mod lost_disks;
mod majorities;
mod procedures;
mod replace;
mod replace_lost;
mod under_load;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        cluster_id::tests(),
        commands::tests(),
        given_id::tests(),
        init::tests(),
        joins::tests(),
        long_lived_clients::tests(),
        lost_disks::tests(),
        majorities::tests(),
        procedures::tests(),
        replace::tests(),
        replace_lost::tests(),
        under_load::tests(),
    ];
    parts.into_iter().flatten().collect()
}
