//! The size of the decided commands in a log, without a pass over the whole log each time.

use super::log_limit::weigh;
use crate::paxos::{Replica, Slot};

/// The size of the commands in the slots `from..to`, as last measured.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogSize {
    from: Slot,
    to: Slot,
    bytes: u64,
}

impl LogSize {
    /// Adds the slots that were decided since the last call, and returns the size in bytes.
    pub(super) fn measure(&mut self, replica: &Replica) -> u64 {
        let log = replica.state();
        // After a trim, the count includes commands that are gone.
        if self.from != log.trimmed() {
            *self = LogSize { from: log.trimmed(), to: log.trimmed(), bytes: 0 };
        }
        self.bytes += weigh(log, self.to, replica.decided());
        self.to = self.to.max(replica.decided());
        self.bytes
    }

    /// The result of the last measurement.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}
