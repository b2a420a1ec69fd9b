//! Holes that a power cut leaves in a text file that is never synced.
//!
//! The length of such a file may reach the disk while some of its blocks do not. These blocks then
//! read as zeros, or as binary garbage. Garbage that is valid text is indistinguishable from an
//! edit, and does not count as a hole.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The number of bytes that are sampled to detect the start of a hole.
pub(crate) const PROBE_BYTES: usize = 64;

/// The smallest unit that a disk loses, in bytes.
pub(crate) const SECTOR_BYTES: usize = 512;

/// The maximum number of bytes searched for the first intact line after a hole.
const SEARCHED_BYTES: u64 = 32 << 20;

/// The content after a hole that damages the first line of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostStart {
    /// A whole line of the expected form begins at this position.
    Line(u64),
    /// The file has no complete line, only the end of a line.
    Fragment,
}

/// Whether these bytes begin with a hole: the first is zero, or over 25% of a sample is binary.
pub(crate) fn is_hole(bytes: &[u8]) -> bool {
    let probe = &bytes[..bytes.len().min(PROBE_BYTES)];
    probe.first() == Some(&0) || 4 * binary_bytes(probe) > probe.len()
}

/// Whether a line has a hole anywhere.
pub(crate) fn has_hole(line: &[u8]) -> bool {
    line.contains(&0) || line.chunks(PROBE_BYTES).any(is_hole)
}

/// Counts the bytes that are control characters or not UTF-8.
fn binary_bytes(bytes: &[u8]) -> usize {
    let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let chunks = bytes.utf8_chunks();
    chunks.map(|it| it.valid().bytes().filter(is_binary).count() + it.invalid().len()).sum()
}

/// Finds the first intact line after a hole at the start of a file. Returns `None` if the first
/// line has no hole, or if no valid line or fragment follows, as in most binary files.
pub(crate) fn lost_start(
    file: &File,
    is_line: impl Fn(&[u8]) -> bool,
) -> io::Result<Option<LostStart>> {
    let length = file.metadata()?.len();
    let mut head = vec![0; length.min(SEARCHED_BYTES) as usize];
    let probed = head.len().min(SECTOR_BYTES);
    file.read_exact_at(&mut head[..probed], 0)?;
    let first = head[..probed].split(|byte| *byte == b'\n').next().unwrap_or_default();
    // The probes of `has_hole` may split a character, which then looks binary.
    let is_text = binary_bytes(first) == 0 && is_line(first);
    // Garbage may have a line end among its first bytes.
    if is_text || !has_hole(first) && (is_line(first) || !is_hole(&head[..probed])) {
        return Ok(None);
    }
    file.read_exact_at(&mut head, 0)?;
    let mut at = 0;
    for line in head.split_inclusive(|byte| *byte == b'\n') {
        if line.strip_suffix(b"\n").is_some_and(|line| binary_bytes(line) == 0 && is_line(line)) {
            return Ok(Some(LostStart::Line(at)));
        }
        at += line.len() as u64;
    }
    Ok((at == length && is_fragment(&head)).then_some(LostStart::Fragment))
}

/// Whether a file consists of lost sectors and then text with at most one line end. After non-zero
/// garbage the text must fill a sector, because a binary file may also end with some text.
fn is_fragment(file: &[u8]) -> bool {
    let written = file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let lost = file[..written].chunks(SECTOR_BYTES).rposition(has_hole).map_or(0, |last| last + 1);
    let (hole, text) = file[..written].split_at((lost * SECTOR_BYTES).min(written));
    let least = if hole.iter().all(|byte| *byte == 0) { 1 } else { SECTOR_BYTES };
    lost > 0 && text.len() >= least && text.iter().filter(|byte| **byte == b'\n').count() <= 1
}
