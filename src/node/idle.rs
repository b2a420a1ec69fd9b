//! Determines how long a node can go without a tick, so that an idle server can sleep.
//!
//! A node with work in progress gets frequent ticks. An idle node reports its next deadline that
//! clients or peers would notice: a heartbeat, the loss of its leader, the expiry of a lease, or a
//! deadline of the state machine. Its remaining timers, such as those of reports and evictions,
//! last a second or an election timeout, and the driver still ticks often enough for those.

use super::Node;
use super::condition::Condition;
use crate::paxos::Wal;
use crate::rsm::StateMachine;

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// The milliseconds from the last tick to this node's next deadline. Returns 0 if the node
    /// needs frequent ticks. Any input can shorten this time.
    pub(crate) fn idle_ms(&self) -> u64 {
        if self.has_work_for_ticks() {
            return 0;
        }
        // Only a leader proposes wake-ups.
        let deadline_ms = if self.replica.is_leading() { self.executor.deadline() } else { None };
        let until_wakeup = deadline_ms.map(|at_ms| at_ms.saturating_sub(self.clocks.time_ms()));
        let others = [until_wakeup, self.leasing.idle_ms()];
        others.into_iter().flatten().fold(self.replica.idle_ticks(), u64::min)
    }

    /// Whether the log is [settled](Node::settle), and no record waits for a commit.
    pub(crate) fn is_settled(&self) -> bool {
        self.persister.is_settled() && !self.has_pending_writes()
    }

    fn has_work_for_ticks(&self) -> bool {
        // The log is settled after a tick without other inputs.
        !self.is_settled()
            || !self.pending_inputs.is_empty()
            || !matches!(self.condition(), Condition::Whole | Condition::Absent)
            // The condition of a witness does not show its transfer.
            || self.transfers.is_receiving()
            || !self.clocks.has_majority_time()
            || self.compaction.has_work_for_ticks()
            || self.repairs.is_active()
            || self.is_repairing()
    }
}

#[cfg(test)]
mod tests {
    use crate::node::testing::{TestCluster, request};
    use crate::node::{Event, NodeInput};
    use crate::paxos::{ClientId, NodeId, Request};
    use crate::rsm::machine::Stateless;
    use crate::rsm::{Archive, Context, StateMachine};

    const ELECTION_MS: u64 = 400;

    /// Returns an idle cluster, and its leader.
    fn idle_cluster<M: StateMachine>(machine: impl Fn() -> M) -> (TestCluster<M>, u16) {
        let mut cluster = TestCluster::new(ELECTION_MS);
        (0..3).for_each(|id| cluster.start(id, machine(), None));
        for (id, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            let protocol = cluster.node(id).protocol();
            cluster.handle(id, Event::Speaks(NodeId(peer), protocol));
        }
        cluster.run(2000);
        let leader = cluster.node(0).leader().expect("a leader").0;
        (cluster, leader)
    }

    /// Runs the cluster until `is_done`, and returns the time and the number of ticks. The node
    /// `id` gets a tick each millisecond, or only when it needs one if it `sleeps`. Its messages
    /// are answered at once, unless it `is_cut_off`.
    fn run_until<M: StateMachine>(
        cluster: &mut TestCluster<M>,
        Observed { id, sleeps, is_cut_off }: Observed,
        is_done: impl Fn(&mut TestCluster<M>) -> bool,
    ) -> (u64, u64) {
        let started_ms = cluster.now_ms;
        for ticks in 0..10_000 {
            while !is_cut_off && !cluster.messages.is_empty() {
                for envelope in std::mem::take(&mut cluster.messages) {
                    cluster.handle(envelope.to.0, Event::Message(envelope));
                }
            }
            if is_done(cluster) {
                return (cluster.now_ms - started_ms, ticks);
            }
            cluster.handle(id, NodeInput::Idle);
            let elapsed = if sleeps { cluster.node(id).idle_ms().max(1) } else { 1 };
            cluster.now_ms += elapsed;
            cluster.handle(id, NodeInput::Tick { elapsed, clock_ms: cluster.clock(id) });
        }
        panic!("the awaited event has not happened");
    }

    #[derive(Clone, Copy)]
    struct Observed {
        id: u16,
        sleeps: bool,
        is_cut_off: bool,
    }

    /// Fails if a scenario ends at a different time on a node that sleeps, or if it hardly sleeps.
    fn assert_sleep_delays_nothing(scenario: impl Fn(bool) -> (u64, u64)) {
        let (expected_ms, all_ticks) = scenario(false);
        let (time_ms, ticks) = scenario(true);
        assert_eq!(time_ms, expected_ms);
        assert!(ticks < all_ticks * 2 / 3, "{ticks} of {all_ticks} ticks");
    }

    /// Fails if a node sleeps before its last records are settled, or if messages that write
    /// nothing make it settle again.
    #[test]
    fn an_idle_node_settles_its_log_once_after_a_write() {
        let (mut cluster, leader) = idle_cluster(|| Stateless);
        let id = (leader + 1) % 3;
        for number in 1..=2 {
            cluster.call(request(1, number, "hello"), ELECTION_MS);
            assert_eq!(cluster.node(id).idle_ms(), 0);
            cluster.handle(id, NodeInput::Idle);
            let commits = cluster.node(id).persister.committed();
            cluster.run(ELECTION_MS);
            assert!(cluster.node(id).idle_ms() > 0);
            cluster.handle(id, NodeInput::Idle);
            assert_eq!(cluster.node(id).persister.committed(), commits);
        }
    }

    #[test]
    fn sleeping_follower_begins_its_pre_vote_on_time() {
        assert_sleep_delays_nothing(|sleeps| {
            let (mut cluster, leader) = idle_cluster(|| Stateless);
            let id = (leader + 1) % 3;
            let observed = Observed { id, sleeps, is_cut_off: true };
            run_until(&mut cluster, observed, |it| it.node(id).replica.is_in_pre_vote())
        });
    }

    #[test]
    fn sleeping_leader_without_a_quorum_steps_down_on_time() {
        assert_sleep_delays_nothing(|sleeps| {
            let (mut cluster, id) = idle_cluster(|| Stateless);
            let observed = Observed { id, sleeps, is_cut_off: true };
            run_until(&mut cluster, observed, |it| !it.node(id).replica.is_leading())
        });
    }

    #[test]
    fn sleeping_leader_ends_an_expired_lease_on_time() {
        assert_sleep_delays_nothing(|sleeps| {
            let (mut cluster, id) = idle_cluster(|| Stateless);
            cluster.call(Request { ttl_ms: 1013, ..request(1, 1, "hello") }, 300);
            cluster.handle(id, Event::KeepAlive { client: ClientId(1), id: 1 });
            let observed = Observed { id, sleeps, is_cut_off: false };
            let has_ended = |it: &mut TestCluster<Stateless>| {
                it.node(id).executor.sessions().ttl_ms(ClientId(1)).is_none()
            };
            run_until(&mut cluster, observed, has_ended)
        });
    }

    /// A state machine whose deadline lies a fixed time after its first command.
    #[derive(Default)]
    struct Alarm(Option<u64>);

    impl StateMachine for Alarm {
        fn apply(&mut self, context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
            self.0 = Some(context.time_ms + 1013);
            Vec::new()
        }

        fn deadline(&self) -> Option<u64> {
            self.0
        }

        fn wake(&mut self, _context: &mut Context<'_>) {
            self.0 = None;
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }

        fn restore(&mut self, _snapshot: &[u8]) {}
    }

    #[test]
    fn sleeping_leader_wakes_the_state_machine_on_time() {
        assert_sleep_delays_nothing(|sleeps| {
            let (mut cluster, id) = idle_cluster(Alarm::default);
            cluster.call(Request { time_ms: cluster.now_ms, ..request(1, 1, "set") }, 100);
            let observed = Observed { id, sleeps, is_cut_off: false };
            run_until(&mut cluster, observed, |it| it.node(id).executor.deadline().is_none())
        });
    }
}
