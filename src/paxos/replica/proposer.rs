//! The one way in which a `Node` proposes a command of the leader's own, or a reconfiguration.
//!
//! [`Replica::proposer`] fails unless the command will get a slot in the leader's ballot. A
//! handover or a reconfiguration that begins later waits for the commands that are queued. Only the
//! end of the ballot can then lose a command, as it can lose any undecided proposal.

use super::{Input, Replica};
use crate::paxos::ballot::Ballot;
use crate::paxos::command::{Command, Request, RequestNumber};
use crate::paxos::durable::Effects;
use crate::paxos::leader::{Closing, Leadership};
use crate::paxos::members::Members;
use crate::paxos::notice::{Notice, Rejection};

/// The reason why a node cannot propose now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CannotPropose {
    /// The node follows or campaigns.
    NotLeading,
    /// The new leader has not applied all earlier slots, so its state may be outdated.
    NotReady,
    /// A reconfiguration is under way, which is the last proposal of this ballot.
    Changing,
    /// The leader waits for its successor, and proposes nothing new meanwhile.
    HandingOver,
}

/// A leader that can propose.
#[derive(Debug)]
pub(crate) struct Proposer<'a> {
    replica: &'a mut Replica,
    ballot: Ballot,
}

impl Proposer<'_> {
    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn replica(&self) -> &Replica {
        self.replica
    }

    /// Queues a command, which the next [`Input::Flush`] with room in the window proposes.
    pub(crate) fn propose(&mut self, command: Command) {
        let intake = self.replica.leadership.intake_mut();
        intake.expect("a leader has a queue").take_own(command);
    }
}

impl Replica {
    /// Returns the ballot in which this node can propose now.
    pub(crate) fn check_can_propose(&self) -> Result<Ballot, CannotPropose> {
        // A leader that campaigns again counts as ready, but keeps only its clients' requests.
        let Leadership::Lead(lead) = &self.leadership else {
            return Err(CannotPropose::NotLeading);
        };
        if !self.is_ready() {
            return Err(CannotPropose::NotReady);
        }
        if self.is_changing() {
            return Err(CannotPropose::Changing);
        }
        if self.is_handing_over() {
            return Err(CannotPropose::HandingOver);
        }
        Ok(lead.ballot)
    }

    pub(crate) fn proposer(&mut self) -> Result<Proposer<'_>, CannotPropose> {
        let ballot = self.check_can_propose()?;
        Ok(Proposer { replica: self, ballot })
    }

    /// Queues a reconfiguration. Returns false if this node cannot propose, if its log has a hole,
    /// or if the members do not follow from the current ones.
    #[must_use = "nothing else reports that the change has not begun"]
    pub(crate) fn begin_change(&mut self, members: Members) -> bool {
        // A list that was derived from older members could undo a change, or differ from the
        // current members in more than one node.
        let is_next = members.number == self.config.configuration() + 1;
        let is_free = self.check_can_propose().is_ok();
        // Nodes enter a configuration only with every earlier slot, so a hole would block them all.
        if let Leadership::Lead(lead) = &mut self.leadership
            && is_next
            && is_free
            && lead.commander.holes().is_empty()
        {
            lead.closing = Some(Closing::Due(members));
            return true;
        }
        false
    }

    /// Proposes the first request of a session, and the session's end right after it.
    pub(crate) fn propose_and_end(&mut self, request: Request) -> Effects {
        let Request { client, number, .. } = request;
        // The queue would take the request, and keep it for the next ballot without its end.
        if self.is_ready() && self.check_can_propose().is_err() {
            let mut fx = self.next_effects();
            fx.notify(Notice::Rejected(client, number, Rejection::Busy));
            return fx;
        }
        // A later request that has overtaken the first would come between the two. Its reply would
        // promise a lease that the end breaks.
        if let Some(intake) = self.leadership.intake_mut() {
            intake.drop_early(client);
        }
        let fx = self.step(Input::Propose { request, applied: RequestNumber(0) });
        // Otherwise the step has rejected the request, and the client will send it again.
        if self.has_request_of(client)
            && let Ok(mut proposer) = self.proposer()
        {
            proposer.propose(Command::End(client));
        }
        fx
    }
}
