//! `kv del --prefix`: lists the matching keys, asks for confirmation, and deletes each of them.
//!
//! Invariant: a key is deleted only if it still has the value that it had when it was listed.

use std::io::{self, Write};

use futures_util::future::join_all;
use serde_json::json;

use super::DelArgs;
use super::commands::{with_client, write_failure};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::write_line;
use crate::paxos::Slot;
use crate::services::all::topics::Action;
use crate::services::kv::{Condition, Error, KvClient};

/// The number of names that are shown before the question.
const SHOWN_NAMES_MAX: usize = 10;

/// The number of deletions that are sent together, so that they share their fsyncs.
const BATCH_KEYS_MAX: usize = 64;

const WARNING: &str = "Deleting these keys cannot be undone.";

#[derive(Default)]
struct Counts {
    deleted: usize,
    skipped: usize,
}

pub(super) fn run(DelArgs { key: prefix, confirm, common, .. }: &DelArgs) -> Result<(), Failure> {
    // An unset shell variable must not delete everything.
    if prefix.is_empty() {
        let why = "the prefix is empty, so it would match every key; nothing was deleted";
        return Err(Failure::new(Status::Usage, why));
    }
    let cluster = common.cluster.cluster()?;
    // The question can stay open for any time, so no connection is kept while it blocks the thread.
    let listed = with_client(&cluster, common, async |client| Ok(client.list(prefix).await?))?;
    if listed.is_empty() {
        return write_line(&Counts::default().summary(common.json));
    }
    let preview = preview(prefix, &listed);
    if common.json {
        writeln!(io::stderr(), "{preview}").map_err(|error| Failure::system(&error))?;
        confirm.ask(WARNING)?;
    } else {
        confirm.ask_with_plan(&preview, WARNING)?;
    }

    let mut counts = Counts::default();
    let outcome = with_client(&cluster, common, async |client| {
        delete_all(client, &listed, &mut counts).await
    });
    // The counts also show how far a failed run has come.
    let printed = write_line(&counts.summary(common.json));
    outcome.and(printed)?;
    if counts.skipped > 0 {
        let why = "some keys changed after they were listed, and were not deleted";
        return Err(Failure::new(Status::Failed, why));
    }
    Ok(())
}

fn preview(prefix: &str, listed: &[(String, Slot)]) -> String {
    let mut lines = vec![format!("Keys that start with {prefix:?}: {}", listed.len())];
    lines.extend(listed.iter().take(SHOWN_NAMES_MAX).map(|(name, _)| format!("  {name}")));
    if listed.len() > SHOWN_NAMES_MAX {
        lines.push(format!("  and {} more", listed.len() - SHOWN_NAMES_MAX));
    }
    lines.join("\n")
}

async fn delete_all(
    client: &KvClient,
    listed: &[(String, Slot)],
    counts: &mut Counts,
) -> Result<(), Failure> {
    for batch in listed.chunks(BATCH_KEYS_MAX) {
        // The name of a register need not be a valid key, so `delete_if` could refuse it.
        let deletions = batch
            .iter()
            .map(|(name, slot)| client.write(name, Action::DeleteKey, Condition::LastSlot(*slot)));
        let mut failure = None;
        // The whole batch is counted, also after an error.
        for ((name, _), result) in batch.iter().zip(join_all(deletions).await) {
            match result {
                // It does not matter who has deleted the key.
                Ok(_) | Err(Error::Conflict { last_slot: None }) => counts.deleted += 1,
                Err(Error::Conflict { .. } | Error::EventTopic(_)) => {
                    counts.skipped += 1;
                    // A closed standard error must not stop the remaining deletions.
                    let _ =
                        writeln!(io::stderr(), "indelible: skipped {name} because it has changed");
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if let Some(error) = failure {
            return Err(write_failure(error));
        }
    }
    Ok(())
}

impl Counts {
    fn summary(&self, as_json: bool) -> String {
        let Counts { deleted, skipped } = self;
        if as_json {
            json!({ "deleted": deleted, "skipped": skipped }).to_string()
        } else {
            format!("deleted {deleted}, skipped {skipped}")
        }
    }
}
