//! The byte formats of sled 0.34.7: segment headers, frames, pages and the index.
//!
//! The file `db` is a sequence of segments, which sled numbers in the order of their use. A segment
//! is a header followed by *frames*. Each frame either replaces a page of a tree, or changes one
//! key in a page:
//!
//! | bytes | content |
//! |---:|---|
//! | 4 | inverted CRC-32 of the body, followed by the rest of the header |
//! | 1 | kind |
//! | 1 to 9 each | length of the body, number of the segment, id of the page |
//! | .. | body |
//!
//! A *position* counts bytes from the beginning of segment 0, as if no segment were ever reused.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::storage::wal::group::VALUE_BYTES_MAX;

pub(super) const SEGMENT_HEADER_BYTES: usize = 20;

/// The maximum length of a frame's header. sled leaves a shorter rest of a segment unused.
pub(in crate::storage::wal) const FRAME_HEADER_BYTES_MAX: usize = 32;

/// The length up to which a checksum is as cheap as any other test of a frame.
const SHORT_FRAME_BYTES: usize = 256;

/// A bound on the keys in a leaf, which sled splits above 16.
const LEAF_KEYS_MAX: usize = 256;

/// The kinds of frames. The others are for blobs, which a log never has.
const CANCELED: u8 = 1;
pub(in crate::storage::wal) const CAP: u8 = 2;
const BATCH: u8 = 3;
pub(in crate::storage::wal) const FREE: u8 = 4;
const COUNTER: u8 = 5;
const META: u8 = 6;
pub(in crate::storage::wal) const NODE: u8 = 8;
pub(in crate::storage::wal) const LINK: u8 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentHeader {
    pub(super) position: u64,
    /// Everything before this position was durable when sled began the segment.
    pub(super) durable: u64,
}

/// A frame whose header is well-formed. Its checksum may or may not match.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    pub(super) segment: u64,
    pub(super) page: u64,
    kind: u8,
    /// The header and the body.
    bytes: &'a [u8],
    header_bytes: usize,
}

/// A key, without the prefix that all keys of its page share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    length: usize,
    /// The last eight bytes, as a big-endian number.
    bits: u64,
}

/// The effect of a frame. The ranges locate values within the frame.
#[derive(Debug)]
pub(super) enum Content {
    /// Replaces the page by a leaf.
    Leaf(Leaf, Vec<(Key, Range<usize>)>),
    /// Replaces the page by one without values, or frees it.
    OtherPage,
    Set(Key, Range<usize>),
    Remove(Key),
    /// The leaf's left neighbor is about to take over its values.
    Merge,
    /// Ends the segment.
    Cap,
    /// Changes no value.
    Nothing,
}

/// A leaf's place in its tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaf {
    /// The page of the right neighbor.
    pub(super) next: Option<u64>,
    pub(super) is_merging: bool,
    prefix_length: usize,
    /// The lowest key that belongs in this leaf.
    pub(super) low: Key,
    /// The lowest key that belongs in the right neighbor.
    pub(super) high: Key,
}

/// The index (`snap.*`), in which sled lists the frames that were in use when it last started.
#[derive(Clone, Debug, Default)]
pub(in crate::storage::wal) struct Index {
    /// The position at which the file ended.
    pub(in crate::storage::wal) end: u64,
    /// The positions of the frames.
    pub(in crate::storage::wal) frames: BTreeSet<u64>,
}

impl SegmentHeader {
    pub(super) fn parse(segment: &[u8]) -> Option<SegmentHeader> {
        let mut reader = Reader(segment);
        let checksum = u32::from_le_bytes(reader.array()?);
        if !checksum != crc32fast::hash(segment.get(4..SEGMENT_HEADER_BYTES)?) {
            return None;
        }
        let position = u64::try_from(reader.signed()? ^ i64::MAX).ok()?;
        // In a new file, this is -1.
        let durable = u64::try_from(reader.signed()? ^ i64::MAX).unwrap_or(0);
        Some(SegmentHeader { position, durable })
    }
}

impl<'a> Frame<'a> {
    /// Parses the header at the start of `bytes`, which must contain the whole frame.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Frame<'a>> {
        let kind = *bytes.get(4)?;
        if !matches!(kind, CANCELED | CAP | BATCH | FREE | COUNTER | META | NODE | LINK) {
            return None;
        }
        let mut reader = Reader(&bytes[5..]);
        let body_bytes = reader.length()?;
        let segment = reader.number()?;
        let page = reader.number()?;
        let header_bytes = bytes.len() - reader.0.len();
        let bytes = bytes.get(..header_bytes.checked_add(body_bytes)?)?;
        Some(Frame { segment, page, kind, bytes, header_bytes })
    }

    pub(super) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Whether a search should compute this frame's checksum, given the bytes from its beginning to
    /// the end of the segment. A repeated pattern can look like a long frame at every repetition.
    pub(super) fn is_plausible(&self, bytes_left: usize) -> bool {
        if self.bytes.len() <= SHORT_FRAME_BYTES {
            return true;
        }
        match self.content() {
            Some(Content::Set(_, value)) => value.len() <= VALUE_BYTES_MAX,
            Some(Content::Leaf(_, values)) => {
                values.iter().all(|(_, value)| value.len() <= VALUE_BYTES_MAX)
            }
            Some(Content::Cap) => {
                self.bytes.len() - self.header_bytes + FRAME_HEADER_BYTES_MAX == bytes_left
            }
            // Such a frame holds no value, so the search loses nothing if it finds the next one.
            Some(Content::OtherPage | Content::Remove(_) | Content::Merge | Content::Nothing)
            | None => false,
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        let (header, body) = self.bytes.split_at(self.header_bytes);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(&header[4..]);
        header[..4] == (!hasher.finalize()).to_le_bytes()
    }

    /// Whether the lengths within the body add up to the length in the header. Damage does not
    /// change both alike, so the end of such a frame is known even if its checksum does not match.
    pub(super) fn has_confirmed_length(&self) -> bool {
        matches!(self.content(), Some(Content::Leaf(..) | Content::Set(..) | Content::Remove(_)))
    }

    /// Decodes the body; `None` if it is malformed.
    pub(super) fn content(&self) -> Option<Content> {
        let mut body = Body { reader: Reader(&self.bytes[self.header_bytes..]), frame: self };
        let content = match self.kind {
            NODE => body.node()?,
            LINK => body.link()?,
            FREE | COUNTER | META => return Some(Content::OtherPage),
            CAP => return Some(Content::Cap),
            _ => return Some(Content::Nothing),
        };
        let has_values = matches!(content, Content::Leaf(..) | Content::Set(..));
        (!has_values || body.reader.0.is_empty()).then_some(content)
    }
}

impl Key {
    fn of(bytes: &[u8]) -> Key {
        let last = &bytes[bytes.len().saturating_sub(size_of::<u64>())..];
        let bits = last.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        Key { length: bytes.len(), bits }
    }

    /// Whether this is the end of the key of the value with this number.
    pub(super) fn ends(self, number: u64) -> bool {
        let bytes = number.to_be_bytes();
        bytes.len().checked_sub(self.length).is_some_and(|from| Key::of(&bytes[from..]) == self)
    }
}

impl Leaf {
    /// The number that a key of this leaf stands for; `None` if the whole key is not 8 bytes long.
    pub(super) fn number(&self, key: Key) -> Option<u64> {
        if self.prefix_length + key.length != size_of::<u64>() {
            return None;
        }
        let after_prefix = self.low.length.checked_sub(self.prefix_length)?;
        let prefix = self.low.bits.unbounded_shr(8 * after_prefix as u32);
        Some(prefix.unbounded_shl(8 * key.length as u32) | key.bits)
    }
}

impl Index {
    /// Decodes the content of an index file, without its trailer.
    pub(in crate::storage::wal) fn parse(content: &[u8]) -> Option<Index> {
        let mut reader = Reader(content);
        // sled stores an optional number as one more than its value.
        let end = u64::try_from(reader.signed()?).ok()?.saturating_sub(1);
        let _active_segment = reader.number()?;
        let mut frames = BTreeSet::new();
        while let Some(count) = reader.byte() {
            // A free page has the count 0, and one frame without a size.
            for _ in 0..count.max(1) {
                frames.insert(u64::try_from(reader.signed()?).ok()?);
                let is_blob = reader.byte()? != 0;
                let _offset = reader.number()?;
                if is_blob {
                    return None;
                }
                if count > 0 {
                    let _size = reader.number()?;
                }
            }
        }
        Some(Index { end, frames })
    }
}

/// The unread part of a frame's body.
struct Body<'a> {
    reader: Reader<'a>,
    frame: &'a Frame<'a>,
}

impl Body<'_> {
    fn link(&mut self) -> Option<Content> {
        Some(match self.reader.byte()? {
            0 => Content::Set(self.key()?, self.value()?),
            1 => {
                let key = self.key()?;
                self.reader.0.is_empty().then_some(Content::Remove(key))?
            }
            // These two change only the parent of a merging page.
            2 | 3 => Content::Nothing,
            4 => Content::Merge,
            _ => return None,
        })
    }

    fn node(&mut self) -> Option<Content> {
        let next = Some(self.reader.number()?).filter(|page| *page != 0);
        let _merging_child = self.reader.number()?;
        let is_merging = self.reader.byte()? != 0;
        let prefix_length = usize::from(self.reader.byte()?);
        let low = self.key()?;
        let high = self.key()?;
        let is_leaf = self.reader.byte()? == 0;
        if !is_leaf {
            return Some(Content::OtherPage);
        }
        let count = self.reader.length().filter(|count| *count <= LEAF_KEYS_MAX)?;
        let keys: Vec<Key> = (0..count).map(|_| self.key()).collect::<Option<_>>()?;
        let values = keys.into_iter().map(|key| Some((key, self.value()?)));
        let leaf = Leaf { next, is_merging, prefix_length, low, high };
        Some(Content::Leaf(leaf, values.collect::<Option<_>>()?))
    }

    fn key(&mut self) -> Option<Key> {
        self.reader.string().map(Key::of)
    }

    fn value(&mut self) -> Option<Range<usize>> {
        let length = self.reader.string()?.len();
        let end = self.frame.bytes.len() - self.reader.0.len();
        Some(end - length..end)
    }
}

/// Reads sled's encodings from the front of a slice.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn signed(&mut self) -> Option<i64> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads an integer of variable length, whose first byte selects the encoding.
    fn number(&mut self) -> Option<u64> {
        Some(match u64::from(self.byte()?) {
            first @ ..=240 => first,
            first @ 241..=248 => 240 + 256 * (first - 241) + u64::from(self.byte()?),
            249 => 2288 + u64::from(u16::from_be_bytes(self.array()?)),
            first => {
                let bytes = self.0.split_off(..first as usize - 247)?;
                bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte))
            }
        })
    }

    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = self.length()?;
        self.0.split_off(..length)
    }
}
