//! Disk faults for a stopped node: a lost store, a store rolled back to a copy, or a flipped bit.
//! This module also replaces and relocates nodes.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::local_cluster::{Error, LocalCluster};
use crate::paxos::NodeId;

/// The flag that formats a replaced store without ballast, which a local cluster does not need.
const NO_BALLAST: &str = "--ballast=0";

impl LocalCluster {
    /// Kills a node, and removes its store.
    ///
    /// # Errors
    ///
    /// If the store cannot be removed.
    pub fn wipe(&mut self, node: NodeId) -> Result<(), Error> {
        self.kill(node);
        remove(&self.store(node)).map_err(|error| Error::System("cannot wipe a store", error))
    }

    /// Starts a node that has no store, with `indelible replace`. The node's status shows when its
    /// recovery is complete.
    ///
    /// Call this on the main thread: see [`Process::spawn`](super::process::Process::spawn).
    ///
    /// # Errors
    ///
    /// If the node cannot be started.
    pub fn replace(&mut self, node: NodeId) -> Result<(), Error> {
        let command = ["replace".to_owned(), node.0.to_string(), NO_BALLAST.to_owned()];
        self.spawn(node, command.to_vec())
    }

    /// Moves a node to another port from its next start on. The cluster file keeps the old port.
    ///
    /// # Errors
    ///
    /// If the reserved block has no free port left.
    pub fn relocate(&mut self, node: NodeId) -> Result<(), Error> {
        let places = self.places.iter().map(|place| place.address.clone());
        let taken: Vec<String> = places.chain(self.listed()).collect();
        let ports = self.ports.iter().flat_map(|ports| ports.others());
        let free = ports.map(|port| format!("127.0.0.1:{port}"));
        let mut free = free.filter(|address| !taken.contains(address));
        let none =
            || Error::System("cannot find a free port", io::ErrorKind::AddrNotAvailable.into());
        let address = free.next().ok_or_else(none)?;
        drop(free);
        self.places[usize::from(node.0)].address = address;
        Ok(())
    }

    /// Kills a node and copies its store, replacing an earlier copy. Returns the path of the copy.
    ///
    /// # Errors
    ///
    /// If the store cannot be copied.
    pub fn keep_copy(&mut self, node: NodeId) -> Result<PathBuf, Error> {
        self.kill(node);
        let copy = self.copy_of(node);
        let copied = remove(&copy).and_then(|()| copy_folder(&self.store(node), &copy));
        copied.map_err(|error| Error::System("cannot copy a store", error))?;
        Ok(copy)
    }

    /// Kills a node, and rolls its store back to the copy made by [`keep_copy`](Self::keep_copy).
    ///
    /// # Errors
    ///
    /// If there is no copy, or it cannot be copied back.
    pub fn roll_back(&mut self, node: NodeId) -> Result<(), Error> {
        self.kill(node);
        let (store, copy) = (self.store(node), self.copy_of(node));
        let set_back = remove(&store).and_then(|()| copy_folder(&copy, &store));
        set_back.map_err(|error| Error::System("cannot roll back a store", error))
    }

    /// Kills a node, and flips one bit in a file of its store. `draw` selects the byte and the bit:
    /// it returns a number below its argument. Only non-zero bytes are selected, because files have
    /// space that was never written.
    ///
    /// # Errors
    ///
    /// If the file has no non-zero byte, or cannot be written.
    pub fn flip(
        &mut self,
        node: NodeId,
        file: &str,
        mut draw: impl FnMut(u64) -> u64,
    ) -> Result<(), Error> {
        self.kill(node);
        let mut flip = || -> io::Result<()> {
            let path = self.store(node).join(file);
            let mut file = fs::OpenOptions::new().read(true).write(true).open(path)?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            let written = bytes.iter().filter(|byte| **byte != 0).count() as u64;
            let (nth, bit) = (draw(written.max(1)), draw(8));
            let mut written = (0..).zip(&bytes).filter(|(_, byte)| **byte != 0);
            let (at, byte) = written.nth(nth as usize).ok_or(io::ErrorKind::UnexpectedEof)?;
            file.write_all_at(&[byte ^ 1 << bit], at)
        };
        flip().map_err(|error| Error::System("cannot inject a bit flip into a store file", error))
    }

    fn copy_of(&self, node: NodeId) -> PathBuf {
        self.folder().join(format!("copy-{}", node.0))
    }

    fn listed(&self) -> impl Iterator<Item = String> {
        self.cluster().nodes.iter().map(|member| member.address.clone())
    }
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
