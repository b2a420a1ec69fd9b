//! Protects files that are meant to last from vanishing with their container.
//!
//! The image sets `INDELIBLE_VOLUME` to the path at which users mount a volume. Without that
//! variable, the program assumes that it runs in no container. An empty value turns the check off.

use std::path::Path;

use super::exit::{Failure, Status};
use crate::storage::disk::mounts;

const VARIABLE: &str = "INDELIBLE_VOLUME";

/// The directory in which Kubernetes keeps the `emptyDir` volumes, which vanish with their pod.
const EMPTY_DIRS: &str = "kubernetes.io~empty-dir";

pub(crate) fn is_in_container() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Refuses a path for a new store or backup that would vanish with the container.
pub(crate) fn check_inside(path: &Path) -> Result<(), Failure> {
    let Some(warning) = warning(path) else { return Ok(()) };
    let advice = "Nothing was written. If the data is temporary, set INDELIBLE_VOLUME to an empty \
                  string";
    Err(Failure::new(Status::Config, warning).and(advice))
}

/// Logs the [`warning`] for a path, if there is one.
pub(crate) fn warn_if_outside(path: &Path) {
    if let Some(warning) = warning(path) {
        tracing::warn!("{warning}");
    }
}

/// Returns a warning if `path`, which need not exist yet, is on no lasting mount of the container.
pub(crate) fn warning(path: &Path) -> Option<String> {
    let volume = std::env::var(VARIABLE).ok().filter(|volume| !volume.is_empty())?;
    let (existing, table) = (mounts::existing_part(path)?, mounts::table()?);
    if is_lasting(&existing, &table) {
        return None;
    }
    // The volume is no remedy if nothing is mounted there, or if the path is in it already.
    let advice = match is_lasting(Path::new(&volume), &table) && !existing.starts_with(&volume) {
        true => format!("Use a path in the volume {volume} or in a mounted directory"),
        false => "Mount a volume or a directory of the host, and use a path in it".to_owned(),
    };
    Some(format!(
        "{} is not on a persistent volume and will be lost when this container is removed. \
         {advice}",
        path.display()
    ))
}

/// Whether a path is on another mount than the root, and neither in memory nor in an `emptyDir`.
fn is_lasting(path: &Path, table: &str) -> bool {
    let Some(mount) = mounts::holding(path, table) else { return false };
    let is_empty_dir = mount.root.split('/').any(|name| name == EMPTY_DIRS);
    mount.point != "/" && !mount.is_in_memory() && !is_empty_dir
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if paths are compared as text, or if a tmpfs or an `emptyDir` counts as lasting.
    #[test]
    fn only_disk_backed_mounts_count_as_persistent() {
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n\
                      2 1 8:1 /v /var/lib/indelible rw shared:1 - ext4 /dev/sda1 rw\n\
                      3 2 0:2 / /var/lib/indelible/tmp rw - tmpfs tmpfs rw\n\
                      4 1 0:3 / /my\\040files rw - virtiofs host rw\n\
                      5 1 8:1 /pods/1/volumes/kubernetes.io~empty-dir/tmp /tmp rw - xfs a rw\n\
                      6 1 8:1 /pods/1/volumes/kubernetes.io~csi/b/mount /backups rw - xfs a rw\n";
        let cases = [
            ("/home/indelible", false),
            ("/var/lib/indelible", true),
            ("/var/lib/indelible/team", true),
            ("/var/lib/indelible2", false),
            ("/var/lib/indelible/tmp/team", false),
            ("/my files/backups", true),
            ("/tmp/room.backup", false),
            ("/backups/room.backup", true),
        ];
        for (path, expected) in cases {
            assert_eq!(is_lasting(Path::new(path), mounts), expected, "{path}");
        }
    }
}
