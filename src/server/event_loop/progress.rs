//! The node's progress, for tasks that wait for it.
//!
//! There are two channels, because the applied slot changes with nearly every turn. Only tasks that
//! fetch new entries wait for that slot.

use tokio::sync::watch;

use crate::paxos::{NodeId, Slot};

/// The current leader and configuration, and a sign of life from the node's thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pulse {
    pub(crate) leader: Option<NodeId>,
    /// The number of the last change of members.
    pub(crate) configuration: u32,
    /// A counter that grows as long as the node's thread is alive.
    pub(crate) beats: u64,
}

/// The receivers of the progress.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) applied: watch::Receiver<Slot>,
    pub(crate) pulse: watch::Receiver<Pulse>,
}

/// The senders of the progress.
#[derive(Debug)]
pub(crate) struct Publisher {
    applied: watch::Sender<Slot>,
    pulse: watch::Sender<Pulse>,
}

/// Creates the channels of a node that has applied everything below this slot.
pub(crate) fn channel(applied: Slot) -> (Publisher, Progress) {
    let (applied, of_applied) = watch::channel(applied);
    let (pulse, of_pulse) = watch::channel(Pulse::default());
    (Publisher { applied, pulse }, Progress { applied: of_applied, pulse: relayed(of_pulse) })
}

/// Passes each pulse on to the tasks of all clients. The node's thread then wakes one task, with
/// one system call, and not a thousand.
fn relayed(mut pulse: watch::Receiver<Pulse>) -> watch::Receiver<Pulse> {
    let (relay, relayed) = watch::channel(Pulse::default());
    tokio::spawn(async move {
        while pulse.changed().await.is_ok() {
            relay.send_replace(*pulse.borrow_and_update());
        }
    });
    relayed
}

impl Publisher {
    /// Reports the state of the node, and a sign of life if one is due.
    pub(crate) fn publish(&self, applied: Slot, leader: Option<NodeId>, is_beat: bool) {
        replace(&self.applied, applied);
        let last = *self.pulse.borrow();
        replace(&self.pulse, Pulse { leader, beats: last.beats + u64::from(is_beat), ..last });
    }

    /// Reports that the node has entered the configuration with this number.
    pub(crate) fn enter(&self, configuration: u32) {
        self.pulse.send_modify(|pulse| pulse.configuration = configuration);
    }
}

/// Sets the value, and wakes the receivers only if it differs.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|held| {
        let changed = *held != value;
        *held = value;
        changed
    });
}
