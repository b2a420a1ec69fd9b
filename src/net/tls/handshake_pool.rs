//! Paces incoming TLS handshakes, so that many new connections cannot starve the established ones.
//!
//! The first step of a handshake takes most of its CPU time. Handshakes take that step one at a
//! time, and all other connections are served in between. The remaining steps run concurrently, so
//! a slow client blocks nobody.
//!
//! The newest connection goes first. Under overload, the oldest one is about to time out, so a
//! first-in, first-out queue would spend all CPU time on handshakes that never finish.

use std::mem::DropGuard;
use std::pin::pin;

use futures_util::FutureExt;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;

/// The maximum number of concurrent handshakes in one pool.
const HANDSHAKES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct HandshakePool {
    permits: Semaphore,
    /// Held by the handshake that is taking its first step.
    turn: LifoLock,
}

impl HandshakePool {
    pub(super) fn new() -> HandshakePool {
        HandshakePool { permits: Semaphore::new(HANDSHAKES_MAX), turn: LifoLock::new() }
    }

    /// Runs a handshake when it is its turn. Returns `None` if the client gives up before then.
    pub(super) async fn run<F: Future>(
        &self,
        socket: TcpStream,
        handshake: impl FnOnce(TcpStream) -> F,
    ) -> Option<F::Output> {
        let waiting = async {
            let turn = self.turn.lock().await;
            (turn, self.permits.acquire().await.expect("the semaphore is never closed"))
        };
        // An old connection may never get its turn. It must leave the queue when it is closed, or
        // closed connections would fill the node's limit and keep new clients out.
        let (turn, _permit) = tokio::select! {
            biased;
            () = closed(&socket) => return None,
            acquired = waiting => acquired,
        };
        let mut handshake = pin!(handshake(socket));
        let finished = handshake.as_mut().now_or_never();
        yield_now().await;
        drop(turn);
        match finished {
            Some(result) => Some(result),
            None => Some(handshake.await),
        }
    }
}

/// A lock that goes to its newest waiter. While it is free, the `Notify` stores a permit.
#[derive(Debug)]
struct LifoLock(Notify);

impl LifoLock {
    fn new() -> LifoLock {
        let released = Notify::new();
        released.notify_last();
        LifoLock(released)
    }

    /// Cancel safe: a waiter that is dropped after its notification passes it on.
    async fn lock(&self) -> DropGuard<&Notify, fn(&Notify)> {
        self.0.notified().await;
        DropGuard::new(&self.0, Notify::notify_last)
    }
}

/// Waits until the other end has closed the connection, even if its last bytes are still unread.
async fn closed(socket: &TcpStream) {
    // `READABLE` would be ready at once because of those bytes. `PRIORITY` also reports a close,
    // and nothing else, since the socket is not registered for urgent data. An error means that the
    // runtime is shutting down.
    let _ = socket.ready(Interest::PRIORITY).await;
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;
    use std::time::Duration;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns the client's and the server's end of a connection with an unread byte.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut client = TcpStream::connect(address).await.expect("a listener");
        client.write_all(&[22]).await.expect("connected");
        (client, listener.accept().await.expect("a client").0)
    }

    /// Fails if the node works for a client that has gone, or if skipping it keeps the turn.
    #[tokio::test]
    async fn a_closed_connection_gets_no_handshake() {
        let pool = HandshakePool::new();
        let (client, socket) = connection().await;
        drop(client);
        timeout(TIMEOUT, closed(&socket)).await.expect("the close is noticed");
        assert_eq!(pool.run(socket, async |_| ()).await, None);

        let (_client, socket) = connection().await;
        socket.readable().await.expect("the unread byte");
        assert_eq!(timeout(TIMEOUT, pool.run(socket, async |_| ())).await, Ok(Some(())));
    }

    /// Fails if a closed connection stays in the queue until its turn.
    #[tokio::test]
    async fn a_connection_that_closes_leaves_the_queue() {
        let pool = HandshakePool::new();
        let _turn = pool.turn.lock().await;
        let (client, socket) = connection().await;
        let mut waiting = pin!(pool.run(socket, async |_| ()));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(client);
        assert_eq!(timeout(TIMEOUT, waiting).await, Ok(None));
    }

    /// Fails if handshakes start together or oldest first, or if a stalled one blocks the next.
    #[tokio::test]
    async fn handshakes_start_one_at_a_time_and_newest_first() {
        let pool = HandshakePool::new();
        let started = &RefCell::new(Vec::new());
        let mut handshakes = Vec::new();
        for number in 0..3 {
            let (client, socket) = connection().await;
            handshakes.push(Box::pin(pool.run(socket, move |_| async move {
                let _open = client;
                started.borrow_mut().push(number);
                pending::<()>().await;
            })));
        }
        // In the third round, handshake 1 is polled before handshake 2 ends its turn.
        for expected in [&[0][..], &[0, 2], &[0, 2], &[0, 2, 1]] {
            handshakes.iter_mut().for_each(|it| assert!(it.now_or_never().is_none()));
            assert_eq!(*started.borrow(), expected);
        }
    }

    /// Fails if a handshake that times out just as it gets its turn blocks all later ones.
    #[test]
    fn a_canceled_waiter_passes_the_lock_on() {
        let lock = LifoLock::new();
        let guard = lock.lock().now_or_never().expect("a new lock is free");
        let mut older = Box::pin(lock.lock());
        let mut newer = Box::pin(lock.lock());
        assert!(older.as_mut().now_or_never().is_none());
        assert!(newer.as_mut().now_or_never().is_none());

        drop(guard);
        assert!(older.as_mut().now_or_never().is_none());
        drop(newer);
        assert!(older.now_or_never().is_some());
    }
}
