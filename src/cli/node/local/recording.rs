//! The recording of `indelible local --replay`, and the page at its end.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use super::store;
use crate::cli::apps::replay::RunPage;
use crate::cli::common::exit::Failure;
use crate::cli::write_line;
use crate::cluster::Cluster;
use crate::tools::local::journal::{self, Journal};

/// Removes the traces that a killed or failed run has left. No member may run.
pub(super) fn remove_leftovers(dir: &Path, cluster: &Cluster) -> Result<(), Failure> {
    for member in &cluster.nodes {
        let trace = journal::trace_path(&store(dir, member.id.0));
        if let Err(error) = fs::remove_file(&trace)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(Failure::file(&trace, &error));
        }
    }
    Ok(())
}

/// Creates an empty trace for each member. No member may run.
pub(super) fn begin(dir: &Path, cluster: &Cluster) -> Result<Journal, Failure> {
    let mut journal = Journal::default();
    for member in &cluster.nodes {
        journal.add_trace(&store(dir, member.id.0)).map_err(|error| Failure::file(dir, &error))?;
    }
    journal.record_step(None, "The cluster's nodes start.".to_owned());
    Ok(journal)
}

/// Writes the page, and removes the traces, since they are large and hold what users wrote.
pub(super) fn finish(page: &RunPage, journal: Journal) -> Result<(), Failure> {
    let traces: Vec<_> = journal.traces.iter().map(|trace| trace.path.clone()).collect();
    // After an error the traces stay until the next start, for `indelible replay --trace`.
    page.write("A run of a local cluster", journal)?;
    for trace in traces {
        fs::remove_file(&trace).map_err(|error| Failure::file(&trace, &error))?;
    }
    write_line(&format!("Wrote the replay of this run to {}.", page.path().display()))
}
