//! Directed tests of the rule that tells damage from a torn end, on the simulated file of sled.

use super::sled_bytes::{SEGMENT_BYTES, SledBytes};
use crate::storage::disk::blocks::BLOCK_BYTES;
use crate::storage::wal::sled_file::SledFile;
use crate::storage::wal::sled_file::format::Index;

/// Writes one flush, and returns the position at which it begins.
fn commit(file: &mut SledBytes, message: &[u8]) -> usize {
    let start = file.end();
    file.change(0, Some(message));
    file.flush();
    start
}

/// Returns a file whose last flush has begun to reuse a segment.
fn reusing() -> SledBytes {
    let mut file = SledBytes::new();
    file.start();
    while !file.is_in_reused_segment() {
        commit(&mut file, &[1; 200]);
    }
    file
}

fn zero_header(file: &mut SledBytes, frame: usize) {
    file.overwrite(frame..frame + 16, |bytes| bytes.fill(0));
}

/// Whether the file passes for one that is intact up to a torn end.
fn looks_torn(file: &SledBytes, index: &Index) -> bool {
    let read = SledFile::read(file.clone(), index).expect("read");
    read.torn_end().is_some_and(|end| read.is_intact(end))
}

/// Fails if a counted tag proves nothing: the stale frames then hide the flushes after the hole.
#[test]
fn a_hole_before_two_flushes_in_a_reused_segment_is_damage() {
    let mut file = reusing();
    let frame = commit(&mut file, b"first");
    zero_header(&mut file, frame);
    assert!(looks_torn(&file, &file.index()));
    commit(&mut file, b"second");
    assert!(!looks_torn(&file, &file.index()));
}

/// Fails if only the paddings that are left count as flushes.
#[test]
fn a_tag_reveals_the_flushes_in_a_hole() {
    for (swallowed, is_torn) in [(1, true), (2, false)] {
        let mut file = reusing();
        let from = file.end();
        (0..swallowed).for_each(|_| _ = commit(&mut file, b"lost"));
        let to = commit(&mut file, b"last");
        file.overwrite(from..to, |bytes| bytes.fill(0));
        assert_eq!(looks_torn(&file, &file.index()), is_torn, "{swallowed} paddings");
    }
}

/// Fails if any tag proves a padding, or if imitated paddings count beside counted ones.
#[test]
fn imitated_paddings_do_not_turn_a_torn_flush_into_damage() {
    let mut file = reusing();
    let message = [1, 2, 3].map(|tag| file.imitate_padding(tag)).concat();
    let frame = commit(&mut file, &message);
    zero_header(&mut file, frame);
    assert!(looks_torn(&file, &file.index()));
}

/// Fails if random tags count as imitations although an older release may have written them.
#[test]
fn random_tags_after_a_downgrade_count_as_flushes() {
    let mut file = SledBytes::new();
    file.start();
    commit(&mut file, b"counted");
    let downgrade = file.end();
    [77, 3, 900].into_iter().for_each(|tag| file.flush_with_tag(tag));
    zero_header(&mut file, downgrade);
    for end in [downgrade as u64, 0] {
        assert!(!looks_torn(&file, &Index { end, ..Index::default() }), "the index ends at {end}");
    }
}

/// Fails if a padding that sled has copied counts as a flush, as the last one of 0.10.0 did.
#[test]
fn an_old_padding_is_no_flush() {
    let mut file = SledBytes::new();
    [77, 3, 900].into_iter().for_each(|tag| file.flush_with_tag(tag));
    let frame = file.end();
    file.change(0, Some(b"torn"));
    [77, 41].into_iter().for_each(|tag| file.flush_with_tag(tag));
    zero_header(&mut file, frame);
    assert!(looks_torn(&file, &Index::default()));
}

/// Fails if frames with a higher number than their segment's header count as stale.
#[test]
fn the_flushes_after_a_lost_segment_header_are_found() {
    let mut file = reusing();
    let start = file.end() / SEGMENT_BYTES * SEGMENT_BYTES;
    // The padding that has begun the segment is lost with the header, as a torn flush can do.
    for is_torn in [true, false] {
        commit(&mut file, &[2; BLOCK_BYTES]);
        let mut copy = file.clone();
        copy.undo_segment_start(start);
        let read = SledFile::read(copy, &Index::default()).expect("read");
        let end = read.torn_end().expect("nothing is unreadable");
        assert_eq!((read.is_intact(end), end == read.last_end()), (is_torn, !is_torn));
    }
}

/// Fails if a segment whose frames all begin in an unreadable block passes for an unused one.
#[test]
fn an_unreadable_start_of_the_newest_segment_is_no_torn_end() {
    let mut file = SledBytes::new();
    while file.end() < SEGMENT_BYTES {
        file.flush();
    }
    file.make_unreadable(SEGMENT_BYTES);
    assert_eq!(SledFile::read(file, &Index::default()).expect("read").torn_end(), None);
}
