//! Warns of files that are meant to last, but that vanish with their container.
//!
//! The image sets `INDELIBLE_VOLUME` to the path of its volume. Without that variable, the program
//! assumes that it runs in no container.

use std::path::{Path, PathBuf};

/// Logs the [`warning`] for a path, if there is one.
pub(crate) fn warn_if_outside(path: &Path) {
    if let Some(warning) = warning(path) {
        tracing::warn!("{warning}");
    }
}

/// Returns a warning if `path`, which need not exist yet, is on no lasting mount of the container.
pub(crate) fn warning(path: &Path) -> Option<String> {
    let volume = std::env::var("INDELIBLE_VOLUME").ok().filter(|volume| !volume.is_empty())?;
    let mounts = std::fs::read("/proc/self/mountinfo").ok()?;
    (!is_lasting(&existing_part(path)?, &String::from_utf8_lossy(&mounts))).then(|| {
        format!(
            "{} is outside every volume, and is lost when this container is removed. Give a path \
             in the volume {volume}, or in a mounted folder",
            path.display()
        )
    })
}

/// Returns the longest part of a path that exists, without symbolic links.
fn existing_part(path: &Path) -> Option<PathBuf> {
    std::path::absolute(path).ok()?.ancestors().find_map(|part| part.canonicalize().ok())
}

/// Whether a path is on another mount than the root, and not in memory. `mounts` has the format of
/// `/proc/self/mountinfo`, in which a later line hides an earlier one with the same mount point.
fn is_lasting(path: &Path, mounts: &str) -> bool {
    let mounts = mounts.lines().filter_map(|line| {
        let point = line.split(' ').nth(4)?.replace("\\040", " ").replace("\\134", "\\");
        let kind = line.split_once(" - ")?.1.split(' ').next()?;
        path.starts_with(&point).then_some((point, kind))
    });
    let innermost = mounts.max_by_key(|(point, _)| point.len());
    innermost.is_some_and(|(point, kind)| point != "/" && !matches!(kind, "tmpfs" | "ramfs"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if paths are compared as text, or if a mount in memory counts as lasting.
    #[test]
    fn only_mounts_on_a_disk_last() {
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n\
                      2 1 8:1 /v /var/lib/indelible rw shared:1 - ext4 /dev/sda1 rw\n\
                      3 2 0:2 / /var/lib/indelible/tmp rw - tmpfs tmpfs rw\n\
                      4 1 0:3 / /my\\040files rw - virtiofs host rw\n";
        let cases = [
            ("/home/indelible", false),
            ("/var/lib/indelible", true),
            ("/var/lib/indelible/team", true),
            ("/var/lib/indelible2", false),
            ("/var/lib/indelible/tmp/team", false),
            ("/my files/backups", true),
        ];
        for (path, expected) in cases {
            assert_eq!(is_lasting(Path::new(path), mounts), expected, "{path}");
        }
    }
}
