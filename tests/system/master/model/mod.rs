//! Compares the master's output with that of a model, for random scripts and suspended servers.
//!
//! `cluster` is the model, and `generate` creates the scripts. A test that fails first removes as
//! many commands from its script as it can. `causality` checks the page that `--replay` writes for
//! such a script.

mod causality;
mod cluster;
mod command;
mod generate;
mod outcomes;

use std::fs;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use fastrand::Rng;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::suspended::processes;
use crate::support::master::Master;
use crate::support::need::{self, Need};
use crate::support::processes::Process;
use crate::support::{TIMEOUT, data, scale};
use command::{Command, Script};

/// The durations of a suspension, in milliseconds. The longest outlasts an election timeout.
const SUSPENSIONS: [u64; 7] = [5, 20, 20, 50, 50, 150, 450];

/// The time between two suspensions.
const SUSPENSION_INTERVAL: Duration = Duration::from_millis(40);

/// The time after which shrinking starts no further run.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn tests() -> Vec<Trial> {
    let test = |number: u64| {
        let name = format!("master::model::script_{number:04}");
        let seed = scale::seed().wrapping_add(number);
        let tracks_disks = number % 3 == 2;
        let needs: &[Need] = if tracks_disks { &[Need::SeccompListener] } else { &[] };
        need::test(&name, needs, move || check(generate::script(seed, tracks_disks), seed))
    };
    let replays = (0..scale::count(4, 8)).map(|number| {
        let seed = scale::seed().wrapping_add(number);
        Trial::test(format!("master::model::replayed_{number:04}"), move || replay(seed))
    });
    (0..scale::modeled_scripts()).map(test).chain(replays).chain(outcomes::tests()).collect()
}

/// Fails if the page estimates arrivals, or lets a node act in the step in which the cause is sent.
fn replay(seed: u64) -> Result<(), Failed> {
    let mut script = generate::script(seed, false);
    // The check requires a decision, which a random script may lack.
    let opening = [Command::Send { client: 0, text: "first".to_owned() }, Command::AllClear];
    script.commands.splice(..0, opening);
    let folder = data()?;
    let page = folder.path().join("run.html");
    let master = Master::start_with(folder.path(), &["--replay", &page.to_string_lossy()])?;
    master.finish(script.to_string().as_bytes(), 5 * TIMEOUT)?.cleanly()?;
    causality::check(&fs::read_to_string(page)?)
        .map_err(|why| format!("{why}\nThe script:\n{script}").into())
}

fn check(mut script: Script, seed: u64) -> Result<(), Failed> {
    assert!(cluster::predict(&script).is_some(), "the model rejects this script:\n{script}");
    let Some(mut difference) = find_difference(&script, seed) else { return Ok(()) };
    let deadline = Instant::now() + SHRINK_TIMEOUT;
    for index in (0..script.commands.len()).rev().take_while(|_| Instant::now() < deadline) {
        let mut shorter = script.clone();
        shorter.commands.remove(index);
        if let Some(found) = find_difference(&shorter, seed) {
            (script, difference) = (shorter, found);
        }
    }
    Err(format!("{difference}\nThe script:\n{script}").into())
}

/// Describes how a run differs from the model, if the model predicts the script's output.
fn find_difference(script: &Script, seed: u64) -> Option<String> {
    let expected = cluster::predict(script)?;
    match run(script, seed) {
        Ok(output) if output == expected => None,
        Ok(output) => Some(format!("The model prints:\n{expected}\nThe master prints:\n{output}")),
        Err(failed) => Some(failed.message().unwrap_or("the run failed").to_owned()),
    }
}

fn run(script: &Script, seed: u64) -> Result<String, Failed> {
    let data = data()?;
    let master = Master::start(data.path())?;
    let process = master.process()?;
    let (running, ended) = mpsc::channel();
    let finished = std::thread::scope(|scope| {
        scope.spawn(move || suspend_servers(process, seed, &ended));
        let finished = master.finish(script.to_string().as_bytes(), 5 * TIMEOUT);
        drop(running);
        finished
    });
    Ok(String::from_utf8(finished?.cleanly()?.output)?)
}

/// Suspends one random server after the other, until the sender of `ended` is dropped.
fn suspend_servers(master: Process, seed: u64, ended: &Receiver<()>) {
    let mut rng = Rng::with_seed(seed);
    while ended.recv_timeout(SUSPENSION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // The master suspends clients itself, so this must not resume one.
        let Some(server) = rng.choice(processes(master, "--scripted")) else { continue };
        server.signal(Signal::STOP);
        std::thread::sleep(Duration::from_millis(SUSPENSIONS[rng.usize(..SUSPENSIONS.len())]));
        server.signal(Signal::CONT);
    }
}
