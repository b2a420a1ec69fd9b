//! The button "Check the disks": audits the stores that exist, and sums up the result.

use std::path::Path;

use serde::Deserialize;

use crate::apps::demo::proof::{self, ACKNOWLEDGED};
use crate::apps::demo::{Error, harness, program};
use crate::apps::master::counted;
use crate::storage::wal::Store;
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::LocalCluster;

/// The audit's counts of the acknowledged messages.
#[derive(Debug, Deserialize)]
struct Found {
    #[serde(rename = "acknowledged")]
    on_majority: u64,
    /// All other messages, including the `missing` ones.
    #[serde(rename = "acknowledged_unchecked")]
    unchecked: u64,
    #[serde(rename = "acknowledged_missing")]
    missing: u64,
}

/// What the page shows of a check.
pub(super) struct Report {
    /// The result in a sentence or two.
    pub(super) result: String,
    /// Whether the check has failed, or has found a loss.
    pub(super) is_bad: bool,
    /// Whether the details have the audit's table.
    has_table: bool,
    /// The audit's command with its output, or the reason why the audit could not run.
    pub(super) details: String,
}

impl Report {
    fn failed(details: String) -> Report {
        Report { result: "The check failed.".to_owned(), is_bad: true, has_table: false, details }
    }

    /// Returns the text above the details.
    pub(super) fn headline(&self) -> String {
        let note = " (The LINES column below counts only messages already marked as decided.)";
        format!("{}{}", self.result, if self.has_table { note } else { "" })
    }
}

/// Audits a stopped cluster.
pub(super) fn run(
    program: &Path,
    cluster: &LocalCluster,
    acknowledged: &[Acknowledgement],
) -> Report {
    match try_run(program, cluster, acknowledged) {
        Ok(report) => report,
        Err(Error::Refuted(why)) => Report::failed(why),
        Err(error) => Report::failed(error.to_string()),
    }
}

fn try_run(
    program: &Path,
    cluster: &LocalCluster,
    acknowledged: &[Acknowledgement],
) -> Result<Report, Error> {
    // A wiped node creates its store only after a majority has answered it.
    let mut empty = harness::replicas(cluster);
    empty.retain(|node| !Store::exists(&cluster.store(*node)));
    let mut stores = proof::stores(cluster);
    stores.retain(|store| Store::exists(&cluster.folder().join(store)));
    let empty = match empty.len() {
        0 => String::new(),
        1 => format!(" The disk of {} is empty.", harness::names(&empty)),
        _ => format!(" The disks of {} are empty.", harness::names(&empty)),
    };
    if stores.is_empty() {
        let missing = acknowledged.len() as u64;
        let found = Found { on_majority: 0, unchecked: missing, missing };
        let result = found.summary() + &empty;
        return Ok(Report {
            result,
            is_bad: missing > 0,
            has_table: false,
            details: String::new(),
        });
    }

    proof::write_acknowledged(cluster, acknowledged)?;
    proof::check_duplicates(program, cluster, &stores)?;
    let command = format!("audit -f cluster.toml --acks {ACKNOWLEDGED} {}", stores.join(" "));
    let audit = |flags: &[&str]| {
        program::run(program, cluster.folder(), command.split(' ').chain(flags.iter().copied()))
    };
    let printed = audit(&[])?;
    let details = format!("$ indelible {command}\n{}{}", printed.out, printed.err);
    // The audit reports no counts if it finds a violation.
    let Ok(found) = serde_json::from_str::<Found>(&audit(&["--json"])?.out) else {
        return Ok(Report::failed(details));
    };
    let details = if found.missing > 0 {
        // The audit's verdict, in its last line, is "inconclusive": a store that was not passed
        // could hold the messages. The demo knows that no other store exists.
        let tables = printed.out.trim_end().rsplit_once('\n').map_or("", |(tables, _)| tables);
        format!("$ indelible {command}\n{}", tables.trim_end())
    } else if printed.ok {
        details
    } else {
        return Ok(Report::failed(details));
    };
    let result = found.summary() + &empty;
    Ok(Report { result, is_bad: found.missing > 0, has_table: true, details })
}

impl Found {
    /// Returns the result as a sentence that claims only what the audit has seen.
    fn summary(&self) -> String {
        let messages = |count| counted(count, "acknowledged message");
        let found = messages(self.on_majority);
        match *self {
            Found { unchecked: 0, .. } => {
                format!("Nothing was lost: found {found} on a majority of the disks.")
            }
            Found { missing: 0, unchecked, .. } => format!(
                "Found {found} on a majority of the disks. Another {unchecked} could not be \
                 checked; the audit gives the reason."
            ),
            Found { missing, unchecked, on_majority } => format!(
                "Data was lost: no disk has {missing} of the {}.",
                messages(on_majority + unchecked)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if unchecked messages are reported as found, as not lost, or as lost.
    #[test]
    fn summary_claims_a_majority_only_for_found_messages() {
        let summary = |unchecked, missing| Found { on_majority: 2, unchecked, missing }.summary();
        let found = "2 acknowledged messages on a majority of the disks.";
        assert_eq!(summary(0, 0), format!("Nothing was lost: found {found}"));
        assert!(summary(5, 0).starts_with(&format!("Found {found} Another 5 could not be")));
        assert_eq!(summary(5, 3), "Data was lost: no disk has 3 of the 7 acknowledged messages.");
    }
}
