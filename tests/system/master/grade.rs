//! Tests of which processes `grade` ends.

use std::fs;

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::processes::Process;
use crate::support::{PROGRAM, Run, command, data};

pub(super) fn tests() -> Vec<Trial> {
    vec![Trial::test("master::grade::a_case_leaves_no_process_and_others_live_on", leftovers)]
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
        let output = command("sh", "-c").args([&line, PROGRAM]).current_dir(&folder).run()?;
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
