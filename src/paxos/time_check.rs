//! The command with which a leader records how much time has really passed. The core only orders
//! it; `rsm::aging` gives it its meaning.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ballot::Slot;
use super::retain::Retain;

/// A reading of the members' wall clocks, and of the leader's monotonic clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimeCheck {
    /// The time of the clocks of a majority, in milliseconds since 1970.
    pub time_ms: u64,
    /// The slot of the last time check that the leader had applied.
    pub previous: Option<Slot>,
    /// The leader's monotonic time since it applied that check, in milliseconds.
    pub elapsed_ms: u64,
    /// An admin's order. It shares the slot, so that no failover can separate it from its time.
    pub order: Option<Retain>,
}

impl fmt::Display for TimeCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "time check at {} after {} ms", self.time_ms, self.elapsed_ms)?;
        self.order.as_ref().map_or(Ok(()), |order| write!(f, ", {order}"))
    }
}
