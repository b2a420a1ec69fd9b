//! Lookups of host names that never block the runtime.
//!
//! The system resolver blocks its thread, for half a minute if no name server answers, and tokio
//! waits for its blocking threads at shutdown. Each lookup therefore runs on a detached thread. If
//! no name server answers, the last result stays in use. Members and clients then still find each
//! other, unless an address changes.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::threads;

/// The time after which the last known answer is used instead of a pending lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of remembered names. Above this limit, old answers are forgotten.
const NAMES_MAX: usize = 1024;

/// The delay before the next address of a name is tried beside the earlier ones (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The time within which all addresses of a name are tried. Callers time out after a second.
const ATTEMPTS_SPAN: Duration = Duration::from_millis(500);

/// Connects to HOST:PORT. If the name has several addresses, the first that answers is used.
///
/// # Errors
///
/// If the name cannot be resolved, or no machine answers.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut candidates = resolve(address).await?;
    if let [only] = candidates[..] {
        return connect_to(only).await;
    }
    // An address that drops packets then delays only the first connection.
    let reached = names().get(address).and_then(|lookups| lookups.reached);
    candidates.sort_by_key(|candidate| Some(*candidate) != reached);
    let stream = connect_to_any(&candidates).await?;
    if let Some(lookups) = names().get_mut(address) {
        lookups.reached = stream.peer_addr().ok();
    }
    Ok(stream)
}

/// Starts an attempt whenever an earlier one has failed or has taken too long, and ends none early.
async fn connect_to_any(candidates: &[SocketAddr]) -> io::Result<TcpStream> {
    let delay = ATTEMPT_DELAY.min(ATTEMPTS_SPAN / candidates.len().max(1) as u32);
    let (mut untried, mut attempts) = (candidates.iter().copied(), FuturesUnordered::new());
    let mut failure = io::ErrorKind::NotFound.into();
    loop {
        attempts.extend(untried.next().map(connect_to));
        match timeout(delay, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => (),
        }
    }
}

async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // The kernel may choose the port of a stopped member as the local port. Without this option,
    // that member could not listen until a minute after the connection is closed.
    socket.set_reuseaddr(true)?;
    connect_from(socket, address).await
}

async fn connect_from(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpStream> {
    let stream = socket.connect(address).await?;
    // If nobody listens and the kernel chooses the same port, TCP connects the socket to itself.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(rustix::io::Errno::CONNREFUSED.into());
    }
    Ok(stream)
}

/// Limits the number of bytes that wait unsent in a socket. Bytes in flight do not count, so a fast
/// link stays busy.
pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: u32) {
    // An error is harmless: without the limit, replies only queue for longer.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes);
}

/// Resolves HOST:PORT to one or more addresses.
///
/// # Errors
///
/// If the name cannot be resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let system = |address: &str| address.to_socket_addrs().map(Iterator::collect);
    resolve_with(address, system).await
}

/// The system's answer for a name.
type Answer = io::Result<Vec<SocketAddr>>;

/// An answer in a form that several waiting tasks can share.
type Shared = Option<Result<Vec<SocketAddr>, (io::ErrorKind, String)>>;

#[derive(Debug, Default)]
struct Lookups {
    /// The pending lookup.
    current: Option<watch::Receiver<Shared>>,
    /// The last successful answer.
    last: Option<Vec<SocketAddr>>,
    /// The address of the last connection, if the name has several.
    reached: Option<SocketAddr>,
    /// Whether the last lookup has taken longer than [`LOOKUP_TIMEOUT`].
    was_slow: bool,
}

static NAMES: Mutex<BTreeMap<String, Lookups>> = Mutex::new(BTreeMap::new());

fn names() -> MutexGuard<'static, BTreeMap<String, Lookups>> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this process has asked for the name in HOST:PORT, and has never got an address.
pub(crate) fn is_unresolved(address: &str) -> bool {
    names().get(address).is_some_and(|lookups| lookups.last.is_none())
}

/// Whether the lookups of the name in HOST:PORT can explain a timeout.
pub(crate) fn is_slow(address: &str) -> bool {
    names().get(address).is_some_and(|lookups| lookups.last.is_none() || lookups.was_slow)
}

async fn resolve_with(name: &str, system: impl Fn(&str) -> Answer + Send + 'static) -> Answer {
    let (mut answer, last) = match start_lookup(name, system) {
        Ok(started) => started,
        // At the process limit, members must still be able to reconnect.
        Err(error) => return names().get(name).and_then(|it| it.last.clone()).ok_or(error),
    };
    let answered = answer.wait_for(Option::is_some);
    let answer = match &last {
        Some(_) => timeout(LOOKUP_TIMEOUT, answered).await.ok().and_then(Result::ok),
        None => answered.await.ok(),
    };
    match (answer.as_deref(), last) {
        (Some(Some(Ok(found))), _) => Ok(found.clone()),
        (_, Some(last)) => Ok(last),
        (Some(Some(Err((kind, why)))), None) => Err(io::Error::new(*kind, why.clone())),
        (_, None) => Err(io::Error::other("the host name lookup was aborted")),
    }
}

/// Starts a lookup of this name, unless one is pending. Returns the receiver of the answer, and the
/// last successful answer.
fn start_lookup(
    name: &str,
    system: impl Fn(&str) -> Answer + Send + 'static,
) -> io::Result<(watch::Receiver<Shared>, Option<Vec<SocketAddr>>)> {
    let mut all = names();
    if all.len() >= NAMES_MAX {
        all.retain(|_, lookups| lookups.current.is_some());
    }
    let lookups = all.entry(name.to_owned()).or_default();
    if let Some(current) = &lookups.current {
        return Ok((current.clone(), lookups.last.clone()));
    }
    let (sender, receiver) = watch::channel(None);
    let of_thread = name.to_owned();
    threads::spawn("lookup", move || {
        let start = Instant::now();
        let found = match system(&of_thread) {
            Ok(found) if found.is_empty() => Err((
                io::ErrorKind::NotFound,
                "the host name does not resolve to any IP address".to_owned(),
            )),
            Ok(found) => Ok(found),
            Err(error) => Err((error.kind(), error.to_string())),
        };
        let mut all = names();
        let lookups = all.entry(of_thread).or_default();
        lookups.current = None;
        lookups.was_slow = start.elapsed() > LOOKUP_TIMEOUT;
        if let Ok(found) = &found {
            lookups.last = Some(found.clone());
        }
        drop(all);
        // A send error means that no task waits for this result any more.
        let _ = sender.send(Some(found));
    })?;
    lookups.current = Some(receiver.clone());
    Ok((receiver, lookups.last.clone()))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, mpsc};

    use tokio::net::TcpListener;

    use super::*;

    fn answer(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([10, 0, 0, 1], port))]
    }

    /// Fails if a client or a peer takes its own bytes for those of a stopped member.
    #[tokio::test]
    async fn a_connection_to_itself_is_refused() {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let own = socket.local_addr().expect("bound");
        let error = connect_from(socket, own).await.expect_err("nobody listens");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    /// Fails if a member cannot start because an outgoing connection happens to use its port.
    #[tokio::test]
    async fn an_outgoing_connection_does_not_block_its_port() {
        let peer = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = peer.local_addr().expect("bound").to_string();
        // A connection of a different program may share the local port, and block it.
        for _ in 0..10 {
            let stream = connect(&address).await.expect("connected");
            if TcpListener::bind(stream.local_addr().expect("bound")).await.is_ok() {
                return;
            }
        }
        panic!("every connection blocked its port");
    }

    /// Fails if a plain address causes a lookup.
    #[tokio::test]
    async fn an_address_needs_no_lookup() {
        for address in ["10.0.0.1:7000", "[::1]:7000"] {
            let found = resolve(address).await.expect("an address");
            assert_eq!(found, [address.parse::<SocketAddr>().expect("an address")]);
        }
    }

    /// Fails if the last answer is never used, or is used for ever.
    #[tokio::test]
    async fn cached_address_is_used_during_a_dns_outage() {
        const NAME: &str = "away.test:1";
        let refused = |_: &str| Err(io::ErrorKind::TimedOut.into());
        assert!(resolve_with(NAME, refused).await.is_err());
        assert_eq!(resolve_with(NAME, |_| Ok(answer(1))).await.expect("found"), answer(1));
        assert_eq!(resolve_with(NAME, refused).await.expect("as before"), answer(1));
        assert_eq!(resolve_with(NAME, |_| Ok(answer(2))).await.expect("found"), answer(2));
    }

    /// Fails if the runtime waits for a lookup, or if each caller starts a thread of its own.
    #[test]
    fn hanging_lookup_does_not_block_the_runtime() {
        const NAME: &str = "silent.test:1";
        let (end, ended) = mpsc::channel::<()>();
        let (ended, lookups) = (Arc::new(Mutex::new(ended)), Arc::new(AtomicUsize::new(0)));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            for _ in 0..10 {
                let (ended, lookups) = (Arc::clone(&ended), Arc::clone(&lookups));
                let silent = move |_: &str| {
                    lookups.fetch_add(1, Ordering::Relaxed);
                    let _ = ended.lock().map(|ended| ended.recv());
                    Ok(answer(1))
                };
                let asked = timeout(Duration::from_millis(10), resolve_with(NAME, silent));
                assert!(asked.await.is_err(), "not yet");
            }
        });
        // At this point the runtime has ended, and the lookup is still pending.
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
        drop(end);
    }
}
