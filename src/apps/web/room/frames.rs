//! The messages between a page and its gateway: JSON, one message a text frame.
//!
//! `src/apps/web/page/session.js` has the rules by which a page loses no line and doubles none.

use axum::extract::ws::Utf8Bytes;
use serde::{Deserialize, Serialize};

use super::nodes::State;
use crate::services::chat::Message;
use crate::text::escape::{is_harmful, print};
use crate::wire::client::Entry;

/// The version of these messages. A page with another version must be loaded again.
pub(super) const VERSION: u32 = 1;

/// The maximum length of a line from a page, in bytes.
pub(super) const LINE_BYTES_MAX: usize = 4000;

/// The maximum length of a name, in characters.
pub(super) const NAME_MAX: usize = 32;

/// The maximum number of bytes of a text that pages show. `chat` sends longer ones.
const SHOWN_BYTES_MAX: usize = 8000;

/// The size of the lines in one message, in bytes; one line may exceed it. A page sees only whole
/// messages, so each must arrive well within its timeout, also over a slow link.
const PART_BYTES: usize = 16 << 10;

/// A message from a page.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FromPage {
    /// The first message of each connection.
    Hello(Hello),
    /// A line: its number in the session, the name of its writer, and its text.
    Say(u64, String, String),
    /// Asks for the lines before this slot.
    Older(u64),
    /// The name of the person, who wants to vote under it in this tab.
    Name(String),
    /// The answer to a poll.
    Vote(u64, bool),
    /// Opens a poll: the question, and the time for answers in seconds.
    Ask(String, u64),
    /// The page goes on under this session, which is new. Each line of the last one is answered.
    Session(String),
    /// The page closes, and each of its lines is answered.
    Bye,
}

/// The state of the page's session.
#[derive(Debug, Deserialize)]
pub(super) struct Hello {
    /// The [`VERSION`] of the page.
    pub(super) page: u32,
    /// The id of the session, 32 hexadecimal digits.
    pub(super) session: String,
    /// The number of the last answered line. Absent if the session has never sent a line.
    pub(super) after: Option<u64>,
    /// The first slot that the page does not show. Absent if it shows none.
    pub(super) next: Option<u64>,
    /// The name of the person; empty if it is not known yet.
    pub(super) name: String,
}

/// A message to a page.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ToPage {
    /// The first message of each connection.
    Room {
        name: String,
        page: u32,
        polls: bool,
        locks: bool,
        others: Vec<String>,
    },
    /// All lines from the first slot to the second, without that one.
    Lines(u64, u64, Vec<Line>),
    /// The same, as the answer to a page that asked for older lines. The parts of a long answer
    /// come from the newest to the oldest.
    Older(u64, u64, Vec<Line>),
    /// The page's line with this number is decided in this slot, if the cluster still knows it.
    Taken(u64, Option<u64>),
    State(State),
    Polls {
        open: Vec<OpenPoll>,
        past: Vec<PastPoll>,
    },
    People(People),
    Locks(Vec<HeldLock>),
    /// These services do not answer, so their panels may be out of date.
    Silent(Silent),
    /// The person votes in another window now.
    Elsewhere,
    /// The room has begun anew since the page was loaded: its log ends before the page does.
    Anew,
    /// A reason why something was not done, for the person.
    Sorry(String),
}

impl ToPage {
    pub(super) fn text(&self) -> Utf8Bytes {
        serde_json::to_string(self).expect("a message has only text and numbers").into()
    }
}

/// A slot, the name of the writer, and the text.
pub(super) type Line = (u64, String, String);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct OpenPoll {
    pub(super) id: u64,
    pub(super) question: String,
    pub(super) asked: u64,
    pub(super) voted: u64,
    /// The remaining time in milliseconds.
    pub(super) left: Option<u64>,
    /// Whether the poll asks this person.
    pub(super) mine: bool,
    /// The answer of this person.
    pub(super) answer: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct PastPoll {
    pub(super) id: u64,
    pub(super) question: String,
    pub(super) yes: u64,
    pub(super) no: u64,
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

/// Returns text for a page, with an escape for each character that misleads a reader.
pub(super) fn shown(bytes: &[u8]) -> String {
    let mut text = String::new();
    print(&mut text, &bytes[..bytes.len().min(SHOWN_BYTES_MAX)], |char| {
        is_harmful(char) && char != '\t'
    });
    if bytes.len() > SHOWN_BYTES_MAX {
        text += &format!(".. ({} bytes in all)", bytes.len());
    }
    text
}

/// Returns the lines of these entries.
pub(super) fn lines<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> Vec<Line> {
    let line = |entry: &Entry| {
        let message = Message::decode(&entry.body)?;
        Some((entry.slot.0, shown(&message.sender), shown(&message.text)))
    };
    entries.into_iter().filter_map(line).collect()
}

/// Splits the lines in the slots `first..next` into the contents of short messages, in order.
pub(super) fn parts(
    (mut first, next): (u64, u64),
    lines: impl IntoIterator<Item = Line>,
) -> Vec<(u64, u64, Vec<Line>)> {
    /// The bytes that JSON adds to a line, with its slot.
    const FRAMING: usize = 20;
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for line in lines {
        let size = line.1.len() + line.2.len() + FRAMING;
        if bytes + size > PART_BYTES && !part.is_empty() {
            parts.push((first, line.0, std::mem::take(&mut part)));
            (first, bytes) = (line.0, 0);
        }
        bytes += size;
        part.push(line);
    }
    parts.push((first, next, part));
    parts
}

/// Whether a person may have this name.
pub(super) fn is_name(name: &str) -> bool {
    let is_bad = |char: char| char == ':' || char.is_control();
    (1..=NAME_MAX).contains(&name.chars().count()) && !name.contains(is_bad)
}

/// Whether this text is a line. A line end within it would forge a second line in plain copies of
/// the log.
pub(super) fn is_line(text: &str) -> bool {
    let is_bad = |char: char| char.is_control() && char != '\t';
    text.len() <= LINE_BYTES_MAX && !text.contains(is_bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a page cannot be understood, or if a line can forge another one.
    #[test]
    fn pages_say_lines_and_names_only() {
        let say: FromPage = serde_json::from_str(r#"{"say":[7,"ann","hi"]}"#).expect("a line");
        assert!(matches!(say, FromPage::Say(7, name, text) if is_name(&name) && is_line(&text)));
        let hello = r#"{"hello":{"page":1,"session":"5f","after":null,"name":""}}"#;
        let hello: FromPage = serde_json::from_str(hello).expect("a hello");
        assert!(matches!(hello, FromPage::Hello(Hello { after: None, next: None, .. })));
        assert!(matches!(serde_json::from_str(r#""bye""#), Ok(FromPage::Bye)));
        for name in ["", "a:b", "a\nb", &"x".repeat(33)] {
            assert!(!is_name(name), "{name:?}");
        }
        assert!(is_name(&"\u{e9}".repeat(32)));
        for text in ["a\n3 bob: hi", "\u{1b}[2J", &"x".repeat(4001)] {
            assert!(!is_line(text), "{text:?}");
        }
        assert!(is_line("a\tb \u{5d0} <b>"));
    }

    #[test]
    fn long_and_strange_texts_are_shown_as_text() {
        assert_eq!(shown("<b>\u{202e}b\t".as_bytes()), "<b>\\u{202e}b\t");
        assert_eq!(shown(b"a\xff"), "a\\xff");
        assert_eq!(shown(&[b'x'; 8001]), "x".repeat(8000) + ".. (8001 bytes in all)");
    }
}
