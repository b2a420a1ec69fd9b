//! Tests that every command line recommended by a message or a help text parses.
//!
//! Messages quote commands between backticks, starting with `indelible` or with a format argument
//! for the binary. A quoted command is complete, except for placeholders in capitals (`ID`,
//! `FILE`). The tests find these commands in the sources and pass each to the real parser.

use std::path::Path;

use clap::{Command, CommandFactory};

use super::Cli;

/// Sample values for the placeholders in quoted commands.
const FILLED_IN: [(&str, &str); 6] = [
    ("ID", "0"),
    ("FILE", "a.toml"),
    ("DIR", "a"),
    ("HOST:PORT", "a:1"),
    ("SESSION", "0123456789abcdef0123456789abcdef"),
    ("{}", "0"),
];

/// The format arguments that stand for more than one value, each with a sample of its text.
const EXPANDED: [(&str, &str); 4] = [
    ("`{PROGRAM} ", "`indelible "),
    ("`{program} ", "`indelible "),
    ("{CLUSTER_FLAGS}", "-f FILE --cluster-id SESSION --certs DIR --tls prefer"),
    ("status {flags}", "status -f FILE --cluster-id SESSION --certs DIR"),
];

/// Fails if a recommended command lacks `--store`, or names a flag or command that was renamed.
#[test]
fn commands_in_messages_are_complete() {
    let mut found = 0;
    for (name, source) in sources(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src"))) {
        for command in quoted(&source) {
            found += 1;
            if let Err(error) = parse(&command) {
                panic!("src/{name} recommends `{command}`:\n{error}");
            }
        }
    }
    assert!(found > 50, "no advice was found in the sources");
}

/// Fails if a message names a flag that no command has.
#[test]
fn flags_in_messages_are_known() {
    let mut known = Vec::new();
    each_command(&Cli::command(), &mut |command| {
        for argument in command.get_arguments() {
            known.extend(argument.get_long().map(str::to_owned));
        }
    });
    known.extend(["help", "version"].map(str::to_owned));
    let mut found = 0;
    for (name, source) in sources(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src"))) {
        for flag in flags(&source) {
            found += 1;
            assert!(known.contains(&flag), "src/{name} speaks of --{flag}, which is no flag");
        }
    }
    assert!(found > 20, "no flag was found in the sources");
}

/// Fails if an example in a help text does not parse.
#[test]
fn examples_in_help_texts_work() {
    let mut found = 0;
    each_command(&Cli::command(), &mut |command| {
        let help = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
        for line in help.lines() {
            // Take the last program of a pipeline, without its trailing comment.
            let line = line.rsplit("| ").next().unwrap_or_default().trim();
            let line = line.split(" #").next();
            let Some(line) = line.filter(|line| line.starts_with("indelible ")) else { continue };
            found += 1;
            if let Err(error) = parse(line) {
                panic!("the help of {} has `{line}`:\n{error}", command.get_name());
            }
        }
    });
    assert!(found > 20, "no example was found");
}

fn each_command(command: &Command, visit: &mut dyn FnMut(&Command)) {
    visit(command);
    command.get_subcommands().for_each(|command| each_command(command, visit));
}

fn parse(line: &str) -> Result<(), clap::Error> {
    // Drop redirections, which the shell would handle.
    let line = line.split(" < ").next().and_then(|line| line.split(" > ").next());
    let line = line.unwrap_or_default();
    let mut words = Vec::new();
    for (at, piece) in line.split('"').enumerate() {
        match at % 2 {
            0 => words.extend(piece.split_whitespace().map(fill_in)),
            _ => words.push(piece.to_owned()),
        }
    }
    Cli::command().try_get_matches_from(words).map(drop)
}

fn fill_in(word: &str) -> String {
    let filled = FILLED_IN.iter().find(|(blank, _)| *blank == word);
    filled.map_or(word, |(_, value)| value).to_owned()
}

/// Returns each source file's name and code, without comments and tests. Split literals are joined.
fn sources(folder: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            let below = sources(&path).into_iter();
            found.extend(below.map(|(file, source)| (format!("{name}/{file}"), source)));
        } else if name.ends_with(".rs") && !name.contains("tests") && name != "advice.rs" {
            let source = std::fs::read_to_string(&path).expect("a source file");
            let code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
            let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
            let joined = lines.fold(String::new(), |all, line| match all.strip_suffix('\\') {
                Some(begun) => begun.to_owned() + line.trim_start(),
                None => all + "\n" + line,
            });
            found.push((name, joined));
        }
    }
    found
}

/// Returns the commands quoted in backticks, with format arguments reduced to `{}`.
fn quoted(source: &str) -> Vec<String> {
    let source = EXPANDED.iter().fold(source.to_owned(), |all, (from, to)| all.replace(from, to));
    let begun = source.split("`indelible ").skip(1);
    let ended = begun.map(|rest| rest.split('`').next().unwrap_or_default());
    ended.map(|command| format!("indelible {}", blank(command))).collect()
}

/// Replaces format arguments such as `{id}` and `{0}` by `{}`.
fn blank(command: &str) -> String {
    let mut pieces = command.split('{');
    let first = pieces.next().unwrap_or_default().to_owned();
    pieces.fold(first, |all, piece| all + "{}" + piece.split_once('}').map_or("", |it| it.1))
}

/// Returns the names of the flags that appear in string literals.
fn flags(source: &str) -> Vec<String> {
    let begun = source.match_indices("--").filter(|(at, _)| {
        source[..*at].ends_with(['"', ' ', '(', '`', '\'', '=']) && !source[..*at].ends_with("--")
    });
    let name = |(at, _): (usize, &str)| -> String {
        let rest = source[at + 2..].chars();
        rest.take_while(|it| it.is_ascii_alphanumeric() || *it == '-').collect()
    };
    // Skip lines of replay scripts and PEM files, which begin with more dashes.
    begun.map(name).filter(|name| name.starts_with(char::is_alphanumeric)).collect()
}
