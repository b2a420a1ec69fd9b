//! The commands of the master program, and their parser.
//!
//! The parser is lenient: lines may have trailing whitespace, the last newline may be missing, and
//! messages need not be UTF-8. Any Unicode blank separates words, because scripts are pasted from
//! web pages. The module [`text`](crate::text) handles the encoding of the whole script, and
//! `ignored` decides whether a line that is not a command ends the run.

use std::collections::BTreeSet;

use crate::paxos::NodeId;

/// A command of the master program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Start a cluster with these numbers of nodes and clients.
    Start {
        /// The number of nodes.
        nodes: u16,
        /// The number of clients.
        clients: usize,
    },
    /// Have a client send a message.
    Send {
        /// The index of the client.
        client: usize,
        /// The message: any bytes, possibly none.
        text: Vec<u8>,
    },
    /// Kill these nodes at once.
    Crash(Vec<NodeId>),
    /// Restart these dead nodes, one after the other.
    Restart(Vec<NodeId>),
    /// Wait until the system is idle.
    AllClear,
    /// Have the leader kill itself after this number of messages.
    Bomb(u64),
    /// Have the leader leave this number of slots empty.
    Skip(u64),
    /// Print the chat log of a client.
    Print(usize),
    /// A command that the assignment does not define.
    Experiment(Experiment),
}

/// A command for experiments with disks and partitions. The master never ignores such a command,
/// because the output would then seem to be the result of a fault that has not happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Experiment {
    /// Print the messages in the store of a dead node.
    PrintDisk(NodeId),
    /// Kill a client.
    CrashClient(usize),
    /// Start a dead client with an empty memory.
    RestartClient(usize),
    /// Intercept the fsync calls of all nodes.
    TrackDisks,
    /// Inject a fault into the tracked disks of these nodes.
    Fault(DiskFault, Vec<NodeId>),
    /// Disconnect these nodes from all others, and end any earlier partition.
    Partition(Vec<NodeId>),
    /// Reconnect all nodes.
    HealPartition,
    /// Print this text as a line.
    PrintText(Vec<u8>),
}

/// A fault of a tracked disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Fsync calls no longer return.
    Stall,
    /// Fsync calls succeed without effect.
    IgnoreFsync,
    /// The node dies, and the disk loses what was not fsynced.
    CutPower,
}

/// The maximum number of clients in one run. Each client is a process.
pub const CLIENTS_MAX: usize = 1000;

/// Maximum slots to leave empty at once, which is the leader's limit of undecided slots.
pub const SKIP_MAX: u64 = 4096;

impl Command {
    /// Parses a line, with or without its line end. Returns `None` if the line is not a command.
    #[must_use]
    pub fn parse(line: &[u8]) -> Option<Command> {
        // Other blanks at the end may belong to a message.
        let mut words = Words(line.trim_ascii_end());
        match words.word() {
            b"start" => {
                let (nodes, clients) = (words.number()?, words.number()?);
                let is_fine = nodes > 0 && clients <= CLIENTS_MAX as u64;
                let nodes = u16::try_from(nodes).ok().filter(|_| is_fine)?;
                Some(Command::Start { nodes, clients: clients as usize })
            }
            b"sendMessage" => {
                let client = words.index()?;
                Some(Command::Send { client, text: words.rest().to_vec() })
            }
            b"crashServer" => words.leading_nodes().map(Command::Crash),
            b"restartServer" => words.leading_nodes().map(Command::Restart),
            b"allClear" => Some(Command::AllClear),
            b"timeBombLeader" => words.number().map(Command::Bomb),
            b"skipSlots" => words.number().filter(|count| *count <= SKIP_MAX).map(Command::Skip),
            b"printChatLog" => words.index().map(Command::Print),
            b"printText" => Some(Command::Experiment(Experiment::PrintText(words.rest().to_vec()))),
            name => Experiment::parse(name, words).map(Command::Experiment),
        }
    }
}

impl Experiment {
    fn parse(name: &[u8], mut arguments: Words<'_>) -> Option<Experiment> {
        let numbers = arguments.all_numbers()?;
        let node = |number: &u64| u16::try_from(*number).ok().map(NodeId);
        let nodes = || {
            let nodes: BTreeSet<NodeId> = numbers.iter().map(node).collect::<Option<_>>()?;
            Some(Vec::from_iter(nodes))
        };
        let fault = |fault| Some(Experiment::Fault(fault, nodes()?));
        match (name, &numbers[..]) {
            (b"printDisk", [number]) => node(number).map(Experiment::PrintDisk),
            (b"crashClient", &[client]) => client.try_into().ok().map(Experiment::CrashClient),
            (b"restartClient", &[client]) => client.try_into().ok().map(Experiment::RestartClient),
            (b"trackDisks", []) => Some(Experiment::TrackDisks),
            (b"stallDisk", [_, ..]) => fault(DiskFault::Stall),
            (b"ignoreFsync", [_, ..]) => fault(DiskFault::IgnoreFsync),
            (b"cutPower", [_, ..]) => fault(DiskFault::CutPower),
            (b"partition", [_, ..]) => nodes().map(Experiment::Partition),
            (b"healPartition", []) => Some(Experiment::HealPartition),
            _ => None,
        }
    }
}

/// Returns the first word of a line; it is empty if the line is blank.
pub(super) fn first_word(line: &[u8]) -> &[u8] {
    Words(line).word()
}

/// Iterates over the words of a line.
pub(super) fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Words(line);
    std::iter::repeat_with(move || rest.word()).take_while(|word| !word.is_empty())
}

/// Iterates over the words of a line that precede a comment.
pub(super) fn before_comment(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    words(line).take_while(|word| !word.starts_with(b"#"))
}

pub(super) fn has_digit(word: &[u8]) -> bool {
    word.iter().any(u8::is_ascii_digit)
}

/// Returns whether a word consists of digits, however large its value is.
pub(super) fn is_number(word: &[u8]) -> bool {
    !word.is_empty() && word.iter().all(u8::is_ascii_digit)
}

/// Returns the length in bytes of the blank with which a text begins, if it begins with one.
fn leading_blank(text: &[u8]) -> Option<usize> {
    /// The no-break space of Windows-1252 and ISO 8859, which begins no character of UTF-8.
    const NO_BREAK_SPACE: u8 = 0xa0;
    if text.first() == Some(&NO_BREAK_SPACE) {
        return Some(1);
    }
    // Only the first character is decoded, because the line may be long.
    let start = &text[..text.len().min(char::MAX.len_utf8())];
    let first = start.utf8_chunks().next()?.valid().chars().next()?;
    let has_no_width = matches!(first, '\u{200b}' | '\u{2060}' | '\u{feff}');
    (first.is_whitespace() || has_no_width).then(|| first.len_utf8())
}

/// The rest of a line.
struct Words<'l>(&'l [u8]);

impl<'l> Words<'l> {
    /// Takes the next word; it is empty at the end of the line.
    fn word(&mut self) -> &'l [u8] {
        while let Some(length) = leading_blank(self.0) {
            self.0 = &self.0[length..];
        }
        let end = (0..self.0.len()).find(|at| leading_blank(&self.0[*at..]).is_some());
        let (word, rest) = self.0.split_at(end.unwrap_or(self.0.len()));
        self.0 = rest;
        word
    }

    /// Takes the next word and returns it as a number. Only digits are allowed.
    fn number(&mut self) -> Option<u64> {
        let word = self.word();
        std::str::from_utf8(word).ok().filter(|_| is_number(word))?.parse().ok()
    }

    /// Takes at least one node ID, up to the first word that is not a number. The later words must
    /// contain no digit, because the author may have meant it as a further node.
    fn leading_nodes(&mut self) -> Option<Vec<NodeId>> {
        let mut nodes = Vec::new();
        while is_number(first_word(self.0)) {
            nodes.push(NodeId(self.number()?.try_into().ok()?));
        }
        let has_later_digit = before_comment(self.0).any(has_digit);
        (!nodes.is_empty() && !has_later_digit).then_some(nodes)
    }

    /// Takes all words up to the end of the line or a comment. Each must be a number.
    fn all_numbers(&mut self) -> Option<Vec<u64>> {
        let mut numbers = Vec::new();
        while !matches!(first_word(self.0), [] | [b'#', ..]) {
            numbers.push(self.number()?);
        }
        Some(numbers)
    }

    fn index(&mut self) -> Option<usize> {
        self.number()?.try_into().ok()
    }

    /// Returns the rest of the line after exactly one blank.
    fn rest(&self) -> &'l [u8] {
        &self.0[leading_blank(self.0).unwrap_or(0)..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(client: usize, text: &[u8]) -> Option<Command> {
        Some(Command::Send { client, text: text.to_vec() })
    }

    #[test]
    fn every_command_is_known() {
        let cases: [(&[u8], Command); 10] = [
            (b"start 5 3", Command::Start { nodes: 5, clients: 3 }),
            (b"start 1 0", Command::Start { nodes: 1, clients: 0 }),
            (b"crashServer 4", Command::Crash(vec![NodeId(4)])),
            (b"crashServer 2 1 now # not 0", Command::Crash(vec![NodeId(2), NodeId(1)])),
            (b"restartServer 0", Command::Restart(vec![NodeId(0)])),
            (b"allClear", Command::AllClear),
            (b"timeBombLeader 0", Command::Bomb(0)),
            (b"skipSlots 3", Command::Skip(3)),
            (b"skipSlots 0", Command::Skip(0)),
            (b"printChatLog 2", Command::Print(2)),
        ];
        for (line, command) in cases {
            for end in [&b""[..], b"\n", b"\r\n", b"  \t\r\n", b" "] {
                let line = [line, end].concat();
                assert_eq!(Command::parse(&line), Some(command.clone()), "{}", line.escape_ascii());
            }
        }
    }

    /// Fails if a list loses a server or keeps a repeat, or if a comment counts as an argument.
    #[test]
    fn a_disk_fault_takes_a_list_of_servers() {
        let cut = Experiment::Fault(DiskFault::CutPower, vec![NodeId(0), NodeId(2)]);
        assert_eq!(Command::parse(b"cutPower 2 0  2 # not 1\r\n"), Some(Command::Experiment(cut)));
    }

    #[test]
    fn a_text_loses_only_one_leading_blank_and_trailing_blanks() {
        let cases: [(&[u8], Option<Command>); 13] = [
            (b"sendMessage 0 hello world", said(0, b"hello world")),
            (b"sendMessage 1  two  blanks ", said(1, b" two  blanks")),
            (b"sendMessage 1 \t tab first", said(1, b"\t tab first")),
            (b"sendMessage 2 hello \t \r\n", said(2, b"hello")),
            (b"sendMessage 2 a\rb\r\r\n", said(2, b"a\rb")),
            (b"sendMessage 0 3 1: hm", said(0, b"3 1: hm")),
            (b"sendMessage 0 allClear", said(0, b"allClear")),
            (b"sendMessage 0 \xff\x00\xc3(", said(0, b"\xff\x00\xc3(")),
            (
                "sendMessage 0 gr\u{fc}\u{df} \u{a0}".as_bytes(),
                said(0, "gr\u{fc}\u{df} \u{a0}".as_bytes()),
            ),
            (b"sendMessage 7", said(7, b"")),
            (b"sendMessage 7 ", said(7, b"")),
            (b"sendMessage 7    \r\n", said(7, b"")),
            (b"sendMessage 0012 x", said(12, b"x")),
        ];
        for (line, expected) in cases {
            assert_eq!(Command::parse(line), expected, "{}", line.escape_ascii());
        }
    }

    /// Fails if a blank of a web page hides a command, or if a message loses such a blank.
    #[test]
    fn any_blank_separates_words_and_a_text_stays_as_typed() {
        let blanks = ["\u{a0}", "\u{2003}", "\u{202f}", "\u{3000}", "\u{200b}", "\u{feff}"];
        for blank in blanks.map(str::as_bytes).into_iter().chain([&b"\xa0"[..]]) {
            let pasted =
                |line: &str| line.split(' ').map(str::as_bytes).collect::<Vec<_>>().join(blank);
            for line in ["start 3 2", "  crashServer  1 ", "allClear ", "printChatLog 0", " "] {
                assert_eq!(
                    Command::parse(&pasted(line)),
                    Command::parse(line.as_bytes()),
                    "{line}"
                );
            }
            assert_eq!(Command::parse(&pasted("sendMessage 1  a b ")), said(1, &pasted(" a b ")));
        }
    }

    #[test]
    fn what_is_no_command_is_passed_over() {
        let cases: [&[u8]; 28] = [
            b"",
            b"\n",
            b" \t\r\n",
            b"# a remark",
            b"allclear",
            b"allClear2",
            b"start",
            b"start 3",
            b"start 0 2",
            b"start three 2",
            b"start 3 -2",
            b"start 99999 1",
            b"start 3 1001",
            b"sendMessage",
            b"sendMessage hello",
            b"sendMessage -1 hello",
            b"sendMessage 0x hello",
            b"sendMessage 1.5 hello",
            b"sendMessage 99999999999999999999999 hello",
            b"crashServer",
            b"crashServer +1",
            b"crashServer 65536",
            b"restartServer x",
            b"timeBombLeader",
            b"timeBombLeader -1",
            b"skipSlots many",
            b"skipSlots 4097",
            b"printChatLog \xff",
        ];
        for line in cases {
            assert_eq!(Command::parse(line), None, "{}", line.escape_ascii());
        }
    }
}
