//! Explains why the master ignores a script line, using only the script's text.

use super::parse::{CLIENTS_MAX, Command, SKIP_MAX, first_word};
use crate::cluster::MEMBERS_MAX;
use crate::text::terminal::harmless;

/// Each command with its arguments.
const COMMANDS: [(&str, &str); 8] = [
    ("start", "SERVERS CLIENTS"),
    ("sendMessage", "CLIENT TEXT"),
    ("crashServer", "SERVER"),
    ("restartServer", "SERVER"),
    ("allClear", ""),
    ("timeBombLeader", "MESSAGES"),
    ("skipSlots", "SLOTS"),
    ("printChatLog", "CLIENT"),
];

/// The number of bytes of a line that a report quotes.
const QUOTED_BYTES_MAX: usize = 60;

/// Checks the lines of a script in order.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// The numbers of servers and clients, after the first valid `start`.
    started: Option<(usize, usize)>,
}

impl Checker {
    /// Returns the report for the next line, if the master ignores it. Blank lines and comments
    /// get no report.
    pub(crate) fn check(&mut self, line: &[u8]) -> Option<String> {
        self.reason(line).map(|reason| report(line, &reason))
    }

    fn reason(&mut self, line: &[u8]) -> Option<String> {
        let Some(command) = Command::parse(line) else { return syntax_error(line) };
        let missing = |kind: &str, index: usize, count: usize| {
            (index >= count).then(|| match count {
                0 => format!("there is no {kind} {index}; the script started no {kind}s"),
                _ => format!("there is no {kind} {index}; the highest {kind} ID is {}", count - 1),
            })
        };
        match (self.started, command) {
            (None, Command::Start { nodes, .. }) if usize::from(nodes) > MEMBERS_MAX => {
                syntax_error(line)
            }
            (None, Command::Start { nodes, clients }) => {
                self.started = Some((nodes.into(), clients));
                None
            }
            (None, _) => Some("no valid `start` command precedes this line".to_owned()),
            (Some(_), Command::Start { .. }) => Some("the cluster is already started".to_owned()),
            (Some((_, clients)), Command::Send { client, .. } | Command::Print(client)) => {
                missing("client", client, clients)
            }
            (Some((nodes, _)), Command::Crash(node) | Command::Restart(node)) => {
                missing("server", node.into(), nodes)
            }
            (Some(_), Command::AllClear | Command::Bomb(_) | Command::Skip(_)) => None,
        }
    }
}

/// Formats the message that `line` is ignored for `reason`.
pub(super) fn report(line: &[u8], reason: &str) -> String {
    let line = line.trim_ascii();
    let (quoted, rest) = line.split_at(line.len().min(QUOTED_BYTES_MAX));
    let more = if rest.is_empty() { "" } else { "..." };
    format!("ignoring \"{}{more}\": {reason}", harmless(quoted))
}

/// Explains why a line is not a valid command.
fn syntax_error(line: &[u8]) -> Option<String> {
    let word = first_word(line);
    if word.is_empty() || word.starts_with(b"#") {
        return None;
    }
    let known = COMMANDS.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    Some(match known {
        None => "unknown command; see docs/master.md".to_owned(),
        Some((name, _)) if word != name.as_bytes() => {
            format!("unknown command; did you mean `{name}`?")
        }
        Some((name, arguments)) => {
            let numbers = match *name {
                "start" => format!("1 to {MEMBERS_MAX} servers and at most {CLIENTS_MAX} clients"),
                "skipSlots" => format!("a number from 0 to {SKIP_MAX}"),
                _ => "a non-negative integer".to_owned(),
            };
            format!("expected `{name} {arguments}`, with {numbers}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the reason names a highest ID although there are no clients.
    #[test]
    fn a_script_without_clients_has_no_highest_id() {
        let reason = Checker { started: Some((3, 0)) }.reason(b"printChatLog 0");
        assert_eq!(reason.as_deref(), Some("there is no client 0; the script started no clients"));
    }

    /// Fails if an ignored line gets no reason or a wrong one, or if a valid line is reported.
    #[test]
    fn each_ignored_line_has_its_reason() {
        let script = [
            ("allClear", "no valid `start`"),
            ("start 60000 1", "expected `start SERVERS CLIENTS`, with 1 to"),
            ("start 3 2\r\n", ""),
            (" \r\n", ""),
            ("# a comment", ""),
            ("\u{a0}\u{a0}# a comment", ""),
            ("crashServer\u{a0}x", "expected `crashServer SERVER`"),
            ("start 3 2", "already started"),
            ("crashserver 0\n", "ignoring \"crashserver 0\": unknown command; did you mean"),
            ("kill\x1b 0", "ignoring \"kill\\u{1b} 0\": unknown command; see"),
            ("crashServer 2", ""),
            ("restartServer 3", "there is no server 3; the highest server ID is 2"),
            ("sendMessage 1 hello", ""),
            ("sendMessage hello", "expected `sendMessage CLIENT TEXT`"),
            ("printChatLog 2", "there is no client 2"),
            ("skipSlots 4097", "from 0 to 4096"),
        ];
        let mut checker = Checker::default();
        for (line, expected) in script {
            let report = checker.check(line.as_bytes()).unwrap_or_default();
            assert_eq!(report.is_empty(), expected.is_empty(), "{line}: {report}");
            assert!(report.contains(expected), "{line}: {report}");
        }
    }
}
