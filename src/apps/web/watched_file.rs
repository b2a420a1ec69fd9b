//! A file with secrets, which a gateway reads again when it changes, and at SIGHUP.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::text;

/// The interval between reads of the file. A change counts only after two equal reads, so that a
/// half-written file is not used.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const FILE_MIB_MAX: u64 = 1;

/// The hash of a file's content; `None` if the file cannot be read.
type Version = Option<[u8; 32]>;

pub(crate) struct WatchedFile {
    path: PathBuf,
    /// Whether the file is a regular one. A pipe can be read only once.
    is_regular: bool,
    /// The version that the owner has received last.
    delivered: Version,
    /// The version of the last read.
    seen: Version,
    hangups: Option<Signal>,
}

impl WatchedFile {
    /// Reads the file for the first time.
    pub(crate) fn read(path: &Path) -> io::Result<(WatchedFile, Vec<u8>)> {
        let bytes = text::read_file(path, FILE_MIB_MAX)?;
        let (seen, is_regular) = (Some(Sha256::digest(&bytes).into()), path.is_file());
        let path = path.to_owned();
        Ok((WatchedFile { path, is_regular, delivered: seen, seen, hangups: None }, bytes))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Waits for a change or SIGHUP, and returns the content or the read error. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Vec<u8>, String> {
        if !self.is_regular {
            return std::future::pending().await;
        }
        loop {
            let got_sighup = self.pause().await;
            let bytes = text::read_file(&self.path, FILE_MIB_MAX).map_err(|it| it.to_string());
            let version = bytes.as_ref().ok().map(|bytes| Sha256::digest(bytes).into());
            let is_stable = std::mem::replace(&mut self.seen, version) == version;
            if got_sighup || (is_stable && version != self.delivered) {
                self.delivered = version;
                return bytes;
            }
        }
    }

    /// Waits until the next read is due, and returns whether SIGHUP has come.
    async fn pause(&mut self) -> bool {
        // An earlier handler would make the nodes of `local` lose the effect of `nohup`.
        if self.hangups.is_none() {
            self.hangups = signal(SignalKind::hangup()).ok();
        }
        let Some(hangups) = &mut self.hangups else {
            sleep(POLL_INTERVAL).await;
            return false;
        };
        timeout(POLL_INTERVAL, hangups.recv()).await.is_ok()
    }
}
