//! Deadlines of the state machine: the leader proposes a wake-up after each one.
//!
//! Deadlines expire through a wake-up command in the log, so they expire in the same slot on every
//! node. The clocks decide only when that command is proposed (see `clocks`). As with leases, the
//! leadership must be confirmed first (see `leasing`). Otherwise a partitioned leader would fill
//! its queue with wake-ups that its successor has already decided.
//!
//! Duplicate wake-ups from two leaders are harmless: the second finds the deadline already handled.

use crate::paxos::{Ballot, Command};

/// The last wake-up of a node.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines {
    proposed: Option<Wakeup>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wakeup {
    ballot: Ballot,
    deadline_ms: u64,
}

impl Deadlines {
    /// Returns a wake-up if the deadline has passed. `ballot` is that of this confirmed leader.
    pub(super) fn due_wakeup(
        &mut self,
        deadline_ms: u64,
        clock_ms: u64,
        ballot: Ballot,
    ) -> Option<Command> {
        // The clock is 0 while too few members report theirs, and then nothing is due.
        if clock_ms < deadline_ms {
            return None;
        }
        // The deadline stays until the wake-up is applied, or longer if the state machine ignores
        // it. A new ballot proposes again, because the earlier proposal may be lost.
        let wakeup = Wakeup { ballot, deadline_ms };
        if self.proposed == Some(wakeup) {
            return None;
        }
        self.proposed = Some(wakeup);
        Some(Command::Wake(clock_ms))
    }

    /// Forgets the last wake-up, because log time went back: a later deadline may equal its own.
    pub(super) fn on_time_set_back(&mut self) {
        self.proposed = None;
    }
}

#[cfg(test)]
mod tests {

    use crate::node::{Event, Node, NodeInput, StoredFiles};
    use crate::paxos::doubles::SharedWal;
    use crate::paxos::{Config, Incarnation, NodeId, Request, Timing};
    use crate::rsm::{Archive, Context, StateMachine};

    /// A state machine with one deadline, which its last command sets. A wake-up clears the
    /// deadline unless the machine is stubborn.
    #[derive(Default)]
    struct Alarm {
        due: Option<u64>,
        woken: Vec<u64>,
        is_stubborn: bool,
    }

    impl StateMachine for Alarm {
        fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
            self.due = command.try_into().ok().map(u64::from_le_bytes);
            Vec::new()
        }

        fn deadline(&self) -> Option<u64> {
            self.due
        }

        fn wake(&mut self, context: &mut Context<'_>) {
            self.woken.push(context.time_ms);
            self.due = self.due.filter(|_| self.is_stubborn);
        }

        fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
            Vec::new()
        }

        fn snapshot(&self) -> Vec<u8> {
            Vec::new()
        }

        fn restore(&mut self, _snapshot: &[u8]) {}
    }

    type Alone = Node<SharedWal, Alarm>;

    /// Opens the only node of a cluster, and waits until it leads.
    fn leading(disk: &SharedWal, is_stubborn: bool) -> Alone {
        let timing = Timing::from_election(100);
        let config = Config::new(NodeId(0), Incarnation(1), 1, timing);
        let machine = Alarm { is_stubborn, ..Alarm::default() };
        let mut node =
            Node::open(config, disk.clone(), StoredFiles::default(), machine).expect("opens");
        for _ in 0..1000 {
            if node.replica.tenure().is_some() {
                return node;
            }
            handle(&mut node, [NodeInput::tick(5)]);
        }
        panic!("nobody else could lead");
    }

    fn handle(node: &mut Alone, inputs: [impl Into<NodeInput>; 1]) {
        node.handle(inputs, &mut Vec::new()).expect("memory takes all");
    }

    /// Sends a command that a client sent at `time_ms`, and that sets the deadline to `due`.
    fn set(node: &mut Alone, number: u64, time_ms: u64, due: u64) {
        let request = Request { time_ms, ..Request::sample(1, number, due.to_le_bytes().to_vec()) };
        handle(node, [Event::Request(request)]);
    }

    fn clock(node: &mut Alone, times: &[u64]) -> Vec<u64> {
        for time_ms in times {
            handle(node, [NodeInput::Tick { elapsed: 5, clock_ms: *time_ms }]);
        }
        node.executor.machine().woken.clone()
    }

    /// Fails if a wake-up comes before the clock has passed the deadline, has another time than the
    /// clock, or never comes. Also fails if one deadline causes two wake-ups, or if the next
    /// deadline causes none.
    #[test]
    fn a_passed_deadline_causes_one_wakeup() {
        for is_stubborn in [false, true] {
            let mut node = leading(&SharedWal::default(), is_stubborn);
            set(&mut node, 1, 10, 1000);
            assert_eq!(clock(&mut node, &[900, 999]), [0; 0]);
            assert_eq!(clock(&mut node, &[1001, 1002, 5]), [1001]);
            set(&mut node, 2, 20, 2000);
            assert_eq!(clock(&mut node, &[1500, 2000, 2001]), [1001, 2000]);
        }
    }

    /// Fails if a wake-up carries the time of the clock when log time is already later.
    #[test]
    fn time_in_the_log_does_not_go_back() {
        let mut node = leading(&SharedWal::default(), false);
        clock(&mut node, &[5000]);
        set(&mut node, 1, 5000, 1000);
        assert_eq!(clock(&mut node, &[1001]), [5000]);
    }

    /// Fails if a new leader without leases ignores a pending deadline.
    #[test]
    fn a_new_leader_finds_what_is_due() {
        let disk = SharedWal::default();
        let mut node = leading(&disk, true);
        set(&mut node, 1, 10, 1000);
        assert_eq!(clock(&mut node, &[1001]), [1001]);
        drop(node);
        let mut node = leading(&disk, true);
        assert_eq!(clock(&mut node, &[1002, 1003, 1004]).last(), Some(&1002));
    }
}
