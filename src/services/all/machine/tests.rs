//! Tests of the state machine of `all`, and their harness.

mod formats;
mod gaps;
mod history;
mod keys;
mod limits;
mod model;
mod moderation;
mod names;
mod polls;
mod retention;
mod services;
mod topics;

use bytes::Bytes;

use super::All;
use crate::paxos::{ClientId, Slot};
use crate::rsm::{Archive, Context, StateMachine};
use crate::services::all::messages::{IdempotencyKey, NewPoll, PollId};
use crate::services::all::{
    Actor, Answer, Command, Event, Line, Lines, Member, Name, Poll, Proof, Query, Refusal, Reply,
    SecretHash,
};
use crate::wire::service_message::ServiceMessage;

/// A machine with its archive, its next slot and its log time.
#[derive(Clone)]
struct AllHarness {
    all: All,
    archive: Archive,
    next: Slot,
    time_ms: u64,
}

fn browser(name: &str, secret: u8) -> Actor {
    Actor::new(name, Proof::Secret(SecretHash([secret; 32])))
}

fn guest(name: &str) -> Actor {
    Actor::new(name, Proof::None)
}

fn token(name: &str) -> Actor {
    Actor::new(name, Proof::Token)
}

fn moderator() -> Actor {
    Actor { is_moderator: true, ..guest("") }
}

fn say(by: &Actor, key: Option<u128>, text: &str) -> Command {
    Command::Say { by: by.clone(), key: key.map(IdempotencyKey), text: text.to_owned().into() }
}

fn new_poll(choices: &[&str], for_ms: Option<u64>) -> NewPoll {
    let choices = choices.iter().map(|choice| (*choice).to_owned()).collect();
    NewPoll { question: "Lunch?".to_owned(), choices, for_ms }
}

impl AllHarness {
    /// Makes a machine of the newest version.
    fn new() -> Self {
        let mut node = Self::of_third_version();
        node.all.activate(4);
        node
    }

    fn of_third_version() -> Self {
        let mut node = Self::of_second_version();
        node.all.activate(3);
        node
    }

    fn of_second_version() -> Self {
        let mut node = Self::of_first_version();
        node.all.activate(2);
        node
    }

    fn of_first_version() -> Self {
        Self { all: All::default(), archive: Archive::default(), next: Slot(0), time_ms: 1000 }
    }

    /// Runs a step of the machine in the next slot, for session 1.
    fn step<T>(&mut self, step: impl FnOnce(&mut All, &mut Context<'_>) -> T) -> T {
        let mut context = Context::new(self.next, &mut self.archive);
        (context.session, context.time_ms) = (ClientId(1), self.time_ms);
        self.next = self.next.next();
        step(&mut self.all, &mut context)
    }

    /// Admits and applies a command, as a node does.
    fn apply(&mut self, command: &Bytes) -> Vec<u8> {
        let command = self.all.admit(command);
        self.step(|all, context| all.apply(context, &command))
    }

    fn send(&mut self, command: &Command) -> Result<Reply, Refusal> {
        let (slot, reply) = (self.next, self.apply(&command.encode()));
        match Reply::decode(slot, &reply).expect("a reply") {
            Reply::Refused(refusal) => Err(refusal),
            reply => Ok(reply),
        }
    }

    fn say(&mut self, by: &Actor, text: &str) -> Result<Slot, Refusal> {
        let slot = self.next;
        self.send(&say(by, None, text)).map(|_| slot)
    }

    fn claim(&mut self, by: &Actor) -> Result<Member, Refusal> {
        let Reply::Member(member) = self.send(&Command::Claim { by: by.clone() })? else {
            panic!("not the reply to a claim")
        };
        Ok(member)
    }

    fn free(&mut self, by: &Actor, name: &str) -> Result<(), Refusal> {
        self.send(&Command::Free { by: by.clone(), name: Name::new(name) }).map(drop)
    }

    fn block(&mut self, by: &Actor, name: &str) -> Result<(), Refusal> {
        self.send(&Command::Block { by: by.clone(), name: Name::new(name) }).map(drop)
    }

    /// Hides a line, and passes the line's own claim as the client does.
    fn hide(&mut self, by: &Actor, line: Slot) -> Result<(), Refusal> {
        let claim = self.line(line).and_then(|line| line.claim);
        self.send(&Command::Hide { by: by.clone(), line, claim }).map(drop)
    }

    fn open(&mut self, by: &Actor, poll: NewPoll) -> Result<PollId, Refusal> {
        let open = Command::Open { by: by.clone(), key: None, poll };
        let Reply::Opened { poll, .. } = self.send(&open)? else { panic!("not opened") };
        Ok(poll)
    }

    fn vote(&mut self, by: &Actor, poll: PollId, choice: u8) -> Result<u8, Refusal> {
        let vote = Command::Vote { by: by.clone(), poll, choice };
        let Reply::Voted { choice } = self.send(&vote)? else { panic!("not voted") };
        Ok(choice)
    }

    fn close(&mut self, by: &Actor, poll: PollId) -> Result<(), Refusal> {
        self.send(&Command::Close { by: by.clone(), poll }).map(drop)
    }

    fn ask(&self, query: &Query) -> Answer {
        Answer::decode(&self.all.query(&query.encode(), &self.archive)).expect("an answer")
    }

    fn lines(&self, query: &Query) -> Lines {
        let Answer::Lines(lines) = self.ask(query) else { panic!("no lines") };
        lines
    }

    fn polls(&self, query: &Query) -> Vec<Poll> {
        let Answer::Polls(polls) = self.ask(query) else { panic!("no polls") };
        polls
    }

    /// Returns the line in a slot, read directly from the archive.
    fn line(&self, slot: Slot) -> Option<Line> {
        let (_, entry) = self.archive.page(slot, 0).pop().filter(|(found, _)| *found == slot)?;
        Event::decode(&entry)?.into_line()
    }

    /// Returns the event in the last slot.
    fn last_event(&self) -> Option<Event> {
        Event::decode(&self.archive.page(Slot(self.next.0 - 1), 0).pop()?.1)
    }

    /// Restores the machine from its snapshot, and checks that the hash is unchanged.
    fn restart(&mut self) {
        let mut restored = All { version: self.all.version, ..All::default() };
        restored.try_restore(&self.all.snapshot()).expect("its own snapshot");
        assert_eq!(restored.state_hash(), self.all.state_hash());
        self.all = restored;
    }
}
