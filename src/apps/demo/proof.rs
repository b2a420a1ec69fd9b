//! The final check of a demo: compares the stores with the clients' acknowledgements.
//!
//! A separate process, `indelible audit`, reads the stores after all servers have stopped. This
//! module adds two checks that need the demo's workload: no message appears twice, and each
//! client's messages are in the order of sending.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::Path;

use super::executed::describe;
use super::{Error, harness, program};
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::LocalCluster;

/// The file in the run's folder that lists the acknowledged messages for the audit.
pub(super) const ACKNOWLEDGED: &str = "acknowledged.log";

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
    check_duplicates(program, cluster, &stores(cluster))?;
    Ok(audited)
}

/// Checks that none of these stores has a generated message twice.
pub(super) fn check_duplicates(
    program: &Path,
    cluster: &LocalCluster,
    stores: &[String],
) -> Result<(), Error> {
    for store in stores {
        let entries = program::run(program, cluster.folder(), ["inspect", store, "--entries"])?;
        check_unique(&entries.success("inspect")?).map_err(Error::Refuted)?;
    }
    Ok(())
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

/// Checks that no generated message is in two slots. Lines typed by people are skipped, because
/// they may repeat.
fn check_unique(entries: &str) -> Result<(), String> {
    let mut texts = BTreeSet::new();
    let is_own = |text: &str| {
        let words = text.split_once(": message ");
        words.is_some_and(|(client, number)| {
            client.parse::<usize>().is_ok() && number.parse::<u64>().is_ok()
        })
    };
    let said = entries.lines().filter_map(|line| line.split_once(' '));
    let said = said.filter(|(_, text)| is_own(text));
    for (_, text) in said {
        if !texts.insert(text) {
            return Err(format!(
                "message \"{text}\" was duplicated: it appears in two slots of the same log"
            ));
        }
    }
    Ok(())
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
        assert_eq!(check_unique("0 0: message 0\n1 0: message 1\n"), Ok(()));
        assert_eq!(check_unique("0 ann: hello\n1 ann: hello\n"), Ok(()));
        let doubled = check_unique("0 0: message 0\n1 0: message 0\n");
        assert!(doubled.is_err_and(|why| why.contains("two slots")));
    }
}
