//! A state machine with a flipped bit in memory, for testing that nodes detect such a fault.
//!
//! The decided commands and the disk stay correct. Only this node's state becomes wrong.

use bytes::Bytes;

use super::archive::Archive;
use super::caller::Guard;
use super::frozen::{FrozenState, Read};
use super::limits::{Shortage, TableUsage};
use super::machine::{Context, StateMachine};
use crate::paxos::{ClientId, Slot};

/// A state machine with an optional bit flip.
#[derive(Clone, Debug)]
pub struct Flipped<M> {
    machine: M,
    flip: Option<Flip>,
}

/// The position of the flipped bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flip {
    /// The slot whose command is changed before it is applied.
    pub at: Slot,
    /// The number of the flipped bit in the command's last byte, from 0 to 7.
    pub bit: u8,
}

impl<M> Flipped<M> {
    /// Wraps a state machine and adds a bit flip, if one is given.
    pub fn new(machine: M, flip: Option<Flip>) -> Flipped<M> {
        Flipped { machine, flip }
    }
}

impl<M: StateMachine> StateMachine for Flipped<M> {
    fn service(&self) -> &'static str {
        self.machine.service()
    }

    fn newest_version(&self) -> u32 {
        self.machine.newest_version()
    }

    fn required_version(&self, command: &[u8]) -> u32 {
        self.machine.required_version(command)
    }

    fn activate(&mut self, version: u32) {
        self.machine.activate(version);
    }

    fn refusal(&self, command: &[u8], why: &str) -> Vec<u8> {
        self.machine.refusal(command, why)
    }

    fn admit(&self, command: &Bytes) -> Bytes {
        self.machine.admit(command)
    }

    fn guard(&self) -> Guard {
        self.machine.guard()
    }

    fn adds_history(&self, command: &[u8]) -> bool {
        self.machine.adds_history(command)
    }

    fn tables(&self) -> Vec<TableUsage> {
        self.machine.tables()
    }

    fn shortage(&self, session: ClientId, command: &[u8]) -> Option<Shortage> {
        self.machine.shortage(session, command)
    }

    fn is_owner(&self, session: ClientId) -> bool {
        self.machine.is_owner(session)
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let Some(flip) = self.flip.filter(|flip| flip.at == context.at) else {
            return self.machine.apply(context, command);
        };
        let mut command = command.to_vec();
        if let Some(last) = command.last_mut() {
            *last ^= 1 << (flip.bit % 8);
        }
        self.machine.apply(context, &command)
    }

    fn end(&mut self, context: &mut Context<'_>) {
        self.machine.end(context);
    }

    fn deadline(&self) -> Option<u64> {
        self.machine.deadline()
    }

    fn wake(&mut self, context: &mut Context<'_>) {
        self.machine.wake(context);
    }

    fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        self.machine.set_time_back(from_ms, to_ms);
    }

    fn elapses_from(&self) -> Option<u32> {
        self.machine.elapses_from()
    }

    fn expiring_rows(&self) -> usize {
        self.machine.expiring_rows()
    }

    fn elapse(&mut self, measured_ms: u64) {
        self.machine.elapse(measured_ms);
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        self.machine.query(query, archive)
    }

    fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
        self.machine.shown(slot, entry)
    }

    fn check_cut(&self) -> Result<(), String> {
        self.machine.check_cut()
    }

    fn cut(&mut self, first: Slot, archive: &Archive) {
        self.machine.cut(first, archive);
    }

    fn entry_time_ms(&self, entry: &[u8]) -> Option<u64> {
        self.machine.entry_time_ms(entry)
    }

    fn snapshot(&self) -> Vec<u8> {
        self.machine.snapshot()
    }

    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        self.machine.freeze()
    }

    fn state_hash(&self) -> Option<u64> {
        self.machine.state_hash()
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.machine.restore(snapshot);
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.machine.try_restore(snapshot)
    }

    fn restore_from(&mut self, snapshot: &mut dyn Read) -> Result<(), String> {
        self.machine.restore_from(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Archiver;

    impl StateMachine for Archiver {
        fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            context.archive.append(context.at, Bytes::copy_from_slice(command));
            Vec::new()
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }

        fn state_hash(&self) -> Option<u64> {
            Some(7)
        }

        fn restore(&mut self, _snapshot: &[u8]) {}
    }

    /// Fails if the trait's default hides the hash of the wrapped machine.
    #[test]
    fn the_state_hash_is_forwarded() {
        assert_eq!(Flipped::new(Archiver, None).state_hash(), Some(7));
    }

    /// Fails if the bit flips at another slot, or at every slot.
    #[test]
    fn one_bit_of_one_command_flips() {
        let flip = Flip { at: Slot(1), bit: 3 };
        let (mut machine, mut archive) = (Flipped::new(Archiver, Some(flip)), Archive::default());
        for slot in (0..3).map(Slot) {
            machine.apply(&mut Context::new(slot, &mut archive), b"aa");
        }
        let bodies: Vec<_> = archive.page(Slot(0), 1000).into_iter().map(|(_, it)| it).collect();
        assert_eq!(bodies, ["aa", "ai", "aa"]);
    }
}
