//! The file `members`: the initial members of a store's cluster.
//!
//! Two different member lists allow two disjoint majorities, and so two histories. A store
//! therefore records the initial list and refuses any other. The oldest stores have no such file;
//! there the list is checked against the log. After a reconfiguration the log holds the members,
//! and the configured list is no longer checked.

use std::path::Path;

use super::cluster_id;
use super::error::Error;
use super::sealed::SealedFile;
use crate::paxos::{AcceptorState, Config, Incarnation, NodeId, Slot};
use crate::storage::disk::repairs;
use crate::wire::introduction::Members;

const LOG_TARGET: &str = "indelible::wal::store";

const FILE: SealedFile = SealedFile { magic: b"INDELMEM", format: 1, name: "members" };

/// Writes the list of members into a new store.
pub(super) fn write(store: &Path, members: &Members) -> Result<(), Error> {
    FILE.write(&store.join("members"), members)
}

/// Reads the list of members; `None` if the store has never been used.
pub(super) fn read(store: &Path) -> Result<Option<Members>, Error> {
    FILE.read(&store.join("members"))
}

/// Compares the configured members with the list in the store. Writes the list at the first start.
pub(super) fn admit(store: &Path, config: &Config, state: &AcceptorState) -> Result<(), Error> {
    // After a reconfiguration the log names the members, and the cluster file may be outdated.
    if state.members().is_some() {
        return Ok(());
    }
    let path = store.join("members");
    let listed = Members::of(config);
    match read(store)? {
        Some(saved) if saved == listed => Ok(()),
        Some(saved) => Err(refusal(store, &listed, difference(&saved, &listed))),
        None => {
            // A store without the file may have been used, so the log must agree with the list.
            if let Some(evidence) = contradiction(config, state) {
                return Err(refusal(store, &listed, evidence));
            }
            FILE.write(&path, &listed)?;
            // The stores that were used without this file are older than the file `cluster-id`.
            if state.promised().is_some() && store.join(cluster_id::FILE_NAME).exists() {
                repairs::record(&path);
                tracing::warn!(
                    target: LOG_TARGET,
                    "{}: the file was missing, and has been written again",
                    path.display()
                );
            }
            Ok(())
        }
    }
}

/// Describes how the saved members differ from the listed ones. The text follows "this store".
fn difference(saved: &Members, listed: &Members) -> String {
    let is_listed_as_replica = |node: &NodeId| listed.0.get(node) == Some(&false);
    match saved.0.iter().find(|(node, is_witness)| **is_witness && is_listed_as_replica(node)) {
        Some((node, _)) if saved.0.len() == listed.0.len() => {
            format!("expects node {} to be a witness", node.0)
        }
        _ => format!("belongs to a cluster with members {saved}"),
    }
}

fn refusal(store: &Path, listed: &Members, evidence: String) -> Error {
    Error::OtherMembers { path: store.to_owned(), listed: listed.to_string(), evidence }
}

/// Returns evidence in the log that contradicts this list of members, if any.
fn contradiction(config: &Config, state: &AcceptorState) -> Option<String> {
    let stores = state.incarnations();
    let met: Vec<NodeId> =
        stores.iter().filter(|(_, it)| *it != Incarnation::NONE).map(|(node, _)| *node).collect();
    if let Some(missing) = met.iter().find(|node| node.0 >= config.members) {
        return Some(format!("has been in contact with member {}", missing.0));
    }
    // Slots that one node has decided alone are on no majority of a larger cluster.
    let is_alone = met.is_empty() && state.mark() > Slot(0);
    (is_alone && config.members > 1)
        .then(|| format!("was written by a single-member cluster up to slot {}", state.mark()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Command, Record, Timing};

    fn config(members: u16, witnesses: &[u16]) -> Config {
        let timing = Timing::from_election(400);
        let mut config = Config::new(NodeId(0), Incarnation(7), members, timing);
        config.witnesses = witnesses.iter().copied().map(NodeId).collect();
        config
    }

    fn refused(store: &Path, config: &Config, state: &AcceptorState) -> Option<String> {
        admit(store, config, state).err().map(|error| error.to_string())
    }

    /// Fails if each start replaces the list, or if the comparison ignores witnesses.
    #[test]
    fn a_store_records_the_members_of_its_first_start() {
        let folder = tempfile::tempdir().expect("a folder");
        let state = AcceptorState::default();
        assert_eq!(refused(folder.path(), &config(3, &[]), &state), None);
        assert_eq!(refused(folder.path(), &config(3, &[]), &state), None);
        for other in [config(5, &[]), config(1, &[]), config(3, &[2])] {
            let why = refused(folder.path(), &other, &state).expect("another list");
            assert!(why.contains("belongs to a cluster with members 0, 1, 2"), "{why}");
        }
        assert_eq!(refused(folder.path(), &config(3, &[]), &state), None, "nothing has changed");
    }

    /// Fails if a node cannot start with the old cluster file after a change of members.
    #[test]
    fn a_log_with_other_members_needs_no_list() {
        let folder = tempfile::tempdir().expect("a folder");
        let state = AcceptorState::default();
        assert_eq!(refused(folder.path(), &config(3, &[]), &state), None);
        let members = crate::paxos::Members::first(&config(4, &[]));
        let members = crate::paxos::Members { number: 1, ..members };
        let changed = state.then([Record::Members { at: Slot(7), members }]);
        assert_eq!(refused(folder.path(), &config(5, &[]), &changed), None);
    }

    /// Fails if a list is stored without a check against the log. Also fails if a member that was
    /// silent until now, or an empty log, counts as a contradiction.
    #[test]
    fn members_that_contradict_the_log_are_refused() {
        let state = |records: Vec<Record>| AcceptorState::default().then(records);
        let met = |id| Record::Incarnation { node: NodeId(id), incarnation: Incarnation(3) };
        let decided = Record::Learned { first: Slot(0), commands: vec![Command::Noop] };
        let cases = [
            (3, state(vec![]), None),
            (3, state(vec![met(1), decided.clone()]), None),
            (1, state(vec![decided.clone()]), None),
            (3, state(vec![decided]), Some("single-member cluster up to slot 1")),
            (3, state(vec![met(4)]), Some("in contact with member 4")),
        ];
        for (members, state, expected) in cases {
            let folder = tempfile::tempdir().expect("a folder");
            let why = refused(folder.path(), &config(members, &[]), &state);
            match expected {
                None => assert_eq!(why, None),
                Some(expected) => {
                    let why = why.expect(expected);
                    assert!(why.contains(expected), "{why}");
                    assert!(!folder.path().join("members").exists(), "a wrong list is not kept");
                }
            }
        }
    }

    #[test]
    fn a_witness_that_is_listed_as_a_replica_is_named() {
        let saved = Members::of(&config(3, &[2]));
        let listed = Members::of(&config(3, &[]));
        assert_eq!(difference(&saved, &listed), "expects node 2 to be a witness");
    }
}
