//! Small parsers for the commands that scripts run in loops.
//!
//! Building the flags of all commands would take most of the CPU time of a command such as `kv
//! get`. A small parser knows a single command. It decides only about lines that it accepts, so all
//! help texts and errors come from the complete parser.
//!
//! clap's `defer` is no alternative: it hides a command's flags from `environment`, and lets the
//! doc comment of the arguments replace the command's summary.

use std::ffi::OsString;

use clap::{Args, Command};

use super::{LogArgs, admin, chat, kv, lock, poll};

/// Adds the arguments of one command.
type AddArguments = fn(Command) -> Command;

/// The commands that have a small parser.
const COMMANDS: [(&str, AddArguments); 12] = [
    ("kv", kv::KvArgs::augment_args),
    ("chat", chat::ChatArgs::augment_args),
    ("poll", poll::PollArgs::augment_args),
    ("lock", lock::LockArgs::augment_args),
    ("unlock", lock::UnlockArgs::augment_args),
    ("ls", lock::LsArgs::augment_args),
    ("show", lock::ShowArgs::augment_args),
    ("check", lock::CheckArgs::augment_args),
    ("break", lock::BreakArgs::augment_args),
    ("tied", lock::TiedArgs::augment_args),
    ("status", admin::status::StatusArgs::augment_args),
    ("members", admin::members::MembersArgs::augment_args),
];

/// Returns a function that builds the small parser, if the line begins with a command that has one.
pub(super) fn parser_for(line: &[OsString]) -> Option<impl Fn() -> Command> {
    let word = line.get(1)?;
    let (name, add_arguments) = COMMANDS.into_iter().find(|(name, _)| word == *name)?;
    Some(move || {
        let program = LogArgs::augment_args(Command::new("indelible"));
        program.subcommand(add_arguments(Command::new(name)))
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    /// Returns the definition of a command, without the texts that describe the command itself.
    fn definition(mut program: Command, name: &str) -> String {
        program = program.version("1").max_term_width(100);
        program.build();
        let command = program.find_subcommand(name).expect(name).clone();
        let command = command.about(None).long_about(None).hide(false).display_order(0);
        format!("{command:#?}")
    }

    /// Fails if a name has the arguments of a different command, or if a small parser lacks a flag,
    /// a variable, a default or a setting of the complete one.
    #[test]
    fn small_parser_defines_its_command_like_the_complete_parser() {
        for (name, _) in COMMANDS {
            let line = ["indelible", name].map(OsString::from);
            let small = parser_for(&line).expect(name)();
            assert_eq!(small.get_subcommands().count(), 1);
            assert!(definition(small, name) == definition(Cli::command(), name), "{name}");
        }
    }

    /// Fails if a user sees the help or an error of a small parser.
    #[test]
    fn help_and_errors_come_from_the_complete_parser() {
        for (name, _) in COMMANDS {
            for flag in ["-h", "--help", "--no-such-flag"] {
                let line = ["indelible", name, flag].map(OsString::from);
                let (shown, _) = crate::cli::parse(&line).expect_err(flag);
                let (expected, _) =
                    crate::cli::parse_with(crate::cli::command, &line).expect_err(flag);
                assert_eq!(shown.to_string(), expected.to_string(), "{name} {flag}");
            }
        }
    }
}
