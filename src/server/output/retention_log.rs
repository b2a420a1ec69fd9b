//! Logs the cuts of the history, and the cuts that wait.

use std::time::{Duration, Instant};

use crate::paxos::Slot;
use crate::rsm::retention::Causes;
use crate::wire::retention::RetentionHold;

const LOG_TARGET: &str = "indelible::server::retention";

/// The least time between two lines about cuts. A line covers all cuts since the one before.
const CUT_LINE_INTERVAL: Duration = Duration::from_secs(10);

/// What the log has said about the history.
#[derive(Debug)]
pub(crate) struct RetentionLog {
    /// The first slot at the last line about cuts, or at the start.
    first: Slot,
    logged_at: Option<Instant>,
    /// The causes of the cuts since that line.
    causes: Causes,
    /// The hold at the last line about one, while it lasts.
    hold: Option<RetentionHold>,
}

impl RetentionLog {
    pub(crate) fn new(first: Slot) -> RetentionLog {
        RetentionLog { first, logged_at: None, causes: Causes::default(), hold: None }
    }

    /// Records the causes of cuts, for the next line.
    pub(crate) fn record_causes(&mut self, causes: Causes) {
        self.causes.add(causes);
    }

    /// Logs the cuts up to `first`, unless the last such line is recent.
    pub(crate) fn log_cuts(&mut self, first: Slot) {
        if let Some(line) = self.cut_line(first, Instant::now()) {
            tracing::warn!(target: LOG_TARGET, first = first.0, "{line}");
        }
    }

    /// Logs the cuts that have no line yet, because the node stops.
    pub(crate) fn log_last_cuts(&mut self, first: Slot) {
        self.logged_at = None;
        self.log_cuts(first);
    }

    fn cut_line(&mut self, first: Slot, now: Instant) -> Option<String> {
        let is_recent = self.logged_at.is_some_and(|at| now - at < CUT_LINE_INTERVAL);
        if first <= self.first || is_recent {
            return None;
        }
        self.logged_at = Some(now);
        let from = std::mem::replace(&mut self.first, first);
        let Causes { order, age, size } = std::mem::take(&mut self.causes);
        let names =
            [(order, "a manual truncation (--before)"), (age, "--max-age"), (size, "--max-bytes")];
        let names: Vec<&str> = names.iter().filter(|(is, _)| *is).map(|(_, name)| *name).collect();
        let cause = match names.is_empty() {
            true => "to match a snapshot received from another member".to_owned(),
            false => format!("because of {}", names.join(" and ")),
        };
        Some(format!("retention removed the history in slots {from}..{first}, {cause}"))
    }

    /// Logs when cuts begin to wait, when the steps of log time have doubled, and the end.
    pub(crate) fn log_hold(&mut self, hold: Option<RetentionHold>) {
        let is_new = match (self.hold, hold) {
            (
                Some(RetentionHold::Step { step_ms: logged_ms, .. }),
                Some(RetentionHold::Step { step_ms, .. }),
            ) => step_ms / 2 >= logged_ms,
            (logged, hold) => logged != hold,
        };
        if !is_new {
            return;
        }
        self.hold = hold;
        match hold {
            Some(hold) => tracing::warn!(target: LOG_TARGET, "{}", hold.warning()),
            None => tracing::info!(
                target: LOG_TARGET,
                "resumed deleting old history under the retention policy"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if each cut gets a line, or if a cut that got none is left out of the next one.
    #[test]
    fn rapid_truncations_are_logged_in_one_line() {
        let (mut log, start) = (RetentionLog::new(Slot(3)), Instant::now());
        let none = Causes::default();
        let mut line = |first, causes, seconds| {
            log.record_causes(causes);
            let line = log.cut_line(Slot(first), start + Duration::from_secs(seconds))?;
            Some(line.replace("retention removed the history in ", ""))
        };
        assert_eq!(line(3, none, 0), None);
        let by_age = line(5, Causes { age: true, ..none }, 0);
        assert_eq!(by_age.as_deref(), Some("slots 3..5, because of --max-age"));
        assert_eq!(line(7, Causes { size: true, ..none }, 1), None);
        assert_eq!(line(9, Causes { order: true, ..none }, 9), None);
        let both = "slots 5..9, because of a manual truncation (--before) and --max-bytes";
        assert_eq!(line(9, none, 10).as_deref(), Some(both));
    }
}
