//! Keys and values through the command, HTTP, Python and Rust.

mod command;
mod faults;
mod kinds;
mod prefix_readers;
mod prefixes;
mod rates;
mod routes;
mod upgrade;
mod values;
mod watches;

use std::process::Command;

use indelible::services::kv::KvClient;
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster};

pub(super) fn tests() -> Vec<Trial> {
    let parts = [
        command::tests(),
        faults::tests(),
        kinds::tests(),
        prefixes::tests(),
        rates::tests(),
        routes::tests(),
        upgrade::tests(),
        values::tests(),
        watches::tests(),
    ];
    parts.into_iter().flatten().collect()
}

/// Returns an `indelible kv` command whose timeout allows for a busy machine.
fn kv(cluster: &TestCluster, line: &str) -> Command {
    cluster.command(&format!("kv {line} --connect-timeout={}s", TIMEOUT.as_secs()))
}

fn open_client(cluster: &TestCluster) -> Result<KvClient, Failed> {
    Ok(KvClient::open(cluster.cluster(), TIMEOUT)?)
}
