//! Tests of the web gateway and its pages, over WebSockets and in a browser.

mod engines;
pub(crate) mod gateway;
mod live;
pub(crate) mod pages;
mod replay;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts =
        [engines::tests(), gateway::tests(), live::tests(), pages::tests(), replay::tests()];
    parts.into_iter().flatten().collect()
}
