//! Tests of snapshots, log compaction and state transfer, under kills and with damaged files.

mod compaction_kills;
mod damaged_files;
mod damaged_history;
mod deleted_files;
mod old_logs;
mod retention;
mod transfers;

use std::net::SocketAddr;
use std::time::Duration;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::TestCluster;
use crate::support::throttle::Throttle;

/// A link on which a transfer lasts long enough for a kill: its bytes per second, and its delay.
const MODEST_LINK: (u64, Duration) = (20_000_000, Duration::ZERO);

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        compaction_kills::tests(),
        damaged_files::tests(),
        damaged_history::tests(),
        deleted_files::tests(),
        old_logs::tests(),
        retention::tests(),
        transfers::tests(),
    ];
    parts.into_iter().flatten().collect()
}

/// Puts a stopped node behind a link with this bandwidth and delay, for as long as the result
/// lives.
pub(crate) fn behind_link(
    cluster: &mut TestCluster,
    node: NodeId,
    (bytes_per_second, delay): (u64, Duration),
) -> Result<(Throttle, Ports), Failed> {
    let listed: SocketAddr = cluster.address(node).parse()?;
    let ports = Ports::reserve(1)?;
    let direct = SocketAddr::new(listed.ip(), ports.port(0));
    let link = Throttle::between(listed, direct, bytes_per_second, delay)?;
    cluster.set_flags_of(node, &[&format!("--listen={direct}")]);
    Ok((link, ports))
}
