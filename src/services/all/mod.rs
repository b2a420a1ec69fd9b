//! The service `all`: a room, topics, locks and polls on one log.
//!
//! | module | content |
//! |---|---|
//! | `machine` | the state machine, [`All`], which combines the room, locks and polls |
//! | [`messages`] | the room's commands, replies, queries, answers, archive entries and limits |
//! | [`moderation`] | the messages and limits that version 2 adds for moderators |
//! | `refusal` | the reasons for which the room refuses a command |
//! | `fold` | the comparison of names and of search terms |
//! | [`topics`] | the commands, queries, answers, archive entries and limits of topics |
//! | `consistent_read` | a read of many topics or keys as of one slot |
//! | `json` | the syntax and the nesting of JSON data |
//! | [`deadline`] | commands that have no effect after a deadline |
//! | [`client`] | typed calls to the room |
//! | [`kv`] | the key-value client, which is built on topics |
//!
//! The first byte of a command, a query or an entry selects the service: see [`service_tag`]. The
//! room also accepts the commands and queries of the chat service, and treats their sender as an
//! actor without a proof. The reply to such a command is empty, or a [`Refusal`].
//!
//! # Names
//!
//! Anybody may write under a name that nobody has claimed. A claimed name needs its owner's
//! [`Proof`]. Each claim has an id, the slot in which it was made, and lines and polls record that
//! id. So a person who claims a freed name gets no rights over the lines, polls and votes of its
//! former owner. A moderator frees and blocks names.
//!
//! Under version 2, names that look alike are one name. A browser has a few names and one vote in a
//! poll, and the block of a name also holds for its browser.
//!
//! # Trust
//!
//! Gateways authenticate moderators, logins and tokens, and the room trusts the gateways. With TLS,
//! only admins may send commands with these proofs. Without TLS, every client is an admin.
//!
//! # Hiding
//!
//! Hiding does not change the archive. The state holds the slots of hidden lines, and a node
//! removes their text from query answers and subscriptions ([`shown`](crate::StateMachine::shown)).
//! [`Event::Hidden`] informs readers that already have the line.
//!
//! Version 2 also hides polls, and all that an author has written before a slot. One row of the
//! state covers any number of that author's lines, and [`Event::Removed`] informs readers.
//!
//! # Polls
//!
//! A poll of the room takes one vote from each name until it closes. Until then, only the
//! number of votes is visible. The archive never holds who voted, or how. These polls have their
//! own ids, and are independent of those of the [poll service](super::poll).
//!
//! # Limits
//!
//! At a size limit, the room refuses new items and never evicts old ones. Moderators have higher
//! limits for names, hidden lines and open polls.

pub(crate) mod client;
pub(crate) mod consistent_read;
pub(crate) mod deadline;
pub(crate) mod fold;
pub(crate) mod json;
pub mod kv;
mod machine;
pub(crate) mod messages;
pub(crate) mod moderation;
mod refusal;
pub(crate) mod topics;

pub(crate) use machine::{All, ChatImport};
pub(crate) use messages::{
    Actor, Answer, ClaimId, Command, Event, Line, Lines, Member, Name, Poll, Proof, Query, Reply,
    SecretHash,
};
pub(crate) use refusal::Refusal;

use super::chat::Message;
use super::{lock, poll};
use crate::wire::client::Entry;
use crate::wire::service_tag;

/// The name of the service, in cluster files, stores and handshakes.
pub(crate) const NAME: &str = "all";

/// Formats an archive entry for the executed log (`--log-file`). Chat lines, broken locks and poll
/// results have the same format as in a single-service cluster.
pub(crate) fn logged(entry: &Entry) -> Option<String> {
    let inner = || Entry { slot: entry.slot, body: entry.body.slice(1..) };
    match *entry.body.first()? {
        service_tag::LOCK => lock::logged(&inner()),
        service_tag::POLL => poll::logged(&inner()),
        service_tag::TOPIC => {
            let topics::TopicEntry::Change(change) = topics::TopicEntry::decode(&entry.body) else {
                return None;
            };
            let (what, topic) = match change {
                topics::Change::Event(event) => ("event", event.topic),
                topics::Change::Deletion(deletion) => ("deletion", deletion.topic),
            };
            // Only chat lines contain a colon.
            Some(format!("{} {what} of topic {}", entry.slot, topic.replace(':', "%3A")))
        }
        _ => Event::decode(&entry.body)?.logged(entry.slot),
    }
}

/// Whether a command is one of the supervisor of polls.
pub(crate) fn is_from_supervisor(command: &[u8]) -> bool {
    let (_deadline, command) = service_tag::split_deadline(command);
    command.strip_prefix(&[service_tag::POLL]).is_some_and(poll::is_from_supervisor)
}

/// Returns the chat message in a `Say` command. The room may have refused or deduplicated the
/// command, so the message need not be in the archive.
pub(crate) fn message_of_command(command: &[u8]) -> Option<Message> {
    match Command::decode(service_tag::split_deadline(command).1)? {
        Command::Say { by, text, .. } => Some(Message { sender: by.name.shown, text }),
        _ => None,
    }
}
