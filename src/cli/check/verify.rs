//! `indelible verify`: compares executed logs.

mod report;
mod states;

use std::path::PathBuf;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{paths, unanswered};
use crate::cli::write_line;
use crate::tools::blocking::Blocking;
use crate::tools::verify::{Error, Found, StateVerdict, Verdict, verify};
use crate::wire::reason::Reason;

/// Compare the executed logs of members: files that `node --log-file` wrote, or running members.
///
/// Prints the length and a hash of each log, and a verdict: `identical`; `prefix`, with the number
/// of lines that a log is behind; or `differ`, with the first line that is not the same.
///
/// A running member is compared up to the slot that it had executed when `verify` asked it. Members
/// that do not answer are listed, and witnesses are left out. `verify` also accepts output of
/// `chat`, whose hash may differ. If a file begins later than the others, all are compared from its
/// first slot on. An unfinished last line, blank lines and blanks at the end of a line do not
/// count.
///
/// With `service = "all"`, the output of `chat` lacks hidden lines and those of locks and polls:
/// check it with `audit --acks`.
///
/// For an application's own service, `verify` compares the hashes of the replicas' states instead,
/// at the newest slot that they share.
///
/// Exit status 0 if the logs are identical or prefixes of the longest, 1 if they differ, 69 if no
/// majority answered or a member broke off, and 77 if the client lacks the permission.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible verify -f room.toml
  indelible verify 0.log 1.log 2.log
  indelible verify old.log --replicas a:7000,b:7000,c:7000")]
pub(crate) struct VerifyArgs {
    /// Files with executed logs
    #[arg(value_name = "LOG")]
    logs: Vec<PathBuf>,
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Timeout for the answer of each member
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
            "{} is no log file. `indelible verify -f DIR` compares the members of a running \
             cluster, and `indelible audit DIR` checks the stores of a stopped one",
            folder.display()
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let cluster = args.cluster.is_given().then(|| args.cluster.cluster()).transpose()?;
    if cluster.is_none() && args.logs.len() < 2 {
        let line = "give two logs or more, or a cluster (-f FILE)";
        return Err(Failure::new(Status::Usage, line));
    }
    let runtime = crate::cli::runtime()?;
    let (found, unread) = verify(&runtime, &args.logs, cluster.as_ref(), *args.timeout)?;
    let (report, difference) = match &found {
        Found::Logs(logs) => {
            let differ = matches!(logs.verdict(), Verdict::Differ | Verdict::Disorder);
            let format = if args.json { report::json } else { report::text };
            (format(logs), differ.then(|| report::why(logs)))
        }
        Found::States(replicas, verdict) => {
            let differ = matches!(verdict, StateVerdict::Differ(_));
            let format = if args.json { states::json } else { states::text };
            (format(replicas, *verdict), differ.then(|| states::summary(replicas, *verdict)))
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
            Error::BrokenOff { error, .. } if Reason::parse(error).is_some() => {
                unanswered::by_reason(error)
            }
            Error::NoCommonSlot | Error::BrokenOff { .. } => {
                Failure::new(Status::Unavailable, error)
            }
            Error::FilesBesideStates => Failure::new(Status::Usage, error),
            Error::Unidentified(conflict) => unanswered::by_link(conflict.clone()),
            Error::NoQuorum { errors, .. } => unanswered::by_members(errors, &error.to_string()),
        }
    }
}
