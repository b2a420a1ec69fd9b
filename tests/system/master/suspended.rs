//! Tests that a slow process does not change the master's output. SIGSTOP stands in for the load.
//!
//! Each test suspends one kind of process at every line of a script. The tests fail if a timeout
//! starts an election, moves a time bomb, or ends one of the master's waits.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::master::Master;
use crate::support::need::{self, Need};
use crate::support::processes::Process;
use crate::support::{Run, TIMEOUT, data, indelible};

/// The suspension at most lines, which outlasts an election timeout and the next server's turn.
const SHORT: Duration = Duration::from_millis(600);

/// The suspension at an order to the leader, which outlasts the usual timeouts of queries.
const LONG: Duration = Duration::from_millis(1800);

/// The line that shows that the master has finished a command.
const MARKER: &str = "done";

struct Script {
    start: &'static str,
    /// The lines at which the processes are suspended, each with its output.
    steps: &'static [(&'static str, &'static str)],
}

/// Servers 0, 1, 2 and 0 lead in turn.
const CRASHES: Script = Script {
    start: "start 3 2",
    steps: &[
        ("skipSlots 2", ""),
        ("sendMessage 1 a", ""),
        ("printChatLog 0", "2 1: a\n"),
        ("timeBombLeader 3", ""),
        ("sendMessage 0 b", ""),
        ("sendMessage 1 c", ""),
        ("printDisk 0", "2 1: a\n3 0: b\n"),
        ("restartServer 0", ""),
        ("partition 1", ""),
        ("sendMessage 1 d", ""),
        ("sendMessage 0 e", ""),
        ("allClear", ""),
        ("healPartition", ""),
        ("skipSlots 1", ""),
        ("timeBombLeader 0", ""),
        ("crashClient 0", ""),
        ("restartClient 0", ""),
        ("sendMessage 0 f", ""),
        ("crashServer 1", ""),
        ("printDisk 2", "2 1: a\n3 0: b\n4 1: c\n5 1: d\n6 0: e\n"),
        ("printChatLog 0", "2 1: a\n3 0: b\n4 1: c\n5 1: d\n6 0: e\n7 0: f\n"),
    ],
};

const DISKS: Script = Script {
    start: "trackDisks\nstart 3 1\nsendMessage 0 a",
    steps: &[
        ("stallDisk 0", ""),
        ("sendMessage 0 b", ""),
        ("allClear", ""),
        ("ignoreFsync 2", ""),
        ("sendMessage 0 c", ""),
        ("cutPower 0 1 2", ""),
        ("printDisk 0", "0 0: a\n"),
        ("printDisk 1", "0 0: a\n1 0: b\n2 0: c\n"),
        ("printDisk 2", "0 0: a\n1 0: b\n"),
    ],
};

/// Each kind of process, with an argument that only such processes have.
const KINDS: [(&str, &str); 6] = [
    ("server_0", "--id=0"),
    ("server_1", "--id=1"),
    ("server_2", "--id=2"),
    ("all_servers", "node"),
    ("clients", "--driven"),
    ("the_master", "master"),
];

pub(super) fn tests() -> Vec<Trial> {
    let name = |name: &str| format!("master::suspended::{name}");
    let mut tests = vec![Trial::test(name("a_long_wait_is_reported"), long_wait)];
    for (kind, argument) in KINDS {
        tests.push(Trial::test(name(kind), move || run(&CRASHES, argument)));
        let with_disks = name(&format!("{kind}_with_tracked_disks"));
        tests
            .push(need::test(&with_disks, &[Need::SeccompListener], move || run(&DISKS, argument)));
    }
    tests
}

/// Returns the master and its children, if they have this argument.
pub(super) fn processes(master: Process, argument: &str) -> Vec<Process> {
    let family = master.descendants().into_iter().chain([master]);
    family.filter(|process| process.arguments().iter().any(|word| word == argument)).collect()
}

fn run(script: &Script, argument: &str) -> Result<(), Failed> {
    let data = data()?;
    let mut master = Master::start(data.path())?;
    master.say(script.start)?;
    read_output(&mut master)?;
    assert_ne!(processes(master.process()?, argument), []);
    for (line, expected) in script.steps {
        let suspended = processes(master.process()?, argument);
        suspended.iter().for_each(|process| process.signal(Signal::STOP));
        let said = master.say(line);
        let is_order = line.starts_with("skipSlots") || line.starts_with("timeBombLeader");
        sleep(if is_order { LONG } else { SHORT });
        suspended.iter().for_each(|process| process.signal(Signal::CONT));
        said?;
        assert_eq!(read_output(&mut master)?, *expected, "at `{line}`");
    }
    master.finish(b"", TIMEOUT)?.cleanly()?;
    Ok(())
}

/// Returns the output of the commands since the last call.
pub(super) fn read_output(master: &mut Master) -> Result<String, Failed> {
    master.say(&format!("printText {MARKER}"))?;
    let mut output = String::new();
    loop {
        match master.line(TIMEOUT)? {
            line if line == MARKER => return Ok(output),
            line => output += &format!("{line}\n"),
        }
    }
}

/// Fails if the master does not say which process it is waiting for, or stops waiting.
fn long_wait() -> Result<(), Failed> {
    let data = data()?;
    let mut command = indelible("master --log info --data");
    command.arg(data.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.start()?;
    let mut input = child.stdin.take().ok_or("no input")?;
    let mut output = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    let errors = BufReader::new(child.stderr.take().ok_or("no errors")?).lines();
    writeln!(input, "start 2 1\nprintText {MARKER}")?;
    assert_eq!(output.next().transpose()?.as_deref(), Some(MARKER));
    let server = processes(Process::of(child.id()).ok_or("the master has exited")?, "--id=1")[0];
    server.signal(Signal::STOP);
    writeln!(input, "allClear\nsendMessage 0 a\nprintChatLog 0")?;
    // The thread lets the test time out. On a busy machine, the start is reported too.
    let (sender, reports) = std::sync::mpsc::channel();
    let mut errors = errors.map_while(Result::ok);
    std::thread::spawn(move || sender.send(errors.find(|line| line.contains("line 3"))));
    let report = reports.recv_timeout(TIMEOUT);
    server.signal(Signal::CONT);
    let expected = "indelible: standard input: line 3: still waiting for server 1";
    assert_eq!(report?.as_deref(), Some(expected));
    assert_eq!(output.next().transpose()?.as_deref(), Some("0 0: a"));
    Ok(())
}
