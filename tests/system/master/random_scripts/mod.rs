//! Tests of the master with random scripts, and the properties that its output must have.
//!
//! A fixed case has one exact output. A random script has several possible outputs, because servers
//! die while messages are under way. But in any case all clients must print the same log. The log
//! must have no gaps, must hold each message once, and must keep the messages of each client in
//! order. `generate` creates a script together with its permitted results, and `check` compares the
//! output with them. `causality` checks the page that `--replay` writes of such a script.

mod causality;
mod check;
mod generate;

use std::fs;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use crate::support::master::{self, Master};
use crate::support::{data, scale};
use generate::Script;

/// The time after which a script counts as hanging. The duration of a script is not graded.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns one test for each seed, and the tests that check the generator and the checker.
pub(crate) fn tests() -> Vec<Trial> {
    let first = scale::seed();
    let seeds = (0..scale::scripts()).map(|i| first.wrapping_add(i));
    let runs = seeds.enumerate().map(|(i, seed)| {
        Trial::test(format!("master::random_scripts::random_{i:03}"), move || play(seed))
    });
    let replays = (0..scale::count(4, 16)).map(|i| {
        let name = format!("master::random_scripts::replayed_{i:03}");
        Trial::test(name, move || replay(first.wrapping_add(i)))
    });
    generate::tests().into_iter().chain(check::tests()).chain(runs).chain(replays).collect()
}

/// Fails if the page estimates arrivals, or lets a node act in the step in which the cause is sent.
fn replay(seed: u64) -> Result<(), Failed> {
    let folder = data()?;
    let page = folder.path().join("run.html");
    let master = Master::start_with(folder.path(), &["--replay", &page.to_string_lossy()])?;
    master.finish(&Script::draw(seed).text(), TIMEOUT)?.cleanly()?;
    causality::check(&fs::read_to_string(page)?)
        .map_err(|why| format!("INDELIBLE_SEED={seed} shows this as replayed_000: {why}").into())
}

fn play(seed: u64) -> Result<(), Failed> {
    let script = Script::draw(seed);
    let text = script.text();
    let outcome = master::script(&text, TIMEOUT).and_then(|finished| {
        check::check(&script, &finished.output).map_err(|why| {
            let answer = String::from_utf8_lossy(&finished.output).into_owned();
            format!("{why}\nIt answered:\n{answer}").into()
        })
    });
    outcome.map_err(|failed| {
        let why = failed.message().unwrap_or("no reason given");
        let script = String::from_utf8_lossy(&text);
        format!("INDELIBLE_SEED={seed} shows this script as random_000: {why}\nScript:\n{script}")
            .into()
    })
}
