//! The final check of the demos `kill`, `power` and `lost-disk`: counts the messages on each disk.
//!
//! A node fsyncs a vote at once, but marks the slot as decided only with a later write. The tables
//! of `audit` count marked slots, so after a kill they look like a loss. This count includes votes.

use std::collections::BTreeSet;
use std::io::Write;

use super::harness::{DemoHarness, WAIT_TIMEOUT};
use super::proof::{self, Disk};
use super::{Error, Options, refuted};
use crate::tools::audit::{FULLY_PROVED, Invariant};
use crate::tools::load::storm::Acknowledgement;

/// Whether to print the number of messages on each disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Table {
    Shown,
    Omitted,
}

/// Kills all replicas, and compares their disks with the clients' acknowledgements.
pub(super) async fn run(
    harness: DemoHarness<'_>,
    options: &Options,
    table: Table,
) -> Result<(), Error> {
    let program = &options.program;
    let (mut cluster, acknowledgements, out) = harness.end().await?;
    // A replica that lags is no error, but its row in the table would look like one.
    cluster.ready(WAIT_TIMEOUT).await?;
    let all = cluster.alive();
    cluster.kill_all(&all);
    writeln!(out, "\nFinal check: kill all nodes and read their disks")?;
    let disks = Disk::read_all(&cluster, proof::stores(&cluster))?;
    let acknowledged = BTreeSet::from_iter(acknowledgements.iter().map(Acknowledgement::line));
    if table == Table::Shown {
        print_table(out, &disks, &acknowledged)?;
    }

    let audited = proof::audit_acknowledged(program, &cluster, &acknowledgements)?;
    print_audit(out, &audited)?;
    if options.keep {
        writeln!(
            out,
            "  To repeat the audit, run that command in {}.",
            cluster.folder().display()
        )?;
    } else {
        writeln!(out, "  The demo deletes these files. To run the audit yourself, pass --keep.")?;
    }

    summarize(out, &disks, &acknowledged, cluster.cluster().quorum())
}

/// Prints the summary. Fails if an acknowledged message is on too few disks, or in two slots.
fn summarize(
    out: &mut dyn Write,
    disks: &[Disk],
    acknowledged: &BTreeSet<String>,
    quorum: usize,
) -> Result<(), Error> {
    let is_found =
        |line: &&String| disks.iter().filter(|disk| disk.held.contains(*line)).count() >= quorum;
    let total = acknowledged.len();
    let found = acknowledged.iter().filter(is_found).count();
    let lost = total - found;
    // A mere vote does not count, because a retry may have left one in a different slot.
    let decided = disks.iter().flat_map(|disk| &disk.decided);
    let duplicated = proof::duplicates(decided.chain(acknowledged)).len();
    writeln!(
        out,
        "\nSummary: {total} acknowledged, {found} found on a majority of the disks, {lost} lost, \
         {duplicated} duplicated."
    )?;
    if lost > 0 || duplicated > 0 {
        return Err(refuted("acknowledged messages were lost or duplicated"));
    }
    Ok(())
}

fn print_table(
    out: &mut dyn Write,
    disks: &[Disk],
    acknowledged: &BTreeSet<String>,
) -> Result<(), Error> {
    let count = acknowledged.len();
    writeln!(
        out,
        "  The cluster acknowledged {count} messages. The table shows how many are on each disk:\n"
    )?;
    writeln!(out, "    STORE   DECIDED  VOTE ONLY  TOTAL")?;
    let mut is_any_behind = false;
    for Disk { store, decided, held } in disks {
        let total = held.intersection(acknowledged).count();
        let voted = held.difference(decided).filter(|line| acknowledged.contains(*line)).count();
        writeln!(out, "    {store}  {:>7}  {voted:>9}  {total:>5}", total - voted)?;
        is_any_behind |= total < count;
    }
    writeln!(
        out,
        "\n  VOTE ONLY counts messages that the node had fsynced as votes but not yet marked as \
         decided.\n  These are just as durable: after a restart, the leader recovers them from \
         the votes."
    )?;
    if is_any_behind {
        writeln!(
            out,
            "  A message is durable once a majority of the disks has it, so it is safe for the \
             others to lag."
        )?;
    }
    Ok(writeln!(out)?)
}

fn print_audit(out: &mut dyn Write, audited: &proof::Audited) -> Result<(), Error> {
    let invariants = Invariant::ALL.len();
    writeln!(out, "  The audit checks the disks against {invariants} safety invariants:")?;
    audited.print_verdict(out)?;
    if !audited.verdict().starts_with(FULLY_PROVED) {
        writeln!(
            out,
            "  The audit confirmed that every acknowledged message is stored.\n  It could not \
             verify Paxos votes that were erased or compacted."
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a message on a minority of the disks counts as found, if a second slot of a message
    /// goes unnoticed, or if a bad summary is no error.
    #[test]
    fn a_lost_or_duplicated_message_refutes_the_demo() {
        let (message, copy) = ("0 0: message 0", "7 0: message 0");
        let lines = |lines: &[&str]| BTreeSet::from_iter(lines.iter().map(|it| (*it).to_owned()));
        let cases: [([&[&str]; 3], &str); 3] = [
            ([&[message], &[message], &[]], "0 lost, 0 duplicated."),
            ([&[message], &[], &[]], "1 lost, 0 duplicated."),
            ([&[message], &[message], &[copy]], "0 lost, 1 duplicated."),
        ];
        for (contents, summary) in cases {
            let disks = contents.map(|content| Disk {
                store: Default::default(),
                decided: lines(content),
                held: lines(content),
            });
            let mut out = Vec::new();
            let ended = summarize(&mut out, &disks, &lines(&[message]), 2);
            let out = String::from_utf8(out).expect("text");
            assert!(out.trim_end().ends_with(summary), "{out}");
            assert_eq!(ended.is_ok(), summary == "0 lost, 0 duplicated.", "{out}");
        }
    }
}
