//! Runs `indelible` as a child process during a demo, as a user would. The demo sees only the
//! child's exit status and output.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::Command;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Output {
    /// Whether the exit status was 0.
    pub(super) ok: bool,
    pub(super) out: String,
    /// The standard error, joined into one line.
    pub(super) err: String,
}

/// Runs the program in `folder` until it exits. The child inherits no `INDELIBLE_` variables,
/// because they are meant for the demo command.
///
/// # Errors
///
/// If the program cannot be run, or its standard output is not text.
pub(super) fn run<A: AsRef<OsStr>>(
    program: &Path,
    folder: &Path,
    args: impl IntoIterator<Item = A>,
) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(args).current_dir(folder);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("INDELIBLE_") {
            command.env_remove(name);
        }
    }
    let output = command.output()?;
    Ok(Output {
        ok: output.status.success(),
        out: String::from_utf8(output.stdout).map_err(io::Error::other)?,
        err: String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
    })
}
