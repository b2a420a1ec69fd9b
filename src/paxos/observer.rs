//! Observers of a node. Traces and tests see everything that a node records, sends, decides and
//! applies, in order, and cannot change anything.

use super::ballot::Slot;
use super::config::Config;
use super::durable::{AcceptorState, Record};
use super::message::Envelope;
use super::replica::Replica;

/// An event at a node.
#[derive(Clone, Copy, Debug)]
pub enum Observed<'a> {
    /// The node starts, with its configuration, the state on its disk, and the next slot to apply.
    Started(&'a Config, &'a AcceptorState, Slot),
    /// A record is about to be written to the log.
    Recorded(&'a Record),
    /// The log has confirmed that all records up to now are on disk.
    Synced,
    /// A message is sent, possibly to the node itself.
    Sent(&'a Envelope),
    /// A slot is decided.
    Decided(Slot),
    /// A slot is applied.
    Applied(Slot),
    /// A peer's snapshot replaces everything below a slot.
    Installed(Slot),
}

/// A receiver of events.
pub trait Observer {
    /// Receives an event. Writes and sends are reported beforehand, all other events afterwards.
    fn hear(&mut self, event: Observed<'_>);

    /// Receives a message that fault injection drops instead of sending it.
    fn lose(&mut self, _lost: &Envelope) {}

    /// Receives the replica after each batch of steps, before the messages of that batch.
    fn inspect(&mut self, _replica: &Replica) {}
}

/// Ignores all events.
impl Observer for () {
    fn hear(&mut self, _event: Observed<'_>) {}
}

/// The observers of a node.
#[derive(Default)]
pub struct Listener(Vec<Box<dyn Observer + Send>>);

impl Listener {
    /// Adds an observer. Observers receive each event in the order in which they were added.
    pub fn add(&mut self, observer: Box<dyn Observer + Send>) {
        self.0.push(observer);
    }

    /// Reports each of these outgoing messages to all observers.
    pub fn sent(&mut self, messages: &[Envelope]) {
        for observer in &mut self.0 {
            messages.iter().for_each(|envelope| observer.hear(Observed::Sent(envelope)));
        }
    }
}

impl Observer for Listener {
    fn hear(&mut self, event: Observed<'_>) {
        for observer in &mut self.0 {
            observer.hear(event);
        }
    }

    fn lose(&mut self, lost: &Envelope) {
        self.0.iter_mut().for_each(|observer| observer.lose(lost));
    }

    fn inspect(&mut self, replica: &Replica) {
        self.0.iter_mut().for_each(|observer| observer.inspect(replica));
    }
}

/// A cloned listener has no observers, because the clone belongs to another node.
impl Clone for Listener {
    fn clone(&self) -> Listener {
        Listener::default()
    }
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.0.is_empty() { "not observed" } else { "observed" })
    }
}
