//! Environment variables in place of flags.
//!
//! Each flag has a variable. People and containers set `1` for yes and an empty value for "not
//! set", and some variables select a cluster that a flag selects in another way. So the command
//! line is parsed twice: first to find out which flags are given, and then with only those
//! variables that count beside these flags.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, PathBufValueParser, Resettable, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::args::ClusterArgs;
use super::home;

/// The error of the parser, help included, and the variables that it is about.
pub(crate) type Unparsed = (clap::Error, Vec<String>);

/// Parses a command line, which begins with the name of the program.
///
/// # Errors
///
/// If the parser refuses the line, or prints help.
pub(crate) fn parse(command: fn() -> Command, line: &[OsString]) -> Result<ArgMatches, Unparsed> {
    // Help is an error that nothing can ignore.
    let given = command().ignore_errors(true).try_get_matches_from(line);
    let given = given.map_err(|error| (error, Vec::new()))?;
    let mut settled = settle(command(), &given);
    settled.clone().try_get_matches_from(line).map_err(|error| {
        // Without this, an argument cannot print its own name.
        settled.build();
        let variables = blamed(&error, &settled, &given);
        (error, variables)
    })
}

/// Returns the command with only those variables that count beside the given flags.
fn settle(command: Command, given: &ArgMatches) -> Command {
    // Of `lock ls` only the flags of `ls` count.
    let is_aside = given.subcommand().is_some() && command.is_args_conflicts_with_subcommands_set();
    let counts = |arg: &&Arg| {
        !is_aside && arg.get_env().is_some_and(|name| counts(&command, arg, name, given))
    };
    let counting: Vec<_> = command.get_arguments().filter(counts).map(Arg::get_id).collect();
    let counting: Vec<_> = counting.into_iter().cloned().collect();
    let command = command.mut_args(|arg| {
        let is_set = counting.contains(arg.get_id());
        as_people_write(if is_set { arg } else { arg.env(Resettable::Reset) })
    });
    match given.subcommand() {
        Some((name, given)) => command.mut_subcommand(name, |command| settle(command, given)),
        None => command,
    }
}

/// Whether the variable of an argument is set, and no given flag makes it redundant.
fn counts(command: &Command, arg: &Arg, name: &OsStr, given: &ArgMatches) -> bool {
    let Some(value) = std::env::var_os(name) else { return false };
    let is_no = || matches!(BoolishValueParser::new().parse_ref(command, None, &value), Ok(false));
    if value.as_encoded_bytes().trim_ascii().is_empty()
        || matches!(arg.get_action(), ArgAction::SetTrue) && is_no()
    {
        return false;
    }
    let excludes = |one: &Arg, other: &Arg| {
        command.get_arg_conflicts_with(one).iter().any(|it| it.get_id() == other.get_id())
    };
    let mut flags = command.get_arguments().filter(|flag| is_given(flag, given));
    let is_excluded = flags.any(|flag| excludes(flag, arg) || excludes(arg, flag));
    !is_excluded && !ClusterArgs::is_said_by_flags(command, arg, &value, given)
}

/// Whether an argument is on the command line.
pub(crate) fn is_given(arg: &Arg, given: &ArgMatches) -> bool {
    given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
}

/// Returns the argument with a parser that knows `yes`, `1`, and `~` for the home folder.
fn as_people_write(arg: Arg) -> Arg {
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        arg.value_parser(BoolishValueParser::new())
    } else if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        arg.value_parser(PathBufValueParser::new().try_map(home::expand))
    } else {
        arg
    }
}

/// Returns the variables, with their values, that have set the flags of an error.
fn blamed(error: &clap::Error, command: &Command, given: &ArgMatches) -> Vec<String> {
    let mut named = Vec::new();
    for context in [ContextKind::InvalidArg, ContextKind::PriorArg].map(|kind| error.get(kind)) {
        if let Some(ContextValue::String(flag)) = context {
            named.push(flag.clone());
        } else if let Some(ContextValue::Strings(flags)) = context {
            named.extend_from_slice(flags);
        }
    }
    let (mut command, mut given, mut found) = (command, given, Vec::new());
    loop {
        for arg in command.get_arguments() {
            if let Some(name) = arg.get_env()
                && let Some(value) = std::env::var_os(name)
                && named.contains(&arg.to_string())
                && !is_given(arg, given)
            {
                let mut variable = OsString::from(name);
                variable.push("=");
                variable.push(value);
                found.push(variable.display().to_string());
            }
        }
        let Some((name, below)) = given.subcommand() else { return found };
        let Some(next) = command.find_subcommand(name) else { return found };
        (command, given) = (next, below);
    }
}
