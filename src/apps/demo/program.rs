//! Runs `indelible` as a child process during a demo, as a user would. The demo sees only the
//! child's exit status and output.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use super::{Error, refuted};
use crate::tools::local::process;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Output {
    /// Whether the exit status was 0.
    pub(super) ok: bool,
    pub(super) out: String,
    /// The standard error, joined into one line.
    pub(super) err: String,
}

impl Output {
    /// Returns the standard output if the command with this name has succeeded.
    pub(super) fn success(self, name: &str) -> Result<String, Error> {
        let Output { ok, out, err } = self;
        if ok {
            return Ok(out);
        }
        let printed = if out.is_empty() { out } else { format!(" (output: {:?})", out.trim()) };
        Err(refuted(format!("`{name}` failed: {}{printed}", err.trim_end())))
    }
}

/// Runs the program in `folder` until it exits.
///
/// # Errors
///
/// If the program cannot be run, or its standard output is not text.
pub(super) fn run<A: AsRef<OsStr>>(
    program: &Path,
    folder: &Path,
    args: impl IntoIterator<Item = A>,
) -> io::Result<Output> {
    let output = process::command(program).args(args).current_dir(folder).output()?;
    Ok(Output {
        ok: output.status.success(),
        out: String::from_utf8(output.stdout).map_err(io::Error::other)?,
        err: String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
    })
}
