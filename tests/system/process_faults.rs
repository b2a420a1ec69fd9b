//! Tests of everyday trouble for a node: more clients than file descriptors, silent callers, a
//! blocked standard error, log rotation, closed terminals, and mistyped paths.
//!
//! Each test uses a cluster of one node, started as a person would start it. The tests fail if the
//! number of clients does not depend on `ulimit -n`, if a thread of the node writes its log lines
//! itself, if each caller causes a warning, if SIGHUP keeps its default action, or if a torn end is
//! cut off before the file is recognised as a log.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use indelible::local::ports::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::history::PROGRAM;
use crate::need::{Need, trial};
use crate::processes::{Process, survivors};
use crate::{run, scale};

pub(crate) fn trials() -> Vec<Trial> {
    let script = &[Need::Program("script")];
    vec![
        Trial::test("mishaps::more_clients_than_descriptors_end_no_node", crowd),
        Trial::test("mishaps::a_standard_error_that_takes_no_line_stops_no_node", deaf),
        Trial::test("mishaps::callers_that_look_at_the_port_are_worth_no_line", probes),
        Trial::test("mishaps::rotated_logs_go_on", rotation),
        Trial::test("mishaps::files_of_somebody_else_stay_as_they_are", foreign),
        trial("mishaps::a_node_ends_with_its_terminal", script, terminal),
    ]
}

const PATIENCE: Duration = Duration::from_secs(30);

struct One {
    ports: Ports,
    // Must stay the last field: it is dropped after all processes that write there.
    folder: tempfile::TempDir,
}

/// A node that is killed when this value is dropped.
struct Node(Child);

impl One {
    fn make() -> Result<One, Failed> {
        let one = One { folder: run::data()?, ports: Ports::reserve(1)? };
        let made = one.run(&["format", "--id=0", &one.store(), "--ballast=0"])?;
        if made.status.success() { Ok(one) } else { Err(format!("{made:?}").into()) }
    }

    fn port(&self) -> u16 {
        self.ports.port(0)
    }

    fn replicas(&self) -> String {
        format!("--replicas=127.0.0.1:{}", self.port())
    }

    fn store(&self) -> String {
        format!("--store={}", self.path("store").display())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn run(&self, args: &[&str]) -> Result<Output, Failed> {
        let mut command = Command::new(PROGRAM);
        Ok(command.args(args).arg(self.replicas()).stdin(Stdio::null()).output()?)
    }

    /// Returns the arguments that run the node.
    fn node(&self, flags: &[&str]) -> Vec<String> {
        let own = ["node", "--id=0", &self.store(), &self.replicas()].map(str::to_owned);
        own.into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).collect()
    }

    /// Starts the node through `program`, and waits until it leads.
    fn start(
        &self,
        mut program: Command,
        flags: &[&str],
        stderr: impl Into<Stdio>,
    ) -> Result<Node, Failed> {
        program.args(self.node(flags)).arg(format!("--tied={}", std::process::id()));
        program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(stderr);
        let node = Node(program.spawn()?);
        self.leads()?;
        Ok(node)
    }

    fn leads(&self) -> Result<(), Failed> {
        until("the node leads", || {
            let told = self.run(&["status"])?;
            Ok(String::from_utf8_lossy(&told.stdout).contains(" leader "))
        })
    }

    /// Sends a line to the room, and waits until it is decided.
    fn say(&self, text: &str) -> Result<(), Failed> {
        let mut chat = Command::new(PROGRAM);
        chat.args(["chat", "--name=ann", "--wait=20s"]).arg(self.replicas());
        let mut chat = chat.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        std::io::Write::write_all(&mut chat.stdin.take().ok_or("a pipe")?, text.as_bytes())?;
        if chat.wait()?.success() { Ok(()) } else { Err("the line was not decided".into()) }
    }
}

impl Node {
    fn process(&self) -> Result<Process, Failed> {
        Process::of(self.0.id()).ok_or_else(|| "the node is gone".into())
    }

    /// Checks that the node still runs, and that it ends with success when asked to.
    fn ends_well(mut self) -> Result<(), Failed> {
        self.process()?.signal(Signal::TERM);
        until("the node ends", || Ok(self.0.try_wait()?.is_some()))?;
        let status = self.0.wait()?;
        assert!(status.success(), "it ended with {status}");
        Ok(())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ended_before = self.0.kill();
        let _reaped_before = self.0.wait();
    }
}

fn program() -> Command {
    Command::new(PROGRAM)
}

fn until(what: &str, mut holds: impl FnMut() -> Result<bool, Failed>) -> Result<(), Failed> {
    let end = Instant::now() + PATIENCE;
    while !holds()? {
        if Instant::now() > end {
            return Err(format!("not in {PATIENCE:?}: {what}").into());
        }
        std::thread::sleep(Duration::from_millis(30));
    }
    Ok(())
}

/// The node has 128 descriptors for 150 clients, and its snapshots need descriptors too.
fn crowd() -> Result<(), Failed> {
    let _beside = scale::beside();
    let one = One::make()?;
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 128; exec \"$0\" \"$@\"", PROGRAM]);
    let said = one.path("node.err");
    let node = one.start(limited, &["--snapshot-slots=50"], File::create(&said)?)?;
    // Clients without a place do not finish in time. The crowd must have no other effect.
    one.run(&["chat", "--batch=1500", "--clients=150", "--wait=4s"])?;
    one.leads()?;
    one.say("still there")?;
    let errors = fs::read_to_string(&said)?;
    assert!(!errors.contains("cannot accept"), "it ran out of descriptors: {errors}");
    assert!(errors.contains("too many clients are connected"), "who was refused? {errors}");
    assert!(errors.lines().count() < 5, "a line for each client: {errors}");
    node.ends_well()
}

/// Standard error is first a pipe that nobody reads, and then a full disk. Far more lines are
/// logged than fit.
fn deaf() -> Result<(), Failed> {
    let _beside = scale::beside();
    let (reader, writer) = std::io::pipe()?;
    let full = File::options().write(true).open("/dev/full")?;
    for (name, stderr) in [("a pipe", OwnedFd::from(writer)), ("a full disk", full.into())] {
        let one = One::make()?;
        let node = one.start(program(), &["--log=trace"], stderr)?;
        for _ in 0..3 {
            one.say(name)?;
        }
        node.ends_well()?;
    }
    drop(reader);
    Ok(())
}

fn probes() -> Result<(), Failed> {
    let _beside = scale::beside();
    let (one, looks) = (One::make()?, 30);
    let said = one.path("node.err");
    let node = one.start(program(), &[], File::create(&said)?)?;
    for _ in 0..looks {
        drop(TcpStream::connect(SocketAddr::from(([127, 0, 0, 1], one.port())))?);
    }
    one.say("hello")?;
    node.ends_well()?;
    assert_eq!(fs::read_to_string(&said)?, "", "lines for {looks} looks");
    Ok(())
}

fn rotation() -> Result<(), Failed> {
    let _beside = scale::beside();
    let one = One::make()?;
    let (log, old) = (one.path("room.log"), one.path("room.log.1"));
    let flag = format!("--log-file={}", log.display());
    // The node runs as under a supervisor of daemons: without a terminal, in its own process group.
    let start = || {
        let mut program = Command::new(PROGRAM);
        program.process_group(0);
        one.start(program, &[&flag], Stdio::null())
    };
    let holds = |path: &Path, text: &str| {
        until(&format!("{} holds {text:?}", path.display()), || {
            Ok(fs::read_to_string(path).is_ok_and(|held| held == text))
        })
    };
    let node = start()?;
    one.say("one")?;
    holds(&log, "0 ann: one\n")?;
    // The file is moved away, as logrotate does it.
    fs::rename(&log, &old)?;
    node.process()?.signal(Signal::HUP);
    until("a new file", || Ok(log.exists()))?;
    one.say("two")?;
    holds(&log, "1 ann: two\n")?;
    holds(&old, "0 ann: one\n")?;
    node.ends_well()?;
    // The next start continues this file.
    let node = start()?;
    one.say("three")?;
    holds(&log, "1 ann: two\n2 ann: three\n")?;
    // The file is copied and truncated, once while the node runs and once before a start.
    File::options().write(true).open(&log)?.set_len(0)?;
    one.say("four")?;
    holds(&log, "3 ann: four\n")?;
    node.ends_well()?;
    // The file is removed, so the node writes the whole log.
    fs::remove_file(&log)?;
    let node = start()?;
    holds(&log, "0 ann: one\n1 ann: two\n2 ann: three\n3 ann: four\n")?;
    node.ends_well()
}

fn foreign() -> Result<(), Failed> {
    let _beside = scale::beside();
    let one = One::make()?;
    let notes = one.path("notes.json");
    for text in ["{\"budget\": 12000, \"people\": [\"ann\", \"bob\"]}", "a\nb\nc", "# Notes\n"] {
        for flag in ["log-file", "trace"] {
            fs::write(&notes, text)?;
            let flag = format!("--{flag}={}", notes.display());
            let done = program().args(one.node(&[&flag])).stdin(Stdio::null()).output()?;
            let said = String::from_utf8_lossy(&done.stderr);
            let is_clear = said.lines().count() == 1 && said.contains("stays as it is");
            assert!(done.status.code() == Some(78) && is_clear, "{flag}: {} {said}", done.status);
            assert_eq!(fs::read_to_string(&notes)?, text, "{flag}");
        }
    }
    Ok(())
}

/// The program `script` provides the terminal, so killing `script` closes the terminal.
fn terminal() -> Result<(), Failed> {
    let _beside = scale::beside();
    let one = One::make()?;
    let words = [vec![PROGRAM.to_owned()], one.node(&[])].concat();
    for (nohup, survives) in [("", false), ("nohup ", true)] {
        let mut script = Command::new("script");
        script.args(["-q", "-c", &format!("{nohup}{}", words.join(" ")), "/dev/null"]);
        script.current_dir(one.folder.path()).stdin(Stdio::piped()).stdout(Stdio::null());
        let script = Node(script.spawn()?);
        one.leads()?;
        let store = one.store();
        let nodes = Process::who(|argument| argument == store);
        let ends = || nodes.iter().for_each(|node| node.signal(Signal::KILL));
        let outcome = check_terminal(&one, script, &nodes, survives);
        ends();
        assert_eq!(survivors(&nodes, PATIENCE), []);
        outcome?;
    }
    Ok(())
}

fn check_terminal(
    one: &One,
    script: Node,
    nodes: &[Process],
    survives: bool,
) -> Result<(), Failed> {
    let [node] = nodes else { return Err(format!("one node, not {nodes:?}").into()) };
    // The terminal is still open, so this SIGHUP only rotates the logs.
    node.signal(Signal::HUP);
    std::thread::sleep(Duration::from_millis(300));
    one.leads()?;
    drop(script);
    let limit = if survives { Duration::from_secs(3) } else { PATIENCE };
    let left = survivors(&[*node], limit);
    assert_eq!(!left.is_empty(), survives, "with its terminal closed");
    Ok(())
}
