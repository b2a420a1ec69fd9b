//! Test of a `join` with a loopback address while the members run on other hosts. Only the new node
//! can reach that address. The test fails if `join` checks the address itself, instead of asking
//! the members to check it.

use std::path::Path;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::network::Hosts;
use super::{Scenario, format_cluster};
use crate::support::{Run, exit};

pub(super) const NAME: &str = "a_loopback_address_does_not_join";

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let data = data.to_owned();
    (name == NAME).then(|| Box::pin(async move { join(&data).await }) as Scenario)
}

async fn join(data: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(super::NODES)?;
    let mut cluster = format_cluster(&hosts, data)?;
    cluster.up().await?;
    let mut join = cluster.on_store(NodeId(5), "join 5 --address=127.0.0.1:7005");
    let output =
        join.run_async().await?.fails(exit::UNAVAILABLE, "the membership was not changed")?;
    assert!(output.err.contains("loopback --address"), "{output:?}");
    Ok(())
}
