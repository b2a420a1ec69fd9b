//! Messages of the room: commands, replies, queries, answers and archive entries, and their limits.
//!
//! Commands and entries are stored, so variants never change, and new variants go at the end.
//! `apply` enforces the limits, so changing a limit would make replicas of two releases diverge.

use std::fmt;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::fold::fold_name;
use super::moderation::{Author, BrowserRow, Measure, NameRow, Removal, Settings};
use super::refusal::Refusal;
use crate::paxos::Slot;
use crate::services::chat::Message;
pub(crate) use crate::services::poll::PollId;
use crate::wire::codec;
use crate::wire::service_message::ServiceMessage;
use crate::wire::service_tag::{self, ROOM};

/// The maximum bytes of a claimed name or a poll asker's name, before and after folding.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The maximum number of claimed or blocked names. Moderators and tokens may exceed it by 10%.
pub(crate) const NAMES_MAX: usize = 10_000;

/// The maximum number of hidden lines. The limit for moderators is twice as high.
pub(crate) const HIDDEN_MAX: usize = 50_000;

/// The maximum number of lines that the owner of one claim may hide.
pub(crate) const HIDDEN_PER_CLAIM_MAX: u32 = 1000;

/// The maximum number of idempotency keys that a cluster remembers: 333 a second, sustained.
pub(crate) const KEYS_MAX: usize = 200_000;

/// The maximum number of idempotency keys of one name: 83 a second, sustained.
pub(crate) const KEYS_PER_NAME_MAX: usize = 50_000;

/// The log time for which an idempotency key is remembered, in milliseconds: ten minutes.
pub(crate) const KEY_TTL_MS: u64 = 10 * 60 * 1000;

/// The maximum number of open polls. Moderators may exceed it by 25%.
pub(crate) const OPEN_POLLS_MAX: usize = 64;

/// The maximum number of open polls of one name. Moderators are exempt.
pub(crate) const OPEN_POLLS_PER_NAME_MAX: usize = 16;

/// The maximum number of votes in all open polls together.
pub(crate) const VOTES_MAX: usize = 50_000;

/// The maximum number of choices of a poll. The minimum is two.
pub(crate) const CHOICES_MAX: usize = 8;

pub(crate) const CHOICE_BYTES_MAX: usize = 128;

pub(crate) use crate::services::poll::messages::{FOR_MS_MAX, QUESTION_BYTES_MAX};

/// The maximum number of lines, slots or names in one answer.
pub(crate) const PAGE_ITEMS_MAX: usize = 1000;

/// The maximum number of polls in one answer to [`Query::Polls`].
pub(crate) const PAGE_POLLS_MAX: usize = 20;

/// The SHA-256 hash of a browser's secret. The gateway computes it; no node sees the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SecretHash(pub(crate) [u8; 32]);

/// The id of a claim: the slot in which it was made. It is public, and gives no rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClaimId(pub(crate) Slot);

/// A name as it was typed, with the form in which it is compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Name {
    /// The name as readers see it.
    pub(crate) shown: Bytes,
    /// The result of [`fold_name`], recomputed at admission so that `apply` needs no Unicode data.
    /// Under version 2, admission replaces it by that of a claimed name which looks the same.
    pub(crate) folded: Bytes,
}

/// The credential with which an actor uses a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Proof {
    /// No credential, as from `chat --name`. Works only for unclaimed names.
    None,
    /// The secret of a browser. Works only after a [`Command::Claim`] with the same secret.
    Secret(SecretHash),
    /// A trusted proxy has authenticated the name. First use claims it, even from a browser.
    Login,
    /// The name is that of an API token. The first use claims it, if it is free.
    Token,
}

/// The person or program on whose behalf a command is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Actor {
    pub(crate) name: Name,
    pub(crate) proof: Proof,
    /// Whether the gateway has verified the moderator secret. A moderator may hide, free, block and
    /// close under any name, even an empty name. Writing and voting follow the usual rules.
    pub(crate) is_moderator: bool,
}

/// An idempotency key: 16 bytes of a hash of the caller's key. Each name has its own keys.
///
/// For [`KEY_TTL_MS`], a command with the same key and content has no effect, and gets the original
/// reply with `is_repeat` set. A refused command does not consume its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct IdempotencyKey(pub(crate) u128);

/// The content of a new poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewPoll {
    pub(crate) question: String,
    /// Two to [`CHOICES_MAX`] different choices, or none for yes (choice 0) and no (choice 1).
    pub(crate) choices: Vec<String>,
    /// The duration in milliseconds; `None` means until somebody closes the poll.
    pub(crate) for_ms: Option<u64>,
}

/// A command to the room. Any command may get [`Reply::Refused`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds a line, whose text may be any bytes and may contain line breaks: [`Reply::Said`].
    Say { by: Actor, key: Option<IdempotencyKey>, text: Bytes },
    /// Claims a name, or confirms a claim: [`Reply::Member`]. A secret may own several names.
    Claim { by: Actor },
    /// Like `Claim`, but never creates a claim for a secret: [`Reply::Member`]. A reconnecting page
    /// sends this command, so that it does not reclaim a name that a moderator has freed. A query
    /// would not do: the reply reveals votes, and nodes check rights only for commands.
    Identify { by: Actor },
    /// Frees a name, and lifts its block: [`Reply::Done`]. For its owner, or a moderator.
    Free { by: Actor, name: Name },
    /// Blocks a name, so that nobody can use or claim it: [`Reply::Done`]. For a moderator.
    Block { by: Actor, name: Name },
    /// Hides a line: [`Reply::Done`]. For its author, or a moderator. The sender supplies the
    /// line's [`Line::claim`], since `apply` cannot read the archive. The room cannot verify that
    /// value, so only admins may send this command.
    Hide { by: Actor, line: Slot, claim: Option<ClaimId> },
    /// Opens a poll: [`Reply::Opened`].
    Open { by: Actor, key: Option<IdempotencyKey>, poll: NewPoll },
    /// Votes: [`Reply::Voted`]. Choices count from 0. Only the owner of a claim can repeat a vote
    /// and learn the first choice; anybody else gets [`Refusal::NameHasVoted`].
    Vote { by: Actor, poll: PollId, choice: u8 },
    /// Closes a poll if it is open: [`Reply::Done`]. For its asker, or a moderator.
    Close { by: Actor, poll: PollId },
    /// Takes a measure: [`Reply::Done`]. For a moderator, under version 2.
    Moderate { by: Actor, measure: Measure },
}

/// The reply to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The command breaks a rule, and has no effect.
    Refused(Refusal),
    /// The line has this slot.
    Said { slot: Slot, is_repeat: bool },
    /// The actor owns the name.
    Member(Member),
    /// The command has taken effect, now or earlier.
    Done,
    /// The poll has this id.
    Opened { poll: PollId, is_repeat: bool },
    /// The name's recorded choice. Only the first vote counts, so it may differ from this vote.
    Voted { choice: u8 },
    /// The command needs a version that was not active, and has no effect. The text has the remedy.
    Inactive(String),
}

/// A claimed name with its claim and votes, as returned to its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// The name as it was typed in the claim.
    pub(crate) name: Bytes,
    /// The id of the claim. The owner may hide lines and close polls that carry this id.
    pub(crate) claim: ClaimId,
    /// The owner's choices in the open polls.
    pub(crate) votes: Vec<(PollId, u8)>,
}

/// A line of the room. Its number is its slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// The log time in milliseconds since 1970; `None` for a line from a backup of `chat`.
    pub(crate) time_ms: Option<u64>,
    /// The claim under which the line was written; `None` if the name was not claimed. The value
    /// also marks a moderator's line, so compare [`Line::author`] instead.
    pub(crate) claim: Option<ClaimId>,
    pub(crate) sender: Bytes,
    /// The text; `None` if the line is hidden. The archive itself always has the text.
    pub(crate) text: Option<Bytes>,
}

/// A poll of the room, as everybody may see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Poll {
    pub(crate) id: PollId,
    /// The slot in which the poll was opened.
    pub(crate) slot: Slot,
    pub(crate) asker: Bytes,
    /// The asker's claim; `None` if the name was not claimed.
    pub(crate) claim: Option<ClaimId>,
    pub(crate) question: String,
    /// The choices; empty for yes (choice 0) and no (choice 1).
    pub(crate) choices: Vec<String>,
    /// The log time of the opening.
    pub(crate) opened_ms: u64,
    /// The log time from which votes are refused; `None` if the poll has no deadline.
    pub(crate) closes_ms: Option<u64>,
    /// The number of votes.
    pub(crate) voted: u64,
    /// The result; `None` while the poll is open.
    pub(crate) outcome: Option<Outcome>,
}

/// The result of a poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// The log time of the close.
    pub(crate) closed_ms: u64,
    pub(crate) closed_by: ClosedBy,
    /// The number of votes for each choice. The sum is [`Poll::voted`].
    pub(crate) counts: Vec<u64>,
}

/// The cause of a poll's close.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClosedBy {
    Deadline,
    Asker,
    Moderator,
}

/// An archive entry of the room. A subscriber can keep its view current from these events alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// A line was added.
    Line(Line),
    /// An earlier line is hidden from now on.
    Hidden { line: Slot, by_moderator: bool },
    /// A name was freed or blocked. `claim` is the claim that has ended, if there was one.
    Revoked { name: Bytes, claim: Option<ClaimId>, is_blocked: bool },
    /// A poll was opened.
    Opened(Poll),
    /// A poll has this number of votes now.
    Voted { poll: PollId, voted: u64 },
    /// These polls were closed. Each has its outcome.
    Closed(Vec<Poll>),
    /// A moderator has acted on people, or has hidden a poll. An open poll ends without `Closed`.
    Removed(Removal),
    /// The answer to [`Query::Settings`] has changed. The archive never holds a pinned notice.
    SettingsChanged,
}

/// A query to the room. Each one reads a bounded part of the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Asks for the last `limit` lines below a slot, or for the newest: [`Answer::Lines`].
    Before { before: Option<Slot>, limit: u32 },
    /// Asks for the first `limit` lines from a slot on: [`Answer::Lines`].
    From { from: Slot, limit: u32 },
    /// Like `Before`, for the lines whose text or sender contains the term, whatever the case and
    /// the Unicode composition. Hidden lines never match.
    Search { term: String, before: Option<Slot>, limit: u32 },
    /// Asks for one poll: [`Answer::Polls`], with that poll or none.
    Poll(PollId),
    /// Asks for all open polls, oldest first: [`Answer::Polls`].
    OpenPolls,
    /// Asks for up to [`PAGE_POLLS_MAX`] polls, open or closed, with ids below this one, newest
    /// first: [`Answer::Polls`]. Hidden polls are left out.
    Polls { before: Option<PollId> },
    /// Asks for up to [`PAGE_ITEMS_MAX`] claimed or blocked names whose folded form comes after
    /// this one: [`Answer::Names`]. An empty `after` begins the list.
    Names { after: Bytes },
    /// Asks for up to [`PAGE_ITEMS_MAX`] hidden slots from this one on: [`Answer::Hidden`].
    Hidden { from: Slot },
    /// Like `From`, but also asks for the events that hide lines: [`Answer::Events`].
    Events { from: Slot, limit: u32 },
    /// Like `Names`, with the use of each name: [`Answer::NameRows`].
    NameRows { after: Bytes },
    /// Asks for up to [`PAGE_ITEMS_MAX`] authors after this one who were hidden after the slot
    /// `from`: [`Answer::HiddenAuthors`].
    HiddenAuthors { from: Slot, after: Option<Author> },
    /// Asks for the moderator's switches and notice: [`Answer::Settings`].
    Settings,
    /// Like `NameRows`, and also asks which names share a browser: [`Answer::BrowserRows`].
    BrowserRows { after: Bytes },
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The bytes are not a query.
    Unreadable,
    Lines(Lines),
    Polls(Vec<Poll>),
    Names(Vec<(Name, Holder)>),
    Hidden(Vec<Slot>),
    /// The events below `next`, ascending. `next` and `end` are as in [`Lines`].
    Events {
        events: Vec<(Slot, Event)>,
        next: Slot,
        end: Slot,
    },
    NameRows(Vec<NameRow>),
    /// Each author comes with the slot below which the author's lines are hidden.
    HiddenAuthors(Vec<(Author, Slot)>),
    Settings(Settings),
    BrowserRows(Vec<BrowserRow>),
}

/// A page of history: all matching lines in the slots `first..next`.
///
/// The work of a query is bounded, so a page may be short or empty although more lines exist.
/// Continue backwards with `before: first` unless `first` is 0, and forwards with `from: next`
/// while `next < end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lines {
    /// The lines with their slots, ascending.
    pub(crate) lines: Vec<(Slot, Line)>,
    pub(crate) first: Slot,
    pub(crate) next: Slot,
    /// The slot after the last archive entry. A subscription from this slot sees all later events.
    pub(crate) end: Slot,
}

/// The kind of owner of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Holder {
    Browser,
    Login,
    Token,
    /// A moderator has blocked the name.
    Blocked,
}

impl ServiceMessage for Answer {}

fn encode(message: &impl Serialize) -> Bytes {
    Bytes::from(codec::encode(&(ROOM, message)))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::decode(bytes.strip_prefix(&[ROOM])?).ok()
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(..)")
    }
}

impl Name {
    pub(crate) fn new(shown: impl AsRef<[u8]>) -> Name {
        let shown = shown.as_ref();
        Name { shown: Bytes::copy_from_slice(shown), folded: fold_name(shown) }
    }

    /// Checks that the name is neither empty nor too long to be claimed.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if self.shown.len().max(self.folded.len()) > NAME_BYTES_MAX {
            return Err(Refusal::LongName);
        }
        if self.folded.is_empty() { Err(Refusal::EmptyName) } else { Ok(()) }
    }
}

impl Actor {
    /// Creates an actor who is not a moderator.
    pub(crate) fn new(name: impl AsRef<[u8]>, proof: Proof) -> Actor {
        Actor { name: Name::new(name), proof, is_moderator: false }
    }
}

impl Command {
    /// Encodes the command, with the tag of the room.
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Command> {
        decode(bytes)
    }
}

impl Reply {
    /// Encodes the reply. The reply to a new line is empty, as in the chat service.
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Reply::Said { is_repeat: false, .. } => Vec::new(),
            other => codec::encode(other),
        }
    }

    /// Decodes the reply to the command in this slot.
    pub(crate) fn decode(slot: Slot, bytes: &[u8]) -> Option<Reply> {
        match bytes {
            [] => Some(Reply::Said { slot, is_repeat: false }),
            _ => codec::decode(bytes).ok(),
        }
    }
}

impl Query {
    /// Encodes the query, with the tag of the room.
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Query> {
        decode(bytes)
    }
}

impl Line {
    /// Returns the line as a message of the chat service, or `None` if it is hidden.
    pub(crate) fn message(&self) -> Option<Message> {
        Some(Message { sender: self.sender.clone(), text: self.text.clone()? })
    }
}

impl Poll {
    /// Returns the text of each choice, also for a yes-or-no poll.
    pub(crate) fn labels(&self) -> Vec<&str> {
        match self.choices.is_empty() {
            true => vec!["yes", "no"],
            false => self.choices.iter().map(String::as_str).collect(),
        }
    }
}

impl Event {
    /// Encodes the event as an archive entry. A visible line gets the chat tag, so that clients of
    /// the chat service can read it. All other events get the room tag.
    pub(crate) fn encode(&self) -> Bytes {
        let Event::Line(Line { time_ms, claim, sender, text: Some(text) }) = self else {
            return encode(self);
        };
        let claim = claim.map_or(0, |ClaimId(slot)| slot.0 + 1);
        let message = Message { sender: sender.clone(), text: text.clone() };
        service_tag::line(time_ms.unwrap_or(0), claim, &message)
    }

    /// Decodes an archive entry. Returns `None` for entries of locks and of the poll service.
    pub(crate) fn decode(entry: &[u8]) -> Option<Event> {
        let Some((time_ms, claim, message)) = service_tag::split_line(entry) else {
            return decode(entry);
        };
        let Message { sender, text } = Message::decode(message)?;
        let claim = claim.checked_sub(1).map(|slot| ClaimId(Slot(slot)));
        let time_ms = (time_ms > 0).then_some(time_ms);
        Some(Event::Line(Line { time_ms, claim, sender, text: Some(text) }))
    }

    pub(crate) fn into_line(self) -> Option<Line> {
        if let Event::Line(line) = self { Some(line) } else { None }
    }

    /// Formats the event for the executed log (`--log-file`). Only chat lines contain a colon, so
    /// no other event can be mistaken for a chat line.
    pub(super) fn logged(&self, slot: Slot) -> Option<String> {
        let result = |poll: &Poll| {
            let counts = poll.outcome.as_ref().map_or(&[][..], |outcome| &outcome.counts);
            format!("room poll {} closed with {counts:?}", poll.id)
        };
        let what = match self {
            Event::Line(line) => return Some(line.message()?.logged(slot)),
            Event::Hidden { line, .. } => format!("line {line} hidden"),
            Event::Opened(poll) => format!("room poll {} opened", poll.id),
            Event::Closed(polls) => polls.iter().map(result).collect::<Vec<_>>().join("; "),
            Event::Removed(Removal { authors, polls, .. }) if authors.len() + polls.len() > 0 => {
                format!("{} authors and {} room polls hidden", authors.len(), polls.len())
            }
            Event::Removed(_) | Event::SettingsChanged => return None,
            Event::Revoked { .. } | Event::Voted { .. } => return None,
        };
        Some(format!("{slot} {what}"))
    }
}
