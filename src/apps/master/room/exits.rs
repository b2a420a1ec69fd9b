//! Checks that servers and clients die only of the faults that the script has injected.
//!
//! Any other exit ends the run with an error, because the output could lack messages. A client
//! exits when one of its messages is rejected.

use std::io;
use std::os::unix::process::ExitStatusExt;

use rustix::process::Signal;

use super::{Error, Room};
use crate::apps::master::disks;
use crate::paxos::{NodeId, Slot};
use crate::services::chat::Message;
use crate::tools::local::Pause;

impl Room {
    /// Returns whether a server has exited because its disk has lost fsynced data.
    pub(in crate::apps::master) fn has_refused(&mut self, node: NodeId) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.has_refused(&mut self.cluster, node))
    }

    /// Returns the servers that have exited for that reason since the last call.
    pub(in crate::apps::master) fn take_refusals(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.new_refusers)
    }

    /// Fails if a server or a client has exited although the script did not ask for it.
    pub(in crate::apps::master) async fn check_processes(&mut self) -> Result<(), Error> {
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
            if self.has_lost_data()
                && let Some(slot) = self.find_conflict(node).await
            {
                return Err(Error::Forked(node, slot));
            }
            if !self.has_refused(node) {
                return Err(self.cluster.failure_of(node).into());
            }
            self.refusers.insert(node);
            self.new_refusers.push(node);
        }
        Ok(())
    }

    /// Returns a slot in which this server and a different one have decided different values.
    pub(super) async fn find_conflict(&mut self, node: NodeId) -> Option<Slot> {
        let own = self.decided_messages(node).await?;
        for other in self.servers().filter(|other| *other != node) {
            let theirs = self.decided_messages(other).await.unwrap_or_default();
            // If the slots differ, one server has a no-op in the earlier slot.
            if let Some((own, theirs)) = own.iter().zip(&theirs).find(|(own, theirs)| own != theirs)
            {
                return Some(own.0.min(theirs.0));
            }
        }
        None
    }

    /// Reads a server's log from the server itself, or from its store once it has exited.
    async fn decided_messages(&mut self, node: NodeId) -> Option<Vec<(Slot, Message)>> {
        while self.cluster.is_alive(node) {
            if self.is_stalled(node) {
                return None;
            }
            if let Some(messages) = self.download_messages(node).await {
                return Some(messages);
            }
            Pause::default().wait().await;
        }
        disks::read_decided(&self.program, &self.cluster.store(node)).ok()
    }

    async fn download_messages(&mut self, node: NodeId) -> Option<Vec<(Slot, Message)>> {
        let mut probe = self.cluster.connect(node).await?;
        let applied = probe.status().await.ok()?.applied;
        let mut messages = Vec::new();
        let mut next = Slot(0);
        while next < applied {
            let page = probe.page(next).await.ok()?;
            let entries = page.entries.iter();
            messages.extend(entries.filter_map(|it| Some((it.slot, Message::decode(&it.body)?))));
            next = page.next;
        }
        Some(messages)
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
