//! Tests of the library as an application uses it: a state machine of its own, the examples, and
//! the lock client.

mod admin_commands;
mod bank;
mod client_examples;
pub(crate) mod kv;
mod locks;
mod manual;
mod meter;
mod smallest;
pub(crate) mod state_machines;
pub(crate) mod versions;

use indelible::cluster::Service;
use libtest_mimic::{Failed, Trial};

use crate::support::{TestCluster, only, options};

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [
        admin_commands::tests(),
        bank::tests(),
        client_examples::tests(),
        kv::tests(),
        locks::tests(),
        manual::tests(),
        meter::tests(),
        state_machines::tests(),
        versions::tests(),
    ];
    parts.into_iter().flatten().collect()
}

/// Creates a cluster for an application's own service, whose file leaves `service` at its default.
fn for_own_service(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::new(options(nodes), only(Service::Chat))
}
