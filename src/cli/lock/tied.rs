//! The hidden `tied` command, which makes the command of `lock` die with the keeper process.
//!
//! A process must request its parent-death signal itself, and safe Rust cannot run code between
//! fork and exec. The keeper therefore starts `indelible tied`, which makes the request and then
//! execs the command.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use super::descendants;
use crate::cli::common::exit::{Failure, Status};
use crate::tools::local::tied;

/// Run a command that ends when its parent ends.
#[derive(clap::Args)]
pub(crate) struct TiedArgs {
    /// Process id of the parent
    #[arg(long, env = "INDELIBLE_TIED", value_name = "PID")]
    parent: u32,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The exit statuses of shells for a command that is not found, and for one that cannot be run.
const STATUS_NOT_FOUND: u8 = 127;
const STATUS_NOT_RUN: u8 = 126;

pub(crate) fn run_tied(args: TiedArgs) -> Result<(), Failure> {
    tied::die_with(args.parent).map_err(|error| Failure::system(&error))?;
    wait_for_setsid(args.parent);
    let Some((program, rest)) = args.command.split_first() else { return Ok(()) };
    let error = std::process::Command::new(program).args(rest).exec();
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let code = if is_missing { STATUS_NOT_FOUND } else { STATUS_NOT_RUN };
    let line = format!("cannot run {}: {error}", program.to_string_lossy());
    Err(Failure::new(Status::Usage, line).with_code(code))
}

/// Waits until the parent has called `setsid`, which takes less than a millisecond. Until then, a
/// signal to the whole job would also kill the parent, which must survive to end the command.
fn wait_for_setsid(parent: u32) {
    const ATTEMPTS_MAX: u32 = 1000;
    for _ in 0..ATTEMPTS_MAX {
        if descendants::leads_a_session(parent) {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
