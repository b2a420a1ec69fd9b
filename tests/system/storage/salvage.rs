//! Tests of the repair of sled's file: in the stores of earlier releases, under kills, and on a
//! full disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use indelible::paxos::{Slot, Wal};
use indelible::storage::wal::{Error, Store};
use libtest_mimic::{Failed, Trial};

use super::store::{COMMITS, format, role, said};
use crate::support::need::{self, Need};
use crate::support::small_disk::SmallDisk;
use crate::support::{Run, command, data, released, scale};

const BLOCK_BYTES: usize = 4096;

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        need::test("storage::salvage::a_kill_loses_nothing", &[Need::Program("strace")], killed),
        need::test("storage::salvage::a_full_disk_loses_nothing", &[Need::Root], || {
            full_disk(damaged_store, "the file is corrupted")
        }),
        need::test("storage::salvage::a_full_disk_after_a_torn_start", &[Need::Root], || {
            full_disk(torn_store, "the first write of the previous start was torn")
        }),
    ];
    for release in released::all() {
        let name = format!("storage::salvage::store_of_{}", release.label());
        tests.push(need::test(&name, &[Need::Program("xz")], move || sweep(release.version)));
    }
    tests
}

fn copy(from: &Path, to: &Path) -> Result<(), Failed> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    command("cp", "-a").args([from, to]).run()?.success().map(drop)
}

/// Damages each used block of a released store in turn. Fails if the store then holds anything that
/// the intact one lacks, loses a promise or an undecided vote, or never recovers.
fn sweep(version: &str) -> Result<(), Failed> {
    let data = data()?;
    released::unpack_archive(version, "stores", "room", data.path())?;
    let (original, path) = (data.path().join("room-1"), data.path().join("copy"));
    copy(&original, &path)?;
    let whole = Store::open(&path)?.load()?;
    // That start has raised the high-water mark to the end of the log.
    fs::copy(path.join("high-water"), original.join("high-water"))?;
    let db = fs::read(original.join("log/db"))?;
    let used = db.iter().rposition(|byte| *byte != 0).ok_or("the file is blank")?;
    let places = scale::count(3, 12);
    let mut recovered = 0;
    for place in 0..places {
        let at = place * used / (places - 1);
        let mut damaged = db.clone();
        if place % 2 == 0 {
            damaged[at] ^= 1;
        } else {
            damaged.chunks_mut(BLOCK_BYTES).nth(at / BLOCK_BYTES).ok_or("no block")?.fill(0);
        }
        copy(&original, &path)?;
        fs::write(path.join("log/db"), &damaged)?;
        match Store::open(&path) {
            Ok(mut store) => {
                let found = store.load()?;
                assert_eq!(found.promised(), whole.promised(), "offset {at}");
                assert!(found.votes(whole.mark()).eq(whole.votes(whole.mark())), "offset {at}");
                for (slot, vote) in found.votes(Slot(0)) {
                    let intact = whole.votes(slot).next().filter(|(held, _)| *held == slot);
                    assert_eq!(
                        intact.map(|(_, it)| &it.command),
                        Some(&vote.command),
                        "offset {at}"
                    );
                }
                recovered += 1;
            }
            Err(Error::Damaged { .. }) => {
                assert!(fs::read(path.join("log/db"))? == damaged, "offset {at}: the file changed");
            }
            Err(other) => return Err(other.into()),
        }
    }
    eprintln!("salvage: {recovered} of {places} damaged stores of {version} recovered");
    assert!(recovered > 0, "no store of {version} recovered");
    Ok(())
}

/// Creates a store whose only copy of its commits follows a bad byte in sled's file.
fn damaged_store(path: &Path) -> Result<(), Failed> {
    format(path, 0)?;
    let committed = role("store-committer", path)?.output()?;
    assert!(committed.status.success(), "{committed:?}");
    fs::remove_file(path.join("tail"))?;
    let mut db = fs::read(path.join("log/db"))?;
    // This is within the padding of the first flush.
    db[BLOCK_BYTES / 2] ^= 1;
    Ok(fs::write(path.join("log/db"), db)?)
}

/// Creates an intact store in which a power cut has torn the first write of a start.
fn torn_store(path: &Path) -> Result<(), Failed> {
    format(path, 0)?;
    let committed = role("store-committer", path)?.output()?;
    assert!(committed.status.success(), "{committed:?}");
    let mut db = fs::read(path.join("log/db"))?;
    assert_eq!(said(&role("store-opener", path)?.output()?), "open\n");
    let started = fs::read(path.join("log/db"))?;
    let same = db.iter().zip(&started).take_while(|(old, new)| old == new).count();
    db.chunks_mut(BLOCK_BYTES).nth(same / BLOCK_BYTES).ok_or("no block")?.fill(0xa5);
    Ok(fs::write(path.join("log/db"), db)?)
}

fn assert_recovers(path: &Path) -> Result<(), Failed> {
    assert_eq!(Store::open(path)?.load()?.mark().0, COMMITS);
    assert!(!path.join("log/rewritten").exists());
    Ok(())
}

/// The repair is killed at each of its fsyncs. Fails if the next start lacks a commit.
fn killed() -> Result<(), Failed> {
    let data = data()?;
    let (original, path) = (data.path().join("store"), data.path().join("copy"));
    damaged_store(&original)?;
    let mut interrupted_rewrites = 0;
    for point in 1..100 {
        copy(&original, &path)?;
        let opener = role("store-opener", &path)?;
        let inject = format!("inject=fsync:signal=KILL:when={point}");
        let mut strace = Command::new("strace");
        strace.args(["-qq", "-o", "/dev/null", "-e", "trace=fsync", "-e", &inject]);
        let output = strace.arg(opener.get_program()).args(opener.get_args()).output()?;
        if output.status.success() {
            assert_eq!(said(&output), "open\n");
            break;
        }
        interrupted_rewrites += usize::from(path.join("log/rewritten").exists());
        assert_recovers(&path)?;
    }
    assert!(interrupted_rewrites >= 5, "only {interrupted_rewrites} kills hit the rewrite");
    Ok(())
}

/// Fails if a repair without free space changes the file, condemns the store, names no amount, or
/// names the wrong cause.
fn full_disk(create: fn(&Path) -> Result<(), Failed>, cause: &str) -> Result<(), Failed> {
    let disk = SmallDisk::mount(96)?;
    let path = disk.path().join("store");
    create(&path)?;
    let before = fs::read(path.join("log/db"))?;
    let filler = disk.fill()?;
    let refused = said(&role("store-opener", &path)?.output()?);
    assert!(refused.starts_with("full: ") && refused.contains(cause), "{refused}");
    assert!(refused.contains("needs 33 MiB of free space, but only 0 MiB are free"), "{refused}");
    assert!(fs::read(path.join("log/db"))? == before, "the file has changed");
    fs::remove_file(filler)?;
    assert_recovers(&path)
}
