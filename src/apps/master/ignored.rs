//! Explains why the master ignores or rejects a script line, using only the script's text.
//!
//! The assignment's scripts contain stray lines, and allow no extra output. A script with only the
//! assignment's commands therefore runs without its invalid lines. In an experiment, a skipped line
//! could turn the result into its opposite, so any invalid line ends the run. On a terminal, no
//! line does, because the user sees the report and can correct the line.

use super::parse::{
    CLIENTS_MAX, Command, Experiment, SKIP_MAX, before_comment, first_word, has_digit, is_number,
    words,
};
use crate::cluster::MEMBERS_MAX;
use crate::text::terminal::harmless;
use crate::tools::local::driven::TEXT_BYTES_MAX;

/// Each command with its arguments.
const COMMANDS: [(&str, &str); 8] = [
    ("start", "SERVERS CLIENTS"),
    ("sendMessage", "CLIENT TEXT"),
    ("crashServer", "SERVER..."),
    ("restartServer", "SERVER..."),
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

/// The number of typing errors up to which a word counts as the name of an experiment's command.
const TYPOS_MAX: usize = 2;

/// A line that the master cannot execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The number of the line.
    pub(crate) line: usize,
    pub(crate) report: String,
    /// Whether the run ends. Otherwise, the master ignores the line.
    pub(crate) is_fatal: bool,
}

/// Checks the lines of a script in order.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// The numbers of servers and clients, after the first valid `start`.
    started: Option<(usize, usize)>,
    tracks_disks: bool,
    is_interactive: bool,
    /// Whether the script has used a command for experiments.
    is_experiment: bool,
    /// The number and the rejection of the first ignored line, in case such a command follows.
    first_ignored: Option<(usize, String)>,
}

impl Checker {
    pub(super) fn new(is_interactive: bool) -> Checker {
        Checker { is_interactive, ..Checker::default() }
    }

    /// Checks the line with this number. Blank lines and comments are no problem.
    pub(crate) fn check(&mut self, number: usize, line: &[u8]) -> Option<Problem> {
        if self.is_interactive {
            let report = report(line, &self.reason(line)?);
            return Some(Problem { line: number, report, is_fatal: false });
        }
        self.is_experiment |= intended_experiment(line).is_some();
        if let Some(reason) = self.reason(line) {
            let rejection = rejection(line, &reason);
            let is_fatal = is_never_ignored(line) || self.must_reject(number, &rejection);
            let report = if is_fatal { rejection } else { report(line, &reason) };
            return Some(Problem { line: number, report, is_fatal });
        }
        let (earlier, rejection) = self.first_ignored.take_if(|_| self.is_experiment)?;
        let report = format!(
            "{rejection}. Invalid lines are errors, because line {number} has a command for \
             experiments"
        );
        Some(Problem { line: earlier, report, is_fatal: true })
    }

    /// Records an invalid line, and returns whether it ends the run.
    pub(super) fn must_reject(&mut self, number: usize, rejection: &str) -> bool {
        if !self.is_experiment {
            self.first_ignored.get_or_insert_with(|| (number, rejection.to_owned()));
        }
        self.is_experiment
    }

    /// Whether a valid `trackDisks` was among the lines so far.
    pub(crate) fn tracks_disks(&self) -> bool {
        self.tracks_disks
    }

    fn reason(&mut self, line: &[u8]) -> Option<String> {
        let Some(command) = Command::parse(line) else {
            return syntax_error(line, self.is_interactive);
        };
        let missing = |kind: &str, index: usize, count: usize| {
            (index >= count).then(|| match count {
                0 => format!("there is no {kind} {index}; the script started no {kind}s"),
                _ => format!("there is no {kind} {index}; the highest {kind} ID is {}", count - 1),
            })
        };
        match (self.started, command) {
            (_, Command::Start { nodes, .. }) if usize::from(nodes) > MEMBERS_MAX => {
                syntax_error(line, self.is_interactive)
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
            (Some(_), Command::Send { text, .. }) if text.len() > TEXT_BYTES_MAX => Some(format!(
                "cannot send a message of {} bytes: the limit is {TEXT_BYTES_MAX}",
                text.len()
            )),
            (Some((_, clients)), Command::Send { client, .. } | Command::Print(client)) => {
                missing("client", client, clients)
            }
            (Some((nodes, _)), Command::Crash(listed) | Command::Restart(listed)) => {
                listed.iter().find_map(|node| missing("server", node.0.into(), nodes))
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
                Experiment::Partition(side)
                    if side.iter().map(|it| usize::from(it.0)).eq(0..nodes) =>
                {
                    Some(
                        "the listed servers form one side, so it cannot have all of them"
                            .to_owned(),
                    )
                }
                Experiment::Fault(_, victims) | Experiment::Partition(victims) => {
                    victims.iter().find_map(|node| missing("server", node.0.into(), nodes))
                }
            },
        }
    }
}

/// Returns the entry of [`EXPERIMENTS`] that a line is meant as, even if the line is misspelled.
fn intended_experiment(line: &[u8]) -> Option<&'static (&'static str, &'static str)> {
    let first = first_word(line);
    if first.starts_with(b"#") || COMMANDS.iter().any(|(name, _)| first == name.as_bytes()) {
        return None;
    }
    let letters = |text: &[u8]| -> Vec<u8> {
        text.iter().filter(|byte| byte.is_ascii_alphabetic()).map(u8::to_ascii_lowercase).collect()
    };
    let one_word = letters(first);
    let two_words: Vec<u8> = words(line).take(2).flat_map(letters).collect();
    // The closest name wins.
    (0..=TYPOS_MAX).find_map(|typos| {
        EXPERIMENTS.iter().find(|(name, _)| {
            let name = letters(name.as_bytes());
            two_words == name || strsim::generic_levenshtein(&one_word, &name) <= typos
        })
    })
}

/// Returns whether an invalid line cannot be one of the assignment's stray lines: it is a `start`
/// beyond the limits, or a list of servers.
fn is_never_ignored(line: &[u8]) -> bool {
    let has_two_numbers = words(line).skip(1).take_while(|word| is_number(word)).nth(1).is_some();
    match first_word(line) {
        b"start" => {
            let is_within_limits = matches!(Command::parse(line),
                Some(Command::Start { nodes, .. }) if usize::from(nodes) <= MEMBERS_MAX);
            has_two_numbers && !is_within_limits
        }
        b"crashServer" | b"restartServer" => is_meant_as_list(line),
        _ => false,
    }
}

/// Returns whether the arguments of a line look like a list of servers, as in `1 7`, `1,2`, `1,` or
/// `server 1`. A single invalid argument, such as `1x`, does not.
fn is_meant_as_list(line: &[u8]) -> bool {
    let is_list = |word: &[u8]| {
        let numbers = word.split(|byte| !byte.is_ascii_digit()).filter(|it| !it.is_empty());
        numbers.count() > 1 || (has_digit(word) && word.contains(&b','))
    };
    let mut arguments = before_comment(line).skip(1);
    arguments.next().is_some_and(is_list) || arguments.any(has_digit)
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
fn syntax_error(line: &[u8], is_interactive: bool) -> Option<String> {
    let word = first_word(line);
    if word.is_empty() || word.starts_with(b"#") {
        return None;
    }
    let mut commands = COMMANDS.iter().chain(&EXPERIMENTS);
    let known = commands.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    let known = known.or_else(|| intended_experiment(line));
    Some(match known {
        None if is_interactive => "unknown command; `help` lists the commands".to_owned(),
        None => "unknown command; see docs/master.md".to_owned(),
        Some((name, _)) if word != name.as_bytes() => {
            format!("unknown command; did you mean `{name}`?")
        }
        Some((name, "")) => format!("`{name}` takes no arguments"),
        Some((name, arguments)) => {
            let numbers = match *name {
                "start" => format!("1 to {MEMBERS_MAX} servers and at most {CLIENTS_MAX} clients"),
                "skipSlots" => format!("a number from 0 to {SKIP_MAX}"),
                _ if arguments.ends_with("...") => {
                    "one or more non-negative integers, separated by spaces".to_owned()
                }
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
        let mut checker = Checker { started: Some((3, 0)), ..Checker::default() };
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
            ("crashServer\u{a0}x", "expected `crashServer SERVER...`"),
            ("start 3 2", "already started"),
            ("crashserver 0\n", "\"crashserver 0\": unknown command; did you mean"),
            ("kill\x1b 0", "\"kill\\u{1b} 0\": unknown command; see"),
            ("crashServer 2", ""),
            ("restartServer 3", "there is no server 3; the highest server ID is 2"),
            ("sendMessage 1 hello", ""),
            ("sendMessage hello", "expected `sendMessage CLIENT TEXT`"),
            ("printChatLog 2", "there is no client 2"),
            ("skipSlots 4097", "from 0 to 4096"),
        ];
        let mut checker = Checker::default();
        for (line, expected) in script {
            let reason = checker.reason(line.as_bytes());
            let report = reason.map(|it| rejection(line.as_bytes(), &it)).unwrap_or_default();
            assert_eq!(report.is_empty(), expected.is_empty(), "{line}: {report}");
            assert!(report.contains(expected), "{line}: {report}");
        }
    }

    /// Returns the line at which a script ends with an error, and that error. Lines end with `;`.
    fn failure(script: &str) -> Option<(usize, Problem)> {
        let mut checker = Checker::default();
        (1..).zip(script.split(';')).find_map(|(number, line)| {
            Some((number, checker.check(number, line.as_bytes()).filter(|it| it.is_fatal)?))
        })
    }

    /// Fails if a mistake that would change the result of a script is ignored.
    #[test]
    fn mistakes_end_the_run() {
        let long = format!("start 3 1;printText;sendMessage 0 {}", "x".repeat(TEXT_BYTES_MAX + 1));
        let cases = [
            ("trackDisks;start 3 1;allclear", "did you mean `allClear`"),
            ("start 3 1;partition 0;crashServer 3", "there is no server 3"),
            (&long, "cannot send a message"),
            ("start 3 1;partion 0", "did you mean `partition`"),
            ("start 3 1;partition: 0", "did you mean `partition`"),
            ("start 3 1;partition(0,1)", "did you mean `partition`"),
            ("start 3 1;ignoreFsyncs 0", "did you mean `ignoreFsync`"),
            ("start 3 1;cut_pwoer 0", "did you mean `cutPower`"),
            ("start 3 1;heal partition", "did you mean `healPartition`"),
            ("start 3 1;partition 2 1 0 1", "cannot have all of them"),
            ("start 64 1", "1 to 63 servers"),
            ("start 0 1", "1 to 63 servers"),
            ("start 3 1001", "at most 1000 clients"),
            ("start 3 1;start 99999999999999999999 1", "1 to 63 servers"),
            ("start 3 1;crashServer 1 3", "there is no server 3"),
            ("start 3 1;restartServer 99999 1", "expected `restartServer SERVER...`"),
            ("start 3 1;crashServer 1, 2", "separated by spaces"),
            ("start 3 1;crashServer 1,2", "separated by spaces"),
            ("start 3 1;crashServer 1,", "separated by spaces"),
            ("start 3 1;crashServer 0 1,2", "separated by spaces"),
            ("start 3 1;crashServer 0-2", "separated by spaces"),
            ("start 3 1;crashServer server 1", "separated by spaces"),
            ("start 3 1;crashServer 1 after 2 seconds", "separated by spaces"),
            ("start 3 1;restartServer 0 and 1", "separated by spaces"),
        ];
        for (script, reason) in cases {
            let (at, Problem { line, report, .. }) = failure(script).expect(script);
            let last = script.split(';').count();
            assert_eq!((at, line), (last, last), "{report}");
            assert!(report.starts_with("cannot execute") && report.contains(reason), "{report}");
        }
    }

    /// Fails if the error comes too early or too late, or does not name the invalid line.
    #[test]
    fn an_experiment_fails_for_an_earlier_invalid_line() {
        let (at, problem) = failure("start 3 1;hello;help;allClear;partition 0").expect("an error");
        assert_eq!((at, problem.line), (5, 2));
        assert!(problem.report.starts_with("cannot execute \"hello\""), "{problem:?}");
    }

    /// Fails if a typed line ends the run, or if a valid line is blamed for an earlier one.
    #[test]
    fn no_typed_line_ends_the_run() {
        let mut checker = Checker::new(true);
        let lines =
            ["start 0 1", "start 3 1", "hello", "partition 0", "crashServer 1,2", "partion"];
        let is_fatal = lines.map(|line| checker.check(1, line.as_bytes()).map(|it| it.is_fatal));
        assert_eq!(is_fatal, [Some(false), None, Some(false), None, Some(false), Some(false)]);
        assert!(!checker.must_reject(1, "the line is too long"));
    }

    /// Fails if a stray line ends a script that has only the assignment's commands.
    #[test]
    fn the_assignments_scripts_may_have_stray_lines() {
        let script = "start;start 3;start -1 1;start 63 1000;start 3 1;printLog 0;print 0;?;\
                      crashServer 63;crashServer 1 # and 2;crashserver 0;restart 0;crash 0;\
                      crashServer 1x;crashServer -1;crashServer 1 now, please;crashServer 63 now;\
                      skipSlots 4097;#partition 0;sendMessage 0 partition;start client 0";
        assert_eq!(failure(script), None);
    }
}
