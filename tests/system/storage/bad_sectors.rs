//! Tests of stores on a real ext4 with bad sectors, where the page cache decides what else fails.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use indelible::internals::storage::CommitMode;
use indelible::paxos::{Record, Slot, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};
use rustix::fs::{Advice, fadvise};

use super::store::format;
use crate::support::faults::BAD_SECTOR;
use crate::support::need::{self, Need};
use crate::support::{Run, command, data, records};

const NEEDS: &[Need] = &[
    Need::Root,
    Need::Loop,
    Need::Fuse,
    Need::Program("gcc"),
    Need::Program("losetup"),
    Need::Program("mkfs.ext4"),
];

const BLOCK_BYTES: usize = 4096;
const COMMITS: u64 = 200;
const COMMAND_BYTES: usize = 20_000;

pub(crate) fn tests() -> Vec<Trial> {
    vec![need::test("storage::bad_sectors::a_sector_costs_one_block", NEEDS, one_block)]
}

/// An ext4 on a loop device, whose image `bad_disk.c` serves. Dropping this value unmounts it.
struct BadDisk {
    folder: tempfile::TempDir,
}

impl BadDisk {
    fn mount() -> Result<BadDisk, Failed> {
        let disk = BadDisk { folder: data()? };
        let folder = disk.folder.path();
        File::create(folder.join("image"))?.set_len(256 << 20)?;
        File::create(folder.join("served"))?;
        fs::create_dir(folder.join("mounted"))?;
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/support/bad_disk.c");
        fs::copy(source, folder.join("bad_disk.c"))?;
        disk.run("gcc", "-o bad_disk bad_disk.c -lfuse3")?;
        disk.run("mkfs.ext4", "-q -F -b 4096 image")?;
        disk.run("env", "./bad_disk image served")?;
        disk.run("mount", "-o loop served mounted")?;
        Ok(disk)
    }

    fn run(&self, program: &str, line: &str) -> Result<(), Failed> {
        command(program, line).current_dir(self.folder.path()).run()?.success().map(drop)
    }

    /// The number of reads that the disk has failed.
    fn failures(&self) -> Result<u64, Failed> {
        Ok(fs::metadata(self.folder.path().join("failures"))?.len())
    }
}

impl Drop for BadDisk {
    fn drop(&mut self) {
        // An error means that it is not mounted. The loop device and the server end with their use.
        let _ = self.run("umount", "-l mounted");
        let _ = self.run("umount", "-l served");
    }
}

/// Turns the block with the byte `at` into a bad sector.
fn spoil(path: &Path, at: usize) -> Result<(), Failed> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(BAD_SECTOR, (at - at % BLOCK_BYTES) as u64)?;
    assert!(!is_readable(path)?, "{} has no bad sector", path.display());
    Ok(())
}

/// Whether the disk, and not just the page cache, has all of a file.
fn is_readable(path: &Path) -> Result<bool, Failed> {
    let file = File::open(path)?;
    file.sync_all()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    Ok(fs::read(path).is_ok())
}

/// Opens the store, and returns the number of its votes.
fn votes(path: &Path) -> Result<u64, Failed> {
    Ok(Store::open(path)?.load()?.votes(Slot(0)).count() as u64)
}

/// Fails if a read is repeated through the folio of a bad sector, or if a start leaves the sector.
fn one_block() -> Result<(), Failed> {
    let disk = BadDisk::mount()?;
    let path = disk.folder.path().join("mounted/store");
    format(&path, 0)?;
    let mut store = Store::open(&path)?;
    store.set_commit_mode(CommitMode::Sled)?;
    for slot in 0..COMMITS {
        let vote = records::accepted(slot..slot + 1, COMMAND_BYTES);
        store.commit(&[Record::Decided(Slot(slot)), vote])?;
    }
    store.settle()?;
    drop(store);

    for (name, at) in [("tail", 100 * BLOCK_BYTES), ("high-water", 0)] {
        spoil(&path.join(name), at)?;
        assert_eq!(votes(&path)?, COMMITS, "{name}");
        assert!(is_readable(&path.join(name))?, "{name}");
    }

    let db = path.join("log/db");
    let middle = [(COMMITS / 2) as u8; BLOCK_BYTES];
    let at = memchr::memmem::find(&fs::read(&db)?, &middle).ok_or("no such command")?;
    spoil(&db, at + 2 * BLOCK_BYTES)?;
    let before = disk.failures()?;
    let left = votes(&path)?;
    let failures = disk.failures()? - before;
    assert!(failures <= 15, "one start has read the sector {failures} times");
    // The gap also voids the vote whose decision it held.
    assert!(left >= COMMITS - 2, "only {left} votes are left");
    assert!(is_readable(&db)?);
    Ok(())
}
