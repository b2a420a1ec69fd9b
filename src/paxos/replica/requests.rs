//! Client requests and reads. Only a leader takes requests and reads; other nodes refuse.

use super::Replica;
use crate::paxos::command::{Command, Request, RequestNumber};
use crate::paxos::durable::Effects;
use crate::paxos::leader::Leadership;
use crate::paxos::notice::{Notice, ReadId, Rejection};

impl Replica {
    pub(crate) fn on_propose(
        &mut self,
        request: Request,
        applied: RequestNumber,
        fx: &mut Effects,
    ) {
        let (client, number) = (request.client, request.number);
        let hint = self.leader();
        let limits = &self.config.limits;
        let (taken, following) = match (self.is_ready(), self.leadership.intake_mut()) {
            (true, Some(intake)) => {
                (intake.take(request, applied, limits), intake.enqueue_early(client, limits))
            }
            (false, _) | (true, None) => (Err(Rejection::NotLeader(hint)), Vec::new()),
        };
        fx.notify(match taken {
            Ok(()) => Notice::Queued(client, number),
            Err(why) => Notice::Rejected(client, number, why),
        });
        for number in following {
            fx.notify(Notice::Queued(client, number));
        }
    }

    pub(crate) fn on_own(&mut self, command: Command) {
        if let (true, Some(intake)) = (self.is_ready(), self.leadership.intake_mut()) {
            intake.take_own(command);
        }
    }

    pub(crate) fn on_read(&mut self, id: ReadId, fx: &mut Effects) {
        let hint = self.leader();
        match &mut self.leadership {
            Leadership::Lead(lead) => {
                let index = self.learner.decided().max(lead.adopted_end);
                lead.heartbeats.read(id, index);
            }
            Leadership::None | Leadership::Campaign(_) => {
                fx.notify(Notice::ReadRejected(id, Rejection::NotLeader(hint)));
            }
        }
    }
}
