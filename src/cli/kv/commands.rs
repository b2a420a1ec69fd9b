//! Runs the key-value commands, and prints their results.

use std::io::{self, IsTerminal, Read, Write};

use serde_json::json;

use super::{CommonArgs, DelArgs, GetArgs, ListArgs, PutArgs, ValueType, WatchArgs};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::unanswered;
use crate::cli::{broken_pipe, runtime, write_line, write_lines};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::all::json::check as check_json;
use crate::services::all::topics::{self, Action};
use crate::services::kv::{self, Change, Condition, Error, KeyValue, KvClient, VALUE_BYTES_MAX};
use crate::text::escape::print_plainly;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;

pub(super) fn put(
    PutArgs { key, value, value_type, condition, common }: &PutArgs,
) -> Result<(), Failure> {
    // Mistakes in the arguments are reported before the command waits for input.
    kv::check_key(key)?;
    let cluster = common.cluster.cluster()?;
    let bytes = match value {
        Some(value) if value != "-" => value.as_encoded_bytes().to_vec(),
        _ => read_value()?,
    };
    let value = kv::check_value(&bytes)?;
    let declared = value_type.map(|value_type| match value_type {
        ValueType::Text => kv::ValueType::Text,
        ValueType::Json => kv::ValueType::Json,
    });
    let condition = condition.if_last.unwrap_or(Condition::Always);
    with_client(&cluster, common, async |client| {
        let result = client.store(key, value, declared, condition).await;
        if let Err(error @ Error::NotJson) = &result
            && let Err(why) = check_json(value)
        {
            let line = format!("{error}: {why}; to store it as text, pass --type text");
            return Err(Failure::new(Status::Usage, line));
        }
        report_write(common, key, result)
    })
}

pub(super) fn get(GetArgs { key, common, .. }: &GetArgs) -> Result<(), Failure> {
    with_client(&common.cluster.cluster()?, common, async |client| match client.get(key).await? {
        Some(found) if common.json => write_line(&value_json(&found)),
        Some(found) => print_value(&found.value),
        None => Err(Failure::new(Status::Failed, format!("key {key:?} does not exist"))),
    })
}

pub(super) fn get_prefix(GetArgs { key: prefix, common, .. }: &GetArgs) -> Result<(), Failure> {
    let format_value = if common.json { value_json } else { value_text };
    with_client(&common.cluster.cluster()?, common, async |client| {
        let values = client.get_prefix(prefix).await?;
        write_lines(values.iter().map(format_value))
    })
}

pub(super) fn delete(DelArgs { key, condition, common, .. }: &DelArgs) -> Result<(), Failure> {
    let condition = condition.if_last.unwrap_or(Condition::Always);
    with_client(&common.cluster.cluster()?, common, async |client| {
        report_write(common, key, client.delete_if(key, condition).await)
    })
}

pub(super) fn delete_topic(args: &DelArgs) -> Result<(), Failure> {
    let DelArgs { key: topic, condition, common, .. } = args;
    topics::check_name(topic).map_err(|why| Failure::new(Status::Usage, why.to_string()))?;
    let condition = condition.if_last.unwrap_or(Condition::Always);
    with_client(&common.cluster.cluster()?, common, async |client| {
        report_write(common, topic, client.write(topic, Action::Delete, condition).await)
    })
}

pub(super) fn list(ListArgs { prefix, common }: &ListArgs) -> Result<(), Failure> {
    with_client(&common.cluster.cluster()?, common, async |client| {
        let keys = client.list(prefix.as_deref().unwrap_or_default()).await?;
        let format_key =
            |(key, slot): (String, Slot)| if common.json { slot_json(&key, slot) } else { key };
        write_lines(keys.into_iter().map(format_key))
    })
}

pub(super) fn watch(WatchArgs { prefix, common }: &WatchArgs) -> Result<(), Failure> {
    let format_change = if common.json { change_json } else { change_text };
    with_client(&common.cluster.cluster()?, common, async |client| {
        let printing = async {
            let mut watch = client.watch(prefix.as_deref().unwrap_or_default()).await?;
            // The watch has its own connection.
            client.close().await;
            loop {
                let first = watch.recv().await?;
                let changes = std::iter::once(first).chain(watch.take_received());
                write_lines(changes.map(|change| format_change(&change)))?;
            }
        };
        tokio::select! {
            result = printing => result,
            // `watch KEY | head -1` must not wait for the next change.
            failure = broken_pipe() => Err(failure),
        }
    })
}

/// Runs a command with a new client. After a timeout, asks the members for the cause.
pub(super) fn with_client<T>(
    cluster: &Cluster,
    common: &CommonArgs,
    command: impl AsyncFnOnce(&KvClient) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let runtime = runtime()?;
    let result = runtime.wait_for(async {
        let client = KvClient::open(cluster, *common.connect_timeout)?;
        let result = command(&client).await;
        client.close().await;
        match result {
            Ok(value) => Ok(value),
            Err(failure) => Err(unanswered::diagnosed(cluster, failure).await),
        }
    });
    // A slow DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Reads standard input, but stops just above the size limit, because the input may be endless.
fn read_value() -> Result<Vec<u8>, Failure> {
    let unreadable =
        |error| Failure::new(Status::Usage, format!("cannot read standard input: {error}"));
    if io::stdin().is_terminal() {
        let hint = "Reading the value from standard input; press Ctrl-D to finish.";
        writeln!(io::stderr(), "{hint}").map_err(|error| Failure::system(&error))?;
    }
    let mut value = Vec::new();
    io::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value).map_err(unreadable)?;
    // A command that has failed earlier in the pipeline must not erase the value.
    if value.is_empty() {
        let why = "standard input is empty, so nothing was stored; to store an empty value, pass \
                   '' as VALUE";
        return Err(Failure::new(Status::Usage, why));
    }
    Ok(value)
}

fn report_write(
    common: &CommonArgs,
    key: &str,
    result: Result<Slot, Error>,
) -> Result<(), Failure> {
    let slot = result.map_err(write_failure)?;
    if common.json { write_line(&slot_json(key, slot)) } else { Ok(()) }
}

pub(super) fn write_failure(error: Error) -> Failure {
    match error {
        Error::TimedOut(_) => {
            unanswered::no_quorum(&format!("{error}, so the outcome of the write is unknown"))
        }
        error => error.into(),
    }
}

fn print_value(value: &str) -> Result<(), Failure> {
    let mut out = io::stdout();
    if out.is_terminal() {
        return value.split('\n').try_for_each(|line| write_line(&harmless(line.as_bytes())));
    }
    let written = out.write_all(value.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Failure::system(&error))
}

fn slot_json(key: &str, slot: Slot) -> String {
    json!({ "key": key, "slot": slot.0 }).to_string()
}

fn value_json(KeyValue { key, value, slot, .. }: &KeyValue) -> String {
    json!({ "key": key, "slot": slot.0, "value": value }).to_string()
}

fn value_text(value: &KeyValue) -> String {
    labeled_value("", value)
}

fn labeled_value(label: &str, KeyValue { key, value, .. }: &KeyValue) -> String {
    // The capacity includes the space and the newline.
    let mut line = String::with_capacity(label.len() + key.len() + value.len() + 2);
    line.extend([label, key, " "]);
    print_plainly(&mut line, value.as_bytes(), |_| false);
    line
}

fn change_json(change: &Change) -> String {
    match change {
        Change::Put(value) => value_json(value),
        Change::Delete(key) => json!({ "key": key, "value": null }).to_string(),
    }
}

fn change_text(change: &Change) -> String {
    match change {
        Change::Put(value) => labeled_value("put ", value),
        Change::Delete(key) => format!("del {key}"),
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match &error {
            Error::TimedOut(_) => return unanswered::no_quorum(&error.to_string()),
            Error::Conflict { .. } => Status::Failed,
            Error::InvalidKey(_)
            | Error::InvalidPrefix(_)
            | Error::ValueTooLarge
            | Error::NotUtf8
            | Error::NotJson
            | Error::InvalidJson(_)
            | Error::EventTopic(_) => Status::Usage,
            Error::TooManyKeys | Error::TotalSizeExceeded => Status::Disk,
            Error::NoService(_) | Error::Unsupported | Error::Inactive(_) | Error::Unreadable => {
                Status::Config
            }
            Error::Unfinished(_) => Status::Unavailable,
            Error::Rejected(rejection) => unanswered::status(rejection),
            Error::Client(error) => {
                unanswered::status_of_kind(error.kind()).unwrap_or(Status::Unavailable)
            }
        };
        Failure::new(status, harmless(error.to_string().as_bytes()))
    }
}
