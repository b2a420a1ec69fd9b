//! Tests of the chat client: at a terminal, at the end of a pipe, and as a batch.
//!
//! The terminal is a pseudo-terminal, and the client has its own session, as in a terminal window.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use indelible::cluster::Service;
use indelible::internals::tools::local::Options;
use indelible::internals::wire::Order;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rexpect::process::WaitStatus;
use rexpect::session::{PtySession, spawn_command};

use crate::support::{
    Output, Run, TIMEOUT, TestCluster, exit, indelible, only, options, scale, test, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::chat::a_line_survives_others_that_arrive", line_survives),
        test("services::chat::a_person_sees_the_quorum_go_and_come", quorum_goes),
        test("services::chat::leaving_reports_what_is_undecided", leaving),
        test("services::chat::a_dumb_terminal_gets_no_escape_codes", dumb),
        test("services::chat::a_pipe_gives_up_while_its_input_is_open", open_pipe),
        test("services::chat::a_batch_outlives_its_leader", batch),
        test("services::chat::a_line_that_is_too_long_loses_no_other", too_long),
        test("services::chat::the_log_so_far_is_all_of_it", so_far),
        test("services::chat::a_log_whose_end_nobody_knows_is_not_taken_for_all", no_end),
        test("services::chat::the_cause_of_a_refusal_is_reported", refused),
        test("services::chat::follow_exits_with_its_reader_once_all_is_decided", no_reader),
        test("services::chat::a_name_ends_no_line", one_line),
    ]
}

/// The escape code of status lines on a terminal with colours. Lines of the log lack this code.
const DIMMED: &str = "\u{1b}[2m";

/// The escape code with which the editor restores the terminal.
const GIVEN_BACK: &str = "\u{1b}[?2004l";

fn chat(cluster: &TestCluster, flags: &str) -> Command {
    let mut command = cluster.command(&format!("chat {flags}"));
    command.env_remove("NO_COLOR").env("TERM", "xterm");
    command
}

/// Starts a client named ann at a terminal.
fn ann(cluster: &TestCluster, variables: &[(&str, &str)]) -> Result<PtySession, Failed> {
    let mut command = chat(cluster, "--name ann --verbose");
    command.envs(variables.iter().copied()).stdin(Stdio::inherit());
    let mut session = spawn_command(command, Some(u64::try_from(TIMEOUT.as_millis())?))?;
    session.process_mut().set_kill_timeout(Some(5_000));
    Ok(session)
}

/// Lets a client named bob send one line, which must take this slot, and leave.
async fn bob(cluster: &TestCluster, slot: u64, line: &str) -> Result<(), Failed> {
    let output = piped(chat(cluster, "--name bob --verbose"), &format!("{line}\n")).await?;
    let notice = format!("indelible: message #1 decided in slot {slot}\n");
    assert_eq!((output.status, output.err), (0, notice));
    Ok(())
}

async fn log(cluster: &TestCluster) -> Result<Vec<String>, Failed> {
    Ok(chat(cluster, "").run_async().await?.out.lines().map(str::to_owned).collect())
}

/// Returns a pipe that delivers this input, and then ends.
fn pipe(input: &str) -> Result<PipeReader, Failed> {
    let ((reader, mut writer), input) = (std::io::pipe()?, input.to_owned());
    // A write error is expected, because the client may end before it has read everything.
    std::thread::spawn(move || drop(writer.write_all(input.as_bytes())));
    Ok(reader)
}

/// Runs the command with this input until it ends.
async fn piped(mut command: Command, input: &str) -> Result<Output, Failed> {
    command.stdin(pipe(input)?).run_async().await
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
async fn line_survives() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(3, &[]).await?;
    let mut ann = ann(&cluster, &[])?;
    let (before, _) = ann.exp_regex("-- connected to replica [012], primary [012], view [0-9]+")?;
    assert!(before.contains(DIMMED), "{before:?}");
    ann.send("half a ")?;
    ann.flush()?;
    ann.exp_string("half a ")?;
    bob(&cluster, 0, "one from bob").await?;
    bob(&cluster, 1, "and \u{1b}[2J another").await?;
    ann.exp_string("0 bob: one from bob")?;
    ann.exp_string("ann> half a ")?;
    ann.exp_string("1 bob: and \\u{1b}[2J another")?;
    ann.exp_string("ann> half a ")?;
    // These lines are typed in advance, followed by the key that leaves the room.
    ann.send("line\rthe next\r")?;
    ann.send_control('d')?;
    ann.exp_string("-- message #1 sent")?;
    let rest = ann.exp_eof()?;
    let log = log(&cluster).await?;
    for line in ["2 ann: half a line", "3 ann: the next"] {
        assert!(rest.contains(&format!("{line}\r\n")), "{line} is not in {rest:?}");
        assert!(log.contains(&line.to_owned()), "{line} is not in {log:#?}");
    }
    assert!(rest.contains("-- message #2 decided in slot 3"), "{rest:?}");
    assert_eq!(exit_code(&ann)?, 0);
    assert_eq!(log.len(), 4, "{log:#?}");
    Ok(())
}

/// Fails if a second request is sent before the first is answered, if a line gets a new number
/// after a change of primary, or if the terminal is not restored.
async fn quorum_goes() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &[]).await?;
    let first = cluster.wait_for_leader().await?;
    let other = NodeId((first.0 + 1) % 3);
    let mut ann = ann(&cluster, &[])?;
    ann.exp_regex("-- connected to replica [012], primary [012], view [0-9]+")?;
    ann.send("typed while ")?;
    ann.flush()?;
    ann.exp_string("typed while ")?;
    cluster.kill_all(&[first, other]);
    ann.send("it dies\r")?;
    ann.flush()?;
    ann.exp_regex("no quorum since [0-9:]{8}Z; 1 message not yet decided")?;
    ann.send("the second\r")?;
    ann.flush()?;
    ann.exp_string("-- queued (waiting for 1 message to be decided): the second")?;
    cluster.start(other)?;
    ann.exp_string("-- message #1 decided in slot 0")?;
    let between = ann.exp_string("-- message #2 decided in slot 1")?;
    assert!(between.contains("-- message #2 sent"), "only after the first response: {between:?}");
    let is_reported = between.contains(", view ");
    let status = if is_reported { between } else { ann.exp_regex("primary [012], view [0-9]+")?.1 };
    let dead = format!("primary {},", first.0);
    assert!(!status.contains(&dead), "{status} tells a dead primary");
    ann.send_control('d')?;
    ann.exp_string("-- left the chat room")?;
    let rest = ann.exp_eof()?;
    assert!(rest.contains(GIVEN_BACK), "{rest:?}");
    assert_eq!(exit_code(&ann)?, 0);
    let log = log(&cluster).await?;
    assert_once(&log, &["typed while it dies", "the second"]);
    assert_eq!(log.len(), 2, "{log:#?}");
    Ok(())
}

/// Fails if the client leaves without a message or with status 0, or if it uses styles despite
/// NO_COLOR.
async fn leaving() -> Result<(), Failed> {
    let cluster = TestCluster::new(options(3), only(Service::Chat))?;
    let mut ann = ann(&cluster, &[("NO_COLOR", "1")])?;
    let (before, _) = ann.exp_regex("-- no replica is responding; no quorum since [0-9:]{8}Z")?;
    assert!(!before.contains(DIMMED), "{before:?}");
    ann.send("one\rtwo\rthree\r")?;
    ann.flush()?;
    ann.exp_string("-- queued (waiting for 2 messages to be decided): three")?;
    ann.send_control('d')?;
    ann.exp_string("-- 3 messages not yet decided; waiting (press Ctrl-C to exit now)")?;
    ann.send_control('c')?;
    ann.exp_string(
        "exited with 3 messages not yet decided: 1 was sent and may still be delivered, \
         and 2 were never sent\r\n",
    )?;
    ann.exp_eof()?;
    assert_eq!(exit_code(&ann)?, exit::UNAVAILABLE);
    Ok(())
}

/// Fails if status lines have styles on every terminal.
async fn dumb() -> Result<(), Failed> {
    let cluster = TestCluster::new(options(3), only(Service::Chat))?;
    let mut ann = ann(&cluster, &[("TERM", "dumb")])?;
    let mut shown = ann.exp_string("no quorum since")?;
    ann.send("a line\n")?;
    ann.flush()?;
    shown += &ann.exp_string("-- message #1 sent")?;
    ann.send_control('c')?;
    shown += &ann.exp_string("exited with 1 message not yet decided")?;
    shown += &ann.exp_eof()?;
    assert!(!shown.contains('\u{1b}'), "{shown:?}");
    assert_eq!(exit_code(&ann)?, exit::UNAVAILABLE);
    Ok(())
}

/// Fails if the time limit starts only at the end of the input, if no warning appears before the
/// input ends, or if the reader of standard input delays the end.
async fn open_pipe() -> Result<(), Failed> {
    let cluster = TestCluster::new(options(3), only(Service::Chat))?;
    // The client reads no more than its maximum of 256 undecided lines.
    let report = give_up(&cluster, 300, "3s").await?;
    let [first, second] = report.lines().collect::<Vec<_>>()[..] else {
        return Err(format!("two lines are right: {report}").into());
    };
    assert!(first.starts_with("indelible: no quorum since "), "{report}");
    let backlog = "Z: 256 of 256 messages not yet decided; paused reading input";
    assert!(first.ends_with(backlog), "{report}");
    let gives_up =
        |what: &str| format!("indelible: no quorum is available: {what} (see `indelible ");
    assert!(second.starts_with(&gives_up("256 of 256 messages not yet decided")), "{report}");
    // With fewer lines the client goes on reading, and nothing more arrives.
    let report = give_up(&cluster, 1, "1s").await?;
    assert!(report.starts_with(&gives_up("1 of 1 messages not yet decided")), "{report}");
    assert_eq!(report.lines().count(), 1, "{report}");
    Ok(())
}

/// Fails if `--follow` outlives its reader, or exits while it has input or undecided messages.
async fn no_reader() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(1), only(Service::Chat))?;
    let errors = cluster.path("errors");
    let (reader, output) = std::io::pipe()?;
    drop(reader);
    let mut follow = chat(&cluster, "--follow --name ann");
    follow.stdin(pipe("one\n")?).stdout(output).stderr(File::create(&errors)?);
    let mut follow = follow.start()?;
    let has_waited = async || Ok(fs::read_to_string(&errors)?.contains("1 of 1 messages"));
    until("the client reports the outage", has_waited).await?;
    cluster.up().await?;
    assert_eq!(follow.ended().await?.code(), Some(141));
    assert_once(&log(&cluster).await?, &["one"]);

    // No later message arrives, so no write can reveal the closed pipe.
    let mut follow = chat(&cluster, "--follow");
    let mut follow = follow.stdout(Stdio::piped()).stderr(File::create(&errors)?).start()?;
    let first_line = BufReader::new(follow.stdout.take().ok_or("no pipe")?).lines().next();
    assert_eq!(first_line.transpose()?.as_deref(), Some("0 ann: one"));
    assert_eq!(follow.ended().await?.code(), Some(141));
    assert_eq!(fs::read_to_string(&errors)?, "");
    Ok(())
}

/// Sends this number of lines into a pipe that stays open. Returns what the client reports when it
/// gives up.
async fn give_up(cluster: &TestCluster, lines: u32, wait: &str) -> Result<String, Failed> {
    let (reader, mut input) = std::io::pipe()?;
    for number in 0..lines {
        writeln!(input, "message {number}")?;
    }
    let output = chat(cluster, &format!("--wait {wait}")).stdin(reader).run_async().await?;
    Ok(output.fails(exit::UNAVAILABLE, "")?.err)
}

/// Fails if a client never resends an unanswered message, if it resends the message under another
/// number, or if a resend is not counted.
async fn batch() -> Result<(), Failed> {
    let count: u64 = scale::count(400, 2000);
    let options = Options { allow_faults: true, ..options(3) };
    let mut cluster = TestCluster::new(options, only(Service::Chat))?;
    // Only the crash may change the leader, also on a busy machine.
    cluster.set_election(Duration::from_secs(5))?;
    cluster.up().await?;
    let leader = cluster.wait_for_leader().await?;
    // An Accept has at most one message of each client, so the crash comes within the batch.
    cluster.order(leader, Order::Bomb(count / 10)).await?;
    let flags = format!("--batch {count} --size 40 --clients 4 --json");
    let output = chat(&cluster, &flags).run_async().await?;
    until("the leader has crashed", async || Ok(cluster.ended(leader))).await?;
    assert_eq!((output.status, &*output.err), (0, ""), "no progress bar where nobody sees it");
    let report = output.json();
    assert_eq!(
        (report["sent"].as_u64(), report["acknowledged"].as_u64()),
        (Some(count), Some(count))
    );
    assert!(report["retried"].as_u64() >= Some(1), "{report}");
    assert!(report["p50_us"].as_u64() <= report["max_us"].as_u64(), "{report}");
    let log = log(&cluster).await?;
    let texts = log.iter().filter_map(|line| line.split_once(": ").map(|(_, text)| text));
    let numbers: BTreeSet<&str> = texts.filter_map(|text| text.split(' ').next()).collect();
    assert_eq!(log.len() as u64, count, "as many lines as messages");
    assert_eq!(numbers.len() as u64, count, "each once");
    let of_one = log.iter().filter_map(|line| line.split_once(" client 3 seq "));
    let sequence: Vec<&str> = of_one.filter_map(|(_, rest)| rest.split(' ').next()).collect();
    let in_order = sequence.iter().zip(1..).all(|(found, next)| found.parse() == Ok(next));
    assert!(in_order && !sequence.is_empty(), "{sequence:?}");
    Ok(())
}

/// Fails if the client ends at the first line that is too long, if it sends the rest of such a
/// line, or if the exit status is 0.
async fn too_long() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(3, &[]).await?;
    let before: String = (0..250).map(|line| format!("before {line}\n")).collect();
    let long = "x".repeat(10 << 20);
    let input = format!("{before}{long}\nafter\n{long}");
    let output =
        piped(chat(&cluster, "--drop-messages=0.3"), &input).await?.fails(exit::USAGE, "")?;
    let (printed, report) = (output.out, output.err);
    // Lost messages can delay the client enough for a warning.
    let is_warning = |line: &str| line.contains("no response since") || line.contains("quorum");
    let lines: Vec<&str> = report.lines().filter(|line| !is_warning(line)).collect();
    let [first, second, last] = lines[..] else {
        return Err(format!("three lines are right: {report}").into());
    };
    assert!(first.starts_with("indelible: line 251: longer than 196"), "{report}");
    assert!(second.starts_with("indelible: line 253: longer than 196"), "{report}");
    assert_eq!(last, "indelible: 2 input lines were not sent (see above)");
    let log = log(&cluster).await?;
    assert_eq!(log.join("\n") + "\n", printed);
    assert_eq!(log.len(), 251);
    assert_eq!((&*log[249], &*log[250]), ("249 ops: before 249", "250 ops: after"));
    Ok(())
}

/// Fails if a pause in the stream counts as the end of the log, if a slow reader is told that there
/// is no quorum, or if the client waits for a first line that will never come.
async fn so_far() -> Result<(), Failed> {
    let count = scale::count(1000, 5000);
    let cluster = TestCluster::chat_alone(3, &[]).await?;
    assert_eq!(piped(chat(&cluster, ""), "").await?.success()?, "", "an empty log");
    let long = "x".repeat(2000);
    let input: String = (0..count).map(|line| format!("{line} {long}\n")).collect();
    let printed = read_late(&cluster, &input).await?;
    assert_eq!(printed.lines().count(), count);
    assert!(read_late(&cluster, "").await? == printed, "a reader gets other lines than the writer");
    let last = async |flag: &str, input: &str| -> Result<Vec<String>, Failed> {
        // A client that waits for its timeout is killed.
        let output = piped(chat(&cluster, &format!("{flag} --wait=1h")), input).await?;
        assert_eq!((output.status, &*output.err), (0, ""), "{flag}");
        let begins = |line: &str| line.split(' ').take(3).collect::<Vec<_>>().join(" ");
        Ok(output.out.lines().map(begins).collect())
    };
    let line = |slot: usize| format!("{slot} ops: {slot}");
    assert_eq!(last("--tail=2", "").await?, [line(count - 2), line(count - 1)]);
    assert_eq!(last("--tail=0", "").await?, Vec::<String>::new());
    assert_eq!(last("--tail=9000", "").await?.len(), count);
    assert_eq!(last(&format!("--from={}", count - 1), "").await?, [line(count - 1)]);
    assert_eq!(last("--from=9000", "").await?, Vec::<String>::new());
    assert_eq!(last("--from=9000", "one\n").await?, Vec::<String>::new());
    let added = [format!("{count} ops: one"), format!("{} ops: two", count + 1)];
    assert_eq!(last("--tail=1", "two\n").await?, added);
    Ok(())
}

/// Runs a client whose output stays unread for longer than its timeout. Checks that the client
/// succeeds without a message, and returns the output.
async fn read_late(cluster: &TestCluster, input: &str) -> Result<String, Failed> {
    let mut command = tokio::process::Command::from(chat(cluster, "--wait=4s"));
    command.stdin(pipe(input)?).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.kill_on_drop(true).spawn()?;
    tokio::time::sleep(Duration::from_secs(6)).await;
    let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await??;
    let report = String::from_utf8(output.stderr)?;
    assert!(output.status.success() && report.is_empty(), "{}: {report}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Fails if the log counts as empty when no node answers, or if a part of the log from a minority
/// counts as success.
async fn no_end() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(3), only(Service::Chat))?;
    let Output { status, out, err, .. } = piped(chat(&cluster, "--wait=1s"), "").await?;
    assert_eq!((status, &*out), (exit::UNAVAILABLE, ""));
    let expected = "indelible: no quorum is available: recent messages may not be shown";
    assert!(err.starts_with(expected), "{err}");
    cluster.up().await?;
    bob(&cluster, 0, "hello").await?;
    let leader = cluster.wait_for_leader().await?;
    let others: Vec<NodeId> = (0..3).map(NodeId).filter(|node| *node != leader).collect();
    cluster.kill_all(&others);
    let Output { status, out, err, .. } = piped(chat(&cluster, "--wait=3s"), "").await?;
    assert_eq!((status, &*out), (exit::UNAVAILABLE, "0 bob: hello\n"), "{err}");
    Ok(())
}

/// Fails if the state machine that wraps the room does not forward the room's checks, or if a line
/// is printed unescaped.
async fn one_line() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(3, &[]).await?;
    let input = pipe("I \x1b[2Jpay\n")?;
    let output = chat(&cluster, "").arg("--name=x: hi\n1 bob").stdin(input).run_async().await?;
    assert_eq!((output.status, &*output.err), (0, ""));
    assert_eq!(output.out, "0 x\\u{3a} hi 1 bob: I \\u{1b}[2Jpay\n");
    Ok(())
}

/// Fails if every cause is reported as "no quorum", or if the client waits long for a cluster that
/// will never match.
async fn refused() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(3, &[]).await?;
    cluster.expect_warnings(&["connection closed: this is cluster"]);
    let file = cluster.cluster_file().display().to_string();
    let text = std::fs::read_to_string(&file)?;
    let name = format!("cluster = \"{}\"", cluster.cluster().name);
    assert!(text.contains(&name), "{text}");
    let other = format!("{file}.other");
    std::fs::write(&other, text.replace(&name, "cluster = \"hall\""))?;
    // A batch reports the refusal after its timeout. Any other client that waits for it is killed.
    for (line, input, status) in [
        ("chat --wait=1h", "hello\n", exit::CONFIG),
        ("chat --wait=1h", "", exit::CONFIG),
        ("chat --batch=1 --wait=5s", "", exit::CONFIG),
        ("status", "", exit::UNAVAILABLE),
        ("verify", "", exit::UNAVAILABLE),
    ] {
        let mut command = indelible(line);
        command.arg("--cluster-file").arg(&other);
        let report = piped(command, input)
            .await?
            .fails(status, "rejected the request: this is cluster ")?
            .err;
        assert!(!report.contains("no quorum"), "{line}: {report}");
    }
    piped(chat(&cluster, "--batch=1 --size=1000000"), "")
        .await?
        .fails(exit::USAGE, "is too long")?;
    Ok(())
}
