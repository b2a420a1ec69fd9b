//! Runs processes in callgrind, and counts their instructions between two moments.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::support::Outcome;

/// Returns a command that runs callgrind with this output file. The caller adds the program.
pub(crate) fn command(output: &Path) -> Command {
    let mut valgrind = Command::new("valgrind");
    valgrind.arg("--tool=callgrind").arg(format!("--callgrind-out-file={}", output.display()));
    // Valgrind runs one thread at a time, and a spinning one could starve the others for minutes.
    valgrind.arg("--fair-sched=yes");
    valgrind
}

/// Runs a [`command`] to its end, and returns the number of instructions that it has collected.
pub(crate) fn collect(valgrind: &mut Command) -> Outcome<u64> {
    let output = valgrind.output().map_err(|error| format!("cannot run valgrind: {error}"))?;
    let printed = String::from_utf8_lossy(&output.stderr);
    match printed.lines().find_map(|line| line.split_once("Collected :")) {
        Some((_, count)) if output.status.success() => Ok(count.trim().parse()?),
        _ => Err(format!("{valgrind:?} has failed:\n{printed}").into()),
    }
}

/// A process in callgrind. It is killed when this is dropped.
pub(crate) struct Process {
    pub(crate) child: Child,
    output: PathBuf,
    /// The number of profiles that the process has written.
    dumps: u32,
}

impl Process {
    /// Starts a program without counting yet. `adjust` adds its arguments.
    pub(crate) fn start(
        output: PathBuf,
        program: &Path,
        adjust: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Outcome<Process> {
        let mut valgrind = command(&output);
        // A killed process leaves the pipes for `vgdb` behind, so they go beside its profiles.
        valgrind.arg(format!("--vgdb-prefix={}", output.display()));
        let child = adjust(valgrind.args(["--quiet", "--instr-atstart=no"]).arg(program)).spawn();
        let child = child.map_err(|error| format!("cannot run valgrind: {error}"))?;
        Ok(Process { child, output, dumps: 0 })
    }

    /// Starts counting in all threads.
    pub(crate) fn begin(&self) -> Outcome<()> {
        self.control(&["instrumentation", "on"])
    }

    /// Stops counting, copies the profile to a file, and returns the count since `begin`.
    pub(crate) fn end(&mut self, profile: &Path) -> Outcome<u64> {
        self.control(&["instrumentation", "off"])?;
        self.control(&["dump"])?;
        self.dumps += 1;
        std::fs::copy(self.output.with_added_extension(self.dumps.to_string()), profile)?;
        let text = std::fs::read_to_string(profile)?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
        match total.ok_or_else(|| format!("{} has no total", profile.display()))?.parse()? {
            0 => Err(format!("{} has no instructions", profile.display()).into()),
            total => Ok(total),
        }
    }

    fn control(&self, order: &[&str]) -> Outcome<()> {
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--vgdb-prefix={}", self.output.display()));
        let output = vgdb.arg(format!("--pid={}", self.child.id())).args(order).output()?;
        if !output.status.success() {
            return Err(format!("{vgdb:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
