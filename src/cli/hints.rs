//! Hints for the commands, flags and arguments that new users guess.

use std::ffi::OsString;
use std::path::Path;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use super::common::paths::CLUSTER_FILE;
use super::common::shell::{self, quote_os};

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
            Some("to open a poll, run `indelible poll open -f FILE QUESTION`".to_owned())
        }
        _ => for_command(word).map(str::to_owned),
    };
    let (Some(hint), Some(path)) = (hint, line.first()) else { return };
    let hint = shell::with_program(&hint, &shell::program_started_as(path));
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
        "stop" | "down" => "to stop a node or a `local` cluster, press Ctrl-C or send it SIGTERM",
        "client" => {
            "the client commands are chat, lock and poll; for example, `indelible chat -f FILE`"
        }
        "put" | "set" => "to store a value, run `indelible kv put -f FILE KEY VALUE`",
        "get" => "to read a value, run `indelible kv get -f FILE KEY`",
        "del" => "to delete a key, run `indelible kv del -f FILE KEY`",
        "test" => "`indelible grade DIR` runs test cases",
        _ => return None,
    })
}

fn for_flag(command: Option<&Command>, flag: &str) -> Option<&'static str> {
    Some(match (command.map(Command::get_name), flag) {
        (_, "-f") if command.is_none_or(takes_cluster_file) => {
            "flags go after the command, as in `indelible poll ls -f FILE`"
        }
        (Some("local"), "-f") => {
            "`local` takes a cluster directory, not -f FILE. To set the number of tolerated \
             failures, use --f N"
        }
        (_, "-f") => "this command does not take a cluster file (-f FILE)",
        (Some("local"), "--nodes" | "--replicas" | "-n") => {
            "--members N sets the size of a new cluster"
        }
        (Some("web"), "--port" | "--web") => "--listen PORT sets the port of the web UI",
        (Some("backup"), "--store") => {
            "use --from-store DIR to back up the store of a stopped member"
        }
        _ => return None,
    })
}

/// Returns the hint for a word that the command takes only after a flag, or not at all.
fn for_argument(command: &Command, word: &str) -> Option<String> {
    let path = Path::new(word);
    let is_cluster = word.ends_with(".toml") || path.join(CLUSTER_FILE).exists();
    if is_cluster && takes_cluster_file(command) {
        return Some(format!("pass the cluster file with a flag: -f {}", quote_os(path)));
    }
    let hint = match command.get_name() {
        "chat" => {
            let example = format!("echo hello | {} chat -f FILE", shell::program());
            return Some(format!("`chat` reads messages from standard input: {example}"));
        }
        "lock" => {
            "separate multiple locks with commas (NAME,NAME), and put -- before the command to run"
        }
        "handover" => "use --to ID to choose the new leader",
        "backup" => "use --to FILE to write a backup, or --check FILE to verify one",
        "node" | "format" => "specify the member with flags: -f FILE --id ID --store DIR",
        "local" => "`local` takes a single directory. --members N sets the size of a new cluster",
        "inspect" => {
            "`inspect` reads a single store. To read all stores of a cluster, run `indelible audit \
             DIR`"
        }
        "master" => {
            "`master` runs a single script file. To run several scripts, use `indelible grade DIR`"
        }
        "sim" => "use --seed N to run a single seed",
        "replay" => {
            "use --to FILE to choose the output file. To record a replay of your own cluster, pass \
             --replay FILE to `master`, `grade` or `local`"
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
            ("put color blue", "indelible kv put"),
            ("set color blue", "indelible kv put"),
            ("kv set color blue", "indelible kv put"),
            ("get color", "indelible kv get"),
            ("del color", "indelible kv del"),
            ("start", "indelible local"),
            ("client", "indelible chat"),
            ("local room -f 2", "--f N"),
            ("local room --nodes 5", "--members N"),
            ("status --f room.toml", "pass -f FILE"),
            ("status room.toml", "with a flag: -f room.toml"),
            ("-f room.toml chat", "flags go after the command"),
            ("poll -f room.toml ls", "flags go after the command"),
            ("poll Lunch?", "poll open"),
            ("sim -f room.toml", "does not take a cluster file"),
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
