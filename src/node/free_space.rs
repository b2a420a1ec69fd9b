//! Decides whether a node's disk is almost full: short of bytes, or of inodes.
//!
//! The server or the simulator measures the disk, and tells the node of each change of the result.

use crate::storage::disk::space::Space;

/// The bounds of the default for the minimum of free space, which is a quarter of the disk. The
/// lower bound is the growth of the log after the last line, and the upper one covers a log at its
/// limit and the lines that arrive between two checks.
pub(crate) const MIN_FREE_BYTES_LEAST: u64 = 24 << 20;
const MIN_FREE_BYTES_MOST: u64 = 256 << 20;

/// The minimum of free inodes, or a quarter of all. A gigabyte of history takes about this many.
const MIN_FREE_INODES: u64 = 1024;

/// The rate at which the reserve for the next snapshot grows. A new snapshot replaces an old one,
/// whose blocks return in steps at about three times this rate.
const RESERVE_BYTES_PER_MS: u64 = 64 << 10;

/// The state of one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct FreeSpace {
    /// The operator's minimum of free bytes. With 0, the disk is never almost full.
    configured: Option<u64>,
    /// The part of the default minimum that is for the next snapshot, after the first measurement.
    reserve: Option<u64>,
    bytes: Gauge,
    inodes: Gauge,
}

/// The free amount of one resource, against its minimum.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gauge {
    pub(crate) free: u64,
    pub(crate) minimum: u64,
    /// The least free amount since the resource is short, if it is.
    least_free: Option<u64>,
}

impl FreeSpace {
    pub(crate) fn new(configured: Option<u64>) -> FreeSpace {
        FreeSpace { configured, ..FreeSpace::default() }
    }

    /// Records a measurement that comes `elapsed_ms` after the last one. `snapshot_bytes` is the
    /// room that the next snapshot has yet to take.
    pub(crate) fn record(&mut self, space: Space, snapshot_bytes: u64, elapsed_ms: u64) {
        // A reserve that returned at once would make the disk almost full after each snapshot.
        let grown =
            |last: u64| last.saturating_add(elapsed_ms.saturating_mul(RESERVE_BYTES_PER_MS));
        let reserve = self.reserve.map_or(snapshot_bytes, |last| grown(last).min(snapshot_bytes));
        self.reserve = Some(reserve);
        let quarter = (space.total / 4).clamp(MIN_FREE_BYTES_LEAST, MIN_FREE_BYTES_MOST);
        let default = quarter.min(space.total / 2).saturating_add(reserve);
        self.bytes.record(space.free, self.configured.unwrap_or(default));
        let is_off = self.configured == Some(0);
        let min_inodes = if is_off { 0 } else { MIN_FREE_INODES.min(space.total_inodes / 4) };
        self.inodes.record(space.free_inodes, min_inodes);
    }

    pub(crate) fn is_short(&self) -> bool {
        self.bytes.is_short() || self.inodes.is_short()
    }

    pub(crate) fn bytes(&self) -> Gauge {
        self.bytes
    }

    pub(crate) fn inodes(&self) -> Gauge {
        self.inodes
    }
}

impl Gauge {
    fn record(&mut self, free: u64, minimum: u64) {
        self.free = free;
        self.minimum = minimum;
        let least_free = self.least_free.map_or(free, |least| least.min(free));
        self.least_free = (free < self.mark()).then_some(least_free);
    }

    pub(crate) fn is_short(self) -> bool {
        self.least_free.is_some()
    }

    /// The free amount from which the resource is not short.
    pub(crate) fn mark(self) -> u64 {
        // The way back needs a clear gain, or a disk near the limit would change state often.
        let gained = self.least_free.map_or(0, |least| least.saturating_add(self.minimum / 8));
        self.minimum.max(gained)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn disk(free_mib: u64, free_inodes: u64) -> Space {
        Space { free: free_mib * MIB, total: 10_000 * MIB, free_inodes, total_inodes: 100_000 }
    }

    fn is_short(configured: Option<u64>, space: Space, snapshot_mib: u64) -> bool {
        let mut watch = FreeSpace::new(configured);
        watch.record(space, snapshot_mib * MIB, 0);
        watch.is_short()
    }

    /// Fails if the default ignores the state or the inodes, or if an operator's value is changed.
    #[test]
    fn the_minimum_covers_the_next_snapshot_and_inodes() {
        assert!(!is_short(None, disk(1256, 1024), 1000));
        assert!(is_short(None, disk(1255, 1024), 1000));
        assert!(is_short(None, disk(9000, 1023), 0));
        assert!(!is_short(None, Space { total_inodes: 0, ..disk(9000, 0) }, 0));
        assert!(!is_short(Some(MIB), disk(1, 1024), 1000));
        assert!(!is_short(Some(0), disk(0, 0), 1000));
    }

    /// Fails if the mark that the log names is not the one at which the shortage ends.
    #[test]
    fn low_space_state_ends_at_the_logged_threshold() {
        let mut watch = FreeSpace::new(None);
        for (free_mib, mark_mib) in [(250, 282), (281, 282), (230, 262), (100, 256), (255, 256)] {
            watch.record(disk(free_mib, 5000), 0, 20);
            assert!(watch.is_short());
            assert_eq!(watch.bytes().mark(), mark_mib * MIB);
        }
        watch.record(disk(256, 5000), 0, 20);
        assert!(!watch.is_short());
    }

    /// Fails if a disk with room for its snapshots is short while one is written, or just after.
    #[test]
    fn a_snapshot_that_fits_causes_no_shortage() {
        let mut watch = FreeSpace::new(None);
        let written = (0..=10).map(|step| (1300 - step * 100, 1000 - step * 100));
        let freed = (0..=20).map(|step| (1300.min(300 + step * 150), 1000));
        for (free_mib, snapshot_mib) in written.chain(freed) {
            watch.record(disk(free_mib, 5000), snapshot_mib * MIB, 500);
            assert!(!watch.is_short(), "with {free_mib} MiB");
        }
        watch.record(disk(1300, 5000), 1000 * MIB, 10_000);
        assert_eq!(watch.bytes().minimum, 1256 * MIB);
    }
}
