//! Compares the replicas of a service that has no history, or one that this program cannot read.
//!
//! Each replica reports the hashes of its recent checkpoints and of its current state. Hashes of
//! the same slot must be equal. A hash also covers all earlier commands, replies and archive
//! entries. Idle replicas share their current slot, and busy ones a checkpoint.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Error;
use crate::client::{LinkError, Probe, admin};
use crate::cluster::{Cluster, Member};
use crate::paxos::Slot;
use crate::services::table;

/// The pause before the replicas are asked again, because some have no slot in common.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The hashes that one replica has reported.
#[derive(Debug)]
pub(crate) struct ReplicaState {
    pub(crate) name: String,
    pub(crate) hashes: BTreeMap<Slot, u64>,
    /// The reason why the replica has reported no hashes.
    pub(crate) error: Option<LinkError>,
}

/// The verdict on the replicas that have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateVerdict {
    /// All have the same hash at this slot, the newest that they share.
    Identical(Slot),
    /// Two have different hashes at this slot, and at no earlier one that they report.
    Differ(Slot),
    /// They share no slot.
    Unknown,
}

/// Whether a replica of this cluster runs a service without a history to compare. A witness does
/// not count, because the program can be the witness of any service.
pub(super) async fn is_needed(cluster: &Cluster, timeout: Duration, has_files: bool) -> bool {
    let lacks_history = |name: &str| match table::named(name) {
        // Log files can be compared only with lines, however few there are.
        Some(service) => !service.has_history && !has_files,
        None => true,
    };
    let ask = async |probe: Probe| Ok(probe.service().is_some_and(lacks_history));
    admin::ask_all(cluster, &replicas(cluster), timeout, ask).await.contains(&Ok(true))
}

/// Asks the replicas for their hashes until they share a slot, or `timeout` has passed. Also
/// returns the reason if the comparison is incomplete.
pub(super) async fn compare(
    cluster: &Cluster,
    timeout: Duration,
) -> (Vec<ReplicaState>, Option<Error>) {
    let (members, until) = (replicas(cluster), Instant::now() + timeout);
    let unasked = |member: &Member| ReplicaState {
        name: format!("node {} at {}", member.id.0, member.address),
        hashes: BTreeMap::new(),
        error: None,
    };
    let mut states: Vec<ReplicaState> = members.iter().map(unasked).collect();
    loop {
        let answers = admin::ask_all(cluster, &members, timeout, Probe::state_hashes).await;
        for (state, answer) in states.iter_mut().zip(answers) {
            state.hashes.extend(answer.iter().flatten().map(|it| (it.slot, it.hash)));
            state.error = answer.err().filter(|_| state.hashes.is_empty());
        }
        if is_conclusive(&states) || Instant::now() >= until {
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    let errors: Vec<LinkError> = states.iter().filter_map(|state| state.error.clone()).collect();
    let (members, answered) = (states.len(), states.len() - errors.len());
    let incomplete = if answered <= members / 2 {
        Some(Error::NoQuorum { answered, members, errors })
    } else {
        (verdict(&states) == StateVerdict::Unknown).then_some(Error::NoCommonSlot)
    };
    (states, incomplete)
}

/// Whether asking again is useless. Replicas that differ only in their newest slot are worth
/// another attempt: a follower of an idle cluster catches up at once.
fn is_conclusive(states: &[ReplicaState]) -> bool {
    match verdict(states) {
        StateVerdict::Identical(slot) => states.iter().all(|it| it.newest() <= Some(slot)),
        StateVerdict::Differ(_) => true,
        StateVerdict::Unknown => states.iter().all(|it| it.error.is_some()),
    }
}

/// Compares the hashes at each slot that several replicas have reported.
pub(super) fn verdict(states: &[ReplicaState]) -> StateVerdict {
    let mut by_slot: BTreeMap<Slot, Vec<u64>> = BTreeMap::new();
    for (slot, hash) in states.iter().flat_map(|state| &state.hashes) {
        by_slot.entry(*slot).or_default().push(*hash);
    }
    if let Some((slot, _)) = by_slot.iter().find(|(_, all)| all.iter().any(|it| *it != all[0])) {
        return StateVerdict::Differ(*slot);
    }
    let answered = states.iter().filter(|state| state.error.is_none()).count();
    let shared = by_slot.iter().rfind(|(_, hashes)| hashes.len() == answered);
    shared.map_or(StateVerdict::Unknown, |(slot, _)| StateVerdict::Identical(*slot))
}

impl ReplicaState {
    /// The newest slot for which the replica has reported a hash.
    pub(crate) fn newest(&self) -> Option<Slot> {
        self.hashes.keys().next_back().copied()
    }
}

fn replicas(cluster: &Cluster) -> Vec<Member> {
    cluster.nodes.iter().filter(|member| !member.witness).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if only the newest hashes count, if a third replica hides a difference between two, or
    /// if replicas that were not compared pass as identical.
    #[test]
    fn hashes_are_compared_at_equal_slots() {
        let of = |replicas: &[&[(u64, u64)]]| {
            let state = |hashes: &&[(u64, u64)]| ReplicaState {
                name: String::new(),
                hashes: hashes.iter().map(|(slot, hash)| (Slot(*slot), *hash)).collect(),
                error: hashes.is_empty().then(|| LinkError::Broken(String::new(), String::new())),
            };
            verdict(&replicas.iter().map(state).collect::<Vec<_>>())
        };
        let ahead = &[(10, 1), (20, 2), (25, 3)][..];
        assert_eq!(of(&[ahead, &[(10, 1), (20, 2), (21, 4)]]), StateVerdict::Identical(Slot(20)));
        assert_eq!(of(&[ahead, ahead, &[]]), StateVerdict::Identical(Slot(25)));
        assert_eq!(of(&[ahead, &[(20, 9), (25, 9)], &[(5, 5)]]), StateVerdict::Differ(Slot(20)));
        assert_eq!(of(&[ahead, ahead, &[(5, 5)]]), StateVerdict::Unknown);
        assert_eq!(of(&[&[], &[]]), StateVerdict::Unknown);
    }
}
