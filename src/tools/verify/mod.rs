//! Compares the executed logs of files and running replicas.
//!
//! Two correct replicas have executed the same commands in the same order, but one may be ahead.
//! Their logs are therefore identical, or one is a prefix of the other. A log comes from a file
//! that `--log-file` has written, or from a live replica, up to its applied slot at connection
//! time. All logs are streamed in lockstep, so no log is held in memory.
//!
//! The hash covers the bytes of all lines, so that people on different hosts can compare by eye.
//! The verdict compares the content of the lines. Output of `chat`, or a file that an editor has
//! saved, may have the same content in other bytes, and then has another hash.
//!
//! An application's service has no lines, and the lock service has them only for broken locks.
//! `states` compares the hashes of their replicas instead.

mod compare;
mod source;
mod states;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::runtime::Runtime;

use crate::client::{ClusterIdentity, LinkError, Present};
use crate::cluster::Cluster;
use crate::tools::blocking::Blocking;
use source::{File, Live, Source};

#[cfg(test)]
pub(crate) use compare::tests::compare_texts;
pub(crate) use compare::{Comparison, Difference, Log, Verdict};
pub(crate) use states::{ReplicaState, StateVerdict};

/// The result of [`verify`].
#[derive(Debug)]
pub(crate) enum Found {
    /// The comparison of executed logs.
    Logs(Comparison),
    /// The comparison of the replicas of a service without a history.
    States(Vec<ReplicaState>, StateVerdict),
}

/// The reason why a comparison is impossible or incomplete.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}: {error}", path.display())]
    Open { path: PathBuf, error: io::Error },
    /// A file was not read to its end.
    #[error("{name}: {error}")]
    Read { name: String, error: String },
    /// A member has answered, but has not sent its whole log.
    #[error(
        "{name} stopped sending its history ({error}). Check the node's logs for corruption errors"
    )]
    BrokenOff { name: String, error: String },
    /// Fewer than a majority of the members have answered. `errors` has the connection errors.
    #[error("{answered} of {members} members responded")]
    NoQuorum { answered: usize, members: usize, errors: Vec<LinkError> },
    #[error(
        "cannot compare the replicas, because they did not report state hashes for the same \
         slot; try again when all replicas have caught up"
    )]
    NoCommonSlot,
    #[error(
        "cannot compare log files with a cluster that runs a custom service; omit the files to \
         compare only the replicas' state hashes"
    )]
    FilesBesideStates,
    /// The addresses leave in doubt which cluster is meant.
    #[error(transparent)]
    Unidentified(LinkError),
}

/// Compares these files and the logs of the present members of `cluster`. Returns the comparison,
/// and the reason if it is incomplete. Fails if a file cannot be opened.
pub(crate) fn verify(
    runtime: &Runtime,
    files: &[PathBuf],
    cluster: Option<&Cluster>,
    timeout: Duration,
) -> Result<(Found, Option<Error>), Error> {
    let mut sources = Vec::new();
    for path in files {
        let file = File::open(path).map_err(|error| Error::Open { path: path.clone(), error })?;
        sources.push(Source::File(file));
    }
    let identity = cluster.map(ClusterIdentity::of);
    if let Some(identity) = &identity {
        // The logs of two clusters differ, and would be reported as a violation of safety.
        let identified = runtime.wait_for(identity.identify(timeout));
        if let Some(conflict) = identified.err().and_then(|why| why.conflict) {
            return Err(Error::Unidentified(conflict));
        }
    }
    let cluster = cluster.map(|cluster| runtime.wait_for(Present::ask(cluster, timeout)).cluster);
    if let Some(cluster) = &cluster {
        if runtime.wait_for(states::is_needed(cluster, timeout, !files.is_empty())) {
            if !files.is_empty() {
                return Err(Error::FilesBesideStates);
            }
            let (states, incomplete) = runtime.wait_for(states::compare(cluster, timeout));
            let verdict = states::verdict(&states);
            return Ok((Found::States(states, verdict), incomplete));
        }
        let dial = |member| Live::dial(runtime, member, cluster, timeout);
        let mut live = runtime.wait_for(join_all(cluster.nodes.iter().map(dial)));
        live.retain(|live| !live.is_witness());
        runtime.wait_for(source::skip_cut_entries(&mut live));
        sources.extend(live.into_iter().map(|live| Source::Live(Box::new(live))));
    }
    let found = compare::compare(&mut sources);
    let incomplete = unread_file(&found).or_else(|| no_quorum(cluster.as_ref()?, &sources));
    let incomplete = incomplete.or_else(|| broken_off(&found, &sources));
    Ok((Found::Logs(found), incomplete))
}

fn unread_file(found: &Comparison) -> Option<Error> {
    let mut files = found.logs.iter().filter(|log| !log.is_live);
    files.find_map(|log| Some(Error::Read { error: log.error.clone()?, name: log.name.clone() }))
}

fn broken_off(found: &Comparison, sources: &[Source<'_>]) -> Option<Error> {
    let mut begun = found.logs.iter().zip(sources).filter(|(_, source)| source.has_answered());
    begun.find_map(|(log, _)| {
        Some(Error::BrokenOff { error: log.error.clone()?, name: log.name.clone() })
    })
}

fn no_quorum(cluster: &Cluster, sources: &[Source<'_>]) -> Option<Error> {
    let errors: Vec<_> = sources.iter().filter_map(Source::link_error).cloned().collect();
    let (members, answered) = (cluster.nodes.len(), cluster.nodes.len() - errors.len());
    (answered < cluster.quorum()).then_some(Error::NoQuorum { answered, members, errors })
}
