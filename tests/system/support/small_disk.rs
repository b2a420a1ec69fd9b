//! A small file system in memory that tests can fill up.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::{Run, TestCluster, data};

/// A mounted tmpfs with a given size. Dropping this value unmounts it.
pub(crate) struct SmallDisk {
    folder: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts a new file system. Needs root.
    pub(crate) fn mount(mebibytes: u64) -> Result<SmallDisk, Failed> {
        let small = SmallDisk { folder: data()? };
        small.run_mount(&["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"])?;
        Ok(small)
    }

    /// Creates each store of a cluster anew, on a file system of its own.
    pub(crate) fn for_each_store(
        cluster: &mut TestCluster,
        mebibytes: u64,
    ) -> Result<Vec<SmallDisk>, Failed> {
        let mut disks = Vec::new();
        for node in (0..cluster.cluster().members()).map(NodeId) {
            let disk = SmallDisk::mount(mebibytes)?;
            cluster.wipe(node)?;
            std::os::unix::fs::symlink(disk.path(), cluster.store(node))?;
            cluster
                .on_store(node, &format!("format --id={} --ballast=0 --majority", node.0))
                .run()?
                .success()?;
            disks.push(disk);
        }
        Ok(disks)
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Enlarges the file system and keeps its content.
    pub(crate) fn grow(&self, mebibytes: u64) -> Result<(), Failed> {
        self.run_mount(&["-o", &format!("remount,size={mebibytes}m")])
    }

    /// Writes a file until the file system is full, and returns its path.
    pub(crate) fn fill(&self) -> Result<PathBuf, Failed> {
        let path = self.path().join("filler");
        let mut file = File::create(&path)?;
        let mut chunk = 1 << 20;
        while chunk > 0 {
            if file.write_all(&vec![1; chunk]).is_err() {
                chunk /= 2;
            }
        }
        Ok(path)
    }

    /// Writes a file that leaves this much space free, and returns its path.
    pub(crate) fn fill_until(&self, free_mebibytes: u64) -> Result<PathBuf, Failed> {
        let (path, disk) = (self.path().join("filler"), rustix::fs::statvfs(self.path())?);
        let bytes = disk.f_bavail * disk.f_frsize - (free_mebibytes << 20);
        std::fs::write(&path, vec![1; usize::try_from(bytes)?])?;
        Ok(path)
    }

    fn run_mount(&self, args: &[&str]) -> Result<(), Failed> {
        let status = Command::new("mount").args(args).arg(self.path()).status()?;
        if status.success() { Ok(()) } else { Err(format!("mount {args:?}: {status}").into()) }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // An error means that it is not mounted, so nothing is left to do.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}
