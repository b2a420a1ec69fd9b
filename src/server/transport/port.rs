//! The port of a running member, which follows the addresses of its host name.
//!
//! The member listens on each address of the name that belongs to this machine, because a caller
//! may reach only one of them. It resolves the name again and again, because the machine may get
//! another address.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};

use super::listener::{LOG_TARGET, bind, is_exposed};
use crate::net::dns;

/// The time between two lookups of the member's own name.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The listening sockets of a member.
pub(crate) struct Port {
    /// HOST:PORT.
    name: String,
    /// At least one socket, each with its address.
    sockets: Vec<(SocketAddr, TcpListener)>,
    /// The next lookup of the name; `None` if the sockets never change.
    lookup: Option<BoxFuture<'static, io::Result<Vec<SocketAddr>>>>,
    /// Whether the latest lookup has found no address on which the member can listen.
    is_astray: bool,
    /// Whether the member ignores the addresses that other machines can reach.
    stays_on_loopback: bool,
}

impl Port {
    /// Takes the socket that was opened for `name`, which is HOST:PORT.
    pub(crate) fn new(
        socket: TcpListener,
        name: &str,
        stays_on_loopback: bool,
    ) -> io::Result<Port> {
        let own = socket.local_addr()?;
        let is_fixed = own.ip().is_unspecified() || name.parse::<SocketAddr>().is_ok();
        let lookup = (!is_fixed).then(|| resolve_after(name, Duration::ZERO));
        Ok(Port {
            name: name.to_owned(),
            sockets: vec![(own, socket)],
            lookup,
            is_astray: false,
            stays_on_loopback,
        })
    }

    /// Waits for a connection at any address. Cancel safe.
    pub(crate) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| {
            while let Some(lookup) = &mut self.lookup
                && let Poll::Ready(found) = lookup.as_mut().poll(context)
            {
                self.lookup = Some(resolve_after(&self.name, LOOKUP_INTERVAL));
                if let Ok(found) = found {
                    self.follow(found);
                }
            }
            // In turn, so that a flood at one address cannot starve the others.
            self.sockets.rotate_left(1);
            let mut polls = self.sockets.iter().map(|(_, socket)| socket.poll_accept(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Listens on the addresses that the name has now, as far as that is possible.
    fn follow(&mut self, mut found: Vec<SocketAddr>) {
        let (name, port) = (&self.name, self.sockets[0].0.port());
        // A machine that has lost its lease may map its own name to 127.0.1.1.
        let is_public = self.sockets.iter().any(|(own, _)| !own.ip().is_loopback());
        found.retain(|address| !is_public || !address.ip().is_loopback());
        // A change of the name must not open a member without TLS to the network.
        found.retain(|address| !self.stays_on_loopback || !is_exposed(address));
        found.iter_mut().for_each(|address| address.set_port(port));
        for address in &found {
            if self.sockets.iter().all(|(own, _)| own != address)
                && let Ok(socket) = bind(*address)
            {
                tracing::info!(target: LOG_TARGET, "listening on {address} (resolved from {name})");
                self.sockets.push((*address, socket));
            }
        }
        let is_astray = self.sockets.iter().all(|(own, _)| !found.contains(own));
        if !is_astray {
            self.sockets.retain(|(own, _)| found.contains(own));
        } else if !self.is_astray {
            tracing::warn!(
                target: LOG_TARGET,
                "listening on {}, but {name} no longer resolves to an address that this node can \
                 listen on. Fix the DNS or hosts entry; the node will pick up the change \
                 automatically",
                self.sockets[0].0
            );
        }
        self.is_astray = is_astray;
    }
}

fn resolve_after(name: &str, delay: Duration) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    let name = name.to_owned();
    Box::pin(async move {
        tokio::time::sleep(delay).await;
        dns::resolve(&name).await
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a member without TLS follows its name to an address beyond loopback.
    #[tokio::test]
    async fn a_plaintext_member_stays_on_loopback() {
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        let socket = bind(address("[::1]:0")).expect("any port");
        let own = socket.local_addr().expect("a bound socket");
        let mut port = Port::new(socket, "anna:7000", true).expect("a bound socket");
        port.follow(vec![address("0.0.0.0:7000")]);
        let addresses: Vec<_> = port.sockets.iter().map(|(address, _)| *address).collect();
        assert_eq!(addresses, [own]);
    }
}
