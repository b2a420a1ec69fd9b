//! The lock file: allows only one process to use a store.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// A lock, held until it is dropped or the process ends.
#[derive(Debug)]
pub struct Lock {
    _file: File,
    _folder: Option<File>,
}

/// The reason why a lock was not taken.
#[derive(Debug)]
pub enum Refusal {
    /// Another process holds the lock. The value is its process id, if the lock file has one.
    Held(Option<u32>),
    /// The lock file cannot be used.
    Io(io::Error),
}

/// The maximum wait for an exiting process to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

impl Lock {
    /// Takes the exclusive lock. Waits up to a second, in case the holder is about to exit.
    ///
    /// # Errors
    ///
    /// If another process holds the lock, or the file cannot be used.
    pub fn take(path: &Path) -> Result<Lock, Refusal> {
        // The file is truncated only under the lock, so that a refused process can name the holder.
        let mut file = super::mode::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(Refusal::Io)?;
        wait(&mut file, File::try_lock)?;
        let write_pid = |file: &mut File| {
            file.set_len(0)?;
            file.rewind()?;
            writeln!(file, "{}", std::process::id())
        };
        write_pid(&mut file).map_err(Refusal::Io)?;
        Ok(Lock { _file: file, _folder: None })
    }

    /// Also holds a shared lock on a folder, which makes `systemd-tmpfiles` spare the folder's
    /// content. That is only a precaution, so a folder that cannot be locked is no error.
    #[must_use]
    pub fn protecting(self, folder: &Path) -> Lock {
        let mut folder = File::open(folder).ok();
        let locked = folder.take_if(|folder| wait(folder, File::try_lock_shared).is_ok());
        Lock { _folder: locked, ..self }
    }

    /// Takes a shared lock for reading, without changing the file. Returns `None` if there is no
    /// lock file, which means that the store was never used.
    ///
    /// # Errors
    ///
    /// If a process holds the lock for writing, or the file cannot be read.
    pub fn share(path: &Path) -> Result<Option<Lock>, Refusal> {
        let mut file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(Refusal::Io)?,
        };
        wait(&mut file, File::try_lock_shared)?;
        Ok(Some(Lock { _file: file, _folder: None }))
    }

    /// Whether the lock can be taken now. Creates no file, and never locks another process out.
    ///
    /// # Errors
    ///
    /// If the lock file cannot be used.
    pub fn is_free(path: &Path) -> io::Result<bool> {
        let file = match OpenOptions::new().read(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
            file => file?,
        };
        // The lock is released at once. A process that wants the lock meanwhile waits for a moment.
        match file.try_lock_shared() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Retries a lock for up to a second, in case its holder is about to exit.
fn wait(file: &mut File, take: fn(&File) -> Result<(), TryLockError>) -> Result<(), Refusal> {
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        match take(file) {
            Ok(()) => return Ok(()),
            Err(TryLockError::Error(error)) => return Err(Refusal::Io(error)),
            Err(TryLockError::WouldBlock) if Instant::now() >= until => {
                let mut holder = String::new();
                // The process id is only for the error message, so a read error is ignored.
                let _ = file.read_to_string(&mut holder);
                return Err(Refusal::Held(holder.trim().parse().ok().filter(|pid| exists(*pid))));
            }
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// Whether a process with this id exists. Readers do not write their id into the lock file, so the
/// file may name a process that ended long ago.
fn exists(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_lock_fails_and_names_the_holder() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lock");
        assert!(Lock::is_free(&path).expect("it can be asked"));
        assert!(!path.exists());
        let first = Lock::take(&path).expect("free");
        let Err(Refusal::Held(holder)) = Lock::take(&path) else { panic!("it is held") };
        assert_eq!(holder, Some(std::process::id()));
        assert!(!Lock::is_free(&path).expect("it can be asked"));
        drop(first);
        assert!(Lock::is_free(&path).expect("it can be asked"));
        Lock::take(&path).expect("free again");
    }

    /// Fails if a reader blocks other readers, allows a writer, or changes the file.
    #[test]
    fn readers_share_it_and_leave_the_file_as_it_is() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("lock");
        assert!(Lock::share(&path).expect("nobody holds it").is_none());
        assert!(!path.exists());
        std::fs::write(&path, "4294967295\n").expect("written");
        let readers = [Lock::share(&path), Lock::share(&path)].map(|it| it.expect("shared"));
        let refused = Lock::take(&path);
        assert!(matches!(refused, Err(Refusal::Held(None))), "that process ended: {refused:?}");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), "4294967295\n");
        drop(readers);
        let _writer = Lock::take(&path).expect("free");
        let refused = Lock::share(&path);
        assert!(matches!(refused, Err(Refusal::Held(Some(_)))), "{refused:?}");
    }
}
