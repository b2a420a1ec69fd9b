//! The bulk sender: a thread that sends the answers to many clients while the node's thread goes on
//! with the next commit.
//!
//! Each client has its own socket, so a commit for hundreds of clients ends in hundreds of system
//! calls. The node's thread sends a few answers itself, because waking a thread costs more.

use std::sync::mpsc::{SendError, Sender, channel};
use std::thread::JoinHandle;

use super::reply_queue::ReplyQueue;

/// The least number of answers that are left to the thread.
const MANY: usize = 80;

/// The handle of the thread. Dropping it waits until all answers are in their sockets, or in the
/// hands of the tasks that write what a socket did not take.
pub(crate) struct BulkSender {
    /// `None` once the thread must end.
    queue: Option<Sender<Vec<ReplyQueue>>>,
    thread: Option<JoinHandle<()>>,
}

impl BulkSender {
    /// Starts the thread.
    ///
    /// # Errors
    ///
    /// If the system has no thread left.
    pub(crate) fn start() -> std::io::Result<BulkSender> {
        let (queue, inbox) = channel::<Vec<ReplyQueue>>();
        let thread = std::thread::Builder::new()
            .name("answers".to_owned())
            .spawn(move || inbox.iter().for_each(|mut answered| flush_all(&mut answered)))?;
        Ok(BulkSender { queue: Some(queue), thread: Some(thread) })
    }

    /// Writes the added answers of these queues to their sockets, now or soon.
    pub(crate) fn flush(&self, answered: &mut Vec<ReplyQueue>) {
        if answered.len() >= MANY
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
        // A broken connection ends its own task.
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

    /// Fails if answers stay behind, whoever sends them.
    #[tokio::test]
    async fn few_and_many_answers_reach_their_clients() {
        for count in [1, MANY - 1, MANY, 2 * MANY] {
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
