//! `indelible kv`: the arguments of the key-value commands. `commands` and `delete_prefix`
//! implement them.

mod commands;
mod delete_prefix;

use std::ffi::OsString;

use clap::builder::ArgPredicate;
use clap::{Arg, Subcommand};

use super::common::confirm::ConfirmArgs;
use super::common::exit::Failure;
use super::common::remote::RemoteArgs;
use crate::paxos::Slot;
use crate::services::all;
use crate::services::kv::Condition;

/// Store, read and watch values by key.
///
/// A value is any UTF-8 text of up to 190 KiB. A key consists of up to 128 ASCII letters, digits
/// and ._:/- characters, as in app/db/host. The cluster must run the `all` service, but needs no
/// gateway. With TLS, `put` and `del` require an admin's certificate.
///
/// Keys share one namespace with event topics, but these commands leave event topics alone. Only
/// `del --topic` deletes one.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible kv put -f team app/db/host db1
  indelible kv put -f team app/config < config.yaml
  indelible kv get -f team app/db/host
  indelible kv get -f team --prefix app/
  indelible kv watch -f team app/")]
pub(super) struct KvArgs {
    #[command(subcommand)]
    command: KvCommand,
}

impl KvArgs {
    pub(super) fn is_watch(&self) -> bool {
        matches!(self.command, KvCommand::Watch(_))
    }
}

#[derive(Subcommand)]
enum KvCommand {
    #[command(about = "Store a value under a key")]
    Put(PutArgs),
    #[command(about = "Print the value of a key, or all values under a prefix")]
    Get(GetArgs),
    #[command(about = "Delete a key, or all keys under a prefix")]
    Del(DelArgs),
    #[command(about = "List keys")]
    List(ListArgs),
    #[command(about = "Print the current values, and then each change")]
    Watch(WatchArgs),
}

/// Store a value under a key.
///
/// The value is stored exactly as given, including any trailing newline. The write is applied only
/// once, even if the leader fails. Nothing is printed unless you pass --json.
///
/// Exit status: 1 if the --if-last condition is false; 64 if the value is invalid, or if KEY is an
/// event topic; 69 if the cluster did not respond, in which case the write may or may not have been
/// applied.
#[derive(clap::Args)]
struct PutArgs {
    /// Key to write
    key: String,
    /// UTF-8 text to store. If this is - or omitted, the value is read from standard input, which
    /// must not be empty. If the value starts with a dash, put -- before it
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Type of the value. By default, a key keeps its type, and a new key holds text. A JSON value
    /// must be valid JSON
    #[arg(long = "type", env = "INDELIBLE_TYPE", value_name = "TYPE")]
    value_type: Option<ValueType>,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum ValueType {
    Text,
    Json,
}

/// Print the value of a key, or all values under a prefix.
///
/// The value is printed exactly as it was stored. Only on a terminal, a newline is added and
/// control characters are escaped. With --json, the output includes the slot for --if-last.
///
/// With --prefix, each line is `KEY VALUE`, escaped as in `watch`. It is not an error if no key
/// matches. All values are from one moment, however many there are.
///
/// Exit status: 1 if the key does not exist; 64 if KEY is an event topic; 69 if the cluster did not
/// respond, or if reading the prefix took longer than --connect-timeout.
#[derive(clap::Args)]
struct GetArgs {
    /// Key to read
    key: String,
    /// Print every key that starts with KEY, with its value
    #[arg(long)]
    prefix: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Delete a key, or all keys under a prefix.
///
/// Deleting a key that does not exist succeeds. If KEY is an event topic, nothing is deleted unless
/// you pass --topic.
///
/// With --prefix, `del` lists the keys that start with KEY, so `app` also matches `apple`. It shows
/// the count and the first ten names, and asks for confirmation; a script must pass --yes. It then
/// deletes them, and skips any that have changed since they were listed. It prints how many it
/// deleted and skipped. If the command is interrupted, run it again.
///
/// Exit status: 1 if the --if-last condition is false, if a changed key was skipped, or if you
/// declined; 64 if KEY is an event topic; 69 if the cluster did not respond, in which case the key
/// may or may not have been deleted.
#[derive(clap::Args)]
struct DelArgs {
    /// Key to delete
    key: String,
    // These flags have no environment variables, which would widen an existing `kv del app`.
    /// Delete every key that starts with KEY
    #[arg(long, conflicts_with = "if_last")]
    prefix: bool,
    /// Delete the topic KEY with all of its events
    #[arg(long, conflicts_with = "prefix")]
    topic: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    condition: ConditionArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// List keys.
///
/// Prints one key per line, in sorted order. Event topics are not listed.
#[derive(clap::Args)]
struct ListArgs {
    /// List only the keys that start with this text
    prefix: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

/// Print the current values, and then each change.
///
/// Each line is `put KEY VALUE` or `del KEY`. Newlines and other control characters in a value are
/// printed as `\u{..}`; use --json to get the exact text. Event topics are skipped, so a register
/// that becomes one is printed as `del`.
///
/// Once started, `watch` continues through leader failures and outages. If retention removes
/// changes before they are received, it skips to the current state and prints the differences.
#[derive(clap::Args)]
struct WatchArgs {
    /// Watch only the keys that start with this text
    prefix: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct ConditionArgs {
    /// Compare-and-set: write only if the current value has this slot (log position), as shown by
    /// `get --json`. With `none`, write only if the key does not exist
    #[arg(long, env = "INDELIBLE_IF_LAST", value_name = "SLOT|none")]
    #[arg(value_parser = parse_condition)]
    if_last: Option<Condition>,
}

#[derive(clap::Args)]
#[command(mut_arg("service", default_to_all))]
struct CommonArgs {
    /// Print one JSON object per line
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
    /// Exit with status 69 after this long without a response from a quorum
    #[arg(long, env = "INDELIBLE_CONNECT_TIMEOUT", default_value = "15s", value_name = "DUR")]
    connect_timeout: humantime::Duration,
    #[command(flatten)]
    cluster: RemoteArgs,
}

pub(super) fn run(args: &KvArgs) -> Result<(), Failure> {
    match &args.command {
        KvCommand::Put(args) => commands::put(args),
        KvCommand::Get(args) if args.prefix => commands::get_prefix(args),
        KvCommand::Get(args) => commands::get(args),
        KvCommand::Del(args) if args.prefix => delete_prefix::run(args),
        KvCommand::Del(args) if args.topic => commands::delete_topic(args),
        KvCommand::Del(args) => commands::delete(args),
        KvCommand::List(args) => commands::list(args),
        KvCommand::Watch(args) => commands::watch(args),
    }
}

/// Makes `all` the default service of a cluster that is given by its addresses.
fn default_to_all(service: Arg) -> Arg {
    let address_flags = ["replicas", "peer"];
    service.default_value_ifs(address_flags.map(|flag| (flag, ArgPredicate::IsPresent, all::NAME)))
}

fn parse_condition(text: &str) -> Result<Condition, &'static str> {
    match text.parse() {
        Ok(slot) => Ok(Condition::LastSlot(Slot(slot))),
        Err(_) if text.eq_ignore_ascii_case("none") => Ok(Condition::Missing),
        Err(_) => Err("expected a slot number or `none`"),
    }
}
