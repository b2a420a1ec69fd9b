//! Decides the text and timing of `chat`'s status lines on a terminal. Does no IO and reads no
//! clock.
//!
//! A changed status is printed only once it is stable, because an election changes states too fast
//! to read. "No quorum" means that no leader has been known for at least a second. "Waiting" means
//! that a known leader has not answered a request for a second; a leader without a quorum would
//! have stepped down. Both lines include the time when the outage began.
//!
//! Times are UTC, as in the logs of the nodes.

use std::time::{Duration, Instant, SystemTime};

use crate::client::View;
use crate::paxos::NodeId;

/// The status of the cluster, as far as this client knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ChatStatus {
    /// Replica that the client is connected to.
    pub(super) replica: Option<NodeId>,
    /// Leader according to the connected replica.
    pub(super) primary: Option<NodeId>,
    /// View number of the leader.
    pub(super) view: Option<View>,
    /// The reason that a member gave for refusing this client.
    pub(super) refusal: Option<String>,
    /// Start of the current outage.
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
    printed: Option<ChatStatus>,
    /// A changed status that is not printed yet, and the time when it first appeared.
    pending: Option<(ChatStatus, Instant)>,
}

/// Time without a reply or a primary after which an outage is reported.
const OUTAGE_DELAY: Duration = Duration::from_secs(1);

/// Time that a status must stay the same before it is printed.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(300);

/// Maximum wait for a new primary's view number before the status is printed without it.
const VIEW_TIMEOUT: Duration = Duration::from_secs(1);

impl ChatStatus {
    /// Returns the status line, without a newline.
    pub(super) fn line(&self) -> String {
        let mut line = match self.replica {
            Some(replica) => format!("-- connected to replica {}", replica.0),
            None if self.refusal.is_some() => "-- cannot connect to any replica".to_owned(),
            None => "-- no replica is responding".to_owned(),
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
    fn without_count(&self) -> ChatStatus {
        ChatStatus { undecided: 0, ..self.clone() }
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
            printed: None,
            pending: None,
        }
    }

    /// Records the connected replica and the leader that it reports.
    pub(super) fn on_connection(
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

    /// Records the view and its primary.
    pub(super) fn on_view(&mut self, view: Option<(View, NodeId)>) {
        self.view = view;
    }

    /// Records why a member refuses this client, or `None` if no member does.
    pub(super) fn on_refusal(&mut self, cause: Option<String>) {
        self.refusal = cause;
    }

    /// Records when the pending request was sent, or `None` if no request is pending.
    pub(super) fn on_unanswered(&mut self, since: Option<Instant>) {
        self.unanswered_since = since;
    }

    /// Returns the line to print now, if there is one.
    pub(super) fn poll(
        &mut self,
        undecided: usize,
        now: Instant,
        wall: SystemTime,
    ) -> Option<String> {
        let status = self.status(undecided, now, wall);
        if self.printed.as_ref().is_some_and(|printed| is_same(printed, &status)) {
            self.pending = None;
            return None;
        }
        let known = self.pending.take().filter(|(pending, _)| is_same(pending, &status));
        let since = known.map_or(now, |(_, since)| since);
        if now.duration_since(since) < print_delay(&status) {
            self.pending = Some((status.without_count(), since));
            return None;
        }
        self.printed = Some(status.without_count());
        Some(status.line())
    }

    /// Returns the current status.
    pub(super) fn status(&self, undecided: usize, now: Instant, wall: SystemTime) -> ChatStatus {
        let since = [self.leaderless_since, self.unanswered_since].into_iter().flatten().min();
        let silent = since.map(|since| now.duration_since(since)).filter(|it| *it >= OUTAGE_DELAY);
        let of_primary = |(_, primary): &(View, NodeId)| Some(*primary) == self.primary;
        ChatStatus {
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
fn print_delay(status: &ChatStatus) -> Duration {
    match (status.no_quorum_since, status.primary, status.view) {
        (Some(_), _, _) => Duration::ZERO,
        // Wait: either a primary is elected soon, or the status becomes "no quorum".
        (None, None, _) => Duration::MAX,
        (None, Some(_), None) => VIEW_TIMEOUT,
        (None, Some(_), Some(_)) => DEBOUNCE_DELAY,
    }
}

/// Whether two statuses are equivalent. The outage's start time is ignored, because it is
/// recomputed each time and may jitter.
fn is_same(one: &ChatStatus, other: &ChatStatus) -> bool {
    let key = |it: &ChatStatus| (it.replica, it.primary, it.view, it.no_quorum_since.is_some());
    let is_refused_alike = one.no_quorum_since.is_none() || one.refusal == other.refusal;
    key(one) == key(other) && is_refused_alike
}

/// Formats the time of day.
pub(super) fn clock(at: SystemTime) -> String {
    let stamp = humantime::format_rfc3339_seconds(at).to_string();
    stamp.split_once('T').map_or_else(|| stamp.clone(), |(_, time)| time.to_owned())
}

/// Returns a number of messages as text.
pub(super) fn count(lines: usize) -> String {
    if lines == 1 { "1 message".to_owned() } else { format!("{lines} messages") }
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
        let status =
            |replica, primary, number: Option<u64>, no_quorum_since, undecided| ChatStatus {
                replica,
                primary,
                view: number.map(view),
                refusal: None,
                no_quorum_since,
                undecided,
            };
        let [zero, one, two] = NODES;
        let cases = [
            (status(zero, zero, Some(0), None, 0), "-- connected to replica 0, primary 0, view 0"),
            (status(two, one, None, None, 0), "-- connected to replica 2, primary 1"),
            (
                status(one, one, Some(4), None, 1),
                "-- connected to replica 1, primary 1, view 4; 1 message not yet decided",
            ),
            (
                status(one, None, None, noon, 2),
                "-- connected to replica 1, no primary; no quorum since 12:03:55Z; 2 messages not \
                 yet decided",
            ),
            (
                status(one, zero, Some(3), noon, 1),
                "-- connected to replica 1, primary 0, view 3; waiting since 12:03:55Z; 1 message \
                 not yet decided",
            ),
            (
                status(None, None, None, noon, 0),
                "-- no replica is responding; no quorum since 12:03:55Z",
            ),
            (status(None, None, None, None, 0), "-- no replica is responding"),
        ];
        for (status, line) in cases {
            assert_eq!(status.line(), line);
        }
        let refusal = Some("a:1 refuses: it is full".to_owned());
        let refused = ChatStatus { refusal, no_quorum_since: noon, ..ChatStatus::default() };
        let line = "-- cannot connect to any replica; a:1 refuses: it is full";
        assert_eq!(refused.line(), line);
    }

    /// A `StatusLine` driven by a fake clock in milliseconds.
    struct StatusHarness {
        status_line: StatusLine,
        begun: Instant,
    }

    impl StatusHarness {
        fn new() -> StatusHarness {
            let begun = Instant::now();
            StatusHarness { status_line: StatusLine::new(begun), begun }
        }

        fn now(&self, ms: u64) -> Instant {
            self.begun + Duration::from_millis(ms)
        }

        fn line_at(&mut self, ms: u64, undecided: usize) -> Option<String> {
            let wall = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
            self.status_line.poll(undecided, self.now(ms), wall)
        }

        fn connect(&mut self, ms: u64, replica: Option<NodeId>, primary: Option<NodeId>) {
            let now = self.now(ms);
            self.status_line.on_connection(replica, primary, now);
        }
    }

    /// Fails if a status is printed twice, too early or without its view, or if the view belongs to
    /// another primary.
    #[test]
    fn a_failover_is_two_lines() {
        let mut harness = StatusHarness::new();
        let [zero, one, _] = NODES;
        assert_eq!(harness.line_at(0, 0), None);
        harness.connect(10, one, zero);
        harness.status_line.on_view(Some((view(0), NodeId(0))));
        assert_eq!(harness.line_at(10, 0), None);
        assert_eq!(
            harness.line_at(310, 0),
            Some("-- connected to replica 1, primary 0, view 0".to_owned())
        );
        assert_eq!(harness.line_at(400, 3), None, "a line typed is no news");
        harness.connect(1000, one, None);
        assert_eq!(harness.line_at(1000, 0), None);
        assert_eq!(harness.line_at(1900, 0), None, "still within the grace");
        harness.connect(1950, one, one);
        assert_eq!(harness.line_at(1950, 0), None);
        assert_eq!(harness.line_at(2300, 0), None, "the view is of another primary");
        harness.status_line.on_view(Some((view(1), NodeId(1))));
        assert_eq!(harness.line_at(2400, 0), None);
        assert_eq!(
            harness.line_at(2700, 0),
            Some("-- connected to replica 1, primary 1, view 1".to_owned())
        );
        assert_eq!(harness.line_at(9000, 0), None);
    }

    #[test]
    fn an_unknown_view_does_not_block_the_status() {
        let mut harness = StatusHarness::new();
        harness.connect(0, NODES[1], NODES[0]);
        assert_eq!(harness.line_at(0, 0), None);
        assert_eq!(
            harness.line_at(1000, 0),
            Some("-- connected to replica 1, primary 0".to_owned())
        );
    }

    /// Fails if an outage is dated from anything but its earliest sign, or if its end is not
    /// printed.
    #[test]
    fn no_quorum_is_dated_from_its_start() {
        let mut harness = StatusHarness::new();
        let [zero, one, _] = NODES;
        harness.connect(0, one, zero);
        harness.status_line.on_view(Some((view(0), NodeId(0))));
        assert_eq!(harness.line_at(0, 0), None);
        assert!(harness.line_at(300, 0).is_some());
        let asked = harness.now(2000);
        harness.status_line.on_unanswered(Some(asked));
        assert_eq!(harness.line_at(2999, 1), None);
        let expected = "-- connected to replica 1, primary 0, view 0; waiting since 00:00:02Z; \
                        1 message not yet decided";
        assert_eq!(harness.line_at(3000, 1), Some(expected.to_owned()));
        harness.connect(4000, one, None);
        let expected = "-- connected to replica 1, no primary; no quorum since 00:00:02Z; \
                        2 messages not yet decided";
        assert_eq!(harness.line_at(4000, 2), Some(expected.to_owned()));
        assert_eq!(harness.line_at(9000, 2), None);
        harness.connect(9100, one, one);
        harness.status_line.on_view(Some((view(1), NodeId(1))));
        harness.status_line.on_unanswered(None);
        assert_eq!(harness.line_at(9100, 0), None);
        assert_eq!(
            harness.line_at(9400, 0),
            Some("-- connected to replica 1, primary 1, view 1".to_owned())
        );
    }

    #[test]
    fn nobody_at_all_is_no_quorum_from_the_start() {
        let mut harness = StatusHarness::new();
        assert_eq!(harness.line_at(999, 0), None);
        let expected = "-- no replica is responding; no quorum since 00:00:00Z";
        assert_eq!(harness.line_at(1000, 0), Some(expected.to_owned()));
    }
}
