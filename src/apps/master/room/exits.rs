//! Checks that servers and clients die only of the faults that the script has injected.
//!
//! Any other exit ends the run with an error, because the output could lack messages. A client
//! exits when one of its messages is rejected. After a disk has lost data, the run also ends if two
//! servers have decided different values in one slot, whether or not the servers notice.

use std::io;
use std::os::unix::process::ExitStatusExt;

use rustix::process::Signal;

use super::{Error, Goal, Room};
use crate::apps::master::disks::{self, DecidedLog};
use crate::paxos::NodeId;
use crate::services::chat::Message;
use crate::tools::local::LocalCluster;

impl Room {
    /// Returns whether a server has exited because its disk has lost fsynced data.
    fn has_refused(&mut self, node: NodeId) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.has_refused(&mut self.cluster, node))
    }

    /// Returns the servers that have exited for that reason since the last call.
    pub(in crate::apps::master) fn take_refusals(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.new_refusers)
    }

    /// Runs the checks at the end of the script.
    pub(in crate::apps::master) async fn finish(&mut self) -> Result<(), Error> {
        if self.has_lost_data() {
            // The last message may yet be decided in a slot that has a value.
            match self.settle(Goal::Quiet).await {
                // No command waits for the messages that the cluster does not accept.
                Ok(()) | Err(Error::Stuck(_)) => self.check_decisions().await?,
                Err(error) => return Err(error),
            }
        }
        self.check_processes().await
    }

    /// Fails if a server or a client has exited although the script did not ask for it.
    pub(super) async fn check_processes(&mut self) -> Result<(), Error> {
        self.check_servers().await?;
        let mut running = self.running_clients().into_iter();
        match running.find(|client| !self.clients[*client].process().is_alive()) {
            Some(client) => Err(self.client_failure(client)),
            None => Ok(()),
        }
    }

    pub(super) async fn check_servers(&mut self) -> Result<(), Error> {
        if let Some(disks) = &self.disks {
            disks.check().map_err(Error::System)?;
        }
        for node in self.servers() {
            let Some(status) = self.cluster.ended(node) else { continue };
            // A server with a time bomb can still fail for a different reason.
            let is_killed = status.signal() == Some(Signal::KILL.as_raw());
            if (is_killed && self.doomed.contains(&node)) || self.refusers.contains(&node) {
                continue;
            }
            // A fork has the same exit status as lost votes, so only the logs can show it.
            self.check_decisions().await?;
            if !self.has_refused(node) {
                return Err(self.cluster.failure_of(node).into());
            }
            self.refusers.insert(node);
            self.new_refusers.push(node);
        }
        Ok(())
    }

    /// Fails if lost data has let two servers decide different values in one slot.
    pub(super) async fn check_decisions(&mut self) -> Result<(), Error> {
        if !self.has_lost_data() {
            return Ok(());
        }
        let mut logs: Vec<DecidedLog> = Vec::new();
        for node in self.servers() {
            let Some(log) = self.decided_log(node).await? else { continue };
            if let Some(slot) = logs.iter().filter_map(|other| other.first_conflict(&log)).min() {
                return Err(Error::Forked(slot));
            }
            logs.push(log);
        }
        Ok(())
    }

    /// Reads a server's log from the server itself, or from its store once it has exited. Returns
    /// `None` if the server has stalled for good, or its store is unreadable.
    async fn decided_log(&mut self, node: NodeId) -> Result<Option<DecidedLog>, Error> {
        let log = self.ask(node, async |cluster| download_log(cluster, node).await).await?;
        if log.is_some() || self.cluster.is_alive(node) {
            return Ok(log);
        }
        Ok(disks::read_decided(&self.cluster.store(node)))
    }

    /// Returns the error for a client that has exited or closed its pipes.
    pub(super) fn client_failure(&mut self, client: usize) -> Error {
        let process = self.clients[client].process();
        // The pipes close just before the exit status is available, and this waits for the status.
        process.kill();
        let status = process.ended().unwrap_or_default();
        let exit =
            self.cluster.describe_exit(status, &self.cluster.client_log(&client.to_string()));
        Error::Client(io::Error::other(format!("client {client} {exit}")))
    }
}

async fn download_log(cluster: &LocalCluster, node: NodeId) -> Option<DecidedLog> {
    let mut probe = cluster.connect(node).await?;
    let applied = probe.status().await.ok()?.applied;
    let mut log = DecidedLog::default();
    while log.end < applied {
        let page = probe.page(log.end).await.ok()?;
        let entries = page.entries.iter();
        log.messages.extend(entries.filter_map(|it| Some((it.slot, Message::decode(&it.body)?))));
        log.end = page.next;
    }
    Some(log)
}
