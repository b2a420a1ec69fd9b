//! Test of a `join` with a loopback address while the members run on other hosts. The new node
//! reaches itself there, so the test fails if `join` tries the address in place of the members.

use std::path::Path;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::network::Hosts;
use super::{Play, rig};
use crate::support::{Run, exit};

pub(super) const NAME: &str = "a_loopback_address_does_not_join";

pub(super) fn play(name: &str, data: &Path) -> Option<Play> {
    let data = data.to_owned();
    (name == NAME).then(|| Box::pin(async move { join(&data).await }) as Play)
}

async fn join(data: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(super::NODES)?;
    let mut rig = rig(&hosts, data)?;
    rig.up().await?;
    let mut join = rig.on_store(NodeId(5), "join 5 --address=127.0.0.1:7005");
    let output = join.run_async().await?.fails(exit::UNAVAILABLE, "nothing has changed")?;
    assert!(output.err.contains("loopback address"), "{output:?}");
    Ok(())
}
