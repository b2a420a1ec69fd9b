//! The procedures of docs/members.md.

use std::fs;

use libtest_mimic::Failed;

use super::deployment::Deployment;

/// A part of the line that a new or replaced member logs when it begins to vote.
const VOTES: &str = "this node is now a voting member";

/// Restarts a member at a new address, and makes it the leader.
pub(super) async fn relocate(deployment: &mut Deployment, id: u16) -> Result<(), Failed> {
    let address = deployment.new_address();
    deployment.machine(id).stop().await?;
    deployment.spawn(id, &format!("node --id={id} --address={address}"))?;
    deployment.machine(id).address = address;
    deployment.check().await?;
    deployment.admin(&format!("handover --to={id}")).await.map(drop)
}

pub(super) async fn join(deployment: &mut Deployment, id: u16) -> Result<(), Failed> {
    deployment.add_machine(id)?;
    deployment.run(&format!("certs node {id} -f cluster.toml")).await?;
    deployment.install_certificate(id)?;
    let line = format!("join {id} --address={}", deployment.machine(id).address);
    deployment.spawn(id, &line)?;
    deployment.machine(id).wait_for_log(VOTES, 1).await
}

pub(super) async fn remove(deployment: &mut Deployment, id: u16) -> Result<(), Failed> {
    // The removed member may be the last one at a listed address, so keep the others' addresses.
    deployment.admin("members --write=next.toml").await?;
    deployment.admin(&format!("remove {id}")).await?;
    deployment.members.remove(&id);
    fs::remove_dir_all(deployment.path(&format!("certs/node-{id}")))?;
    fs::rename(deployment.path("next.toml"), deployment.path("cluster.toml"))?;
    deployment.update_file().await
}

/// Destroys a member's store, and replaces the member at a new address.
pub(super) async fn replace(deployment: &mut Deployment, id: u16) -> Result<(), Failed> {
    let address = deployment.new_address();
    let line = format!("replace {id} --address={address}");
    let machine = deployment.machine(id);
    machine.kill();
    fs::remove_dir_all(machine.folder.join("store"))?;
    machine.address = address;
    deployment.spawn(id, &line)?;
    deployment.machine(id).wait_for_log(VOTES, 1).await
}
