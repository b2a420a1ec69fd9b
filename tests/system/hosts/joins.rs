//! Test of a `join` with a loopback address while the members run on other hosts. The new node
//! reaches itself there, so the test fails if `join` tries the address in place of the members.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use libtest_mimic::Failed;
use tokio::process::Command;

use super::network::Hosts;
use super::{Play, rig};
use crate::history::PROGRAM;

pub(super) const NAME: &str = "a_loopback_address_does_not_join";

const PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn play(name: &str, data: &Path) -> Option<Play> {
    let data = data.to_owned();
    (name == NAME).then(|| Box::pin(async move { join(&data).await }) as Play)
}

async fn join(data: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(super::NODES)?;
    let mut rig = rig(&hosts, data)?;
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let mut join = Command::new(PROGRAM);
    join.args(["join", "5", "--address=127.0.0.1:7005", "-f"]).arg(rig.cluster_file());
    join.arg("--store").arg(data.join("new")).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(PATIENCE, join.output()).await??;
    let why = String::from_utf8_lossy(&output.stderr);
    let is_told = why.contains("nothing has changed") && why.contains("loopback address");
    assert!(output.status.code() == Some(69) && is_told, "{}: {why}", output.status);
    Ok(())
}
