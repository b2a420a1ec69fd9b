//! Tests the log file after crashes, power cuts, rotations and manual edits.

use bytes::Bytes;

use super::*;

mod cuts;

fn line_of(entry: &Entry) -> Option<String> {
    let text = String::from_utf8_lossy(&entry.body);
    (!text.is_empty()).then(|| format!("{} {text}", entry.slot))
}

/// Returns entries for the slots 0 to 4. All but slot 2 have a line.
fn entries() -> Vec<Entry> {
    let entry = |(slot, text): (u64, &'static str)| Entry {
        slot: Slot(slot),
        body: Bytes::from_static(text.as_bytes()),
    };
    [(0, "a"), (1, "b\u{ef}"), (2, ""), (3, "c"), (4, "d")].map(entry).to_vec()
}

const WHOLE: &str = "0 a\n1 b\u{ef}\n3 c\n4 d\n";

struct Place {
    folder: tempfile::TempDir,
}

impl Place {
    fn holding(bytes: &[u8]) -> Place {
        let place = Place { folder: tempfile::tempdir().expect("a folder") };
        fs::write(place.path(), bytes).expect("writes");
        place
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join("a.log")
    }

    /// Runs a node that executes all entries in two pages, and returns the resulting file.
    fn run(&self) -> Result<Vec<u8>, Error> {
        let mut log = LogFile::open(&self.path(), line_of)?;
        for end in [Slot(2), Slot(5)] {
            let first = log.next();
            let page = entries().into_iter().filter(|it| (first..end).contains(&it.slot));
            if first < end {
                log.take(end, &page.collect::<Vec<_>>())?;
                log.write().expect("writes");
            }
        }
        assert_eq!((log.next(), log.is_ahead()), (Slot(5), false));
        Ok(fs::read(self.path()).expect("reads"))
    }
}

/// Fails if a restart does not turn a torn log file into exactly the complete log.
#[test]
fn restart_completes_a_torn_log_file() {
    let torn = (0..=WHOLE.len()).map(|end| WHOLE.as_bytes()[..end].to_vec());
    let zeros = [&b"0 a\n"[..], &[0; 100_000]].concat();
    for left in torn.chain([zeros, vec![0; 200_000]]) {
        let place = Place::holding(&left);
        let found = place.run().expect("continues");
        assert_eq!(found, WHOLE.as_bytes(), "from {}", left.escape_ascii());
    }
    let missing = Place::holding(b"");
    fs::remove_file(missing.path()).expect("removes");
    assert_eq!(missing.run().expect("begins"), WHOLE.as_bytes());
}

/// Fails if only the beginnings of lines are compared, or if a line is read completely before
/// it is compared.
#[test]
fn a_file_that_contradicts_the_log_is_refused_and_stays() {
    let long = [&b"0 a\n1 "[..], &vec![b'x'; 1 << 20], b"\n"].concat();
    let cases: [(&[u8], &str); 6] = [
        (b"0 b\n", "line 1 is \"0 b\", but this cluster applied \"0 a\""),
        (b"0 a\n3 c\n", "line 2 is \"3 c\", but this cluster applied \"1 b\u{ef}\""),
        (b"0 a\n0 a\n", "line 2 is \"0 a\""),
        (b"0 a and more\n", "line 1 is \"0 a and more\""),
        (b"\n", "line 1 is \"\""),
        (&long, "line 2 is \"1 xxxxx"),
    ];
    for (held, expected) in cases {
        let place = Place::holding(held);
        let error = place.run().expect_err("contradicts").to_string();
        assert!(error.contains(expected) && error.len() < 600, "{error}");
        assert_eq!(fs::read(place.path()).expect("reads"), held, "it is left as it was");
    }
}

/// Fails if an incomplete last line is cut off without a comparison, or if only its first bytes are
/// compared.
#[test]
fn foreign_file_is_not_modified() {
    let others: [&[u8]; 6] = [
        b"{\"budget\": 12000, \"people\": [\"ann\", \"bob\"]}",
        b"notes",
        b"0 a\nand a note",
        b"0 a\n1 b!",
        b"0\0\0 a",
        &[&[0; 100_000][..], b"data"].concat(),
    ];
    for held in others {
        let place = Place::holding(held);
        let error = place.run().expect_err("not its own");
        assert!(matches!(error, Error::Differs { .. }), "{error}");
        assert_eq!(fs::read(place.path()).expect("reads"), held);
    }
}

/// Fails if the comparison always begins at slot 0, or if the file's first line is trusted without
/// a comparison.
#[test]
fn a_file_that_was_rotated_is_continued() {
    for (held, whole) in [
        ("1 b\u{ef}\n", "1 b\u{ef}\n3 c\n4 d\n"),
        ("3 c\n4", "3 c\n4 d\n"),
        ("4 d\n", "4 d\n"),
        ("", WHOLE),
    ] {
        let place = Place::holding(held.as_bytes());
        assert_eq!(place.run().expect("continues"), whole.as_bytes(), "from {held:?}");
    }
    let other = Place::holding(b"3 x\n");
    assert!(other.run().expect_err("contradicts").to_string().contains("applied \"3 c\""));
}

/// Fails if new lines go into the moved file, or if the file that took its place is overwritten.
#[test]
fn running_node_reopens_its_log_file_after_rotation() {
    let place = Place::holding(b"");
    let (path, old) = (place.path(), place.folder.path().join("a.log.1"));
    let mut log = LogFile::open(&path, line_of).expect("opens");
    log.take(Slot(1), &entries()[..1]).expect("new");
    log.write().expect("writes");
    assert!(!log.reopen().expect("the same file"));
    fs::rename(&path, &old).expect("moves");
    log.take(Slot(2), &entries()[1..2]).expect("new");
    log.write().expect("writes");
    fs::write(&path, "mine").expect("writes");
    assert!(log.reopen().is_err());
    fs::remove_file(&path).expect("removes");
    assert!(log.reopen().expect("a new file"));
    log.take(Slot(4), &entries()[2..4]).expect("new");
    log.write().expect("writes");
    assert_eq!(fs::read(&old).expect("reads"), "0 a\n1 b\u{ef}\n".as_bytes());
    assert_eq!(fs::read(&path).expect("reads"), b"3 c\n");
    // The file is rotated by copying and truncating it.
    File::options().write(true).open(&path).and_then(|file| file.set_len(0)).expect("cuts");
    log.take(Slot(5), &entries()[4..]).expect("new");
    log.write().expect("writes");
    assert_eq!(fs::read(&path).expect("reads"), b"4 d\n");
    drop(log);
    assert_eq!(place.run().expect("starts again"), b"4 d\n");
}

#[test]
fn a_file_that_is_ahead_is_compared_as_the_node_learns() {
    let place = Place::holding(WHOLE.as_bytes());
    let mut log = LogFile::open(&place.path(), line_of).expect("opens");
    log.take(Slot(2), &entries()[..2]).expect("the same");
    assert!(log.is_ahead());
    log.take(Slot(4), &entries()[2..4]).expect("the same");
    let other = Entry { slot: Slot(4), body: Bytes::from_static(b"x") };
    assert!(matches!(log.take(Slot(5), &[other]), Err(Error::Differs { line: 4, .. })));
}

#[test]
fn shared_file_or_directory_is_rejected_as_a_log_file() {
    let place = Place::holding(b"");
    let held = LogFile::open(&place.path(), line_of).expect("opens");
    assert!(matches!(LogFile::open(&place.path(), line_of), Err(Error::Busy(_))));
    drop(held);
    assert!(LogFile::open(&place.path(), line_of).is_ok());
    let folder = LogFile::open(place.folder.path(), line_of).expect_err("a folder");
    assert!(folder.to_string().contains("not a regular file"), "{folder}");
}

/// A log of these slots, whose lines have `bytes` bytes of `text`.
fn long_log(slots: Range<u64>, bytes: usize, text: &str) -> (Vec<Entry>, Vec<u8>) {
    let body = Bytes::from(text.repeat(bytes / text.len()));
    let entries: Vec<_> = slots.map(|it| Entry { slot: Slot(it), body: body.clone() }).collect();
    let lines: String = entries.iter().filter_map(line_of).map(|line| line + "\n").collect();
    (entries, lines.into())
}

/// Runs a node that executes these entries in pages of seven, and returns the resulting file.
fn run_with(place: &Place, entries: &[Entry]) -> Result<Vec<u8>, Error> {
    let mut log = LogFile::open(&place.path(), line_of)?;
    while let Some(rest) = entries.get(log.next().0 as usize..).filter(|it| !it.is_empty()) {
        let page = &rest[..rest.len().min(7)];
        log.take(log.next().plus(page.len() as u64), page)?;
        log.write().expect("writes");
    }
    Ok(fs::read(place.path()).expect("reads"))
}

/// Returns the file with zeros in this part, or with garbage from a seed above 0.
fn with_hole(file: &[u8], part: Range<usize>, seed: u64) -> Vec<u8> {
    let mut file = file.to_vec();
    let part = part.start..part.end.min(file.len());
    match seed {
        0 => file[part].fill(0),
        _ => fastrand::Rng::with_seed(seed).fill(&mut file[part]),
    }
    file
}

fn copy(place: &Place, number: u32) -> Option<Vec<u8>> {
    fs::read(place.path().with_added_extension(format!("damaged-{number}"))).ok()
}

/// Fails if a hole in any position is refused, if the lines after it stay, or if its bytes are
/// dropped without a copy.
#[test]
fn a_hole_in_any_block_is_saved_and_written_again() {
    for (lines, bytes, text) in [(150, 12, "ab"), (4, 700, "\u{e9}"), (1, 2600, "x")] {
        let (entries, whole) = long_log(0..lines + 1, bytes, text);
        let (_, written) = long_log(0..lines, bytes, text);
        for (start, seed) in (0..written.len()).step_by(512).flat_map(|it| [(it, 0), (it, 1)]) {
            let left = with_hole(&written, start..start + 512, seed * (start as u64 + 1));
            let place = Place::holding(&left);
            #[cfg(feature = "cli")]
            assert!(may_be_log(&place.path()).expect("reads"));
            let found = run_with(&place, &entries).map_err(|error| error.to_string());
            assert!(found == Ok(whole.clone()), "{lines} lines, {start}, {seed}: {found:?}");
            let is_torn_end = seed == 0 && start + 512 >= written.len();
            let saved = copy(&place, 1).unwrap_or_default();
            assert!(is_torn_end || left.ends_with(&saved) && saved.len() >= left.len() - start);
        }
    }
}

/// Fails if a hole must begin at a sector, if only one hole is allowed, or if the first line of a
/// rotated file is taken from garbage.
#[test]
fn holes_in_a_rotated_file_and_beyond_the_log_are_repaired() {
    let (entries, whole) = long_log(0..300, 20, "ab");
    let (_, rotated) = long_log(100..300, 20, "ab");
    let (_, most) = long_log(0..299, 20, "ab");
    let longer = with_hole(&[&most[..], &[0; 9000]].concat(), most.len()..usize::MAX, 7);
    for (left, expected) in [
        (with_hole(&with_hole(&whole, 0..1024, 3), 2048..3072, 0), &whole),
        (with_hole(&whole, 5..512, 0), &whole),
        (with_hole(&whole, 1020..1024, 0), &whole),
        (with_hole(&rotated, 1024..2048, 5), &rotated),
        (with_hole(&rotated, 0..512, 5), &whole),
        (longer, &whole),
    ] {
        assert!(run_with(&Place::holding(&left), &entries).expect("repaired") == *expected);
    }
}

/// Fails if a flipped bit keeps the node down, also in a slot number or in the last line end.
#[test]
fn a_flipped_bit_is_repaired() {
    let (entries, whole) = long_log(0..4, 20, "ab");
    // The slot number of the first line says where the comparison begins.
    for bit in 2 * 8..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(run_with(&Place::holding(&flipped), &entries).is_ok_and(|it| it == whole), "{bit}");
    }
}

/// Fails if a foreign file is accepted merely because it has a hole.
#[test]
fn a_foreign_file_with_a_hole_stays() {
    let (entries, whole) = long_log(0..300, 20, "ab");
    let (_, other) = long_log(0..300, 20, "cd");
    let mut edited = whole.clone();
    edited[3000] = b'~';
    let prose = "dear diary\n".repeat(300).into_bytes();
    for held in [
        with_hole(&other, 0..512, 0),
        with_hole(&other, 0..512, 1),
        with_hole(&other, 1024..1536, 0),
        with_hole(&edited, 4096..4608, 0),
        with_hole(&prose, 0..512, 0),
        [&with_hole(&whole[..1024], 0..1024, 1)[..], b"the end\n"].concat(),
    ] {
        let place = Place::holding(&held);
        assert!(matches!(run_with(&place, &entries), Err(Error::Differs { .. })));
        assert!(fs::read(place.path()).expect("reads") == held && copy(&place, 1).is_none());
    }
}

/// Fails if a copy overwrites an earlier copy, if the number of copies has no limit, or if the
/// limit prevents the node from starting.
#[test]
fn copies_are_limited_and_never_overwritten() {
    let ((entries, whole), place) = (long_log(0..100, 20, "ab"), Place::holding(b""));
    let left = |cut: u32| with_hole(&whole, 512..1024, cut.into());
    for cut in 1..=damaged_part::COPIES_MAX + 1 {
        fs::write(place.path(), left(cut)).expect("writes");
        assert!(run_with(&place, &entries).expect("repaired") == whole);
    }
    for cut in 1..=damaged_part::COPIES_MAX {
        assert!(left(cut).ends_with(&copy(&place, cut).expect("a copy")));
    }
    let files = fs::read_dir(place.folder.path()).expect("a folder").count();
    assert_eq!(files, damaged_part::COPIES_MAX as usize + 1);
}
