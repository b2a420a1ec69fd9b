//! The versions of a service: which one is active, and since which slot.
//!
//! Every cluster begins with version 1, and only [`Command::Activate`] changes the version. The
//! active version is thus a function of the log, and never depends on a node's program. A program
//! that does not know the active version stops before it applies anything under that version.

use serde::{Deserialize, Serialize};

use super::call::Call;
use super::machine::StateMachine;
use crate::paxos::Slot;

/// The version with which every cluster begins.
pub(crate) const FIRST_VERSION: u32 = 1;

/// The activated versions with their slots, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Activations(Vec<(Slot, u32)>);

impl Activations {
    /// The active version.
    pub(crate) fn active(&self) -> u32 {
        self.active_at(Slot(u64::MAX))
    }

    /// The version under which the command in `slot` was applied.
    pub(crate) fn active_at(&self, slot: Slot) -> u32 {
        let Activations(list) = self;
        // An activation governs the slots after its own.
        let last = list.iter().rfind(|(at, _)| *at < slot);
        last.map_or(FIRST_VERSION, |(_, version)| *version)
    }

    /// Whether a later version than the first is active.
    pub(crate) fn has_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Applies an activation. A repeated activation, as from a second leader, changes nothing.
    ///
    /// # Panics
    ///
    /// If the machine does not know the version.
    pub(super) fn apply(&mut self, machine: &mut impl StateMachine, slot: Slot, version: u32) {
        if version > self.active() {
            // To go on under the old version would make this replica differ from the others.
            advance(machine, self.active(), version).unwrap_or_else(|why| panic!("{why}"));
            self.0.push((slot, version));
        }
    }
}

/// Takes a machine from version `from` to version `to`, one version at a time.
///
/// # Errors
///
/// If the machine does not know that version, or has passed it.
pub(crate) fn advance(machine: &mut impl StateMachine, from: u32, to: u32) -> Result<(), String> {
    check_known(machine, to)?;
    // A machine cannot undo an activation, so it would misread the older layout of a snapshot.
    if to < from {
        return Err(format!(
            "the snapshot is from service version {to}, but version {from} is already active"
        ));
    }
    // No version is skipped, because each activation converts the state of the one before.
    for last in from..to {
        Call::of("activate").run(|| machine.activate(last + 1));
    }
    Ok(())
}

/// The newest version that a machine knows.
pub(super) fn newest(machine: &impl StateMachine) -> u32 {
    // A machine that says 0 could otherwise not even restore a snapshot of the first version.
    Call::of("newest_version").run(|| machine.newest_version()).max(FIRST_VERSION)
}

/// Checks that a machine knows a version.
pub(super) fn check_known(machine: &impl StateMachine, version: u32) -> Result<(), String> {
    let newest = newest(machine);
    if newest < version {
        return Err(format!(
            "the cluster has activated version {version} of the service, but this binary supports \
             only versions up to {newest}"
        ));
    }
    Ok(())
}

/// A service with two versions, for tests.
#[cfg(test)]
pub(crate) mod testing {
    use crate::rsm::{Archive, Context, StateMachine};

    /// A counter of the commands `add`. Version 2 also counts `tag`, in a new field.
    #[derive(Clone, Debug)]
    pub(crate) struct Counter {
        newest: u32,
        version: u32,
        counts: [u8; 2],
        /// The name of a mistake that the machine makes; empty for none.
        bug: &'static str,
    }

    impl Counter {
        pub(crate) fn knowing(newest: u32) -> Counter {
            Counter { newest, version: 1, counts: [0; 2], bug: "" }
        }

        pub(crate) fn with(self, bug: &'static str) -> Counter {
            Counter { bug, ..self }
        }

        fn fields(&self) -> usize {
            // The bug changes the snapshot's layout under version 1, which old programs still read.
            if self.version > 1 || self.bug == "early field" { 2 } else { 1 }
        }
    }

    impl StateMachine for Counter {
        fn newest_version(&self) -> u32 {
            self.newest
        }

        fn required_version(&self, command: &[u8]) -> u32 {
            // The old program knows no new command. The suffix also covers `add tag`, a new command
            // that begins like an old one.
            if self.newest > 1 && command.ends_with(b"tag") { 2 } else { 1 }
        }

        fn activate(&mut self, version: u32) {
            self.version = version;
        }

        fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            let field = match command {
                b"add" => 0,
                // Both programs take this for `add`, so they agree. Only `check_refused_commands`
                // finds that a refused command has an effect.
                b"add tag" if self.bug == "lenient" => 0,
                // Before the activation, the reply must be that of the old program. The bug breaks
                // this rule, for `compare_old` to find.
                b"tag" if self.version > 1 || self.bug == "early command" => 1,
                _ => return b"unknown".to_vec(),
            };
            self.counts[field] = self.counts[field].wrapping_add(1);
            b"ok".to_vec()
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            self.counts[..self.fields()].to_vec()
        }

        fn restore(&mut self, snapshot: &[u8]) {
            let fields = self.fields();
            self.counts[..fields].copy_from_slice(snapshot);
            if self.bug == "forgets version" {
                self.version = 1;
            }
        }
    }
}
