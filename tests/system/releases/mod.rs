//! Tests of compatibility with earlier releases: their stores, the programs written against them,
//! and rolling upgrades.

pub(crate) mod programs;
mod stores;
mod upgrade;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [programs::tests(), stores::tests(), upgrade::tests()];
    parts.into_iter().flatten().collect()
}
