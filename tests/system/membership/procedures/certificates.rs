//! The procedures of docs/security.md.

use std::fs;

use libtest_mimic::Failed;
use rustix::process::Signal;

use super::deployment::Deployment;
use crate::support::entries;

const RELOADED: &str = "reloaded the certificate and permissions";

/// Renews the certificates of all members early. The clients keep their files, so the next check
/// fails if the authority has changed.
pub(super) async fn renew(deployment: &mut Deployment) -> Result<(), Failed> {
    remove_all(deployment, "node.crt")?;
    deployment.run("certs make -f cluster.toml").await?;
    reload_members(deployment).await
}

/// Replaces the authority in three steps: all trust both, all get new certificates, and all trust
/// only the new one.
pub(super) async fn replace_authority(deployment: &mut Deployment) -> Result<(), Failed> {
    fs::remove_dir_all(deployment.path("certs/ca"))?;
    issue_and_distribute(deployment).await?;

    remove_all(deployment, "node.crt")?;
    remove_all(deployment, "client.crt")?;
    issue_and_distribute(deployment).await?;

    let authority = fs::read(deployment.path("certs/ca/ca.crt"))?;
    for folder in entries(&deployment.path("certs"))? {
        fs::write(folder.join("ca.crt"), &authority)?;
    }
    deployment.install_client_certificates()?;
    reload_members(deployment).await
}

async fn issue_and_distribute(deployment: &mut Deployment) -> Result<(), Failed> {
    deployment.run("certs make -f cluster.toml").await?;
    deployment.run("certs client ann ops").await?;
    deployment.install_client_certificates()?;
    reload_members(deployment).await?;
    deployment.check().await
}

/// Removes the file with this name from each owner's directory beside the authority.
fn remove_all(deployment: &Deployment, name: &str) -> Result<(), Failed> {
    for folder in entries(&deployment.path("certs"))? {
        if folder.join(name).exists() {
            fs::remove_file(folder.join(name))?;
        }
    }
    Ok(())
}

/// Copies each member's certificate to its machine, and waits until the node has accepted it.
async fn reload_members(deployment: &mut Deployment) -> Result<(), Failed> {
    for id in deployment.ids() {
        let reloads = deployment.machine(id).log().matches(RELOADED).count();
        deployment.install_certificate(id)?;
        let machine = deployment.machine(id);
        machine.process().signal(Signal::HUP)?;
        machine.wait_for_log(RELOADED, reloads + 1).await?;
    }
    Ok(())
}
