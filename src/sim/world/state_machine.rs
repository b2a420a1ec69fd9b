//! The state machine of the simulation: the real service `all`. Its room serves the clients, its
//! locks serve the lock holders, and its polls serve the voters.
//!
//! Each answer of the room, to a write or a read, holds the number of commands so far and a hash of
//! their sequence. One answer thus determines the order of all earlier commands, and the checkers
//! find contradictory answers without comparing logs.

use std::fmt;

use bytes::Bytes;

use crate::node::Output;
use crate::paxos::{ClientId, RequestNumber, Slot};
use crate::rsm::frozen::{FrozenState, IoResult, Write};
use crate::rsm::{Archive, Context, StateMachine, forward_state_machine};
use crate::services::all::messages::{IdempotencyKey, NewPoll, PollId};
use crate::services::all::{Actor, All, Command, Proof, SecretHash};
use crate::services::chat::Message;
use crate::services::lock::{self, Ask, ServiceMessage};
use crate::services::poll;
use crate::sim::checks::history::Model;
use crate::sim::faults::scenario::Scenario;
use crate::wire::codec;
use crate::wire::service_tag::{CHAT, DEADLINE, LOCK, POLL, tagged};

#[derive(Debug)]
pub(crate) struct SimStateMachine {
    /// The service in its newest version. The versions of a rolling upgrade are this wrapper's.
    all: All,
    seen: ChatSummary,
    freezing: Freezing,
    /// Whether the program knows only version 1.
    is_old: bool,
    /// The state that version 2 adds: the number of its commands.
    new_commands: Option<u64>,
}

/// The version of the new program in a rolling upgrade.
pub(crate) const NEWEST_VERSION: u32 = 2;

/// The reply to a command that comes before its version.
pub(crate) const REFUSAL: &[u8] = b"too early";

/// Whether version 2 gives a command a new meaning, as it does to a quarter of the room's.
pub(crate) fn needs_new_version(command: &[u8]) -> bool {
    let parity = command.iter().fold(0, |parity, byte| parity ^ byte);
    !matches!(command.first(), Some(&LOCK | &POLL | &DEADLINE | &JOB)) && parity % 4 == 0
}

/// How the state machines of a run offer their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Freezing {
    #[default]
    Never,
    /// With frozen views, and with a hash of their own.
    WithHash,
    /// With frozen views that claim this size, and without a hash of their own.
    WithoutHash(u64),
    /// Like `WithHash`, for a state that grows faster than its log.
    Growing,
}

/// The bytes that a growing state gains for each slot: more than a command has.
const GROWTH_BYTES_PER_SLOT: usize = 256;

impl Freezing {
    /// Lets the state grow in some of the scenarios whose nodes skip due snapshots.
    pub(crate) fn with_hash_in(scenario: &Scenario) -> Freezing {
        let skips = scenario.has_features() && scenario.log_bytes < u64::MAX;
        // With small chunks or a long log, the transfers of such a state would take too long.
        let is_quick = scenario.chunk_bytes >= 512 && !scenario.is_long();
        if skips && is_quick { Freezing::Growing } else { Freezing::WithHash }
    }
}

/// A frozen view: a copy of the snapshot, and the size that the view claims.
struct View(Vec<u8>, u64);

/// The last byte of a job or a poll command. Simulated bit flips hit the last byte, so the
/// command becomes invalid and its reply shows the fault for ever. A flipped bit in a poll's
/// content could vanish once the poll is archived.
const SEAL: u8 = 0;

/// The tag of a user's [`Job`]. No service has it.
const JOB: u8 = b'j';

/// The first session id of users and visitors. Chat clients have smaller ids.
const USERS: u128 = 1 << 16;

/// The number of users that session ids tell apart. The last place is that of all visitors.
const USER_PLACES: u128 = 16;

/// A command that changes no state, and has a reply of the given size.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Job {
    /// A number that no other job of the run has. `None` in the no-op of a withdrawn request.
    pub(crate) id: Option<u64>,
    pub(crate) reply_bytes: u8,
}

impl Job {
    pub(crate) const NO_OP: Job = Job { id: None, reply_bytes: 0 };

    pub(crate) fn encode(self) -> Bytes {
        Bytes::from([[JOB].as_slice(), &codec::encode(&self), &[SEAL]].concat())
    }

    pub(crate) fn decode(command: &[u8]) -> Option<Job> {
        codec::decode(command.strip_prefix(&[JOB])?.strip_suffix(&[SEAL])?).ok()
    }
}

/// The first session id of lock holders, and the number of ids for each.
const HOLDERS: u128 = 1 << 32;

/// The first session id of voters. Each voter has as many ids as a lock holder.
const VOTERS: u128 = 1 << 60;

/// The content of a reply or a read: a summary of all chat messages.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub(crate) struct ChatSummary {
    /// The slot after the last message.
    pub(crate) slots: Slot,
    pub(crate) count: u64,
    /// A hash of all messages in their order.
    pub(crate) hash: u64,
}

impl fmt::Debug for ChatSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} messages in {} slots (hash {:016x})", self.count, self.slots, self.hash)
    }
}

/// The spellings of the name that all clients compete for.
const GUEST: [&str; 3] = ["Guest", "GUEST", "guest"];

/// The only client that opens polls with a deadline. Deadlines add wake-ups to the log. Runs with
/// fewer clients lack this client, so their log holds only requests.
const TIMED_POLLS_CLIENT: u128 = 3;

/// Returns the command to the room for a client's request. Most are lines. The others claim and
/// free one name, repeat the keys of all clients, hide lines, and hold polls.
fn command(ClientId(client): ClientId, RequestNumber(number): RequestNumber) -> Command {
    let own = || Actor { is_moderator: true, ..Actor::new(client.to_string(), Proof::Token) };
    let guest = |proof| Actor::new(GUEST[client as usize % GUEST.len()], proof);
    let secret = Proof::Secret(SecretHash([client as u8; 32]));
    let say = |by, key, text: u64| Command::Say { by, key, text: text.to_string().into() };
    let open = |for_ms| {
        let poll = NewPoll { question: "?".to_owned(), choices: Vec::new(), for_ms };
        Command::Open { by: own(), key: None, poll }
    };
    let (round, choice) = (number / 24, client as u8 % 2);
    let keyed =
        |text| say(Actor::new("bot", Proof::Token), Some(IdempotencyKey(round.into())), text);
    match (round, number % 24) {
        (0, 3) if client < 2 => open(None),
        (_, 3) if client == TIMED_POLLS_CLIENT => open(Some(160 >> (round % 5))),
        (_, 5) => Command::Vote { by: own(), poll: PollId(1 + round + client as u64 % 3), choice },
        (_, 7) => Command::Hide { by: own(), line: Slot(round * 24 + client as u64), claim: None },
        (0, 20) => Command::Close { by: own(), poll: PollId(1) },
        (_, 2 | 9) => keyed(round),
        (_, 17) => keyed(number),
        (_, 6) => Command::Claim { by: guest(secret) },
        (_, 8 | 15) => say(guest(secret), None, number),
        (_, 10 | 16) => say(guest(Proof::None), None, number),
        (_, 14) => Command::Free { by: guest(secret), name: guest(secret).name },
        _ => say(own(), None, number),
    }
}

/// Returns the bytes that a client sends for a request. Some need a rewrite by `admit`: messages in
/// the chat service's format, and claims of a name that is not case-folded.
pub(crate) fn message(client: ClientId, number: RequestNumber) -> Vec<u8> {
    let sent = match command(client, number) {
        Command::Say { by, text, .. } if by.proof == Proof::None => {
            tagged(CHAT, &Message { sender: by.name.shown, text }.encode())
        }
        Command::Claim { mut by } => {
            by.name.folded = by.name.shown.clone();
            Command::Claim { by }.encode()
        }
        command => command.encode(),
    };
    sent.into()
}

/// Returns the command that a node must propose for a client's [`message`].
pub(crate) fn admitted(client: ClientId, number: RequestNumber) -> Bytes {
    command(client, number).encode()
}

/// Returns the command that sends this request to the lock service.
pub(crate) fn lock_command(ask: &Ask) -> Bytes {
    tagged(LOCK, &ask.encode())
}

/// Returns the query that sends this question to the lock service.
pub(crate) fn lock_query(question: &lock::Question) -> Bytes {
    tagged(LOCK, &question.encode())
}

/// Returns the lock request in a command, if there is one.
pub(crate) fn lock_request(command: &[u8]) -> Option<Ask> {
    Ask::decode(command.strip_prefix(&[LOCK])?)
}

/// Returns the id of a holder's session. `begun` counts the holder's earlier sessions.
pub(crate) fn holder_session(holder: usize, begun: u64) -> ClientId {
    ClientId(HOLDERS * (holder as u128 + 1) + u128::from(begun))
}

/// Returns the index of the lock holder that owns this session, if any.
pub(crate) fn holder(session: ClientId) -> Option<usize> {
    ((session.0 / HOLDERS) as usize).checked_sub(1).filter(|_| session.0 < VOTERS)
}

/// Returns the command that sends this request to the poll service.
pub(crate) fn poll_command(ask: &poll::Ask) -> Bytes {
    Bytes::from([[POLL].as_slice(), &ask.encode(), &[SEAL]].concat())
}

/// Returns the query that sends this question to the poll service.
pub(crate) fn poll_query(question: &poll::Question) -> Bytes {
    tagged(POLL, &question.encode())
}

/// Returns the poll request in a command, if there is one.
pub(crate) fn poll_request(command: &[u8]) -> Option<poll::Ask> {
    let ask = command.strip_prefix(&[POLL])?.strip_suffix(&[SEAL])?;
    poll::Ask::decode(ask)
}

/// Returns the id of a voter's session. `begun` counts the voter's earlier sessions.
pub(crate) fn voter_session(voter: usize, begun: u64) -> ClientId {
    ClientId(VOTERS + HOLDERS * voter as u128 + u128::from(begun))
}

/// Returns the index of the voter that owns this session, if any.
pub(crate) fn voter(session: ClientId) -> Option<usize> {
    session.0.checked_sub(VOTERS).map(|above| (above / HOLDERS) as usize)
}

/// Returns the id of a session of this user, or of a visitor. `serial` is unique in the run.
pub(crate) fn user_session(user: Option<usize>, serial: u64) -> ClientId {
    let place = user.map_or(USER_PLACES - 1, |user| user as u128);
    ClientId(USERS + u128::from(serial) * USER_PLACES + place)
}

/// Returns the index of the user that owns this session, if any.
pub(crate) fn user(session: ClientId) -> Option<usize> {
    let place = session.0 % USER_PLACES;
    ((USERS..HOLDERS).contains(&session.0) && place < USER_PLACES - 1).then_some(place as usize)
}

/// Whether a session owns something from its first request on, so that it is never evicted. Every
/// chat client does, because the check of linearizability needs all of its results.
pub(crate) fn is_owner(session: ClientId) -> bool {
    session.0 < USERS || (session.0 < HOLDERS && session.0.is_multiple_of(13))
}

/// Returns the session that this output concerns, or `None` for answers to queries.
pub(crate) fn session_of(output: &Output) -> Option<ClientId> {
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

    /// The size of the padding in the snapshot of a [growing](Freezing::Growing) state.
    fn padding_bytes(self) -> usize {
        self.slots.0 as usize * GROWTH_BYTES_PER_SLOT
    }

    /// Decodes the summary from a reply.
    pub(crate) fn decode(bytes: &[u8]) -> Option<ChatSummary> {
        codec::decode(bytes).ok()
    }
}

impl Default for SimStateMachine {
    fn default() -> SimStateMachine {
        let mut all = All::default();
        (2..=all.newest_version()).for_each(|version| all.activate(version));
        let (seen, freezing) = Default::default();
        SimStateMachine { all, seen, freezing, is_old: false, new_commands: None }
    }
}

impl SimStateMachine {
    /// Returns this machine as that of a program with this newest version.
    pub(crate) fn knowing(self, newest: u32) -> SimStateMachine {
        SimStateMachine { is_old: newest < NEWEST_VERSION, ..self }
    }

    pub(crate) fn new(freezing: Freezing) -> SimStateMachine {
        SimStateMachine { freezing, ..SimStateMachine::default() }
    }
}

impl FrozenState for View {
    fn size(&self) -> u64 {
        self.1
    }

    fn write_to(&self, out: &mut dyn Write) -> IoResult<()> {
        self.0.chunks(100).try_for_each(|piece| out.write_all(piece))
    }
}

impl StateMachine for SimStateMachine {
    forward_state_machine!(to all, except [
        // Defined below.
        apply, query, snapshot, newest_version, required_version, activate, refusal, elapses_from,
        is_owner,
        // Left at the trait's defaults: the simulated service has no name, rights or limits.
        service, guard, adds_history, tables, shortage,
    ]);

    fn newest_version(&self) -> u32 {
        if self.is_old { 1 } else { NEWEST_VERSION }
    }

    fn required_version(&self, command: &[u8]) -> u32 {
        if needs_new_version(command) { self.newest_version() } else { 1 }
    }

    fn activate(&mut self, _version: u32) {
        self.new_commands = Some(0);
    }

    fn refusal(&self, _command: &[u8], _why: &str) -> Vec<u8> {
        REFUSAL.to_vec()
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        match command.first() {
            Some(&LOCK | &DEADLINE) => self.all.apply(context, command),
            Some(&JOB) => {
                Job::decode(command).map_or(vec![1], |job| vec![0; job.reply_bytes.into()])
            }
            Some(&POLL) => {
                self.all.apply(context, command.strip_suffix(&[SEAL]).unwrap_or(&[POLL]))
            }
            Some(_) | None => {
                self.all.apply(context, command);
                if let Some(count) = &mut self.new_commands {
                    *count += u64::from(needs_new_version(command));
                }
                self.seen = self.seen.then(Some(context.at), command);
                codec::encode(&self.seen)
            }
        }
    }

    fn is_owner(&self, session: ClientId) -> bool {
        is_owner(session)
    }

    fn elapses_from(&self) -> Option<u32> {
        Some(NEWEST_VERSION)
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        if query.is_empty() { codec::encode(&self.seen) } else { self.all.query(query, archive) }
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut snapshot = codec::encode(&(self.seen, Bytes::from(self.all.snapshot())));
        if self.freezing == Freezing::Growing {
            snapshot.extend_from_slice(&vec![0; self.seen.padding_bytes()]);
        }
        snapshot.extend(self.new_commands.into_iter().flat_map(u64::to_le_bytes));
        snapshot
    }

    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        let bytes = (self.freezing != Freezing::Never).then(|| self.snapshot())?;
        let size = match self.freezing {
            Freezing::WithoutHash(size) => size,
            Freezing::Never | Freezing::WithHash | Freezing::Growing => bytes.len() as u64,
        };
        Some(Box::new(View(bytes, size)))
    }

    fn state_hash(&self) -> Option<u64> {
        if matches!(self.freezing, Freezing::WithoutHash(_)) {
            return None;
        }
        Some(self.all.state_hash()? ^ self.seen.hash ^ self.new_commands.unwrap_or(0))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("a snapshot of the simulated services");
    }

    fn try_restore(&mut self, mut snapshot: &[u8]) -> Result<(), String> {
        if let Some(count) = &mut self.new_commands {
            let (rest, last) = snapshot.split_last_chunk().ok_or("the snapshot is truncated")?;
            (snapshot, *count) = (rest, u64::from_le_bytes(*last));
        }
        let state: (ChatSummary, Bytes) =
            codec::decode_prefix(snapshot).map_err(|error| error.to_string())?;
        // The checks read the snapshots of all runs with the default machine.
        if ![0, state.0.padding_bytes()].contains(&(snapshot.len() - codec::length(&state))) {
            return Err("the snapshot has trailing bytes".to_owned());
        }
        let (seen, all) = state;
        self.seen = seen;
        self.all.try_restore(&all)
    }
}

#[derive(Clone, Copy)]
pub(crate) enum ChatInput {
    /// Sends a command to the room.
    Say(ClientId, RequestNumber),
    /// Reads the summary of all messages.
    Read,
}

impl fmt::Debug for ChatInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChatInput::Say(client, number) => write!(f, "write {client}#{number}"),
            ChatInput::Read => write!(f, "a read"),
        }
    }
}

/// The sequential model of the chat room, for the linearizability checkers.
impl Model for ChatSummary {
    type Input = ChatInput;
    type Output = ChatSummary;

    fn apply(&mut self, at: Option<Slot>, asked: &ChatInput) -> ChatSummary {
        if let ChatInput::Say(client, number) = asked {
            *self = self.then(at, &admitted(*client, *number));
        }
        *self
    }

    fn is_read(asked: &ChatInput) -> bool {
        matches!(asked, ChatInput::Read)
    }

    /// Ignores the slots, because the search does not know them.
    fn agrees(computed: &ChatSummary, received: &ChatSummary) -> bool {
        (computed.count, computed.hash) == (received.count, received.hash)
    }
}
