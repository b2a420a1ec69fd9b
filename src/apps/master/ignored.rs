//! Explains why the master ignores or rejects a script line, using only the script's text.

use super::parse::{CLIENTS_MAX, Command, Experiment, SKIP_MAX, first_word};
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

/// The same for each [`Experiment`].
const EXPERIMENTS: [(&str, &str); 10] = [
    ("printDisk", "SERVER"),
    ("crashClient", "CLIENT"),
    ("restartClient", "CLIENT"),
    ("trackDisks", ""),
    ("stallDisk", "SERVER..."),
    ("ignoreFsync", "SERVER..."),
    ("cutPower", "SERVER..."),
    ("partition", "SERVER..."),
    ("healPartition", ""),
    ("printText", "TEXT"),
];

/// The number of bytes of a line that a report quotes.
const QUOTED_BYTES_MAX: usize = 60;

/// Checks the lines of a script in order.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// The numbers of servers and clients, after the first valid `start`.
    started: Option<(usize, usize)>,
    tracks_disks: bool,
}

impl Checker {
    /// Returns the report for the next line, if the master cannot execute it. Blank lines and
    /// comments get no report.
    pub(crate) fn check(&mut self, line: &[u8]) -> Option<String> {
        let describe = if is_experiment(line) { rejection } else { report };
        self.reason(line).map(|reason| describe(line, &reason))
    }

    /// Whether a valid `trackDisks` was among the lines so far.
    pub(crate) fn tracks_disks(&self) -> bool {
        self.tracks_disks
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
            (None, Command::Experiment(Experiment::TrackDisks)) => {
                let is_repeated = std::mem::replace(&mut self.tracks_disks, true);
                is_repeated.then(|| "the disks are already tracked".to_owned())
            }
            (None, Command::Experiment(Experiment::PrintText(_))) => None,
            (None, _) => Some("no valid `start` command precedes this line".to_owned()),
            (Some(_), Command::Start { .. }) => Some("the cluster is already started".to_owned()),
            (Some((_, clients)), Command::Send { client, .. } | Command::Print(client)) => {
                missing("client", client, clients)
            }
            (Some((nodes, _)), Command::Crash(node) | Command::Restart(node)) => {
                missing("server", node.into(), nodes)
            }
            (Some(_), Command::AllClear | Command::Bomb(_) | Command::Skip(_)) => None,
            (Some((nodes, clients)), Command::Experiment(experiment)) => match experiment {
                Experiment::TrackDisks => Some("this command must come before `start`".to_owned()),
                Experiment::PrintDisk(node) => missing("server", node.0.into(), nodes),
                Experiment::CrashClient(client) | Experiment::RestartClient(client) => {
                    missing("client", client, clients)
                }
                Experiment::Fault(..) if !self.tracks_disks => {
                    Some("this command requires `trackDisks` before `start`".to_owned())
                }
                Experiment::HealPartition | Experiment::PrintText(_) => None,
                Experiment::Fault(_, victims) | Experiment::Partition(victims) => {
                    victims.iter().find_map(|node| missing("server", node.0.into(), nodes))
                }
            },
        }
    }
}

/// Returns whether a line is meant as an [`Experiment`], even if the line is invalid.
pub(super) fn is_experiment(line: &[u8]) -> bool {
    EXPERIMENTS.iter().any(|(name, _)| first_word(line).eq_ignore_ascii_case(name.as_bytes()))
}

/// Formats the message that `line` is ignored for `reason`.
pub(super) fn report(line: &[u8], reason: &str) -> String {
    format!("ignoring {}: {reason}", quote(line))
}

/// Formats the message that `line` ends the run for `reason`.
pub(super) fn rejection(line: &[u8], reason: &str) -> String {
    format!("cannot execute {}: {reason}", quote(line))
}

fn quote(line: &[u8]) -> String {
    let line = line.trim_ascii();
    let (quoted, rest) = line.split_at(line.len().min(QUOTED_BYTES_MAX));
    let more = if rest.is_empty() { "" } else { "..." };
    format!("\"{}{more}\"", harmless(quoted))
}

/// Explains why a line is not a valid command.
fn syntax_error(line: &[u8]) -> Option<String> {
    let word = first_word(line);
    if word.is_empty() || word.starts_with(b"#") {
        return None;
    }
    let mut commands = COMMANDS.iter().chain(&EXPERIMENTS);
    let known = commands.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    Some(match known {
        None => "unknown command; see docs/master.md".to_owned(),
        Some((name, _)) if word != name.as_bytes() => {
            format!("unknown command; did you mean `{name}`?")
        }
        Some((name, "")) => format!("`{name}` takes no arguments"),
        Some((name, arguments)) => {
            let numbers = match *name {
                "start" => format!("1 to {MEMBERS_MAX} servers and at most {CLIENTS_MAX} clients"),
                "skipSlots" => format!("a number from 0 to {SKIP_MAX}"),
                _ if arguments.ends_with("...") => "one or more non-negative integers".to_owned(),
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
        let mut checker = Checker { started: Some((3, 0)), tracks_disks: false };
        let reason = checker.reason(b"printChatLog 0");
        assert_eq!(reason.as_deref(), Some("there is no client 0; the script started no clients"));
    }

    /// Fails if an ignored line gets no reason or a wrong one, or if a valid line is reported.
    #[test]
    fn each_ignored_line_has_its_reason() {
        let script = [
            ("allClear", "no valid `start`"),
            ("start 60000 1", "expected `start SERVERS CLIENTS`, with 1 to"),
            ("cutPower 0", "cannot execute \"cutPower 0\": no valid `start`"),
            ("trackDisks 1", "takes no arguments"),
            ("trackDisks", ""),
            ("trackDisks", "already tracked"),
            ("start 3 2\r\n", ""),
            ("trackDisks", "must come before `start`"),
            ("stallDisk", "expected `stallDisk SERVER...`, with one or more"),
            ("ignoreFsync 0,1", "expected `ignoreFsync SERVER...`"),
            ("cutPower 0 3", "there is no server 3"),
            ("cutpower 0", "cannot execute \"cutpower 0\": unknown command; did you mean"),
            ("printDisk 0 1", "expected `printDisk SERVER`"),
            ("printDisk 3", "there is no server 3"),
            ("restartClient 2", "there is no client 2"),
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
