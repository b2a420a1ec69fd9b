//! The messages between a page and its gateway: JSON, one message a text frame.
//!
//! A message is `{"kind": value}`, or `"kind"` if it has no value. Messages and fields are only
//! ever added, and a page ignores those that it does not know. Times are milliseconds since 1970.
//! `src/apps/web/page/session.js` has the rules by which a page loses no line and doubles none.
//!
//! A connection begins with [`Hello`]. The gateway answers with `locked` and closes, or with `room`
//! and then everything that the page shows. It sends `"alive"` every 2 s, also before `room`.
//!
//! A browser does not show a page why its WebSocket was refused. So the page sends `POST socket`:
//! the status 403 comes with the cause and the remedy as text. So does 503 if the gateway is
//! full, and 426 if it accepts the page, so that a proxy must have dropped the upgrade.

use axum::extract::ws::Utf8Bytes;
use serde::{Deserialize, Serialize};

use super::nodes::State;

/// The version of these messages. A page with another version must be loaded again.
pub(super) const VERSION: u32 = 1;

/// The size of the lines in one message, in bytes; one line may exceed it. A page sees only whole
/// messages, so each must arrive well within its timeout, also over a slow link.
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
    /// Asks for a page of past polls: the first one, or a `next`. Answered by one `results`.
    Results(Option<u64>),
    /// Chooses a name, and on an `all` cluster claims it for the secret. Answered by `you`.
    Name(String),
    /// Presents the moderator secret, once for each connection. Answered by `you`.
    Moderate(String),
    /// An action with an id of 32 random hexadecimal digits. Answered by `done`. The page keeps it
    /// until then, and repeats it after each `hello`. A repetition has no second effect. Actions,
    /// `name` and `moderate` take effect in the order in which they are sent.
    Do(String, Action),
    /// The answer to a yes/no poll, without `done`.
    Vote(u64, bool),
    /// Opens a yes/no poll, without `done`: the question, and the time for answers in seconds.
    Ask(String, u64),
    /// The page goes on under this session, which is new. Each line of the last one is answered.
    Session(String),
    /// The page closes, and each of its lines is answered.
    Bye,
}

/// A change other than a line, as in `{"do": ["5f..", {"vote": [7, 0]}]}`. Only `vote` and `ask`
/// without choices work on clusters other than `all`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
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
    /// Frees a name from its owner and from a block, as a moderator.
    Free(String),
    /// Blocks a name, as a moderator.
    Block(String),
}

/// The state of the page. All fields but `page`, `session` and `name` may be absent.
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
    /// The first slot that the page does not show. Absent if it shows none.
    pub(super) next: Option<u64>,
    /// The last `log` of a `room` message. The page keeps it with its session and its actions.
    pub(super) log: Option<String>,
    /// The name of the person; empty if it is not known yet. This claims no name: `you` reports
    /// whether the name still belongs to the secret.
    pub(super) name: String,
    /// The secret of the browser, 32 random hexadecimal digits, on every kind of cluster. A second
    /// device that has the same secret has the same name. Absent in pages of earlier releases.
    pub(super) secret: Option<String>,
    /// The join code, as the person has typed it.
    pub(super) code: Option<String>,
    /// The last `pass` of a `room` message. The page sends the code all the same.
    pub(super) pass: Option<String>,
    /// Whether the last of the messages `elsewhere` and `here` was `elsewhere`. The tab then leaves
    /// the name to the other window until that one closes.
    #[serde(default)]
    pub(super) elsewhere: bool,
}

/// A message to a page.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ToPage {
    /// The gateway does not admit the page, and closes the connection.
    Locked {
        why: Locked,
        /// The cause and the remedy, for the person.
        text: String,
    },
    /// The first message to an admitted page. It comes again when its `log` changes.
    Room(Greeting),
    /// The identity of the person: after `hello`, `name` and `moderate`, and when it changes.
    /// A page without a secret gets a refused name as `sorry` instead.
    You(You),
    /// All lines from the first slot to the second, without that one. Hidden lines are left out.
    Lines(u64, u64, Vec<Line>),
    /// The same, as the answer to `older`. The parts of a long answer come from the newest to the
    /// oldest. The first slot is 0 if there are no older lines.
    Older(u64, u64, Vec<Line>),
    /// The same, as the answer to `newer`. Without lines, the end of the log is reached.
    Newer(u64, u64, Vec<Line>),
    /// The same, as the answer to `around`. A slot that is not among the lines has no visible line.
    Around(u64, u64, Vec<Line>),
    /// The answer to `search`, with its `text` and `before`. The lines are the newest first, and
    /// there may be none. The search goes on with `next` as `before`, unless that is null.
    Found {
        text: String,
        before: Option<u64>,
        lines: Vec<Line>,
        next: Option<u64>,
    },
    /// The lines in these slots are hidden. The page removes them, and remembers the slots: an
    /// answer with such a line may still be under way. After `hello`, all from `first` on come.
    Hidden(Vec<u64>),
    /// The page's line with this number is decided in this slot, if the cluster still knows it.
    Taken(u64, Option<u64>),
    /// The page's line with this number is refused, for this reason. The number is used up.
    Refused(u64, String),
    /// The action with this id is done, or refused for this reason.
    Done(String, Option<String>),
    State(State),
    /// The open polls, and the last closed ones with the newest first.
    Polls {
        open: Vec<OpenPoll>,
        past: Vec<PastPoll>,
    },
    /// The answer to `results`, with the newest poll first. `next` is null on the last page.
    Results {
        before: Option<u64>,
        past: Vec<PastPoll>,
        next: Option<u64>,
    },
    People(People),
    Locks(Vec<HeldLock>),
    /// These services do not answer, so their panels may be out of date.
    Silent(Silent),
    /// The person votes in another window now. Never sent on an `all` cluster.
    Elsewhere,
    /// The other window has closed, and the person votes here again.
    Here,
    /// The log is not the one that the page knows. The page forgets its lines, its `log` and its
    /// actions, begins a new session for its unanswered lines, and connects again.
    Anew,
    /// A reason why something was not done or is delayed, for the person.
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
    /// Whether this is an `all` cluster: with times, owned names, hiding, choices, latecomers, and
    /// several lines in a message.
    pub(super) all: bool,
    /// Whether the gateway has a moderator secret.
    pub(super) moderation: bool,
    /// Whether a proxy gives the name, so that the person cannot choose one.
    pub(super) login: bool,
    /// Identifies the log; null until a node has answered. The text can change within one log, so
    /// only the gateway compares it.
    pub(super) log: Option<String>,
    /// With a join code: a token that lets the page back in without waiting behind wrong guesses.
    pub(super) pass: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct You {
    /// The name under which the person writes and votes; null if the person must choose one.
    pub(super) name: Option<String>,
    pub(super) moderator: bool,
    /// For a moderator: the names that are blocked.
    pub(super) blocked: Vec<String>,
    /// The reason why the name or the moderator secret was not accepted.
    pub(super) sorry: Option<String>,
}

/// A line, as `[slot, name, text]`, or `[slot, name, text, time]` if the log has its time. Name and
/// text are what [`shown`](super::text::shown) makes of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) slot: u64,
    pub(super) name: String,
    pub(super) text: String,
    pub(super) time: Option<u64>,
}

impl Line {
    /// Returns the approximate size of the line in a message, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.name.len() + self.text.len() + if self.time.is_some() { 34 } else { 20 }
    }
}

impl Serialize for Line {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Line { slot, name, text, time } = self;
        match time {
            Some(time) => (slot, name, text, time).serialize(serializer),
            None => (slot, name, text).serialize(serializer),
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
    /// Whether the poll takes latecomers. Then `asked` is only the number of people present.
    pub(super) latecomers: bool,
    pub(super) asked: u64,
    pub(super) voted: u64,
    /// The remaining time in milliseconds.
    pub(super) left: Option<u64>,
    /// Whether the poll asks this person.
    pub(super) mine: bool,
    /// The reason why it does not, for the person.
    pub(super) why: Option<&'static str>,
    /// Whether the name of this person has voted.
    pub(super) answered: bool,
    /// The index of this person's choice. It is null in spite of `answered` if the gateway cannot
    /// tell that the same browser has voted.
    pub(super) choice: Option<u8>,
    /// The same for a yes/no poll.
    pub(super) answer: Option<bool>,
    /// Whether this person may close the poll.
    pub(super) closable: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct PastPoll {
    pub(super) id: u64,
    pub(super) question: String,
    /// The choices; empty for yes/no.
    pub(super) choices: Vec<String>,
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
    pub(super) count: usize,
    /// The first names, in order.
    pub(super) names: Vec<String>,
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

/// Whether the polls and the locks do not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Silent {
    pub(super) polls: bool,
    pub(super) locks: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a message of a released page cannot be understood, or if a line without a time has
    /// a fourth element.
    #[test]
    fn released_messages_keep_their_form() {
        let read = |text| serde_json::from_str::<FromPage>(text).expect("a message");
        assert!(matches!(read(r#"{"say":[7,"ann","hi"]}"#), FromPage::Say(7, ..)));
        let hello = read(r#"{"hello":{"page":1,"session":"5f","after":null,"name":""}}"#);
        assert!(matches!(hello, FromPage::Hello(Hello { after: None, next: None, .. })));
        assert!(matches!(read(r#""bye""#), FromPage::Bye));
        let line = Line { slot: 3, name: "ann".to_owned(), text: "hi".to_owned(), time: None };
        let lines = ToPage::Lines(0, 4, vec![line.clone(), Line { time: Some(9), ..line }]);
        assert_eq!(lines.text(), r#"{"lines":[0,4,[[3,"ann","hi"],[3,"ann","hi",9]]]}"#);
    }
}
