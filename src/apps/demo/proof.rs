//! The final check of a demo: compares the stores with the clients' acknowledgements.
//!
//! A separate process, `indelible audit`, reads the stores after all servers have stopped. This
//! module adds two checks that need the demo's workload: no message appears twice, and each
//! client's messages are in the order of sending.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::Path;

use super::{Error, harness, program, refuted};
use crate::paxos::Slot;
use crate::services::chat::Message;
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::LocalCluster;
use crate::tools::stopped_store::Messages;

/// The file in the run's folder that lists the acknowledged messages for the audit.
pub(super) const ACKNOWLEDGED: &str = "acknowledged.log";

/// The messages in one store, as lines of the form `SLOT SENDER: text`.
pub(super) struct Disk {
    pub(super) store: String,
    pub(super) decided: BTreeSet<String>,
    /// The decided messages, and those that the store holds only as a vote.
    pub(super) held: BTreeSet<String>,
}

impl Disk {
    /// Reads these stores in the folder of a stopped cluster.
    pub(super) fn read_all(
        cluster: &LocalCluster,
        stores: Vec<String>,
    ) -> Result<Vec<Disk>, Error> {
        let read = |store: String| match Messages::read(&cluster.folder().join(&store)) {
            Ok(found) => Ok(Disk { store, decided: lines(found.applied), held: lines(found.held) }),
            Err(why) => Err(refuted(format!("the store {store} is unreadable: {why}"))),
        };
        stores.into_iter().map(read).collect()
    }
}

pub(super) fn lines(messages: Vec<(Slot, Message)>) -> BTreeSet<String> {
    messages.iter().map(|(slot, message)| message.printed(*slot)).collect()
}

/// An audit command and its output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audited {
    /// The words of the command, without the program.
    pub command: String,
    /// The standard output of the command.
    pub said: String,
}

impl Audited {
    /// Returns the last line of the output.
    pub(super) fn verdict(&self) -> &str {
        self.said.lines().last().unwrap_or_default()
    }

    /// Prints the command and its verdict. The audit's tables assume knowledge of the protocol.
    pub(super) fn print_verdict(&self, out: &mut dyn Write) -> Result<(), Error> {
        harness::print_command(out, &self.command, self.verdict())
    }
}

/// Audits all stores of a stopped cluster, and compares them with the acknowledged messages.
///
/// # Errors
///
/// A description of the first violation; or an error if a store cannot be read.
pub fn prove(
    program: &Path,
    cluster: &LocalCluster,
    acknowledged: &[Acknowledgement],
) -> Result<Audited, Error> {
    let audited = audit_acknowledged(program, cluster, acknowledged)?;
    check_duplicates(&Disk::read_all(cluster, stores(cluster))?)?;
    Ok(audited)
}

/// Checks that none of these stores has a generated message twice.
pub(super) fn check_duplicates(disks: &[Disk]) -> Result<(), Error> {
    disks.iter().find_map(|disk| duplicates(&disk.decided).pop_first()).map_or(Ok(()), |text| {
        Err(refuted(format!(
            "message \"{text}\" was duplicated: it appears in two slots of the same log"
        )))
    })
}

/// Like [`prove`], without the search for duplicates.
pub(super) fn audit_acknowledged(
    program: &Path,
    cluster: &LocalCluster,
    acknowledged: &[Acknowledgement],
) -> Result<Audited, Error> {
    write_acknowledged(cluster, acknowledged)?;
    audit(program, cluster, &["--acks", ACKNOWLEDGED])
}

/// Checks the order of the acknowledged messages, and lists them in [`ACKNOWLEDGED`].
pub(super) fn write_acknowledged(
    cluster: &LocalCluster,
    acknowledged: &[Acknowledgement],
) -> Result<(), Error> {
    check_order(acknowledged).map_err(Error::Refuted)?;
    let lines: String = acknowledged.iter().map(|it| it.line() + "\n").collect();
    Ok(fs::write(cluster.folder().join(ACKNOWLEDGED), lines)?)
}

/// Runs `indelible audit` with these further flags on all stores of a stopped cluster.
pub(super) fn audit(
    program: &Path,
    cluster: &LocalCluster,
    flags: &[&str],
) -> Result<Audited, Error> {
    let stores = stores(cluster);
    let mut args = [&["audit", "-f", "cluster.toml"], flags].concat();
    args.extend(stores.iter().map(String::as_str));
    let said = program::run(program, cluster.folder(), &args)?;
    Ok(Audited { command: args.join(" "), said: said.success("audit")? })
}

/// Returns the names of the stores in the run's folder.
pub(super) fn stores(cluster: &LocalCluster) -> Vec<String> {
    let name = |node| cluster.store(node).file_name().unwrap_or_default().display().to_string();
    harness::replicas(cluster).into_iter().map(name).collect()
}

/// Checks that each slot was acknowledged once, and that each client's messages are in order.
fn check_order(acknowledged: &[Acknowledgement]) -> Result<(), String> {
    let mut slots: BTreeMap<u64, &Acknowledgement> = BTreeMap::new();
    let mut last: BTreeMap<usize, &Acknowledgement> = BTreeMap::new();
    for it in acknowledged {
        let line = describe(&it.line());
        if let Some(other) = slots.insert(it.slot, it) {
            return Err(format!(
                "messages {line} and {} were acknowledged for the same log slot",
                describe(&other.line())
            ));
        }
        if let Some(before) = last.insert(it.client, it)
            && before.slot >= it.slot
        {
            return Err(format!(
                "messages are out of order: a client sent {} before {line}",
                describe(&before.line())
            ));
        }
    }
    Ok(())
}

/// Checks that an executed log holds each acknowledged message once, at its slot, and no others.
///
/// # Errors
///
/// A description of the first difference.
pub(super) fn check_executed(log: &str, acknowledged: &[Acknowledgement]) -> Result<(), String> {
    let by_slot: BTreeMap<u64, String> =
        acknowledged.iter().map(|it| (it.slot, it.line())).collect();
    let mut executed = log.lines();
    for line in by_slot.values() {
        match executed.next() {
            Some(found) if found == line => (),
            Some(found) => {
                return Err(format!(
                    "expected the acknowledged message {} next in the log, but found {}",
                    describe(line),
                    describe(found)
                ));
            }
            None => {
                return Err(format!(
                    "message {} was acknowledged but not executed",
                    describe(line)
                ));
            }
        }
    }
    match executed.next() {
        Some(found) => {
            Err(format!("message {} was executed but not acknowledged", describe(found)))
        }
        None => Ok(()),
    }
}

/// Formats a log line for an error message: `"2: hello" (slot 57)`.
fn describe(line: &str) -> String {
    match line.split_once(' ') {
        Some((slot, text)) => format!("\"{text}\" (slot {slot})"),
        None => format!("\"{line}\""),
    }
}

/// Returns the generated messages that these lines have in more than one slot. Lines typed by
/// people are skipped, because they may repeat.
pub(super) fn duplicates<'l>(lines: impl IntoIterator<Item = &'l String>) -> BTreeSet<&'l str> {
    let is_own = |text: &str| {
        let words = text.split_once(": message ");
        words.is_some_and(|(client, number)| {
            client.parse::<usize>().is_ok() && number.parse::<u64>().is_ok()
        })
    };
    let mut slots = BTreeMap::new();
    let said = lines.into_iter().filter_map(|line| line.split_once(' '));
    let again =
        said.filter(|(slot, text)| is_own(text) && slots.entry(*text).or_insert(*slot) != slot);
    again.map(|(_, text)| text).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(client: usize, number: u64, slot: u64) -> Acknowledgement {
        Acknowledgement { client, number, slot }
    }

    #[test]
    fn the_proof_can_fail_in_each_of_its_parts() {
        let acks = [acknowledged(0, 0, 0), acknowledged(0, 1, 1)];
        assert_eq!(check_order(&acks), Ok(()));
        let swapped = [acks[1].clone(), acks[0].clone()];
        assert!(check_order(&swapped).is_err_and(|why| why.contains("messages are out of order")));
        let shared = [acks[0].clone(), acknowledged(1, 0, 0)];
        assert!(check_order(&shared).is_err_and(|why| why.contains("same log slot")));
        let count = |lines: [&str; 2]| duplicates(&lines.map(str::to_owned)).len();
        assert_eq!(count(["0 0: message 0", "1 0: message 1"]), 0);
        assert_eq!(count(["0 0: message 0", "0 0: message 0"]), 0);
        assert_eq!(count(["0 ann: hello", "1 ann: hello"]), 0);
        assert_eq!(count(["0 0: message 0", "1 0: message 0"]), 1);
    }

    /// Fails if a missing, extra or misplaced line goes unnoticed.
    #[test]
    fn an_executed_log_must_equal_the_acknowledgements() {
        // Acknowledgements need not arrive in the order of the log.
        let two = [acknowledged(1, 0, 3), acknowledged(0, 0, 0)];
        let log = "0 0: message 0\n3 1: message 0\n";
        assert_eq!(check_executed(log, &two), Ok(()));
        let cases = [
            ("0 0: message 0\n", "but not executed"),
            ("0 0: message 0\n2 1: message 0\n", "expected the acknowledged"),
            ("0 0: message 0\n3 1: message 0\n4 1: message 0\n", "not acknowledged"),
            ("0 0: message 0\n1 0: message 0\n3 1: message 0\n", "expected the acknowledged"),
        ];
        for (log, why) in cases {
            assert!(check_executed(log, &two).is_err_and(|output| output.contains(why)), "{log}");
        }
    }
}
