//! The terminal of `chat`: reads typed lines, and prints output above the line being edited.
//!
//! Reading and printing may both block, so each has a thread. The external printer of rustyline
//! writes above the line being edited, and then redraws that line. A terminal without line editing
//! (`TERM=dumb`) uses the same threads without rustyline's editor.
//!
//! The printer finishes each text before it accepts the next, so only the last text can be lost at
//! exit. The last text is therefore always an expendable exit message.
//!
//! Typed lines are never saved to a history file, because users do not expect chat messages on the
//! local disk.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::builder::styling::Style;
use rustix::process::{Signal, getpid, kill_process};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Config, Editor, ExternalPrinter};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::threads;

/// An action of the user.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Typed {
    /// A typed line. A multi-line paste arrives as several `Line` values.
    Line(String),
    /// Input that is not UTF-8.
    Garbled,
    /// Ctrl-D: no more lines follow.
    End,
    /// Ctrl-C, Ctrl-D again, or the terminal is gone.
    Left,
}

pub(super) struct Terminal {
    typed: mpsc::UnboundedReceiver<Typed>,
    texts: mpsc::Sender<String>,
    printing: oneshot::Receiver<()>,
    /// Asks the reader thread to exit when it wakes up. `ended` reports the exit.
    over: Arc<AtomicBool>,
    ended: oneshot::Receiver<()>,
    /// Whether rustyline's editor is active, and so must restore the terminal on close.
    is_edited: bool,
    style: Style,
}

/// Number of texts that may wait to be printed.
const TEXTS_MAX: usize = 16;

/// Interval between attempts to wake the reader thread on close.
const WAKE_INTERVAL: Duration = Duration::from_millis(20);

impl Terminal {
    /// Starts the reader and printer threads. The prompt must have no control characters.
    ///
    /// # Errors
    ///
    /// If there is no terminal, or no thread can be started.
    pub(super) fn open(prompt: String) -> io::Result<Terminal> {
        let config = Config::builder().auto_add_history(true).build();
        let editor = Editor::<(), DefaultHistory>::with_config(config);
        let mut editor = editor.map_err(io::Error::other)?;
        let printer = editor.create_external_printer().ok();
        let is_edited = printer.is_some();
        let (on_typed, typed) = mpsc::unbounded_channel();
        let (texts, waiting) = mpsc::channel(TEXTS_MAX);
        let (on_end, ended) = oneshot::channel();
        let over = Arc::new(AtomicBool::new(false));
        let is_over = Arc::clone(&over);
        let printing = threads::spawn_awaited("output", move || print_all(waiting, printer))?;
        // Not a tokio thread: the runtime could not shut down until the user typed another line.
        threads::spawn("typing", move || {
            // A terminal without line editing gets no prompt.
            let prompt = if is_edited { prompt } else { String::new() };
            read_all(editor, &prompt, &is_over, &on_typed);
            // A send error means that `close` is not waiting, and is ignored.
            let _ = on_end.send(());
        })?;
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty());
        let style = if is_edited && !is_plain { Style::new().dimmed() } else { Style::new() };
        Ok(Terminal { typed, texts, printing, over, ended, is_edited, style })
    }

    /// Waits for the next action of the user. Cancel safe.
    pub(super) async fn next(&mut self) -> Typed {
        self.typed.recv().await.unwrap_or(Typed::Left)
    }

    /// Reserves space for one text in the print queue. Cancel safe.
    pub(super) fn permit(&self) -> impl Future<Output = Option<mpsc::OwnedPermit<String>>> + use<> {
        let texts = self.texts.clone();
        async move { texts.reserve_owned().await.ok() }
    }

    /// Prints a line that is not from the log.
    pub(super) async fn print(&self, line: &str) {
        let style = self.style;
        // The send cannot fail, because the printer thread lives as long as this `Terminal`.
        let _ = self.texts.send(format!("{style}{line}{style:#}\n")).await;
    }

    /// Prints the queued texts and `exit_message`, and restores the terminal.
    pub(super) async fn close(self, exit_message: &str) {
        self.print(exit_message).await;
        drop(self.texts);
        // The thread returns no error.
        let _ = self.printing.await;
        self.over.store(true, Ordering::SeqCst);
        let mut ended = self.ended;
        // Without line editing there is nothing to restore, and the reader ends with the process.
        while self.is_edited && timeout(WAKE_INTERVAL, &mut ended).await.is_err() {
            // SIGINT interrupts rustyline's read. Outside a read, this process's handler ignores
            // the signal.
            let _ = kill_process(getpid(), Signal::INT);
        }
    }
}

fn read_all(
    mut editor: Editor<(), DefaultHistory>,
    prompt: &str,
    over: &AtomicBool,
    typed: &mpsc::UnboundedSender<Typed>,
) {
    let mut has_ended = false;
    while !over.load(Ordering::SeqCst) {
        let action = match editor.readline(prompt) {
            Ok(text) => {
                // A paste arrives as one text with several lines.
                let lines = text.split(['\r', '\n']).map(|line| Typed::Line(line.to_owned()));
                for line in lines {
                    let _ = typed.send(line);
                }
                continue;
            }
            Err(ReadlineError::Eof) if !has_ended => Typed::End,
            Err(ReadlineError::Io(error)) if error.kind() == ErrorKind::InvalidData => {
                Typed::Garbled
            }
            Err(_) => Typed::Left,
        };
        has_ended |= action == Typed::End;
        let is_last = action == Typed::Left;
        // A send error means that the `Terminal` was dropped, and is ignored.
        let _ = typed.send(action);
        if is_last {
            return;
        }
    }
}

fn print_all(mut texts: mpsc::Receiver<String>, mut printer: Option<impl ExternalPrinter>) {
    while let Some(text) = texts.blocking_recv() {
        let printed = printer.as_mut().map(|printer| printer.print(text.clone()));
        if !matches!(printed, Some(Ok(()))) {
            // The reader has ended, or the terminal has no editor.
            printer = None;
            let mut out = io::stdout().lock();
            // A write error means that the terminal is gone, and is ignored.
            let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        }
    }
}
