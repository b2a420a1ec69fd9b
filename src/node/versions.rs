//! Activates a version of the service once every member knows it, and refuses the commands that
//! come before their version.
//!
//! Each member reports the newest version that it knows when it connects. The leader proposes the
//! lowest of these versions, but only while it has recent contact with every member and learner: a
//! member that is down may return with an older program. Safety does not depend on the reports,
//! because a program stops at an activation that it does not know.
//!
//! A command that comes too early still takes its slot and its request number, and all replicas
//! apply it as the old version does. Only the reply to the client is replaced. A refusal is thus as
//! final as any other reply, and no copy of the request can take effect after the activation.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Node;
use super::membership::list;
use crate::paxos::{Ballot, Command, Input, NodeId, Slot, Wal};
use crate::rsm::StateMachine;
use crate::rsm::call::Call;
use crate::rsm::versions::FIRST_VERSION;
use crate::wire::introduction::ServiceVersions;

/// The silence after which a member counts as down, in election timeouts.
const SILENCE_ELECTIONS: u64 = 2;

/// The versions that the members know, and this node's last proposal.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions {
    /// The newest version of each peer that has connected since this node started.
    reported: BTreeMap<NodeId, u32>,
    proposed: Option<(Ballot, u32)>,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// The versions that this node reports. A witness applies nothing, so it suits every version.
    pub(crate) fn service_versions(&self) -> ServiceVersions {
        let newest = if self.is_witness() { u32::MAX } else { self.executor.newest_version() };
        ServiceVersions { active: self.executor.version(), newest }
    }

    /// Records the newest version that a connecting peer knows.
    pub(crate) fn record_version(&mut self, peer: NodeId, newest: u32) {
        self.versions.reported.insert(peer, newest);
        self.last_contact.on_message(peer);
    }

    /// Proposes the newest version that all members know, at most once per version and ballot.
    pub(super) fn propose_activation(&mut self) -> Option<Input> {
        let ServiceVersions { active, newest } = self.service_versions();
        if newest <= active || !self.replica.is_ready() || self.replica.is_changing() {
            return None;
        }
        let ballot = self.replica.tenure()?.ballot;
        let known =
            self.peer_reports().into_iter().map(|(_, known)| known.unwrap_or(FIRST_VERSION));
        let mut version = known.fold(newest, u32::min);
        // A witness suits every version, but one of release 0.4.0 could not accept a time check.
        if let Some(first) = self.executor.elapses_from()
            && !self.can_check_time()
        {
            version = version.min(first - 1);
        }
        if version <= active || self.versions.proposed >= Some((ballot, version)) {
            return None;
        }
        self.versions.proposed = Some((ballot, version));
        Some(Input::Own(Command::Activate(version)))
    }

    /// Returns the reply that a client gets for a command that was applied in `slot`: the stored
    /// `reply`, or a refusal if the command came before its version.
    pub(super) fn reply_to(&self, command: &[u8], slot: Slot, reply: Bytes) -> Bytes {
        let Some(version) = self.executor.missing_version(slot, command) else { return reply };
        let why = format!(
            "this command needs version {version} of the service, which was not active: {}",
            self.remedy(version)
        );
        Call::of("refusal").at(slot).run(|| self.executor.machine().refusal(command, &why)).into()
    }

    /// Says what a version waits for.
    fn remedy(&self, version: u32) -> String {
        let (mut older, mut silent) = (Vec::new(), Vec::new());
        if self.executor.version() < version {
            for (peer, known) in self.peer_reports() {
                let last = self.versions.reported.get(&peer);
                if last.is_some_and(|last| *last < version) {
                    older.push(peer);
                } else if known.is_none() {
                    silent.push(peer);
                }
            }
        }
        let steps = [("upgrade", older), ("start or remove", silent)].into_iter();
        let steps = steps.filter(|(_, nodes)| !nodes.is_empty()).map(|(step, nodes)| {
            format!("{step} node{} {}, and ", if nodes.len() > 1 { "s" } else { "" }, list(&nodes))
        });
        steps.collect::<String>() + "send it again"
    }

    /// The newest version of each other member and learner; `None` if it seems to be down. Only a
    /// leader can judge silence, because followers send each other no messages.
    fn peer_reports(&self) -> Vec<(NodeId, Option<u32>)> {
        let config = self.replica.config();
        let members = config.present().seats.into_iter().map(|member| member.id);
        let silences = self.last_contact.silences(members.filter(|node| *node != config.node));
        let silence_max = config.timing.election_ticks * SILENCE_ELECTIONS;
        let report = |(peer, silence)| {
            let is_up = silence < silence_max || !self.replica.is_leading();
            (peer, self.versions.reported.get(&peer).copied().filter(|_| is_up))
        };
        silences.into_iter().map(report).collect()
    }
}

#[cfg(test)]
mod snapshot_tests;
#[cfg(test)]
mod tests;
