//! The transfer protocol of releases before 0.4.0, which know no ranges.
//!
//! The receiver sends one request at a time, for the next bytes of the snapshot or for the next
//! entries, and the source chooses the size of the answer. A source of any release answers these
//! requests. A receiver sends them only to a source that knows no others.

use bytes::Bytes;

use super::TransferFailed;
use super::download::Download;
use super::fetch::Flow;
use super::message::{Stream, TransferMessage};
use super::source::Source;
use crate::paxos::Slot;
use crate::rsm::Archive;

/// Returns the next request, if one is due. `is_idle` says that none awaits its answer.
pub(super) fn next_request(
    download: &Download,
    flow: &mut Flow,
    archive: &Archive,
    is_idle: bool,
    now: u64,
) -> Option<TransferMessage> {
    // Such a source does not report its load, so its clients are protected as if it were busy.
    flow.pacer.assume_load();
    if !is_idle || !flow.pacer.admit(now) {
        return None;
    }
    // After a downgrade of the source, ranges that it can no longer send would block the answer.
    flow.window.clear();
    Some(match download.missing(archive) {
        (Stream::Snapshot, missing) => {
            TransferMessage::WantSnapshot(download.offer().slot, missing.start)
        }
        (Stream::Archive(held), _) => TransferMessage::WantArchive(held.end),
    })
}

/// Stores the answer to a single request. Returns whether it continues the received data.
pub(super) fn store(
    answer: TransferMessage,
    download: &mut Download,
    flow: &Flow,
    archive: &mut Archive,
) -> Result<bool, TransferFailed> {
    // A late answer must not move a stream under the ranges of the window, nor add to a spool
    // whose bytes from before a restart are not hashed yet.
    if !flow.window.is_empty() || download.is_resuming() {
        return Ok(false);
    }
    let offer = download.offer();
    match answer {
        TransferMessage::SnapshotChunk(slot, offset, bytes)
            if slot == offer.slot && offset == download.snapshot_length() =>
        {
            download.append_to_snapshot(&bytes, archive)?;
            Ok(true)
        }
        TransferMessage::ArchiveChunk(from, mut entries) if from == archive.extent().end => {
            // The source may have appended entries since its offer.
            entries.retain(|(slot, _)| *slot < offer.archive.end);
            // An empty chunk is no progress, and an entry out of order would make `append` panic.
            if !continues_at(from, &entries) {
                return Ok(false);
            }
            download.append_entries(entries, archive);
            Ok(true)
        }
        // A duplicate, or the answer to a request under an earlier offer.
        _ => Ok(false),
    }
}

/// Whether there are entries, and their slots ascend from `end` on, as an archive demands.
fn continues_at(end: Slot, entries: &[(Slot, Bytes)]) -> bool {
    let ascends = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
    ascends && entries.first().is_some_and(|(first, _)| *first >= end)
}

/// Answers a request for the bytes of the snapshot at `slot`, from `offset` on.
pub(super) fn answer_for_snapshot(source: &Source<'_>, slot: Slot, offset: u64) -> TransferMessage {
    // Another snapshot has replaced the requested one.
    if slot != source.snapshot.slot() {
        return source.offer();
    }
    // The offset comes from a peer, and must not make the sum below overflow.
    let offset = offset.min(source.snapshot.length());
    let bytes = source.read_snapshot(offset..offset + source.chunk_bytes as u64);
    TransferMessage::SnapshotChunk(slot, offset, bytes)
}

/// Answers a request for the entries from a slot on. A probe is such a request, and gets none.
pub(super) fn answer_for_archive(source: &Source<'_>, from: Slot) -> TransferMessage {
    // These entries are cut. The receiver learns from the snapshot where the archive begins.
    if from < source.snapshot.base().end {
        return source.offer();
    }
    let chunk_bytes = source.chunk_bytes;
    let mut entries = source.archive.stored_page(from, chunk_bytes);
    // An optimisation: a page of large entries can be half empty, and each chunk costs a round
    // trip, so add one more entry. Entries below a quarter of a chunk fill most of a page anyway.
    // Not after an entry that fills a chunk alone: a frame need only hold a chunk and one entry.
    if let Some((last, body)) = entries.last()
        && (chunk_bytes / 4..chunk_bytes).contains(&body.len())
    {
        entries.extend(source.archive.stored_page(last.next(), 0));
    }
    TransferMessage::ArchiveChunk(from, entries)
}
