//! A connection attempt or inquiry that runs beside the client's connection.

use std::fmt;
use std::pin::Pin;

/// The running attempt, if any, and the router's decision `K` that it executes.
pub(super) struct Attempt<K, T>(Option<(K, Running<T>)>);

pub(super) type Running<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl<K: Copy + fmt::Debug, T> fmt::Debug for Attempt<K, T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key().fmt(formatter)
    }
}

impl<K: Copy, T> Attempt<K, T> {
    pub(super) fn new(running: Option<(K, Running<T>)>) -> Attempt<K, T> {
        Attempt(running)
    }

    pub(super) fn key(&self) -> Option<K> {
        self.0.as_ref().map(|(key, _)| *key)
    }

    /// Waits for the attempt to finish; for ever if there is none. Cancel safe.
    pub(super) async fn next(&mut self) -> (K, T) {
        let Some((key, running)) = &mut self.0 else { return std::future::pending().await };
        let outcome = (*key, running.await);
        self.0 = None;
        outcome
    }
}
