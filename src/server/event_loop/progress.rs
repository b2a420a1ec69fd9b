//! Publishes the node's applied slot, leader and liveness to other tasks.
//!
//! The applied slot has a watch channel of its own, because it changes very often, and only the
//! tasks that fetch new entries need it.

use tokio::sync::watch;

use crate::paxos::{NodeId, Slot};

/// The current leader and configuration, and the event loop's liveness counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Liveness {
    pub(crate) leader: Option<NodeId>,
    /// The number of the current configuration.
    pub(crate) configuration: u32,
    /// The first slot of the history.
    pub(crate) first_slot: Slot,
    /// A counter that grows periodically while the event loop runs.
    pub(crate) beats: u64,
}

/// The receiving ends of the channels that publish the node's progress.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) applied: watch::Receiver<Slot>,
    pub(crate) liveness: watch::Receiver<Liveness>,
}

/// The sending ends of the channels that publish the node's progress.
#[derive(Debug)]
pub(crate) struct Publisher {
    applied: watch::Sender<Slot>,
    liveness: watch::Sender<Liveness>,
}

/// Creates the channels of a node that has applied everything below this slot.
pub(crate) fn channel(applied: Slot) -> (Publisher, Progress) {
    let (applied, applied_rx) = watch::channel(applied);
    let (liveness, liveness_rx) = watch::channel(Liveness::default());
    (
        Publisher { applied, liveness },
        Progress { applied: applied_rx, liveness: relayed(liveness_rx) },
    )
}

/// Forwards each update to all client tasks through a relay task. The event loop then wakes one
/// task with one system call, instead of one task per client.
fn relayed(mut liveness: watch::Receiver<Liveness>) -> watch::Receiver<Liveness> {
    let (relay, relayed) = watch::channel(Liveness::default());
    tokio::spawn(async move {
        while liveness.changed().await.is_ok() {
            relay.send_replace(*liveness.borrow_and_update());
        }
    });
    relayed
}

impl Publisher {
    /// Publishes the applied slot and the leader. `is_beat` also advances the liveness counter.
    pub(crate) fn publish(&self, applied: Slot, leader: Option<NodeId>, is_beat: bool) {
        replace(&self.applied, applied);
        let last = *self.liveness.borrow();
        let beats = last.beats + u64::from(is_beat);
        replace(&self.liveness, Liveness { leader, beats, ..last });
    }

    pub(crate) fn set_first_slot(&self, first_slot: Slot) {
        let last = *self.liveness.borrow();
        replace(&self.liveness, Liveness { first_slot, ..last });
    }

    /// Reports that the node has entered the configuration with this number.
    pub(crate) fn enter(&self, configuration: u32) {
        self.liveness.send_modify(|liveness| liveness.configuration = configuration);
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
