//! Tests of compatibility: the stores of all earlier releases, the programs written against the
//! previous release, and rolling upgrades from it.

mod documented_paths;
mod every_service;
mod formats;
mod hash_switch;
pub(crate) mod programs;
mod stores;
mod upgrade;
mod way_back;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        formats::tests(),
        hash_switch::tests(),
        programs::tests(),
        stores::tests(),
        upgrade::tests(),
        way_back::tests(),
    ];
    parts.into_iter().flatten().collect()
}
