//! Formats disk errors for operators: one line with the file, the problem and the remedy.

use std::io::{Error, ErrorKind};
use std::path::Path;

use rustix::io::Errno;

use super::{access, ballast};

const REMOVE_BALLAST: &str = " or remove the file `ballast` from the store";

/// The kind of an operating system error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The disk is full.
    Full,
    /// The device or its file system does not work.
    Failed,
    /// Any other error, described by the operating system's message.
    Other,
}

impl Verdict {
    /// Classifies an operating system error.
    #[must_use]
    pub fn of(error: &Error) -> Verdict {
        let full = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded, ErrorKind::FileTooLarge];
        let failed = [Errno::IO, Errno::ROFS, Errno::NXIO, Errno::NODEV].map(Errno::raw_os_error);
        match error.raw_os_error() {
            _ if full.contains(&error.kind()) => Verdict::Full,
            Some(number) if failed.contains(&number) => Verdict::Failed,
            Some(_) | None => Verdict::Other,
        }
    }
}

/// Returns one line with the file or folder, the problem and the remedy.
#[must_use]
pub fn line(path: &Path, error: &Error) -> String {
    if let Some(cause) = access::explain(path, error) {
        return format!("{}: {error}. {cause}", path.display());
    }
    let ballast = if ballast::is_near(path) { REMOVE_BALLAST } else { "" };
    let path = path.display();
    match Verdict::of(error) {
        Verdict::Full => {
            format!("{path}: the disk is full: {error}. Free some space{ballast}, then restart")
        }
        Verdict::Failed => format!(
            "{path}: the disk failed: {error}. Check the disk and the system log, then restart"
        ),
        Verdict::Other => format!("{path}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a message names a ballast that the store lacks, or omits one that it has.
    #[test]
    fn the_ballast_is_named_only_if_it_exists() {
        let store = tempfile::tempdir().expect("a folder");
        let is_named =
            || line(&store.path().join("log/db"), &Errno::NOSPC.into()).contains("ballast");
        assert!(!is_named());
        ballast::hold(&store.path().join("ballast"), 1).expect("room");
        assert!(is_named());
    }

    #[test]
    fn each_error_names_its_remedy() {
        let cases = [
            (Errno::NOSPC, "the disk is full"),
            (Errno::DQUOT, "the disk is full"),
            (Errno::FBIG, "the disk is full"),
            (Errno::IO, "the disk failed"),
            (Errno::ACCESS, "Permission denied"),
        ];
        for (errno, words) in cases {
            let message = line(Path::new("/s/log"), &errno.into());
            assert!(message.starts_with(&format!("/s/log: {words}")), "{message}");
        }
    }
}
