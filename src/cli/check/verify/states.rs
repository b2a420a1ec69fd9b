//! Formats the result of `indelible verify` for an application's service.

use serde_json::json;

use crate::cli::common::table::table;
use crate::paxos::Slot;
use crate::text::terminal::harmless;
use crate::tools::verify::{ReplicaState, StateVerdict};

/// Returns a table with a row for each replica, and the verdict.
pub(super) fn text(states: &[ReplicaState], verdict: StateVerdict) -> String {
    let row = |state: &ReplicaState| {
        let [applied, hash] = [state.newest().map(|it| it.to_string()), hash(state, verdict)]
            .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        let error = state.error.as_ref().map(|error| format!("({error})")).unwrap_or_default();
        [harmless(state.name.as_bytes()), applied, hash, harmless(error.as_bytes())]
    };
    let table = table(&["REPLICA", "APPLIED", "HASH", ""], states.iter().map(row));
    format!("{table}\n{}", summary(states, verdict))
}

/// Returns the comparison as one JSON object.
pub(super) fn json(states: &[ReplicaState], verdict: StateVerdict) -> String {
    let replica = |state: &ReplicaState| {
        json!({
            "replica": state.name,
            "applied": state.newest().map(|slot| slot.0),
            "hash": hash(state, verdict),
            "error": state.error.as_ref().map(ToString::to_string),
        })
    };
    let (word, slot) = parts(verdict);
    let replicas: Vec<_> = states.iter().map(replica).collect();
    json!({ "verdict": word, "slot": slot.map(|slot| slot.0), "replicas": replicas }).to_string()
}

/// Returns the verdict in one line.
fn summary(states: &[ReplicaState], verdict: StateVerdict) -> String {
    let (word, slot) = parts(verdict);
    let Some(slot) = slot else { return format!("{word}: no states could be compared") };
    let compared = states.iter().filter(|state| state.hashes.contains_key(&slot)).count();
    format!("{word}: the states of {compared} of {} replicas at slot {slot}", states.len())
}

/// Returns the error message, if the states differ.
pub(super) fn error(verdict: StateVerdict) -> Option<String> {
    let StateVerdict::Differ(slot) = verdict else { return None };
    Some(format!("the replica states differ at slot {slot}"))
}

/// Returns the name of a verdict, and the slot that it is about.
fn parts(verdict: StateVerdict) -> (&'static str, Option<Slot>) {
    match verdict {
        StateVerdict::Identical(slot) => ("identical", Some(slot)),
        StateVerdict::Differ(slot) => ("differ", Some(slot)),
        StateVerdict::Unknown => ("unknown", None),
    }
}

/// Returns a replica's hash at the slot of the verdict.
fn hash(state: &ReplicaState, verdict: StateVerdict) -> Option<String> {
    state.hashes.get(&parts(verdict).1?).map(|hash| format!("{hash:016x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_states_are_an_error() {
        assert_eq!(error(StateVerdict::Identical(Slot(12))), None);
        let expected = "the replica states differ at slot 12";
        assert_eq!(error(StateVerdict::Differ(Slot(12))).as_deref(), Some(expected));
    }
}
