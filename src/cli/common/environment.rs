//! Environment variables in place of flags.
//!
//! Each flag has an environment variable. `1` means yes, and an empty value means "not set". A
//! variable may also conflict with a given flag, such as by selecting another cluster. The command
//! line is therefore parsed twice. The first pass finds the given flags, and the second pass uses
//! only the variables that those flags do not override.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, PathBufValueParser, Resettable, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::args::ClusterArgs;
use super::{home, paths};
use crate::cluster::{Access, Cluster};
use crate::wire::cluster_id::ClusterId;

/// A parser error or help request, and the environment variables that caused the error.
pub(crate) type Unparsed = (clap::Error, Vec<String>);

/// Parses a command line, which begins with the name of the program.
///
/// # Errors
///
/// If the parser refuses the line, or prints help.
pub(crate) fn parse(
    command: impl Fn() -> Command,
    line: &[OsString],
) -> Result<ArgMatches, Unparsed> {
    // clap returns `--help` as an error even with `ignore_errors`.
    let given = command().ignore_errors(true).try_get_matches_from(line);
    let given = given.map_err(|error| (error, Vec::new()))?;
    let settled = || filter_env(command(), &given);
    settled().try_get_matches_from(line).map_err(|error| {
        let mut settled = settled();
        // An `Arg` can only be formatted after `build`.
        settled.build();
        let variables = causing_variables(&error, &settled, &given);
        (error, variables)
    })
}

/// Returns the command without the environment variables that are unset or overridden by flags.
fn filter_env(command: Command, given: &ArgMatches) -> Command {
    // With a subcommand such as `lock ls`, the variables of `lock` itself are ignored.
    let is_aside = given.subcommand().is_some() && command.is_args_conflicts_with_subcommands_set();
    let counts = |arg: &&Arg| {
        !is_aside && arg.get_env().is_some_and(|name| counts(&command, arg, name, given))
    };
    let counting: Vec<_> = command.get_arguments().filter(counts).map(Arg::get_id).collect();
    let counting: Vec<_> = counting.into_iter().cloned().collect();
    let command = command.mut_args(|arg| {
        let is_set = counting.contains(arg.get_id());
        with_lenient_parser(if is_set { arg } else { arg.env(Resettable::Reset) })
    });
    match given.subcommand() {
        Some((name, given)) => command.mut_subcommand(name, |command| filter_env(command, given)),
        None => command,
    }
}

/// Whether an argument's environment variable is set, and no given flag overrides it.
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
    !is_excluded && !ClusterArgs::is_overridden_by_flags(command, arg, given)
}

/// Warns if the addresses of `cluster` have overridden a variable with its cluster file, and the
/// command therefore accepts peers that the file excludes. `id` is the value of `--cluster-id`.
pub(crate) fn warn_of_ignored_file(cluster: &Cluster, id: Option<ClusterId>) {
    let Some(value) = std::env::var_os("INDELIBLE_CLUSTER_FILE") else { return };
    let file = home::expand(value.into()).map(paths::cluster_file);
    // Reading a pipe could block.
    let Some(file) = file.ok().filter(|file| file.is_file()) else { return };
    let Ok((listed, id_in_file)) = Cluster::read_with_id(&file) else { return };
    let drops_id = id_in_file.is_some() && id.is_none();
    let drops_denials = Access::read(&file).is_ok_and(|access| !access.denied.is_empty());
    if listed.identity() == cluster.identity() && (drops_id || drops_denials) {
        tracing::warn!(
            "INDELIBLE_CLUSTER_FILE={} is ignored because member addresses were passed on the \
             command line. The file's `cluster_id` and `[tls]` settings do not apply",
            file.display()
        );
    }
}

/// Whether an argument is on the command line.
pub(crate) fn is_given(arg: &Arg, given: &ArgMatches) -> bool {
    given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
}

/// Makes a switch accept `yes` and `1`, a path expand `~`, and a folder stand for its cluster file.
fn with_lenient_parser(arg: Arg) -> Arg {
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        arg.value_parser(BoolishValueParser::new())
    } else if matches!(arg.get_id().as_str(), "cluster_file" | "files") {
        arg.value_parser(PathBufValueParser::new().try_map(home::expand).map(paths::cluster_file))
    } else if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        arg.value_parser(PathBufValueParser::new().try_map(home::expand))
    } else {
        arg
    }
}

/// Returns `NAME=value` for each environment variable that set an argument named in `error`.
/// The values of secrets are left out.
fn causing_variables(error: &clap::Error, command: &Command, given: &ArgMatches) -> Vec<String> {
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
                variable.push(if arg.is_hide_env_values_set() { "..".into() } else { value });
                found.push(variable.display().to_string());
                // Each subcommand repeats the global arguments.
                named.retain(|flag| *flag != arg.to_string());
            }
        }
        let Some((name, below)) = given.subcommand() else { return found };
        let Some(next) = command.find_subcommand(name) else { return found };
        (command, given) = (next, below);
    }
}
