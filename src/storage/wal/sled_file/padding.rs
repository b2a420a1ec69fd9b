//! The padding that ends each flush, and the count of flushes in its tag. `scan` has the argument.
//!
//! A padding is one block: a tag of 8 bytes, followed by zeros.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use super::format::{Content, Frame};
use crate::storage::wal::device::BLOCK_BYTES;

/// The largest jump of a tag that proves anything. It bounds the chance of a guess to 2^-48.
const JUMP_MAX: u64 = 1 << 16;

/// A padding in a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Padding {
    tag: u64,
    /// The position of the frame.
    position: u64,
    /// Whether it shares a leaf with the log's values, where releases up to 0.10.0 have left one.
    is_leftover: bool,
}

/// The paddings that a scan has passed.
#[derive(Clone, Debug, Default)]
pub(super) struct Paddings {
    tags: BTreeSet<u64>,
    /// The newest authentic padding.
    newest: Option<Padding>,
    /// Whether each padding after the newest one is known to have a counted tag.
    is_counting: bool,
}

/// Returns the padding that follows `previous`, or the first one of a file.
pub(in crate::storage::wal) fn next(previous: Option<&[u8]>) -> Vec<u8> {
    let tag = match previous.and_then(tag_of) {
        Some(tag) => tag.wrapping_add(1),
        // The keys of this hasher come from the operating system.
        None => RandomState::new().hash_one(0_u8),
    };
    with_tag(tag)
}

pub(in crate::storage::wal) fn with_tag(tag: u64) -> Vec<u8> {
    let mut padding = vec![0; BLOCK_BYTES];
    padding[..size_of::<u64>()].copy_from_slice(&tag.to_le_bytes());
    padding
}

/// Returns the tag of a padding; `None` for any other value.
fn tag_of(value: &[u8]) -> Option<u64> {
    let (tag, rest) = value.split_first_chunk()?;
    (*rest == [0; BLOCK_BYTES - size_of::<u64>()]).then(|| u64::from_le_bytes(*tag))
}

impl Padding {
    /// Returns the padding in the frame at `position`, if it has one.
    pub(super) fn of(frame: &Frame<'_>, content: &Content, position: u64) -> Option<Padding> {
        let (value, is_leftover) = last_value(content)?;
        Some(Padding { tag: tag_of(&frame.bytes()[value])?, position, is_leftover })
    }
}

/// Returns the last value of a frame, and whether there are others.
fn last_value(content: &Content) -> Option<(Range<usize>, bool)> {
    match content {
        Content::Set(_, value) => Some((value.clone(), false)),
        Content::Leaf(_, values) => Some((values.last()?.1.clone(), values.len() > 1)),
        Content::OtherPage
        | Content::Remove(_)
        | Content::Merge
        | Content::Cap
        | Content::Nothing => None,
    }
}

impl Paddings {
    /// Whether the tag shows that sled wrote this padding.
    pub(super) fn prove(&self, padding: Padding) -> bool {
        self.jump_to(padding).is_some()
    }

    /// Records a padding, and returns the number of flushes that it shows to be complete.
    pub(super) fn add(&mut self, padding: Padding, is_doubtful: bool, index_end: u64) -> usize {
        let is_imitation = is_doubtful && self.is_counting && self.jump_max(padding).is_some();
        // With a known tag, sled has only moved the padding's page.
        if is_imitation || !self.tags.insert(padding.tag) {
            return 0;
        }
        let jump = self.jump_to(padding);
        if !is_doubtful && !padding.is_leftover {
            self.newest = Some(padding);
            // An older release can have taken over only at a start, which moves the index's end.
            self.is_counting = jump.is_some() && (1..=padding.position).contains(&index_end);
        }
        // The skipped tags are in holes. This flush may itself have torn one of them.
        jump.map_or(1, |jump| jump.saturating_sub(1).max(1) as usize)
    }

    /// Records the tag of an authentic frame with a bad checksum, if that may be a torn padding.
    /// The flush that has torn it may also have copied it.
    pub(super) fn add_torn(&mut self, frame: &Frame<'_>) {
        if let Some((value, false)) = frame.content().as_ref().and_then(last_value)
            && value.len() == BLOCK_BYTES
        {
            self.tags.extend(frame.bytes()[value].first_chunk().copied().map(u64::from_le_bytes));
        }
    }

    /// The number of flushes since the newest authentic padding, if the tags are counted.
    fn jump_to(&self, padding: Padding) -> Option<u64> {
        let jump = padding.tag.wrapping_sub(self.newest?.tag);
        (!padding.is_leftover && jump <= self.jump_max(padding)?).then_some(jump)
    }

    /// The number of flushes that fit in between; `None` if the distance is too long for a proof.
    fn jump_max(&self, padding: Padding) -> Option<u64> {
        let skipped = padding.position.checked_sub(self.newest?.position)?;
        Some(skipped / BLOCK_BYTES as u64 + 1).filter(|flushes| *flushes <= JUMP_MAX)
    }
}
