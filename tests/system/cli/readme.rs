//! Runs the examples of the README and of `docs/getting-started.md`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use libtest_mimic::{Failed, Trial};
use tempfile::TempDir;

use super::terminal::Terminal;
use crate::support::browser::Browser;
use crate::support::need;
use crate::support::need::Need::{self, Network, Program};
use crate::support::{PROGRAM, Run, command, data, indelible, test_if, until};

const README: &str = include_str!("../../../README.md");
const TUTORIAL: &str = include_str!("../../../docs/getting-started.md");

/// The first line that the README shows of `demo power`.
const POWER_DEMO_START: &str = "Step 2: cut the power";

/// The test cases of the checkout. To save time, it has only one from each directory.
const CASES: [&str; 3] = [
    "tests/cases/bomb_1_of_5",
    "tests/guarantees/all_die_and_return",
    "tests/experiments/all_lose_power",
];

/// The command that starts the README's master script.
const MASTER: &str = "$(cat COMMAND) <<END";

pub(super) fn tests() -> Vec<Trial> {
    // The documented ports are fixed, so the test needs its own network.
    let needs =
        &[Network, Program("curl"), Program("make"), Need::Browser, Program("chromedriver")];
    vec![
        need::test("cli::readme::the_master_script_runs", &[Need::SeccompListener], master),
        test_if("cli::readme::readme_and_tutorial_run_in_order", needs, journey),
    ]
}

/// Returns each command in the `console` blocks of a page, with the text that follows it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    steps.map(|step| step.split_once('\n').unwrap_or((step, ""))).collect()
}

/// Returns the text that follows this command in the README.
fn text_after(line: &str) -> Result<&'static str, Failed> {
    let step = steps(README).into_iter().find(|step| step.0 == line);
    Ok(step.ok_or("the README lacks the command")?.1)
}

/// Returns the words of a line, without the digits and hashes that differ between runs.
fn plain(line: &str) -> Vec<String> {
    let is_hash = |word: &str| word.len() == 16 && word.chars().all(|it| it.is_ascii_hexdigit());
    let words = line.split_whitespace().filter(|word| !is_hash(word));
    words.map(|word| word.replace(|it: char| it.is_ascii_digit(), "")).collect()
}

/// Returns whether the output contains a documented line.
fn has_line(output: &str, shown: &str) -> bool {
    shown == "..." || output.lines().any(|line| plain(line) == plain(shown))
}

fn assert_shows(output: &str, shown: &str) {
    for line in shown.lines() {
        assert!(has_line(output, line), "{line:?} is missing from:\n{output}");
    }
}

/// Fails if the README's script prints anything other than the documented output.
fn master() -> Result<(), Failed> {
    let text = text_after(MASTER)?;
    let (script, shown) = text.split_once("END\n").ok_or("the script has no end")?;
    let folder = data()?;
    let output = indelible("master").current_dir(&folder).run_with(script)?.success()?;
    assert_eq!(output.trim_end(), shown.trim_end());
    Ok(())
}

/// A clone of the repository in which the binary is built, but not installed.
struct Checkout(TempDir);

impl Checkout {
    fn new() -> Result<Checkout, Failed> {
        let folder = data()?;
        let cases = CASES.iter().flat_map(|case| [format!("{case}.test"), format!("{case}.sol")]);
        for name in cases.chain(["Makefile", "Cargo.toml", "COMMAND"].map(String::from)) {
            let copy = folder.path().join(&name);
            fs::create_dir_all(copy.parent().ok_or("no parent")?)?;
            fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(name), copy)?;
        }
        fs::create_dir_all(folder.path().join("target/release"))?;
        symlink(*PROGRAM, folder.path().join("target/release/indelible"))?;
        Ok(Checkout(folder))
    }

    /// Returns a new shell that runs a script. Builds do nothing, and the demo is shortened.
    fn shell(&self, script: &str) -> Command {
        let mut shell = command("bash", "-ec");
        shell.arg(script).current_dir(&self.0).env_clear().env("HOME", self.0.path());
        shell.envs([("PATH", "/usr/bin:/bin"), ("CARGO", "true"), ("INDELIBLE_KILLS", "3")]);
        shell
    }
}

/// Returns the rest of the first line that contains `text`.
fn rest_of_line<'o>(output: &'o str, text: &str) -> Result<&'o str, Failed> {
    let found = output.lines().find_map(|line| line.split_once(text));
    Ok(found.ok_or(format!("{text:?} is missing from:\n{output}"))?.1)
}

/// Fails if a documented or suggested command fails, or does not print a documented line. Only the
/// process ID is replaced.
async fn journey() -> Result<(), Failed> {
    let checkout = Checkout::new()?;
    let mut cluster = Terminal::start(checkout.shell("make run"))?;
    let banner = cluster.read_through("Ctrl-C stops")?;
    assert_shows(&banner, text_after("make run")?);
    // A name that a newcomer has claimed in the web UI must not break the commands.
    let browser = Browser::start()?;
    browser.go(rest_of_line(&banner, "The room is open at ")?)?;
    browser.join("ann")?;
    drop(browser);
    let chat = rest_of_line(&banner, "In another terminal, run: ")?;
    checkout.shell(chat).run_with("pasted\n")?.prints(0, "terminal: pasted")?;
    for link in banner.split_whitespace().filter(|word| word.starts_with("http://")) {
        checkout.shell(&format!("curl --fail {link}")).run()?.success()?;
    }
    follow_readme(&checkout)?;
    follow_tutorial(&checkout, cluster, &banner).await?;

    let install = TUTORIAL.split("```sh\n").nth(1).and_then(|rest| rest.lines().next());
    checkout.shell(install.ok_or("no installation")?).run()?.success()?;
    let mut cluster = Terminal::start(checkout.shell("make run"))?;
    let banner = cluster.read_through("Ctrl-C stops")?;
    checkout.shell("~/.cargo/bin/indelible kv get -f data/team color").run()?.prints(0, "blue")?;
    kill_all_nodes(&checkout, cluster, &banner)
}

/// Kills all nodes while a tab is open, sends a message from that tab, and pastes the commands that
/// `make run` prints. Fails unless the tab then shows the earlier messages, and its own once.
fn kill_all_nodes(checkout: &Checkout, mut cluster: Terminal, banner: &str) -> Result<(), Failed> {
    let page = rest_of_line(banner, "The room is open at ")?;
    let browser = Browser::start()?;
    browser.go(page)?;
    browser.join("cleo")?;
    browser.say("before the crash")?;

    for (_, process) in banner.lines().filter_map(|line| line.split_once(" is process ")) {
        checkout.shell(&format!("kill -9 {process}")).run()?.success()?;
    }
    let mut report = cluster.read_through("All nodes have exited")?;
    if !report.contains("cannot reach a majority") {
        report += &cluster.read_through("cannot reach a majority")?;
    }
    browser.submit("#text", "during the outage")?;
    browser.sees("body", "0 of 3 nodes are up. New messages are queued.")?;

    let restarts = report.lines().filter_map(|line| line.split_once("in another terminal: "));
    let nodes = restarts.map(|(_, line)| Terminal::start(checkout.shell(line)));
    let mut nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    assert_eq!(nodes.len(), 3, "{report}");
    for node in &mut nodes {
        node.read_through("is ready")?;
    }
    let status = rest_of_line(&report, "cannot reach a majority; run `")?.split('`').next();
    checkout.shell(status.unwrap_or_default()).run()?.prints(0, "127.0.0.1:7102")?;

    browser.slot_of("during the outage")?;
    browser.say("after the restart")?;
    let shown = browser.lines()?;
    let texts = shown.as_array().into_iter().flatten().filter_map(|line| line[2].as_str());
    let texts: Vec<&str> = texts.collect();
    let last = ["still here", "before the crash", "during the outage", "after the restart"];
    assert!(texts.starts_with(&["pasted"]) && texts.ends_with(&last), "{texts:?}");

    // A new visitor finds the same room.
    browser.go(page)?;
    browser.slot_of("after the restart")?;
    assert_eq!(browser.lines()?, shown);
    nodes.into_iter().chain([cluster]).try_for_each(|terminal| terminal.interrupt().map(drop))
}

fn follow_readme(checkout: &Checkout) -> Result<(), Failed> {
    for (line, text) in steps(README) {
        let (script, shown) = match text.split_once("END\n") {
            Some((input, shown)) => (format!("{line}\n{input}END"), shown),
            None => (line.to_owned(), text),
        };
        let shown = match line {
            // It is already running.
            "make run" => continue,
            MASTER | "make cases" if !Need::SeccompListener.is_met() => continue,
            "make demo" if !Need::SeccompListener.is_met() => {
                shown.split_once(POWER_DEMO_START).ok_or("the README lacks `demo power`")?.0
            }
            _ => shown,
        };
        let output = checkout.shell(&script).run()?.success()?;
        // The indented lines of the demo depend on timing.
        for shown in shown.lines().filter(|line| !line.starts_with(' ')) {
            assert_shows(&output, shown);
        }
    }
    Ok(())
}

async fn follow_tutorial(
    checkout: &Checkout,
    cluster: Terminal,
    banner: &str,
) -> Result<(), Failed> {
    let mut terminals = vec![cluster];
    let mut exports = String::new();
    for (line, shown) in steps(TUTORIAL) {
        let script = format!("{exports}{line}");
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["make", "run"] => assert_shows(banner, shown),
            ["export", _] => exports += &format!("{line}\n"),
            ["kill", signal, _] => {
                let process = rest_of_line(banner, " is process ")?;
                checkout.shell(&format!("kill {signal} {process}")).run()?.success()?;
            }
            [_, "node", ..] => {
                let report = terminals[0].read_through("node 0 exited")?;
                assert_eq!(rest_of_line(&report, "in another terminal: ")?, line);
                let mut node = Terminal::start(checkout.shell(line))?;
                assert_shows(&node.read_through("is ready")?, shown);
                terminals.push(node);
            }
            // These commands show each node's state, and a reader gives a follower time to catch up.
            [_, "status" | "verify"] => {
                until(line, async || {
                    let output = checkout.shell(&script).run_async().await?;
                    Ok(output.status == 0 && shown.lines().all(|it| has_line(&output.out, it)))
                })
                .await?;
            }
            [_, "audit", ..] => {
                while let Some(terminal) = terminals.pop() {
                    terminal.interrupt()?;
                }
                assert_shows(&checkout.shell(&script).run()?.success()?, shown);
            }
            _ => assert_shows(&checkout.shell(&script).run()?.success()?, shown),
        }
    }
    assert!(terminals.is_empty(), "the tutorial stops the cluster");
    Ok(())
}
