//! Test doubles for [`Wal`] and [`Network`](super::Network), for tests, scenes and benches.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;

use super::{AcceptorState, Record, Wal};

/// A log that discards all records.
#[derive(Debug)]
pub struct NullWal;

impl Wal for NullWal {
    type Error = Infallible;

    fn commit(&mut self, records: &[Record]) -> Result<(), Infallible> {
        // Prevents the compiler from optimizing the records away in a benchmark.
        std::hint::black_box(records);
        Ok(())
    }

    fn load(&mut self) -> Result<AcceptorState, Infallible> {
        Ok(AcceptorState::default())
    }
}

/// An in-memory log that can simulate a power cut. Clones share the records, across restarts.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedWal {
    pub(crate) records: Rc<RefCell<Vec<Record>>>,
    /// If set, the power fails in the next commit, after this number of its records.
    pub(crate) power_cut: Rc<Cell<Option<usize>>>,
}

/// The error of a commit during which the power failed.
#[derive(Debug, thiserror::Error)]
#[error("power cut")]
pub(crate) struct PowerCut;

impl SharedWal {
    /// Returns the state that a restart would find.
    pub(crate) fn image(&self) -> AcceptorState {
        AcceptorState::replay(self.records.borrow().iter().cloned())
    }
}

impl Wal for SharedWal {
    type Error = PowerCut;

    fn commit(&mut self, records: &[Record]) -> Result<(), PowerCut> {
        let cut = self.power_cut.take();
        let written = records.iter().take(cut.unwrap_or(usize::MAX));
        self.records.borrow_mut().extend(written.cloned());
        if cut.is_some() { Err(PowerCut) } else { Ok(()) }
    }

    fn load(&mut self) -> Result<AcceptorState, PowerCut> {
        Ok(self.image())
    }
}

/// A network that collects all messages.
#[cfg(test)]
impl super::Network for Vec<super::Envelope> {
    fn send(&mut self, released: super::Released) {
        self.extend(released.into_messages());
    }
}
