//! Applies each decided command to the state machine, and turns the result into client replies.

use std::sync::Arc;

use bytes::Bytes;

use super::{Node, Output};
use crate::paxos::{Command, Observed, Observer, Slot, Wal};
use crate::rsm::call::Call;
use crate::rsm::{Applied, ArchiveError, Outcome, SlotEffect, StateMachine};
use crate::wire::client;

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Applies a decided command, and takes a snapshot if one is due. Defers the command while
    /// another node's snapshot is being installed, or while an earlier slot waits for a repair.
    pub(super) fn apply_decided(
        &mut self,
        slot: Slot,
        command: Command,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        // A witness has no state machine. It only tracks the size of its log.
        if self.is_witness() {
            self.compaction.measure_log(&self.replica);
            // A peer still had this slot, so the witness needs no snapshot to catch up. With an
            // oversized log it still needs one: too few replicas have snapshots to allow a trim.
            if !self.is_pressed() {
                self.transfers.forget_failures();
                self.transfers.abort(self.executor.archive_mut())?;
            }
            return Ok(());
        }
        if !self.repairs.backlog.is_empty() {
            self.repairs.backlog.push_back((slot, command));
            return Ok(());
        }
        // The snapshot will replace the state. `install` then applies the commands that it lacks.
        let Some(command) = self.transfers.defer(slot, command) else { return Ok(()) };
        // A program that is older than the log must stop, not apply commands by old rules.
        self.executor.check_version(&command)?;
        // Some peer still had this slot, so no snapshot is needed. The command may append an entry,
        // and the archive must first be rid of those that the transfer has brought.
        self.transfers.abort(self.executor.archive_mut())?;
        if !self.executor.is_stalled() && slot >= self.repairs.replayed_below {
            self.observer.hear(Observed::Applied(slot));
        }
        let applied = self.executor.try_apply(slot, &command);
        // A service may read the archive while it applies, and has a wrong state if that fails.
        self.executor.archive_mut().check()?;
        let Some(applied) = applied else {
            self.repairs.backlog.push_back((slot, command));
            return Ok(());
        };
        self.on_applied(slot, &command, applied, outputs);
        self.transfers.on_applied(&command);
        if self.compaction.count(slot, &command) {
            self.on_snapshot_due(&command)?;
        }
        Ok(())
    }

    fn on_applied(
        &mut self,
        slot: Slot,
        command: &Command,
        applied: Applied,
        outputs: &mut Vec<Output>,
    ) {
        // A deadline may now recur, and would count as one whose wake-up is already proposed.
        if matches!(command, Command::SetTime(_)) {
            self.deadlines.on_time_set_back();
        }
        match applied.fate {
            SlotEffect::Nothing => (),
            SlotEffect::Request { client, number, outcome } => {
                // The client counts its lease anew from each request that gets a reply.
                if let Some(ttl_ms) = self.executor.sessions().ttl_ms(client) {
                    self.leasing.on_request(client, ttl_ms);
                }
                outputs.push(match outcome {
                    // For a duplicate, the client gets the slot of the first copy.
                    Outcome::Applied(slot, reply) => {
                        // Only a request has this effect, so the empty body is never used.
                        let body = command.request().map_or(&[][..], |request| &request.body);
                        let outcome = client::Outcome::Applied(self.reply_to(body, slot, reply));
                        Output::Reply { client, number, slot, outcome }
                    }
                    // A late duplicate, whose reply the client has acknowledged since.
                    Outcome::Forgotten => {
                        Output::Reply { client, number, slot, outcome: client::Outcome::Forgotten }
                    }
                    // The session table skipped the request. A leader proposes a session's requests
                    // in order, so the session must have ended or been evicted since.
                    Outcome::Unknown => {
                        let outcome = client::Outcome::UnknownSession;
                        Output::Reply { client, number, slot, outcome }
                    }
                });
            }
            // This also answers a client that has asked for the end, or whose keep-alive waits.
            SlotEffect::Ended(client) => {
                self.leasing.on_ended(client);
                outputs.push(Output::Ended(client));
            }
        }
        for notice in applied.notices {
            outputs.push(Output::Notice { client: notice.session, slot, body: notice.body });
        }
    }

    /// Returns the reply that a client gets for a command that was applied in `slot`: the stored
    /// `reply`, or a refusal if the command came before its version.
    pub(super) fn reply_to(&self, command: &[u8], slot: Slot, reply: Bytes) -> Bytes {
        // The state machine has ignored such a command, as the old program does. The refusal names
        // the members to upgrade as this node sees them, so it cannot be part of the state.
        let Some(version) = self.executor.missing_version(slot, command) else { return reply };
        let active = self.executor.version();
        let why = self.versions.explain_refusal(version, active, &self.replica, &self.peers);
        Call::of("refusal").at(slot).run(|| self.executor.machine().refusal(command, &why)).into()
    }
}
