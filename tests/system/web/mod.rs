//! Tests of the web gateway and its pages, over WebSockets and in a browser.

pub(crate) mod gateway;
mod live;
pub(crate) mod pages;
mod replay;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [gateway::tests(), live::tests(), pages::tests(), replay::tests()];
    parts.into_iter().flatten().collect()
}
