//! The scene of the demonstration of disks in which a bit flips on each of them, and the replicas
//! repair each other.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::harness::{DemoHarness, print_command, replicas, wait_until};
use super::{Error, program};
use crate::threads;

/// The flag with which the replicas soon have history that only their archives hold.
pub(super) const FLAG: &str = "--snapshot-every=200";

/// The number of files in an archive whose first one no snapshot ends in.
const SEGMENTS: usize = 4;

/// Flips another bit in the oldest file of each archive, and lets `verify` read all of them.
pub(super) async fn flip_bits(harness: &mut DemoHarness<'_>, program: &Path) -> Result<(), Error> {
    let nodes = replicas(&harness.cluster);
    writeln!(harness.out, "  Flipping a different bit in each node's oldest history file.")?;
    let mut originals = Vec::new();
    for (number, node) in (1..).zip(&nodes) {
        let archive = harness.cluster.store(*node).join("archive");
        wait_until("timed out waiting for a node to write enough history files", || {
            Ok(segments(&archive).len() >= SEGMENTS)
        })
        .await?;
        let path = segments(&archive).swap_remove(0);
        let bytes = fs::read(&path)?;
        let at = bytes.len() * number / (nodes.len() + 1);
        File::options().write(true).open(&path)?.write_all_at(&[bytes[at] ^ 1], at as u64)?;
        writeln!(
            harness.out,
            "  Node {}: flipped a bit at offset {at} of the {}-byte file.",
            node.0,
            bytes.len()
        )?;
        originals.push((node.0, path, bytes));
    }
    writeln!(
        harness.out,
        "  No node has an intact copy of that file now. Reading the whole history from each node:"
    )?;
    let (program, folder) = (program.to_owned(), harness.cluster.folder().to_owned());
    let verify = ["verify", "-f", "cluster.toml"];
    // On a thread of its own, so that the clients go on.
    let verifying =
        threads::spawn_awaited("verify", move || program::run(&program, &folder, verify))?;
    let output = verifying.await.map_err(std::io::Error::other)??;
    print_command(harness.out, &verify.join(" "), &output.success("verify")?)?;
    for (id, path, original) in originals {
        let is_repaired = || Ok(fs::read(&path).is_ok_and(|bytes| bytes == original));
        wait_until(&format!("node {id} did not repair its corrupted history file"), is_repaired)
            .await?;
        writeln!(harness.out, "  Node {id} repaired its file with entries from its peers.")?;
    }
    harness.wait_for_progress().await?;
    writeln!(harness.out, "  No node had to stop, and writes still succeed.")?;
    Ok(())
}

/// Returns the files of an archive, oldest first.
fn segments(archive: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(archive).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort();
    paths
}
