//! The status lines of `chat` on a terminal: their text, and when to print them. No socket, no
//! clock.
//!
//! A status line is printed when the status has changed and then stayed the same for a moment: an
//! election goes through states faster than anybody can read. "No quorum" means that no leader has
//! been known for at least a second. A leader without a quorum steps down, so a request that a
//! known leader does not answer for as long is only "waiting". The line has the time when this
//! began.
//!
//! Times are UTC, as in the logs of the nodes.

use std::time::{Duration, Instant, SystemTime};

use crate::client::View;
use crate::paxos::NodeId;

/// The status of the cluster, as far as this client knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    /// Replica that the client is connected to.
    pub(super) replica: Option<NodeId>,
    /// Leader that this replica has named.
    pub(super) primary: Option<NodeId>,
    /// View of this leader.
    pub(super) view: Option<View>,
    /// Reason of a member that refuses this client.
    pub(super) refusal: Option<String>,
    /// Time since when nothing is decided.
    pub(super) no_quorum_since: Option<SystemTime>,
    /// Number of typed lines that are not decided.
    pub(super) undecided: usize,
}

/// Decides when to print the status.
#[derive(Debug)]
pub(super) struct StatusLine {
    replica: Option<NodeId>,
    primary: Option<NodeId>,
    /// The last known view, and its primary.
    view: Option<(View, NodeId)>,
    refusal: Option<String>,
    leaderless_since: Option<Instant>,
    unanswered_since: Option<Instant>,
    said: Option<Facts>,
    /// A new status that is not printed yet, and the time since when it has stayed the same.
    news: Option<(Facts, Instant)>,
}

/// Time without an answer or a primary that counts as "no quorum".
const GRACE: Duration = Duration::from_secs(1);

/// Time that a status must stay the same before it is printed.
const SETTLED: Duration = Duration::from_millis(300);

/// Time to wait for the view of a new primary.
const VIEW_PATIENCE: Duration = Duration::from_secs(1);

impl Facts {
    /// Returns the status line, without a newline.
    pub(super) fn line(&self) -> String {
        let mut line = match self.replica {
            Some(replica) => format!("-- replica {}", replica.0),
            None if self.refusal.is_some() => "-- no replica takes this client".to_owned(),
            None => "-- no replica answers".to_owned(),
        };
        line += &match (self.primary, self.view) {
            (Some(primary), Some(view)) => format!(", primary {}, view {view}", primary.0),
            (Some(primary), None) => format!(", primary {}", primary.0),
            (None, _) if self.replica.is_some() => ", no primary".to_owned(),
            (None, _) => String::new(),
        };
        line += &match (&self.refusal, self.no_quorum_since) {
            (Some(cause), Some(_)) => format!("; {cause}"),
            (None, Some(since)) if self.primary.is_some() => {
                format!("; waiting since {}", clock(since))
            }
            (None, Some(since)) => format!("; no quorum since {}", clock(since)),
            (_, None) => String::new(),
        };
        if self.undecided > 0 {
            line += &format!("; {} not yet decided", count(self.undecided));
        }
        line
    }

    /// Returns the status without the number of lines, which changes with each typed line.
    fn gist(&self) -> Facts {
        Facts { undecided: 0, ..self.clone() }
    }
}

impl StatusLine {
    pub(super) fn new(now: Instant) -> StatusLine {
        StatusLine {
            replica: None,
            primary: None,
            view: None,
            refusal: None,
            leaderless_since: Some(now),
            unanswered_since: None,
            said: None,
            news: None,
        }
    }

    /// Notes the replica that the client is connected to, and the leader.
    pub(super) fn on_standing(
        &mut self,
        replica: Option<NodeId>,
        primary: Option<NodeId>,
        now: Instant,
    ) {
        self.replica = replica;
        self.primary = primary;
        let since = self.leaderless_since.unwrap_or(now);
        self.leaderless_since = primary.is_none().then_some(since);
    }

    /// Notes the view and its primary.
    pub(super) fn on_view(&mut self, view: Option<(View, NodeId)>) {
        self.view = view;
    }

    /// Notes the reason of a member that refuses this client, or that none refuses it.
    pub(super) fn on_refusal(&mut self, cause: Option<String>) {
        self.refusal = cause;
    }

    /// Notes when the unanswered request was sent, or that there is none.
    pub(super) fn on_unanswered(&mut self, since: Option<Instant>) {
        self.unanswered_since = since;
    }

    /// Returns the line to print now, if there is one.
    pub(super) fn news(
        &mut self,
        undecided: usize,
        now: Instant,
        wall: SystemTime,
    ) -> Option<String> {
        let facts = self.facts(undecided, now, wall);
        if self.said.as_ref().is_some_and(|said| is_same(said, &facts)) {
            self.news = None;
            return None;
        }
        let known = self.news.take().filter(|(news, _)| is_same(news, &facts));
        let since = known.map_or(now, |(_, since)| since);
        if now.duration_since(since) < patience(&facts) {
            self.news = Some((facts.gist(), since));
            return None;
        }
        self.said = Some(facts.gist());
        Some(facts.line())
    }

    /// Returns the present status.
    pub(super) fn facts(&self, undecided: usize, now: Instant, wall: SystemTime) -> Facts {
        let since = [self.leaderless_since, self.unanswered_since].into_iter().flatten().min();
        let silent = since.map(|since| now.duration_since(since)).filter(|it| *it >= GRACE);
        let of_primary = |(_, primary): &(View, NodeId)| Some(*primary) == self.primary;
        Facts {
            replica: self.replica,
            primary: self.primary,
            view: self.view.filter(of_primary).map(|(view, _)| view),
            refusal: self.refusal.clone(),
            no_quorum_since: silent.and_then(|silent| wall.checked_sub(silent)),
            undecided,
        }
    }
}

/// Returns how long a status must stay the same before it is printed.
fn patience(facts: &Facts) -> Duration {
    match (facts.no_quorum_since, facts.primary, facts.view) {
        (Some(_), _, _) => Duration::ZERO,
        // Soon there is a primary, or this becomes "no quorum".
        (None, None, _) => Duration::MAX,
        (None, Some(_), None) => VIEW_PATIENCE,
        (None, Some(_), Some(_)) => SETTLED,
    }
}

/// Whether two lines would say the same. The time when the quorum was lost does not count: it is
/// computed and may vary.
fn is_same(one: &Facts, other: &Facts) -> bool {
    let key = |it: &Facts| (it.replica, it.primary, it.view, it.no_quorum_since.is_some());
    let is_refused_alike = one.no_quorum_since.is_none() || one.refusal == other.refusal;
    key(one) == key(other) && is_refused_alike
}

/// Formats the time of day.
pub(super) fn clock(at: SystemTime) -> String {
    let stamp = humantime::format_rfc3339_seconds(at).to_string();
    stamp.split_once('T').map_or_else(|| stamp.clone(), |(_, time)| time.to_owned())
}

/// Returns a number of lines as text.
pub(super) fn count(lines: usize) -> String {
    if lines == 1 { "1 line".to_owned() } else { format!("{lines} lines") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [Option<NodeId>; 3] = [Some(NodeId(0)), Some(NodeId(1)), Some(NodeId(2))];

    fn view(number: u64) -> View {
        View { configuration: 0, number }
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    /// Fails if a part of the status is missing, superfluous or in the wrong place.
    #[test]
    fn a_status_reads_like_this() {
        let noon = Some(at(1_763_726_635));
        let facts = |replica, primary, number: Option<u64>, no_quorum_since, undecided| Facts {
            replica,
            primary,
            view: number.map(view),
            refusal: None,
            no_quorum_since,
            undecided,
        };
        let [zero, one, two] = NODES;
        let cases = [
            (facts(zero, zero, Some(0), None, 0), "-- replica 0, primary 0, view 0"),
            (facts(two, one, None, None, 0), "-- replica 2, primary 1"),
            (
                facts(one, one, Some(4), None, 1),
                "-- replica 1, primary 1, view 4; 1 line not yet decided",
            ),
            (
                facts(one, None, None, noon, 2),
                "-- replica 1, no primary; no quorum since 12:03:55Z; 2 lines not yet decided",
            ),
            (
                facts(one, zero, Some(3), noon, 1),
                "-- replica 1, primary 0, view 3; waiting since 12:03:55Z; 1 line not yet \
                 decided",
            ),
            (facts(None, None, None, noon, 0), "-- no replica answers; no quorum since 12:03:55Z"),
            (facts(None, None, None, None, 0), "-- no replica answers"),
        ];
        for (facts, line) in cases {
            assert_eq!(facts.line(), line);
        }
        let refusal = Some("a:1 refuses: it is full".to_owned());
        let refused = Facts { refusal, no_quorum_since: noon, ..Facts::default() };
        let line = "-- no replica takes this client; a:1 refuses: it is full";
        assert_eq!(refused.line(), line);
    }

    /// A watch, and a clock in milliseconds.
    struct Rig {
        watch: StatusLine,
        begun: Instant,
    }

    impl Rig {
        fn new() -> Rig {
            let begun = Instant::now();
            Rig { watch: StatusLine::new(begun), begun }
        }

        fn now(&self, ms: u64) -> Instant {
            self.begun + Duration::from_millis(ms)
        }

        fn said(&mut self, ms: u64, undecided: usize) -> Option<String> {
            let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
            self.watch.news(undecided, self.now(ms), wall)
        }

        fn standing(&mut self, ms: u64, replica: Option<NodeId>, primary: Option<NodeId>) {
            let now = self.now(ms);
            self.watch.on_standing(replica, primary, now);
        }
    }

    /// Fails if a status is printed twice, too early or without its view, or if the view belongs to
    /// another primary.
    #[test]
    fn a_failover_is_two_lines() {
        let mut rig = Rig::new();
        let [zero, one, _] = NODES;
        assert_eq!(rig.said(0, 0), None);
        rig.standing(10, one, zero);
        rig.watch.on_view(Some((view(0), NodeId(0))));
        assert_eq!(rig.said(10, 0), None);
        assert_eq!(rig.said(310, 0), Some("-- replica 1, primary 0, view 0".to_owned()));
        assert_eq!(rig.said(400, 3), None, "a line typed is no news");
        rig.standing(1000, one, None);
        assert_eq!(rig.said(1000, 0), None);
        assert_eq!(rig.said(1900, 0), None, "still within the grace");
        rig.standing(1950, one, one);
        assert_eq!(rig.said(1950, 0), None);
        assert_eq!(rig.said(2300, 0), None, "the view is of another primary");
        rig.watch.on_view(Some((view(1), NodeId(1))));
        assert_eq!(rig.said(2400, 0), None);
        assert_eq!(rig.said(2700, 0), Some("-- replica 1, primary 1, view 1".to_owned()));
        assert_eq!(rig.said(9000, 0), None);
    }

    #[test]
    fn a_view_that_is_never_told_holds_nothing_up() {
        let mut rig = Rig::new();
        rig.standing(0, NODES[1], NODES[0]);
        assert_eq!(rig.said(0, 0), None);
        assert_eq!(rig.said(1000, 0), Some("-- replica 1, primary 0".to_owned()));
    }

    /// Fails if the later of two silences counts, if the line shows its own time and not the begin
    /// of the silence, or if the quorum never returns.
    #[test]
    fn no_quorum_is_told_from_when_it_began() {
        let mut rig = Rig::new();
        let [zero, one, _] = NODES;
        rig.standing(0, one, zero);
        rig.watch.on_view(Some((view(0), NodeId(0))));
        assert_eq!(rig.said(0, 0), None);
        assert!(rig.said(300, 0).is_some());
        let asked = rig.now(2000);
        rig.watch.on_unanswered(Some(asked));
        assert_eq!(rig.said(2999, 1), None);
        let told = "-- replica 1, primary 0, view 0; waiting since 00:00:02Z; 1 line not yet \
                    decided";
        assert_eq!(rig.said(3000, 1), Some(told.to_owned()));
        rig.standing(4000, one, None);
        let told = "-- replica 1, no primary; no quorum since 00:00:02Z; 2 lines not yet decided";
        assert_eq!(rig.said(4000, 2), Some(told.to_owned()));
        assert_eq!(rig.said(9000, 2), None);
        rig.standing(9100, one, one);
        rig.watch.on_view(Some((view(1), NodeId(1))));
        rig.watch.on_unanswered(None);
        assert_eq!(rig.said(9100, 0), None);
        assert_eq!(rig.said(9400, 0), Some("-- replica 1, primary 1, view 1".to_owned()));
    }

    #[test]
    fn nobody_at_all_is_no_quorum_from_the_start() {
        let mut rig = Rig::new();
        assert_eq!(rig.said(999, 0), None);
        let told = "-- no replica answers; no quorum since 00:00:00Z";
        assert_eq!(rig.said(1000, 0), Some(told.to_owned()));
    }
}
