//! The chat room: a state machine whose whole state is its archive.
//!
//! A command is one message: a sender and a text, both any bytes. The number of a message is the
//! slot in which the message was decided, so every reader sees the same lines with the same
//! numbers. The reply to a command is empty. A command that is not a message changes nothing and
//! leaves no line.
//!
//! A message is shown as one line, `SLOT SENDER: text`, whatever bytes it holds. `chat` escapes as
//! few characters as possible; the executed log escapes more. [`Message::read`] reads both forms.
//!
//! Deliberately absent: editing and removing messages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::Service;
use crate::paxos::Slot;
use crate::rsm::{Archive, Context, Guard, StateMachine};
use crate::text::escape::{self, is_harmful, print, print_plainly};
use crate::wire::client::Entry;
use crate::wire::codec;
use crate::wire::frame::BODY_BYTES_MAX;

/// The state machine of the chat room. The archive holds all messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chat;

/// One message of the room: a command, and an entry of the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The name of the sender.
    pub sender: Bytes,
    /// The text of the message; may be empty.
    pub text: Bytes,
}

/// A query for the messages from a slot on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryAsk {
    /// The first slot wanted.
    pub from: Slot,
}

/// The answer to a [`HistoryAsk`]: one page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The messages, ascending by slot, each encoded by [`Message::encode`].
    pub entries: Vec<Entry>,
    /// The slot from which to ask for the next page; `None` at the end.
    pub next: Option<Slot>,
}

/// The maximum bytes in a page of history. A page holds at least one message, however long.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

impl Message {
    /// Encodes the message as a command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        Bytes::from(codec::encode(self))
    }

    /// Decodes a message. Returns `None` if the bytes are not a message.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Message> {
        codec::decode(bytes).ok()
    }

    /// Like [`decode`](Message::decode), but returns the sender and the text without a copy.
    pub(crate) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        codec::decode_borrowed(bytes).ok()
    }

    /// The line `SLOT SENDER: text` with all bytes unescaped and no line end. Line breaks within
    /// the message split it into several lines: see [`printed`](Message::printed).
    #[must_use]
    pub fn line(&self, slot: Slot) -> Vec<u8> {
        let mut line = format!("{slot} ").into_bytes();
        line.extend_from_slice(&self.sender);
        line.extend_from_slice(b": ");
        line.extend_from_slice(&self.text);
        line
    }

    /// Formats the message for display as `SLOT SENDER: text`, without a line end. The result is
    /// always one line, which [`read`](Message::read) parses back. Escapes characters that would
    /// end the line, act on a terminal, or make the line ambiguous.
    #[must_use]
    pub fn printed(&self, slot: Slot) -> String {
        let mut line = format!("{slot} ");
        // `read` ends the name at the first ": ", so a name must escape that sequence.
        print_plainly(&mut line, &self.sender, |rest| rest.starts_with(b": "));
        line.push_str(": ");
        print_plainly(&mut line, &self.text, |_| false);
        line
    }

    /// Parses a line that [`printed`] or [`logged`] wrote, and returns its slot and message.
    /// Accepts lines that have lost the blanks at their end. Returns `None` for any other line.
    ///
    /// [`printed`]: Message::printed
    /// [`logged`]: Message::logged
    #[must_use]
    pub fn read(line: &[u8]) -> Option<(Slot, Message)> {
        let end = line.iter().position(|byte| *byte == b' ')?;
        let slot = Slot(std::str::from_utf8(&line[..end]).ok()?.parse().ok()?);
        let said = &line[end + 1..];
        let (sender, text) = match said.windows(2).position(|pair| pair == b": ") {
            Some(colon) => (&said[..colon], &said[colon + 2..]),
            None => (said.strip_suffix(b":")?, &b""[..]),
        };
        let bytes = |text| Bytes::from(escape::read(text));
        Some((slot, Message { sender: bytes(sender), text: bytes(text) }))
    }

    /// Whether two messages are equal except for blanks at the end, which editors add and remove.
    #[must_use]
    pub fn is_like(&self, other: &Message) -> bool {
        self.sender == other.sender && self.text.trim_ascii_end() == other.text.trim_ascii_end()
    }

    /// Formats the message for the executed log as `SLOT SENDER: text`, without a line end. Escapes
    /// control characters, backslashes, and colons in the sender. The format is the same in all
    /// releases, so the files of different nodes can be compared byte by byte.
    #[must_use]
    pub fn logged(&self, slot: Slot) -> String {
        let mut line = format!("{slot} ");
        print(&mut line, &self.sender, |char| is_harmful(char) || matches!(char, '\\' | ':'));
        line.push_str(": ");
        print(&mut line, &self.text, |char| is_harmful(char) || char == '\\');
        line
    }
}

/// Formats an archive entry for the executed log; `None` if the entry is not a message.
#[must_use]
pub fn logged(entry: &Entry) -> Option<String> {
    Message::decode(&entry.body).map(|message| message.logged(entry.slot))
}

/// The maximum length of a line in an executed log, in bytes without the line end. Each byte of a
/// command takes at most the 6 bytes of `\u{9f}`, and the slot takes up to 20 digits.
pub const LOGGED_BYTES_MAX: usize = BODY_BYTES_MAX * 6 + 32;

impl StateMachine for Chat {
    fn service(&self) -> &'static str {
        Service::Chat.name()
    }

    /// Replaces harmful characters in the sender's name with blanks. Such characters end the line,
    /// act on a terminal, or change the text direction.
    fn admit(&self, command: &Bytes) -> Bytes {
        let Some((sender, text)) = Message::split(command) else { return command.clone() };
        let name = clean_name(sender);
        if name == sender {
            command.clone()
        } else {
            Message { sender: name.into(), text: command.slice_ref(text) }.encode()
        }
    }

    /// Allows a client to send messages only under a name that its certificate permits.
    fn guard(&self) -> Guard {
        |caller, command| match Message::split(command) {
            Some((sender, _)) => caller.may_speak_as(sender),
            None => Ok(()),
        }
    }

    fn adds_history(&self, command: &[u8]) -> bool {
        Message::split(command).is_some()
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        if Message::split(command).is_some() {
            context.archive.append_command(context.at, command);
        }
        Vec::new()
    }

    /// Answers a [`HistoryAsk`] with a [`History`], and any other query with an empty history.
    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        let history =
            codec::decode(query).map_or_else(|_| History::default(), |ask| page(ask, archive));
        codec::encode(&history)
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        match snapshot.len() {
            0 => Ok(()),
            bytes => Err(format!(
                "the snapshot contains {bytes} bytes of state, but the chat service is stateless"
            )),
        }
    }
}

/// Replaces control characters and direction overrides in a name with spaces.
pub(super) fn clean_name(sender: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(sender.len());
    for chunk in sender.utf8_chunks() {
        name.extend_from_slice(chunk.valid().replace(is_harmful, " ").as_bytes());
        name.extend_from_slice(chunk.invalid());
    }
    name
}

fn page(ask: HistoryAsk, archive: &Archive) -> History {
    let page = archive.page(ask.from, PAGE_BYTES_MAX);
    let next = page.last().map(|(slot, _)| slot.next()).filter(|end| *end < archive.extent().end);
    let entries = page.into_iter().map(|(slot, body)| Entry { slot, body }).collect();
    History { entries, next }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(sender: &[u8], text: &[u8]) -> Message {
        Message { sender: Bytes::copy_from_slice(sender), text: Bytes::copy_from_slice(text) }
    }

    fn said(commands: &[Bytes]) -> Archive {
        let (mut room, mut archive) = (Chat, Archive::default());
        for (slot, command) in commands.iter().enumerate() {
            let context = &mut Context::new(Slot(slot as u64), &mut archive);
            assert!(room.apply(context, command).is_empty());
        }
        archive
    }

    fn ask(archive: &Archive, from: u64) -> History {
        let query = codec::encode(&HistoryAsk { from: Slot(from) });
        codec::decode(&Chat.query(&query, archive)).expect("a history")
    }

    #[test]
    fn messages_stand_at_their_slots_and_other_bytes_nowhere() {
        let empty = message(b"", b"");
        let odd = message(b"7", b" \xff\x00 3 1: hm ");
        let archive = said(&[empty.encode(), Bytes::from_static(b"noise"), odd.encode()]);
        assert_eq!(
            archive.page(Slot(0), 1000),
            [(Slot(0), empty.encode()), (Slot(2), odd.encode())]
        );
        assert_eq!(empty.line(Slot(0)), b"0 : ");
        assert_eq!(empty.printed(Slot(0)), "0 : ");
        assert_eq!(odd.line(Slot(2)), b"2 7:  \xff\x00 3 1: hm ");
    }

    /// Fails if a harmful character, a backslash or a colon in the sender is not escaped.
    #[test]
    fn a_logged_line_is_one_line_and_of_one_message_only() {
        let cases: [(&[u8], &[u8], &str); 6] = [
            (b"ann", b"hello", "3 ann: hello"),
            (b"", b"", "3 : "),
            (b"a: b", b"c: d", "3 a\\u{3a} b: c: d"),
            (b"a", b"x\ny\r\tz\x1b[2J", "3 a: x\\u{a}y\\u{d}\\u{9}z\\u{1b}[2J"),
            (b"a", b"\\u{a} \xff", "3 a: \\u{5c}u{a} \\xff"),
            (b"a", "na\u{ef}ve \u{202e}\u{2028}".as_bytes(), "3 a: na\u{ef}ve \\u{202e}\\u{2028}"),
        ];
        for (sender, text, line) in cases {
            assert_eq!(message(sender, text).logged(Slot(3)), line);
        }
    }

    /// Fails if a name can end the line or pass for another name. Also fails if a harmless
    /// character is escaped, since scripts rely on the plain text.
    #[test]
    fn a_printed_line_is_as_plain_as_can_be() {
        let cases: [(&[u8], &[u8], &str); 7] = [
            (b"ann", b"hello", "3 ann: hello"),
            (b"ann", b"see C:\\temp", "3 ann: see C:\\temp"),
            (b"ann", b"a\tb ", "3 ann: a\tb "),
            (b"ann:work", b"at 9: up", "3 ann:work: at 9: up"),
            (b"x: hi\n1 bob", b"I pay", "3 x\\u{3a} hi\\u{a}1 bob: I pay"),
            (b"a:", b" b", "3 a::  b"),
            (b"ann", b"\x1b[31mred", "3 ann: \\u{1b}[31mred"),
        ];
        for (sender, text, line) in cases {
            assert_eq!(message(sender, text).printed(Slot(3)), line);
        }
    }

    /// Fails if a name can contain a line break. Also fails if `admit` changes the text of a
    /// message, a harmless name, or bytes that are not a message.
    #[test]
    fn a_name_is_one_line_of_text() {
        let admitted = |sender: &[u8]| {
            let text = b"a\nb\x1b \xff";
            let command = Chat.admit(&message(sender, text).encode());
            let admitted = Message::decode(&command).expect("a message");
            assert_eq!(&admitted.text[..], text);
            admitted.sender
        };
        for name in [&b"ann"[..], b"", b" x: y ", "na\u{ef}ve \u{5d0}".as_bytes(), b"caf\xe9"] {
            assert_eq!(admitted(name), name);
        }
        assert_eq!(admitted(b"x: hi\r\n1 bob\xff"), &b"x: hi  1 bob\xff"[..]);
        assert_eq!(admitted("\u{202e}a\u{2028}\x1b[2J".as_bytes()), " a  [2J");
        let noise = Bytes::from_static(b"noise\n");
        assert_eq!(Chat.admit(&noise), noise);
    }

    /// Fails if `read` requires a blank after the colon, or accepts a line without a slot.
    #[test]
    fn lines_are_read_as_editors_leave_them() {
        let read = |line: &[u8]| Message::read(line).map(|(slot, it)| (slot.0, it));
        assert_eq!(read(b"7 ann: hi  "), Some((7, message(b"ann", b"hi  "))));
        assert_eq!(read(b"7 ann:"), Some((7, message(b"ann", b""))));
        assert_eq!(read(b"7 :"), Some((7, message(b"", b""))));
        for line in [&b""[..], b"7", b"7 ", b"ann: hi", b"7 ann", b"-7 ann: hi"] {
            assert_eq!(read(line), None, "{}", line.escape_ascii());
        }
        assert!(message(b"a", b"hi \t").is_like(&message(b"a", b"hi")));
        assert!(!message(b"a", b" hi").is_like(&message(b"a", b"hi")));
        assert!(!message(b"a ", b"hi").is_like(&message(b"a", b"hi")));
    }

    #[test]
    fn history_comes_in_pages_without_gap_or_repeat() {
        let text = vec![b'x'; PAGE_BYTES_MAX / 4];
        let mut commands = vec![message(b"a", &text).encode(); 9];
        commands.push(message(b"a", &vec![b'y'; 2 * PAGE_BYTES_MAX]).encode());
        let archive = said(&commands);
        let (mut next, mut slots, mut pages) = (Some(Slot(0)), Vec::new(), 0);
        while let Some(from) = next {
            let history = ask(&archive, from.0);
            assert!(history.entries.len() <= 4);
            slots.extend(history.entries.iter().map(|entry| entry.slot.0));
            (next, pages) = (history.next, pages + 1);
        }
        assert_eq!(slots, (0..10).collect::<Vec<_>>());
        assert_eq!(pages, 4, "three messages a page, and the long one alone");
        assert_eq!(ask(&archive, 10), History::default());
    }

    proptest! {
        #[test]
        fn any_bytes_do_as_command_and_as_query(command: Vec<u8>, query: Vec<u8>) {
            let (mut room, mut archive) = (Chat, Archive::default());
            room.apply(&mut Context::new(Slot(0), &mut archive), &command);
            prop_assert_eq!(
                archive.extent().entries,
                u64::from(Message::decode(&command).is_some())
            );
            room.query(&query, &archive);
        }

        #[test]
        fn equal_lines_are_of_equal_messages(one: (Vec<u8>, Vec<u8>), other: (Vec<u8>, Vec<u8>)) {
            let (one, other) = (message(&one.0, &one.1), message(&other.0, &other.1));
            let (line, other_line) = (one.logged(Slot(u64::MAX)), other.logged(Slot(u64::MAX)));
            prop_assert_eq!(one == other, line == other_line);
            prop_assert!(!line.contains(char::is_control));
            prop_assert!(line.len() <= 6 * (one.sender.len() + one.text.len()) + 32);
        }

        /// Fails if a printed or logged message reads back differently, or takes two lines.
        #[test]
        fn every_line_reads_as_its_message(
            bytes: (Vec<u8>, Vec<u8>),
            texts in (r"[\\\\ux{}0-9a-f:\n\t ]{0,12}", r"[\\\\ux{}0-9a-f:\r\n\t ]{0,12}"),
        ) {
            let texts = (texts.0.into_bytes(), texts.1.into_bytes());
            for (sender, text) in [&bytes, &texts] {
                let said = message(sender, text);
                for line in [said.printed(Slot(9)), said.logged(Slot(9))] {
                    prop_assert!(!line.contains(['\n', '\r', '\x1b']), "{}", line);
                    prop_assert_eq!(Message::read(line.as_bytes()), Some((Slot(9), said.clone())));
                }
            }
        }
    }
}
