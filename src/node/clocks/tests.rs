//! Tests of log time under wrong clocks, on three nodes that exchange messages in memory.

use super::*;
use crate::node::testing::{STEP_MS, TestCluster, request};
use crate::node::{Event, Settings};
use crate::paxos::{ClientId, RequestNumber};
use crate::rsm::{Archive, Context};
use crate::wire::protocol::NEWEST;

const YEAR_MS: i64 = 365 * 86_400_000;

/// The deadline of one poll. Any command that holds a duration opens the poll.
#[derive(Default)]
struct Polls(Option<u64>);

impl StateMachine for Polls {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        self.0 = command.try_into().ok().map(|for_ms| context.time_ms + u64::from_le_bytes(for_ms));
        Vec::new()
    }

    fn deadline(&self) -> Option<u64> {
        self.0
    }

    fn wake(&mut self, context: &mut Context<'_>) {
        self.0 = self.0.filter(|at_ms| *at_ms > context.time_ms);
    }

    fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        self.0 = self.0.map(|at_ms| at_ms - (from_ms - to_ms));
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

impl TestCluster<Polls> {
    /// Starts three nodes, of which node 0 leads.
    fn with_clocks(offsets_ms: [i64; 3]) -> Self {
        let mut cluster = Self::new(100);
        cluster.offsets_ms = offsets_ms;
        for id in 0..3 {
            let settings = Settings::new(cluster.clock(id), None);
            cluster.start(id, Polls::default(), Some(settings));
            for peer in (0..3).filter(|peer| *peer != id) {
                cluster.handle(id, Event::Speaks(NodeId(peer), NEWEST));
            }
        }
        cluster.run(1500);
        assert!(cluster.nodes[&0].replica.is_ready());
        cluster
    }

    /// Sends a command through a node, and returns how far log time is then ahead, in seconds.
    fn send(&mut self, through: u16, command: &[u8]) -> i64 {
        let client = ClientId(1);
        let number = self.nodes[&0].executor.sessions().last(client).map_or(1, |last| last.0 + 1);
        let request = request(client.0, number, command.to_vec());
        self.handle(through, Event::Post(Request { time_ms: self.clock(through), ..request }));
        self.run(50);
        assert_eq!(self.nodes[&0].executor.sessions().last(client), Some(RequestNumber(number)));
        self.nodes[&0].executor.time_ms().wrapping_sub(self.now_ms).cast_signed() / 1000
    }

    fn open_poll(&mut self, for_ms: u64) {
        self.send(0, &for_ms.to_le_bytes());
    }

    fn has_open_poll(&self) -> bool {
        self.nodes[&0].executor.deadline().is_some()
    }

    fn status(&self) -> ClockStatus {
        self.nodes[&0].clock_status().expect("a majority reports")
    }

    fn warnings(&self) -> Vec<String> {
        let status = self.status();
        status.offsets_ms.iter().filter_map(|offset| status.clock_warning(*offset)).collect()
    }
}

/// Fails if a request or a wake-up carries the time of one clock, whether that clock is wrong from
/// the start or jumps between two reports. Also fails if another node is blamed.
#[test]
fn one_wrong_clock_neither_moves_nor_stops_log_time() {
    for (wrong, offset_ms) in [(0, YEAR_MS), (0, -YEAR_MS), (1, YEAR_MS), (1, -YEAR_MS)] {
        for jumps in [false, true] {
            let mut offsets_ms = [0; 3];
            offsets_ms[usize::from(wrong)] = offset_ms;
            let mut cluster = TestCluster::with_clocks(if jumps { [0; 3] } else { offsets_ms });
            cluster.offsets_ms = offsets_ms;
            assert_eq!(cluster.send(wrong, &[]), 0);
            cluster.open_poll(3000);
            cluster.run(2500);
            assert!(cluster.has_open_poll());
            cluster.run(1000);
            assert!(!cluster.has_open_poll());
            let side = if offset_ms > 0 { "ahead of" } else { "behind" };
            let warning = format!("the clock of node {wrong} is 365 days {side} the majority");
            assert!(matches!(&cluster.warnings()[..], [only] if only.starts_with(&warning)));
        }
    }
}

/// Fails if the last report of a dead member counts for ever, or if one of two clocks is blamed.
#[test]
fn the_earlier_of_two_clocks_decides() {
    let mut cluster = TestCluster::with_clocks([0, 0, YEAR_MS]);
    cluster.nodes.remove(&2);
    cluster.run(11_000);
    cluster.offsets_ms[0] = YEAR_MS;
    cluster.run(50);
    assert_eq!(cluster.send(0, &[]), 0);
    assert!(cluster.warnings()[0].contains("of node 1, and there is no majority to tell"));
    assert!(
        cluster
            .node(0)
            .set_time_back()
            .is_err_and(|why| why.to_string().contains("correct the clocks first"))
    );
}

/// Fails if log time stays ahead, if that is not reported, or if a deadline is not moved with it.
#[test]
fn a_poll_keeps_its_remaining_time_when_log_time_is_set_back() {
    let mut cluster = TestCluster::with_clocks([YEAR_MS; 3]);
    cluster.open_poll(3000);
    cluster.offsets_ms = [0; 3];
    cluster.run(5000);
    assert!(cluster.status().log_warning().is_some_and(|it| it.contains("is 365 days ahead")));
    assert_eq!(cluster.node(0).set_time_back(), Ok(()));
    cluster.run(2500);
    assert!(cluster.has_open_poll() && cluster.status().log_warning().is_none());
    cluster.run(1000);
    assert!(!cluster.has_open_poll());
}

/// Fails if a report that waited in a queue is taken for a slow clock.
#[test]
fn delayed_report_is_not_mistaken_for_a_slow_clock() {
    let mut cluster = TestCluster::with_clocks([0; 3]);
    let mut paused = cluster.nodes.remove(&1).expect("runs");
    paused.peers.reports.expire_timer();
    let late = paused.due_reports();
    cluster.run(8000);
    cluster.messages.extend(late);
    cluster.run(STEP_MS);
    assert_eq!(cluster.nodes[&0].peers.reports.of(NodeId(1)).map(|last| last.age_ms), Some(0));
    assert_eq!(cluster.warnings(), [""; 0]);
}
