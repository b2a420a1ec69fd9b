//! Tests of compatibility with earlier releases: their stores, the programs written against them,
//! and rolling upgrades.

mod callers_of_0_3;
mod cut_history;
mod every_service;
mod formats;
pub(crate) mod programs;
mod stores;
mod upgrade;
mod way_back;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        callers_of_0_3::tests(),
        cut_history::tests(),
        formats::tests(),
        programs::tests(),
        stores::tests(),
        upgrade::tests(),
        way_back::tests(),
    ];
    parts.into_iter().flatten().collect()
}
