//! The sessions that one connection has recently made calls for (`wire::multiplex`).
//!
//! The event loop keeps a route to a session until its reply queue is closed. A client does not say
//! when it is done with a session, so a queue is closed some seconds after the session's last call.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::reply_queue::ReplyQueue;
use crate::paxos::ClientId;

/// The minimum time for which a session's events follow its last call. A client repeats a call, or
/// polls for a notice, at least once a second.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of sessions at which a period ends early, which bounds a connection's memory.
const SESSIONS_MAX: usize = 1 << 14;

/// The reply queues of a connection's multiplexed sessions.
pub(super) struct MultiplexedSessions {
    /// The sessions with a call in the current period.
    recent: BTreeMap<ClientId, ReplyQueue>,
    /// The sessions whose last call came in the period before.
    older: BTreeMap<ClientId, ReplyQueue>,
    period_began: Instant,
    /// Tells the event loop that the queue of a session is closed.
    on_closed: Box<dyn Fn(ClientId) + Send + Sync>,
}

impl MultiplexedSessions {
    pub(super) fn new(
        on_closed: impl Fn(ClientId) + Send + Sync + 'static,
        now: Instant,
    ) -> MultiplexedSessions {
        MultiplexedSessions {
            recent: BTreeMap::new(),
            older: BTreeMap::new(),
            period_began: now,
            on_closed: Box::new(on_closed),
        }
    }

    /// Records a call for a session, and returns its queue. `replies` is that of the connection.
    pub(super) fn on_call(
        &mut self,
        session: ClientId,
        replies: &ReplyQueue,
        now: Instant,
    ) -> ReplyQueue {
        self.expire(now);
        let queue = || self.older.remove(&session).unwrap_or_else(|| replies.multiplexed(session));
        self.recent.entry(session).or_insert_with(queue).clone()
    }

    /// Whether the connection has recently carried a call.
    pub(super) fn is_in_use(&self) -> bool {
        !self.recent.is_empty() || !self.older.is_empty()
    }

    /// Closes the queues of the sessions that have had no call for a whole period.
    pub(super) fn expire(&mut self, now: Instant) {
        if now >= self.period_began + ROUTE_TIMEOUT || self.recent.len() >= SESSIONS_MAX {
            self.period_began = now;
            self.close_older();
        }
    }

    fn close_older(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        for (session, replies) in std::mem::replace(&mut self.older, recent) {
            replies.close();
            (self.on_closed)(session);
        }
    }
}

impl Drop for MultiplexedSessions {
    fn drop(&mut self) {
        self.older.append(&mut self.recent);
        self.close_older();
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply_queue::tests::client;
    use super::*;

    /// Fails if the route to a session that is in use is closed, if that to an idle one or to one
    /// of an ended connection stays, or if closing a route closes the connection.
    #[tokio::test]
    async fn routes_of_idle_sessions_are_closed() {
        let (_client, replies) = client().await;
        let (start, (report, closed)) = (Instant::now(), std::sync::mpsc::channel());
        let mut sessions =
            MultiplexedSessions::new(move |it| report.send(it).expect("open"), start);
        let busy = sessions.on_call(ClientId(1), &replies, start);
        let idle = sessions.on_call(ClientId(2), &replies, start);
        sessions.on_call(ClientId(1), &replies, start + ROUTE_TIMEOUT);
        assert!(!idle.is_closed());
        sessions.expire(start + 2 * ROUTE_TIMEOUT);
        assert_eq!([&busy, &idle, &replies].map(ReplyQueue::is_closed), [false, true, false]);
        assert_eq!(Vec::from_iter(closed.try_iter()), [ClientId(2)]);
        drop(sessions);
        assert_eq!(Vec::from_iter(closed.try_iter()), [ClientId(1)]);
    }
}
