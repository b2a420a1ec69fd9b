//! The procedures of docs/retention.md and docs/backup.md.

use std::fs;

use libtest_mimic::Failed;

use super::deployment::{Deployment, Machine};
use crate::support::Run;
use crate::support::exit::{CONFIG, USAGE};

const RENUMBER: &str = "node IDs start at 0. To reuse a renumbered member's certificate, set its \
                        `tls_name`";

/// Sets a retention policy, and truncates all but the last two messages.
pub(super) async fn truncate(deployment: &mut Deployment) -> Result<(), Failed> {
    deployment.admin("retention --yes --max-age=90d").await?;
    deployment.messages.drain(..deployment.messages.len() - 2);
    let (first, _) = deployment.messages[0];
    deployment.admin(&format!("retention --yes --before={first}")).await.map(drop)
}

pub(super) async fn back_up(deployment: &mut Deployment) -> Result<(), Failed> {
    let file = format!("{}.backup", deployment.name);
    deployment.admin(&format!("backup --to={file}")).await?;
    deployment.backed_up.clone_from(&deployment.messages);
    deployment.run(&format!("backup --check={file}")).await.map(drop)
}

/// Destroys all stores, and restores the last backup on the same machines with their certificates.
pub(super) async fn restore(deployment: &mut Deployment) -> Result<(), Failed> {
    let line = format!("restore {}.backup", deployment.name);
    let restore = |deployment: &Deployment, id: u16, flags: &str| {
        deployment.on_machine(id, &format!("{line} --id={id} {flags}")).run()
    };
    for machine in deployment.members.values_mut() {
        machine.kill();
        fs::remove_dir_all(machine.folder.join("store"))?;
    }

    // An operator begins with the old file, and then tries the old ids under a new name.
    let lowest = deployment.ids()[0];
    restore(deployment, lowest, "")?.fails(CONFIG, RENUMBER)?;
    deployment.name += "-new";
    if lowest > 0 {
        deployment.write_file()?;
        restore(deployment, lowest, "")?.fails(CONFIG, RENUMBER)?;
    }
    let machines: Vec<Machine> = std::mem::take(&mut deployment.members).into_values().collect();
    deployment.members = (0..).zip(machines).collect();
    deployment.write_file()?;

    let advice = restore(deployment, 0, "")?.fails(USAGE, "")?.err;
    let (_, suggestion) = advice.split_once("Add --first-slot ").ok_or("no suggestion")?;
    let first_slot: String = suggestion.chars().take_while(char::is_ascii_digit).collect();
    for id in deployment.ids() {
        restore(deployment, id, &format!("--first-slot={first_slot}"))?.success()?;
        deployment.spawn(id, &format!("node --id={id}"))?;
    }
    deployment.update_file().await?;
    deployment.admin("retention --yes --resume").await?;
    deployment.messages.clone_from(&deployment.backed_up);
    Ok(())
}
