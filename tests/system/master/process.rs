//! Tests of the master program that no scripted case can cover: signals, parallel runs, a killed
//! master, and output that nobody reads.
//!
//! The tests find the servers among the master's descendants in `/proc`: a server's first argument
//! is `node`.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::TEXT_BYTES_MAX;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::master::{self, Master};
use crate::support::processes::{Process, ephemeral_ports, survivors};
use crate::support::{
    PROGRAM, Run, TIMEOUT, block_on, data, entries, exit, indelible, scale, until,
};

type Body = fn() -> Result<(), Failed>;

pub(crate) fn tests() -> Vec<Trial> {
    let all: [(&str, Body); 20] = [
        ("a_stopped_follower_does_not_stop_the_room", stopped_servers),
        ("a_killed_master_leaves_no_process_and_its_folder_goes", killed_master),
        ("a_master_that_nobody_reads_ends", nobody_reads),
        ("two_masters_live_side_by_side", side_by_side),
        ("children_hold_no_output", children_hold_no_output),
        ("ports_are_kept_and_not_ephemeral", ports),
        ("the_end_of_input_waits_for_nothing", end_waits_for_nothing),
        ("only_the_default_data_directory_is_replaced", unwritable_data),
        ("runs_share_no_parent_in_the_temporary_directory", shared_temporary),
        ("kept_folders_are_kept", retained_folders),
        ("a_bomb_of_zero_has_gone_off_when_the_next_command_comes", bomb_of_zero),
        ("all_clear_fills_a_skip_behind_a_full_window", skip_behind_full_window),
        ("messages_keep_their_order_after_the_widest_skip", order_after_widest_skip),
        ("the_command_is_plain_words", plain_words),
        ("a_large_room_starts", large_room),
        ("a_script_runs_however_it_was_saved", saved),
        ("a_message_that_is_too_long_is_reported", too_long),
        ("ignored_lines_are_named_on_request", ignored_lines),
        ("what_is_no_script_is_refused", no_script),
        ("runs_through_a_shell", shell),
    ];
    let all = all.into_iter().map(|(name, f)| Trial::test(format!("master::process::{name}"), f));
    let idle = scale::benchmark("master::process::forty_idle_all_clears", || timed_clears("", 40));
    let dark = scale::benchmark("master::process::ten_all_clears_without_a_majority", || {
        timed_clears("crashServer 0\ncrashServer 1\nsendMessage 0 second\n", 10)
    });
    all.chain([idle, dark]).collect()
}

/// Starts a master with this number of servers and clients, and waits until it has printed a first
/// message.
pub(super) fn started(data: &Path, servers: usize, clients: usize) -> Result<Master, Failed> {
    let mut master = Master::start(data)?;
    master.say(&format!("start {servers} {clients}"))?;
    master.say("sendMessage 0 first")?;
    master.say("allClear")?;
    master.say("printChatLog 0")?;
    assert_eq!(master.line(TIMEOUT)?, "0 0: first");
    Ok(master)
}

/// On a busy machine 51 servers take long to start. The master must wait for them, and print only
/// what the script requests. Fails if the start has a fixed timeout, or if pre-votes are so
/// frequent that no node has time to answer.
fn large_room() -> Result<(), Failed> {
    const LONGER: Duration = Duration::from_secs(120);
    let data = data()?;
    let servers = scale::count(7, 51);
    let script = format!("start {servers} 25\nsendMessage 24 hello\nallClear\nprintChatLog 0\n");
    let finished = Master::start(data.path())?.finish(script.as_bytes(), LONGER)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 24: hello\n");
    Ok(())
}

/// Fails if `allClear` fills only the first skip, so that the second dies with the leader.
fn skip_behind_full_window() -> Result<(), Failed> {
    let data = data()?;
    let script = "start 3 1\nskipSlots 4096\nskipSlots 2\nallClear\ncrashServer 0\n\
                  sendMessage 0 hello\nallClear\nprintChatLog 0\n";
    let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "4098 0: hello\n");
    Ok(())
}

/// Fails if several messages wait in the queue that a new leader drops when it fills the hole.
fn order_after_widest_skip() -> Result<(), Failed> {
    let script = b"start 3 3\nsendMessage 0 z\ncrashServer 0\nskipSlots 4096\nsendMessage 2 a\n\
                   sendMessage 1 b\nsendMessage 2 c\nsendMessage 0 d\nallClear\nprintChatLog 0\n";
    let output = String::from_utf8(master::script(script, TIMEOUT)?.output)?;
    assert_eq!(output, "0 0: z\n4097 2: a\n4098 1: b\n4099 2: c\n4100 0: d\n");
    Ok(())
}

/// Returns the server processes of a master.
pub(super) fn servers(master: &Master) -> Result<Vec<Process>, Failed> {
    let mut found = master.process()?.descendants();
    found.retain(|process| process.arguments().get(1).is_some_and(|word| word == "node"));
    found.sort();
    Ok(found)
}

/// Stops each follower in turn. Messages are decided meanwhile, and at the end all clients know
/// them. `suspended` also stops the leader, for which the master waits.
fn stopped_servers() -> Result<(), Failed> {
    const STOPPED: Duration = Duration::from_secs(2);
    let data = data()?;
    let mut master = started(data.path(), 3, 2)?;
    let servers = servers(&master)?;
    assert_eq!(servers.len(), 3, "three servers among the master's processes");
    let mut log = vec!["0 0: first".to_owned()];
    for (at, server) in servers.into_iter().enumerate().skip(1) {
        server.signal(Signal::STOP);
        let since = Instant::now();
        master.say(&format!("sendMessage 1 number {at} is stopped"))?;
        log.push(format!("{} 1: number {at} is stopped", log.len()));
        let shown = shows(&mut master, &log);
        std::thread::sleep(STOPPED.saturating_sub(since.elapsed()));
        server.signal(Signal::CONT);
        shown?;
        // The next server is stopped only when the system is idle. A message sent after the
        // `allClear` becomes visible only when that command has returned.
        master.say(&format!("allClear\nsendMessage 1 number {at} goes on"))?;
        log.push(format!("{} 1: number {at} goes on", log.len()));
        shows(&mut master, &log)?;
    }
    let wanted: String = log.iter().chain(&log).map(|line| format!("{line}\n")).collect();
    let finished = master.finish(b"printChatLog 0\nprintChatLog 1\n", TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), wanted);
    Ok(())
}

/// Requests the log of client 1 until it ends with the last line of `log`. All other lines must
/// already be there. Each request waits for the complete previous answer, so that no line is left
/// over.
fn shows(master: &mut Master, log: &[String]) -> Result<(), Failed> {
    const PAUSE: Duration = Duration::from_secs(1);
    let (last, known) = log.split_last().ok_or("nothing was sent")?;
    let end = Instant::now() + TIMEOUT;
    while Instant::now() < end {
        master.say("printChatLog 1")?;
        for line in known {
            assert_eq!(master.line(TIMEOUT)?, *line);
        }
        if let Ok(line) = master.line(PAUSE) {
            assert_eq!(line, *last);
            return Ok(());
        }
    }
    Err("nothing was decided while one of three servers stood still".into())
}

fn killed_master() -> Result<(), Failed> {
    let data = data()?;
    let master = started(data.path(), 3, 2)?;
    let family = master.process()?.descendants();
    assert!(family.len() >= 5, "five processes or more: {family:?}");
    assert!(!entries(data.path())?.is_empty(), "the run keeps its stores in its data folder");
    master.process()?.signal(Signal::KILL);
    assert_eq!(survivors(&family, TIMEOUT), [], "orphans of a killed master");
    drop(master);
    let next = started(data.path(), 1, 1)?;
    next.finish(b"", TIMEOUT)?.cleanly()?;
    assert_eq!(entries(data.path())?.len(), 0, "the next run removes what was left");
    Ok(())
}

fn nobody_reads() -> Result<(), Failed> {
    let data = data()?;
    let mut master = Master::unread(data.path())?;
    master.say("start 3 1")?;
    // The four processes are three servers, and the client that starts after them.
    let all = async || Ok(Some(master.process()?.descendants()).filter(|it| it.len() >= 4));
    let family = block_on(until("the master has four processes", all))?;
    master.close_unread();
    master.await_end(TIMEOUT)?;
    assert_eq!(survivors(&family, TIMEOUT), [], "orphans of a master that nobody read");
    Ok(())
}

/// The second master starts and ends while the first runs, and must not touch its folder.
fn side_by_side() -> Result<(), Failed> {
    let data = data()?;
    let first = started(data.path(), 3, 1)?;
    let second = started(data.path(), 3, 1)?;
    second.finish(b"crashServer 0\n", TIMEOUT)?.cleanly()?;
    let script = b"crashServer 0\ncrashServer 1\ncrashServer 2\nrestartServer 0\n\
        restartServer 1\nrestartServer 2\nsendMessage 0 x\nallClear\nprintChatLog 0\n";
    let finished = first.finish(script, TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: first\n1 0: x\n");
    assert_eq!(entries(data.path())?.len(), 0, "both have removed their folders");
    Ok(())
}

fn children_hold_no_output() -> Result<(), Failed> {
    let data = data()?;
    let master = started(data.path(), 2, 2)?;
    let process = master.process()?;
    let (output, errors) = (process.descriptor(1), process.descriptor(2));
    assert!(output.is_some() && errors.is_some(), "the master's own output");
    for child in process.descendants() {
        for number in 0..64 {
            let held = child.descriptor(number);
            let shared = held.is_some() && (held == output || held == errors);
            assert!(!shared, "{:?} holds {held:?}", child.arguments());
        }
    }
    Ok(())
}

/// A server's ports are outside the range of ephemeral ports, and stay the same after a restart.
fn ports() -> Result<(), Failed> {
    let data = data()?;
    let mut master = started(data.path(), 3, 1)?;
    let all = |servers: Vec<Process>| servers.iter().flat_map(|s| s.ports()).collect();
    let before: std::collections::BTreeSet<u16> = all(servers(&master)?);
    assert!(before.len() >= 3, "each server listens: {before:?}");
    let ephemeral = ephemeral_ports();
    assert!(!before.iter().any(|port| ephemeral.contains(port)), "{before:?} in {ephemeral:?}");
    for command in ["crashServer 1", "restartServer 1", "sendMessage 0 second", "allClear"] {
        master.say(command)?;
    }
    master.say("printChatLog 0")?;
    assert_eq!(master.line(TIMEOUT)?, "0 0: first");
    assert_eq!(master.line(TIMEOUT)?, "1 0: second");
    assert_eq!(before, all(servers(&master)?));
    Ok(())
}

fn end_waits_for_nothing() -> Result<(), Failed> {
    let script = b"start 3 1\ncrashServer 0\ncrashServer 1\nsendMessage 0 never decided";
    let finished = master::script(script, Duration::from_secs(10))?;
    assert_eq!(finished.output, b"");
    Ok(())
}

/// Not even root can create folders in `/proc`. Fails if a temporary directory replaces the one
/// that the user has named, or if it replaces the default silently in any command but the master.
fn unwritable_data() -> Result<(), Failed> {
    let temporary = data()?;
    let in_proc = |line: &str| {
        let mut command = indelible(line);
        command.current_dir("/proc").env("TMPDIR", temporary.path());
        command
    };
    for line in ["master", "demo kill", "bench --local 1"] {
        in_proc(&format!("{line} --data named")).run()?.fails(exit::MISSING, "named")?;
    }
    let warning = format!("using {} instead", temporary.path().display());
    in_proc("master --log info").run()?.fails(0, &warning)?;
    in_proc("bench --local 1 --clients 1 --seconds 1 --rate 10").run()?.fails(0, &warning)?;

    let script = b"start 1 1\nsendMessage 0 first\nallClear\nprintChatLog 0\n";
    let finished = Master::of(in_proc("master"))?.finish(script, TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: first\n");
    assert_eq!(entries(temporary.path())?.len(), 0, "the folders that the run made");
    Ok(())
}

/// Fails if runs share a parent directory, whose owner would lock out other users. Also fails if a
/// killed run's directory stays, or if a run removes a directory of a different program.
fn shared_temporary() -> Result<(), Failed> {
    let temporary = data()?;
    let start = || -> Result<Master, Failed> {
        let mut command = indelible("master");
        command.current_dir("/proc").env("TMPDIR", temporary.path());
        let mut master = Master::of(command)?;
        master.say("start 1 1\nsendMessage 0 first\nallClear\nprintChatLog 0")?;
        assert_eq!(master.line(TIMEOUT)?, "0 0: first");
        Ok(master)
    };
    let killed = start()?;
    let created = entries(temporary.path())?;
    assert!(matches!(&created[..], [run] if run.join("cluster.toml").exists()), "{created:?}");
    let family = killed.process()?.descendants();
    killed.process()?.signal(Signal::KILL);
    assert_eq!(survivors(&family, TIMEOUT), []);
    drop(killed);

    let foreign = temporary.path().join("run-1-foreign");
    std::fs::create_dir(&foreign)?;
    std::fs::write(foreign.join("lock"), "")?;
    start()?.finish(b"", TIMEOUT)?.cleanly()?;
    assert_eq!(entries(temporary.path())?, [foreign]);
    Ok(())
}

/// Fails if `--keep` removes the directory, or does not print it.
fn retained_folders() -> Result<(), Failed> {
    let data = data()?;
    let master = Master::start_with(data.path(), &["--keep"])?;
    let finished = master.finish(b"start 1 1\nsendMessage 0 x\nallClear\n", TIMEOUT)?;
    assert!(finished.status.success(), "{finished:?}");
    let kept = entries(data.path())?.pop().ok_or("the run's folder is gone")?.canonicalize()?;
    let expected = format!("indelible: keeping the data and logs in {}\n", kept.display());
    assert_eq!(String::from_utf8_lossy(&finished.errors), expected);
    Ok(())
}

/// The server must be dead when the next command comes. Otherwise the master would ignore an
/// immediate restart.
fn bomb_of_zero() -> Result<(), Failed> {
    let data = data()?;
    let mut script = b"timeBombLeader 0\nrestartServer 0\nrestartServer 1\n".repeat(5);
    script.extend(b"sendMessage 0 x\nallClear\nprintChatLog 0\n");
    let master = started(data.path(), 2, 1)?;
    let finished = master.finish(&script, TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: first\n1 0: x\n");
    Ok(())
}

/// Measures this number of `allClear` commands, which follow the commands in `before`.
fn timed_clears(before: &str, count: usize) -> Result<(Duration, Duration), Failed> {
    let data = data()?;
    let master = started(data.path(), 3, 1)?;
    let since = Instant::now();
    let script = format!("{before}{}printChatLog 0\n", "allClear\n".repeat(count));
    let finished = master.finish(script.as_bytes(), TIMEOUT)?.cleanly()?;
    let time = since.elapsed();
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: first\n");
    Ok((time, Duration::from_secs(2)))
}

/// Runs the master through a shell, as a grader does. The shell must end with the master.
fn shell() -> Result<(), Failed> {
    let data = data()?;
    let program = Path::new(*PROGRAM);
    let line = format!("'{}' master --data '{}'", program.display(), data.path().display());
    let mut command = Command::new("sh");
    command.arg("-c").arg(line);
    let script = b"start 3 1\nsendMessage 0 x\nallClear\nprintChatLog 0";
    let finished = Master::of(command)?.finish(script, TIMEOUT)?.cleanly()?;
    assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: x\n");
    Ok(())
}

/// The file `COMMAND` must hold plain words, so that `$(cat COMMAND)` works as well as a shell.
fn plain_words() -> Result<(), Failed> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("COMMAND");
    let text = std::fs::read_to_string(path)?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " ./_-".contains(c);
    assert_eq!(text.lines().count(), 1, "one line");
    assert!(text.trim_end().chars().all(is_plain), "plain words: {text:?}");
    assert_eq!(text.split_whitespace().next(), Some("target/release/indelible"));
    Ok(())
}

/// Fails if the master does not convert the script's encoding. Without the conversion, no line of
/// the script would be a command.
fn saved() -> Result<(), Failed> {
    let script = "start 1 1\nsendMessage 0 gr\u{fc}n\nallClear\nprintChatLog 0\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{script}").encode_utf16().flat_map(bytes).collect()
    };
    let variants = [
        ("a byte order mark", format!("\u{feff}{script}").into_bytes()),
        ("UTF-16 LE", utf16(u16::to_le_bytes)),
        ("UTF-16 BE", utf16(u16::to_be_bytes)),
        ("CRLF", script.replace('\n', "\r\n").into_bytes()),
    ];
    for (name, saved) in variants {
        let finished = master::script(&saved, TIMEOUT)?;
        assert_eq!(String::from_utf8_lossy(&finished.output), "0 0: gr\u{fc}n\n", "{name}");
    }
    Ok(())
}

/// Fails if a message that is too long is dropped without a report, or if it ends the run. The
/// second such message exceeds even the longest line that the master keeps.
fn too_long() -> Result<(), Failed> {
    let data = data()?;
    let most = TEXT_BYTES_MAX;
    let mut script = "start 1 1\n".to_owned();
    for length in [most, most + 1, 2 * most] {
        script += &format!("sendMessage 0 {}\n", "x".repeat(length));
    }
    script += "sendMessage 0 short\nallClear\nprintChatLog 0\n";
    let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?;
    let output = String::from_utf8_lossy(&finished.output);
    assert_eq!(output, format!("0 0: {}\n1 0: short\n", "x".repeat(most)));
    let errors = String::from_utf8_lossy(&finished.errors);
    let lines: Vec<_> = errors.lines().collect();
    let bytes = format!("cannot send a message of {} bytes: the limit is {most}", most + 1);
    assert!(lines.len() == 2 && lines[0].contains(&bytes), "{errors}");
    assert!(lines[0].contains("line 3: ignoring"), "{errors}");
    assert!(lines[1].contains("line 4: longer than"), "{errors}");
    assert!(finished.status.success(), "{}", finished.status);
    Ok(())
}

/// Fails if the master reports ignored lines by default, if it hides them with `--log info`, or if
/// `grade` does not warn of them.
fn ignored_lines() -> Result<(), Failed> {
    let data = data()?;
    let script = "start 1 1\ncrashserver 0\ncrashServer 7\nrestartServer 0\nsendMessage 0 hello\n\
                  allClear\nprintChatLog 0\n";
    let quiet = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?.cleanly()?;
    let verbose = Master::start_with(data.path(), &["--log", "info"])?;
    let verbose = verbose.finish(script.as_bytes(), TIMEOUT)?.without_wait_reports();
    assert_eq!([&*quiet.output, &*verbose.output], [b"0 0: hello\n"; 2]);
    let errors = String::from_utf8_lossy(&verbose.errors);
    let reasons = ["line 2: ignoring \"crashserver 0\"", "no server 7", "is already running"];
    assert_eq!(errors.lines().count(), reasons.len(), "{errors}");
    assert!(errors.lines().zip(reasons).all(|(line, reason)| line.contains(reason)), "{errors}");
    for (folder, file) in [("tests", "a.test"), ("solutions", "a.sol")] {
        std::fs::create_dir(data.path().join(folder))?;
        std::fs::write(data.path().join(folder).join(file), script)?;
    }
    std::fs::write(data.path().join("COMMAND"), "cat; echo")?;
    let graded = indelible("grade tests --limit 60s").current_dir(data.path()).run()?;
    graded.prints(0, "1 passed")?.fails(0, "tests/a.test: line 3: ignoring \"crashServer 7\"")?;
    Ok(())
}

/// Fails if the master treats a binary file as unknown commands. In that case the master would end
/// with success and without any message.
fn no_script() -> Result<(), Failed> {
    let data = data()?;
    for (bytes, why) in [
        (&b"PK\x03\x04\x14\0\0\0"[..], "line 1: found a NUL byte"),
        (b"\xff\xfes\0\n\0t", "line 2: incomplete UTF-16 character"),
        (b"s\0t\0a\0r\0t\0\n\0", "line 1: the text looks like UTF-16 without a byte order mark"),
        (b"start 1 1\rallClear\r", "line 1: the lines end in CR alone"),
    ] {
        let finished = Master::start(data.path())?.finish(bytes, TIMEOUT)?;
        let errors = String::from_utf8_lossy(&finished.errors);
        assert!(errors.contains(why), "{errors}");
        assert_eq!((finished.status.code(), errors.lines().count()), (Some(64), 1), "{errors}");
    }
    Ok(())
}
