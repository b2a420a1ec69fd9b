//! The commands that limit the history in the archive. The core only orders them.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ballot::Slot;

/// The limits of the history that a cluster keeps. The default keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetentionPolicy {
    /// The age at which an entry is cut, in milliseconds of log time.
    pub max_age_ms: Option<u64>,
    /// The size of the history in bytes, above which the oldest entries are cut.
    pub max_bytes: Option<u64>,
}

/// A command about the retention of history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Retain {
    /// Replaces the policy. The list dates the existing history: all entries below each slot were
    /// appended at or before its log time. Entries without a date count as new.
    Policy(RetentionPolicy, Vec<(Slot, u64)>),
    /// Cuts the entries below this slot.
    Before(Slot),
    /// Makes a snapshot due, so that a node can drop an older one that still needs cut entries.
    Snapshot,
    /// Lets the policy make the cuts that wait after a restore, or after a step of log time.
    Resume,
}

impl RetentionPolicy {
    /// Makes a policy with these limits. The stricter one decides.
    #[must_use]
    pub fn new(max_age_ms: Option<u64>, max_bytes: Option<u64>) -> RetentionPolicy {
        RetentionPolicy { max_age_ms, max_bytes }
    }

    /// Whether the policy keeps everything.
    #[must_use]
    pub fn is_off(self) -> bool {
        self == RetentionPolicy::default()
    }
}

impl Retain {
    /// The size of the part of the encoding that has no fixed length, in bytes.
    pub(super) fn variable_bytes(&self) -> usize {
        if let Retain::Policy(_, dates) = self { size_of_val(dates.as_slice()) } else { 0 }
    }
}

impl fmt::Display for Retain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Retain::Policy(policy, _) if policy.is_off() => write!(f, "retention off"),
            Retain::Policy(RetentionPolicy { max_age_ms, max_bytes }, _) => {
                write!(f, "retention")?;
                max_age_ms.map_or(Ok(()), |ms| write!(f, " for {ms} ms"))?;
                max_bytes.map_or(Ok(()), |bytes| write!(f, " of {bytes} bytes"))
            }
            Retain::Before(slot) => write!(f, "truncate history before slot {slot}"),
            Retain::Snapshot => write!(f, "snapshot after history truncation"),
            Retain::Resume => write!(f, "resume retention"),
        }
    }
}
