//! A log in memory, for tests. The content survives the node, but not the process.

use std::convert::Infallible;

use crate::paxos::{AcceptorState, Record, Wal};

/// A log whose commits cannot fail. A clone shows the state that a crash would leave.
#[derive(Clone, Debug, Default)]
pub struct MemoryWal {
    records: Vec<Record>,
}

impl MemoryWal {}

impl Wal for MemoryWal {
    type Error = Infallible;

    fn commit(&mut self, records: &[Record]) -> Result<(), Infallible> {
        self.records.extend_from_slice(records);
        Ok(())
    }

    fn load(&mut self) -> Result<AcceptorState, Infallible> {
        Ok(AcceptorState::replay(self.records.iter().cloned()))
    }
}
