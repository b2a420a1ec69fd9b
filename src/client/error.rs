//! The errors of a client, their causes, and what they prove about a command.
//!
//! [`Error`] is released and gets no new variants, so later causes are stored as numbers in
//! [`Error::TooLong`]. Only this file knows these numbers: other code asks for the [`ErrorKind`].

use std::fmt;

use crate::rsm::Shortage;
use crate::wire::frame::BODY_BYTES_MAX;

/// The number that stands for [`Error::REPLY_TOO_LONG`]. No request of this size is too long.
const LONG_REPLY: usize = 0;

/// The number that stands for [`Error::HISTORY_GONE`]. No request of this size is too long.
const GONE: usize = 1000;

/// The number that stands for [`ErrorKind::HistoryLost`]. No request of this size is too long.
const LOST: usize = 1001;

/// The reason why a request failed permanently.
///
/// Match on [`Error::kind`] to learn the cause. Ask [`Error::may_have_been_applied`] before you
/// submit a command again.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster has forgotten this session, so it is unknown whether the request was applied.
    #[error("the cluster no longer has a record of this session")]
    UnknownSession,
    /// The request was not sent, because its size, given in bytes, exceeds the limit. **Small
    /// numbers stand for other causes**, which [`Error::kind`] tells apart.
    #[error("{}", too_long(*.0))]
    TooLong(usize),
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

/// The cause of an [`Error`], or of a [`leased::Error`](super::leased::Error) of the lock and poll
/// clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The command or query exceeds the limit of 192 KiB, and was not sent.
    RequestTooLong,
    /// The reply exceeds the frame limit of 1 MiB. **A command was still applied**, and the session
    /// remains usable.
    ReplyTooLong,
    /// A query has asked for history that retention has cut. The session remains usable.
    HistoryGone,
    /// The cluster has refused the command, because its disks are almost full.
    DiskFull,
    /// The cluster has refused the command, because the index of its history is full.
    HistoryIndexFull,
    /// The cluster has refused the command, because its table of locks is full.
    LocksFull,
    /// The leader has refused to open a session with a time to live, because its table of sessions
    /// is full. Go on with a new client.
    SessionsFull,
    /// The session has ended, or the cluster has evicted it. Go on with a new client.
    SessionEnded,
    /// The client is closed. If a member has denied one of its requests,
    /// [`Client::refusal`](super::Client::refusal) gives the reason.
    Closed,
    /// No answer arrived in time. Only the lock and poll clients have a timeout.
    TimedOut,
    /// A lock or poll client got no answer, and a member refuses it.
    Refused,
    /// A lock or poll client cannot decode the answer as a message of its service.
    UnreadableReply,
    /// A query has asked for history that is damaged beyond repair. The session remains usable, and
    /// [`Client::lost_slots`](super::Client::lost_slots) names the slots.
    HistoryLost,
}

impl Error {
    /// The error of the kind [`ErrorKind::ReplyTooLong`]: **a command was still applied**. This
    /// constant also works as a pattern.
    pub const REPLY_TOO_LONG: Error = Error::TooLong(LONG_REPLY);

    /// The error of the kind [`ErrorKind::HistoryGone`].
    /// [`Client::first_slot`](super::Client::first_slot) says where the history begins. This
    /// constant also works as a pattern.
    pub const HISTORY_GONE: Error = Error::TooLong(GONE);

    pub(super) const HISTORY_LOST: Error = Error::TooLong(LOST);

    /// The error of the kind [`ErrorKind::DiskFull`]. This constant also works as a pattern.
    pub const DISK_FULL: Error = Error::of_shortage(Shortage::Disk);

    /// Returns the cause of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match *self {
            Error::UnknownSession => ErrorKind::SessionEnded,
            Error::Closed => ErrorKind::Closed,
            Error::TooLong(LONG_REPLY) => ErrorKind::ReplyTooLong,
            Error::TooLong(GONE) => ErrorKind::HistoryGone,
            Error::TooLong(LOST) => ErrorKind::HistoryLost,
            Error::TooLong(number) => match Shortage::of_number(number) {
                Some(Shortage::Disk) => ErrorKind::DiskFull,
                Some(Shortage::HistoryIndex) => ErrorKind::HistoryIndexFull,
                Some(Shortage::Locks) => ErrorKind::LocksFull,
                Some(Shortage::Sessions) => ErrorKind::SessionsFull,
                None => ErrorKind::RequestTooLong,
            },
        }
    }

    /// Whether the command that failed with this error may have been applied, or may still be.
    ///
    /// If this is false, the command has no effect and never will, so it is safe to submit it
    /// again. If it is true, a second submission may be applied a second time. A query never has an
    /// effect, whatever the answer.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        self.kind().may_have_been_applied()
    }

    /// Whether the cluster has refused the command, because its disks or one of its tables are
    /// full. The message names the remedy.
    #[must_use]
    pub fn is_lack_of_room(&self) -> bool {
        matches!(
            self.kind(),
            ErrorKind::DiskFull
                | ErrorKind::HistoryIndexFull
                | ErrorKind::LocksFull
                | ErrorKind::SessionsFull
        )
    }

    pub(super) const fn of_shortage(shortage: Shortage) -> Error {
        Error::TooLong(shortage as usize)
    }
}

/// Prints the [`ErrorKind`] of a cause that is stored as a number, so that `unwrap` reports a full
/// disk as `DiskFull`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::UnknownSession => f.write_str("UnknownSession"),
            Error::Closed => f.write_str("Closed"),
            Error::TooLong(bytes) => match self.kind() {
                ErrorKind::RequestTooLong => f.debug_tuple("TooLong").field(bytes).finish(),
                kind => write!(f, "{kind:?}"),
            },
        }
    }
}

impl ErrorKind {
    /// Returns false only if no copy of the command was applied, and none can be.
    pub(super) fn may_have_been_applied(self) -> bool {
        match self {
            // The client checks the size before it gives the request a number.
            ErrorKind::RequestTooLong => false,
            // Only a query gets these answers.
            ErrorKind::HistoryGone | ErrorKind::HistoryLost => false,
            // The refusal is decided in the log under the request's number, so the session table
            // answers every other copy with the same refusal.
            ErrorKind::DiskFull
            | ErrorKind::HistoryIndexFull
            | ErrorKind::LocksFull
            | ErrorKind::SessionsFull => false,
            // A reply exists only for a command that was applied.
            ErrorKind::ReplyTooLong | ErrorKind::UnreadableReply => true,
            // The stored replies are gone with the session, and one of them may have been lost on
            // its way to the client.
            ErrorKind::SessionEnded => true,
            // The client has stopped waiting, but the copies that it has sent are still valid.
            ErrorKind::Closed | ErrorKind::TimedOut | ErrorKind::Refused => true,
        }
    }
}

/// Returns the message of [`Error::TooLong`] with this number.
fn too_long(number: usize) -> String {
    if let Some(shortage) = Shortage::of_number(number) {
        return shortage.to_string();
    }
    match number {
        LONG_REPLY => {
            "the request was applied, but its response exceeds the limit of 1 MiB".to_owned()
        }
        GONE => "the requested history was removed by the retention policy".to_owned(),
        LOST => "the requested history is corrupted; see `indelible status`".to_owned(),
        bytes => {
            format!("a request of {bytes} bytes is too long: the limit is {BODY_BYTES_MAX} bytes")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::client::{Refused, leased};

    /// Fails if a number gets the wrong kind, or if an error invites a second submission of a
    /// command that may have been applied. The numbers are those that released programs match.
    #[test]
    fn each_error_has_its_kind_and_says_whether_the_command_may_have_been_applied() {
        // The error, its kind, whether it may have been applied, and whether room is lacking.
        let table = [
            (Error::TooLong(BODY_BYTES_MAX + 1), ErrorKind::RequestTooLong, false, false),
            (Error::TooLong(0), ErrorKind::ReplyTooLong, true, false),
            (Error::TooLong(1), ErrorKind::DiskFull, false, true),
            (Error::TooLong(2), ErrorKind::HistoryIndexFull, false, true),
            (Error::TooLong(3), ErrorKind::LocksFull, false, true),
            (Error::TooLong(4), ErrorKind::SessionsFull, false, true),
            (Error::TooLong(1000), ErrorKind::HistoryGone, false, false),
            (Error::TooLong(1001), ErrorKind::HistoryLost, false, false),
            (Error::UnknownSession, ErrorKind::SessionEnded, true, false),
            (Error::Closed, ErrorKind::Closed, true, false),
        ];
        for (error, kind, may_be_applied, lacks_room) in table {
            assert_eq!(error.kind(), kind);
            assert_eq!(error.may_have_been_applied(), may_be_applied, "{kind:?}");
            assert_eq!(error.is_lack_of_room(), lacks_room, "{kind:?}");
            assert_eq!(leased::Error::from(error).kind(), kind);
        }
        let constants = [Error::REPLY_TOO_LONG, Error::DISK_FULL, Error::HISTORY_GONE];
        assert_eq!(constants, [0, 1, 1000].map(Error::TooLong));
    }

    /// Fails if `unwrap` reports another cause as `TooLong`, or omits the size of a long request.
    #[test]
    fn debug_output_names_the_real_cause() {
        let errors = [0, 1, 2, 3, 4, 1000, 1001, 200_000].map(Error::TooLong);
        let expected = "[ReplyTooLong, DiskFull, HistoryIndexFull, LocksFull, SessionsFull, \
                        HistoryGone, HistoryLost, TooLong(200000)]";
        assert_eq!(format!("{errors:?}"), expected);
        assert_eq!(format!("{:?}", leased::Error::from(Error::DISK_FULL)), "Client(DiskFull)");
    }

    /// Fails if a timeout counts as proof that nothing happened, or if a failed query hides the
    /// command that the same call has sent before it.
    #[test]
    fn lock_and_poll_errors_report_whether_any_command_may_have_applied() {
        let refused = Refused { cause: String::new(), is_final: true };
        let too_long = Error::TooLong(BODY_BYTES_MAX + 1);
        let table = [
            (leased::Error::Silent(Duration::ZERO), ErrorKind::TimedOut, true),
            (leased::Error::Over, ErrorKind::SessionEnded, true),
            (leased::Error::Foreign, ErrorKind::UnreadableReply, true),
            (leased::Error::Refused(refused), ErrorKind::Refused, true),
            (Error::Closed.into(), ErrorKind::Closed, true),
            (Error::REPLY_TOO_LONG.into(), ErrorKind::ReplyTooLong, true),
            (Error::HISTORY_GONE.into(), ErrorKind::HistoryGone, true),
            (Error::of_shortage(Shortage::Sessions).into(), ErrorKind::SessionsFull, false),
            (Error::of_shortage(Shortage::Locks).into(), ErrorKind::LocksFull, false),
            (too_long.into(), ErrorKind::RequestTooLong, false),
        ];
        for (error, kind, may_be_applied) in table {
            assert_eq!(error.kind(), kind);
            assert_eq!(error.may_have_been_applied(), may_be_applied, "{kind:?}");
        }
    }
}
