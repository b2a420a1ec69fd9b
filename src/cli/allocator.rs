//! The program's allocator: mimalloc, but large zeroed tables take memory only where written.
//!
//! sled asks for 26 MB of zeros that it hardly uses, and mimalloc would write them all.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::sync::atomic::{AtomicBool, Ordering};

use mimalloc::{MiMalloc, sys};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::tools::signals;

/// How long mimalloc keeps freed memory, in milliseconds. With its default of one second, a node's
/// peak would include all the large buffers that it has freed in that time.
const PURGE_DELAY_MS: c_long = 25;

/// The size of the smallest of sled's tables.
const LARGE_BYTES: usize = 512 << 10;

/// A multiple of every page size of Linux.
const PAGE_BYTES: usize = 64 << 10;

/// The type of [`ALLOCATOR`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Allocator;

/// The global allocator of the program.
pub const ALLOCATOR: Allocator = Allocator;

/// Makes freed memory return to the kernel sooner, unless `MIMALLOC_PURGE_DELAY` is set.
pub(super) fn shorten_purge_delay() {
    // SAFETY: the function stores the value atomically, and takes no pointers.
    unsafe { sys::mi_option_set_default(sys::mi_option_purge_delay, PURGE_DELAY_MS) }
}

/// Whether this process was started with transparent huge pages enabled.
static HAD_HUGE_PAGES: AtomicBool = AtomicBool::new(false);

/// Runs before the constructor of mimalloc, which disables huge pages. Lower numbers run first.
// SAFETY: the function needs no initialized runtime. It makes one system call, and sets an atomic.
#[used]
#[unsafe(link_section = ".init_array.00099")]
static RECORD_HUGE_PAGES: extern "C" fn() = record_huge_pages;

extern "C" fn record_huge_pages() {
    HAD_HUGE_PAGES.store(transparent_huge_pages_are_disabled() == Ok(false), Ordering::Relaxed);
}

/// Starts a user's program with the signal mask and the setting for huge pages that this process
/// has inherited. mimalloc disables huge pages with a flag that survives `fork` and `exec`.
pub(super) fn with_inherited_settings<T>(start: impl FnOnce() -> T) -> T {
    let start = || signals::with_inherited_mask(start);
    if !HAD_HUGE_PAGES.load(Ordering::Relaxed) {
        return start();
    }
    // Errors are ignored, because the setting affects only speed and memory use.
    let _ = disable_transparent_huge_pages(false);
    let started = start();
    let _ = disable_transparent_huge_pages(true);
    started
}

// SAFETY: all blocks are those of mimalloc, which gets the caller's arguments unchanged.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // The size of a table is a power of two. A buffer has any size and is filled at once,
        // which is faster on pages that are already there.
        if layout.size() < LARGE_BYTES || !layout.size().is_power_of_two() {
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        let block = unsafe { MiMalloc.alloc(layout) };
        if !block.is_null() {
            unsafe { zero_lazily(block, layout.size()) };
        }
        block
    }
}

/// Zeroes a block, and returns its whole pages to the kernel.
///
/// # Safety
///
/// The caller owns the block, which is private anonymous memory and larger than a page.
unsafe fn zero_lazily(block: *mut u8, size: usize) {
    let head = block.addr().wrapping_neg() % PAGE_BYTES;
    let whole = (size - head) / PAGE_BYTES * PAGE_BYTES;
    // SAFETY: all three parts lie within the block. Dropped pages of such memory read as zeros.
    unsafe {
        let is_dropped = libc::madvise(block.add(head).cast(), whole, libc::MADV_DONTNEED) == 0;
        let written_from = if is_dropped { head + whole } else { head };
        block.write_bytes(0, head);
        block.add(written_from).write_bytes(0, size - written_from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if an edge of a block keeps its old content, or if bytes beside the block are zeroed.
    #[test]
    fn exactly_the_block_is_zeroed() {
        for (start, size) in [(0, LARGE_BYTES), (1, LARGE_BYTES), (4095, LARGE_BYTES + 12_345)] {
            let mut memory = vec![7_u8; 2 * LARGE_BYTES];
            // SAFETY: the block is a part of the vector.
            unsafe { zero_lazily(memory[start..].as_mut_ptr(), size) };
            let expected = [vec![7; start], vec![0; size], vec![7; memory.len() - start - size]];
            assert!(memory == expected.concat(), "{size} bytes from {start}");
        }
    }
}
