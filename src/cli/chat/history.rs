//! Finds the end of the chat log, and the slot at which its last lines begin.
//!
//! Linearizable reads find the end, so all previously acknowledged lines lie below that end. All
//! releases answer these reads. A read returns the lines after a slot, so the search starts near
//! the last slot that a member reports as applied. A wrong report only makes the search slower.

use std::collections::VecDeque;
use std::time::Duration;

use crate::client::{Client, Error, ErrorKind, Probe};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::chat::{History, HistoryAsk};
use crate::wire::codec;

/// Maximum wait for a member to report its last applied slot.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The slot range of the last lines of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Last {
    /// Slot of the first line in the range, or `end` if the range is empty.
    pub(super) from: Slot,
    /// Every line that was acknowledged before the search is below this slot.
    pub(super) end: Slot,
}

/// Finds the last `lines` lines of the log. Waits until a quorum answers.
///
/// # Errors
///
/// If the client is closed.
pub(super) async fn last(client: &Client, cluster: &Cluster, lines: usize) -> Result<Last, Error> {
    let near = applied_slot(client, cluster).await;
    search(near, lines, async |from: Slot| {
        loop {
            let from = from.max(client.first_slot());
            match client.query(codec::encode(&HistoryAsk { from }).into()).await {
                Err(error) if error.kind() == ErrorKind::HistoryGone => (),
                // An answer that cannot be decoded has no lines.
                answer => return Ok(codec::decode::<History>(&answer?).unwrap_or_default()),
            }
        }
    })
    .await
}

/// Returns the applied slot of the connected member, or slot 0 if that member does not answer.
async fn applied_slot(client: &Client, cluster: &Cluster) -> Slot {
    let mut connection = client.status();
    let connected = connection.wait_for(|connection| connection.connected.is_some()).await;
    let node = connected.ok().and_then(|connection| connection.connected);
    let Some(node) = node else { return Slot(0) };
    let Ok(mut probe) = Probe::find_node(cluster, node, ASK_TIMEOUT).await else {
        return Slot(0);
    };
    probe.status().await.map_or(Slot(0), |status| status.applied)
}

/// Reads from a slot before `near` to the end of the log. Doubles the distance from `near` until
/// enough lines are found.
async fn search(
    near: Slot,
    lines: usize,
    mut read: impl AsyncFnMut(Slot) -> Result<History, Error>,
) -> Result<Last, Error> {
    let mut back = lines as u64;
    loop {
        let begin = Slot(near.0.saturating_sub(back));
        let (mut found, mut end, mut next) = (VecDeque::new(), near, Some(begin));
        while let Some(from) = next {
            let page = read(from).await?;
            for entry in &page.entries {
                found.push_back(entry.slot);
                end = end.max(entry.slot.next());
            }
            found.drain(..found.len().saturating_sub(lines));
            next = page.next;
        }
        if found.len() == lines || begin == Slot(0) {
            return Ok(Last { from: found.front().copied().unwrap_or(end), end });
        }
        back = back.saturating_mul(2);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::wire::client::Entry;

    /// Searches a log with lines in `slots`, two lines per read. Returns the first slot, the end
    /// slot and the number of reads.
    async fn found(slots: &[u64], near: u64, lines: usize) -> (u64, u64, usize) {
        let mut reads = 0;
        let read = async |from: Slot| {
            reads += 1;
            let rest = slots.iter().map(|slot| Slot(*slot)).filter(|slot| *slot >= from);
            let mut entries: Vec<Entry> =
                rest.map(|slot| Entry { slot, body: Bytes::new() }).collect();
            let next = entries.get(2).map(|entry| entry.slot);
            entries.truncate(2);
            Ok(History { entries, next })
        };
        let last = search(Slot(near), lines, read).await.expect("it is in memory");
        (last.from.0, last.end.0, reads)
    }

    /// Fails if one member alone determines the end of the log, if empty slots lead to a wrong
    /// number of lines, or if the whole log is read.
    #[tokio::test]
    async fn the_last_lines_are_found_wherever_the_search_begins() {
        let slots = [0, 1, 2, 3, 10, 11, 12, 13, 20];
        for near in [0, 1, 5, 13, 20, 21] {
            for (lines, from) in [(0, 21), (1, 20), (3, 12), (5, 10), (6, 3), (9, 0), (10, 0)] {
                let (found, end, _) = found(&slots, near, lines).await;
                assert_eq!((found, end), (from, 21), "{lines} lines, near {near}");
            }
        }
        assert_eq!(found(&slots, 21, 0).await, (21, 21, 1));
        assert_eq!(found(&slots, 21, 1).await, (20, 21, 1));
        assert_eq!(found(&[], 0, 3).await, (0, 0, 1));
        assert_eq!(found(&slots, 30, 0).await, (30, 30, 1), "empty slots follow");
    }
}
