//! The hidden `tied` command, which makes the command of `lock` die with the keeper process.
//!
//! A process must request its parent-death signal itself, and safe Rust cannot run code between
//! fork and exec. The keeper therefore starts `indelible tied`, which makes the request and then
//! execs the command.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use super::descendants::Process;
use super::output::Output;
use crate::cli::allocator::with_inherited_settings;
use crate::cli::common::exit::{Failure, Status};
use crate::tools::local::tied;

/// Run a command that is terminated when its parent exits.
#[derive(clap::Args)]
pub(crate) struct TiedArgs {
    /// Process ID of the parent
    #[arg(long, env = "INDELIBLE_TIED", value_name = "PID")]
    parent: u32,
    /// Report errors as JSON, in the same format as `lock --json`
    #[arg(long, env = "INDELIBLE_JSON")]
    pub(crate) json: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The exit statuses of shells for a command that is not found, and for one that cannot be run.
const STATUS_NOT_FOUND: u8 = 127;
const STATUS_NOT_RUN: u8 = 126;

pub(crate) fn run_tied(args: TiedArgs) -> Result<(), Failure> {
    let output = Output { json: args.json, has_command: true };
    exec(&args).map_err(|failure| output.reported(failure))
}

fn exec(args: &TiedArgs) -> Result<(), Failure> {
    tied::die_with(args.parent).map_err(|error| Failure::system(&error))?;
    // Until the keeper has left the job's session, a signal for the job could kill it, and nobody
    // would end the command. If the keeper fails before that, the command never runs.
    while Process::read(args.parent as i32).is_some_and(|it| it.session != it.id.pid) {
        std::thread::sleep(Duration::from_millis(1));
    }
    let Some((program, rest)) = args.command.split_first() else { return Ok(()) };
    let error = with_inherited_settings(|| std::process::Command::new(program).args(rest).exec());
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let code = if is_missing { STATUS_NOT_FOUND } else { STATUS_NOT_RUN };
    let line = format!("cannot run {}: {error}", program.to_string_lossy());
    Err(Failure::new(Status::Usage, line).with_code(code))
}
