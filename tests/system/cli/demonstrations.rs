//! Runs `docs/demonstrations.md` as printed: each section in a shell and a directory of its own.
//! The first example of `docs/chat.md` runs in the same way.
//!
//! The output of each command must have the printed lines. `...` stands for any text. Numbers vary,
//! except for one that begins a line, such as a slot or a count. Lines keep their order, except for
//! the rows of tables. `INDELIBLE_PORT` moves the nodes to free ports, which also replace the
//! ports in a command.
//!
//! The tests fail if a flag or a message of the page changes, or if a node outlives its section.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use indelible::internals::storage::Lock;
use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::support::need::Need;
use crate::support::{Child, PROGRAM, Run, command, data, entries, test_if, until};

const PAGE: &str = include_str!("../../../docs/demonstrations.md");
const CHAT_PAGE: &str = include_str!("../../../docs/chat.md");

/// The end of a section, as the page gives it, except for the removal of the folder.
const END: &str = "kill $(jobs -p); wait";

/// The line that the page tells the reader to wait for after starting `indelible local`.
const READY: &str = "Ctrl-C stops ...";

/// The command that `demo_power` runs instead. On a busy machine, a whole demo can take longer than
/// the timeout of one command.
const POWER_DEMO: &str = "indelible demo power";

/// The line that the shell prints after each command.
const DONE: &str = "<done>\n";

/// A command, and the lines of its output.
type Step = (&'static str, Vec<&'static str>);

pub(crate) fn tests() -> Vec<Trial> {
    let mut sections = PAGE.split("\n## ");
    let introduction = sections.next().unwrap_or_default();
    let section = |text: &'static str| {
        let name = text.lines().next().unwrap_or_default().to_lowercase();
        let name = name.replace(',', "").replace(' ', "_");
        let needs: &[Need] =
            if text.contains("trackDisks") { &[Need::SeccompListener] } else { &[] };
        test_if(&format!("cli::demonstrations::{name}"), needs, async move || {
            run(introduction, text).await
        })
    };
    let chat = CHAT_PAGE.trim_start_matches("# ").split("\n## ").take(1);
    let sections = sections.filter(|text| !text.contains(&format!("$ {POWER_DEMO}\n")));
    sections.chain(chat).map(section).collect()
}

/// Returns whether this output of `demo power` has the lines that the page shows.
pub(super) fn shows_power_demo(printed: &str) -> bool {
    steps(PAGE).iter().any(|(line, expected)| *line == POWER_DEMO && shows(printed, expected))
}

fn steps(text: &'static str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = text.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) if command.starts_with("indelible local ") => {
                steps.push((command, vec![READY]));
            }
            (None, Some(_)) if line == READY => (),
            (Some(command), _) => steps.push((command, Vec::new())),
            (None, Some((_, output))) if line != "..." => output.push(line),
            (None, _) => (),
        }
    }
    steps
}

async fn run(introduction: &'static str, section: &'static str) -> Result<(), Failed> {
    assert!(introduction.contains(END) && (1..=6).contains(&steps(section).len()));
    let (folder, ports) = (data()?, consecutive_ports()?);
    let mut shell = Shell::start(folder.path(), ports.port(0))?;
    let mut outcome = Ok(());
    for step in steps(introduction).into_iter().chain(steps(section)) {
        outcome = shell.check(&step).await;
        if outcome.is_err() {
            break;
        }
    }
    shell.enter(END).await?;
    outcome?;
    let stores = entries(&folder.path().join("room")).unwrap_or_default();
    for store in stores.iter().filter(|path| path.is_dir()) {
        until("the nodes end", async || Ok(Lock::is_free(&store.join("lock"))?)).await?;
    }
    Ok(())
}

fn consecutive_ports() -> Result<Ports, Failed> {
    let mut blocks = (0..10).filter_map(|_| Ports::reserve(5).ok());
    Ok(blocks.find(|ports| ports.port(4) == ports.port(0) + 4).ok_or("five ports in a row")?)
}

/// A shell whose output goes to a file. Dropping this value kills the shell and its jobs.
struct Shell {
    process: Child,
    output: PathBuf,
    /// The length of the output before the last command.
    seen: usize,
    /// The port of node 0.
    port: u16,
}

impl Shell {
    fn start(folder: &Path, port: u16) -> Result<Shell, Failed> {
        let (bin, output) = (folder.join(".bin"), folder.join(".output"));
        fs::create_dir(&bin)?;
        std::os::unix::fs::symlink(fs::canonicalize(*PROGRAM)?, bin.join("indelible"))?;
        let file = File::options().create(true).append(true).open(&output)?;
        let mut bash = command("bash", "");
        bash.current_dir(folder).process_group(0).env("INDELIBLE_PORT", port.to_string());
        // A busy machine must not count as a failure of the cluster.
        bash.env("INDELIBLE_CONNECT_TIMEOUT", "50s").env("INDELIBLE_TTL", "50s");
        bash.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH")?));
        let process = bash.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file).start()?;
        Ok(Shell { process, output, seen: 0, port })
    }

    /// Returns the output since the last command began.
    fn printed(&self) -> Result<String, Failed> {
        Ok(String::from_utf8_lossy(&fs::read(&self.output)?[self.seen..]).into_owned())
    }

    /// Types a command, and waits for the next prompt.
    async fn enter(&mut self, line: &str) -> Result<(), Failed> {
        self.seen = fs::read(&self.output)?.len();
        let port = |node| format!(":{}", self.port + node);
        let line = &line.replace(":7100", &port(0)).replace(":7101", &port(1));
        let input = self.process.stdin.as_mut().ok_or("a pipe")?;
        writeln!(input, "{{ {line}\n}} < /dev/null; echo '{}'", DONE.trim_end())?;
        until(line, async || Ok(self.printed()?.contains(DONE))).await
    }

    /// Types a command, and checks its output. Waits and repeats as the page tells the reader to.
    async fn check(&mut self, (line, expected): &Step) -> Result<(), Failed> {
        let is_repeated = line.contains(" status") || line.starts_with("grep ");
        self.enter(line).await?;
        let waited = until(line, async || {
            if shows(&self.printed()?, expected) {
                return Ok(true);
            } else if is_repeated {
                self.enter(line).await?;
            } else if !line.ends_with('&') {
                return Err("other output".into());
            }
            Ok(false)
        });
        let waited = waited.await;
        let printed = self.printed()?;
        waited.map_err(|_| format!("$ {line}\n{printed}lacks:\n{}", expected.join("\n")).into())
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ended_before = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
    }
}

fn shows(printed: &str, expected: &[&str]) -> bool {
    let printed: Vec<String> = printed.lines().map(normalized).collect();
    let mut rest = printed.iter();
    expected.iter().all(|line| {
        let pattern = normalized(line);
        let fits = |printed: &String| matches(&pattern, printed);
        if line.starts_with(' ') { printed.iter().any(fits) } else { rest.any(fits) }
    })
}

/// Returns a line with single spaces, and with `#` for each number that may vary.
fn normalized(line: &str) -> String {
    let (fixed, rest) =
        line.split_at(line.find(|it: char| !it.is_ascii_digit()).unwrap_or(line.len()));
    let mut chars: Vec<char> = rest.replace(|it: char| it.is_ascii_digit(), "#").chars().collect();
    chars.dedup_by(|one, other| one == other && matches!(one, '#' | ' '));
    fixed.chars().chain(chars).collect()
}

fn matches(pattern: &str, line: &str) -> bool {
    let Some((head, tail)) = pattern.split_once("...") else { return pattern == line };
    let Some(rest) = line.strip_prefix(head) else { return false };
    (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches(tail, rest))
}
