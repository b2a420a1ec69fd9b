//! Tests of `grade`: its verdicts, its errors, and the processes that it terminates.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::Path;

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::{self, Need};
use crate::support::processes::{Process, survivors};
use crate::support::{PROGRAM, Run, TIMEOUT, command, data, indelible, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("master::grade::cleanup_kills_only_the_processes_of_the_case", leftovers),
        Trial::test("master::grade::a_case_that_kills_its_group_is_graded", kills_its_group),
        test("master::grade::a_case_ends_when_grade_is_terminated", terminated),
        test("master::grade::ctrl_c_reaches_a_case_as_sigint", interrupted),
        Trial::test("master::grade::a_case_can_set_terminal_modes", terminal_modes),
        Trial::test("master::grade::log_level_hides_script_warnings", script_warnings),
        Trial::test("master::grade::only_lenient_accepts_reordered_lines", lenient),
        need::test(
            "master::grade::an_inaccessible_directory_is_named",
            &[Need::Root, Need::Program("setpriv")],
            inaccessible_directory,
        ),
    ]
}

/// Fails if a denied lookup of `COMMAND` counts as a missing file, in the working directory or
/// under `--root`.
fn inaccessible_directory() -> Result<(), Failed> {
    let folder = submission("echo a")?;
    let closed = folder.path().canonicalize()?.join("closed");
    fs::DirBuilder::new().mode(0o000).create(&closed)?;
    for (directory, flags) in [(closed.as_path(), ""), (folder.path(), "--root closed")] {
        let mut grade = command("setpriv", "--bounding-set=-all --inh-caps=-all");
        grade.arg(*PROGRAM).arg("grade").arg(folder.path().join("a.test"));
        let output = grade.args(flags.split_whitespace()).current_dir(directory).run()?;
        assert_ne!(output.status, 0);
        assert!(output.err.contains(&*closed.to_string_lossy()), "{}", output.err);
        assert!(!output.err.contains("no such file") && !output.err.contains("no file named"));
    }
    Ok(())
}

fn submission(command: &str) -> Result<tempfile::TempDir, Failed> {
    let folder = data()?;
    for (name, text) in [("COMMAND", command), ("a.test", ""), ("a.sol", "a")] {
        fs::write(folder.path().join(name), text)?;
    }
    Ok(folder)
}

/// Fails if a case shares the process group of `grade`. That group excludes the test itself.
fn kills_its_group() -> Result<(), Failed> {
    let folder = submission("echo a; kill 0")?;
    let mut grade = indelible("grade a.test --times 2 --limit 60s");
    grade.process_group(0).current_dir(&folder).run()?.prints(0, "2 passed")?;
    Ok(())
}

/// Ctrl-C does not reach the group of a case. Fails if the case then outlives `grade`.
async fn terminated() -> Result<(), Failed> {
    let folder = submission("sleep 300 & echo $! > server; wait")?;
    let mut grade = indelible("grade a.test --limit 300s").current_dir(&folder).start()?;
    let server = started_server(folder.path()).await?;
    grade.signal(Signal::TERM)?;
    let left = survivors(&[server], TIMEOUT);
    server.signal(Signal::KILL);
    assert_eq!(left, []);
    Ok(())
}

/// Fails if the case gets a different signal first, or if a process that ignores signals survives.
async fn interrupted() -> Result<(), Failed> {
    let folder = submission(
        "trap ': > cleaned; exit' INT
        sh -c 'trap \"\" INT TERM; echo $$ > server; exec sleep 300' & wait",
    )?;
    // A test runner in the background ignores SIGINT, and its children would inherit that.
    let mut grade = command("env", "--default-signal=INT");
    let mut grade =
        grade.wrap(&indelible("grade a.test --limit 300s")).current_dir(&folder).start()?;
    let server = started_server(folder.path()).await?;
    grade.signal(Signal::INT)?;
    let left = survivors(&[server], TIMEOUT);
    server.signal(Signal::KILL);
    assert_eq!(left, []);
    assert!(folder.path().join("cleaned").exists());
    Ok(())
}

/// Waits until the case has written a process ID to the file `server`.
async fn started_server(folder: &Path) -> Result<Process, Failed> {
    let started = async || {
        let pid = fs::read_to_string(folder.join("server")).unwrap_or_default();
        Ok(pid.trim().parse().ok().and_then(Process::of))
    };
    until("the case starts", started).await
}

/// Fails if SIGTTOU suspends a case, which runs in a background process group.
fn terminal_modes() -> Result<(), Failed> {
    let folder = submission("stty echo < /dev/tty && echo a")?;
    let mut grade = command("env", "--default-signal=TTOU");
    grade.wrap(&indelible("grade a.test --limit 50s")).current_dir(&folder);
    let output =
        rexpect::session::spawn_command(grade, Some(TIMEOUT.as_secs() * 1000))?.exp_eof()?;
    assert!(output.contains("1 passed"), "{output}");
    Ok(())
}

/// Fails if an invalid line gets no warning by default, or if `make cases` cannot hide the warning.
fn script_warnings() -> Result<(), Failed> {
    let folder = submission("echo a")?;
    fs::write(folder.path().join("a.test"), "strat 3 1")?;
    indelible("grade a.test --limit 60s").current_dir(&folder).run()?.fails(0, "line 1")?;
    assert_eq!(
        indelible("grade a.test --limit 60s --log error").current_dir(&folder).run()?.err,
        ""
    );
    Ok(())
}

/// Fails if a log that is printed backward passes, or counts as passed with `--lenient`.
fn lenient() -> Result<(), Failed> {
    let folder = submission("echo b; echo a")?;
    fs::write(folder.path().join("a.sol"), "a\nb\n")?;
    let grade = |line| indelible(line).current_dir(&folder).run();
    grade("grade a.test --limit 60s")?.prints(1, "0 passed, 1 failed\n")?;
    let summary = "0 passed, 0 failed, 1 accepted by --lenient\n";
    grade("grade a.test --limit 60s --lenient")?.prints(0, summary).map(drop)
}

/// Waits for the end of a detached process. Then leaves a daemon behind, whose child is `server`.
const SUBMISSION: &str = "
    (sleep 0.1 & echo $! > brief)
    while kill -0 $(cat brief) 2> /dev/null; do sleep 0.1; done
    (setsid sh -c 'sleep 300 & echo $! > server; wait' > /dev/null 2>&1 &)
    until [ -s server ]; do sleep 0.1; done";

/// Fails if a process in another session survives its case, if an orphan stays a zombie, if
/// `grade` kills a job that it has inherited from its shell, or if it then loses its exit status.
fn leftovers() -> Result<(), Failed> {
    for (job, solution, status) in [("", "", 0), ("sleep 300 >&- 2>&- & echo $! > job;", "a", 1)] {
        let folder = data()?;
        for (name, text) in [("COMMAND", SUBMISSION), ("a.test", ""), ("a.sol", solution)] {
            fs::write(folder.path().join(name), text)?;
        }
        let line = format!("{job} exec \"$0\" grade a.test --limit 60s");
        let output = command("sh", "-c").args([&line, *PROGRAM]).current_dir(&folder).run()?;
        let survives = |name: &str| {
            let pid = fs::read_to_string(folder.path().join(name)).unwrap_or_default();
            let process = pid.trim().parse().ok().and_then(Process::of);
            process.filter(|it| it.is_alive()).inspect(|it| it.signal(Signal::KILL)).is_some()
        };
        assert_eq!([survives("server"), survives("job")], [false, !job.is_empty()]);
        output.prints(status, &format!("{status} failed"))?;
    }
    Ok(())
}
