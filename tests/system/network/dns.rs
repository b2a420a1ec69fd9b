//! Tests of host names: name servers that do not answer, and a machine whose own name resolves
//! late, to 127.0.1.1, to a new address, or to one that drops packets.
//!
//! Each test runs in its own network and mount namespaces, with its own `/etc/hosts` and
//! `/etc/resolv.conf`, so that no query leaves it. The tests fail if a lookup runs on a thread of
//! the runtime, or if a member listens only at the first address of its name.

use std::fs;
use std::net::{Ipv4Addr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::process::ExitCode;

use indelible::internals::tools::local::Place;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::{Run, TIMEOUT, TestCluster, block_on, command, exit, options, test_if, until};

/// The tools and rights that the tests need.
const NEEDS: &[Need] = &[
    Need::Root,
    Need::Program("unshare"),
    Need::Program("ip"),
    Need::Program("mount"),
    Need::Network,
];

pub(crate) const ROLES: &[(&str, crate::Role)] = &[("names", role)];

pub(crate) fn tests() -> Vec<Trial> {
    let name = "network::dns::nodes_handle_dns_outages_and_their_own_host_names";
    vec![test_if(name, NEEDS, async || {
        let mut unshare = command("unshare", "--net --mount --");
        unshare.arg(std::env::current_exe()?).args(["--role", "names"]).run()?.success().map(drop)
    })]
}

const PORT: u16 = 7000;

fn role(_: &[String]) -> ExitCode {
    let Err(failed) = block_on(in_namespaces()) else { return ExitCode::SUCCESS };
    eprintln!("{}", failed.message().unwrap_or("failed"));
    ExitCode::FAILURE
}

async fn in_namespaces() -> Result<(), Failed> {
    let own = format!("/proc/{}/ns/net", std::os::unix::process::parent_id());
    assert_ne!(fs::read_link("/proc/self/ns/net")?, fs::read_link(own)?, "not below `unshare`");
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    command("ip", "link set lo up").env("PATH", &path).run()?.success()?;
    let place = |host| Place { address: format!("{host}:{PORT}"), enter: Vec::new() };
    let places = ["anna", "bert.example", "carl.example"].map(place).into();
    let mut cluster = TestCluster::at(options(3), places, |config| config)?;
    for (name, text) in [
        ("hosts", "127.0.0.1 localhost\n127.0.1.1 anna\n"),
        ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:30 attempts:2\n"),
    ] {
        fs::write(cluster.path(name), text)?;
        let mut mount = command("mount", &format!("--bind {name} /etc/{name}"));
        mount.env("PATH", &path).current_dir(cluster.folder()).run()?.success()?;
    }
    late_name(&cluster.path("hosts")).await?;
    changing_addresses(&cluster.path("hosts"), &path).await?;
    // This name server never answers.
    let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 53))?;
    let blocked = std::thread::spawn(|| ("dora.example", 1).to_socket_addrs().map(drop));
    cluster.start(NodeId(0))?;
    // Other machines may connect to any address of this machine. A node that listened only at
    // 127.0.1.1 would refuse this connection.
    let connects = async || Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)).is_ok());
    until("the node listens on all addresses", connects).await?;
    // The signal must arrive while the node looks up another member.
    let mut query = [0; 512];
    silent.set_read_timeout(Some(TIMEOUT))?;
    while !query.windows(4).any(|label| label == b"bert" || label == b"carl") {
        silent.recv(&mut query)?;
    }
    cluster.shut_down(NodeId(0)).await?;
    cluster.command("status").run()?.fails(exit::UNAVAILABLE, "")?;
    // This lookup began before theirs, and lasts a minute.
    assert!(!blocked.is_finished(), "the node or `status` has waited for its lookups");
    Ok(())
}

/// Fails if a node exits because its own name does not resolve yet, or ignores signals meanwhile.
async fn late_name(hosts: &Path) -> Result<(), Failed> {
    let places = vec![Place { address: format!("late.example:{PORT}"), enter: Vec::new() }];
    let mut cluster = TestCluster::at(options(1), places, |config| config)?;
    let waits = |cluster: &TestCluster| cluster.log(NodeId(0)).matches("; retrying for").count();
    cluster.start(NodeId(0))?;
    until("the node waits", async || Ok(waits(&cluster) == 1)).await?;
    cluster.shut_down(NodeId(0)).await?;
    cluster.start(NodeId(0))?;
    until("the node waits again", async || Ok(waits(&cluster) == 2)).await?;
    fs::write(hosts, fs::read_to_string(hosts)? + "127.0.0.1 late.example\n")?;
    cluster.wait_for_vote(NodeId(0)).await?;
    cluster.shut_down(NodeId(0)).await
}

/// Fails if a caller waits for the first address of a name, if a member listens on only one of
/// them, or if it stays on an address that its name has lost.
async fn changing_addresses(hosts: &Path, path: &str) -> Result<(), Failed> {
    let ip = |line: &str| command("ip", line).env("PATH", path).run()?.success().map(drop);
    // Packets for 2001:db8::3 vanish, and the resolver prefers that address to those of IPv4.
    for line in [
        "link add near type veth peer name far",
        "link set near up",
        "link set far up",
        "address add 2001:db8::1/64 dev near nodad",
        "neighbour add 2001:db8::3 lladdr 02:00:00:00:00:03 dev near",
        "address add 10.9.0.1/32 dev lo",
    ] {
        ip(line)?;
    }
    let others = fs::read_to_string(hosts)?;
    let name = |addresses: [&str; 2]| {
        fs::write(hosts, others.clone() + &addresses.map(|it| format!("{it} host\n")).concat())
    };
    name(["2001:db8::3", "10.9.0.1"])?;
    assert!(("host", PORT).to_socket_addrs()?.next().is_some_and(|first| first.is_ipv6()));
    let places = vec![Place { address: format!("host:{PORT}"), enter: Vec::new() }];
    let mut cluster = TestCluster::at(options(1), places, |config| config)?;
    cluster.start(NodeId(0))?;
    cluster.when_available("status").await?;

    ip("address add 10.9.0.2/32 dev lo")?;
    name(["2001:db8::1", "10.9.0.2"])?;
    let listens = |host: &str| TcpStream::connect((host, PORT)).is_ok();
    let has_moved = || listens("2001:db8::1") && listens("10.9.0.2") && !listens("10.9.0.1");
    until("the member follows its name", async || Ok(has_moved())).await?;
    cluster.when_available("status").await?;
    cluster.shut_down(NodeId(0)).await
}
