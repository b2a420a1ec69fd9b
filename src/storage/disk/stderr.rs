//! Non-blocking writes to standard error.
//!
//! A write to standard error can fail or block forever: the target may be a full disk, a terminal
//! in scroll mode, or a pipe that nobody reads. Lines therefore go into a queue in memory, which
//! one thread writes out. Lines that do not fit into the queue or cannot be written are dropped and
//! counted. The count is written as soon as writing works again.
//!
//! The crate `tracing-appender` is unsuitable, because it limits the number of lines but not their
//! bytes, and never reports how many lines were dropped. If the queue is full at exit, that crate
//! prints to standard output, which may block as well.

use std::borrow::Cow;
use std::io::{self, ErrorKind, Write};
use std::mem;
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// The maximum number of queued bytes.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// The retry interval while a non-blocking standard error returns `WouldBlock`.
const BACKOFF: Duration = Duration::from_millis(10);

/// The stack size of the writing thread, which needs little.
const STACK_BYTES: usize = 64 << 10;

/// The queue of this process; `None` if its thread could not be started.
static STDERR: OnceLock<Option<Queue>> = OnceLock::new();

/// Queues whole lines for standard error. Never waits and never fails.
pub fn write(lines: &[u8]) {
    match STDERR.get_or_init(|| Queue::start(io::stderr()).ok()) {
        Some(queue) => queue.push(lines),
        // Without a writer thread, a blocking write is better than a lost line.
        None => drop(io::stderr().write_all(lines)),
    }
}

/// The priority of a line in the journal of systemd, as in syslog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    Error = 3,
    Warning = 4,
    Info = 6,
    Debug = 7,
}

/// Like [`write`], and gives the lines a priority if standard error leads to the journal.
pub(crate) fn write_as(priority: Priority, lines: &str) {
    write(with_priority(priority, lines).as_bytes());
}

fn with_priority(priority: Priority, lines: &str) -> Cow<'_, str> {
    static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
        // A child inherits the variable even if its standard error is redirected.
        let own = rustix::fs::fstat(io::stderr()).map(|it| format!("{}:{}", it.st_dev, it.st_ino));
        own.is_ok_and(|own| std::env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == own))
    });
    if !*IS_JOURNAL {
        return lines.into();
    }
    lines.split_inclusive('\n').map(|line| format!("<{}>{line}", priority as u8)).collect()
}

/// Waits until all queued lines are written, but at most for `timeout`.
pub fn flush(timeout: Duration) {
    if let Some(Some(queue)) = STDERR.get() {
        queue.flush(timeout);
    }
}

/// The lines that wait for the writing thread, shared by all clones of the queue.
#[derive(Clone)]
struct Queue(Arc<Shared>);

#[derive(Default)]
struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<u8>,
    /// The number of dropped lines that have not been reported yet.
    dropped: usize,
    /// Whether the thread holds lines that are not yet written.
    is_writing: bool,
}

impl Queue {
    fn start(file: impl Write + Send + 'static) -> io::Result<Queue> {
        let queue = Queue(Arc::default());
        let writer = queue.clone();
        let thread = std::thread::Builder::new().name("stderr".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || writer.write_all(file))?;
        Ok(queue)
    }

    fn push(&self, lines: &[u8]) {
        let mut waiting = self.waiting();
        // Waiting for room would let a stalled reader of the log stop the node.
        if waiting.lines.len() + lines.len() > QUEUE_BYTES_MAX {
            waiting.dropped += count(lines);
            return;
        }
        waiting.lines.extend_from_slice(lines);
        drop(waiting);
        self.0.changed.notify_all();
    }

    fn flush(&self, timeout: Duration) {
        let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.lines.is_empty();
        // Lines that are still queued after the timeout are lost.
        let _ = self.0.changed.wait_timeout_while(self.waiting(), timeout, is_busy);
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the queued lines to `file`, forever.
    fn write_all(&self, mut file: impl Write) {
        let mut lines = Vec::new();
        loop {
            let is_idle = |waiting: &mut Waiting| waiting.lines.is_empty();
            let waited = self.0.changed.wait_while(self.waiting(), is_idle);
            let mut waiting = waited.unwrap_or_else(PoisonError::into_inner);
            mem::swap(&mut lines, &mut waiting.lines);
            // The dropped lines counted here arrived after `lines` had filled the queue.
            let mut dropped = mem::take(&mut waiting.dropped);
            waiting.is_writing = true;
            drop(waiting);
            let unwritten = write_with_retries(&mut file, &lines);
            dropped += count(&lines[lines.len() - unwritten..]);
            if dropped > 0 && write_with_retries(&mut file, report(dropped).as_bytes()) == 0 {
                dropped = 0;
            }
            lines.clear();
            let mut waiting = self.waiting();
            waiting.dropped += dropped;
            waiting.is_writing = false;
            drop(waiting);
            self.0.changed.notify_all();
        }
    }
}

fn report(dropped: usize) -> String {
    let lines = if dropped == 1 { "line was" } else { "lines were" };
    let line =
        format!("indelible: {dropped} log {lines} dropped because stderr could not keep up\n");
    with_priority(Priority::Warning, &line).into_owned()
}

/// Writes all bytes, however long it takes. Returns the number of bytes that could not be written.
fn write_with_retries(file: &mut impl Write, mut bytes: &[u8]) -> usize {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => break,
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(BACKOFF),
            Err(_) => break,
        }
    }
    bytes.len()
}

fn count(lines: &[u8]) -> usize {
    lines.iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
    use std::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A pipe that blocks until somebody reads, and fails once its reader is gone.
    struct Pipe(SyncSender<Vec<u8>>);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let sent = self.0.send(bytes.to_vec());
            sent.map(|()| bytes.len()).map_err(|_| ErrorKind::StorageFull.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn pipe() -> (Queue, Receiver<Vec<u8>>) {
        let (end, reader) = sync_channel(0);
        (Queue::start(Pipe(end)).expect("a thread"), reader)
    }

    fn read(reader: &Receiver<Vec<u8>>) -> String {
        let bytes = reader.recv_timeout(TIMEOUT).expect("written");
        String::from_utf8(bytes).expect("text")
    }

    /// Fails if a push waits for the reader, the queue has no limit, or drops go unreported.
    #[test]
    fn nobody_waits_for_a_reader_and_dropped_lines_are_counted() {
        let (queue, reader) = pipe();
        queue.push(b"first\n");
        while !queue.waiting().is_writing {
            std::thread::yield_now();
        }
        let line = [&[b'x'; (1 << 10) - 1][..], b"\n"].concat();
        (0..4096).for_each(|_| queue.push(&line));
        let start = Instant::now();
        queue.flush(Duration::from_millis(50));
        assert!(start.elapsed() < TIMEOUT, "nobody reads, and the process can end");
        let mut text = String::new();
        while !text.ends_with("could not keep up\n") {
            text.push_str(&read(&reader));
        }
        assert!(text.starts_with("first\n"));
        assert_eq!(text.lines().filter(|line| line.starts_with('x')).count(), 1024);
        let last = text.lines().last();
        assert!(text.contains("\nindelible: 3072 log lines were dropped"), "{last:?}");
        queue.push(b"last\n");
        assert_eq!(read(&reader), "last\n", "and it goes on");
    }

    /// Fails if the first error causes a panic or ends the thread.
    #[test]
    fn logging_survives_a_full_disk() {
        let (queue, reader) = pipe();
        drop(reader);
        for _ in 0..3 {
            queue.push(b"lost\n");
            queue.flush(TIMEOUT);
        }
        assert_eq!(queue.waiting().dropped, 3);
    }
}
