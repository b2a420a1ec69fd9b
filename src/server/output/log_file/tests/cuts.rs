//! Tests the log file of a node whose history is cut.

use super::*;

/// The number of lines in the file before the start, and the number that the node has executed.
const WRITTEN: u64 = 60;
const EXECUTED: u64 = 64;

/// Runs a node that has these entries from slot `first` on.
fn run_cut(place: &Place, entries: &[Entry], first: u64) -> Result<(), Error> {
    let mut log = LogFile::open(&place.path(), line_of)?;
    while let Some(entry) = entries.get(log.next().0 as usize) {
        match entry.slot.0 < first {
            true => log.skip_to(Slot(first))?,
            false => log.take(entry.slot.next(), std::slice::from_ref(entry))?,
        }
        log.write().expect("writes");
    }
    Ok(())
}

fn read(place: &Place, extension: &str) -> Option<Vec<u8>> {
    fs::read(place.path().with_added_extension(extension)).ok()
}

/// Checks the files after a start on `left`, a damaged version of the log's first lines.
fn check_start(left: &[u8], first: u64, what: &str) {
    let (entries, whole) = long_log(0..EXECUTED, 40, "a\u{e9}b");
    let (_, kept) = long_log(first..EXECUTED, 40, "a\u{e9}b");
    let place = Place::holding(left);
    run_cut(&place, &entries, first).unwrap_or_else(|error| panic!("{what}: {error}"));
    let file = fs::read(place.path()).expect("reads");
    let old = read(&place, &format!("before-{first}")).unwrap_or_default();
    assert!(whole.starts_with(&old) && last_end(&old) == old.len(), "{what}: the old file");
    if file != whole {
        assert!(file == kept, "{what}: the new file");
        let saved = [old, copy(&place, 1).unwrap_or_default()].concat();
        assert!(saved == left, "{what}: bytes are lost");
    }
    // A second start finds nothing to do.
    let count = || fs::read_dir(place.folder.path()).expect("a folder").count();
    let files = count();
    run_cut(&place, &entries, first).expect("starts again");
    assert!(count() == files && fs::read(place.path()).expect("reads") == file, "{what}: again");
}

/// Fails if a hole before, across or after the first kept line stops the node, stays in a file
/// unnoticed, leaves a gap, or costs cut lines that were intact.
#[test]
fn a_hole_at_any_distance_from_a_cut_leaves_no_gap() {
    let (_, written) = long_log(0..WRITTEN, 40, "a\u{e9}b");
    for first in [1, 11, 12, 23, 24, 25, 40, WRITTEN, WRITTEN + 2] {
        for start in (0..written.len()).step_by(512).chain([1, 43, 44, 45, 1026, 1027]) {
            for seed in [0, start as u64 + 1] {
                let end = (start + 1).next_multiple_of(512);
                let left = with_hole(&written, start..end, seed);
                check_start(&left, first, &format!("first {first}, hole at {start}, seed {seed}"));
            }
        }
    }
}

/// Fails if a file that ends in or before a cut line is continued, keeps half a line, or is
/// refused.
#[test]
fn a_torn_end_at_any_distance_from_a_cut_leaves_no_gap() {
    let (_, written) = long_log(0..WRITTEN, 40, "a\u{e9}b");
    for end in (0..50).chain(430..570) {
        for zeros in [0, 700] {
            let left = [&written[..end], &vec![0; zeros]].concat();
            check_start(&left, 11, &format!("end {end}, {zeros} zeros"));
        }
    }
}

/// Fails if an intact file is renamed or rewritten, as when a character seems to be a hole because
/// a probe ends within it.
#[test]
fn intact_log_file_is_continued_after_truncation() {
    for bytes in (2..140).step_by(2) {
        let (entries, whole) = long_log(0..20, bytes, "\u{e9}");
        let place = Place::holding(&long_log(0..15, bytes, "\u{e9}").1);
        run_cut(&place, &entries, 15).expect("continues");
        assert!(fs::read(place.path()).expect("reads") == whole, "lines of {bytes} bytes");
    }
}

/// Fails if a cut lets the node take a file that is no log, or one that was edited.
#[test]
fn foreign_file_is_not_modified_after_truncation() {
    let (entries, _) = long_log(0..20, 4, "ab");
    let binary = with_hole(&[0; 2000], 0..2000, 1);
    for held in [&b"notes"[..], b"notes\n", b"0 abab\na note\n", b"0 abab\n10 x\n", &binary] {
        let place = Place::holding(held);
        assert!(matches!(run_cut(&place, &entries, 10), Err(Error::Differs { .. })));
        assert_eq!(fs::read(place.path()).expect("reads"), held);
    }
}

/// Fails if a cut that overtakes the writer leaves a gap, or if the renamed file replaces another.
#[test]
fn renaming_a_log_file_overwrites_no_other_file() {
    let place = Place::holding(b"");
    fs::write(place.path().with_added_extension("before-3"), "earlier").expect("writes");
    let mut log = LogFile::open(&place.path(), line_of).expect("opens");
    log.take(Slot(1), &entries()[..1]).expect("new");
    log.write().expect("writes");
    log.skip_to(Slot(3)).expect("skips");
    log.take(Slot(5), &entries()[3..]).expect("new");
    log.write().expect("writes");
    assert_eq!(read(&place, "before-3").expect("it stays"), b"earlier");
    assert_eq!(read(&place, "before-3-2").expect("renamed"), b"0 a\n");
    assert_eq!(fs::read(place.path()).expect("reads"), b"3 c\n4 d\n");
}

/// Fails if a node that cannot begin a new file stops, appends after the gap, or renames a file
/// that is not its own.
#[test]
fn writing_pauses_at_a_gap_until_a_new_file_can_be_created() {
    let place = Place::holding(b"0 a\n");
    let mut log = LogFile::open(&place.path(), line_of).expect("opens");
    fs::rename(place.path(), place.path().with_added_extension("1")).expect("moves");
    fs::write(place.path(), "mine").expect("writes");
    log.skip_to(Slot(3)).expect("skips");
    log.take(Slot(5), &entries()[3..]).expect("new");
    log.write().expect_err("another file is in the way");
    assert_eq!(fs::read(place.path()).expect("reads"), b"mine");
    fs::remove_file(place.path()).expect("removes");
    log.write().expect("writes");
    assert_eq!(read(&place, "1").expect("it stays"), b"0 a\n");
    assert_eq!(fs::read(place.path()).expect("reads"), b"3 c\n4 d\n");
}

/// Fails if cut lines after a hole are dropped when no copy of them can be made.
#[test]
fn without_a_copy_the_old_file_stays_whole() {
    let (entries, whole) = long_log(0..100, 20, "ab");
    let left = with_hole(&whole, 512..1024, 0);
    let place = Place::holding(&left);
    for number in 1..=damaged_part::COPIES_MAX {
        let taken = place.path().with_added_extension(format!("damaged-{number}"));
        fs::write(taken, "").expect("writes");
    }
    run_cut(&place, &entries, 90).expect("starts");
    assert!(read(&place, "before-90") == Some(left));
    assert!(fs::read(place.path()).expect("reads") == long_log(90..100, 20, "ab").1);
}
