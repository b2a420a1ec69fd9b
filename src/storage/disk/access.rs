//! Explains why a process may not use a file on a healthy disk, and names the remedy.

use std::io::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::mounts;

/// The folders that `ProtectHome=` of systemd hides.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];

/// Returns one line with the file, the error, and its [explanation](explain) if there is one.
pub(crate) fn line(path: &Path, error: &Error) -> String {
    let cause = explain(path, error).map(|cause| format!(". {cause}")).unwrap_or_default();
    format!("{}: {error}{cause}", path.display())
}

/// Returns the cause of an error and its remedy, if a mount, a link or a permission explains it.
pub(super) fn explain(path: &Path, error: &Error) -> Option<String> {
    match Errno::from_io_error(error)? {
        Errno::ROFS => read_only(&mounts::existing_part(path)?, &mounts::table()?),
        Errno::ACCESS | Errno::PERM => denied(path),
        Errno::NOENT => {
            let (link, target) = dangling_link(path)?;
            Some(format!(
                "{} is a symbolic link to {}, which is missing. Is its volume mounted?",
                link.display(),
                target.display()
            ))
        }
        _ => None,
    }
}

/// Fails if a path leads through a link whose target is missing. Its files may be intact on a
/// volume that is not mounted, so they count neither as lost nor as absent.
pub(crate) fn check_links(path: &Path) -> Result<(), Error> {
    dangling_link(path).map_or(Ok(()), |_| Err(Errno::NOENT.into()))
}

/// Returns such a link and its target.
fn dangling_link(path: &Path) -> Option<(&Path, PathBuf)> {
    // With a trailing slash, the system calls would follow the link.
    let path = path.components().as_path();
    let link = path.ancestors().find(|part| part.symlink_metadata().is_ok())?;
    let target = link.read_link().ok()?;
    matches!(link.try_exists(), Ok(false)).then_some((link, target))
}

fn read_only(path: &Path, table: &str) -> Option<String> {
    let mount = mounts::holding(path, table).filter(|mount| mount.is_read_only)?;
    // After an error of the disk, the kernel makes the file system itself read-only.
    if mount.is_file_system_read_only {
        return Some(format!(
            "The file system at {} is read-only. Check the system log to see whether it became \
             read-only after a disk error. If not, remount it read-write",
            mount.point
        ));
    }
    let folder = if path.is_dir() { path } else { path.parent()? };
    Some(format!(
        "The file system at {} is mounted read-only for this process. If systemd sandboxing is the \
         cause, add ReadWritePaths={} to the unit with `systemctl edit`. Otherwise, remount it \
         read-write",
        mount.point,
        folder.display()
    ))
}

fn denied(path: &Path) -> Option<String> {
    let user = rustix::process::geteuid().as_raw();
    let is_foreign = |path: &PathBuf| path.metadata().is_ok_and(|file| file.uid() != user);
    let nearest = follow_links(path)?;
    // Some errors name only the folder of the file.
    let files = nearest.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let blocking = [nearest].into_iter().chain(files).find(is_foreign)?;
    let (shown, file) = (blocking.display(), blocking.metadata().ok()?);
    // systemd mounts an empty folder without any permission over what it hides.
    if file.mode() & 0o777 == 0 && HOMES.iter().any(|home| blocking == Path::new(home)) {
        return Some(format!(
            "{shown} is hidden from this process by the systemd setting ProtectHome=. Use a \
             directory outside {shown}"
        ));
    }
    Some(format!(
        "{shown} is owned by user {}, but this process runs as user {user}. Run as the owner, or \
         grant access (for a store directory: `chown -R {user} STORE`)",
        file.uid()
    ))
}

/// Like [`mounts::existing_part`], and also follows a link into a folder that cannot be entered.
fn follow_links(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let last = path.ancestors().find(|part| part.symlink_metadata().is_ok())?;
    let target = last.read_link().ok().and_then(|target| Some(last.parent()?.join(target)));
    mounts::existing_part(target.as_deref().unwrap_or(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a sandbox is blamed on the disk, or if a disk that may have failed is cleared.
    #[test]
    fn a_read_only_mount_is_told_from_a_read_only_file_system() {
        let table = "1 0 8:1 / / ro,nosuid - ext4 /dev/sda1 rw,errors=remount-ro\n\
                     2 1 8:2 / /failed ro - ext4 /dev/sda2 ro,errors=remount-ro\n\
                     3 1 8:3 / /remounted rw - ext4 /dev/sda3 ro\n\
                     4 1 8:4 / /writable rw - ext4 /dev/sda4 rw\n";
        let explained = |path: &str| read_only(Path::new(path), table).unwrap_or_default();
        assert!(explained("/disk/0/lock").contains("ReadWritePaths=/disk/0 "));
        assert!(explained("/failed/lock").contains("after a disk error"));
        assert_eq!([explained("/remounted/lock"), explained("/writable/lock")], ["", ""]);
    }
}
