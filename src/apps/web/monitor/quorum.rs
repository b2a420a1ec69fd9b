//! Checks whether a majority of a cluster answers linearizable reads, and logs each outage.
//!
//! Both the start and the end of an outage are warnings, so that the default log level shows them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{self, Client, Options};
use crate::cluster::Cluster;
use crate::services::table;
use crate::text::invocation::PROGRAM;
use crate::wire::hello::names_another_cluster;

const LOG_TARGET: &str = "indelible::gateway::cluster";

/// The interval between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a read may take before the gateway is not ready. It covers a usual failover.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that the first read may take without a warning, since the nodes may be starting, too.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one cluster, as the gateway sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Quorum {
    pub(super) is_ready: bool,
    /// Whether the gateway is not ready, and another cluster answers at an address of this one.
    pub(super) meets_other_cluster: bool,
    /// The number of outages since the start of the gateway.
    pub(super) outages: u64,
}

struct Outage {
    since: Instant,
    /// Whether the log has the reason why the nodes refuse the gateway.
    is_refusal_logged: bool,
}

/// Logs and publishes the changes of one cluster's state.
struct Reporter<P> {
    name: String,
    /// The cause that is logged if no node has rejected the gateway.
    no_majority: String,
    publish: P,
    quorum: Quorum,
    outage: Option<Outage>,
}

/// Reads from the cluster for ever, and calls `publish` at each change of its state. `flags`
/// select the cluster in a suggested command.
pub(super) async fn watch(cluster: &Cluster, flags: &str, publish: impl Fn(Quorum)) {
    let service = table::of(cluster).name;
    let name = format!("cluster {:?} (service \"{service}\")", cluster.short_name());
    let no_majority =
        format!("cannot reach a majority; run `{PROGRAM} status {flags}` to check the members");
    let mut reporter =
        Reporter { name, no_majority, publish, quorum: Quorum::default(), outage: None };
    let open = || Client::open_service(service, cluster, client::new_id(), Options::default());
    let (mut client, mut limit) = (open(), FIRST_READ_TIMEOUT);
    loop {
        let since = Instant::now();
        let is_answered = {
            // Any linearizable read would do. The answer of the service does not matter.
            let mut read = std::pin::pin!(client.query(Bytes::new()));
            loop {
                match timeout(std::mem::replace(&mut limit, READ_TIMEOUT), &mut read).await {
                    Ok(answer) => break answer.is_ok(),
                    // Only a new client gets to the cluster to which the process has yielded.
                    Err(_) if client.refusal().is_some_and(|it| it.is_final) => break false,
                    Err(_) => reporter.on_failure(&client, since),
                }
            }
        };
        if is_answered {
            reporter.on_answer();
        } else {
            reporter.on_failure(&client, since);
        }
        sleep(READ_INTERVAL).await;
        // A client that all members have refused stays closed.
        if !is_answered {
            client = open();
        }
    }
}

impl<P: Fn(Quorum)> Reporter<P> {
    fn on_answer(&mut self) {
        if let Some(outage) = self.outage.take() {
            let (name, seconds) = (&self.name, outage.since.elapsed().as_secs());
            tracing::warn!(
                target: LOG_TARGET,
                "{name} is responding again after {seconds} s; the gateway is ready"
            );
        }
        if !self.quorum.is_ready {
            self.quorum.is_ready = true;
            self.quorum.meets_other_cluster = false;
            (self.publish)(self.quorum);
        }
    }

    /// Handles a read that began at `since`, and is late or refused.
    fn on_failure(&mut self, client: &Client, since: Instant) {
        let refusal = client.refusal().map(|refused| refused.cause);
        let is_refused = refusal.is_some();
        let meets_other_cluster = refusal.as_deref().is_some_and(names_another_cluster);
        if self.outage.is_none() || meets_other_cluster != self.quorum.meets_other_cluster {
            let outages = self.quorum.outages + u64::from(self.outage.is_none());
            self.quorum = Quorum { is_ready: false, meets_other_cluster, outages };
            (self.publish)(self.quorum);
        }
        match &mut self.outage {
            None => self.outage = Some(Outage { since, is_refusal_logged: is_refused }),
            Some(outage) if is_refused && !outage.is_refusal_logged => {
                outage.is_refusal_logged = true;
            }
            Some(_) => return,
        }
        let name = &self.name;
        let cause = refusal.as_ref().unwrap_or(&self.no_majority);
        tracing::warn!(target: LOG_TARGET, "{name} is unavailable to this gateway: {cause}");
    }
}
