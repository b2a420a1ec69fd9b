//! Hints for the commands, flags and arguments that new users guess.

use std::ffi::OsString;
use std::path::Path;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use super::common::paths::CLUSTER_FILE;
use super::common::shell::{self, quote_os};

/// Replaces clap's spelling suggestion with a specific hint, if there is one for this line.
pub(super) fn add(error: &mut Error, root: &Command, line: &[OsString]) {
    let command = line.iter().skip(1).find_map(|word| root.find_subcommand(word));
    let word = match error.kind() {
        ErrorKind::MissingRequiredArgument => return name_variables(error, command),
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(word)) = word else { return };
    let Some(program) = line.first().map(|path| shell::program_started_as(path)) else { return };
    let hint = match command {
        _ if word.starts_with('-') => for_flag(&program, command, word),
        Some(command) if error.kind() == ErrorKind::UnknownArgument => {
            for_argument(&program, command, word)
        }
        Some(command) if command.get_name() == "poll" => {
            Some(format!("to open a poll, run `{program} poll open -f FILE QUESTION`"))
        }
        _ => for_command(&program, word),
    };
    let Some(hint) = hint else { return };
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(hint)]));
}

/// Names the variables of a gateway's missing flags, because Compose and systemd pass no flags.
fn name_variables(error: &mut Error, command: Option<&Command>) {
    let Some(web) = command.filter(|command| command.get_name() == "web") else { return };
    let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg) else { return };
    let hint = |usage: &String| {
        let long = usage.strip_prefix("--")?.split(' ').next()?;
        let variable = web.get_arguments().find(|it| it.get_long() == Some(long))?.get_env()?;
        Some(StyledStr::from(format!("instead of --{long}, you can set {}", variable.display())))
    };
    let hints = missing.iter().filter_map(hint).collect();
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(hints));
}

fn for_command(program: &str, word: &str) -> Option<String> {
    Some(match word {
        "server" | "replica" | "serve" | "start" | "run" | "up" | "init" => format!(
            "`{program} local DIR` runs a whole cluster, and `{program} node -f FILE --id ID \
             --store DIR` runs one server (replica)"
        ),
        "stop" | "down" => {
            "to stop a node or a `local` cluster, press Ctrl-C or send it SIGTERM".to_owned()
        }
        "client" => format!(
            "the client commands are chat, lock and poll; for example, `{program} chat -f FILE`"
        ),
        "put" | "set" => format!("to store a value, run `{program} kv put -f FILE KEY VALUE`"),
        "get" => format!("to read a value, run `{program} kv get -f FILE KEY`"),
        "del" => format!("to delete a key, run `{program} kv del -f FILE KEY`"),
        "test" => format!("`{program} grade DIR` runs test cases"),
        _ => return None,
    })
}

fn for_flag(program: &str, command: Option<&Command>, flag: &str) -> Option<String> {
    let hint: &str = match (command.map(Command::get_name), flag) {
        (_, "-f") if command.is_none_or(takes_cluster_file) => {
            &format!("flags go after the command, as in `{program} poll ls -f FILE`")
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
    };
    Some(hint.to_owned())
}

/// Returns the hint for a word that the command takes only after a flag, or not at all.
fn for_argument(program: &str, command: &Command, word: &str) -> Option<String> {
    let path = Path::new(word);
    let is_cluster = word.ends_with(".toml") || path.join(CLUSTER_FILE).exists();
    if is_cluster && takes_cluster_file(command) {
        return Some(format!("pass the cluster file with a flag: -f {}", quote_os(path)));
    }
    let hint: &str = match command.get_name() {
        "chat" => &format!(
            "`chat` reads messages from standard input: echo hello | {program} chat -f FILE"
        ),
        "lock" => {
            "separate multiple locks with commas (NAME,NAME), and put -- before the command to run"
        }
        "handover" => "use --to ID to choose the new leader",
        "backup" => "use --to FILE to write a backup, or --check FILE to verify one",
        "node" | "format" => "specify the member with flags: -f FILE --id ID --store DIR",
        "local" => "`local` takes a single directory. --members N sets the size of a new cluster",
        "inspect" => &format!(
            "`inspect` reads a single store. To read all stores of a cluster, run `{program} audit \
             DIR`"
        ),
        "master" => &format!(
            "`master` runs a single script file. To run several scripts, use `{program} grade DIR`"
        ),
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
