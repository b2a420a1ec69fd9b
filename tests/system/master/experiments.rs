//! Tests of the master's commands for durability experiments. `cases` runs `tests/experiments`.

use std::fs;

use libtest_mimic::{Failed, Trial};

use super::failures::check_failure;
use super::replay::check_page;
use crate::cli::demo_power::under_filter;
use crate::support::master::{self, Master};
use crate::support::need::{self, Need};
use crate::support::{Run, TIMEOUT, data, exit, indelible};

/// The start of a script, after which every disk holds the message `a`.
const TRACKED: &str = "trackDisks\nstart 3 1\nsendMessage 0 a\nallClear\n";

pub(super) fn tests() -> Vec<Trial> {
    let name = |name| format!("master::experiments::{name}");
    let (seccomp, gcc) = (Need::SeccompListener, Need::Program("gcc"));
    vec![
        Trial::test(name("disks_and_clients_need_no_tracking"), untracked),
        need::test(&name("an_impossible_command_is_an_error"), &[seccomp], impossible),
        need::test(&name("all_clear_returns_while_disks_are_stalled"), &[seccomp], stalled),
        need::test(&name("a_refusal_after_lost_data_is_a_scripted_crash"), &[seccomp], refusal),
        need::test(&name("a_client_that_outlives_lost_data_is_reported"), &[seccomp], outlived),
        need::test(&name("a_refusal_is_reported_on_request"), &[seccomp], reported_refusal),
        need::test(&name("two_values_in_one_slot_are_an_error"), &[seccomp], forked),
        need::test(&name("an_unnoticed_second_value_is_an_error"), &[seccomp], unnoticed_fork),
        need::test(&name("all_clear_returns_with_a_server_ahead"), &[seccomp], server_ahead),
        need::test(&name("long_messages_survive_power_failures"), &[seccomp], long_messages),
        need::test(&name("grade_skips_only_what_cannot_run"), &[seccomp, gcc], unsupported),
    ]
}

/// Fails if `printDisk` escapes a message, or if a restarted client has a different name.
fn untracked() -> Result<(), Failed> {
    let script = b"start 1 1\nsendMessage 0 \\n\t\xff\nallClear\ncrashClient 0\nallClear\n\
        restartClient 0\nsendMessage 0\nallClear\nprintChatLog 0\ncrashServer 0\nprintDisk 0";
    assert_eq!(master::script(script, TIMEOUT)?.output, b"0 0: \\n\t\xff\n1 0: \n".repeat(2));
    Ok(())
}

/// Fails if one of these lines is ignored.
fn impossible() -> Result<(), Failed> {
    let stalled = "trackDisks\nstart 1 0\nstallDisk 0\n";
    let cases = [
        ("", "cutPower", "expected `cutPower SERVER...`"),
        ("start 1 0\n", "cutPower 0", "requires `trackDisks`"),
        ("start 1 0\n", "partition", "expected `partition SERVER...`"),
        ("start 1 0\n", "partition 0 1", "there is no server 1"),
        ("", "healPartition", "no valid `start`"),
        ("start 1 0\n", "printDisk 0", "the server is running"),
        ("start 1 1\n", "restartClient 0", "already running"),
        ("start 1 1\ncrashClient 0\n", "crashClient 0", "already down"),
        ("start 1 1\ncrashClient 0\n", "printChatLog 0", "the client is down"),
        (stalled, "ignoreFsync 0", "a stalled disk"),
        (&format!("{stalled}crashServer 0\n"), "restartServer 0", "disk is stalled"),
        (&format!("{stalled}crashServer 0\n"), "printDisk 0", "run `cutPower` first"),
        ("trackDisks\nstart 1 0\n", "crashServer 1", "there is no server 1"),
        ("start 1 0\n", "partion 0", "did you mean `partition`"),
        ("start 2 0\n", "partition 0 1", "cannot have all of them"),
        ("", "start 64 1", "1 to 63 servers"),
    ];
    for (before, line, reason) in cases {
        let data = data()?;
        let script = format!("{before}{line}");
        let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?;
        let place = format!("line {}: cannot execute \"{line}\"", script.lines().count());
        check_failure(&finished, exit::USAGE, &[&place, reason]);
    }
    Ok(())
}

/// Fails if `allClear` hangs, or returns before the working disks have all that they can get.
fn stalled() -> Result<(), Failed> {
    let both = "0 0: a\n1 0: b\n";
    let cases = [
        // Idle servers never notice the stall.
        ("stallDisk 0 1 2\nallClear\nprintChatLog 0", "0 0: a\n"),
        ("stallDisk 0\nsendMessage 0 b\nallClear\nprintChatLog 0", both),
        // The leader blocks in the promise with which it would fill the hole.
        ("skipSlots 1\nstallDisk 0\nsendMessage 0 b\nallClear\nprintChatLog 0", "0 0: a\n2 0: b\n"),
        ("stallDisk 0 1\nsendMessage 0 b\nallClear\ncutPower 2\nprintDisk 2", both),
        (
            "stallDisk 2\nsendMessage 0 b\nallClear\ncrashServer 2\ncutPower 2\nprintDisk 2",
            "0 0: a\n",
        ),
    ];
    for (rest, expected) in cases {
        let output = master::script(format!("{TRACKED}{rest}").as_bytes(), TIMEOUT)?.output;
        assert_eq!(String::from_utf8(output)?, expected, "{rest}");
    }
    Ok(())
}

/// Fails if the disks miss a write within a large file, or keep one that was not fsynced.
fn long_messages() -> Result<(), Failed> {
    let text = "x".repeat(190_000);
    let messages = format!("sendMessage 0 {text}\nallClear\n").repeat(24);
    let script = format!(
        "trackDisks\nstart 1 1\n{messages}cutPower 0\nrestartServer 0\n{messages}stallDisk 0\n\
         sendMessage 0 {text}\ncutPower 0\nprintDisk 0"
    );
    let expected: Vec<String> = (0..48).map(|slot| format!("{slot} 0: {text}\n")).collect();
    for mode in ["sled", "tail"] {
        let data = data()?;
        let master = Master::start_with(data.path(), &["--commit", mode])?;
        let output = master.finish(script.as_bytes(), TIMEOUT * 5)?.cleanly()?.output;
        assert!(output == expected.concat().as_bytes(), "{} bytes in {mode} mode", output.len());
    }
    Ok(())
}

/// Fails if the exit of a rolled-back server ends the run, or if the replay omits a fault.
fn refusal() -> Result<(), Failed> {
    let data = data()?;
    let page = data.path().join("run.html");
    let script = format!(
        "{TRACKED}ignoreFsync 2\nsendMessage 0 b\nallClear\ncutPower 2\nprintDisk 2\n\
         restartServer 2\nallClear\nstallDisk 1\nprintChatLog 0"
    );
    let master = Master::start_with(data.path(), &["--replay", &page.to_string_lossy()])?;
    let finished = master.finish(script.as_bytes(), TIMEOUT)?.cleanly()?;
    assert_eq!(finished.output, b"0 0: a\n0 0: a\n1 0: b\n");
    let texts = [
        "The disk of node 2 now ignores fsync.",
        "Node 2 loses power.",
        "The disk of node 2 holds these messages",
        "Node 2 exits with status 74.",
        "The disk of node 1 stalls",
    ];
    check_page(&page, &texts)
}

/// Fails if `--log info` does not explain why a restarted server is down, or does so twice.
fn reported_refusal() -> Result<(), Failed> {
    let data = data()?;
    let script = format!(
        "{TRACKED}ignoreFsync 2\nsendMessage 0 b\ncutPower 2\nrestartServer 2\nallClear\nallClear"
    );
    let master = Master::start_with(data.path(), &["--log", "info"])?;
    let finished = master.finish(script.as_bytes(), TIMEOUT)?.without_wait_reports();
    check_failure(&finished, 0, &["server 2 exited because its disk had ignored fsync"]);
    Ok(())
}

/// Fails if the exits after a fork count as scripted crashes, or if the error blames clones.
fn forked() -> Result<(), Failed> {
    // In the second script, the honest server 2 is on the side that stops.
    for (fault, forgetful, last) in
        [("ignoreFsync 0 1", "0", "2"), ("cutPower 2\nignoreFsync 1", "2", "0")]
    {
        let script = format!(
            "{TRACKED}{fault}\nsendMessage 0 b\ncrashClient 0\ncutPower 0 1 2\nrestartServer 1\n\
             restartServer {forgetful}\nrestartClient 0\nsendMessage 0 c\nrestartServer {last}\n\
             allClear"
        );
        let data = data()?;
        let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?;
        let texts = ["two different values in slot 1", "--keep", "audit"];
        check_failure(&finished, exit::UNAVAILABLE, &texts);
    }
    Ok(())
}

/// Server 2 stays down with the lost message, so no server can notice the second value. Fails if
/// `allClear` or the end of the script overlooks that value, or overlooks it if it is a no-op.
fn unnoticed_fork() -> Result<(), Failed> {
    let endings = [
        "restartClient 0\nsendMessage 0 c\nallClear\nprintText late",
        "restartClient 0\nsendMessage 0 c",
        "skipSlots 1\nallClear\nprintText late",
    ];
    for ending in endings {
        let script = format!(
            "{TRACKED}ignoreFsync 0 1\nsendMessage 0 b\ncrashClient 0\ncutPower 0 1 2\n\
             restartServer 0 1\n{ending}"
        );
        let data = data()?;
        let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?;
        check_failure(&finished, exit::UNAVAILABLE, &["two different values in slot 1"]);
        assert_eq!(finished.output, b"");
    }
    Ok(())
}

/// Two servers forget a message and elect a leader, before the third returns with that message.
/// Fails if `allClear` waits for that server to agree with the leader.
fn server_ahead() -> Result<(), Failed> {
    let script = format!(
        "{TRACKED}ignoreFsync 0 1\nsendMessage 0 b\nallClear\ncrashClient 0\ncutPower 0 1 2\n\
         restartServer 0\nrestartServer 1\nallClear\nrestartServer 2\nallClear\n\
         crashServer 2\nprintDisk 2"
    );
    assert_eq!(master::script(script.as_bytes(), TIMEOUT)?.output, b"0 0: a\n1 0: b\n");
    Ok(())
}

/// Fails if `allClear` waits forever for a message whose predecessor the cluster has lost.
fn outlived() -> Result<(), Failed> {
    let script = "trackDisks\nstart 1 1\nsendMessage 0 a\nallClear\nignoreFsync 0\nsendMessage 0 b\n\
        allClear\ncutPower 0\nrestartServer 0\nsendMessage 0 c\nallClear";
    let data = data()?;
    let finished = Master::start(data.path())?.finish(script.as_bytes(), TIMEOUT)?;
    check_failure(&finished, exit::USAGE, &["line 11", "does not accept the messages of client 0"]);
    Ok(())
}

/// Fails if `grade` takes status 69 for a skip, or skips a case that has no `trackDisks`.
fn unsupported() -> Result<(), Failed> {
    let folder = data()?;
    let files = [
        ("COMMAND", "exit 69"),
        ("a.test", "trackDisks"),
        ("b.test", "# trackDisks"),
        ("a.sol", "a"),
        ("b.sol", "b"),
    ];
    for (name, text) in files {
        fs::write(folder.path().join(name), text)?;
    }
    let without_seccomp = |line| under_filter(folder.path(), "listen", line)?.run();
    without_seccomp("master a.test")?.fails(exit::UNAVAILABLE, "already uses seccomp")?;
    without_seccomp("grade .")?.prints(1, "0 passed, 1 failed, 1 skipped\n")?;
    indelible("grade .").current_dir(&folder).run()?.prints(1, "0 passed, 2 failed\n")?;
    Ok(())
}
