//! Tests of jobs under `indelible lock` that are stopped by a signal.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::lock_command::{Holder, children, command, gone, listed, runs};
use super::lock_job::descendants;
use super::locks;
use crate::Role;
use crate::support::{self, Run, TestCluster, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::lock_stops::job_gets_one_signal_and_holds_the_lock_until_exit", stops),
        test("services::lock_stops::only_a_second_signal_from_a_user_kills_the_job", giving_up),
    ]
}

/// The role of this binary as a process that needs time to clean up.
pub(crate) const ROLES: &[(&str, Role)] = &[("worker", worker_role)];

const SIGNALS: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP, Signal::USR1, Signal::USR2];

/// The scripts of jobs: the shell becomes the worker, dies by a signal, or exits at one.
const ALONE: &str = "exec \"$@\"";
const DYING: &str = "ulimit -c 0; \"$@\" & wait";
const TRAPPING: &str = "trap 'exit 0' TERM INT QUIT; trap 'exit 1' HUP USR1 USR2; \"$@\" & wait";

/// The ways in which a signal is sent.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sender {
    /// To each process in a drawn order, as by systemd.
    Supervisor,
    /// To the process group, as by `kill %1`.
    Shell,
    /// To `lock`, and then to its group.
    Timeout,
    /// To `lock` alone.
    Kill,
}

/// Writes a line to a file for each signal, and `done` some milliseconds after the first one.
fn worker_role(words: &[String]) -> ExitCode {
    let [file, millis] = words else { return ExitCode::FAILURE };
    let mut file = File::create(file).expect("a new file");
    let clean_up = Duration::from_millis(millis.parse().expect("a number"));
    let mut signals =
        signal_hook::iterator::Signals::new(SIGNALS.map(Signal::as_raw)).expect("six");
    std::io::stdout().write_all(b"works\n").expect("a reader");
    for (earlier, _) in signals.forever().enumerate() {
        file.write_all(b"signal\n").expect("room");
        if earlier == 0 {
            let mut file = file.try_clone().expect("a descriptor");
            std::thread::spawn(move || {
                std::thread::sleep(clean_up);
                file.write_all(b"done\n").expect("room");
                std::process::exit(0)
            });
        }
    }
    ExitCode::FAILURE
}

/// A job in a process group of its own, whose worker runs.
struct Job {
    holder: Holder,
    worker: Pid,
    /// The file that the worker writes.
    record: PathBuf,
}

impl Job {
    async fn start(
        cluster: &TestCluster,
        lock: &str,
        script: &str,
        clean_up: Duration,
    ) -> Result<Job, Failed> {
        let record = cluster.path(lock);
        let words = ["lock", lock, "--ttl=1h", "--connect-timeout=1m", "--", "sh", "-c", script];
        let mut inner = command(&cluster.cluster_file(), &words);
        inner.arg("sh").arg(std::env::current_exe()?).args(["--role", "worker"]);
        inner.arg(&record).arg(clean_up.as_millis().to_string());
        // A test in the background of a shell ignores SIGINT and SIGQUIT.
        let mut job = support::command("env", "--default-signal");
        job.wrap(&inner).process_group(0);
        let holder = Holder::spawn(job, "works")?;
        let shell = holder.supervisor_and_command()?.1;
        let worker = children(shell).first().copied().unwrap_or(shell);
        let is_sentinel = |pid: &Pid| {
            let name = fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()));
            name.is_ok_and(|name| name == "signal-sentinel\n")
        };
        until("a sentinel", async || Ok(descendants(holder.pid()).iter().any(is_sentinel))).await?;
        Ok(Job { holder, worker, record })
    }

    fn stop(&self, sender: Sender, signal: Signal, rng: &mut Rng) -> Result<(), Failed> {
        let front = self.holder.pid();
        let mut all = [vec![front], descendants(front)].concat();
        rng.shuffle(&mut all);
        match sender {
            Sender::Supervisor => all.into_iter().try_for_each(|pid| kill_process(pid, signal))?,
            Sender::Shell => kill_process_group(front, signal)?,
            Sender::Timeout => {
                kill_process(front, signal).and(kill_process_group(front, signal))?
            }
            Sender::Kill => kill_process(front, signal)?,
        }
        Ok(())
    }
}

/// Fails if the lock is released when the shell ends, if a signal for the job is forwarded, if one
/// for `lock` alone is not, or if the keeper signals or kills a worker that is cleaning up.
async fn stops() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let mut rng = Rng::with_seed(scale::seed());
    for signal in SIGNALS {
        let mut rounds = Vec::new();
        for sender in [Sender::Supervisor, Sender::Shell, Sender::Timeout, Sender::Kill] {
            for script in [ALONE, DYING, TRAPPING] {
                rounds.push((sender, script));
            }
        }
        rng.shuffle(&mut rounds);
        rounds.truncate(scale::count(4, rounds.len()));
        let round = |(number, (sender, script))| {
            let lock = format!("{}-{number}", signal.as_raw());
            stop_once(&cluster, lock, script, (sender, signal), rng.fork())
        };
        try_join_all(rounds.into_iter().enumerate().map(round)).await?;
    }
    Ok(())
}

async fn stop_once(
    cluster: &TestCluster,
    lock: String,
    script: &str,
    (sender, signal): (Sender, Signal),
    mut rng: Rng,
) -> Result<(), Failed> {
    // The clean-up outlasts the 2 s that the keeper grants to a process which ignores SIGTERM.
    let job = Job::start(cluster, &lock, script, Duration::from_secs(3)).await?;
    let mut next = after(&cluster.cluster_file(), &lock, job.worker).await?;
    job.stop(sender, signal, &mut rng)?;
    let case = format!("{signal:?} from {sender:?} for `{script}`");
    let ended = next.ended().await.map_err(|failed| format!("{case}: {failed:?}"))?;
    assert!(ended.success(), "{case}: the next holder runs beside the worker");
    // A worker that outlives a hangup gets SIGTERM, unless it is done before the keeper looks.
    let has_outlived = signal == Signal::HUP && sender != Sender::Kill && script != ALONE;
    let record = fs::read_to_string(&job.record)?;
    assert!(
        record == "signal\ndone\n" || has_outlived && record == "signal\nsignal\ndone\n",
        "{case}: {record}"
    );
    job.holder.end().map(drop)
}

/// Queues a job that succeeds if `worker` is gone when it gets the lock.
async fn after(file: &Path, lock: &str, worker: Pid) -> Result<support::Child, Failed> {
    let check = format!("! grep -qs ') [^Z]' /proc/{}/stat", worker.as_raw_nonzero());
    let words = ["lock", lock, "-w", "10m", "--ttl=1h", "--connect-timeout=1m", "--label", "next"];
    let next = command(file, &words).args(["--", "sh", "-c", &check]).start()?;
    listed(file, lock, "next").await?;
    Ok(next)
}

/// Fails if a supervisor's second signal ends the wait for a worker, if a person's does not, or if
/// the lock is then released before the worker is dead.
async fn giving_up() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let mut rng = Rng::with_seed(scale::seed());
    for (sender, signal) in [(Sender::Shell, Signal::INT), (Sender::Kill, Signal::TERM)] {
        let job = Job::start(&cluster, "a", DYING, Duration::from_secs(120)).await?;
        let mut next = after(&cluster.cluster_file(), "a", job.worker).await?;
        let shell = job.holder.supervisor_and_command()?.1;
        for signal in [Signal::TERM, Signal::HUP] {
            job.stop(Sender::Supervisor, signal, &mut rng)?;
            gone(shell).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(runs(job.worker) && next.is_alive());
        }
        until("the worker is killed", async || {
            // The job may have ended since the last look.
            let _ = job.stop(sender, signal, &mut rng);
            Ok(!runs(job.worker))
        })
        .await?;
        assert!(next.ended().await?.success());
        job.holder.end()?;
    }
    Ok(())
}
