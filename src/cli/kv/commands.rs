//! Runs the key-value commands, and prints their results.

use std::io::{self, IsTerminal, Read, Write};

use serde_json::json;

use super::{CommonArgs, DelArgs, GetArgs, ListArgs, PutArgs, WatchArgs};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::unanswered;
use crate::cli::{runtime, write_line};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::kv::{self, Change, Condition, Error, KeyValue, KvClient, VALUE_BYTES_MAX};
use crate::text::escape::print_plainly;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;

pub(super) fn put(PutArgs { key, value, condition, common }: &PutArgs) -> Result<(), Failure> {
    // Mistakes in the arguments are reported before the command waits for input.
    kv::check_key(key)?;
    let cluster = common.cluster.cluster()?;
    let bytes = match value {
        Some(value) => value.as_encoded_bytes().to_vec(),
        None => read_value().map_err(|error| {
            Failure::new(Status::Usage, format!("cannot read standard input: {error}"))
        })?,
    };
    let value = kv::check_value(&bytes)?;
    let condition = condition.if_last.unwrap_or(Condition::Always);
    with_client(&cluster, common, async |client| {
        report_write(common, key, client.put_if(key, value, condition).await)
    })
}

pub(super) fn get(GetArgs { key, common }: &GetArgs) -> Result<(), Failure> {
    with_client(&common.cluster.cluster()?, common, async |client| match client.get(key).await? {
        Some(found) if common.json => write_line(&value_json(&found)),
        Some(found) => print_value(&found.value),
        None => Err(Failure::new(Status::Failed, format!("key {key:?} does not exist"))),
    })
}

pub(super) fn delete(DelArgs { key, condition, common }: &DelArgs) -> Result<(), Failure> {
    let condition = condition.if_last.unwrap_or(Condition::Always);
    with_client(&common.cluster.cluster()?, common, async |client| {
        report_write(common, key, client.delete_if(key, condition).await)
    })
}

pub(super) fn list(ListArgs { prefix, common }: &ListArgs) -> Result<(), Failure> {
    with_client(&common.cluster.cluster()?, common, async |client| {
        for (key, slot) in client.list(prefix.as_deref().unwrap_or_default()).await? {
            let line = if common.json { slot_json(&key, slot) } else { key };
            write_line(&line)?;
        }
        Ok(())
    })
}

pub(super) fn watch(WatchArgs { prefix, common }: &WatchArgs) -> Result<(), Failure> {
    let format_change = if common.json { change_json } else { change_text };
    with_client(&common.cluster.cluster()?, common, async |client| {
        let mut watch = client.watch(prefix.as_deref().unwrap_or_default()).await?;
        // The watch has its own connection.
        client.close().await;
        loop {
            write_line(&format_change(&watch.recv().await?))?;
        }
    })
}

/// Runs a command with a new client. After a timeout, asks the members for the cause.
fn with_client(
    cluster: &Cluster,
    common: &CommonArgs,
    command: impl AsyncFnOnce(&KvClient) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let runtime = runtime()?;
    let result = runtime.wait_for(async {
        let client = KvClient::open(cluster, *common.connect_timeout)?;
        let result = command(&client).await;
        client.close().await;
        match result {
            Ok(()) => Ok(()),
            Err(failure) => Err(unanswered::diagnosed(cluster, failure).await),
        }
    });
    // A slow DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Reads standard input, but stops just above the size limit, because the input may be endless.
fn read_value() -> io::Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        writeln!(io::stderr(), "Reading the value from standard input; press Ctrl-D to finish.")?;
    }
    let mut value = Vec::new();
    io::stdin().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value)?;
    Ok(value)
}

fn report_write(
    common: &CommonArgs,
    key: &str,
    result: Result<Slot, Error>,
) -> Result<(), Failure> {
    match result {
        Ok(slot) if common.json => write_line(&slot_json(key, slot)),
        Ok(_) => Ok(()),
        Err(error @ Error::TimedOut(_)) => {
            Err(unanswered::no_quorum(&format!("{error}, so the outcome of the write is unknown")))
        }
        Err(error) => Err(error.into()),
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

fn change_json(change: &Change) -> String {
    match change {
        Change::Put(value) => value_json(value),
        Change::Delete(key) => json!({ "key": key, "value": null }).to_string(),
    }
}

fn change_text(change: &Change) -> String {
    match change {
        Change::Put(KeyValue { key, value, .. }) => {
            let mut line = format!("put {key} ");
            print_plainly(&mut line, value.as_bytes(), |_| false);
            line
        }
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
            | Error::NotUtf8 => Status::Usage,
            Error::TooManyKeys | Error::TotalSizeExceeded => Status::Disk,
            Error::NoService(_) | Error::Unsupported | Error::Unreadable => Status::Config,
            Error::Rejected(rejection) => unanswered::status(rejection),
            Error::Client(error) => {
                unanswered::status_of_kind(error.kind()).unwrap_or(Status::Unavailable)
            }
        };
        Failure::new(status, harmless(error.to_string().as_bytes()))
    }
}
