//! Reads the values in sled's file without sled, and without writing anything.
//!
//! sled takes the first bad checksum for a torn end, and overwrites everything after it while it
//! opens. This module therefore reads the file first. For an intact file, it returns what sled
//! would. For a damaged file, it returns the [`Excerpt`]s from which `salvage` recovers the log.
//!
//! A *hole* is a place without a valid frame. A power cut tears only the flush in progress, and the
//! padding of the flush before it. So a hole can be a torn end only if at most one flush follows
//! it. The high-water mark has the last word on that (`load`).

pub(super) mod format;
pub(super) mod padding;
pub(super) mod pages;
mod scan;
mod segments;

use std::fs::File;
use std::io;

use bytes::Bytes;

use self::format::Index;
use self::pages::{Location, Neighbors, Pages};
use self::scan::{Scan, Stretch};
use super::group;
use super::salvage::{Age, Excerpt};
use super::sled_log::SEGMENT_BYTES;
use crate::storage::disk::blocks::{self, Readable};

/// The bytes of sled's file, on a real disk or a simulated one.
pub(super) trait Source: Readable {
    fn segment_bytes(&self) -> usize;

    /// The length of the file.
    fn bytes(&self) -> io::Result<u64>;
}

impl Source for File {
    fn segment_bytes(&self) -> usize {
        SEGMENT_BYTES
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}

/// The frames of sled's file.
#[derive(Debug)]
pub(super) struct SledFile<S> {
    source: S,
    stretches: Vec<Stretch>,
    has_unreadable_block: bool,
    index_end: u64,
}

/// A place at which the file may end, as the number of stretches before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct End(usize);

impl<S: Source> SledFile<S> {
    pub(super) fn read(source: S, index: &Index) -> io::Result<SledFile<S>> {
        let Scan { stretches, has_unreadable_block } = scan::scan(&source, index)?;
        Ok(SledFile { source, stretches, has_unreadable_block, index_end: index.end })
    }

    /// The earliest hole that a power cut explains; `None` if the end of the file is damaged.
    pub(super) fn torn_end(&self) -> Option<End> {
        let mut end = None;
        let mut is_damaged = false;
        let mut later_flushes = 0;
        let mut has_open_flush = false;
        for (at, stretch) in self.stretches.iter().enumerate().rev() {
            if later_flushes + usize::from(has_open_flush) > 1 {
                break;
            }
            match stretch.hole {
                // The last flush may hold a whole commit of which nothing else shows a trace.
                Some(hole) if hole.is_unreadable => return None,
                Some(hole) if hole.is_damage => is_damaged = true,
                Some(_) if !is_damaged => end = Some(End(at + 1)),
                Some(_) | None => (),
            }
            has_open_flush |= later_flushes == 0 && stretch.has_open_flush;
            later_flushes += stretch.flushes;
        }
        end
    }

    /// The end of the last intact frame.
    pub(super) fn last_end(&self) -> End {
        End(self.stretches.len())
    }

    /// Whether the file has no damage before `end`.
    pub(super) fn is_intact(&self, end: End) -> bool {
        let before = &self.stretches[..end.0 - 1];
        !self.has_unreadable_block && before.iter().all(|stretch| stretch.hole.is_none())
    }

    /// Whether the index covers bytes after `end`. sled would then refuse to open the file.
    pub(super) fn is_index_ahead(&self, end: End) -> bool {
        self.stretches[end.0 - 1].hole.is_some_and(|hole| hole.position < self.index_end)
    }

    /// The values that sled finds in a file that is intact up to `end`, in ascending order; `None`
    /// if a page is missing.
    pub(super) fn values(&self, end: End) -> io::Result<Option<Vec<(u64, Bytes)>>> {
        let mut pages = Pages::default();
        self.stretches[..end.0].iter().for_each(|stretch| pages.extend(&stretch.pages));
        let Some(locations) = pages.walk() else { return Ok(None) };
        let values = locations.into_iter().map(|(number, at)| Ok((number, self.value(at)?)));
        values.collect::<io::Result<_>>().map(Some)
    }

    /// What each stretch before `end` shows of sled's content at the moment at which it ends.
    pub(super) fn excerpts(&self, end: End) -> io::Result<Vec<Excerpt>> {
        let stretches = &self.stretches[..end.0];
        let mut neighbors = Neighbors::default();
        for stretch in stretches.iter().filter(|stretch| !stretch.is_doubtful) {
            neighbors.add(&stretch.pages);
        }
        let mut excerpts = Vec::new();
        for (at, stretch) in stretches.iter().enumerate() {
            let is_last = at + 1 == end.0 && stretch.hole.is_some_and(|hole| !hole.is_damage);
            let age = if is_last { Age::Current } else { Age::Earlier };
            let mut excerpt = Excerpt { age, values: Vec::new(), doubtful: Vec::new() };
            for (key, location, is_in_tree) in stretch.pages.values(&neighbors) {
                let value = self.value(location)?;
                // The rest of the key may be lost with its page. Other trees hold no log values.
                let Some(number) = group::number_of(&value).filter(|it| key.ends(*it)) else {
                    continue;
                };
                if is_in_tree && !stretch.is_doubtful {
                    excerpt.values.push((number, value));
                } else {
                    excerpt.doubtful.push((number, value));
                }
            }
            excerpts.push(excerpt);
        }
        Ok(excerpts)
    }

    fn value(&self, location: Location) -> io::Result<Bytes> {
        let mut value = vec![0; (location.end - location.start) as usize];
        blocks::read_exact(&self.source, &mut value, location.start)?;
        Ok(value.into())
    }
}
