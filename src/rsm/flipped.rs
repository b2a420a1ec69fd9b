//! A state machine with a flipped bit in memory, for testing that nodes detect such a fault.
//!
//! The decided commands and the disk stay correct. Only this node's state becomes wrong.

use super::forward_state_machine;
use super::machine::{Context, StateMachine};
use crate::paxos::Slot;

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
    forward_state_machine!(to machine, except [apply]);

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        // One command is changed, so the fault has a known slot at which nodes must find it.
        let Some(flip) = self.flip.filter(|flip| flip.at == context.at) else {
            return self.machine.apply(context, command);
        };
        // The flip hits a copy: the decided command must stay correct.
        let mut command = command.to_vec();
        if let Some(last) = command.last_mut() {
            *last ^= 1 << (flip.bit % 8);
        }
        self.machine.apply(context, &command)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::rsm::Archive;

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
