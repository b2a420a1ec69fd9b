//! `indelible verify`: compares executed logs.
//!
//! Two correct replicas have executed the same commands in the same order, but one may be ahead. So
//! their logs are identical, or one is a prefix of the other. A log is a file that `--log-file` has
//! written, or a live replica, which sends what it had executed when it was asked. All logs are
//! read at the same time, line by line: none is held in memory.
//!
//! The hash covers the bytes of all lines, so that people on different hosts can compare by eye.
//! The verdict compares the content of the lines. Output of `chat`, or a file that an editor has
//! saved, may have the same content in other bytes, and then has another hash.

mod compare;
mod report;
mod source;

use std::io::Write;
use std::path::PathBuf;

use futures_util::future::join_all;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::client::Present;
use crate::cluster::Cluster;
use compare::{Comparison, Log, Verdict, compare};
use source::{File, Live, Source};

/// Compare the executed logs of members: files that `node --log-file` wrote, or running members.
///
/// Prints the length and a hash of each log, and a verdict: `identical`; `prefix`, with the number
/// of lines that a log is behind; or `differ`, with the first line that is not the same.
///
/// A running member is compared up to the slot that it had executed when `verify` asked it. Members
/// that do not answer are named, and witnesses are left out. `verify` also accepts output of
/// `chat`, whose hash may differ. If a file begins later than the others, all are compared from its
/// first slot on. An unfinished last line, blank lines and blanks at the end of a line do not
/// count.
///
/// Exit status 0 if the logs are identical or prefixes of the longest, 1 if they differ, and 69 if
/// no majority of the cluster answered.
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
    /// Time that a member may take for an answer
    #[arg(long, env = "INDELIBLE_TIMEOUT", default_value = "2s", value_name = "DUR")]
    timeout: humantime::Duration,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

pub(crate) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let cluster = args.cluster.is_given().then(|| args.cluster.cluster()).transpose()?;
    if cluster.is_none() && args.logs.len() < 2 {
        let line = "give two logs or more, or a cluster (-f FILE)";
        return Err(Failure::new(Status::Usage, line));
    }
    let runtime = crate::cli::runtime()?;
    let mut sources = Vec::new();
    for path in &args.logs {
        let file = File::open(path).map_err(|error| source::missing(path, &error))?;
        sources.push(Source::File(file));
    }
    let ask = |cluster| runtime.block_on(async { Present::ask(&cluster, *args.timeout).await });
    let cluster = cluster.map(|cluster| ask(cluster).cluster);
    if let Some(cluster) = &cluster {
        let dial = |member| Live::dial(&runtime, member, cluster, *args.timeout);
        let live = runtime.block_on(join_all(cluster.nodes.iter().map(dial)));
        let live = live.into_iter().filter(|live| !live.is_witness());
        sources.extend(live.map(|live| Source::Live(Box::new(live))));
    }
    let found = compare(&mut sources);
    let text = if args.json { report::json(&found) } else { report::text(&found) };
    writeln!(std::io::stdout(), "{text}").map_err(|error| Failure::system(&error))?;
    judge(&found, cluster.as_ref(), &sources)
}

/// Returns the failure of a comparison. A difference weighs more than a log that could not be read.
fn judge(
    found: &Comparison,
    cluster: Option<&Cluster>,
    sources: &[Source<'_>],
) -> Result<(), Failure> {
    match found.verdict() {
        Verdict::Unknown | Verdict::Identical | Verdict::Prefix => (),
        Verdict::Differ | Verdict::Disorder => {
            return Err(Failure::new(Status::Failed, report::why(found)));
        }
    }
    let failed = |log: &&Log| log.error.is_some();
    if let Some(log) = found.logs.iter().filter(|log| !log.is_live).find(failed) {
        let error = log.error.as_deref().unwrap_or_default();
        return Err(Failure::new(Status::Disk, format!("{}: {error}", log.name)));
    }
    if let Some(cluster) = cluster {
        let silent = found.logs.iter().filter(|log| log.is_live).filter(failed).count();
        let answered = cluster.nodes.len() - silent;
        if answered < cluster.quorum() {
            let what = format!("{answered} of {} members answered", cluster.members());
            return Err(unanswered::by_members(sources.iter().filter_map(Source::silence), &what));
        }
    }
    Ok(())
}
