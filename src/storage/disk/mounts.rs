//! Finds the mount that holds a path.

use std::path::{Path, PathBuf};

/// A line of `/proc/self/mountinfo`.
#[derive(Debug)]
pub(crate) struct Mount<'t> {
    /// The directory of the file system that is mounted.
    pub(crate) root: &'t str,
    pub(crate) point: String,
    /// The type of the file system.
    pub(crate) kind: &'t str,
    pub(crate) is_read_only: bool,
    /// Whether the file system is read-only in all its mounts.
    pub(crate) is_file_system_read_only: bool,
}

impl Mount<'_> {
    #[cfg(feature = "cli")]
    pub(crate) fn is_in_memory(&self) -> bool {
        matches!(self.kind, "tmpfs" | "ramfs")
    }
}

/// Returns the text of `/proc/self/mountinfo`.
pub(crate) fn table() -> Option<String> {
    Some(String::from_utf8_lossy_owned(std::fs::read("/proc/self/mountinfo").ok()?))
}

/// Returns the longest part of a path that exists, without symbolic links.
pub(crate) fn existing_part(path: &Path) -> Option<PathBuf> {
    std::path::absolute(path).ok()?.ancestors().find_map(|part| part.canonicalize().ok())
}

/// Returns the innermost mount of a [`table`] that holds a path without symbolic links. A later
/// line hides an earlier one with the same mount point.
pub(crate) fn holding<'t>(path: &Path, table: &'t str) -> Option<Mount<'t>> {
    let mounts = table.lines().filter_map(parse).filter(|mount| path.starts_with(&mount.point));
    mounts.max_by_key(|mount| mount.point.len())
}

fn parse(line: &str) -> Option<Mount<'_>> {
    let is_read_only = |options: &str| options.split(',').any(|option| option == "ro");
    let (mut mount, mut file_system) = (line.split(' '), line.split_once(" - ")?.1.split(' '));
    Some(Mount {
        root: mount.nth(3)?,
        point: mount.next()?.replace("\\040", " ").replace("\\134", "\\"),
        is_read_only: is_read_only(mount.next()?),
        kind: file_system.next()?,
        is_file_system_read_only: is_read_only(file_system.nth(1)?),
    })
}
