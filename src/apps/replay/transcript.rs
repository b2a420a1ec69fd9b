//! The sentences of a real run as text, one per line.
//!
//! The page groups nearly simultaneous events into steps, and folds long runs. A transcript does
//! neither, so it shows each event at its own time, and each node's events in their exact order.

use std::fmt::Write;
use std::time::{Duration, UNIX_EPOCH};

use super::actions::Action;
use super::narration;
use crate::paxos::NodeId;
use crate::text::terminal::harmless;

#[derive(Debug, Default)]
pub(super) struct Transcript {
    /// The time of the present event, in microseconds since 1970.
    pub(super) now_us: u64,
    pub(super) text: String,
}

impl Transcript {
    pub(super) fn add_action(&mut self, node: NodeId, action: &Action) {
        // A separate sentence for each phrase names the node in every line.
        for phrase in narration::action(action) {
            self.add_sentence(&narration::sentences(&[node], &[phrase]));
        }
    }

    pub(super) fn add_sentence(&mut self, sentence: &str) {
        let time =
            humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(self.now_us));
        // A trace file may contain any text. Writing to a string cannot fail.
        let _ = writeln!(self.text, "{time} {}", harmless(sentence.as_bytes()));
    }
}
