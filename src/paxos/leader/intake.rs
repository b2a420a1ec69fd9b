//! The intake: the leader's queue of client requests, from arrival until they are applied.
//!
//! Invariants: the requests of a session are queued in the order of their numbers, and each request
//! is queued only once. One leader therefore never decides a request twice, nor skips one.
//!
//! Requests relayed by different nodes may arrive out of order. A request that arrives before its
//! predecessor is refused, because the predecessor may never arrive. The intake still buffers the
//! early request for a while, so that the client need not send it again.

use std::collections::{BTreeMap, VecDeque};

use crate::paxos::ballot::Slot;
use crate::paxos::command::{ClientId, Command, Request, RequestNumber};
use crate::paxos::config::Limits;
use crate::paxos::notice::Rejection;

/// The requests that a leader has queued or proposed, and that are not yet applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Intake {
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    waiting_requests: usize,
    /// The highest request number queued for each client that has a request in progress.
    last: BTreeMap<ClientId, RequestNumber>,
    /// The proposed requests in slot order, until they are applied.
    proposed: VecDeque<ProposedRequest>,
    /// Requests that arrived before a request with a lower number.
    early: BTreeMap<(ClientId, RequestNumber), Request>,
    early_bytes: usize,
    /// Clients that have disconnected for good. The next proposed requests also end their sessions.
    left: VecDeque<ClientId>,
    /// Whether the next proposed request also switches the hash function.
    switches_hash: bool,
}

/// The maximum number of ended sessions in one request, so that the request still fits the window.
const LEFT_MAX: usize = 1024;

/// The maximum number of buffered out-of-order requests.
const EARLY_MAX: usize = 4096;

#[derive(Clone, Copy, Debug)]
struct ProposedRequest {
    slot: Slot,
    client: ClientId,
    number: RequestNumber,
}

#[derive(Clone, Debug)]
enum Waiting {
    Request(Request),
    /// A command that is not a client's request.
    Own(Command),
    Skip(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Commands to propose.
    Commands(Vec<Command>),
    /// The number of slots to leave empty.
    Skip(u64),
}

impl Intake {
    /// Queues a request unless it is a duplicate. `applied` is the session's last applied request.
    pub(crate) fn take(
        &mut self,
        request: Request,
        applied: RequestNumber,
        limits: &Limits,
    ) -> Result<(), Rejection> {
        let last = self.last(request.client, applied);
        // A retry of a request that is queued, proposed or applied. It must not get a second slot.
        if request.number <= last {
            return Ok(());
        }
        let next = RequestNumber(last.0.saturating_add(1));
        // Ahead of its predecessor, the request would be decided but could not be applied.
        if request.number != next {
            self.buffer_early(request, limits);
            return Err(Rejection::Gap(next));
        }
        self.enqueue(request, limits)
    }

    /// The number of a client's last request that is queued, proposed or applied.
    pub(crate) fn last(&self, client: ClientId, applied: RequestNumber) -> RequestNumber {
        self.last.get(&client).copied().unwrap_or(applied).max(applied)
    }

    /// Drops the client's buffered requests.
    pub(crate) fn drop_early(&mut self, client: ClientId) {
        let all = (client, RequestNumber(0))..=(client, RequestNumber(u64::MAX));
        for (_, request) in self.early.extract_if(all, |_, _| true) {
            self.early_bytes -= request.body.len();
        }
    }

    /// Queues the client's buffered requests that are now in order, and returns their numbers.
    pub(crate) fn enqueue_early(
        &mut self,
        client: ClientId,
        limits: &Limits,
    ) -> Vec<RequestNumber> {
        let mut taken = Vec::new();
        while let Some(last) = self.last.get(&client) {
            let next = RequestNumber(last.0.saturating_add(1));
            let Some(request) = self.early.remove(&(client, next)) else { break };
            self.early_bytes -= request.body.len();
            // The queue is full. The client was told of the gap, and sends this request again.
            if self.enqueue(request, limits).is_err() {
                break;
            }
            taken.push(next);
        }
        taken
    }

    fn enqueue(&mut self, request: Request, limits: &Limits) -> Result<(), Rejection> {
        let bytes = self.waiting_bytes + request.body.len();
        // Backpressure: clients can send faster than a quorum decides.
        if self.waiting_requests >= limits.queue_requests || bytes > limits.queue_bytes {
            return Err(Rejection::Busy);
        }
        let last = self.last.insert(request.client, request.number);
        assert!(last <= Some(request.number), "a session's requests are queued in order");
        self.waiting_bytes = bytes;
        self.waiting_requests += 1;
        self.waiting.push_back(Waiting::Request(request));
        Ok(())
    }

    /// Buffers an out-of-order request. A full buffer evicts requests, which their clients retry.
    fn buffer_early(&mut self, request: Request, limits: &Limits) {
        self.early_bytes += request.body.len();
        let key = (request.client, request.number);
        // A retry replaces its earlier copy, whose bytes must not count twice.
        if let Some(before) = self.early.insert(key, request) {
            self.early_bytes -= before.body.len();
        }
        // The predecessors may never arrive, so nothing else bounds the buffer.
        while self.early.len() > EARLY_MAX || self.early_bytes > limits.queue_bytes {
            let Some((_, dropped)) = self.early.pop_first() else { return };
            self.early_bytes -= dropped.body.len();
        }
    }

    /// Queues a command that the leader itself issues.
    pub(crate) fn take_own(&mut self, command: Command) {
        self.waiting.push_back(Waiting::Own(command));
    }

    /// Whether a command that the leader itself issued is queued.
    pub(crate) fn has_own(&self) -> bool {
        self.waiting.iter().any(|waiting| matches!(waiting, Waiting::Own(_)))
    }

    /// Drops the queued commands that the leader itself issued. Their cause may no longer hold in
    /// the next ballot.
    pub(crate) fn drop_own(&mut self) {
        self.waiting.retain(|waiting| !matches!(waiting, Waiting::Own(_)));
    }

    /// Schedules the end of a departed client's session. If this leader steps down before it
    /// proposes another request, the session remains, which is harmless.
    pub(crate) fn record_left(&mut self, client: ClientId) {
        // The end joins the next request of any client, and could overtake a queued one of this.
        if !self.has(client) && !self.left.contains(&client) {
            self.left.push_back(client);
        }
    }

    /// Schedules the switch of the hash function. If it is lost, the next leader schedules it.
    pub(crate) fn switch_hash(&mut self) {
        self.switches_hash = true;
    }

    /// Wraps a request in a command, with any departures and any switch that wait for a request.
    fn command(&mut self, request: Request) -> Command {
        let count = self.left.len().min(LEFT_MAX);
        let left: Vec<ClientId> = self.left.drain(..count).collect();
        if std::mem::take(&mut self.switches_hash) {
            Command::SwitchHash(left, request)
        } else if left.is_empty() {
            Command::Request(request)
        } else {
            Command::RequestAfter(left, request)
        }
    }

    /// Whether a client has a request that is not yet applied.
    pub(crate) fn has(&self, client: ClientId) -> bool {
        self.last.contains_key(&client)
    }

    /// Tracks the commands adopted in phase 1 as proposed, from slot `first` on.
    pub(crate) fn adopt(&mut self, first: Slot, commands: &[Command]) {
        // From `first` on, the result of phase 1 replaces the proposals of the previous ballot.
        self.proposed.retain(|proposed| proposed.slot < first);
        self.record_proposed(first, commands);
        // These requests are in progress, so `take` must recognize their retries.
        for ProposedRequest { client, number, .. } in &self.proposed {
            let last = self.last.entry(*client).or_insert(*number);
            *last = (*last).max(*number);
        }
    }

    /// Queues a gap of `count` empty slots (for fault injection).
    pub(crate) fn skip(&mut self, count: u64) {
        self.waiting.push_back(Waiting::Skip(count));
    }

    pub(crate) fn has_command(&self) -> bool {
        self.waiting_requests > 0 || self.has_own()
    }

    /// Whether the next entry of the queue is a command.
    pub(crate) fn is_command_next(&self) -> bool {
        matches!(self.waiting.front(), Some(Waiting::Request(_) | Waiting::Own(_)))
    }

    /// Removes the next batch of commands or the next gap from the queue. A batch ends when it
    /// reaches `room` bytes or `slots` commands, but has at least one command.
    pub(crate) fn next(&mut self, room: usize, slots: u64) -> Option<Next> {
        let mut commands = Vec::new();
        let mut bytes = 0;
        while let Some(waiting) = self.waiting.pop_front() {
            match waiting {
                Waiting::Skip(count) if commands.is_empty() => return Some(Next::Skip(count)),
                Waiting::Skip(count) => {
                    // A run is contiguous, so the gap waits for the next call.
                    self.waiting.push_front(Waiting::Skip(count));
                    break;
                }
                Waiting::Request(request) => {
                    let length = request.body.len();
                    let command = self.command(request);
                    bytes += command.weight();
                    self.waiting_bytes -= length;
                    self.waiting_requests -= 1;
                    commands.push(command);
                }
                Waiting::Own(command) => {
                    bytes += command.weight();
                    commands.push(command);
                }
            }
            // Tested after the command, or one that exceeds the window would never be proposed.
            if bytes >= room || commands.len() as u64 >= slots {
                break;
            }
        }
        assert!(self.waiting_requests > 0 || self.waiting_bytes == 0, "no requests, no bytes");
        (!commands.is_empty()).then_some(Next::Commands(commands))
    }

    /// Records the slots in which requests were proposed.
    pub(crate) fn record_proposed(&mut self, first: Slot, commands: &[Command]) {
        let is_in_order = self.proposed.back().is_none_or(|last| last.slot < first);
        assert!(is_in_order, "proposals are in slot order");
        for (slot, command) in (first.0..).map(Slot).zip(commands) {
            if let Some(&Request { client, number, .. }) = command.request() {
                self.proposed.push_back(ProposedRequest { slot, client, number });
            }
        }
    }

    /// Forgets the requests in slots below `applied`. The session table now detects their retries.
    pub(crate) fn record_applied(&mut self, applied: Slot) {
        while let Some(&ProposedRequest { slot, client, number }) = self.proposed.front() {
            if slot >= applied {
                break;
            }
            self.proposed.pop_front();
            // While later requests of the session are in progress, their retries would look new
            // without the entry.
            if self.last.get(&client) == Some(&number) {
                self.last.remove(&client);
            }
        }
    }

    /// The number and total bytes of requests that wait for room in the proposal window.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        (self.waiting_requests, self.waiting_bytes)
    }

    /// The number of requests that are not yet applied.
    pub(crate) fn outstanding(&self) -> usize {
        self.waiting_requests + self.proposed.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(client: u128, number: u64) -> Request {
        Request::sample(client, number, "x")
    }

    fn take(intake: &mut Intake, client: u128, number: u64) -> Result<(), Rejection> {
        intake.take(request(client, number), RequestNumber(0), &Limits::default())
    }

    #[test]
    fn in_order_and_once() {
        let mut intake = Intake::default();
        assert_eq!(take(&mut intake, 1, 2), Err(Rejection::Gap(RequestNumber(1))));
        assert_eq!(take(&mut intake, 1, 1), Ok(()));
        assert_eq!(take(&mut intake, 1, 1), Ok(()), "a resent request is no error");
        assert_eq!(take(&mut intake, 1, 2), Ok(()));
        assert_eq!(intake.outstanding(), 2, "and is not queued again");
        let Some(Next::Commands(commands)) = intake.next(1 << 20, 10) else { panic!("commands") };
        intake.record_proposed(Slot(7), &commands);
        assert_eq!(take(&mut intake, 1, 2), Ok(()));
        assert_eq!(intake.outstanding(), 2, "nor proposed again");
        intake.record_applied(Slot(9));
        assert_eq!((intake.outstanding(), intake.has(ClientId(1))), (0, false));
    }

    /// Fails if an early request is queued too soon, is dropped, or stays in the buffer.
    #[test]
    fn early_requests_are_queued_once_in_order() {
        let (mut intake, limits) = (Intake::default(), Limits::default());
        for number in [3, 2, 5] {
            assert_eq!(take(&mut intake, 1, number), Err(Rejection::Gap(RequestNumber(1))));
        }
        assert_eq!(intake.enqueue_early(ClientId(1), &limits), [], "nothing was taken yet");
        assert_eq!(take(&mut intake, 1, 1), Ok(()));
        let followed = intake.enqueue_early(ClientId(1), &limits);
        assert_eq!(followed, [RequestNumber(2), RequestNumber(3)]);
        assert_eq!((intake.outstanding(), intake.early_bytes), (3, 1));
        let Some(Next::Commands(commands)) = intake.next(1 << 20, 10) else { panic!("commands") };
        let numbers = commands.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(numbers, ["00000000#1", "00000000#2", "00000000#3"]);
    }

    #[test]
    fn a_full_queue_says_so() {
        let limits = Limits { queue_requests: 1, ..Limits::default() };
        let mut intake = Intake::default();
        assert_eq!(intake.take(request(1, 1), RequestNumber(0), &limits), Ok(()));
        let second = intake.take(request(2, 1), RequestNumber(0), &limits);
        assert_eq!(second, Err(Rejection::Busy));
    }

    /// Fails if a queued lease expiry survives into the next ballot, despite a possible renewal.
    #[test]
    fn only_requests_wait_for_the_next_ballot() {
        let mut intake = Intake::default();
        intake.take_own(Command::End(ClientId(1)));
        take(&mut intake, 2, 1).expect("room");
        intake.drop_own();
        let next = intake.next(1 << 20, 10);
        assert_eq!(next, Some(Next::Commands(vec![Command::Request(request(2, 1))])));
    }

    /// Fails if the switch takes a slot, displaces a departure, or goes with every request.
    #[test]
    fn the_hash_switch_travels_with_one_request() {
        let mut intake = Intake::default();
        intake.switch_hash();
        intake.record_left(ClientId(2));
        assert_eq!(intake.next(1 << 20, 10), None);
        (1..=2).for_each(|number| take(&mut intake, 1, number).expect("room"));
        let switch = Command::SwitchHash(vec![ClientId(2)], request(1, 1));
        let commands = vec![switch, Command::Request(request(1, 2))];
        assert_eq!(intake.next(1 << 20, 10), Some(Next::Commands(commands)));
    }

    #[test]
    fn a_skip_stays_in_queue_order() {
        let mut intake = Intake::default();
        take(&mut intake, 1, 1).expect("room");
        intake.skip(3);
        take(&mut intake, 1, 2).expect("room");
        assert!(matches!(intake.next(1 << 20, 10), Some(Next::Commands(c)) if c.len() == 1));
        assert_eq!(intake.next(1 << 20, 10), Some(Next::Skip(3)));
        assert!(matches!(intake.next(1 << 20, 10), Some(Next::Commands(c)) if c.len() == 1));
        assert_eq!(intake.next(1 << 20, 10), None);
    }

    #[test]
    fn adopted_requests_count_as_proposed() {
        let mut intake = Intake::default();
        intake.adopt(Slot(4), &[Command::Noop, Command::Request(request(1, 1))]);
        assert_eq!(take(&mut intake, 1, 1), Ok(()));
        assert_eq!(intake.outstanding(), 1);
        assert_eq!(take(&mut intake, 1, 2), Ok(()));
        assert_eq!(intake.outstanding(), 2);
    }
}
