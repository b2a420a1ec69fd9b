//! The messages and limits of moderation, which version 2 of the service adds to the room.
//!
//! Commands and entries are stored, so variants never change, and new variants go at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fold::{fold_chars, skeletons};
use super::messages::{ClaimId, Holder, Line, Name, Poll, PollId};
use crate::paxos::Slot;
use crate::services::chat::Message;

/// The maximum number of names of one browser. Moderators are exempt.
pub(crate) const NAMES_PER_BROWSER_MAX: usize = 5;

/// The maximum number of authors whose lines are all hidden.
pub(crate) const HIDDEN_AUTHORS_MAX: usize = 100_000;

/// The maximum size of the pinned notice.
pub(crate) const NOTICE_BYTES_MAX: usize = 1000;

/// The bit of [`Line::claim`] that marks a moderator's line, and from version 3 on that of
/// [`Poll::claim`]. No slot is that high, and the formats stay readable for clients of version 1.
const MODERATOR_BIT: u64 = 1 << 63;

/// The text that `chat` prints before a moderator's name.
const PRINTED_MARK: &[u8] = b"[moderator] ";

/// The text that `chat` prints before a name which imitates [`PRINTED_MARK`].
const PRINTED_ESCAPE: &[u8] = b"\\";

/// An action that only a moderator may take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Measure {
    /// Acts on people. `hides` hides their lines and polls so far, and deletes their votes in open
    /// polls. If one of them is unknown, nothing changes.
    People { who: Who, hides: bool, change: Option<NameChange> },
    /// Hides a poll, and closes it if it is open.
    HidePoll(PollId),
    /// Sets [`Settings::is_closed`].
    Close(bool),
    /// Sets [`Settings::restricts_polls`].
    RestrictPolls(bool),
    /// Sets [`Settings::notice`].
    Pin(String),
}

/// The people to whom a measure applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Who {
    /// The holders of these claimed or blocked names.
    Names(Vec<Name>),
    /// The author of a line. The sender supplies both values, since `apply` cannot read the line.
    Author { name: Name, claim: Option<ClaimId> },
}

/// A change of who may use a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NameChange {
    /// Ends the claim or the block, so that anybody can take the name.
    Free,
    /// Ends the claim, and locks out the name and the browser that had it.
    Block,
}

/// The writer of a line or the asker of a poll.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Author {
    Claim(ClaimId),
    /// Anybody who has used exactly this name without a claim.
    Guest(Bytes),
}

/// The effects of [`Measure::People`] or [`Measure::HidePoll`], for subscribers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// The authors whose lines and polls before this event are hidden from now on, with names.
    pub(crate) authors: Vec<(Author, Bytes)>,
    /// The newest of the polls that are hidden from now on, and all that were open.
    pub(crate) polls: Vec<PollId>,
    /// The claims that have ended, have lost their votes, or belong to a browser that is blocked.
    pub(crate) claims: Vec<ClaimId>,
}

/// The moderator's switches and notice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    /// Whether only claimed names work, and only moderators and API tokens can claim a name.
    pub(crate) is_closed: bool,
    /// Whether only moderators open polls.
    pub(crate) restricts_polls: bool,
    /// The pinned notice; empty if there is none.
    pub(crate) notice: String,
}

/// The recorded use of a name. Use under version 1 is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Activity {
    /// The log time of the claim.
    pub(crate) since_ms: Option<u64>,
    /// The log time at which the owner last connected, wrote, asked or voted.
    pub(crate) used_ms: Option<u64>,
    /// The number of lines under the claim.
    pub(crate) lines: Option<u64>,
}

/// A row of the list of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameRow {
    pub(crate) name: Name,
    pub(crate) holder: Holder,
    /// The claim, or the one that a block has ended.
    pub(crate) claim: Option<ClaimId>,
    pub(crate) activity: Activity,
}

/// A row of the list of names, with a value that is equal for all names of one browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BrowserRow {
    pub(crate) row: NameRow,
    /// The oldest claim among the browser's names; `None` if the name has no browser. Claims are
    /// public, whereas the hash of a browser's secret would let a reader act as that browser.
    pub(crate) browser: Option<ClaimId>,
}

impl ClaimId {
    /// Returns the value for a moderator's line or poll.
    pub(super) fn marked(self) -> ClaimId {
        ClaimId(Slot(self.0.0 | MODERATOR_BIT))
    }

    /// Returns the claim in a value of [`Line::claim`] or [`Poll::claim`].
    pub(crate) fn unmarked(self) -> ClaimId {
        ClaimId(Slot(self.0.0 & !MODERATOR_BIT))
    }

    fn is_marked(self) -> bool {
        self != self.unmarked()
    }
}

impl Author {
    pub(crate) fn new(claim: Option<ClaimId>, name: &Bytes) -> Author {
        claim.map_or_else(|| Author::Guest(name.clone()), |claim| Author::Claim(claim.unmarked()))
    }
}

impl Line {
    pub(crate) fn author(&self) -> Author {
        Author::new(self.claim, &self.sender)
    }

    /// Whether the author was signed in as a moderator.
    pub(crate) fn is_by_moderator(&self) -> bool {
        self.claim.is_some_and(ClaimId::is_marked)
    }

    /// Returns the message as `chat` prints it, with the mark of a moderator; `None` if hidden.
    pub(crate) fn into_printed(self) -> Option<Message> {
        let sender = if self.is_by_moderator() {
            [PRINTED_MARK, &self.sender].concat().into()
        } else if imitates_mark(&self.sender) {
            [PRINTED_ESCAPE, &self.sender].concat().into()
        } else {
            self.sender
        };
        Some(Message { sender, text: self.text? })
    }
}

fn imitates_mark(name: &[u8]) -> bool {
    // Skeletons are too slow to compute for every line.
    if fold_chars(&String::from_utf8_lossy(name)).next() != Some('[') {
        return false;
    }
    let [mark, ..] = skeletons(PRINTED_MARK);
    skeletons(name).iter().any(|form| form.starts_with(&mark))
}

/// Whether a message in the output of `chat` stands for a stored one, with or without a mark.
pub(crate) fn is_printed_form(printed: &Message, stored: &Message) -> bool {
    [&[], PRINTED_MARK, PRINTED_ESCAPE].into_iter().any(|prefix| {
        let sender = [prefix, &stored.sender].concat().into();
        printed.is_like(&Message { sender, text: stored.text.clone() })
    })
}

impl Poll {
    /// Returns the claim under which the poll was asked, without the mark of a moderator.
    pub(crate) fn asker_claim(&self) -> Option<ClaimId> {
        self.claim.map(ClaimId::unmarked)
    }

    /// Whether the asker was signed in as a moderator. Polls before version 3 have no mark.
    pub(crate) fn is_by_moderator(&self) -> bool {
        self.claim.is_some_and(ClaimId::is_marked)
    }

    /// Returns the poll as subscribers get it once it is hidden: its texts are empty.
    pub(super) fn without_text(self) -> Poll {
        Poll { question: String::new(), choices: vec![String::new(); self.choices.len()], ..self }
    }
}
