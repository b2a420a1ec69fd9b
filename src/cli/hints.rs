//! Hints for the commands, flags and arguments that new users guess.

use std::ffi::OsString;
use std::path::Path;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use super::common::paths::CLUSTER_FILE;
use super::common::shell::quote_os;

/// Replaces clap's spelling suggestion with a specific hint, if there is one for this line.
pub(super) fn add(error: &mut Error, program: &Command, line: &[OsString]) {
    let word = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(word)) = word else { return };
    let command = line.iter().skip(1).find_map(|word| program.find_subcommand(word));
    let hint = match command {
        _ if word.starts_with('-') => for_flag(command, word).map(str::to_owned),
        Some(command) if error.kind() == ErrorKind::UnknownArgument => for_argument(command, word),
        Some(command) if command.get_name() == "poll" => {
            Some("`indelible poll open -f FILE QUESTION` asks a question".to_owned())
        }
        _ => for_command(word).map(str::to_owned),
    };
    let Some(hint) = hint else { return };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(hint)]));
}

fn for_command(word: &str) -> Option<&'static str> {
    Some(match word {
        "server" | "replica" | "serve" | "start" | "run" | "up" | "init" => {
            "`indelible local DIR` runs a whole cluster, and `indelible node -f FILE --id ID \
             --store DIR` runs one server (replica)"
        }
        "stop" | "down" => "Ctrl-C or SIGTERM stops a member, or a cluster that `local` runs",
        "client" => "the clients are chat, lock and poll, as in `indelible chat -f FILE`",
        "test" => "`indelible grade DIR` runs test cases",
        _ => return None,
    })
}

fn for_flag(command: Option<&Command>, flag: &str) -> Option<&'static str> {
    Some(match (command.map(Command::get_name), flag) {
        (_, "-f") if command.is_none_or(takes_cluster_file) => {
            "flags follow the command, as in `indelible poll ls -f FILE`"
        }
        (Some("local"), "-f") => "give the folder of the cluster. A number of failures is --f N",
        (_, "-f") => "this command reads no cluster file (-f FILE)",
        (Some("local"), "--nodes" | "--replicas" | "-n") => {
            "--members N sets the size of a new cluster"
        }
        (Some("web"), "--port" | "--web") => "--listen PORT sets the port of the page",
        (Some("backup"), "--store") => "--from-store DIR reads stopped members",
        _ => return None,
    })
}

/// Returns the hint for a word that the command takes only after a flag, or not at all.
fn for_argument(command: &Command, word: &str) -> Option<String> {
    let path = Path::new(word);
    let is_cluster = word.ends_with(".toml") || path.join(CLUSTER_FILE).exists();
    if is_cluster && takes_cluster_file(command) {
        return Some(format!("name the cluster with a flag: -f {}", quote_os(path)));
    }
    let hint = match command.get_name() {
        "chat" => "chat sends the lines of standard input: echo hello | indelible chat -f FILE",
        "lock" => "write NAME,NAME for several locks, and -- before the command to run",
        "handover" => "--to ID names the next leader",
        "backup" => "--to FILE names the backup to write, and --check FILE one to read",
        "node" | "format" => "name the member with flags: -f FILE --id ID --store DIR",
        "local" => "`local` takes one folder. --members N sets the size of a new cluster",
        "inspect" => "`inspect` reads one store. `indelible audit DIR` reads those of a cluster",
        "master" => "`master` runs one script, such as a file with `start 3 2`. `grade` runs many",
        "sim" => "--seed N runs one seed",
        "replay" => {
            "--to FILE names the page to write. For the page of your own run, give --replay FILE \
             to `master`, `grade` or `local`"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// Whether a command, or one below it, has the flag `-f`.
fn takes_cluster_file(command: &Command) -> bool {
    command.get_arguments().any(|argument| argument.get_short() == Some('f'))
        || command.get_subcommands().any(takes_cluster_file)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    /// Fails if a wrong guess gets only the parser's message, or the hint of another command.
    #[test]
    fn wrong_guesses_get_a_hint() {
        let cases = [
            ("server --id 0", "indelible node"),
            ("start", "indelible local"),
            ("client", "indelible chat"),
            ("local room -f 2", "--f N"),
            ("local room --nodes 5", "--members N"),
            ("status --f room.toml", "give -f FILE"),
            ("status room.toml", "with a flag: -f room.toml"),
            ("-f room.toml chat", "flags follow the command"),
            ("poll -f room.toml ls", "flags follow the command"),
            ("poll Lunch?", "poll open"),
            ("sim -f room.toml", "reads no cluster file"),
            ("chat -f room.toml hello", "standard input"),
            ("lock x echo", "-- before the command"),
            ("web --port 8080", "--listen PORT"),
            ("replay one.test", "--replay FILE"),
        ];
        for (line, hint) in cases {
            let words = ["indelible"].into_iter().chain(line.split(' '));
            let words: Vec<OsString> = words.map(OsString::from).collect();
            let mut error = Cli::command().try_get_matches_from(&words).expect_err(line);
            add(&mut error, &Cli::command(), &words);
            assert!(error.to_string().contains(hint), "{line}: {error}");
        }
    }
}
