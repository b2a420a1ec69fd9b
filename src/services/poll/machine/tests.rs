//! Tests of the poll service: single steps, and random histories compared with a model.

mod formats;
mod random;
mod steps;

use bytes::Bytes;

use super::{Ask, Poll, PollId, Polls, Row, Said, Settled, Told};
use crate::paxos::{ClientId, Slot};
use crate::rsm::{Archive, Context, StateMachine};
use crate::services::poll::messages::{Answer, Question, ServiceMessage};

/// A poll service with its own archive. Each command takes one slot.
#[derive(Default)]
struct PollHarness {
    polls: Polls,
    archive: Archive,
    next: Slot,
    time_ms: u64,
}

/// The result of a step: the reply, and the notices to sessions.
type Applied = (Said, Vec<(ClientId, Told)>);

impl PollHarness {
    fn ask(&mut self, session: ClientId, ask: &Ask) -> Applied {
        let mut reply = Vec::new();
        let notices = self
            .in_next_slot(session, |polls, context| reply = polls.apply(context, &ask.encode()));
        (Said::decode(&reply).expect("a reply"), notices)
    }

    fn end(&mut self, session: ClientId) -> Vec<(ClientId, Told)> {
        self.in_next_slot(session, StateMachine::end)
    }

    /// Advances the log time by this number of milliseconds, and wakes the poll service.
    fn wake(&mut self, later_ms: u64) -> Vec<(ClientId, Told)> {
        self.time_ms += later_ms;
        self.in_next_slot(ClientId(0), StateMachine::wake)
    }

    fn in_next_slot(
        &mut self,
        session: ClientId,
        step: impl FnOnce(&mut Polls, &mut Context<'_>),
    ) -> Vec<(ClientId, Told)> {
        let mut context = Context::new(self.next, &mut self.archive);
        (context.session, context.time_ms) = (session, self.time_ms);
        step(&mut self.polls, &mut context);
        self.next = self.next.next();
        let notices = context.into_notices().into_iter();
        notices
            .map(|notice| (notice.session, Told::decode(&notice.body).expect("a notice")))
            .collect()
    }

    fn question(&self, question: &Question) -> Answer {
        let answer = self.polls.query(&question.encode(), &self.archive);
        Answer::decode(&answer).expect("an answer")
    }

    fn show(&self, poll: PollId) -> Option<Poll> {
        let Answer::Show(poll) = self.question(&Question::Show { poll }) else { panic!("shown") };
        poll
    }

    /// Returns all rows of a list, and the number of its pages.
    fn pages(&self, ask: impl Fn(PollId) -> Question, after: PollId) -> (Vec<Row>, usize) {
        let (mut all, mut after, mut pages) = (Vec::new(), Some(after), 0);
        while let Some(from) = after {
            let Answer::Page { rows, next } = self.question(&ask(from)) else { panic!("a page") };
            all.extend(rows);
            (after, pages) = (next, pages + 1);
        }
        (all, pages)
    }

    fn results(&self, name: &Bytes, after: PollId) -> Vec<Row> {
        self.pages(|after| Question::Results { name: name.clone(), after }, after).0
    }

    /// The polls in the archive, grouped by entry.
    fn entries(&self) -> Vec<Vec<Poll>> {
        let page = self.archive.page(Slot(0), usize::MAX).into_iter();
        page.map(|(_, body)| Settled::decode(&body).expect("polls").0).collect()
    }
}

fn session(letter: char) -> ClientId {
    ClientId(letter as u128)
}

fn join(name: &str) -> Ask {
    Ask::Join { name: bytes(name) }
}

fn open(for_ms: Option<u64>) -> Ask {
    Ask::Open { question: bytes("why?"), for_ms }
}

fn vote(poll: u64, yes: bool) -> Ask {
    Ask::Vote { poll: PollId(poll), yes }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
