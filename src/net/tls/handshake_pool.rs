//! Paces incoming TLS handshakes, so that many new connections cannot starve the established ones.
//!
//! The first step of a handshake takes most of its CPU time. Handshakes take that step one at a
//! time, and all other connections are served in between. The remaining steps run concurrently, so
//! a slow client blocks nobody.

use std::pin::pin;

use futures_util::FutureExt;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::yield_now;

/// The maximum number of concurrent handshakes in one pool.
const HANDSHAKES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct HandshakePool {
    permits: Semaphore,
    /// Held by the handshake that is taking its first step. The oldest connection goes next.
    turn: Mutex<()>,
}

impl HandshakePool {
    pub(super) fn new() -> HandshakePool {
        HandshakePool { permits: Semaphore::new(HANDSHAKES_MAX), turn: Mutex::new(()) }
    }

    /// Runs a handshake when it is its turn. Returns `None` if the client has given up by then.
    pub(super) async fn run<F: Future>(
        &self,
        socket: TcpStream,
        handshake: impl FnOnce(TcpStream) -> F,
    ) -> Option<F::Output> {
        let turn = self.turn.lock().await;
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        if is_closed(&socket) {
            return None;
        }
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

/// Whether the other end has closed the connection, even if its last bytes are still unread.
fn is_closed(socket: &TcpStream) -> bool {
    let ready = socket.ready(Interest::READABLE).now_or_never();
    matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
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
        let closing = async {
            while !is_closed(&socket) {
                yield_now().await;
            }
        };
        timeout(TIMEOUT, closing).await.expect("the close is noticed");
        assert_eq!(pool.run(socket, async |_| ()).await, None);

        let (_client, socket) = connection().await;
        assert_eq!(timeout(TIMEOUT, pool.run(socket, async |_| ())).await, Ok(Some(())));
    }

    /// Fails if handshakes start together, or if a stalled one blocks the next.
    #[tokio::test]
    async fn handshakes_start_one_at_a_time() {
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
        for expected in [&[0][..], &[0, 1], &[0, 1, 2]] {
            handshakes.iter_mut().for_each(|it| assert!(it.now_or_never().is_none()));
            assert_eq!(*started.borrow(), expected);
        }
    }
}
