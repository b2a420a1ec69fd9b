//! Scripted tests of the poll service, each for one feature.

use bytes::Bytes;

use super::{PollHarness, bytes, join, open, session, vote};
use crate::paxos::{ClientId, Slot};
use crate::rsm::StateMachine;
use crate::services::poll::Why;
use crate::services::poll::messages::{
    ENTRY_BYTES_MAX, FOR_MS_MAX, NAMES_MAX, QUESTION_BYTES_MAX, ServiceMessage, UNSETTLED_MAX,
};
use crate::services::poll::{
    Answer, Ask, PollId, Polls, Question, Refusal, Said, Server, Tally, Told,
};

fn tally(poll: u64, yes: u64, no: u64, abstained: u64) -> Tally {
    Tally { poll: PollId(poll), yes, no, abstained }
}

/// Creates a poll service that ann, bob and cy have joined in the sessions a, b and c.
fn three() -> PollHarness {
    let mut service = PollHarness { time_ms: 1000, ..PollHarness::default() };
    for (letter, name) in [('a', "ann"), ('b', "bob"), ('c', "cy")] {
        assert_eq!(service.ask(session(letter), &join(name)).0, Said::Joined);
    }
    service
}

/// Fails if a second answer, a late answer, or the answer of a name that was not asked counts. Also
/// fails if a poll closes before all have answered.
#[test]
fn each_counts_once() {
    let mut service = three();
    let (said, told) = service.ask(session('x'), &open(None));
    assert_eq!(said, Said::Opened { poll: PollId(1), asked: 3, closes_ms: None });
    let whom: Vec<ClientId> = told.iter().map(|(whom, _)| *whom).collect();
    assert_eq!(whom, ['a', 'b', 'c'].map(session));
    service.ask(session('d'), &join("dan"));
    assert_eq!(service.ask(session('d'), &vote(1, true)).0, Said::NotAsked);
    assert_eq!(service.ask(session('e'), &vote(1, true)).0, Said::NotJoined);
    assert_eq!(service.ask(session('a'), &vote(2, true)).0, Said::NoSuchPoll);
    assert_eq!(service.ask(session('a'), &vote(0, true)).0, Said::NoSuchPoll);
    let recorded = |yes| Said::Recorded { poll: PollId(1), yes };
    let (said, told) = service.ask(session('a'), &vote(1, true));
    assert_eq!((said, told.len()), (recorded(true), 3), "dan is not asked, and not told");
    assert_eq!(told[0].1, Told::Voted { poll: PollId(1), voted: 1, asked: 3 });
    assert_eq!(service.ask(session('a'), &vote(1, false)), (recorded(true), Vec::new()));
    assert_eq!(service.ask(session('b'), &vote(1, false)).0, recorded(false));
    let (said, told) = service.ask(session('c'), &vote(1, true));
    assert_eq!(said, recorded(true));
    let result = Told::Result(tally(1, 2, 1, 0));
    assert_eq!(told.iter().filter(|(_, told)| *told == result).count(), 4, "all hear of it");
    let closed = Said::Closed { poll: PollId(1), tally: None };
    assert_eq!(service.ask(session('a'), &vote(1, false)).0, closed);
    let shown = service.show(PollId(1)).expect("it is there");
    assert_eq!(shown.tally(), Some(tally(1, 2, 1, 0)));
    assert_eq!(shown.closed.map(|closed| closed.why), Some(Why::Answered));
}

/// Fails if a poll closes without a wake-up, or if a closed poll still has a deadline. Also fails
/// if a late wake-up closes a poll twice, or if an early wake-up closes a poll.
#[test]
fn time_is_up_when_the_log_says_so() {
    let mut service = three();
    assert_eq!(service.polls.deadline(), None);
    service.ask(session('x'), &open(Some(500)));
    service.ask(session('x'), &open(Some(300)));
    service.ask(session('x'), &open(None));
    assert_eq!(service.polls.deadline(), Some(1300));
    assert_eq!(service.wake(299), []);
    service.time_ms += 1000;
    let recorded = Said::Recorded { poll: PollId(2), yes: true };
    assert_eq!(service.ask(session('a'), &vote(2, true)).0, recorded, "it stands before the close");
    service.time_ms = 1300;
    let told = service.wake(0);
    let result = (session('a'), Told::Result(tally(2, 1, 0, 2)));
    assert_eq!((told.len(), &told[0]), (3, &result));
    assert_eq!(service.polls.deadline(), Some(1500));
    let closed = Said::Closed { poll: PollId(2), tally: Some(tally(2, 1, 0, 2)) };
    assert_eq!(service.ask(session('b'), &vote(2, true)).0, closed, "in memory: 1 is still open");
    assert_eq!(service.wake(700).len(), 3);
    assert_eq!((service.wake(0), service.polls.deadline()), (Vec::new(), None));
    let by_hand = service.ask(session('x'), &Ask::Close { poll: PollId(3) });
    assert_eq!(by_hand.0, Said::Closed { poll: PollId(3), tally: Some(tally(3, 0, 0, 3)) });
    let again = service.ask(session('x'), &Ask::Close { poll: PollId(3) });
    assert_eq!(again, (Said::Closed { poll: PollId(3), tally: None }, Vec::new()));
}

/// Fails if results are returned or archived out of the order of their polls.
#[test]
fn results_come_in_the_order_of_the_ids() {
    let mut service = three();
    service.ask(session('x'), &open(None));
    service.ask(session('a'), &Ask::Leave);
    service.ask(session('x'), &open(None));
    service.ask(session('x'), &Ask::Close { poll: PollId(2) });
    assert_eq!(service.results(&bytes("bob"), PollId(0)), []);
    assert!(service.entries().is_empty());
    service.ask(session('a'), &join("eve"));
    service.ask(session('x'), &open(None));
    service.ask(session('x'), &Ask::Close { poll: PollId(3) });
    let of = |service: &PollHarness, name: &str, after: u64| {
        let rows = service.results(&bytes(name), PollId(after));
        rows.into_iter().map(|row| row.poll.0).collect::<Vec<u64>>()
    };
    assert_eq!(of(&service, "eve", 0), [3], "1 and 2 do not ask eve");
    service.ask(session('x'), &Ask::Close { poll: PollId(1) });
    assert_eq!(service.entries().len(), 1);
    assert_eq!(of(&service, "bob", 0), [1, 2, 3]);
    assert_eq!(of(&service, "bob", 2), [3]);
    assert_eq!(of(&service, "ann", 0), [1]);
}

/// Fails if the former session of a name can still vote, or frees the name when it ends. Also fails
/// if an answer is lost with its session, or if a poll asks a name that joined later.
#[test]
fn a_name_is_taken_over() {
    let mut service = three();
    service.ask(session('x'), &open(None));
    service.ask(session('a'), &vote(1, true));
    let confirm = Ask::Confirm { name: bytes("ann"), up_to: PollId(1) };
    assert_eq!(service.ask(session('a'), &confirm).0, Said::Confirmed);
    let (said, told) = service.ask(session('n'), &join("ann"));
    assert_eq!((said, told), (Said::Joined, vec![(session('a'), Told::TakenOver)]));
    assert_eq!(service.ask(session('a'), &vote(1, false)).0, Said::NotJoined);
    assert_eq!(service.ask(session('a'), &confirm).0, Said::NotJoined);
    assert_eq!(service.end(session('a')), []);
    let stands = Said::Recorded { poll: PollId(1), yes: true };
    assert_eq!(service.ask(session('n'), &vote(1, false)).0, stands);
    let Answer::Joined(joined) = service.question(&Question::Joined) else { panic!("who is") };
    let ann = &joined[&bytes("ann")];
    assert_eq!((ann.session, ann.confirmed, joined.len()), (session('n'), PollId(1), 3));
    assert_eq!(service.ask(session('n'), &join("anne")).0, Said::Joined);
    assert_eq!(service.ask(session('n'), &vote(1, false)).0, Said::NotAsked);
    service.end(session('n'));
    service.end(session('b'));
    service.end(session('c'));
    let opened = Said::Opened { poll: PollId(2), asked: 0, closes_ms: None };
    assert_eq!(service.ask(session('x'), &open(None)).0, opened);
    let shown = service.show(PollId(2)).and_then(|poll| poll.tally());
    assert_eq!(shown, Some(tally(2, 0, 0, 0)), "nobody is asked: it is closed");
}

/// Fails if a limit is off by one or unchecked, or if an invalid command changes the state.
#[test]
fn what_breaks_a_rule_changes_nothing() {
    let long = |bytes: usize| Bytes::from(vec![b'x'; bytes]);
    let asked =
        |bytes: usize, for_ms: u64| Ask::Open { question: long(bytes), for_ms: Some(for_ms) };
    let cases = [
        (join(""), Refusal::EmptyName),
        (Ask::Join { name: long(65) }, Refusal::LongName),
        (asked(0, 1), Refusal::EmptyQuestion),
        (asked(QUESTION_BYTES_MAX + 1, 1), Refusal::LongQuestion),
        (asked(1, FOR_MS_MAX + 1), Refusal::LongTime),
    ];
    let mut service = PollHarness::default();
    for (ask, refusal) in cases {
        assert_eq!(service.ask(session('a'), &ask).0, Said::Refused(refusal));
    }
    service.in_next_slot(session('a'), |polls, context| {
        let reply = polls.apply(context, b"no command");
        assert_eq!(Said::decode(&reply), Some(Said::Unreadable));
    });
    assert_eq!(service.polls, Polls::default());
    for at in 0..NAMES_MAX as u128 {
        let name = Bytes::from(format!("{at:064}"));
        assert_eq!(service.ask(ClientId(at), &Ask::Join { name }).0, Said::Joined);
    }
    let full = Said::Refused(Refusal::TooManyNames);
    assert_eq!(service.ask(ClientId(1000), &join("more")).0, full);
    assert_eq!(service.ask(ClientId(7), &join("other")).0, Said::Joined, "one goes, one comes");
    for _ in 0..UNSETTLED_MAX {
        let (said, _) = service.ask(session('x'), &asked(QUESTION_BYTES_MAX, FOR_MS_MAX));
        assert!(matches!(said, Said::Opened { .. }), "{said:?}");
    }
    let full = Said::Refused(Refusal::TooManyPolls);
    assert_eq!(service.ask(session('x'), &open(None)).0, full);
}

/// Opens polls until one is refused, and returns their number.
fn fill(service: &mut PollHarness, opener: char) -> usize {
    let full = Said::Refused(Refusal::TooManyPolls);
    (0..1000).take_while(|_| service.ask(session(opener), &open(None)).0 != full).count()
}

/// Fails if one session can use up the room of all others, if the reserve has no bound, or if a
/// restart forgets the openers. Also fails if version 1 has a reserve, unlike its releases.
#[test]
fn one_session_leaves_a_reserve_to_the_others() {
    let mut service = three();
    assert_eq!(['x', 'y'].map(|opener| fill(&mut service, opener)), [256, 0]);

    let mut service = three();
    service.polls.activate(2);
    assert_eq!(['x', 'y'].map(|opener| fill(&mut service, opener)), [256, 25]);
    let snapshot = service.polls.snapshot();
    service.polls = Polls::default();
    service.polls.activate(2);
    service.polls.restore(&snapshot);
    assert_eq!(['x', 'y', 'z', 'w'].map(|opener| fill(&mut service, opener)), [0, 0, 25, 0]);

    for poll in 1..=306 {
        service.ask(session('w'), &Ask::Close { poll: PollId(poll) });
    }
    assert_eq!(['x', 'y'].map(|opener| fill(&mut service, opener)), [256, 25], "all are archived");
}

/// Fails if an archive entry exceeds its size limit, or if a page hides that more pages follow.
/// Also fails if the polls that did not fit are missing from answers or are never archived.
#[test]
fn what_does_not_fit_an_entry_waits() {
    let mut service = three();
    let question = Bytes::from(vec![b'?'; QUESTION_BYTES_MAX]);
    let count = UNSETTLED_MAX as u64;
    for _ in 0..count {
        service.ask(session('x'), &Ask::Open { question: question.clone(), for_ms: Some(1) });
    }
    service.wake(1);
    let ids: Vec<u64> = (1..=count).collect();
    for round in 0..10 {
        let rows = service.results(&bytes("bob"), PollId(0));
        assert_eq!(rows.iter().map(|row| row.poll.0).collect::<Vec<_>>(), ids, "{round}");
        service.ask(session('a'), &vote(1, true));
    }
    let entries = service.entries();
    assert!(entries.len() > 3, "{}", entries.len());
    let settled: Vec<u64> = entries.iter().flatten().map(|poll| poll.id.0).collect();
    assert_eq!((settled, service.polls.settled()), (ids, PollId(count)));
    let page = service.archive.page(Slot(0), usize::MAX);
    assert!(page.iter().all(|(_, body)| body.len() < ENTRY_BYTES_MAX + 100));
    let (rows, pages) = service.pages(|after| Question::List { after }, PollId(0));
    assert!(rows.len() as u64 == count && pages > 1, "{pages}");
}

/// Fails if a new primary does not repeat the notices of open polls, repeats them to names that
/// were not asked, or repeats confirmed results. Also fails if a command of an old view causes a
/// notice, or if a snapshot omits the primary and backups.
#[test]
fn a_new_primary_repeats_unconfirmed_notices() {
    let mut service = three();
    let server = |id: u16| Server { id, address: Bytes::from(format!("h:{id}")) };
    let (x, y) = (session('x'), session('y'));
    let (said, told) = service.ask(x, &Ask::Preside { server: server(1), view: 0 });
    let Said::Office(roles) = said else { panic!("{said:?}") };
    assert_eq!((roles.announcement, told.len()), (1, 3), "all hear of it");
    service.ask(x, &open(None));
    service.ask(x, &open(None));
    service.ask(session('d'), &join("dan"));
    service.ask(x, &Ask::Close { poll: PollId(2) });
    let confirm = |name: &str| Ask::Confirm { name: bytes(name), up_to: PollId(2) };
    assert_eq!(service.ask(session('a'), &confirm("ann")).0, Said::Confirmed);
    let (_, told) = service.ask(y, &Ask::Preside { server: server(2), view: 1 });
    let Some((_, Told::Office(roles))) = told.first() else { panic!("{told:?}") };
    assert_eq!((roles.announcement, roles.view), (2, 2));
    let of = |wanted: fn(&Told) -> bool| {
        let told = told.iter().filter(move |(_, told)| wanted(told));
        told.map(|(whom, _)| *whom).collect::<Vec<_>>()
    };
    let asked = of(|told| matches!(told, Told::Asked { poll: PollId(1), .. }));
    assert_eq!(asked, ['a', 'b', 'c'].map(session));
    let results = of(|told| matches!(told, Told::Result(it) if it.poll == PollId(2)));
    assert_eq!(results, ['b', 'c', 'd'].map(session));
    let late = Ask::Attend { server: server(1), view: 1 };
    assert_eq!(service.ask(x, &late), (Said::Office(roles.clone()), Vec::new()));
    let (said, told) = service.ask(x, &Ask::Attend { server: server(1), view: 2 });
    let Said::Office(roles) = said else { panic!("{said:?}") };
    assert_eq!((roles.backups[&1].joined.next(), told.len()), (service.next, 4));
    let mut restored = Polls::default();
    restored.restore(&service.polls.snapshot());
    assert_eq!(restored, service.polls);
    assert_eq!(service.question(&Question::Office), Answer::Office(roles));
    let (said, told) = service.ask(y, &Ask::Dismiss { id: 1, view: 2 });
    let Said::Office(roles) = said else { panic!("{said:?}") };
    assert_eq!((roles.backups.len(), roles.announcement, told.len()), (0, 4, 4));
}
