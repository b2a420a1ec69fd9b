//! `indelible verify`: compares executed logs.

mod report;
mod states;

use std::path::PathBuf;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{paths, unanswered};
use crate::cli::write_line;
use crate::text::invocation::PROGRAM;
use crate::tools::blocking::Blocking;
use crate::tools::verify::{Error, Found, verify};
use crate::wire::reason::Reason;

/// Compare the logs that members have executed, using `node --log-file` files or running members.
///
/// Prints the length and hash of each log, and a verdict: `identical`; `prefix`, with the number of
/// lines by which each log is behind; or `differ`, with the first line that differs.
///
/// A running member is compared up to the slot it had executed when `verify` queried it. Members
/// that do not respond are listed, and witnesses are skipped. `verify` also accepts the output of
/// `chat`, although its hash may differ. If one file begins later than the others, the comparison
/// starts at that file's first slot. An incomplete last line, blank lines and trailing whitespace
/// are ignored.
///
/// With `service = "all"`, the output of `chat` omits hidden messages and the entries for locks and
/// polls, so check it with `audit --acks` instead.
///
/// For the lock service and for a custom service, `verify` instead compares the replicas' state
/// hashes at the latest slot that they have in common.
///
/// Exit status: 0 if the logs are identical or prefixes of the longest log; 1 if they differ; 69 if
/// no majority responded or a member stopped responding partway; 77 if the client lacks permission.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible verify -f room.toml
  indelible verify 0.log 1.log 2.log
  indelible verify old.log --replicas a:7000,b:7000,c:7000")]
pub(crate) struct VerifyArgs {
    /// Log files to compare
    #[arg(value_name = "LOG")]
    logs: Vec<PathBuf>,
    #[command(flatten)]
    cluster: RemoteArgs,
    /// How long to wait for each member's response
    #[arg(long, env = "INDELIBLE_TIMEOUT", default_value = "2s", value_name = "DUR")]
    timeout: humantime::Duration,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

pub(crate) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let has_stores = |path: &&PathBuf| paths::is_store(path) || !paths::stores_in(path).is_empty();
    if let Some(folder) = args.logs.iter().find(has_stores) {
        let line = format!(
            "{} is not a log file. Run `{PROGRAM} verify -f DIR` to compare the members of a \
             running cluster, or `{PROGRAM} audit DIR` to check the stores of a stopped cluster",
            folder.display()
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let cluster = args.cluster.is_given().then(|| args.cluster.cluster()).transpose()?;
    if cluster.is_none() && args.logs.len() < 2 {
        let line = "nothing to compare; pass at least two log files, or a cluster (-f FILE)";
        return Err(Failure::new(Status::Usage, line));
    }
    let runtime = crate::cli::runtime()?;
    let (found, unread) = verify(&runtime, &args.logs, cluster.as_ref(), *args.timeout)?;
    let (report, difference) = match &found {
        Found::Logs(logs) => {
            let format = if args.json { report::json } else { report::text };
            (format(logs), report::error(logs))
        }
        Found::States(replicas, verdict) => {
            let format = if args.json { states::json } else { states::text };
            (format(replicas, *verdict), states::error(*verdict))
        }
    };
    write_line(&report)?;
    // A difference takes precedence over a log that could not be read.
    if let Some(line) = difference {
        return Err(Failure::new(Status::Failed, line));
    }
    match (unread.map(Failure::from), &cluster) {
        (Some(failure), Some(it)) => Err(runtime.wait_for(unanswered::explained(it, failure))),
        (failure, _) => failure.map_or(Ok(()), Err),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match &error {
            Error::Open { path, error } => Failure::file(path, error),
            Error::Read { .. } => Failure::new(Status::Disk, error),
            Error::BrokenOff { error: why, .. } => match Reason::parse(why) {
                None => Failure::new(Status::Unavailable, error),
                reason => unanswered::with_reason(reason, why),
            },
            Error::NoCommonSlot => Failure::new(Status::Unavailable, error),
            Error::FilesBesideStates => Failure::new(Status::Usage, error),
            Error::Unidentified(conflict) => unanswered::by_link(conflict.clone()),
            Error::NoQuorum { errors, .. } => unanswered::by_members(errors, &error.to_string()),
        }
    }
}
