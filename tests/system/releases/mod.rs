//! Tests of compatibility with earlier releases: their stores, the programs written against them,
//! and rolling upgrades.

mod cut_history;
mod formats;
pub(crate) mod programs;
mod stores;
mod upgrade;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        cut_history::tests(),
        formats::tests(),
        programs::tests(),
        stores::tests(),
        upgrade::tests(),
    ];
    parts.into_iter().flatten().collect()
}
