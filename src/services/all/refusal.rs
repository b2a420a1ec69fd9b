//! The reasons for which the room refuses a command, each with its message for people.

use serde::{Deserialize, Serialize};

use super::messages::{
    CHOICE_BYTES_MAX, CHOICES_MAX, HIDDEN_PER_CLAIM_MAX, KEY_TTL_MS, KEYS_MAX, KEYS_PER_NAME_MAX,
    NAME_BYTES_MAX, NAMES_MAX, OPEN_POLLS_MAX, OPEN_POLLS_PER_NAME_MAX, QUESTION_BYTES_MAX, Reply,
    VOTES_MAX,
};
use super::moderation::{HIDDEN_AUTHORS_MAX, NAMES_PER_BROWSER_MAX, NOTICE_BYTES_MAX};
use crate::paxos::Slot;

const KEY_TTL_MINUTES: u64 = KEY_TTL_MS / 60_000;

/// The rule that a refused command breaks. Replies are stored, so new variants go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the node cannot decode this command; run the same release on clients and nodes")]
    Unreadable,
    #[error("the name has no visible characters; choose a different name")]
    EmptyName,
    #[error("the name is longer than {NAME_BYTES_MAX} bytes; choose a shorter name")]
    LongName,
    #[error("the name is already taken or too similar to an existing one; choose a different name")]
    NameTaken,
    #[error("the name belongs to an API token; choose a different name")]
    NameOfToken,
    #[error("a moderator has blocked this name or browser; only a moderator can lift the block")]
    NameBlocked,
    #[error(
        "the name is not registered, or a moderator has removed its registration; try joining the \
         chat room again"
    )]
    NotClaimed,
    #[error(
        "the chat room has reached its limit of {NAMES_MAX} names; only a moderator can free \
         unused names"
    )]
    TooManyNames,
    #[error("only a moderator may do this")]
    NotModerator,
    #[error("there is no message with this number")]
    NoSuchLine,
    #[error("only the author or a moderator may hide a message")]
    NotAuthor,
    #[error(
        "you have reached the limit of {HIDDEN_PER_CLAIM_MAX} hidden messages per name; only a \
         moderator can hide more"
    )]
    HiddenQuota,
    #[error(
        "the chat room has reached its limit on the number of messages that authors can hide; only \
         a moderator can hide more"
    )]
    TooManyHidden,
    #[error(
        "too many messages have been hidden individually; hide all of an author's messages at \
         once, or remove old messages with `indelible retention`"
    )]
    HiddenReserveUsed,
    #[error(
        "this idempotency key was already used with different content; use a new key for each \
         request"
    )]
    KeyReused,
    #[error(
        "this user has reached the limit of {KEYS_PER_NAME_MAX} idempotency keys in \
         {KEY_TTL_MINUTES} minutes; retry later, or omit the key"
    )]
    KeyQuota,
    #[error(
        "the cluster has reached its limit of {KEYS_MAX} idempotency keys in {KEY_TTL_MINUTES} \
         minutes; retry later, or omit the key"
    )]
    TooManyKeys,
    #[error("the question is empty")]
    EmptyQuestion,
    #[error("the question is longer than {QUESTION_BYTES_MAX} bytes; shorten it")]
    LongQuestion,
    #[error("a poll must have 2 to {CHOICES_MAX} choices; omit the choices for a yes/no poll")]
    ChoiceCount,
    #[error("each choice must be unique and 1 to {CHOICE_BYTES_MAX} bytes long")]
    BadChoice,
    #[error(
        "the poll duration must be between 1 millisecond and 30 days; omit it for no time limit"
    )]
    BadDuration,
    #[error(
        "this user has reached the limit of {OPEN_POLLS_PER_NAME_MAX} open polls; close one first"
    )]
    PollQuota,
    #[error(
        "the chat room has reached its limit of {OPEN_POLLS_MAX} open polls; a poll must close \
         first"
    )]
    TooManyPolls,
    #[error("there is no poll with this number")]
    NoSuchPoll,
    #[error("the poll is closed")]
    PollClosed,
    #[error("the poll has no such choice")]
    NoSuchChoice,
    #[error("this user has already voted in this poll")]
    NameHasVoted,
    #[error(
        "the open polls have reached their combined limit of {VOTES_MAX} votes; a poll must close \
         first"
    )]
    TooManyVotes,
    #[error("only the poll's creator or a moderator may close it")]
    NotAsker,
    #[error("a moderator has closed the chat room to new users; ask a moderator to reopen it")]
    ClosedToNewNames,
    #[error(
        "this browser has reached the limit of {NAMES_PER_BROWSER_MAX} registered names; use one \
         of them"
    )]
    BrowserQuota,
    #[error("this name is not in use in the chat room")]
    NoSuchName,
    #[error(
        "cannot block the author of this message, because they are no longer registered under the \
         same name"
    )]
    AuthorLeft,
    #[error(
        "the chat room has reached its limit of {HIDDEN_AUTHORS_MAX} hidden authors; remove old \
         messages with `indelible retention`"
    )]
    TooManyHiddenAuthors,
    #[error("the notice is longer than {NOTICE_BYTES_MAX} bytes; shorten it")]
    LongNotice,
}

impl Refusal {
    /// Decodes the reply to a room or chat command as a refusal; `None` for any other reply.
    pub(crate) fn of_reply(reply: &[u8]) -> Option<Refusal> {
        match Reply::decode(Slot(0), reply)? {
            Reply::Refused(refusal) => Some(refusal),
            _ => None,
        }
    }
}
