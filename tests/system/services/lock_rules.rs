//! Tests of the rules of `docs/locks.md` for the start and the stop of a job, beside flock(1).

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::lock_command::{Holder, children, command, listed};
use super::lock_job::descendants;
use super::locks;
use crate::support::control_groups::ControlGroups;
use crate::support::need::Need;
use crate::support::processes::Process;
use crate::support::{self, Child, PROGRAM, Run, TestCluster, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let tools = [Need::Program("script"), Need::Program("flock")];
    vec![
        test_if("services::lock_rules::each_kind_of_job_stops_as_documented", &tools, async || {
            table(&WAYS).await
        }),
        test_if(
            "services::lock_rules::jobs_stop_as_documented_when_lock_is_pid_1",
            &[Need::Root, Need::Container],
            async || table(&[Way::Process1]).await,
        ),
        test_if(
            "services::lock_rules::a_job_under_su_holds_the_lock",
            &[Need::Root, Need::Program("su")],
            under_su,
        ),
        test("services::lock_rules::only_an_adopted_process_is_a_daemon", daemons),
        test_if(
            "services::lock_rules::stopping_the_unit_signals_each_process_once",
            &[Need::Root, Need::ControlGroups],
            units,
        ),
        test("services::lock_rules::sighup_stops_the_job_only_if_the_command_exits", hangups),
        test("services::lock_rules::service_started_by_a_fast_trap_survives", fast_trap),
        test(
            "services::lock_rules::lock_covers_the_next_step_of_an_unsignaled_worker",
            later_steps,
        ),
        test("services::lock_rules::lock_dies_of_sigint_alone", interrupts),
        test("services::lock_rules::a_late_grant_runs_its_command", late_grant),
        test_if("services::lock_rules::file_capabilities_do_no_harm", &[Need::Root], capabilities),
    ]
}

const MANUAL: &str = include_str!("../../../docs/locks.md");

/// Runs until the test removes the file `run`, or its folder.
const IDLE: &str = "while [ -e run ]; do sleep 0.2; done";

/// The start of the process that the tests observe. It records its signals and goes on, as in
/// a long clean-up. Its name is hard to parse, and it is too old to be taken for a trap's.
const SUBJECT: &str = "for s in INT HUP TERM; do trap \"echo $s >>record\" $s; done
    printf 'a) b (c' >/proc/$$/comm; sleep 0.5; : >up";

/// The time after which the keeper has recognized a new daemon, even on a busy machine.
const RECOGNITION: Duration = Duration::from_secs(3);

/// The ways to start and stop a job.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    CtrlC,
    /// A terminal closes, whose session the locking program leads.
    Hangup,
    Group,
    AllProcesses,
    Alone,
    /// SIGTERM for the locking program, its children, and each process of the same file.
    Selected,
    /// SIGTERM for an outer `lock` alone, whose command is a shell that runs the inner one.
    Nested,
    NestedGroup,
    Process1,
}

const WAYS: [Way; 8] = [
    Way::CtrlC,
    Way::Hangup,
    Way::Group,
    Way::AllProcesses,
    Way::Alone,
    Way::Selected,
    Way::Nested,
    Way::NestedGroup,
];

/// The kinds of jobs, by the role of the subject.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Plain,
    Worker,
    Daemon,
    TrapsDaemon,
    Ignoring,
}

impl Kind {
    fn script(self) -> String {
        let start = match self {
            Kind::Plain => "exec sh \"$SUBJECT\"",
            Kind::Worker => "trap 'exit 1' INT HUP TERM; sh \"$SUBJECT\" &",
            Kind::Daemon => "setsid -f sh \"$SUBJECT\"",
            Kind::TrapsDaemon => {
                "trap 'sleep 1; nohup sh \"$SUBJECT\" &
                while [ -e run -a ! -e up ]; do sleep 0.2; done; exit 1' INT HUP TERM; : >trapped"
            }
            Kind::Ignoring => "(trap '' INT HUP TERM; exec sh \"$SUBJECT\") &",
        };
        format!("{start}\n{IDLE}")
    }
}

/// What becomes of the subject.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    /// It gets these signals, and the lock is held until it ends.
    Holds(&'static str),
    /// It gets no signal, and runs on without the lock.
    Free,
    Killed,
}

fn under_lock(way: Way, kind: Kind) -> Outcome {
    match (kind, way) {
        (Kind::Plain, Way::CtrlC) => Outcome::Holds("INT\n"),
        (Kind::Plain, Way::Hangup) => Outcome::Holds("HUP\n"),
        (Kind::Plain | Kind::Worker, _) | (Kind::Daemon, Way::AllProcesses) => {
            Outcome::Holds("TERM\n")
        }
        (Kind::Ignoring, _) | (_, Way::Process1) => Outcome::Killed,
        (Kind::Daemon | Kind::TrapsDaemon, _) => Outcome::Free,
    }
}

/// Returns the outcome under flock, if that has an answer, and the manual's row if `lock` differs.
fn under_flock(way: Way, kind: Kind) -> Option<(Outcome, Option<&'static str>)> {
    let (signals, row) = match (kind, way) {
        // flock has no helpers, ignores signals as process 1, and alone never triggers the trap.
        (_, Way::Selected | Way::Process1) | (Kind::TrapsDaemon, Way::Alone | Way::Nested) => {
            return None;
        }
        (_, Way::Alone | Way::Nested) => ("", "Only the locking process receives the signal"),
        (Kind::Worker, Way::CtrlC) => ("", "A child process misses or survives the signal"),
        (Kind::Worker, Way::Hangup) => ("HUP\n", "A child process misses or survives the signal"),
        (Kind::Plain | Kind::Worker, _) | (Kind::Daemon, Way::AllProcesses) => {
            return Some((under_lock(way, kind), None));
        }
        (Kind::Ignoring, _) => ("", "A child process ignores SIGTERM"),
        (Kind::Daemon, _) => ("", "A daemon misses the signal"),
        (Kind::TrapsDaemon, _) => ("", "A signal handler starts a daemon"),
    };
    Some((Outcome::Holds(signals), Some(row)))
}

/// A job with a folder and a lock of its own.
struct Job {
    child: Child,
    folder: PathBuf,
    /// A shell command that fails if the lock is held.
    probe: String,
}

impl Job {
    /// The job runs under flock if its name begins with that word.
    fn start(cluster: &TestCluster, name: &str, way: Way, script: &str) -> Result<Job, Failed> {
        let folder = cluster.path(name);
        fs::create_dir(&folder)?;
        fs::write(folder.join("run"), "")?;
        fs::write(folder.join("job"), script)?;
        fs::write(folder.join("subject"), format!("{SUBJECT}\n{IDLE}\necho done >>record"))?;
        let file = cluster.cluster_file().display().to_string();
        let lock = |words: &str| match name.starts_with("flock") {
            true => format!("flock {words}"),
            false => format!("{PROGRAM} lock -f {file} --ttl=1h --connect-timeout=1m {words} --"),
        };
        let outer = lock(name);
        let line = match way {
            // The shell stays, because its end would be a hangup.
            Way::CtrlC => format!("trap : INT; {outer} sh job >>log 2>&1; read line"),
            Way::Nested | Way::NestedGroup => {
                format!("exec {outer} sh -c '{} sh job; exit'", lock(&format!("{name}-inner")))
            }
            Way::Process1 => format!("exec unshare --pid --fork --mount-proc {outer} sh job"),
            _ => format!("exec {outer} sh job >>log 2>&1"),
        };
        // A test in the background of a shell ignores SIGINT.
        let mut job = support::command("env", "--default-signal SHELL=/bin/sh");
        match way {
            Way::CtrlC | Way::Hangup => job.args(["script", "-qc", &line, "/dev/null"]),
            _ => job.args(["sh", "-c", &line]),
        };
        job.current_dir(&folder).env("SUBJECT", folder.join("subject")).process_group(0);
        job.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(folder.join("log"))?);
        Ok(Job { child: job.start()?, folder, probe: lock(&format!("-n {name}")) + " true" })
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.folder.join(file)).unwrap_or_default()
    }

    async fn until_file(&self, file: &str, text: &str) -> Result<(), Failed> {
        let what = format!("{:?} has {text:?}", self.folder.join(file));
        until(&what, async || Ok(self.folder.join(file).exists() && self.read(file).contains(text)))
            .await
    }

    /// Returns the subject, and any child that it has just forked.
    fn subject(&self) -> Vec<Process> {
        let script = self.folder.join("subject");
        Process::who(|word| script.as_os_str() == word)
    }

    async fn is_free(&self) -> Result<bool, Failed> {
        // Gives a wrong signal or release the time to happen, and keeps the costly probes rare.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut probe = support::command("sh", "-c");
        Ok(probe.arg(&self.probe).current_dir(&self.folder).run_async().await?.status == 0)
    }

    fn stop(&mut self, way: Way) -> Result<(), Failed> {
        let top = Pid::from_child(&self.child);
        let program = |pid: Pid| fs::read_link(format!("/proc/{}/exe", pid.as_raw_pid())).ok();
        let mut targets = [vec![top], descendants(top)].concat();
        match way {
            Way::CtrlC => {
                return Ok(self.child.stdin.as_mut().ok_or("a pipe")?.write_all(b"\x03")?);
            }
            Way::Hangup => return self.child.signal(Signal::KILL),
            Way::Group | Way::NestedGroup => return Ok(kill_process_group(top, Signal::TERM)?),
            // flock does not adopt a daemon.
            Way::AllProcesses => {
                targets.extend(self.subject().iter().filter_map(|it| Pid::from_raw(it.pid as i32)))
            }
            Way::Alone | Way::Nested => targets = vec![top],
            Way::Selected => {
                targets.retain(|it| program(*it) == program(top) || children(top).contains(it))
            }
            Way::Process1 => targets = children(top),
        }
        targets.sort_by_key(|pid| pid.as_raw_pid());
        targets.dedup();
        for pid in targets {
            let _ended_meanwhile = kill_process(pid, Signal::TERM);
        }
        Ok(())
    }

    /// Checks the outcome for the subject, and lets it end.
    async fn expect(&self, outcome: Outcome) -> Result<(), Failed> {
        let case = format!("{:?}: {outcome:?}", self.folder);
        if let Outcome::Holds(signals) = outcome {
            until(&case, async || Ok(self.read("record").contains(signals))).await?;
            assert!(!self.is_free().await?, "{case}: two holders");
        } else {
            until(&case, async || self.is_free().await).await?;
        }
        fs::remove_file(self.folder.join("run"))?;
        until(&case, async || Ok(self.is_free().await? && self.subject().is_empty())).await?;
        let record = match outcome {
            Outcome::Holds(signals) => format!("{signals}done\n"),
            Outcome::Free => "done\n".to_owned(),
            Outcome::Killed => String::new(),
        };
        assert_eq!(self.read("record"), record, "{case}: {}", self.read("log"));
        Ok(())
    }
}

/// Fails if the sentinel is selected with `lock`, if work is missed, signalled twice or killed in
/// its clean-up, if a daemon counts as work, or if a wait or a kill is not logged.
async fn table(ways: &[Way]) -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    for kind in [Kind::Plain, Kind::Worker, Kind::Daemon, Kind::TrapsDaemon, Kind::Ignoring] {
        try_join_all(ways.iter().map(|way| compare(&cluster, *way, kind))).await?;
    }
    Ok(())
}

async fn compare(cluster: &TestCluster, way: Way, kind: Kind) -> Result<(), Failed> {
    let stopped = async |program: &str| {
        let name = format!("{program}-{way:?}-{kind:?}");
        let mut job = Job::start(cluster, &name, way, &kind.script())?;
        job.until_file(if kind == Kind::TrapsDaemon { "trapped" } else { "up" }, "").await?;
        if kind == Kind::Daemon {
            tokio::time::sleep(RECOGNITION).await;
        }
        job.stop(way)?;
        job.until_file("up", "").await.map(|()| job)
    };
    let job = stopped("lock").await?;
    match kind {
        Kind::Worker => job.until_file("log", "waiting for these processes: ").await?,
        Kind::Ignoring => {
            let is_kill = |line: &str| {
                line.contains("sent SIGKILL to process ") && line.contains("(a) b (c)")
            };
            let what = format!("{:?} reports SIGKILL", job.folder.join("log"));
            until(&what, async || Ok(job.read("log").lines().any(is_kill))).await?;
        }
        Kind::Plain | Kind::Daemon | Kind::TrapsDaemon => (),
    }
    if way == Way::Process1 && under_lock(way, kind) == Outcome::Killed {
        until("the container ends", async || Ok(job.subject().is_empty())).await?;
    }
    job.expect(under_lock(way, kind)).await?;
    let Some((outcome, row)) = under_flock(way, kind) else { return Ok(()) };
    assert!(row.is_none_or(|row| MANUAL.contains(&format!("| {row} |"))), "{row:?}");
    stopped("flock").await?.expect(outcome).await
}

/// `su` kills its shell at the stop, which orphans the subject. Fails if every process in a
/// different session is a daemon.
async fn under_su() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    // `su` creates no session for root. The other user may lack access to the parent directories,
    // so the absolute path only identifies the subject.
    let script = "chmod a+rwx . subject
        exec su -m -s /bin/sh nobody -c 'sh subject \"$SUBJECT\"; exit'";
    let check = async |way| {
        let mut job = Job::start(&cluster, &format!("{way:?}"), way, script)?;
        job.until_file("up", "").await?;
        job.stop(way)?;
        job.expect(Outcome::Holds("TERM\n")).await
    };
    try_join_all([Way::Group, Way::Alone].map(check)).await.map(drop)
}

/// Fails if a different session alone makes a daemon, if a process that the stop has orphaned is
/// one, if a daemon's descendants are work, or if a trap's service must be adopted to be spared.
async fn daemons() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let work = Outcome::Holds("TERM\n");
    let in_trap = "trap 'sleep 1; setsid sh \"$SUBJECT\" &
        while [ -e run -a ! -e up ]; do sleep 0.2; done; exit 1' TERM; : >trapped";
    let cases = [
        ("orphaned", "setsid sh \"$SUBJECT\" &", "up", work),
        ("attached", "trap 'sleep 2; exit 1' TERM; setsid sh \"$SUBJECT\" &", "up", work),
        ("daemon", "setsid -f sh \"$SUBJECT\"", "up", Outcome::Free),
        ("helper", "setsid -f sh -c 'setsid sh \"$SUBJECT\" & wait'", "up", Outcome::Free),
        ("trap", in_trap, "trapped", Outcome::Free),
    ];
    let check = async |(name, start, ready, outcome)| {
        let mut job = Job::start(&cluster, name, Way::Group, &format!("{start}\n{IDLE}"))?;
        job.until_file(ready, "").await?;
        tokio::time::sleep(RECOGNITION).await;
        job.stop(Way::Group)?;
        job.until_file("up", "").await?;
        job.expect(outcome).await
    };
    try_join_all(cases.map(check)).await.map(drop)
}

/// Stops a job as systemd does. Fails if the signal is not forwarded to a process that has left the
/// unit's control group, or if it is forwarded to one in that group or below it.
async fn units() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let cases = [
        ("inside", "unit", Kind::Plain),
        ("below", "unit/below", Kind::Plain),
        ("outside", "login", Kind::Plain),
        ("worker-below", "unit/below", Kind::Worker),
        ("worker-outside", "login", Kind::Worker),
    ];
    let check = async |(name, group, kind): (&str, &str, Kind)| {
        let groups = ControlGroups::create(&["unit", "unit/below", "login"])?;
        let job = Job::start(&cluster, name, Way::Group, &kind.script())?;
        job.until_file("up", "").await?;
        let front = Process::of(job.child.id()).ok_or("`lock` has exited")?;
        groups.add("unit", &[vec![front], front.descendants()].concat());
        groups.add(group, &job.subject());
        groups.signal(&["unit", "unit/below"], Signal::TERM)?;
        job.expect(Outcome::Holds("TERM\n")).await?;
        groups.remove().await
    };
    try_join_all(cases.map(check)).await.map(drop)
}

/// Fails if an ignored hangup or a reload is a stop, or if a hangup with a slow trap is none.
async fn hangups() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let cases = [
        ("nohup", "", "0", Outcome::Free),
        ("reload", "sleep 3; exit 0", "$FRONT", Outcome::Free),
        ("failure", "sleep 3; exit 1", "$FRONT", Outcome::Holds("TERM\n")),
        ("slow", "trap \"\" HUP; sleep 3; exit 0", "0", Outcome::Holds("HUP\nTERM\n")),
    ];
    let check = async |(name, trap, target, outcome)| {
        let script = format!(
            "trap '{trap}' HUP; sh \"$SUBJECT\" & FRONT=$(cut -d' ' -f5 /proc/$$/stat)
            while [ -e run -a ! -e up ]; do sleep 2; done; kill -HUP {target}
            [ {name} = nohup ] || {IDLE}"
        );
        let job = Job::start(&cluster, name, Way::Group, &script)?;
        job.until_file("up", "").await?;
        job.expect(outcome).await
    };
    try_join_all(cases.map(check)).await.map(drop)
}

/// The service starts just before the signal, which is how a fast trap looks to the keeper. Fails
/// if all that runs at the keeper's first look is work, even if that happens only now and then.
async fn fast_trap() -> Result<(), Failed> {
    const ROUNDS: usize = 10;
    const ROUNDS_MAX: usize = 3 * ROUNDS;
    // The service is spared if the keeper learns of the signal within 250 ms of the service's
    // start, and the keeper acts 500 ms later at the earliest. The rest allows for coarse
    // timestamps.
    const PROVABLY_IN_TIME: Duration = Duration::from_millis(720);
    let cluster = locks::running(1, &[]).await?;
    let mut spared = 0;
    for round in 0..ROUNDS_MAX {
        match terminated_after(&cluster, &format!("job-{round}")).await? {
            None => spared += 1,
            // A busy machine can delay the keeper, so a later SIGTERM proves nothing.
            Some(delay) => assert!(delay > PROVABLY_IN_TIME, "SIGTERM after {delay:?}"),
        }
        if spared == ROUNDS {
            return Ok(());
        }
    }
    Err(format!("the service was spared in only {spared} of {ROUNDS_MAX} rounds").into())
}

/// Runs a round of [`fast_trap`]. Returns the time from the start of the service to its SIGTERM, or
/// `None` if it was spared.
async fn terminated_after(cluster: &TestCluster, name: &str) -> Result<Option<Duration>, Failed> {
    // The service sends the signal itself, so `nohup` has taken effect by then.
    let script = "trap 'exit 1' INT; : >began
        nohup sh -c 'kill -INT 0; exec sh \"$SUBJECT\"' & wait";
    let mut job = Job::start(cluster, name, Way::Group, script)?;
    let is_terminated = until("the keeper spares or terminates the service", async || {
        let has_exited = !job.child.is_alive();
        let is_terminated = job.read("log").contains("sent SIGTERM to process");
        Ok((has_exited || is_terminated).then_some(is_terminated))
    })
    .await?;
    let delay = if is_terminated {
        let modified = |file| fs::metadata(job.folder.join(file))?.modified();
        Some(modified("log")?.duration_since(modified("began")?)?)
    } else {
        job.until_file("up", "").await?;
        None
    };
    fs::remove_file(job.folder.join("run"))?;
    job.child.ended().await?;
    Ok(delay)
}

/// A worker that the stop has missed starts the subject while the trap runs. Fails if its next step
/// outlives the lock, or if its service is ended.
async fn later_steps() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let check = async |(prefix, outcome)| {
        let script = format!(
            "wait_for() {{ while [ -e run -a ! -e $1 ]; do sleep 0.2; done; }}
            (wait_for stopped; {prefix} sh \"$SUBJECT\" & wait) &
            trap ': >stopped; wait_for up; exit 1' TERM; : >trapped; {IDLE}"
        );
        let mut job = Job::start(&cluster, prefix, Way::Alone, &script)?;
        job.until_file("trapped", "").await?;
        job.stop(Way::Alone)?;
        job.expect(outcome).await
    };
    let cases = [("env", Outcome::Holds("TERM\n")), ("nohup", Outcome::Free)];
    try_join_all(cases.map(check)).await.map(drop)
}

/// Fails if `lock` exits with 130 in place of dying, or dies where it must exit.
async fn interrupts() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    let start = |script: &str| {
        let lock = command(&file, &["lock", "a", "--label", "eve", "--", "sh", "-c", script]);
        support::command("env", "--default-signal").wrap(&lock).start()
    };
    assert_eq!(start("kill -INT $$")?.ended().await?.signal(), Some(2));
    assert_eq!(start("exit 130")?.ended().await?.code(), Some(130));
    assert_eq!(start("kill $$")?.ended().await?.code(), Some(143));
    let holder = Holder::start(&file, &["a", "--nowait", "--label", "ann"])?;
    let mut waiting = start("true")?;
    listed(&file, "a", "eve").await?;
    waiting.signal(Signal::INT)?;
    assert_eq!(waiting.ended().await?.signal(), Some(2));
    holder.end().map(drop)
}

/// The grant comes after most of the time to live. Fails if the command starts before a renewal.
async fn late_grant() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    cluster.kill_all(&[NodeId(1), NodeId(2)]);
    let words = ["lock", "a", "--ttl=10s", "--connect-timeout=1m", "--", "sleep", "1"];
    let mut job = command(&cluster.cluster_file(), &words).start()?;
    tokio::time::sleep(Duration::from_millis(6500)).await;
    cluster.start(NodeId(1))?;
    cluster.start(NodeId(2))?;
    assert_eq!(job.ended().await?.code(), Some(0));
    Ok(())
}

/// Fails if the keeper cannot open the pipe of a front that has gained a capability at its start.
async fn capabilities() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(
        support::options(1),
        indelible::cluster::Cluster::with_all_services,
    )?;
    cluster.up().await?;
    let folder = support::data()?;
    fs::copy(*PROGRAM, folder.path().join("program"))?;
    fs::copy(cluster.cluster_file(), folder.path().join("cluster.toml"))?;
    support::command("chmod", "-R a+rX").arg(folder.path()).run()?.success()?;
    // What `setcap cap_net_bind_service=+ep` writes.
    let value = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    let flags = rustix::fs::XattrFlags::empty();
    rustix::fs::setxattr(folder.path().join("program"), "security.capability", &value, flags)?;
    let mut lock = support::command("setpriv", "--reuid=65534 --regid=65534 --clear-groups env");
    lock.args("./program lock -f cluster.toml a -- /bin/echo runs".split(' '));
    lock.current_dir(folder.path()).run()?.prints(0, "runs").map(drop)
}
