//! The liveness and readiness checks of a node.
//!
//! An orchestrator restarts a node that is not live, and sends no clients to one that is not ready.
//! Liveness therefore never depends on other nodes: after the loss of a majority, restarting the
//! remaining nodes would not help.

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::net::tls::date;
use crate::paxos::Limits;
use crate::server::Stats;

/// The age of the statistics at which the liveness check fails. The limit is generous, because a
/// slow disk may take seconds for a sync.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The age of the statistics at which the readiness check fails: twenty publication intervals.
const READINESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Check {
    pub(super) is_ok: bool,
    what: String,
}

impl Check {
    fn new(is_ok: bool, what: impl Into<String>) -> Check {
        Check { is_ok, what: what.into() }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<8} {}", if self.is_ok { "ok" } else { "NOT YET" }, self.what)
    }
}

/// Checks that the event loop runs. A node that still loads its log, or waits to replace a lost
/// store, counts as live.
pub(super) fn liveness(stats: Option<&Stats>) -> Check {
    progress(stats, LIVENESS_TIMEOUT)
}

fn progress(stats: Option<&Stats>, timeout: Duration) -> Check {
    let silence = stats.map_or(Duration::ZERO, |stats| stats.at.elapsed());
    let is_ok = silence < timeout;
    let seconds = silence.as_secs();
    let what = if is_ok {
        "event loop running".into()
    } else {
        format!("event loop running: stalled for {seconds} s")
    };
    Check::new(is_ok, what)
}

/// Checks whether the node can serve clients.
pub(super) fn readiness(stats: Option<&Stats>, is_stopping: bool) -> Vec<Check> {
    let Some(stats) = stats else { return vec![Check::new(false, "write-ahead log loaded")] };
    let (status, missing) = (&stats.status, stats.missing_slots);
    let leader = match (status.leader, status.leaderless) {
        (Some(leader), _) => format!("in contact with a leader (node {})", leader.0),
        (None, millis) => {
            format!(
                "in contact with a leader: no leader for {} s",
                millis.unwrap_or_default() / 1000
            )
        }
    };
    // A few slots may be many bytes, so their number does not show whether the node can vote.
    let keeps_up = stats.kept_up_at.is_some_and(|at| at.elapsed() < READINESS_TIMEOUT);
    let is_caught_up = missing == 0 || keeps_up && missing < Limits::default().window_slots;
    let caught_up = if is_caught_up {
        "caught up".to_owned()
    } else {
        let plural = if missing == 1 { "" } else { "s" };
        format!("caught up: {missing} slot{plural} behind")
    };
    let mut checks = vec![
        progress(Some(stats), READINESS_TIMEOUT),
        Check::new(status.votes, "able to vote"),
        Check::new(status.leader.is_some(), leader),
        Check::new(is_caught_up, caught_up),
    ];
    if stats.damage.is_stalled {
        checks.push(Check::new(
            false,
            "applying commands: blocked by corrupted history; see `indelible status`",
        ));
    }
    if is_stopping {
        checks.push(Check::new(false, "serving: shutdown in progress"));
    }
    checks
}

/// Returns the failed check of a node that waits to replace its lost store.
pub(super) fn lost_store(wait_reason: &str) -> Check {
    Check::new(false, format!("lost store replaced: {wait_reason}"))
}

/// Checks that the node's certificate chain has not expired.
pub(super) fn certificate(expiry: SystemTime) -> Check {
    let is_ok = SystemTime::now() < expiry;
    let when = if is_ok { " until" } else { ": expired on" };
    Check::new(is_ok, format!("certificate valid{when} {}", date(expiry)))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Instant;

    use super::*;
    use crate::paxos::Slot;
    use crate::server::stats::{Commits, Counts};
    use crate::wire::client::NodeStatus;

    pub(in crate::server::monitoring) fn stats() -> Stats {
        Stats {
            at: Instant::now(),
            status: NodeStatus::idle(0, 3, Some(1), Slot(9)),
            view: None,
            missing_slots: 0,
            damage: Default::default(),
            kept_up_at: Some(Instant::now()),
            snapshot: Slot(0),
            snapshot_pending: None,
            clocks: None,
            retention_hold: None,
            archive_bytes: 0,
            sessions: 0,
            tables: Vec::new(),
            refuses_history: false,
            service_versions: None,
            waiting: (0, 0),
            sent: Vec::new(),
            counts: Counts::default(),
            commits: Commits::default(),
        }
    }

    /// Fails if a check always passes, or if the loss of a leader fails the liveness check.
    #[test]
    fn readiness_needs_a_leader_and_liveness_does_not() {
        let failed = |stats: &Stats, is_stopping| {
            let checks = readiness(Some(stats), is_stopping);
            let failed = checks.iter().filter(|check| !check.is_ok);
            failed.map(|check| check.what.clone()).collect::<Vec<_>>()
        };
        let mut stats = stats();
        assert_eq!(failed(&stats, false), [""; 0]);
        assert_eq!(failed(&stats, true), ["serving: shutdown in progress"]);
        let mut stalled = stats.clone();
        stalled.damage.is_stalled = true;
        assert_eq!(
            failed(&stalled, false),
            ["applying commands: blocked by corrupted history; see `indelible status`"]
        );
        stats.missing_slots = 7;
        assert_eq!(failed(&stats, false), [""; 0]);
        assert_eq!(
            failed(&Stats { kept_up_at: None, ..stats.clone() }, false),
            ["caught up: 7 slots behind"]
        );
        (stats.status.votes, stats.missing_slots) = (false, 4096);
        (stats.status.leader, stats.status.leaderless) = (None, Some(3100));
        let all = [
            "able to vote",
            "in contact with a leader: no leader for 3 s",
            "caught up: 4096 slots behind",
        ];
        assert_eq!(failed(&stats, false), all);
        assert!(liveness(Some(&stats)).is_ok && liveness(None).is_ok);
        stats.at = Instant::now().checked_sub(Duration::from_secs(31)).expect("a later time");
        assert_eq!(
            liveness(Some(&stats)).to_string(),
            "NOT YET  event loop running: stalled for 31 s\n"
        );
        assert!(!readiness(None, false)[0].is_ok, "it still reads its log");
    }
}
