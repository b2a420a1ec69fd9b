//! Queries and orders that wait for their answer, however slow the server or the client is.
//!
//! A wait for a server ends without an answer only if the server has exited, or has stalled for
//! good. A server with a stalled disk blocks at its next promise, which means that it does not
//! lead. Its handshake still works then, and shows this.

use std::time::Duration;

use tokio::time::sleep;

use super::{Awaited, Error, Room};
use crate::paxos::{NodeId, ScriptOrder};
use crate::tools::local::{LocalCluster, Pause, driven};
use crate::wire::client::{NodeStatus, Order};

/// The interval between checks whether a silent server with a stalled disk still leads.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The number of those checks after which a silent leader fails the run.
const STALL_CHECKS_MAX: u32 = 600;

impl Room {
    /// Returns the status of a server, or `None` if the server has exited or stalled for good.
    pub(super) async fn status(&mut self, node: NodeId) -> Result<Option<NodeStatus>, Error> {
        self.ask(node, async |cluster| cluster.status(node).await).await
    }

    /// Sends an order that may safely take effect twice, until the server has confirmed it, has
    /// exited, or has stalled for good.
    pub(super) async fn order(&mut self, node: NodeId, order: Order) -> Result<(), Error> {
        self.ask(node, async |cluster| cluster.order(node, order.clone()).await.ok()).await?;
        Ok(())
    }

    pub(super) async fn script_order(
        &mut self,
        node: NodeId,
        order: ScriptOrder,
    ) -> Result<(), Error> {
        self.order(node, Order::Script(order)).await
    }

    /// Sends an order exactly once, and fails unless the server confirms it.
    pub(super) async fn order_once(&mut self, node: NodeId, order: Order) -> Result<(), Error> {
        // This opens the connection, which may take several attempts.
        self.status(node).await?;
        let answer = self.ask(node, async |cluster| Some(cluster.order(node, order.clone()).await));
        let why = match answer.await? {
            Some(Ok(())) => return Ok(()),
            Some(Err(why)) => why,
            None => "it has exited or stalled".to_owned(),
        };
        self.check_servers().await?;
        Err(Error::Servers(format!("server {} did not confirm a command: {why}", node.0)))
    }

    /// Waits until the servers have written everything to their disks.
    pub(super) async fn persist(&mut self, nodes: &[NodeId]) -> Result<(), Error> {
        for node in nodes {
            self.script_order(*node, ScriptOrder::Persist).await?;
        }
        for &node in nodes {
            self.ask(node, async |cluster| cluster.has_written_all(node).await.then_some(()))
                .await?;
        }
        Ok(())
    }

    pub(super) async fn client_state(&mut self, client: usize) -> Result<driven::State, Error> {
        self.awaited.send_replace(Awaited::Client(client));
        self.clients[client].sync().await.map_err(|_| self.client_failure(client))
    }

    /// Repeats `attempt` until it returns a value, or the server has exited or stalled for good.
    pub(super) async fn ask<T>(
        &mut self,
        node: NodeId,
        attempt: impl AsyncFn(&mut LocalCluster) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.awaited.send_replace(Awaited::Server(node));
        let is_stalled = self.is_stalled(node);
        let connect = self.cluster.connector(node);
        let stalls_for_good = async {
            for _ in 0..STALL_CHECKS_MAX {
                sleep(STALL_CHECK_INTERVAL).await;
                if connect().await.is_some_and(|probe| !probe.led()) {
                    return Ok(None);
                }
            }
            let why =
                format!("server {} leads, but does not respond since its disk stalled", node.0);
            Err(Error::Servers(why))
        };
        let answers = async {
            let mut pause = Pause::default();
            while self.cluster.is_alive(node) {
                if let Some(answer) = attempt(&mut self.cluster).await {
                    return Some(answer);
                }
                pause.wait().await;
            }
            None
        };
        tokio::select! {
            biased;
            answer = answers => Ok(answer),
            end = stalls_for_good, if is_stalled => end,
        }
    }
}
