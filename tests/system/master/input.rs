//! Tests that no part of a script gets lost between the master's input and its servers.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use super::failures::check_failure;
use crate::support::master::{self, Master};
use crate::support::{Run, TIMEOUT, data, exit, indelible};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("master::input::crash_and_restart_take_lists", lists),
        Trial::test("master::input::an_experiment_names_an_earlier_invalid_line", earlier_line),
        Trial::test("master::input::a_typo_on_a_terminal_is_only_reported", terminal),
        Trial::test("master::input::non_blocking_input_waits", non_blocking),
        Trial::test("master::input::a_read_error_fails_the_run", read_error),
    ]
}

/// Fails if a list spares a server, or stops at one that is already down or running.
fn lists() -> Result<(), Failed> {
    let script =
        b"start 5 1\ncrashServer 4\ncrashServer 4 0 1 # not 2\nsendMessage 0 a\nallClear\n\
        printChatLog 0\nprintText -\ncrashServer 2\nrestartServer 3 4 4 0\nallClear\n\
        printChatLog 0";
    assert_eq!(master::script(script, TIMEOUT)?.output, b"-\n0 0: a\n");
    Ok(())
}

/// Fails if the lines before the experiment do not run, or if its first command does.
fn earlier_line() -> Result<(), Failed> {
    let data = data()?;
    let script = b"start 1 1\nallclear\nsendMessage 0 a\nprintChatLog 0\nprintText late";
    let finished = Master::start(data.path())?.finish(script, TIMEOUT)?;
    check_failure(&finished, exit::USAGE, &["line 2: cannot execute \"allclear\"", "line 5"]);
    assert_eq!(finished.output, b"0 0: a\n");
    Ok(())
}

/// Fails if an invalid or impossible line ends the run, or if `help` lists no commands.
fn terminal() -> Result<(), Failed> {
    let data = data()?;
    let mut master = indelible("master --log error --data");
    master.arg(data.path()).stdin(Stdio::inherit());
    let mut terminal = rexpect::session::spawn_command(master, Some(TIMEOUT.as_secs() * 1000))?;
    for (lines, response) in [
        ("start 1 1\nhello", "line 2: ignoring \"hello\": unknown command; `help` lists"),
        ("help", "reconnect all servers"),
        ("healPartition\nprintDisk 0", "the server is running; crash it first"),
        ("crashServer 0, 1", "separated by spaces"),
        ("sendMessage 0 a\nallClear\nprintChatLog 0", "0 0: a"),
    ] {
        terminal.send_line(lines)?;
        terminal.exp_string(response)?;
    }
    terminal.send_control('d')?;
    terminal.exp_eof()?;
    Ok(())
}

/// Fails if the master takes an empty pipe for the end of the script.
fn non_blocking() -> Result<(), Failed> {
    let (reader, mut writer) = std::io::pipe()?;
    rustix::io::ioctl_fionbio(&reader, true)?;
    let mut child = indelible("master").stdin(reader).stdout(Stdio::piped()).start()?;
    let mut output = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    for text in ["first", "second"] {
        writeln!(writer, "printText {text}")?;
        assert_eq!(output.next().transpose()?.as_deref(), Some(text));
        std::thread::sleep(Duration::from_millis(200));
    }
    drop(writer);
    assert!(child.wait()?.success());
    Ok(())
}

/// Reading a directory fails with `EISDIR`.
fn read_error() -> Result<(), Failed> {
    let data = data()?;
    let output = indelible("master").stdin(File::open(data.path())?).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(70), "{errors}");
    assert!(errors.contains("cannot read standard input"), "{errors}");
    Ok(())
}
