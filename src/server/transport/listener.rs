//! Opens the port on which a node listens.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::net::dns;
use crate::paxos::NodeId;

pub(super) const LOG_TARGET: &str = "indelible::transport::listener";

/// The reason why a node cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process listens on this address.
    #[error(
        "address {0} is in use by another process. Stop that process, or choose a different port"
    )]
    Taken(String),
    /// The host name cannot be resolved.
    #[error("cannot resolve {0}: {1} (pass --listen 0.0.0.0:PORT to listen without a lookup)")]
    Unknown(String, io::Error),
    /// Other machines can reach this address, and the node has neither TLS nor opted out of it.
    #[error(
        "cannot listen on {0} without TLS, because anyone who can reach it could read and \
         write all data. Load a certificate with `tls::install`, or on a trusted network, call \
         `Server::tls(None)`"
    )]
    Unprotected(SocketAddr),
    /// Any other error.
    #[error("cannot listen on {0}: {1}")]
    Other(String, io::Error),
}

/// Listens on an address of the cluster file. If the name has several IP addresses, uses the first
/// that belongs to this machine. A port that this node has just closed can be used again at once
/// (SO_REUSEADDR).
///
/// # Errors
///
/// Fails if the name cannot be resolved or belongs to another machine, or if the port is taken.
pub fn listen(address: &str) -> Result<TcpListener, Error> {
    let resolved =
        address.to_socket_addrs().map_err(|error| Error::Unknown(address.to_owned(), error))?;
    bind_first(address, resolved)
}

/// Listens on a member's own address. `are_others` is true if members run on other hosts.
///
/// Many systems (Debian is one) map a machine's own name to 127.0.1.1, which only the machine
/// itself can reach. In this case the member listens on all addresses of its machine.
///
/// # Errors
///
/// Fails if the name cannot be resolved or belongs to another machine, or if the port is taken.
pub async fn listen_to_others(address: &str, are_others: bool) -> Result<TcpListener, Error> {
    let resolved = dns::resolve(address).await;
    let resolved = resolved.map_err(|error| Error::Unknown(address.to_owned(), error))?;
    if !is_loopback_only(address, &resolved) {
        // Addresses that other machines can reach come first.
        let (near, far): (Vec<_>, Vec<_>) = resolved.iter().partition(|it| it.ip().is_loopback());
        return bind_first(address, far.into_iter().chain(near)).map_err(suggest_listen_flag);
    }
    let (candidate, port) = (resolved[0].ip(), resolved[0].port());
    if !are_others {
        tracing::warn!(
            target: LOG_TARGET,
            "{address} resolves to {candidate}, a loopback address that other machines cannot \
             reach. Pass --listen 0.0.0.0:{port} to accept their connections"
        );
        return bind_first(address, resolved);
    }
    tracing::info!(
        target: LOG_TARGET,
        "{address} resolves to {candidate}, a loopback address that other machines cannot reach; \
         listening on all addresses instead"
    );
    let all = [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    bind_first(address, all)
}

/// Whether the cluster lists a member other than `node` on a different host than that of `address`.
pub(crate) fn are_others_elsewhere(cluster: &Cluster, node: NodeId, address: &str) -> bool {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    cluster.nodes.iter().any(|member| member.id != node && host(&member.address) != host(address))
}

/// Whether other machines can connect to a socket with this address.
pub(crate) fn is_exposed(address: &SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

/// Whether [`listen_to_others`] would listen beyond loopback. Opens no socket. A name that does not
/// resolve yet counts as not exposed, so the caller must also check the address that it binds.
#[cfg(feature = "cli")]
pub(crate) fn would_expose(address: &str, are_others: bool) -> bool {
    let Ok(resolved) = address.to_socket_addrs() else { return false };
    let resolved: Vec<_> = resolved.collect();
    resolved.iter().any(is_exposed) || are_others && is_loopback_only(address, &resolved)
}

/// Adds the remedy to the error for a member address that this machine does not have.
fn suggest_listen_flag(error: Error) -> Error {
    match error {
        Error::Other(address, cause) if cause.kind() == io::ErrorKind::AddrNotAvailable => {
            let port = address.rsplit(':').next().unwrap_or_default();
            let message = format!(
                "{cause}. This machine does not have that address. Check the node ID and the \
                 address; behind NAT or in a container, pass --listen 0.0.0.0:{port}"
            );
            Error::Other(address, io::Error::new(cause.kind(), message))
        }
        other => other,
    }
}

/// Whether this host name resolves only to addresses that no other machine can reach.
fn is_loopback_only(address: &str, resolved: &[SocketAddr]) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let is_meant =
        host == "localhost" || host.starts_with("localhost.") || host.starts_with("ip6-");
    let is_number = address.parse::<SocketAddr>().is_ok();
    !is_meant && !is_number && resolved.iter().all(|candidate| candidate.ip().is_loopback())
}

fn bind_first(
    address: &str,
    resolved: impl IntoIterator<Item = SocketAddr>,
) -> Result<TcpListener, Error> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for candidate in resolved {
        match bind(candidate) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    if last.kind() == io::ErrorKind::AddrInUse {
        return Err(Error::Taken(address.to_owned()));
    }
    Err(Error::Other(address.to_owned(), last))
}

const BACKLOG: i32 = 1024;

pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        // The socket accepts IPv4 connections as well.
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_is_taken_is_said_to_be_taken() {
        let first = listen("127.0.0.1:0").expect("any port");
        let address = first.local_addr().expect("bound").to_string();
        let error = listen(&address).expect_err("taken");
        assert!(matches!(error, Error::Taken(_)), "{error}");
        drop(first);
        listen(&address).expect("free again at once");
    }

    #[tokio::test]
    async fn six_is_an_address_too() {
        let listener = listen("[::1]:0").expect("any port");
        assert!(listener.local_addr().expect("bound").is_ipv6());
    }

    /// Fails if a host name makes a member unreachable for other machines, or if `localhost` or a
    /// numeric address is opened to everybody.
    #[test]
    fn a_name_for_this_machine_alone_is_found_out() {
        let candidate = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let (debian, real) = (candidate("127.0.1.1:7000"), candidate("10.0.0.1:7000"));
        assert!(is_loopback_only("anna:7000", &[debian]));
        assert!(!is_loopback_only("anna:7000", &[debian, real]));
        for address in ["localhost:7000", "127.0.1.1:7000", "ip6-localhost:7000"] {
            assert!(!is_loopback_only(address, &[debian]), "{address} is meant so");
        }
    }

    #[tokio::test]
    async fn a_member_listens_at_its_address() {
        let listener = listen_to_others("127.0.0.1:0", true).await.expect("any port");
        assert!(listener.local_addr().expect("bound").ip().is_loopback());
    }
}
