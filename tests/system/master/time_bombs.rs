//! Tests that a late message changes neither when a time bomb goes off nor what survives it.
//!
//! The leader skips slot 0, and dies after it has sent one Accept for slot 1. If that Accept is
//! never sent or is overlooked, the client's retry ends up in slot 0.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use super::suspended::{processes, read_output};
use crate::support::master::Master;
use crate::support::processes::{Process, survivors};
use crate::support::{TIMEOUT, data};

/// The time for which a process is delayed. It outlasts an election timeout and an election.
const DELAY: Duration = Duration::from_millis(1500);

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("master::time_bombs::all_clear_waits_for_a_slow_client", slow_client),
        Trial::test("master::time_bombs::election_waits_for_a_slow_server", slow_server),
    ]
}

/// A cluster of five servers whose leader, server 1, is about to send its last Accept to server 0.
struct ArmedCluster {
    master: Master,
    /// The client, which holds a message but cannot open a connection.
    client: Pid,
    /// The client's original limit of open files.
    file_limit: Rlimit,
}

impl ArmedCluster {
    fn start(data: &Path) -> Result<ArmedCluster, Failed> {
        let mut master = Master::start(data)?;
        master.say("start 5 1")?;
        read_output(&mut master)?;
        let client = find(&master, "--driven")?;
        let client = Pid::from_raw(client.pid.try_into()?).ok_or("invalid process ID")?;
        let maximum = rustix::process::getrlimit(Resource::Nofile).maximum;
        let no_files = Rlimit { current: Some(0), maximum };
        let file_limit = prlimit(Some(client), Resource::Nofile, no_files)?;
        // The restarts close the client's connections, and the last one makes server 1 the leader.
        for server in (0..5).rev() {
            master.say(&format!("crashServer {server}\nrestartServer {server}"))?;
        }
        master.say("skipSlots 1\ntimeBombLeader 1\nsendMessage 0 hello")?;
        read_output(&mut master)?;
        Ok(ArmedCluster { master, client, file_limit })
    }

    fn let_client_connect(&self) -> Result<(), Failed> {
        prlimit(Some(self.client), Resource::Nofile, self.file_limit)?;
        Ok(())
    }

    fn check_message_is_in_slot_1(self) -> Result<(), Failed> {
        let output = self.master.finish(b"printChatLog 0\n", TIMEOUT)?.cleanly()?.output;
        assert_eq!(String::from_utf8(output)?, "1 0: hello\n");
        Ok(())
    }
}

/// Returns the master's child that has this argument.
fn find(master: &Master, argument: &str) -> Result<Process, Failed> {
    let found = processes(master.process()?, argument).pop();
    found.ok_or_else(|| format!("no process has the argument {argument}").into())
}

/// Fails if `allClear` fills the skipped slot before the leader has received the message.
fn slow_client() -> Result<(), Failed> {
    let data = data()?;
    let mut cluster = ArmedCluster::start(data.path())?;
    cluster.master.say("allClear")?;
    sleep(DELAY);
    cluster.let_client_connect()?;
    cluster.check_message_is_in_slot_1()
}

/// Fails if the next leader campaigns before a server has read the last Accept.
fn slow_server() -> Result<(), Failed> {
    let data = data()?;
    let mut cluster = ArmedCluster::start(data.path())?;
    let leader = find(&cluster.master, "--id=1")?;
    let voter = find(&cluster.master, "--id=0")?;
    voter.signal(Signal::STOP);
    // The successor sends pre-votes while the leader is silent. Its connection to the voter thus
    // becomes readable before the leader's, and the voter reads it first.
    leader.signal(Signal::STOP);
    sleep(DELAY);
    leader.signal(Signal::CONT);
    cluster.let_client_connect()?;
    assert_eq!(survivors(&[leader], TIMEOUT), []);
    cluster.master.say("allClear")?;
    sleep(DELAY);
    voter.signal(Signal::CONT);
    cluster.check_message_is_in_slot_1()
}
