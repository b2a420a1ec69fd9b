//! Applies one decided command, and adds it with its results to the rolling hash.
//!
//! Invariant: the bytes that a command adds to the hash, and their order, never change. Members of
//! different releases compare their hashes, and one that differs stops.

use bytes::Bytes;

use super::{Applied, Executor, SlotEffect, Stalled};
use crate::paxos::{Command, Request, Slot};
use crate::rsm::archive_store::Extent;
use crate::rsm::call::Call;
use crate::rsm::hash::{HashSwitch, Rolling};
use crate::rsm::limits::Shortage;
use crate::rsm::machine::{Context, Notice, StateMachine};
use crate::rsm::retention::{self, Cut, DueCut, LogTime};
use crate::rsm::sessions::Outcome;
use crate::rsm::state::ExecutorState;

/// The parts of an executor that the command of one slot may change.
struct Execution<'a, M> {
    machine: &'a mut M,
    state: &'a mut ExecutorState,
    /// The log time.
    time_ms: &'a mut u64,
    context: Context<'a>,
}

impl<M: StateMachine> Executor<M> {
    /// Applies the command of the next slot and returns the result.
    ///
    /// # Panics
    ///
    /// If `slot` is out of order, if the command activates a version that the state machine does
    /// not know, or if the state machine panics. The executor is then unusable.
    pub fn apply(&mut self, slot: Slot, command: &Command) -> Applied {
        self.try_apply(slot, command).expect("only the executor of a node waits for a repair")
    }

    /// Like [`apply`](Executor::apply), but returns `None` if the slot makes a cut that needs a
    /// damaged entry. The executor then *stalls*, until a call with the same slot succeeds.
    pub(crate) fn try_apply(&mut self, slot: Slot, command: &Command) -> Option<Applied> {
        assert_eq!(slot, self.applied, "R2: commands are applied in slot order, without a gap");
        let hash_before = Rolling::from_value(self.digest().hash);
        let (applied, due) = match self.stalled.take() {
            Some(stalled) => (stalled.applied, Some(stalled.due)),
            None => self.execute(slot, command),
        };
        if let Some(due) = due {
            // All replicas must cut alike, so nothing changes unless every read succeeds.
            let Ok(cut) = self.archive.attempt(|| self.read_for_cut(due)) else {
                self.stalled = Some(Box::new(Stalled { applied, due, hash_before }));
                return None;
            };
            self.cut_causes.add(due.causes);
            self.cut(slot, cut);
        }
        self.applied = slot.next();
        hash_result(&mut self.hash, &applied);
        if self.is_checkpoint() {
            self.pass_checkpoint(self.archive.extent());
        }
        Some(applied)
    }

    /// Runs a command. Returns its result, and the cut that the command or the policy demands.
    fn execute(&mut self, slot: Slot, command: &Command) -> (Applied, Option<DueCut>) {
        let Executor { machine, archive, state, time_ms, hash, .. } = self;
        // Several requests may carry the switch before the first is applied. Only that one counts.
        if command.switches_hash() && !state.hash_switch.has_happened() {
            state.hash_switch = HashSwitch::at(slot);
            archive.set_hash_switch(state.hash_switch);
            *hash = hash.using(state.hash_switch.function(slot));
        }
        hash_head(hash, slot, command);
        let body = command.request().map(|request| request.body.clone()).unwrap_or_default();
        hash.mix(&body);
        let applied = archive.applying(body, |archive| {
            let context = Context::new(slot, archive);
            Execution { machine, state, time_ms, context }.run(command)
        });
        // Any command may have added an entry or advanced log time, and so have exceeded a limit.
        let now = LogTime::after(command, self.time_ms);
        let extent = self.archive.extent();
        (applied, self.state.retention.advance(command.retain_order(), slot, now, extent))
    }

    /// Finds the end of a cut, and makes the reads that the service needs for it.
    fn read_for_cut(&self, due: DueCut) -> Cut {
        let cut = self.state.retention.find_cut(due, &self.archive);
        self.read_service_for_cut(cut.first);
        cut
    }

    /// Makes the reads that the service needs to cut the history below a slot.
    pub(crate) fn read_service_for_cut(&self, first: Slot) {
        if first != self.archive.first() {
            self.call("read_for_cut").run(|| self.machine.read_for_cut(first, &self.archive));
        }
    }

    /// Cuts the entries of `base` without reading them. Returns whether any were not cut yet. No
    /// replica makes this cut, so the state is then only good for a new cluster.
    pub(crate) fn cut_lost(&mut self, base: Extent) -> bool {
        if base.entries <= self.retention().base().entries {
            return false;
        }
        let first = base.end.max(self.archive.first());
        self.state.retention.cut(Cut { base, first });
        // The archive goes first, which shows the service that the entries cannot be read.
        self.archive.set_first(first);
        self.call("cut").run(|| self.machine.cut(first, &self.archive));
        true
    }

    /// Lets this request be applied although earlier requests of its session are lost. No replica
    /// does so, so the state is then only good for a new cluster.
    pub(crate) fn skip_lost_requests(&mut self, next: &Request) {
        self.state.sessions.skip_to(next);
    }

    fn cut(&mut self, slot: Slot, cut: Cut) {
        self.state.retention.cut(cut);
        let first = cut.first;
        // A slot without a cut must add nothing to the hash, as in releases without retention.
        if first != self.archive.first() {
            // The service goes first, so that it can still read the entries that it loses.
            Call::of("cut").at(slot).run(|| self.machine.cut(first, &self.archive));
            self.archive.set_first(first);
            // A cut does not change the archive's extent, so no other hash would show a replica
            // that cuts elsewhere.
            self.hash.mix(&first.0.to_le_bytes());
        }
    }
}

impl<M: StateMachine> Execution<'_, M> {
    fn run(mut self, command: &Command) -> Applied {
        let slot = self.context.at;
        let effect = match command {
            // The consensus core follows the members, and `retain` follows the orders.
            Command::Noop | Command::Members(_) | Command::Retain(_) => SlotEffect::Nothing,
            Command::Activate(version) => {
                self.state.activations.apply(self.machine, slot, *version);
                SlotEffect::Nothing
            }
            Command::Request(request) => self.apply_request(request),
            // Departures travel with another client's request, and so need no slot of their own.
            Command::RequestAfter(left, request) | Command::SwitchHash(left, request) => {
                self.state.sessions.forget(slot, left);
                self.apply_request(request)
            }
            Command::End(client) => {
                // An end may be decided twice, but the service frees a session's resources once.
                if let Some(ttl_ms) = self.state.sessions.end(slot, *client) {
                    self.context.session = *client;
                    self.context.ttl_ms = ttl_ms;
                    self.context.time_ms = *self.time_ms;
                    let call = Call::of("end").at(slot).by(*client);
                    call.run(|| self.machine.end(&mut self.context));
                }
                // Reported even for a repeat, so that the node answers a client that waits for it.
                SlotEffect::Ended(*client)
            }
            Command::SetTime(to_ms) => {
                self.set_time_back(*to_ms);
                SlotEffect::Nothing
            }
            Command::TimeCheck(check) => {
                // Retention needs the log time from before the check, so that advances afterwards.
                let measured_ms = self.state.retention.check_time(check, slot, *self.time_ms);
                self.advance_time(check.time_ms);
                Call::of("elapse").at(slot).run(|| self.machine.elapse(measured_ms));
                SlotEffect::Nothing
            }
            Command::Wake(at_ms) => {
                self.advance_time(*at_ms);
                Call::of("wake").at(slot).run(|| self.machine.wake(&mut self.context));
                SlotEffect::Nothing
            }
        };
        Applied { fate: effect, notices: self.context.into_notices() }
    }

    fn apply_request(&mut self, request: &Request) -> SlotEffect {
        let Request { client, number, .. } = *request;
        let slot = self.context.at;
        self.advance_time(request.time_ms);
        self.context.session = client;
        // The table runs the closure only for the next request of the session, never for a retry.
        let outcome = self.state.sessions.apply(slot, request, |ttl_ms| {
            self.context.ttl_ms = ttl_ms;
            // The leader had no room for this request. The service must not see the stand-in, or
            // the client would take an ordinary reply for an acknowledgement.
            if let Some(shortage) = Shortage::of_stand_in(&request.body) {
                return shortage.stand_in();
            }
            let call = Call::of("apply").at(slot).by(client);
            Bytes::from(call.run(|| self.machine.apply(&mut self.context, &request.body)))
        });
        SlotEffect::Request { client, number, outcome }
    }

    /// Advances log time to the timestamp of the command.
    fn advance_time(&mut self, timestamp_ms: u64) {
        // A timestamp may be older than the last, as after a change of the leader. Services rely on
        // a log time that never goes back unannounced.
        *self.time_ms = timestamp_ms.max(*self.time_ms);
        self.context.time_ms = *self.time_ms;
    }

    /// Sets log time back to `to_ms`, unless that is later.
    fn set_time_back(&mut self, to_ms: u64) {
        let from_ms = *self.time_ms;
        // Another order may have set log time back already. The service subtracts the two times,
        // and relies on a positive difference.
        if to_ms < from_ms {
            Call::of("set_time_back").run(|| self.machine.set_time_back(from_ms, to_ms));
            *self.time_ms = to_ms;
        }
    }
}

/// Hashes a slot number and its command, except for the body of a request.
fn hash_head(hash: &mut Rolling, slot: Slot, command: &Command) {
    hash.mix(&slot.0.to_le_bytes());
    // Some fields are left out, such as the list of members. Adding one would break the invariant.
    match command {
        // A no-op has no content, and all kinds of request are hashed below.
        Command::Noop | Command::Request(_) => (),
        Command::End(client) => hash.mix(&client.0.to_le_bytes()),
        Command::Wake(at_ms) | Command::SetTime(at_ms) => hash.mix(&at_ms.to_le_bytes()),
        Command::Members(members) => hash.mix(&members.number.to_le_bytes()),
        Command::Activate(version) => hash.mix(&version.to_le_bytes()),
        Command::Retain(order) => hash.mix(&retention::hash(order).to_le_bytes()),
        Command::TimeCheck(check) => {
            let order = check.order.as_ref().map_or(0, retention::hash);
            for number in [check.time_ms, check.elapsed_ms, order] {
                hash.mix(&number.to_le_bytes());
            }
        }
        Command::RequestAfter(left, _) | Command::SwitchHash(left, _) => {
            for client in left {
                hash.mix(&client.0.to_le_bytes());
            }
        }
    }
    if let Some(request) = command.request() {
        hash.mix(&request.client.0.to_le_bytes());
        hash.mix(&request.number.0.to_le_bytes());
    }
}

/// Hashes the reply and the notices of a slot. They depend on the service's state, so a replica
/// that has diverged often shows here before the next checkpoint.
fn hash_result(hash: &mut Rolling, applied: &Applied) {
    if let SlotEffect::Request { outcome: Outcome::Applied(_, reply), .. } = &applied.fate {
        hash.mix(reply);
    }
    for Notice { session, body } in &applied.notices {
        hash.mix(&session.0.to_le_bytes());
        hash.mix(body);
    }
}
