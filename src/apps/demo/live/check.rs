//! The button "Check the disks": audits the stores that exist, and sums up the result.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

use super::NODES;
use crate::apps::demo::proof::{self, ACKNOWLEDGED, Disk};
use crate::apps::demo::{Error, harness, program};
use crate::apps::master::counted;
use crate::storage::wal::Store;
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::LocalCluster;

/// The counts of the acknowledged messages.
#[derive(Debug, Default, Deserialize)]
struct Found {
    #[serde(rename = "acknowledged")]
    on_majority: u64,
    /// All other messages, including the `missing` ones.
    #[serde(rename = "acknowledged_unchecked")]
    unchecked: u64,
    #[serde(rename = "acknowledged_missing")]
    missing: u64,
    /// For each number of disks below a majority, the number of messages that only so many hold.
    #[serde(skip)]
    on_minority: BTreeMap<usize, u64>,
}

/// What the page shows of a check.
pub(super) struct Report {
    /// The result in a sentence or two.
    pub(super) result: String,
    /// Whether the check has failed, or has found messages that no majority holds.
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
        let found = Found { unchecked: missing, missing, ..Found::default() };
        let result = found.summary() + &empty;
        return Ok(Report {
            result,
            is_bad: found.is_bad(),
            has_table: false,
            details: String::new(),
        });
    }

    proof::write_acknowledged(cluster, acknowledged)?;
    let command = format!("audit -f cluster.toml --acks {ACKNOWLEDGED} {}", stores.join(" "));
    let disks = Disk::read_all(cluster, stores)?;
    proof::check_duplicates(&disks)?;
    let audit = |flags: &[&str]| {
        program::run(program, cluster.folder(), command.split(' ').chain(flags.iter().copied()))
    };
    let printed = audit(&[])?;
    let details = format!("$ indelible {command}\n{}{}", printed.out, printed.err);
    // The audit reports no counts if it finds a violation.
    let Ok(mut found) = serde_json::from_str::<Found>(&audit(&["--json"])?.out) else {
        return Ok(Report::failed(details));
    };
    if found.unchecked > found.missing {
        for line in acknowledged.iter().map(Acknowledgement::line) {
            let copies = disks.iter().filter(|disk| disk.held.contains(&line)).count();
            if (1..cluster.cluster().quorum()).contains(&copies) {
                *found.on_minority.entry(copies).or_default() += 1;
            }
        }
    }
    let details = if found.is_bad() {
        // The audit's verdict, in its last line, assumes that a store which was not passed could
        // hold the messages. The demo knows that no other store exists.
        let tables = printed.out.trim_end().rsplit_once('\n').map_or("", |(tables, _)| tables);
        format!("$ indelible {command}\n{}", tables.trim_end())
    } else if printed.ok {
        details
    } else {
        return Ok(Report::failed(details));
    };
    let result = found.summary() + &empty;
    Ok(Report { result, is_bad: found.is_bad(), has_table: true, details })
}

impl Found {
    fn is_bad(&self) -> bool {
        self.missing > 0 || !self.on_minority.is_empty()
    }

    /// Returns the result in words that claim only what the check has seen.
    fn summary(&self) -> String {
        let Found { on_majority, unchecked, missing, .. } = *self;
        let messages = |count| counted(count, "acknowledged message");
        let found = messages(on_majority);
        let all = messages(on_majority + unchecked);
        let group = |(disks, count): (&usize, &u64)| {
            let are = if *count == 1 { "is" } else { "are" };
            format!("{count} {are} on only {disks} of the {NODES} disks")
        };
        let at_risk = Vec::from_iter(self.on_minority.iter().map(group)).join(", and ");
        if missing > 0 {
            let lost = format!("Data was lost: no disk has {missing} of the {all}.");
            if at_risk.is_empty() { lost } else { format!("{lost} Of the others, {at_risk}.") }
        } else if !at_risk.is_empty() {
            format!(
                "Data is at risk: of the {all}, {at_risk}. A message is safe only on a majority of \
                 the disks."
            )
        } else if unchecked > 0 {
            format!(
                "Found {found} on a majority of the disks. Another {unchecked} could not be \
                 checked; the audit gives the reason."
            )
        } else {
            format!("Nothing was lost: found {found} on a majority of the disks.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(unchecked: u64, missing: u64, on_minority: &[(usize, u64)]) -> Found {
        let on_minority = on_minority.iter().copied().collect();
        Found { on_majority: 2, unchecked, missing, on_minority }
    }

    /// Fails if unchecked messages are reported as found, as not lost, or as lost.
    #[test]
    fn summary_claims_a_majority_only_for_found_messages() {
        let summary = |unchecked, missing| found(unchecked, missing, &[]).summary();
        let found = "2 acknowledged messages on a majority of the disks.";
        assert_eq!(summary(0, 0), format!("Nothing was lost: found {found}"));
        assert!(summary(5, 0).starts_with(&format!("Found {found} Another 5 could not be")));
        assert_eq!(summary(5, 3), "Data was lost: no disk has 3 of the 7 acknowledged messages.");
    }

    /// Fails if messages on a minority of the disks are good news, or if a loss hides them.
    #[test]
    fn messages_on_a_minority_are_reported_with_their_disks() {
        let at_risk = found(5, 0, &[(1, 4), (2, 1)]);
        let expected = "Data is at risk: of the 7 acknowledged messages, 4 are on only 1 of the 5 \
                        disks, and 1 is on only 2 of the 5 disks.";
        assert!(at_risk.summary().starts_with(expected), "{at_risk:?}");
        assert!(at_risk.is_bad() && !found(0, 0, &[]).is_bad());
        let with_loss = found(5, 3, &[(1, 2)]).summary();
        assert!(with_loss.ends_with("messages. Of the others, 2 are on only 1 of the 5 disks."));
    }
}
