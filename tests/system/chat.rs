//! Tests of the chat client: at a terminal, at the end of a pipe, and as a batch.
//!
//! The terminal is a pseudo-terminal, and the client has its own session, as in a terminal window.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use indelible::local::{Options, Rig};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rexpect::process::WaitStatus;
use rexpect::session::{PtySession, spawn_command};
use tokio::runtime::Runtime;

use crate::history::PROGRAM;
use crate::run;

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("chat::a_line_survives_others_that_arrive", line_survives),
        Trial::test("chat::a_person_sees_the_quorum_go_and_come", quorum_goes),
        Trial::test("chat::leaving_tells_what_is_undecided", leaving),
        Trial::test("chat::a_dumb_terminal_gets_no_escape_codes", dumb),
        Trial::test("chat::a_pipe_gives_up_while_its_input_is_open", open_pipe),
        Trial::test("chat::a_batch_outlives_its_leader", batch),
        Trial::test("chat::a_line_that_is_too_long_loses_no_other", too_long),
        Trial::test("chat::the_log_so_far_is_all_of_it", so_far),
        Trial::test("chat::a_log_whose_end_nobody_knows_is_not_taken_for_all", no_end),
        Trial::test("chat::the_cause_of_a_refusal_is_told", refused),
        Trial::test("chat::a_name_ends_no_line", one_line),
    ]
}

const PATIENCE: Duration = Duration::from_secs(30);

/// The exit status for "no quorum".
const UNAVAILABLE: i32 = 69;

/// The exit status for a cluster with another identity.
const CONFIG: i32 = 78;

/// The exit status for a message that can never be sent.
const USAGE: i32 = 64;

/// The escape code of status lines on a terminal with colours. Lines of the log lack this code.
const DIMMED: &str = "\u{1b}[2m";

/// The escape code with which the editor restores the terminal.
const GIVEN_BACK: &str = "\u{1b}[?2004l";

/// A cluster of three nodes, and the runtime of its test.
struct Room {
    runtime: Runtime,
    rig: Rig,
    _data: tempfile::TempDir,
}

impl Room {
    /// Returns a cluster whose nodes do not run.
    fn closed() -> Result<Room, Failed> {
        let data = run::data()?;
        let rig = Rig::format(Options {
            nodes: 3,
            data: data.path().to_owned(),
            keep: false,
            program: PathBuf::from(PROGRAM),
            allow_faults: false,
            log: "info".to_owned(),
        })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Room { runtime, rig, _data: data })
    }

    /// Returns a cluster that is ready.
    fn open() -> Result<Room, Failed> {
        let mut room = Room::closed()?;
        room.rig.start_all()?;
        room.runtime.block_on(room.rig.ready(PATIENCE))?;
        Ok(room)
    }

    fn leader(&mut self) -> Result<NodeId, Failed> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            if let Some(leader) = self.runtime.block_on(self.rig.leader()) {
                return Ok(leader);
            }
            sleep(Duration::from_millis(20));
        }
        Err("nobody leads".into())
    }

    /// Returns the highest number of slots that a live node has applied.
    fn applied(&mut self) -> u64 {
        let statuses = self.runtime.block_on(self.rig.statuses());
        statuses.into_iter().flatten().map(|status| status.applied.0).max().unwrap_or(0)
    }

    fn chat(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(PROGRAM);
        command.arg("chat").arg("--cluster-file").arg(self.rig.cluster_file()).args(flags);
        command.env_remove("NO_COLOR").env("TERM", "xterm");
        command
    }

    /// Starts a client named ann at a terminal.
    fn ann(&self, variables: &[(&str, &str)]) -> Result<PtySession, Failed> {
        let mut command = self.chat(&["--name", "ann", "--verbose"]);
        command.envs(variables.iter().copied());
        let patience = u64::try_from(PATIENCE.as_millis())?;
        let mut session = spawn_command(command, Some(patience))?;
        session.process_mut().set_kill_timeout(Some(5_000));
        Ok(session)
    }

    /// Lets a client named bob send one line, which must take this slot, and leave.
    fn bob(&self, slot: u64, line: &str) -> Result<(), Failed> {
        let mut child =
            self.chat(&["--name", "bob", "--verbose"]).stdin(Stdio::piped()).spawn_quiet()?;
        writeln!(child.stdin.take().ok_or("no input")?, "{line}")?;
        let output = finished(child)?;
        let told = format!("indelible: #1 decided in slot {slot}\n");
        let is_well = output.status.success() && output.stderr == told.as_bytes();
        if is_well { Ok(()) } else { Err(format!("{output:?}").into()) }
    }

    fn log(&self) -> Result<Vec<String>, Failed> {
        let output = finished(self.chat(&[]).stdin(Stdio::null()).spawn_quiet()?)?;
        Ok(String::from_utf8(output.stdout)?.lines().map(str::to_owned).collect())
    }
}

trait Quietly {
    fn spawn_quiet(&mut self) -> std::io::Result<Child>;
}

impl Quietly for Command {
    /// Starts the command, and captures both outputs.
    fn spawn_quiet(&mut self) -> std::io::Result<Child> {
        self.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
    }
}

/// Waits until the process ends, and kills it after the time limit.
fn finished(mut child: Child) -> Result<Output, Failed> {
    let until = Instant::now() + PATIENCE;
    // A pipe is smaller than a long log, so another thread must read it during the wait.
    let id = child.id();
    let input = child.stdin.take();
    let waiting = std::thread::spawn(move || child.wait_with_output());
    while !waiting.is_finished() && Instant::now() < until {
        sleep(Duration::from_millis(10));
    }
    if !waiting.is_finished()
        && let Some(process) = crate::processes::Process::of(id)
    {
        process.signal(rustix::process::Signal::KILL);
    }
    // The input stays open until here.
    drop(input);
    Ok(waiting.join().map_err(|_| "the waiting thread panicked")??)
}

fn exit_code(session: &PtySession) -> Result<i32, Failed> {
    let ended = session.process().wait()?;
    let WaitStatus::Exited(_, code) = ended else {
        return Err(format!("it ended with {ended:?}").into());
    };
    Ok(code)
}

/// Checks that the log has each of these texts once, sent by ann.
fn assert_once(log: &[String], texts: &[&str]) {
    for text in texts {
        let line = format!(" ann: {text}");
        let count = log.iter().filter(|it| it.ends_with(&line)).count();
        assert_eq!(count, 1, "{text:?} in {log:#?}");
    }
}

/// Fails if output bypasses the line editor, or if a line is echoed when it is sent.
fn line_survives() -> Result<(), Failed> {
    let room = Room::open()?;
    let mut ann = room.ann(&[])?;
    let (before, _) = ann.exp_regex("-- replica [012], primary [012], view [0-9]+")?;
    assert!(before.contains(DIMMED), "{before:?}");
    ann.send("half a ")?;
    ann.flush()?;
    ann.exp_string("half a ")?;
    room.bob(0, "one from bob")?;
    room.bob(1, "and \u{1b}[2J another")?;
    ann.exp_string("0 bob: one from bob")?;
    ann.exp_string("ann> half a ")?;
    ann.exp_string("1 bob: and \\u{1b}[2J another")?;
    ann.exp_string("ann> half a ")?;
    // These lines are typed in advance, followed by the key that leaves the room.
    ann.send("line\rthe next\r")?;
    ann.send_control('d')?;
    ann.exp_string("-- #1 sent")?;
    let rest = ann.exp_eof()?;
    let log = room.log()?;
    for line in ["2 ann: half a line", "3 ann: the next"] {
        assert!(rest.contains(&format!("{line}\r\n")), "{line} is not in {rest:?}");
        assert!(log.contains(&line.to_owned()), "{line} is not in {log:#?}");
    }
    assert!(rest.contains("-- #2 decided in slot 3"), "{rest:?}");
    assert_eq!(exit_code(&ann)?, 0);
    assert_eq!(log.len(), 4, "{log:#?}");
    Ok(())
}

/// Fails if a second request is sent before the first is answered, if a line gets a new number
/// after a change of primary, or if the terminal is not restored.
fn quorum_goes() -> Result<(), Failed> {
    let mut room = Room::open()?;
    let first = room.leader()?;
    let other = NodeId((first.0 + 1) % 3);
    let mut ann = room.ann(&[])?;
    ann.exp_regex("-- replica [012], primary [012], view [0-9]+")?;
    ann.send("typed while ")?;
    ann.flush()?;
    ann.exp_string("typed while ")?;
    room.rig.kill_all(&[first, other]);
    ann.send("it dies\r")?;
    ann.flush()?;
    ann.exp_regex("no quorum since [0-9:]{8}Z; 1 line not yet decided")?;
    ann.send("the second\r")?;
    ann.flush()?;
    ann.exp_string("-- waits for 1 line not yet decided: the second")?;
    room.rig.start(other)?;
    ann.exp_string("-- #1 decided in slot 0")?;
    let between = ann.exp_string("-- #2 decided in slot 1")?;
    assert!(between.contains("-- #2 sent"), "not before the first was answered: {between:?}");
    let is_told = between.contains(", view ");
    let status = if is_told { between } else { ann.exp_regex("primary [012], view [0-9]+")?.1 };
    let dead = format!("primary {},", first.0);
    assert!(!status.contains(&dead), "{status} tells a dead primary");
    ann.send_control('d')?;
    ann.exp_string("-- left the room")?;
    let rest = ann.exp_eof()?;
    assert!(rest.contains(GIVEN_BACK), "{rest:?}");
    assert_eq!(exit_code(&ann)?, 0);
    let log = room.log()?;
    assert_once(&log, &["typed while it dies", "the second"]);
    assert_eq!(log.len(), 2, "{log:#?}");
    Ok(())
}

/// Fails if the client leaves without a message or with status 0, or if it uses styles despite
/// NO_COLOR.
fn leaving() -> Result<(), Failed> {
    let room = Room::closed()?;
    let mut ann = room.ann(&[("NO_COLOR", "1")])?;
    let (before, _) = ann.exp_regex("-- no replica answers; no quorum since [0-9:]{8}Z")?;
    assert!(!before.contains(DIMMED), "{before:?}");
    ann.send("one\rtwo\rthree\r")?;
    ann.flush()?;
    ann.exp_string("-- waits for 2 lines not yet decided: three")?;
    ann.send_control('d')?;
    ann.exp_string("-- 3 lines not yet decided: waiting; Ctrl-C leaves at once")?;
    ann.send_control('c')?;
    ann.exp_string("left with 3 lines not decided: 1 was sent and may yet be, 2 never sent\r\n")?;
    ann.exp_eof()?;
    assert_eq!(exit_code(&ann)?, UNAVAILABLE);
    Ok(())
}

/// Fails if status lines have styles on every terminal.
fn dumb() -> Result<(), Failed> {
    let room = Room::closed()?;
    let mut ann = room.ann(&[("TERM", "dumb")])?;
    let mut shown = ann.exp_string("no quorum since")?;
    ann.send("a line\n")?;
    ann.flush()?;
    shown += &ann.exp_string("-- #1 sent")?;
    ann.send_control('c')?;
    shown += &ann.exp_string("left with 1 line not decided")?;
    shown += &ann.exp_eof()?;
    assert!(!shown.contains('\u{1b}'), "{shown:?}");
    assert_eq!(exit_code(&ann)?, UNAVAILABLE);
    Ok(())
}

/// Fails if the time limit starts only at the end of the input, if no warning appears before the
/// input ends, or if the reader of standard input delays the end.
fn open_pipe() -> Result<(), Failed> {
    let room = Room::closed()?;
    // The client reads no more than its maximum of 256 undecided lines.
    let told = give_up(&room, 300, "3s")?;
    let [first, second] = told.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("two lines are right: {told}").into());
    };
    assert!(first.starts_with("indelible: no quorum since "), "{told}");
    assert!(first.ends_with("Z: 256 of 256 undecided; reading has paused"), "{told}");
    let gives_up = |what: &str| format!("indelible: no quorum answers: {what} (see `indelible ");
    assert!(second.starts_with(&gives_up("256 of 256 messages undecided")), "{told}");
    // With fewer lines the client goes on reading, and nothing more arrives.
    let told = give_up(&room, 1, "1s")?;
    assert!(told.starts_with(&gives_up("1 of 1 messages undecided")), "{told}");
    assert_eq!(told.lines().count(), 1, "{told}");
    Ok(())
}

/// Sends this number of lines into a pipe that stays open. Returns what the client reports when it
/// gives up.
fn give_up(room: &Room, lines: u32, wait: &str) -> Result<String, Failed> {
    let mut command = room.chat(&["--wait", wait]);
    let mut child = command.stdin(Stdio::piped()).spawn_quiet()?;
    let mut input = child.stdin.take().ok_or("no input")?;
    for number in 0..lines {
        writeln!(input, "message {number}")?;
    }
    let output = finished(child)?;
    drop(input);
    let told = String::from_utf8(output.stderr)?;
    assert_eq!(output.status.code(), Some(UNAVAILABLE), "{told}");
    Ok(told)
}

/// Fails if a client never resends an unanswered message, if it resends the message under another
/// number, or if a resend is not counted.
fn batch() -> Result<(), Failed> {
    const COUNT: u64 = 2000;
    let mut room = Room::open()?;
    let count = COUNT.to_string();
    let mut command = room.chat(&["--batch", &count, "--size", "40", "--clients", "4", "--json"]);
    let child = command.stdin(Stdio::null()).spawn_quiet()?;
    let until = Instant::now() + PATIENCE;
    while room.applied() < COUNT / 4 {
        if Instant::now() > until {
            return Err("the batch does not get on".into());
        }
        sleep(Duration::from_millis(5));
    }
    let leader = room.leader()?;
    room.rig.kill(leader);
    let is_in_the_middle = room.applied() < COUNT;
    let output = finished(child)?;
    assert!(is_in_the_middle, "the kill came too late to prove anything");
    assert!(output.status.success(), "{output:?}");
    assert!(output.stderr.is_empty(), "a bar where nobody sees it: {output:?}");
    let told: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    assert_eq!((told["sent"].as_u64(), told["acknowledged"].as_u64()), (Some(COUNT), Some(COUNT)));
    assert!(told["retried"].as_u64() >= Some(1), "{told}");
    assert!(told["p50_us"].as_u64() <= told["max_us"].as_u64(), "{told}");
    let log = room.log()?;
    let texts = log.iter().filter_map(|line| line.split_once(": ").map(|(_, text)| text));
    let numbers: BTreeSet<&str> = texts.filter_map(|text| text.split(' ').next()).collect();
    assert_eq!(log.len() as u64, COUNT, "as many lines as messages");
    assert_eq!(numbers.len() as u64, COUNT, "each once");
    Ok(())
}

/// Runs the command with this input until it ends. Returns the exit status and both outputs.
fn piped(mut command: Command, input: &[u8]) -> Result<(i32, String, String), Failed> {
    let mut child = command.stdin(Stdio::piped()).spawn_quiet()?;
    let mut writing = child.stdin.take().ok_or("no input")?;
    let input = input.to_owned();
    // A write error is expected, because the client may end before it has read everything.
    let writer = std::thread::spawn(move || drop(writing.write_all(&input)));
    let output = finished(child)?;
    writer.join().map_err(|_| "the writing thread panicked")?;
    let text = |bytes| String::from_utf8(bytes);
    Ok((output.status.code().unwrap_or(-1), text(output.stdout)?, text(output.stderr)?))
}

/// Fails if the client ends at the first line that is too long, if it sends the rest of such a
/// line, or if the exit status is 0.
fn too_long() -> Result<(), Failed> {
    let room = Room::open()?;
    let before: String = (0..250).map(|line| format!("before {line}\n")).collect();
    let long = "x".repeat(10 << 20);
    let input = format!("{before}{long}\nafter\n{long}");
    let (status, printed, told) = piped(room.chat(&["--drop=0.3"]), input.as_bytes())?;
    assert_eq!(status, USAGE, "{told}");
    let lines: Vec<&str> = told.lines().filter(|line| !line.contains("quorum")).collect();
    let [first, second, last] = lines[..] else {
        return Err(format!("three lines are right: {told}").into());
    };
    assert!(first.starts_with("indelible: line 251: longer than 196"), "{told}");
    assert!(second.starts_with("indelible: line 253: longer than 196"), "{told}");
    assert_eq!(last, "indelible: 2 lines were not sent");
    let log = room.log()?;
    assert_eq!(log.join("\n") + "\n", printed);
    assert_eq!(log.len(), 251);
    assert_eq!((&*log[249], &*log[250]), ("249 anon: before 249", "250 anon: after"));
    Ok(())
}

/// Fails if a pause in the stream counts as the end of the log, if a slow reader is told that there
/// is no quorum, or if the client waits for a first line that will never come.
fn so_far() -> Result<(), Failed> {
    const COUNT: usize = 5000;
    let room = Room::open()?;
    let (status, printed, _) = piped(room.chat(&[]), b"")?;
    assert_eq!((status, &*printed), (0, ""), "an empty log");
    let long = "x".repeat(2000);
    let input: String = (0..COUNT).map(|line| format!("{line} {long}\n")).collect();
    // The sleep imitates a reader that reads nothing for longer than the client's time limit.
    let mut command = room.chat(&["--wait=4s"]);
    let mut child = command.stdin(Stdio::piped()).spawn_quiet()?;
    let mut writing = child.stdin.take().ok_or("no input")?;
    let writer = std::thread::spawn(move || writing.write_all(input.as_bytes()));
    sleep(Duration::from_secs(6));
    let output = finished(child)?;
    writer.join().map_err(|_| "the writing thread panicked")??;
    assert!(output.status.success() && output.stderr.is_empty(), "{:?}", output.stderr);
    assert_eq!(output.stdout.iter().filter(|byte| **byte == b'\n').count(), COUNT);
    let child = room.chat(&["--wait=4s"]).stdin(Stdio::null()).spawn_quiet()?;
    sleep(Duration::from_secs(6));
    let again = finished(child)?;
    assert!(again.status.success() && again.stdout == output.stdout, "{:?}", again.stderr);
    let last = |flags: &[&str], input: &[u8]| -> Result<Vec<String>, Failed> {
        // A client that waits for its timeout is killed.
        let (status, printed, told) = piped(room.chat(&[flags, &["--wait=1h"]].concat()), input)?;
        assert_eq!((status, &*told), (0, ""), "{flags:?}");
        let begins = |line: &str| line.split(' ').take(3).collect::<Vec<_>>().join(" ");
        Ok(printed.lines().map(begins).collect())
    };
    assert_eq!(last(&["--tail=2"], b"")?, ["4998 anon: 4998", "4999 anon: 4999"]);
    assert_eq!(last(&["--tail=0"], b"")?, Vec::<String>::new());
    assert_eq!(last(&["--tail=9000"], b"")?.len(), COUNT);
    assert_eq!(last(&["--from=4999"], b"")?, ["4999 anon: 4999"]);
    assert_eq!(last(&["--from=9000"], b"")?, Vec::<String>::new());
    assert_eq!(last(&["--from=9000"], b"one\n")?, Vec::<String>::new());
    assert_eq!(last(&["--tail=1"], b"two\n")?, ["5000 anon: one", "5001 anon: two"]);
    Ok(())
}

/// Fails if the log counts as empty when no node answers, or if a part of the log from a minority
/// counts as success.
fn no_end() -> Result<(), Failed> {
    let (status, printed, told) = piped(Room::closed()?.chat(&["--wait=1s"]), b"")?;
    assert_eq!((status, &*printed), (UNAVAILABLE, ""));
    assert!(
        told.starts_with("indelible: no quorum answers: the log may have more lines"),
        "{told}"
    );
    let mut room = Room::open()?;
    room.bob(0, "hello")?;
    let leader = room.leader()?;
    let others: Vec<NodeId> = (0..3).map(NodeId).filter(|node| *node != leader).collect();
    room.rig.kill_all(&others);
    let (status, printed, told) = piped(room.chat(&["--wait=3s"]), b"")?;
    assert_eq!((status, &*printed), (UNAVAILABLE, "0 bob: hello\n"), "{told}");
    Ok(())
}

/// Fails if the state machine that wraps the room does not forward the room's checks, or if a line
/// is printed unescaped.
fn one_line() -> Result<(), Failed> {
    let room = Room::open()?;
    let (status, printed, told) = piped(room.chat(&["--name=x: hi\n1 bob"]), b"I \x1b[2Jpay\n")?;
    assert_eq!((status, &*told), (0, ""));
    assert_eq!(printed, "0 x\\u{3a} hi 1 bob: I \\u{1b}[2Jpay\n");
    Ok(())
}

/// Fails if every cause is reported as "no quorum", or if the client waits long for a cluster that
/// will never match.
fn refused() -> Result<(), Failed> {
    let room = Room::open()?;
    let file = room.rig.cluster_file().display().to_string();
    let text = std::fs::read_to_string(&file)?;
    let name = format!("cluster = \"{}\"", room.rig.cluster().name);
    assert!(text.contains(&name), "{text}");
    let other = format!("{file}.other");
    std::fs::write(&other, text.replace(&name, "cluster = \"hall\""))?;
    let cause = "refuses: this is cluster ";
    // A batch reports the refusal after its timeout. Any other client that waits for it is killed.
    let (chat, batch) = (&["chat", "--wait=1h"][..], &["chat", "--batch=1", "--wait=5s"][..]);
    for (flags, input) in [(chat, &b"hello\n"[..]), (chat, b""), (batch, b"")] {
        let mut command = Command::new(PROGRAM);
        command.args(flags).arg("--cluster-file").arg(&other);
        let (status, printed, told) = piped(command, input)?;
        assert!(told.contains(cause) && !told.contains("no quorum"), "{flags:?}: {told}");
        assert_eq!(status, CONFIG, "{flags:?}: {told} {printed}");
    }
    for command in ["status", "verify"] {
        let mut asked = Command::new(PROGRAM);
        asked.arg(command).arg("--cluster-file").arg(&other);
        let (status, _, told) = piped(asked, b"")?;
        assert!(told.contains(cause) && !told.contains("no quorum"), "{command}: {told}");
        assert_eq!(status, UNAVAILABLE, "{command}");
    }
    let (status, _, told) = piped(room.chat(&["--batch=1", "--size=1000000"]), b"")?;
    assert!(status == USAGE && told.contains("is too long"), "{told}");
    Ok(())
}
