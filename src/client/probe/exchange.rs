//! Sends one question over a probe's connection, and waits for its answer.
//!
//! Fault injection may drop messages, and a node sends some without being asked. A question is
//! therefore repeated if that is harmless, and each caller picks its answer from all messages.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::Probe;
use crate::client::LinkError;
use crate::wire::client::{FromNode, ToNode};

/// Whether a question is sent again while its answer is missing.
#[derive(Clone, Copy, Debug)]
pub(super) enum Resend {
    /// For a question that changes nothing and is cheap to answer.
    Periodically,
    /// For a command, which the node would execute twice, and for an expensive question.
    Never,
}

/// A question that awaits its answer.
struct Exchange {
    question: ToNode,
    /// The time without progress after which the question is sent again.
    resend_interval: Duration,
    started_at: Instant,
    sent_at: Instant,
    /// The id of the status query that precedes the repetition of a subscription.
    barrier: Option<u64>,
}

impl Probe {
    /// Returns a new id for a question. It tells the answer from late answers to earlier questions.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Sends a question, and returns the first value that `as_answer` finds in a message.
    pub(super) async fn ask<T>(
        &mut self,
        question: ToNode,
        resend: Resend,
        as_answer: impl Fn(FromNode) -> Option<T>,
    ) -> Result<T, LinkError> {
        self.link.writer.enqueue(&question);
        self.wait_for_answer(question, resend, as_answer).await
    }

    /// Like [`Probe::ask`], for a question that is already queued or sent.
    pub(super) async fn wait_for_answer<T>(
        &mut self,
        question: ToNode,
        resend: Resend,
        as_answer: impl Fn(FromNode) -> Option<T>,
    ) -> Result<T, LinkError> {
        let resend_interval = match resend {
            // On a slow link, a shorter interval would repeat each question before its answer.
            Resend::Periodically => (self.timeout / 10).max(self.link.round_trip * 2),
            // The exchange times out before this interval is over.
            Resend::Never => self.timeout,
        };
        let now = Instant::now();
        let mut exchange =
            Exchange { question, resend_interval, started_at: now, sent_at: now, barrier: None };
        loop {
            if let Some(answer) = as_answer(self.next_candidate(&mut exchange).await?) {
                return Ok(answer);
            }
        }
    }

    /// Returns the next message that may be the answer, and repeats the question when that is due.
    async fn next_candidate(&mut self, exchange: &mut Exchange) -> Result<FromNode, LinkError> {
        loop {
            // Each part of a long message restarts the timeout, or a slow link would never deliver.
            let progress_at = self.link.reader.part_at().max(exchange.started_at);
            let waited = progress_at.elapsed();
            let quiet = progress_at.max(exchange.sent_at).elapsed();
            if waited >= self.timeout {
                let why = "timed out waiting for a response".to_owned();
                return Err(LinkError::Unreachable(self.address.clone(), why));
            }
            if quiet >= exchange.resend_interval {
                self.resend(exchange);
                continue;
            }
            let wait = (self.timeout - waited).min(exchange.resend_interval - quiet);
            let Ok(message) = time::timeout(wait, self.receive()).await else { continue };
            let message = message?;
            // A node announces each reconfiguration, whatever the probe is waiting for.
            if let FromNode::Members { result: Ok(log), .. } = &message {
                self.log = Some(log.clone());
            }
            let is_barrier =
                matches!(message, FromNode::Status { id, .. } if exchange.barrier == Some(id));
            if !is_barrier {
                return Ok(message);
            }
            // The page has not arrived before the barrier, so it counts as lost.
            exchange.sent_at = Instant::now();
            exchange.barrier = None;
            self.link.writer.enqueue(&exchange.question);
        }
    }

    fn resend(&mut self, exchange: &mut Exchange) {
        exchange.sent_at = Instant::now();
        if matches!(exchange.question, ToNode::Subscribe { .. } | ToNode::SubscribeRaw { .. }) {
            // Resubscribing would duplicate all pages in flight. A status query first shows whether
            // the page is lost or only late. Its repetitions keep the id, so any answer counts.
            let id = *exchange.barrier.get_or_insert(self.next_id());
            self.link.writer.enqueue(&ToNode::Status { id });
        } else {
            self.link.writer.enqueue(&exchange.question);
        }
    }

    /// Writes the queued messages, and reads the next one from the node.
    pub(super) async fn receive(&mut self) -> Result<FromNode, LinkError> {
        self.link.writer.flush().await?;
        self.link.reader.next().await
    }
}
