//! Prints from a separate thread, so that a paused terminal (Ctrl-S) or a full pipe never blocks
//! the caller.

use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::time::{Instant, sleep};

type Print = Box<dyn FnOnce() + Send>;

/// A thread that prints queued messages in order.
pub(super) struct Printer {
    messages: Sender<Print>,
    thread: JoinHandle<()>,
}

impl Printer {
    pub(super) fn start() -> std::io::Result<Printer> {
        let (messages, prints) = channel::<Print>();
        let print = move || prints.into_iter().for_each(|print| print());
        let thread = thread::Builder::new().name("printer".to_owned()).spawn(print)?;
        Ok(Printer { messages, thread })
    }

    /// Queues a message.
    pub(super) fn queue(&self, print: impl FnOnce() + Send + 'static) {
        // The send cannot fail, because the thread outlives this `Printer`.
        let _ = self.messages.send(Box::new(print));
    }

    /// Waits until all messages are printed, but no longer than `timeout`.
    pub(super) async fn finish(self, timeout: Duration) {
        const POLL_INTERVAL: Duration = Duration::from_millis(2);
        drop(self.messages);
        let until = Instant::now() + timeout;
        while !self.thread.is_finished() && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
        }
    }
}
