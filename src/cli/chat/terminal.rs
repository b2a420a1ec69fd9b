//! The terminal: it reads typed lines, and prints other lines above the one that is typed.
//!
//! Reading and printing may both block, so each has a thread. The external printer of rustyline
//! writes a text above the line that is typed, and draws that line again. A terminal that cannot
//! edit (`TERM=dumb`) has the same threads without rustyline's editor.
//!
//! The printer finishes one text before it takes the next. So when it takes the last text, all
//! others are on the screen. The last one is always a farewell, which may get lost.
//!
//! Deliberately absent: a file with the typed lines. A user does not expect chat messages on the
//! disk of the machine.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clap::builder::styling::Style;
use rustix::process::{Signal, getpid, kill_process};
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Config, Editor, ExternalPrinter};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// An action of the user.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Typed {
    /// A line; the rest of a paste may follow as further ones.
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
    printing: JoinHandle<()>,
    /// Tells the reader to end when it wakes up. `ended` reports that it has.
    over: Arc<AtomicBool>,
    ended: oneshot::Receiver<()>,
    /// Whether rustyline edits lines. Then it must restore the terminal at the end.
    is_edited: bool,
    style: Style,
}

/// Number of texts that may wait to be printed.
const TEXTS_MAX: usize = 16;

/// Time between two attempts to wake the reader at the end.
const WAKE: Duration = Duration::from_millis(20);

impl Terminal {
    /// Takes the terminal over. The prompt must have no control characters.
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
        // A thread of the runtime would have to read another line before the runtime can end.
        thread::Builder::new().name("typing".to_owned()).spawn(move || {
            // A terminal that does not redraw its line has no prompt.
            let prompt = if is_edited { prompt } else { String::new() };
            read_all(editor, &prompt, &is_over, &on_typed);
            // If this fails, nobody waits.
            let _ = on_end.send(());
        })?;
        let printing = tokio::task::spawn_blocking(move || print_all(waiting, printer));
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty());
        let style = if is_edited && !is_plain { Style::new().dimmed() } else { Style::new() };
        Ok(Terminal { typed, texts, printing, over, ended, is_edited, style })
    }

    /// Waits for the next action of the user. The future may be dropped at any time.
    pub(super) async fn next(&mut self) -> Typed {
        self.typed.recv().await.unwrap_or(Typed::Left)
    }

    /// Waits until there is room for a text. The future may be dropped at any time.
    pub(super) fn place(&self) -> impl Future<Output = Option<mpsc::OwnedPermit<String>>> + use<> {
        let texts = self.texts.clone();
        async move { texts.reserve_owned().await.ok() }
    }

    /// Prints a line that is not from the log.
    pub(super) async fn print(&self, line: &str) {
        let style = self.style;
        // The printer lives as long as this value.
        let _ = self.texts.send(format!("{style}{line}{style:#}\n")).await;
    }

    /// Prints the remaining texts and the farewell, and restores the terminal.
    pub(super) async fn close(self, farewell: &str) {
        self.print(farewell).await;
        drop(self.texts);
        // The thread returns no error.
        let _ = self.printing.await;
        self.over.store(true, Ordering::SeqCst);
        let mut ended = self.ended;
        // A reader that does not edit has nothing to restore, and ends with the process.
        while self.is_edited && timeout(WAKE, &mut ended).await.is_err() {
            // While rustyline reads, this interrupts it. Otherwise the handler of this process gets
            // the signal and ignores it.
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
        let news = match editor.readline(prompt) {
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
        has_ended |= news == Typed::End;
        let is_last = news == Typed::Left;
        // If this fails, nobody listens.
        let _ = typed.send(news);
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
            // If this fails, the terminal is gone.
            let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        }
    }
}
