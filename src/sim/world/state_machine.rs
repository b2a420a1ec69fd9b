//! The state machine of the simulation, which combines three services: the real chat room, which
//! also counts its messages, the real lock service for lock holders, and the real poll service for
//! voters. The first byte of a command identifies the lock or poll service.
//!
//! Each reply and each read returns the number of messages so far and a hash of them in order. So
//! one answer determines the whole order before it, and a checker need not compare logs to find two
//! clients with contradictory answers.

use bytes::Bytes;

use crate::node::Output;
use crate::paxos::{ClientId, RequestNumber, Slot};
use crate::rsm::{Archive, Context, StateMachine};
use crate::services::chat::{Chat, Message};
use crate::services::lock::{Ask, Locks, ServiceMessage};
use crate::services::poll::{self, Polls};
use crate::sim::checks::history::Model;
use crate::sim::poll::archive;
use crate::wire::codec;

#[derive(Debug, Default)]
pub(crate) struct SimStateMachine {
    chat: Chat,
    seen: ChatSummary,
    locks: Locks,
    polls: Polls,
}

/// The first byte of commands for the lock service. No chat message begins with this byte.
const OF_LOCKS: u8 = 0xFF;

/// The first byte of commands and queries for the poll service.
const OF_POLLS: u8 = 0xFE;

/// The last byte of a command for the poll service. Simulated bit flips hit the last byte, so the
/// command becomes invalid and its reply shows the fault for ever. A flipped bit in a poll's
/// content could vanish once the poll is archived.
const SEAL: u8 = 0;

/// The first session id of lock holders, and the number of ids for each. Clients have smaller ids.
const HOLDERS: u128 = 1 << 32;

/// The first session id of voters. Each voter has as many ids as a lock holder.
const VOTERS: u128 = 1 << 60;

/// The content of a reply or a read: a summary of all chat messages.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub(crate) struct ChatSummary {
    /// The slot after the last message.
    pub(crate) slots: Slot,
    pub(crate) count: u64,
    /// A hash of all messages in their order.
    pub(crate) hash: u64,
}

/// Returns the chat command for a client's request.
pub(crate) fn message(client: ClientId, number: RequestNumber) -> Vec<u8> {
    let sender = client.0.to_string().into();
    let text = number.0.to_string().into();
    Message { sender, text }.encode().to_vec()
}

/// Returns the command that sends this request to the lock service.
pub(crate) fn of_locks(ask: &Ask) -> Bytes {
    Bytes::from([[OF_LOCKS].as_slice(), &ask.encode()].concat())
}

/// Returns the lock request in a command, if there is one.
pub(crate) fn as_of_locks(command: &[u8]) -> Option<Ask> {
    let (&first, ask) = command.split_first()?;
    if first == OF_LOCKS { Ask::decode(ask) } else { None }
}

/// Returns the id of a holder's session. `begun` counts the holder's earlier sessions.
pub(crate) fn tenant(holder: usize, begun: u64) -> ClientId {
    ClientId(HOLDERS * (holder as u128 + 1) + u128::from(begun))
}

/// Returns the index of the lock holder that owns this session, if any.
pub(crate) fn holder(session: ClientId) -> Option<usize> {
    ((session.0 / HOLDERS) as usize).checked_sub(1).filter(|_| session.0 < VOTERS)
}

/// Returns the command that sends this request to the poll service.
pub(crate) fn of_polls(ask: &poll::Ask) -> Bytes {
    Bytes::from([[OF_POLLS].as_slice(), &ask.encode(), &[SEAL]].concat())
}

/// Returns the query that sends this question to the poll service.
pub(crate) fn about_polls(question: &poll::Question) -> Bytes {
    Bytes::from([[OF_POLLS].as_slice(), &question.encode()].concat())
}

/// Returns the poll request in a command, if there is one.
pub(crate) fn as_of_polls(command: &[u8]) -> Option<poll::Ask> {
    let ask = command.strip_prefix(&[OF_POLLS])?.strip_suffix(&[SEAL])?;
    poll::Ask::decode(ask)
}

/// Returns the id of a voter's session. `begun` counts the voter's earlier sessions.
pub(crate) fn attendance(voter: usize, begun: u64) -> ClientId {
    ClientId(VOTERS + HOLDERS * voter as u128 + u128::from(begun))
}

/// Returns the index of the voter that owns this session, if any.
pub(crate) fn voter(session: ClientId) -> Option<usize> {
    session.0.checked_sub(VOTERS).map(|above| (above / HOLDERS) as usize)
}

/// Returns the session that this output concerns, or `None` for answers to queries.
pub(crate) fn whose(output: &Output) -> Option<ClientId> {
    match output {
        Output::Queued(client, _)
        | Output::Rejected(client, _, _)
        | Output::Ended(client)
        | Output::Alive { client, .. }
        | Output::Notice { client, .. }
        | Output::Reply { client, .. } => Some(*client),
        _ => None,
    }
}

impl ChatSummary {
    /// Returns the summary after one more message.
    pub(crate) fn then(self, at: Option<Slot>, command: &[u8]) -> ChatSummary {
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        ChatSummary {
            slots: at.map_or(self.slots, Slot::next),
            count: self.count + 1,
            hash: command.iter().fold(self.hash.rotate_left(1), mix),
        }
    }

    /// Decodes the summary from a reply.
    pub(crate) fn decode(bytes: &[u8]) -> Option<ChatSummary> {
        codec::decode(bytes).ok()
    }
}

impl StateMachine for SimStateMachine {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        match command.split_first() {
            Some((&OF_LOCKS, ask)) => return self.locks.apply(context, ask),
            Some((&OF_POLLS, ask)) => {
                let ask = ask.strip_suffix(&[SEAL]).unwrap_or_default();
                return archive::turn(context, |context| self.polls.apply(context, ask));
            }
            Some(_) | None => (),
        }
        self.chat.apply(context, command);
        self.seen = self.seen.then(Some(context.at), command);
        codec::encode(&self.seen)
    }

    fn end(&mut self, context: &mut Context<'_>) {
        self.locks.end(context);
        archive::turn(context, |context| self.polls.end(context));
    }

    fn deadline(&self) -> Option<u64> {
        self.polls.deadline()
    }

    fn wake(&mut self, context: &mut Context<'_>) {
        archive::turn(context, |context| self.polls.wake(context));
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        match query {
            [] => codec::encode(&self.seen),
            [OF_POLLS, question @ ..] => self.polls.query(question, &archive::of(archive)),
            question => self.locks.query(question, archive),
        }
    }

    /// Encodes the state. Polls are left out while there are none, so that runs without polls have
    /// the same snapshots as before.
    fn snapshot(&self) -> Vec<u8> {
        let (seen, locks) = (self.seen, self.locks.snapshot());
        match self.polls == Polls::default() {
            true => codec::encode(&(seen, locks)),
            false => codec::encode(&(seen, locks, self.polls.snapshot())),
        }
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("a snapshot of the simulated services");
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let without_polls = |(seen, locks)| (seen, locks, Polls::default().snapshot());
        let (seen, locks, polls): (ChatSummary, Vec<u8>, Vec<u8>) = codec::decode(snapshot)
            .or_else(|_| codec::decode(snapshot).map(without_polls))
            .map_err(|error| error.to_string())?;
        self.seen = seen;
        self.locks.try_restore(&locks)?;
        self.polls.try_restore(&polls)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ChatInput {
    /// Sends a chat message.
    Say(ClientId, RequestNumber),
    /// Reads the summary of all messages.
    Read,
}

/// The sequential model of the chat room, for the linearizability checkers.
impl Model for ChatSummary {
    type Input = ChatInput;
    type Output = ChatSummary;

    fn apply(&mut self, at: Option<Slot>, asked: &ChatInput) -> ChatSummary {
        if let ChatInput::Say(client, number) = asked {
            *self = self.then(at, &message(*client, *number));
        }
        *self
    }

    fn is_read(asked: &ChatInput) -> bool {
        matches!(asked, ChatInput::Read)
    }

    /// Ignores the slots, because the search does not know them.
    fn agrees(computed: &ChatSummary, told: &ChatSummary) -> bool {
        (computed.count, computed.hash) == (told.count, told.hash)
    }
}
