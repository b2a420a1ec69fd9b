//! A log in memory, for tests. The content survives the node, but not the process.

use std::convert::Infallible;

use crate::paxos::{AcceptorState, Digest, Record, Wal};

/// A log whose commits cannot fail. A clone shows the state that a crash would leave.
#[derive(Clone, Debug, Default)]
pub struct MemoryWal {
    records: Vec<Record>,
    restored: Option<Digest>,
}

impl MemoryWal {
    /// Returns an empty log that claims to belong to a cluster restored with this state.
    pub(crate) fn restored_with(state: Digest) -> MemoryWal {
        MemoryWal { records: Vec::new(), restored: Some(state) }
    }
}

impl Wal for MemoryWal {
    type Error = Infallible;

    fn commit(&mut self, records: &[Record]) -> Result<(), Infallible> {
        self.records.extend_from_slice(records);
        Ok(())
    }

    fn load(&mut self) -> Result<AcceptorState, Infallible> {
        Ok(AcceptorState::replay(self.records.iter().cloned()))
    }

    fn restored(&self) -> Option<Digest> {
        self.restored
    }
}
