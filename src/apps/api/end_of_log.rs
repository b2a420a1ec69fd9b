//! Asks for the end of the log, which every empty read needs.
//!
//! All calls share one connection, to the node of the gateway's reader. The calls that arrive while
//! one question is in flight share the next.

use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use super::service::CALL_TIMEOUT;
use crate::client::{Client, ClientStatus, ClusterIdentity, Probe};
use crate::cluster::Cluster;
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::IdState;

/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The time for which a connection is kept while the cluster's id is unknown. Only a handshake
/// shows the id.
const UNSETTLED_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct EndOfLog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    connection: Option<Connection>,
    /// The last answer, with the time just before its question was sent.
    last: Option<(Instant, Reading)>,
}

#[derive(Debug)]
struct Connection {
    probe: Probe,
    /// The status of the reader, as it was when the probe was opened.
    reader: watch::Receiver<ClientStatus>,
    opened_at: Instant,
}

/// The status of a node after a linearizable read.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) status: NodeStatus,
    pub(super) id_state: IdState,
    /// The status of the reader, as it was when the node was chosen.
    pub(super) reader: watch::Receiver<ClientStatus>,
}

impl EndOfLog {
    /// Waits for a status that covers every command that was acknowledged before this call.
    pub(super) async fn read(&self, cluster: &Cluster, reader: &Client) -> Reading {
        let arrived_at = Instant::now();
        let mut state = self.0.lock().await;
        // An earlier question may have missed a command that the caller has seen acknowledged.
        if let Some((asked_at, reading)) = &state.last
            && *asked_at > arrived_at
        {
            return reading.clone();
        }
        loop {
            let asked_at = Instant::now();
            if let Some(reading) = state.ask(cluster, reader).await {
                state.last = Some((asked_at, reading.clone()));
                return reading;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

impl State {
    /// Makes one attempt. Cancel safe: the probe ignores the answer to an abandoned question.
    async fn ask(&mut self, cluster: &Cluster, client: &Client) -> Option<Reading> {
        let mut reader = client.status();
        let node = reader.borrow_and_update().connected?;
        self.connection.take_if(|connection| !connection.is_current(cluster, &reader));
        let seen = reader.clone();
        let asking = async {
            if self.connection.is_none() {
                let probe = Probe::find_node(cluster, node, CALL_TIMEOUT).await.ok()?;
                let reader = seen.clone();
                self.connection = Some(Connection { probe, reader, opened_at: Instant::now() });
            }
            let probe = &mut self.connection.as_mut()?.probe;
            let id_state = probe.affiliation().id;
            let Ok(status) = probe.status_after_read().await else {
                self.connection = None;
                return None;
            };
            Some(Reading { status: status?, id_state, reader: seen })
        };
        // A slow link gets all the time. The reader leaves a node that does not answer.
        tokio::select! {
            reading = asking => reading,
            _ = reader.changed() => None,
        }
    }
}

impl Connection {
    /// Whether the reader still has the connection that it had when this one was opened.
    fn is_current(&self, cluster: &Cluster, reader: &watch::Receiver<ClientStatus>) -> bool {
        let has_moved =
            !self.reader.same_channel(reader) || self.reader.has_changed().unwrap_or(true);
        let may_miss_id = self.opened_at.elapsed() >= UNSETTLED_TIMEOUT
            && ClusterIdentity::of(cluster).id().is_none();
        !has_moved && !may_miss_id
    }
}
