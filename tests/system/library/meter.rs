//! Tests of the statistics that a member publishes to a `Meter`.

use indelible::internals::tools::local::Ports;
use indelible::server::{Meter, Options};
use indelible::{Cluster, NodeId, Role, Server, Storage};
use libtest_mimic::{Failed, Trial};

use super::kv::example::Kv;
use crate::support::{data, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("library::meter::a_stopped_member_reports_no_role", stopped_member)]
}

/// Fails if the meter keeps its last statistics, or stays empty when a restarted member uses it.
async fn stopped_member() -> Result<(), Failed> {
    let (directory, ports, meter) = (data()?, Ports::reserve(1)?, Meter::default());
    let cluster = Cluster::from_addresses("kv", &[format!("127.0.0.1:{}", ports.port(0))])?;
    let role = || meter.stats().map(|stats| stats.status.role);
    for _ in 0..2 {
        let storage = Storage::open_or_format(&directory.path().join("0"), &cluster, NodeId(0))?;
        let server = Server::new(&cluster, Options::of(&storage)).meter(Some(meter.clone()));
        let stop = async {
            let is_leader = async || Ok(role() == Some(Role::Leader));
            until("the member leads", is_leader).await.expect("a leader");
        };
        server.run(storage, Kv::default(), stop).await?;
        assert_eq!(role(), None);
    }
    Ok(())
}
