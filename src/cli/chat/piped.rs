//! A piped `chat`: it sends the lines of standard input, and prints decided lines.
//!
//! `chat` reads as fast as the cluster accepts the lines. Reading pauses while the client library
//! has its maximum number of requests in flight. An oversized line is reported and skipped. An
//! outage is reported on standard error once when it begins, and once when replies resume. The
//! `--wait` timeout starts at the last reply, or at the first message after that reply, even while
//! input continues.
//!
//! Standard input and standard output have a thread each. A slow reader of standard output delays
//! only the printing, not the replies or their timeout.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::pin::pin;

use rustix::process::Signal;
use tokio::sync::{mpsc, oneshot};

use super::awaited::Awaited;
use super::history;
use super::lines::{Delivery, Gap};
use super::{ChatArgs, Start};
use crate::cli::broken_pipe;
use crate::cli::common::exit::{Failure, Status, die_of};
use crate::client::{Client, ErrorKind};
use crate::cluster::Cluster;
use crate::text::{ReadError, Reader};
use crate::threads;
use crate::wire::frame::BODY_BYTES_MAX;

/// Number of lines to read ahead, so that the threads need not wake each other for each line.
const LINES_MAX: usize = 32;

/// Number of pages that may wait to be printed.
const PAGES_MAX: usize = 1;

pub(super) async fn run(
    args: &ChatArgs,
    cluster: &Cluster,
    client: Client,
    start: Start,
) -> Result<(), Failure> {
    let lines = read_lines().map_err(|error| Failure::system(&error))?;
    let awaited = Awaited::new(client.clone(), cluster, args, start.from);
    let out = StdoutWriter::open().map_err(|error| Failure::system(&error))?;
    let pages = start.pages;
    let mut pipe = Pipe { args, cluster, client, pages, lines, out, awaited, refused: 0 };
    let outcome = pipe.run().await;
    // Print what is decided, even after a failure.
    let printed = pipe.out.close().await;
    pipe.client.leave().await;
    outcome.and(printed)
}

struct Pipe<'a> {
    args: &'a ChatArgs,
    cluster: &'a Cluster,
    client: Client,
    pages: mpsc::Receiver<Delivery>,
    lines: mpsc::Receiver<Result<Vec<u8>, ReadError>>,
    out: StdoutWriter,
    awaited: Awaited,
    /// Number of lines that cannot be sent.
    refused: u64,
}

impl Pipe<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        self.send_all().await?;
        if self.args.follow {
            return self.follow().await;
        }
        self.finish().await?;
        match self.refused {
            0 => Ok(()),
            1 => Err(Failure::new(Status::Usage, "1 input line was not sent (see above)")),
            lines => Err(Failure::new(
                Status::Usage,
                format!("{lines} input lines were not sent (see above)"),
            )),
        }
    }

    /// Sends the lines of standard input, and prints decided lines, until the input ends.
    async fn send_all(&mut self) -> Result<(), Failure> {
        // Empty lines typed on a terminal are not sent.
        let is_typed = io::stdin().is_terminal();
        let mut number = 0;
        loop {
            tokio::select! {
                line = self.lines.recv() => match line {
                    Some(Ok(line)) => {
                        number += 1;
                        let text = line.strip_suffix(b"\n").unwrap_or(&line);
                        if !(is_typed && text.is_empty()) {
                            self.send(number, text).await?;
                        }
                    }
                    Some(Err(ReadError::Line(error))) => {
                        number += 1;
                        self.refuse(&error);
                    }
                    Some(Err(ReadError::Input(error))) => return Err(Failure::system(&error)),
                    None => return Ok(()),
                },
                Some(page) = self.pages.recv() => self.print(page).await?,
                event = self.awaited.next() => self.awaited.on_event(event)?,
            }
        }
    }

    /// Reports a line that is not sent.
    fn refuse(&mut self, why: &impl fmt::Display) {
        self.refused += 1;
        print_notice(&format!("{why} (line skipped)"));
    }

    /// Sends a line; `number` is its number in the input.
    async fn send(&mut self, number: u64, text: &[u8]) -> Result<(), Failure> {
        self.awaited.is_reading_paused = true;
        let client = self.client.clone();
        let submit = client.submit(super::message(&self.args.name, text));
        tokio::pin!(submit);
        // Continue to print while too many requests are unanswered.
        loop {
            tokio::select! {
                ticket = &mut submit => {
                    self.awaited.is_reading_paused = false;
                    match ticket {
                        Ok(ticket) => self.awaited.add(ticket),
                        Err(error) if error.kind() == ErrorKind::RequestTooLong => {
                            self.refuse(&format!("line {number}: {error}"));
                        }
                        Err(error) => return Err(Failure::new(Status::Internal, error)),
                    }
                    return Ok(());
                }
                Some(page) = self.pages.recv() => self.print(page).await?,
                event = self.awaited.next() => self.awaited.on_event(event)?,
            }
        }
    }

    /// Waits until all sent messages are decided and printed. If no message was sent, waits until
    /// the existing log is printed.
    async fn finish(&mut self) -> Result<(), Failure> {
        if self.awaited.sent() == 0 {
            let (client, cluster) = (self.client.clone(), self.cluster.clone());
            self.awaited.add_end(async move {
                history::last(&client, &cluster, 0).await.map(|last| last.end)
            });
        }
        while !self.awaited.is_done() {
            tokio::select! {
                Some(page) = self.pages.recv() => self.print(page).await?,
                event = self.awaited.next() => self.awaited.on_event(event)?,
            }
        }
        Ok(())
    }

    async fn follow(&mut self) -> Result<(), Failure> {
        let mut interrupted = pin!(tokio::signal::ctrl_c());
        loop {
            tokio::select! {
                Some(page) = self.pages.recv() => self.print(page).await?,
                event = self.awaited.next() => self.awaited.on_event(event)?,
                _ = &mut interrupted => {
                    // Ctrl-C is the normal way to stop following, but not to stop sending.
                    let is_done = self.awaited.are_all_decided();
                    return if is_done { Ok(()) } else { Err(die_of(Signal::INT.as_raw())) };
                }
                // An earlier exit could lose messages.
                failure = broken_pipe(), if self.awaited.are_all_decided() => return Err(failure),
            }
        }
    }

    async fn print(&mut self, delivery: Delivery) -> Result<(), Failure> {
        match delivery {
            Ok(page) => {
                self.out.print(self.args.format().lines(&page)).await?;
                self.awaited.on_seen(page.next);
            }
            Err(Gap { next: None, why, .. }) => return Err(Failure::new(Status::Disk, why)),
            // A reader of the whole history expects it to begin after a cut, but not to have holes.
            Err(Gap { next: Some(next), why, is_lost }) if is_lost || self.args.from > 0 => {
                let status = if is_lost { Status::Disk } else { Status::Missing };
                return Err(Failure::new(
                    status,
                    format!("{why}. To continue reading, pass --from {next}"),
                ));
            }
            Err(Gap { next: Some(next), why, .. }) => {
                print_notice(&why);
                self.awaited.on_seen(next);
            }
        }
        Ok(())
    }
}

/// Starts a thread that reads standard input, and returns its lines. The thread is never joined,
/// because a read may block forever.
fn read_lines() -> io::Result<mpsc::Receiver<Result<Vec<u8>, ReadError>>> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    let read = move || {
        for line in Reader::new(io::stdin(), BODY_BYTES_MAX) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    threads::spawn("input", read)?;
    Ok(lines)
}

/// Standard output, with a thread that writes it.
struct StdoutWriter {
    texts: Option<mpsc::Sender<String>>,
    printing: Option<oneshot::Receiver<Result<(), Failure>>>,
}

impl StdoutWriter {
    fn open() -> io::Result<StdoutWriter> {
        let (texts, mut waiting) = mpsc::channel::<String>(PAGES_MAX);
        let printing = threads::spawn_awaited("output", move || {
            while let Some(text) = waiting.blocking_recv() {
                super::write_out(text.as_bytes())?;
            }
            Ok(())
        })?;
        Ok(StdoutWriter { texts: Some(texts), printing: Some(printing) })
    }

    /// Queues a text for printing, and waits while the queue is full.
    async fn print(&mut self, text: String) -> Result<(), Failure> {
        let Some(texts) = &self.texts else { return Ok(()) };
        if text.is_empty() || texts.send(text).await.is_ok() {
            return Ok(());
        }
        // The thread has ended early: `close` returns its error.
        self.close().await
    }

    /// Waits until all texts are printed.
    async fn close(&mut self) -> Result<(), Failure> {
        self.texts = None;
        let Some(printing) = self.printing.take() else { return Ok(()) };
        printing.await.map_err(|error| Failure::new(Status::Internal, error))?
    }
}

/// Prints a notice on standard error, separate from the chat lines.
pub(super) fn print_notice(line: &str) {
    // A write error means that standard error is closed, and is ignored.
    let _ = writeln!(io::stderr(), "indelible: {line}");
}
