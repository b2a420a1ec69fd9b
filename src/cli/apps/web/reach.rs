//! Who can connect to a gateway's port, for its startup message.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::cli::common::volume;
use crate::server::transport::listener;

pub(in crate::cli::apps) enum Reach {
    /// Whoever can connect to the one address on which the gateway listens.
    Address,
    /// Other machines, at these addresses. The set is empty if no address is known.
    Network(BTreeSet<Ipv4Addr>),
    /// The host of this container, if it publishes the port.
    PublishedPort,
    /// Only the processes in this container.
    Container,
}

impl Reach {
    pub(in crate::cli::apps) fn of(listening: SocketAddr) -> Reach {
        let is_wildcard = listening.ip().is_unspecified();
        match volume::is_in_container() {
            true if is_wildcard => Reach::PublishedPort,
            true if !listener::is_exposed(&listening) => Reach::Container,
            false if is_wildcard => {
                // `getifaddrs` needs a netlink socket, which the systemd unit forbids.
                let routes = std::fs::read_to_string("/proc/net/fib_trie").unwrap_or_default();
                Reach::Network(own_addresses(&routes))
            }
            true | false => Reach::Address,
        }
    }
}

/// Whether this container's ports are published only on the host's loopback. A gateway must listen
/// on all addresses of its container, so Compose passes the host's address in a variable.
pub(super) fn is_published_on_loopback() -> bool {
    let host = std::env::var("INDELIBLE_PUBLISH").unwrap_or_default();
    let host = host.trim_matches(['[', ']']).parse::<IpAddr>();
    volume::is_in_container() && host.is_ok_and(|host| host.is_loopback())
}

/// Returns this machine's addresses beyond loopback. In the kernel's routing table, the line after
/// such an address marks it as local.
fn own_addresses(routes: &str) -> BTreeSet<Ipv4Addr> {
    let lines = routes.lines().map(str::trim);
    let local = lines.clone().zip(lines.skip(1)).filter(|(_, route)| *route == "/32 host LOCAL");
    let addresses = local.filter_map(|(line, _)| line.strip_prefix("|-- ")?.parse().ok());
    addresses.filter(|address: &Ipv4Addr| !address.is_loopback()).collect()
}
