//! The health of a node.
//!
//! Probes restart a node that does not live, and send no clients to a node that is not ready. So
//! life never depends on other nodes: after the loss of a majority, a restart of the rest would
//! help nobody.

use std::fmt;
use std::time::{Duration, SystemTime};

use crate::net::tls::date;
use crate::paxos::Limits;
use crate::server::Stats;

/// The time without new statistics after which the node's thread counts as dead. A slow disk may
/// take seconds for a sync.
const DEAD: Duration = Duration::from_secs(30);

/// The time without new statistics after which a node cannot serve clients. It is twenty times the
/// interval of the statistics.
const STALLED: Duration = Duration::from_secs(2);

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

/// Checks whether the node's thread runs. A node that reads its log has no statistics yet, and
/// lives.
pub(super) fn life(figures: Option<&Stats>) -> Check {
    moves(figures, DEAD)
}

fn moves(figures: Option<&Stats>, patience: Duration) -> Check {
    let silence = figures.map_or(Duration::ZERO, |figures| figures.at.elapsed());
    let is_ok = silence < patience;
    let seconds = silence.as_secs();
    let what = if is_ok { "runs".into() } else { format!("runs: stands still for {seconds} s") };
    Check::new(is_ok, what)
}

/// Checks whether the node can serve clients.
pub(super) fn readiness(figures: Option<&Stats>, is_stopping: bool) -> Vec<Check> {
    let Some(figures) = figures else { return vec![Check::new(false, "has read its log")] };
    let (status, missing) = (&figures.status, figures.missing_slots);
    let leader = match (status.leader, status.leaderless) {
        (Some(leader), _) => format!("hears a leader (node {})", leader.0),
        (None, millis) => {
            format!("hears a leader: none for {} s", millis.unwrap_or_default() / 1000)
        }
    };
    let is_caught_up = missing < Limits::default().window_slots;
    let caught_up = if is_caught_up {
        "caught up".to_owned()
    } else {
        format!("caught up: {missing} slots behind")
    };
    let mut checks = vec![
        moves(Some(figures), STALLED),
        Check::new(status.votes, "votes"),
        Check::new(status.leader.is_some(), leader),
        Check::new(is_caught_up, caught_up),
    ];
    if is_stopping {
        checks.push(Check::new(false, "goes on: somebody stops it"));
    }
    checks
}

/// Checks whether others accept a certificate chain that expires at this time.
pub(super) fn certificate(expiry: SystemTime) -> Check {
    let is_ok = SystemTime::now() < expiry;
    let when = if is_ok { ", until" } else { ": it expired on" };
    Check::new(is_ok, format!("has a valid certificate{when} {}", date(expiry)))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Instant;

    use super::*;
    use crate::paxos::{Digest, Incarnation, NodeId, Slot};
    use crate::server::{Commits, Counts};
    use crate::wire::client::{NodeStatus, Role};

    pub(in crate::server::monitoring) fn figures() -> Stats {
        let status = NodeStatus {
            node: NodeId(0),
            incarnation: Incarnation(1),
            members: 3,
            role: Role::Follower,
            ballot: None,
            leader: Some(NodeId(1)),
            decided: Slot(9),
            applied: Slot(9),
            end: Slot(9),
            holes: Vec::new(),
            catching_up: false,
            outstanding: 0,
            digest: Digest { slot: Slot(9), hash: 0 },
            trimmed: Slot(0),
            transfer: None,
            votes: true,
            stores: Vec::new(),
            silences: Vec::new(),
            leaderless: None,
        };
        Stats {
            at: Instant::now(),
            status,
            view: None,
            missing_slots: 0,
            snapshot: Slot(0),
            snapshot_pending: None,
            archive_bytes: 0,
            sessions: 0,
            waiting: (0, 0),
            sent: Vec::new(),
            counts: Counts::default(),
            commits: Commits::default(),
        }
    }

    /// Fails if one of the checks always passes, or if the loss of a leader ends a node's life.
    #[test]
    fn a_node_is_ready_when_it_can_serve_and_lives_as_long_as_it_moves() {
        let failed = |figures: &Stats, is_stopping| {
            let checks = readiness(Some(figures), is_stopping);
            let failed = checks.iter().filter(|check| !check.is_ok);
            failed.map(|check| check.what.clone()).collect::<Vec<_>>()
        };
        let mut figures = figures();
        assert_eq!(failed(&figures, false), [""; 0]);
        assert_eq!(failed(&figures, true), ["goes on: somebody stops it"]);
        (figures.status.votes, figures.missing_slots) = (false, 4096);
        (figures.status.leader, figures.status.leaderless) = (None, Some(3100));
        let all = ["votes", "hears a leader: none for 3 s", "caught up: 4096 slots behind"];
        assert_eq!(failed(&figures, false), all);
        assert!(life(Some(&figures)).is_ok && life(None).is_ok);
        figures.at = Instant::now().checked_sub(Duration::from_secs(31)).expect("a later time");
        assert_eq!(life(Some(&figures)).to_string(), "NOT YET  runs: stands still for 31 s\n");
        assert!(!readiness(None, false)[0].is_ok, "it still reads its log");
    }
}
