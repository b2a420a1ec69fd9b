//! Tests that the master reports what makes its output incomplete, and nothing else.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::process::{servers, started};
use crate::support::master::{self, Finished, Master};
use crate::support::need::{self, Need};
use crate::support::processes::{Process, survivors};
use crate::support::small_disk::SmallDisk;
use crate::support::{PROGRAM, Run, TIMEOUT, command, data, entries, exit};

/// The exit status after the failure of a client.
const INTERNAL: i32 = 70;

pub(super) fn tests() -> Vec<Trial> {
    let root = &[Need::Root];
    vec![
        Trial::test("master::failures::scripted_faults_are_silent", scripted_faults),
        Trial::test("master::failures::a_server_killed_from_outside_is_reported", killed_server),
        Trial::test(
            "master::failures::unrelated_exit_is_reported_despite_a_time_bomb",
            bomb_and_other_exit,
        ),
        Trial::test("master::failures::a_failed_restart_is_reported_with_its_cause", no_store),
        Trial::test("master::failures::a_dead_client_is_reported_at_the_end", killed_client),
        Trial::test("master::failures::a_rejected_message_is_reported", rejected),
        need::test("master::failures::only_a_full_disk_is_an_error", root, small_disk),
    ]
}

/// Checks that the master has failed with this status, and with one line that has all these texts.
pub(super) fn check_failure(finished: &Finished, status: i32, texts: &[&str]) {
    let errors = String::from_utf8_lossy(&finished.errors);
    assert_eq!((finished.status.code(), errors.lines().count()), (Some(status), 1), "{errors}");
    assert!(texts.iter().all(|text| errors.contains(text)), "{texts:?} in {errors}");
}

/// Sends a signal to a child of the master, and waits until the master can see its exit status.
fn end(child: Process, signal: Signal) {
    child.signal(signal);
    assert_eq!(survivors(&[child], TIMEOUT), []);
}

/// Fails if a crash, either kind of time bomb, or a message without a majority counts as an error.
fn scripted_faults() -> Result<(), Failed> {
    let restart = "restartServer 0\nrestartServer 1\nrestartServer 2\nallClear\n";
    let script = format!(
        "start 3 1\ntimeBombLeader 1\nsendMessage 0 a\nallClear\n{restart}\
         timeBombLeader 0\nallClear\n{restart}\
         crashServer 0\ncrashServer 1\nsendMessage 0 b\nallClear\nprintChatLog 0\n"
    );
    assert_eq!(master::script(script.as_bytes(), TIMEOUT)?.output, b"0 0: a\n");
    Ok(())
}

/// Fails if the end of the script or a later command overlooks the death, or if an earlier
/// scripted crash of the same server excuses it.
fn killed_server() -> Result<(), Failed> {
    for rest in ["", "printChatLog 0\n"] {
        let data = data()?;
        let mut master = started(data.path(), 1, 1)?;
        master.say("crashServer 0\nrestartServer 0\nprintChatLog 0")?;
        master.line(TIMEOUT)?;
        end(servers(&master)?[0], Signal::KILL);
        let finished = master.finish(rest.as_bytes(), TIMEOUT)?;
        check_failure(&finished, exit::UNAVAILABLE, &["node 0 exited unexpectedly", "SIGKILL"]);
        assert_eq!(finished.output, b"");
        assert_eq!(entries(data.path())?.len(), 0);
    }
    Ok(())
}

fn bomb_and_other_exit() -> Result<(), Failed> {
    let data = data()?;
    let mut master = started(data.path(), 1, 1)?;
    master.say("timeBombLeader 1000\nprintChatLog 0")?;
    master.line(TIMEOUT)?;
    end(servers(&master)?[0], Signal::TERM);
    check_failure(&master.finish(b"", TIMEOUT)?, exit::UNAVAILABLE, &["node 0 exited"]);
    Ok(())
}

/// Fails if the error does not quote the server's log, which is removed with the run's directory.
fn no_store() -> Result<(), Failed> {
    let data = data()?;
    let mut master = started(data.path(), 1, 1)?;
    master.say("crashServer 0\nprintChatLog 0")?;
    master.line(TIMEOUT)?;
    fs::remove_dir_all(entries(data.path())?[0].join("node-0"))?;
    let finished = master.finish(b"restartServer 0\nallClear\n", TIMEOUT)?;
    check_failure(&finished, exit::UNAVAILABLE, &["exit status: 66", "log ends with", "node-0"]);
    Ok(())
}

/// No command uses the dead client, as when its last message is rejected.
fn killed_client() -> Result<(), Failed> {
    let data = data()?;
    let master = started(data.path(), 1, 2)?;
    let mut children = master.process()?.descendants().into_iter();
    let client = children.find(|child| child.arguments().contains(&"--name=1".to_owned()));
    end(client.ok_or("no client 1")?, Signal::KILL);
    check_failure(&master.finish(b"", TIMEOUT)?, INTERNAL, &["client 1 exited unexpectedly"]);
    Ok(())
}

/// The master's servers keep no reserve, so this test restarts one through a script that asks for
/// more free space than any disk has. Fails if `allClear` takes a rejection for a reply.
fn rejected() -> Result<(), Failed> {
    let data = data()?;
    let (program, wrapper) = (data.path().join("indelible"), data.path().join("wrapper"));
    fs::hard_link(*PROGRAM, &program)?;
    let exabyte = 1_u64 << 60;
    let script = format!("#!/bin/bash\nexec '{PROGRAM}' \"${{@/min-free=0/min-free={exabyte}}}\"");
    // A file that this process has open for writing could be busy when it is executed.
    command("tee", "").arg(&wrapper).run_with(script)?.success()?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let mut command = command(&program, "master");
    command.current_dir(&data);
    let mut master = Master::of(command)?;
    master.say("start 1 1\nsendMessage 0 first\nallClear\ncrashServer 0\nprintChatLog 0")?;
    master.line(TIMEOUT)?;
    fs::rename(wrapper, program)?;
    // The server accepts messages until it has measured its disk.
    let script = format!("restartServer 0\n{}", "sendMessage 0 more\nallClear\n".repeat(10_000));
    let finished = master.finish(script.as_bytes(), TIMEOUT)?;
    check_failure(&finished, INTERNAL, &["client 0 exited", "a message was rejected: "]);
    Ok(())
}

/// A server with the default reserve would reject messages below 100 MiB of free space.
fn small_disk() -> Result<(), Failed> {
    let disk = SmallDisk::mount(400)?;
    disk.fill_until(80)?;
    let mut master = started(disk.path(), 1, 1)?;
    master.say(&format!("{}printChatLog 0", "sendMessage 0 more\nallClear\n".repeat(20)))?;
    for _ in 0..=20 {
        master.line(TIMEOUT)?;
    }
    disk.fill()?;
    let script = format!("sendMessage 0 {}\nallClear\n", "x".repeat(100_000)).repeat(200);
    let finished = master.finish(script.as_bytes(), TIMEOUT)?;
    check_failure(&finished, exit::UNAVAILABLE, &["node 0 exited unexpectedly", "is full"]);
    Ok(())
}
