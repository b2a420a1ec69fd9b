//! A thread that writes replies to many clients, while the event loop begins the next commit.
//!
//! Each client has its own socket, so a commit for hundreds of clients needs hundreds of system
//! calls. The event loop writes small batches itself, because waking a thread costs more.

use std::sync::mpsc::{SendError, Sender, channel};
use std::thread::JoinHandle;

use super::reply_queue::ReplyQueue;
use crate::threads;

/// The minimum number of reply queues that are flushed on the bulk sender's thread.
const BULK_QUEUES_MIN: usize = 80;

/// The handle of the bulk sender's thread. Dropping it waits until each reply is written to its
/// socket, or handed to the task of its connection.
pub(crate) struct BulkSender {
    /// The queue to the thread. `drop` sets it to `None`, which stops the thread.
    queue: Option<Sender<Vec<ReplyQueue>>>,
    thread: Option<JoinHandle<()>>,
}

impl BulkSender {
    /// Starts the thread.
    pub(crate) fn start() -> std::io::Result<BulkSender> {
        let (queue, inbox) = channel::<Vec<ReplyQueue>>();
        let thread = threads::spawn("answers", move || {
            inbox.iter().for_each(|mut answered| flush_all(&mut answered))
        })?;
        Ok(BulkSender { queue: Some(queue), thread: Some(thread) })
    }

    /// Flushes these reply queues: directly if they are few, and otherwise on the thread.
    pub(crate) fn flush(&self, answered: &mut Vec<ReplyQueue>) {
        if answered.len() >= BULK_QUEUES_MIN
            && let Some(queue) = &self.queue
            && let Err(SendError(rest)) = queue.send(std::mem::take(answered))
        {
            // The thread has panicked.
            *answered = rest;
        }
        flush_all(answered);
    }
}

fn flush_all(answered: &mut Vec<ReplyQueue>) {
    for replies in answered.drain(..) {
        // A write error is handled by the task of that connection.
        let _ = replies.flush();
    }
}

impl Drop for BulkSender {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            // A panic has been reported already.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::super::reply_queue::tests::client;
    use super::*;
    use crate::wire::client::FromNode;
    use crate::wire::frame;

    /// Fails if replies are not sent, either directly or by the thread.
    #[tokio::test]
    async fn few_and_many_answers_reach_their_clients() {
        for count in [1, BULK_QUEUES_MIN - 1, BULK_QUEUES_MIN, 2 * BULK_QUEUES_MIN] {
            let (mut clients, mut answered) = (Vec::new(), Vec::new());
            for _ in 0..count {
                let (client, replies) = client().await;
                assert!(replies.add(&FromNode::Pulse));
                clients.push(client);
                answered.push(replies);
            }
            let _open = answered.clone();
            BulkSender::start().expect("a thread").flush(&mut answered);
            let expected = frame::framed(&FromNode::Pulse);
            for client in &mut clients {
                let mut received = vec![0; expected.len()];
                client.read_exact(&mut received).await.expect("an answer");
                assert_eq!(received, expected);
            }
        }
    }
}
