//! Tests the messages that a session sends, and the actions that it asks of the driver.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::*;

type OnReply = oneshot::Receiver<Answer>;

struct SessionHarness {
    session: Session,
    window: Arc<Semaphore>,
    now: Instant,
}

impl SessionHarness {
    fn new() -> SessionHarness {
        SessionHarness::with_ttl(Duration::ZERO)
    }

    fn with_ttl(ttl: Duration) -> SessionHarness {
        let notices = broadcast::Sender::new(8);
        let mut session = Session::new(ClientId(7), ttl, false, notices);
        session.on_handshake(Some(NodeId(0)), Some(Slot(0)));
        SessionHarness { session, window: Arc::new(Semaphore::new(8)), now: Instant::now() }
    }

    fn submit(&mut self, number: u64) -> (oneshot::Receiver<()>, OnReply) {
        self.send(number, None)
    }

    fn send(&mut self, number: u64, no_op: Option<Bytes>) -> (oneshot::Receiver<()>, OnReply) {
        let (on_queued, queued) = oneshot::channel();
        let (on_reply, reply) = oneshot::channel();
        let permit = Arc::clone(&self.window).try_acquire_owned().expect("room");
        let body = Bytes::from(format!("body {number}"));
        let unanswered = Unanswered {
            body,
            no_op,
            on_queued: Some(on_queued),
            on_reply,
            on_applied: None,
            permit,
        };
        let messages = self.session.submit(RequestNumber(number), unanswered, self.now);
        assert_eq!(messages.is_some(), number > 1 || self.session.has_leader);
        (queued, reply)
    }

    fn reply(&mut self, number: u64, slot: u64) -> Action {
        let outcome = Outcome::Applied(Bytes::from_static(b"done"));
        let number = RequestNumber(number);
        self.on_message(FromNode::Reply { number, slot: Slot(slot), outcome })
    }

    fn on_message(&mut self, message: FromNode) -> Action {
        self.session.on_message(message, self.now)
    }

    /// Returns the numbers and low-water marks of all requests that are sent again.
    fn again(&mut self) -> Vec<(u64, u64)> {
        let messages = self.session.resend_all(self.now);
        let request = |message: &ToNode| match message {
            ToNode::Request(request) | ToNode::First(FirstRequest { request, .. }) => {
                Some((request.number.0, request.low_water.0))
            }
            _ => None,
        };
        messages.iter().filter_map(request).collect()
    }
}

#[test]
fn unanswered_requests_are_resent_in_order() {
    let mut it = SessionHarness::new();
    let _first = it.submit(1);
    let (_, mut second) = it.submit(2);
    let _third = it.submit(3);
    assert_eq!(it.session.retried(), 0);
    assert_eq!(it.again(), [(1, 1), (2, 1), (3, 1)]);
    assert_eq!(it.reply(2, 40), Action::Answered);
    assert_eq!(second.try_recv().expect("a reply").expect("applied").slot, Slot(40));
    assert_eq!(it.again(), [(1, 1), (3, 1)], "1 is still the low-water mark");
    assert_eq!(it.reply(1, 41), Action::Answered);
    assert_eq!(it.again(), [(3, 3)]);
    assert_eq!(it.session.retried(), 3, "each is counted once, however often it is said");
    assert_eq!(it.window.available_permits(), 7, "answered requests leave the window");
    assert_eq!(it.reply(1, 41), Action::Continue, "a reply twice is no news");
}

#[test]
fn a_reply_says_that_the_request_was_queued() {
    let mut it = SessionHarness::new();
    let (mut first, _) = it.submit(1);
    let (mut second, _reply) = it.submit(2);
    it.on_message(FromNode::Queued(RequestNumber(2)));
    assert!(first.try_recv().is_err());
    second.try_recv().expect("queued");
    it.reply(1, 0);
    first.try_recv().expect("queued, as it was applied");
}

#[test]
fn refusals_say_where_to_go_or_to_try_again() {
    let mut it = SessionHarness::new();
    let _first = it.submit(1);
    let number = RequestNumber(1);
    let mut refused = |why| it.on_message(FromNode::Rejected { number, why });
    let leader = Some(NodeId(2));
    assert_eq!(refused(Refusal::NotLeader(leader)), Action::Refused(leader));
    assert_eq!(refused(Refusal::Busy), Action::Resend);
    assert_eq!(refused(Refusal::Gap(number)), Action::Resend);
    assert_eq!(it.again(), [(1, 1)], "nothing was lost by it");
}

#[test]
fn a_lost_session_fails_what_waits_and_what_comes() {
    let mut it = SessionHarness::new();
    let (_, mut reply) = it.submit(1);
    it.on_message(FromNode::Rejected { number: RequestNumber(1), why: Refusal::UnknownSession });
    assert_eq!(reply.try_recv().expect("told"), Err(Error::UnknownSession));
    assert_eq!(it.again(), []);
    assert_eq!(it.window.available_permits(), 8);
}

/// Fails if one late message causes all to be sent again, or if late queries are never repeated.
#[test]
fn only_overdue_messages_are_resent() {
    let mut it = SessionHarness::new();
    let start = Instant::now();
    it.now = start;
    let (_queued, _reply) = it.submit(1);
    let (on_answer, _answer) = oneshot::channel();
    it.session.ask(PendingQuery::Machine(Bytes::new(), on_answer), start);
    it.now = start + Duration::from_millis(60);
    let _late = it.submit(2);
    assert_eq!(it.session.overdue(start + Duration::from_millis(99)), []);
    let messages = it.session.overdue(start + Duration::from_millis(100));
    assert!(
        matches!(&messages[..], [ToNode::First(one), ToNode::Query { id: 1, .. }]
        if one.request.number == RequestNumber(1)),
        "{messages:?}"
    );
    let messages = it.session.overdue(start + Duration::from_millis(160));
    assert!(matches!(&messages[..], [ToNode::Request(two)] if two.number == RequestNumber(2)));
}

#[test]
fn duplicate_answers_are_no_progress() {
    let mut it = SessionHarness::new();
    let (_queued, _reply) = it.submit(1);
    let queued = FromNode::Queued(RequestNumber(1));
    assert_eq!(it.on_message(queued.clone()), Action::Answered);
    assert_eq!(it.on_message(queued), Action::Continue);
    assert_eq!((it.reply(1, 4), it.reply(1, 4)), (Action::Answered, Action::Continue));
}

/// Fails if the end can overtake the request that begins the session, or if the end then waits
/// until the next keep-alive would be due.
#[test]
fn the_end_waits_for_the_first_reply() {
    let mut it = SessionHarness::with_ttl(Duration::from_secs(60));
    let _first = it.submit(1);
    let (on_ended, mut ended) = oneshot::channel();
    assert_eq!(it.session.end(on_ended, it.now), None);
    it.now += Duration::from_secs(1);
    assert!(!it.session.on_connected(it.now).contains(&ToNode::End));
    it.reply(1, 0);
    assert_eq!(it.session.overdue(it.now), [ToNode::End]);
    assert!(ended.try_recv().is_err());
    it.on_message(FromNode::Ended);
    ended.try_recv().expect("ended");
}

/// Fails if a withdrawn request is sent again, if it blocks a later request or the end of the
/// session, or if a request without a no-op is withdrawn with its ticket.
#[test]
fn a_withdrawn_request_is_replaced_by_a_no_op_if_the_session_goes_on() {
    let bodies = |it: &mut SessionHarness| {
        let sent = it.session.resend_all(it.now);
        sent.iter().filter_map(|it| Some(it.request()?.body.clone())).collect::<Vec<_>>()
    };
    let mut it = SessionHarness::with_ttl(Duration::from_secs(60));
    let call = it.send(1, Some("no-op".into()));
    assert_eq!(bodies(&mut it), ["body 1"]);
    drop(call);
    assert_eq!((bodies(&mut it).len(), it.session.awaited()), (0, Awaited::Nothing));
    it.submit(2);
    assert_eq!(bodies(&mut it), ["no-op", "body 2"]);

    let mut it = SessionHarness::with_ttl(Duration::from_secs(60));
    it.send(1, Some("no-op".into()));
    it.session.end(oneshot::channel().0, it.now);
    assert_eq!(bodies(&mut it), ["no-op"]);
}

/// Fails if withdrawn requests can fill the window for ever.
#[test]
fn a_full_window_of_withdrawn_requests_drains() {
    let mut it = SessionHarness::new();
    it.window.add_permits(IN_FLIGHT_MAX);
    (1..=IN_FLIGHT_MAX as u64).for_each(|number| drop(it.send(number, Some(Bytes::new()))));
    assert_eq!(it.again().len(), IN_FLIGHT_MAX);
}

/// Fails if an unanswered keep-alive does not make the client leave a partitioned node.
#[test]
fn an_unanswered_keep_alive_is_awaited() {
    let mut it = SessionHarness::with_ttl(Duration::from_secs(8));
    it.submit(1);
    it.reply(1, 0);
    assert_eq!(it.session.awaited(), Awaited::Nothing);
    assert_eq!(it.session.overdue(it.now + Duration::from_secs(2)), [ToNode::KeepAlive { id: 1 }]);
    assert_eq!(it.session.awaited(), Awaited::Answers);
}

/// Fails if a refused session is not ended, or if the client ends one that has promised a lease.
/// The second request is applied only if the leader has failed between the refusal and the end.
#[test]
fn a_refused_session_is_ended_unless_it_has_a_lease() {
    for is_refusal_first in [true, false] {
        let mut harness = SessionHarness::with_ttl(Duration::from_secs(60));
        let _calls = [harness.submit(1), harness.submit(2)];
        if !is_refusal_first {
            harness.reply(2, 8);
        }
        let outcome = Outcome::Applied(Shortage::Sessions.stand_in());
        harness.on_message(FromNode::Reply { number: RequestNumber(1), slot: Slot(7), outcome });
        harness.reply(2, 8);
        let due = harness.session.overdue(harness.now + Duration::from_secs(1));
        assert_eq!(due.contains(&ToNode::End), is_refusal_first);
        assert_eq!(harness.session.lease() == Lease::None, is_refusal_first);
    }
}

/// Fails if a subscriber counts as idle, and so stays with a follower that makes no progress.
#[test]
fn a_subscriber_waits_for_entries() {
    let mut harness = SessionHarness::new();
    let (pages, _reader) = mpsc::channel(1);
    harness.session.subscribe(Slot(0), pages, harness.now);
    assert_eq!(harness.session.awaited(), Awaited::Entries);
}

/// Returns the slot that each message names, if it is a first request.
fn slots_named(messages: Vec<ToNode>) -> Vec<Option<u64>> {
    let since = |it| if let ToNode::First(first) = it { Some(first.since.0) } else { None };
    messages.into_iter().map(since).collect()
}

/// Fails if a retry of the first request names a later slot than its first copy: the leader would
/// take a forgotten session for a new one. Also fails if the leader's refusal leaves a pipelined
/// request waiting, or tells a caller that nothing was applied.
#[test]
fn every_copy_of_a_first_request_names_the_same_slot() {
    let mut it = SessionHarness::new();
    it.session.on_handshake(None, None);
    let mut replies = [it.submit(1).1, it.submit(2).1];
    it.session.on_handshake(Some(NodeId(0)), Some(Slot(30)));
    it.on_message(FromNode::Decided(Slot(40)));
    assert_eq!(slots_named(it.session.on_connected(it.now)), [Some(40), None]);
    it.session.on_handshake(Some(NodeId(1)), Some(Slot(90_000)));
    assert_eq!(slots_named(it.session.on_connected(it.now)), [Some(40), None]);
    it.on_message(FromNode::Rejected { number: RequestNumber(1), why: Refusal::UnknownSession });
    for reply in &mut replies {
        let error = reply.try_recv().expect("an outcome").expect_err("no success");
        assert!(error.may_have_been_applied());
    }
}

/// Fails if a first request names the slot of a node that is cut off. The leader would refuse a
/// request that it has never seen.
#[test]
fn a_first_request_waits_for_a_node_that_knows_a_leader() {
    let mut it = SessionHarness::new();
    it.session.on_handshake(None, Some(Slot(30)));
    let _reply = it.submit(1);
    assert_eq!(it.session.on_connected(it.now), []);
    it.on_message(FromNode::Decided(Slot(90_000)));
    it.on_message(FromNode::Leader(Some(NodeId(1))));
    assert_eq!(slots_named(it.session.resend_all(it.now)), [Some(90_000)]);
}
