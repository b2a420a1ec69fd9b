//! The messages between a page and its gateway: JSON, one message a text frame.
//!
//! A message is `{"kind": value}`, or `"kind"` if it has no value. Messages and fields are only
//! ever added, and a page ignores those that it does not know. Times are milliseconds since 1970.
//! `src/apps/web/page/session.js` has the rules that deliver each line exactly once.
//!
//! A connection begins with [`Hello`]. A refused page gets `locked`, and is disconnected. An
//! admitted page gets `room`, and then its content. The gateway always sends `"alive"` every 2 s.
//!
//! A browser hides from scripts why a WebSocket was refused, so the page asks with `POST socket`.
//! The response has the cause and the remedy as text. Its status is 403 for a refused page, 503 for
//! a full gateway, and 426 if a proxy must have dropped the upgrade.

use std::collections::BTreeSet;

use axum::extract::ws::Utf8Bytes;
use serde::{Deserialize, Serialize};

use super::earlier_users::EarlierUser;
use super::export::{Part, Table};
use super::moderation::{Author, NameRow, Settings};
use super::nodes::State;

/// The version of these messages. A page with another version must be loaded again.
pub(super) const VERSION: u32 = 1;

/// The maximum bytes of lines per message; a single line may exceed it. A page sees only whole
/// messages, so each must arrive well within the page's timeout, even over a slow link.
pub(super) const PART_BYTES: usize = 8 << 10;

/// A message from a page. It has no `Debug`, since some messages hold secrets.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FromPage {
    /// The first message of each connection.
    Hello(Hello),
    /// A line: its number in the session, the name of its writer, and its text. On an `all`
    /// cluster, the text may contain `\n`. Answered by `taken` or `refused`.
    Say(u64, String, String),
    /// Asks for the lines before this slot. Answered by one or more `older`.
    Older(u64),
    /// Asks for the lines from this slot on. Answered by one `newer`.
    Newer(u64),
    /// Asks for the line in this slot and its neighbours. Answered by one `around`.
    Around(u64),
    /// Searches one page of the lines before a slot, or before the end. Answered by one `found`.
    Search { text: String, before: Option<u64> },
    /// Asks for closed polls: the newest, or those at a `next` cursor. Answered by one `results`.
    Results(Option<u64>),
    /// Asks for a CSV file, from its start or from a `next` cursor. Answered by `exported`, up to a
    /// part that `pauses`.
    Export { table: Table, from: Option<u64> },
    /// Asks for the QR code of a text. Answered by `qr`.
    Qr(String),
    /// Chooses a name, and on an `all` cluster claims it for the secret. Answered by `you`.
    Name(String),
    /// Presents the moderator secret, once for each connection. Answered by `you`.
    Moderate(String),
    /// Asks for the claimed and blocked names, as a moderator. Answered by one or more `names`.
    Names,
    /// An action with an id of 32 random hexadecimal digits. Answered by `done`. Until then, the
    /// page resends the action after each `hello`, and the id makes that idempotent. Actions,
    /// `name` and `moderate` take effect in the order in which they are sent.
    Do(ActionId, Action),
    /// Switches to this new session. All lines of the previous session have been acknowledged.
    Session(String),
    /// The page is closing, and all its lines have been acknowledged.
    Bye,
}

/// The id that a page has chosen for an action.
pub(super) type ActionId = String;

/// A change other than a line, as in `{"do": ["5f..", {"vote": [7, 0]}]}`. Only `vote` and `ask`
/// without choices work on clusters other than `all`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    /// Votes in a poll for the choice with this index. Without choices, 0 is yes and 1 is no.
    Vote(u64, u8),
    /// Opens a poll with 2 to 8 choices, or a yes/no poll without any.
    Ask {
        question: String,
        seconds: u64,
        #[serde(default)]
        choices: Vec<String>,
    },
    /// Closes a poll, as its asker or a moderator.
    Close(u64),
    /// Hides the line in this slot, as its author or a moderator.
    Hide(u64),
    /// Releases a name's claim or lifts its block, as a moderator.
    Free(String),
    /// Blocks a claimed name and its browser. This and all later actions are for moderators.
    Block(String),
    /// Frees these names. Those that are not in use are reported in `skipped`. `hide` also hides
    /// the lines and polls of their browsers, and deletes their votes in open polls.
    FreeNames { names: Vec<String>, hide: bool },
    /// Like `FreeNames`, and blocks the names.
    BlockNames { names: Vec<String>, hide: bool },
    /// Hides the lines and polls of the author of the line in this slot, and deletes open votes,
    /// under all names of the author's browser.
    HideAuthor(u64),
    /// Blocks the author of the line in this slot.
    BlockAuthor(u64),
    /// Hides a poll of the room, and ends it if it is open.
    HidePoll(u64),
    /// Sets whether the room refuses new names.
    CloseRoom(bool),
    /// Sets whether only moderators open polls.
    RestrictPolls(bool),
    /// Pins this notice; an empty text removes it.
    Pin(String),
}

/// The state of the page. All fields but `page`, `session`, `name` and `secret` may be absent.
#[derive(Deserialize)]
pub(super) struct Hello {
    /// The [`VERSION`] of the page.
    pub(super) page: u32,
    /// The id of the session, 32 hexadecimal digits.
    pub(super) session: String,
    /// The number of the last answered line. Absent if the session has never sent a line.
    pub(super) after: Option<u64>,
    /// The lowest slot of any line that the page holds, also from a search. Absent means 0.
    pub(super) first: Option<u64>,
    /// The slot after the lines that the page shows. Absent if the page shows no lines.
    pub(super) next: Option<u64>,
    /// The ids of the polls that the page shows in dialogs, which `polls` messages do not update.
    #[serde(default)]
    pub(super) polls: BTreeSet<u64>,
    /// The log id from the last `room` message. The page stores it with its session and actions.
    pub(super) log: Option<String>,
    /// The user's name; empty if none is chosen yet. Sending the name does not claim it: `you`
    /// reports whether the name still belongs to the secret.
    pub(super) name: String,
    /// The secret of the browser, 32 random hexadecimal digits, on every kind of cluster. A second
    /// device that has the same secret has the same name.
    pub(super) secret: String,
    /// The claims that this browser has had under earlier secrets, in the log `log`.
    #[serde(default)]
    pub(super) earlier_users: Vec<EarlierUser>,
    /// The join code, as the person has typed it.
    pub(super) code: Option<String>,
    /// The pass from the last `room` message. The page also sends the join code.
    pub(super) pass: Option<String>,
    /// Whether the page has received `elsewhere`, and no `here` afterwards. Such a tab does not
    /// take the name back until the other window closes.
    #[serde(default)]
    pub(super) elsewhere: bool,
}

/// A message to a page.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ToPage {
    /// The gateway refuses the page and closes the connection. `text` explains the remedy.
    Locked { why: Locked, text: String },
    /// The first message to an admitted page. It is sent again when the log id changes.
    Room(Greeting),
    /// The identity of the person: after `hello`, `name` and `moderate`, and when it changes.
    You(You),
    /// The end of the log, to a page without lines, ahead of `lines`. Lines from there on are new.
    Backlog(u64),
    /// All visible lines in a range of slots: its start, its exclusive end, and the lines.
    Lines(u64, u64, Vec<Line>),
    /// Retention has cut the history before this slot. The page removes those lines, and says so.
    Begins(u64),
    /// Like `Lines`, in answer to `older`. A long answer is split, with the newest part first. The
    /// range starts at 0 if there are no older lines.
    Older(u64, u64, Vec<Line>),
    /// Like `Lines`, in answer to `newer`. An empty list means the end of the log.
    Newer(u64, u64, Vec<Line>),
    /// Like `Lines`, in answer to `around`. The requested slot may have no visible line.
    Around(u64, u64, Vec<Line>),
    /// The answer to `search`, which echoes `text` and `before`. Lines come newest first, and may
    /// be absent. Unless `next` is null, the page continues the search with `next` as `before`.
    Found { text: String, before: Option<u64>, lines: Vec<Line>, next: Option<u64> },
    /// The lines in these slots are hidden. The page removes them and remembers the slots, since an
    /// answer in flight may contain them. After `hello`, all hidden slots from `first` on are sent.
    Hidden(Vec<u64>),
    /// Like `Hidden`, for all lines of each of these authors below a slot.
    Removed(Vec<(Author, u64)>),
    /// These polls are hidden. Later messages leave them out. After `hello`, the hidden ones among
    /// its `polls` are sent.
    HiddenPolls(Vec<u64>),
    /// The moderator's switches and the pinned notice.
    Settings(Settings),
    /// A part of the answer to `names`.
    Names { rows: Vec<NameRow>, last: bool },
    /// The action with this id has left out these names, which were not in use. `done` follows.
    Skipped(ActionId, Vec<String>),
    /// Acknowledges the page's line with this number, and gives its slot if that is still known.
    Taken(u64, Option<u64>),
    /// The page's line with this number is refused, for this reason. The number is used up.
    Refused(u64, String),
    /// The action with this id is done, or refused for this reason.
    Done(ActionId, Option<String>),
    /// The state of the nodes.
    State(State),
    /// The open polls, and the last closed ones with the newest first.
    Polls { open: Vec<OpenPoll>, past: Vec<PastPoll> },
    /// The answer to `results`, with the newest poll first. `next` is null on the last page.
    Results { before: Option<u64>, past: Vec<PastPoll>, next: Option<u64> },
    /// A part of the answer to `export`.
    Exported(Part),
    /// The answer to `qr`: rows in which `1` is a dark module, or none if the text is too long.
    Qr { text: String, rows: Vec<String> },
    /// The people in the room.
    People(People),
    /// The held locks.
    Locks(Vec<HeldLock>),
    /// Which services are unreachable. Their panels may be out of date.
    Silent(Unreachable),
    /// Another window has taken over the user's name for voting. Never sent on an `all` cluster.
    Elsewhere,
    /// The other window has closed, and the person votes here again.
    Here,
    /// The cluster has a different log than the page knows. The page discards its lines, log id and
    /// actions, moves its unacknowledged lines to a new session, and reconnects.
    Anew,
    /// A text for the user that explains why a request failed or is delayed.
    Sorry(String),
}

impl ToPage {
    pub(super) fn text(&self) -> Utf8Bytes {
        serde_json::to_string(self).expect("a message has only text and numbers").into()
    }
}

/// The reason why a page is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Locked {
    /// The room needs a join code, and the page has sent none.
    Code,
    /// The join code is wrong. The page must not send it again by itself.
    Wrong,
    /// Too many codes wait for their check. The page tries again after some seconds.
    Busy,
    /// The name must come from a trusted proxy, and none has given a valid one.
    Login,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Greeting {
    /// The name of the cluster.
    pub(super) name: String,
    pub(super) page: u32,
    pub(super) polls: bool,
    pub(super) locks: bool,
    /// The other gateways: `HOST:PORT`, or the URL of a page, which ends with a slash.
    pub(super) others: Vec<String>,
    /// Whether this is an `all` cluster, which adds timestamps, owned names, hiding, multi-line
    /// messages, and polls with choices that are open to latecomers.
    pub(super) all: bool,
    /// Whether the gateway has a moderator secret.
    pub(super) moderation: bool,
    /// Whether a proxy gives the name, so that the person cannot choose one.
    pub(super) login: bool,
    /// The id of the log; null until a node has answered. The id of one log can change, so pages
    /// must leave comparisons to the gateway.
    pub(super) log: Option<String>,
    /// With a join code: a token that lets the page back in without waiting behind wrong guesses.
    pub(super) pass: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct You {
    /// The name under which the person writes and votes; null if the person must choose one.
    pub(super) name: Option<String>,
    /// The claim of the name, which the page reports in `hello` after a sign-out.
    pub(super) claim: Option<u64>,
    pub(super) moderator: bool,
    /// For a moderator: some of the blocked names. `names` lists them all.
    pub(super) blocked: Vec<String>,
    /// The reason why the name or the moderator secret was not accepted.
    pub(super) sorry: Option<String>,
}

/// A line, as `[slot, name, text, time, claim, is_moderator]` without the absent values at the end.
/// Name and text are escaped by [`shown`](super::text::shown).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) slot: u64,
    pub(super) name: String,
    pub(super) text: String,
    pub(super) time: Option<u64>,
    pub(super) claim: Option<u64>,
    pub(super) is_moderator: bool,
}

impl Line {
    /// Returns the approximate size of the line in a message, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let claim = if self.claim.is_some() { 8 } else { 0 };
        self.name.len() + self.text.len() + claim + if self.time.is_some() { 34 } else { 20 }
    }

    pub(super) fn author(&self) -> Author {
        self.claim.map_or_else(|| Author::Guest(self.name.clone()), Author::Claim)
    }
}

impl Serialize for Line {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Line { slot, name, text, time, claim, is_moderator } = self;
        match (time, claim) {
            _ if *is_moderator => (slot, name, text, time, claim, true).serialize(serializer),
            (_, Some(claim)) => (slot, name, text, time, claim).serialize(serializer),
            (Some(time), None) => (slot, name, text, time).serialize(serializer),
            (None, None) => (slot, name, text).serialize(serializer),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct OpenPoll {
    /// Identifies the poll in messages. It is not meant for people.
    pub(super) id: u64,
    pub(super) question: String,
    /// The choices; empty for yes/no.
    pub(super) choices: Vec<String>,
    /// The name of the asker, if it is known.
    pub(super) asker: Option<String>,
    /// The asker's claim, by which a page knows the polls that it has asked under another name.
    pub(super) claim: Option<u64>,
    /// Whether a moderator has asked.
    pub(super) moderator: bool,
    /// Whether people who arrive later may vote. If so, `asked` is the number of people present.
    pub(super) latecomers: bool,
    pub(super) asked: u64,
    pub(super) voted: u64,
    /// The remaining time in milliseconds.
    pub(super) left: Option<u64>,
    /// Whether the user's name still waits for its check, as during an outage. Until then, `mine`,
    /// `why`, `answered` and `choice` describe a user without a name.
    pub(super) unchecked: bool,
    /// Whether this user may vote in the poll.
    pub(super) mine: bool,
    /// The reason why this user may not vote.
    pub(super) why: Option<String>,
    /// Whether the name of this person has voted.
    pub(super) answered: bool,
    /// The index of this user's choice. Even with `answered`, it is null unless the gateway knows
    /// that the vote came from this browser.
    pub(super) choice: Option<u8>,
    /// Whether this person may close the poll.
    pub(super) closable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct PastPoll {
    pub(super) id: u64,
    pub(super) question: String,
    /// The choices; empty for yes/no.
    pub(super) choices: Vec<String>,
    /// The name of the asker, if it is known.
    pub(super) asker: Option<String>,
    /// Whether a moderator has asked.
    pub(super) moderator: bool,
    /// The votes for each choice, or for yes and no.
    pub(super) counts: Vec<u64>,
    /// The time of the close, if it is known.
    pub(super) closed: Option<u64>,
    /// The counts of a yes/no poll.
    pub(super) yes: u64,
    pub(super) no: u64,
    /// Always 0 for a poll that takes latecomers.
    pub(super) abstained: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct People {
    /// The number of names.
    pub(super) count: usize,
    /// The first few names, in sorted order.
    pub(super) names: Vec<String>,
    /// The number of browsers without a name at this gateway.
    pub(super) readers: usize,
    /// Whether other gateways may have people who are not counted.
    pub(super) partial: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct HeldLock {
    pub(super) name: String,
    pub(super) token: u64,
    pub(super) holder: String,
    /// The time of the grant, in milliseconds since 1970; 0 if it is not known.
    pub(super) since: u64,
    pub(super) waiting: u64,
}

/// Which services are unreachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Unreachable {
    pub(super) polls: bool,
    pub(super) locks: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a released page's message is not parsed, or an untimed line has a fourth element.
    #[test]
    fn released_messages_keep_their_form() {
        let read = |text| serde_json::from_str::<FromPage>(text).expect("a message");
        assert!(matches!(read(r#"{"say":[7,"ann","hi"]}"#), FromPage::Say(7, ..)));
        let hello =
            read(r#"{"hello":{"page":1,"session":"5f","after":null,"name":"","secret":"a"}}"#);
        assert!(matches!(hello, FromPage::Hello(Hello { after: None, next: None, .. })));
        assert!(matches!(read(r#""bye""#), FromPage::Bye));
        let line =
            Line { slot: 3, name: "ann".to_owned(), text: "hi".to_owned(), ..Line::default() };
        let lines = ToPage::Lines(0, 4, vec![line.clone(), Line { time: Some(9), ..line }]);
        assert_eq!(lines.text(), r#"{"lines":[0,4,[[3,"ann","hi"],[3,"ann","hi",9]]]}"#);
    }
}
