//! Applies each decided command to the state machine, and turns the result into client replies.

use std::sync::Arc;

use super::deadlines::Deadlines;
use super::{Node, Output};
use crate::paxos::{Command, Observed, Observer, Slot, Wal};
use crate::rsm::{ArchiveError, Outcome, SlotEffect, StateMachine};
use crate::wire::client;

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Applies a decided command, and takes a snapshot if one is due. Defers the command while
    /// another node's snapshot is being installed.
    pub(super) fn apply_decided(
        &mut self,
        slot: Slot,
        command: Command,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        if self.is_witness() {
            return self.witness_decided(&command);
        }
        if self.is_installing() {
            self.schedule.deferred.push((slot, command));
            return Ok(());
        }
        self.executor.check_version(&command)?;
        self.drop_transfer()?;
        self.apply_slot(slot, &command, outputs);
        // A cut reads the archive, and leaves a wrong state if that fails.
        self.executor.archive_mut().check()?;
        self.schedule.applied_bytes += command.weight() as u64;
        if self.schedule.log_limit.count(slot, &command) {
            self.force_snapshot_after_cut(&command);
            self.estimate_snapshot();
            self.spill_if_large();
            self.take_snapshot(outputs)?;
        }
        Ok(())
    }

    fn apply_slot(&mut self, slot: Slot, command: &Command, outputs: &mut Vec<Output>) {
        self.observer.hear(Observed::Applied(slot));
        let applied = self.executor.apply(slot, command);
        // A later deadline may equal one that had its wake-up before log time went back.
        if matches!(command, Command::SetTime(_)) {
            self.deadlines = Deadlines::default();
        }
        match applied.fate {
            SlotEffect::Nothing => (),
            SlotEffect::Request { client, number, outcome } => {
                if let Some(ttl_ms) = self.executor.sessions().ttl_ms(client) {
                    self.leasing.on_request(client, ttl_ms);
                }
                let (slot, outcome) = match outcome {
                    Outcome::Applied(slot, reply) => {
                        let body = command.request().map_or(&[][..], |request| &request.body);
                        (slot, client::Outcome::Applied(self.reply_to(body, slot, reply)))
                    }
                    Outcome::Forgotten => (slot, client::Outcome::Forgotten),
                    Outcome::Unknown => (slot, client::Outcome::UnknownSession),
                };
                outputs.push(Output::Reply { client, number, slot, outcome });
            }
            SlotEffect::Ended(client) => {
                self.leasing.on_ended(client);
                outputs.push(Output::Ended(client));
            }
        }
        for notice in applied.notices {
            outputs.push(Output::Notice { client: notice.session, slot, body: notice.body });
        }
    }
}
