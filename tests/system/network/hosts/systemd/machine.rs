//! A machine on which root types the commands of the manual.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use indelible::internals::tools::local::Place;
use libtest_mimic::Failed;

use crate::support::{Child, Run, command, until};

const HOST: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/network/hosts/systemd/host.sh");

/// Defines `interrupt TEXT COMMAND..`, which presses Ctrl-C once the command has printed the text.
const INTERRUPT: &str = r#"
    interrupt() {
        : > /run/terminal
        setsid env --default-signal "${@:2}" >> /run/terminal 2>&1 &
        until grep -q "$1" /run/terminal; do
            kill -0 $! && [ $SECONDS -lt 50 ] || { cat /run/terminal; return 1; }
            sleep 0.1
        done
        kill -INT -- -$!
        wait $! || true
    }"#;

pub(super) struct Machine {
    pub(super) id: u16,
    /// The parent of the machine's first process.
    holder: Child,
    /// The folder in which root works. Machines may share it, but no other user can read it.
    work: PathBuf,
}

impl Machine {
    pub(super) fn boot(id: u16, place: &Place, work: &Path) -> Result<Machine, Failed> {
        let mut boot = command(&place.enter[0], "");
        boot.args(&place.enter[1..]).args(["unshare", "--pid", "--kill-child", "--mount-proc"]);
        boot.args(["sh", HOST]).arg(work.with_file_name(format!("machine-{id}")));
        let mut holder = boot.stdin(Stdio::piped()).stdout(Stdio::piped()).start()?;
        let mut line = String::new();
        BufReader::new(holder.stdout.take().ok_or("a pipe")?).read_line(&mut line)?;
        assert_eq!(line, "ready\n", "the machine does not boot");
        Ok(Machine { id, holder, work: work.to_owned() })
    }

    /// Returns a shell of root that has no variables of the test, and stops at the first error.
    pub(super) fn shell(&self, script: &str) -> Command {
        let spaces = format!("/proc/{}/ns", self.holder.id());
        let enter =
            format!("--net={spaces}/net --mount={spaces}/mnt --pid={spaces}/pid_for_children");
        let mut shell = command("nsenter", &format!("{enter} timeout 60 bash -e -c"));
        shell.arg(format!("{INTERRUPT}\ncd \"$HOME\"\n{script}")).env_clear();
        shell.env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin").env("HOME", &self.work);
        shell
    }

    /// Runs a script that must succeed, and returns its output.
    pub(super) fn run(&self, script: &str) -> Result<String, Failed> {
        let output = self.shell(script).run()?.success();
        output.map_err(|failed| format!("{failed:?}\n{}", self.journal()).into())
    }

    /// Runs commands that the manual prints for member 0, with this machine's id in its place.
    pub(super) fn run_as_member(&self, script: &str) -> Result<String, Failed> {
        let own = |script: String, before| {
            script.replace(&format!("{before}0"), &format!("{before}{}", self.id))
        };
        let prefixes = ["@", "--id ", "indelible/", "node-", "export ID="];
        self.run(&prefixes.into_iter().fold(script.to_owned(), own))
    }

    /// Runs a script with the directory and the exported variables that the previous call left.
    pub(super) fn run_in_session(&self, script: &str) -> Result<String, Failed> {
        // Unlike a last line, the trap preserves the exit status of the script.
        let save = r#"trap '{ export -p; echo "cd ${PWD@Q}"; } > /run/session' EXIT"#;
        self.run(&format!("touch /run/session; . /run/session; {save}\n{script}"))
    }

    /// Like [`Machine::run_as_member`], but goes on after errors, as a terminal does with pasted
    /// lines. Returns the errors, too.
    pub(super) fn paste(&self, script: &str) -> Result<String, Failed> {
        self.run_as_member(&format!("set +e; exec 2>&1\n{script}\ntrue"))
    }

    /// Repeats a script until it succeeds.
    pub(super) async fn wait(&self, script: &str) -> Result<(), Failed> {
        let waited = until(script, async || Ok(self.shell(script).run()?.status == 0)).await;
        waited.map_err(|failed| format!("{failed:?}\n{}", self.journal()).into())
    }

    /// Waits until the journal has a line that matches this regular expression.
    pub(super) async fn logs(&self, pattern: &str) -> Result<(), Failed> {
        self.wait(&format!("grep '{pattern}' /run/*.journal")).await
    }

    fn journal(&self) -> String {
        self.shell("cat /run/*.journal").run().map(|output| output.out).unwrap_or_default()
    }
}
