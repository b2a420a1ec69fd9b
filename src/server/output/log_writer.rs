//! The log writer: a thread that appends the node's executed entries to the log file.
//!
//! The writer pulls entries like a client: it waits for new applied entries, fetches the next
//! archive page, and writes it. The event loop therefore never waits for this file, a slow disk
//! builds up no backlog, and a failed write loses nothing.
//!
//! If the file cannot be written, for example on a full disk, the writer logs this once and retries
//! every second. The node keeps running, because availability matters more than this copy. But a
//! file that contradicts the log stops the node: the node has the wrong file or the wrong store,
//! and an operator must decide which.
//!
//! After a rotation the log writer can be asked to reopen the file, and continues in a new one.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::log_file::{Error, LogFile};
use crate::node::Unreadable;
use crate::paxos::Slot;
use crate::server::event_loop::jobs::{JobQueue, PageFilter};
use crate::threads;

const LOG_TARGET: &str = "indelible::server::log_writer";

/// The minimum interval between two checks for new entries, which batches them on a busy node.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The time for which a stopping node waits for the last lines.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle of the log writer. The handle does nothing if no log file is configured.
pub(crate) struct LogWriter {
    last: CancellationToken,
    ended: Option<oneshot::Receiver<Result<(), Error>>>,
}

impl LogWriter {
    /// Starts the log writer, if there is a log file.
    pub(crate) fn start(
        log: Option<LogFile>,
        jobs: JobQueue,
        applied: watch::Receiver<Slot>,
        reopen: Arc<Notify>,
    ) -> std::io::Result<LogWriter> {
        let last = CancellationToken::new();
        let Some(log) = log else { return Ok(LogWriter { last, ended: None }) };
        let (end, ended) = oneshot::channel();
        let writer = Writer { log, jobs, applied, last: last.clone(), reopen, is_failing: false };
        threads::spawn("log-file", move || {
            // If the thread failed to start, dropping a runtime in the caller's task would panic.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let runtime = runtime.expect("a runtime without IO needs no system resources");
            // A send error means that the server is already shutting down.
            let _ = end.send(runtime.block_on(writer.run()));
        })?;
        Ok(LogWriter { last, ended: Some(ended) })
    }

    /// Returns the error when the file contradicts the log. Otherwise never returns.
    pub(crate) async fn wait_for_error(&mut self) -> Error {
        if let Some(ended) = self.ended.as_mut() {
            let outcome = ended.await;
            self.ended = None;
            if let Ok(Err(error)) = outcome {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Waits until all applied entries are written, with a time limit. The node must still run.
    pub(crate) async fn finish(mut self) {
        self.last.cancel();
        if let Some(ended) = self.ended.take() {
            // After a timeout, the next start writes the missing lines.
            let _ = timeout(DRAIN_TIMEOUT, ended).await;
        }
    }
}

impl Drop for LogWriter {
    /// Ends the thread even while it retries a failed write.
    fn drop(&mut self) {
        self.last.cancel();
    }
}

struct Writer {
    log: LogFile,
    jobs: JobQueue,
    applied: watch::Receiver<Slot>,
    /// Cancelled when the node is about to stop. Later entries are not written.
    last: CancellationToken,
    /// Notified when the file may have been moved away.
    reopen: Arc<Notify>,
    /// Whether the last write failed.
    is_failing: bool,
}

impl Writer {
    /// Runs until the node stops, or the file contradicts the log.
    async fn run(mut self) -> Result<(), Error> {
        loop {
            let is_last = self.last.is_cancelled();
            let node_runs = self.catch_up().await?;
            if is_last || !node_runs {
                return Ok(());
            }
            tokio::select! {
                changed = self.applied.changed() => if changed.is_err() { return Ok(()) },
                () = self.last.cancelled() => continue,
                () = self.reopen.notified() => self.reopen(),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes all entries applied by now. Returns false if the node or the writer is stopping.
    async fn catch_up(&mut self) -> Result<bool, Error> {
        let applied = *self.applied.borrow_and_update();
        loop {
            // Before the next page, and so also for the lines that the start has queued: after a
            // gap, they would begin the new file.
            while !self.write() {
                tokio::select! {
                    () = sleep(RETRY_DELAY) => (),
                    () = self.last.cancelled() => return Ok(false),
                    () = self.reopen.notified() => self.reopen(),
                }
            }
            // The published slot goes back if the node drops its state for a transfer.
            if self.log.next() >= applied.min(*self.applied.borrow()) {
                return Ok(true);
            }
            match self.jobs.try_page(self.log.next(), PageFilter::Raw).await {
                Some(Some(Ok((next, entries)))) => self.log.take(next, &entries)?,
                Some(Some(Err(Unreadable::Cut(first)))) => self.log.skip_to(first)?,
                // The node reports the damage. The file goes on after a repair or a cut.
                Some(Some(Err(Unreadable::Lost(_))) | None) => tokio::select! {
                    () = sleep(RETRY_DELAY) => (),
                    () = self.last.cancelled() => return Ok(false),
                },
                None => return Ok(false),
            }
        }
    }

    fn reopen(&mut self) {
        match self.log.reopen() {
            Ok(true) => {
                tracing::info!(
                    target: LOG_TARGET,
                    "the log file was moved; started a new file"
                )
            }
            Ok(false) => {
                tracing::info!(
                    target: LOG_TARGET,
                    "received a request to reopen the log file, but the file has not been rotated; \
                     continuing to append to it"
                )
            }
            Err(error) => tracing::warn!(
                target: LOG_TARGET,
                "cannot open a new log file, so the old one remains in use: {error}"
            ),
        }
    }

    /// Writes the unwritten lines, and returns whether all were written. Logs when writing begins
    /// to fail or works again.
    fn write(&mut self) -> bool {
        match self.log.write() {
            Ok(()) => {
                if self.is_failing {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "resumed writing the log file; no lines were lost"
                    );
                }
                self.is_failing = false;
            }
            Err(error) => {
                if !self.is_failing {
                    tracing::warn!(
                        target: LOG_TARGET,
                        "cannot write the log file; continuing without it for now: {error}"
                    );
                }
                self.is_failing = true;
            }
        }
        !self.is_failing
    }
}
