//! Delivers an `Accept` again just after catch-up has decided the first slots of its run.
//!
//! The run then begins below the decided mark. If its leader was deposed, those commands may differ
//! from the decided ones. Random delays almost never have this timing.

use crate::paxos::{Envelope, Message};
use crate::sim::report::effects::Effect;
use crate::sim::world::World;

impl World {
    /// Remembers an outgoing `Accept` that catch-up can split.
    pub(crate) fn record_accept(&mut self, envelope: &Envelope) {
        if let Some(accepts) = &mut self.past_accepts
            && matches!(&envelope.message, Message::Accept(it) if it.run.commands.len() > 1)
        {
            accepts.push(envelope.clone());
        }
    }

    /// Ends an arriving chunk within an earlier run, as a size limit could. Returns its `Accept`.
    pub(crate) fn overtake_accept(&mut self, envelope: &mut Envelope) -> Option<Envelope> {
        let Message::CatchUp(chunk) = &mut envelope.message else { return None };
        let promised = self.cluster.running(envelope.to)?.replica().state().promised();
        let slots = chunk.first..chunk.first.plus(chunk.commands.len() as u64);
        let accepts = self.past_accepts.as_mut()?;
        let (at, first) = accepts.iter().enumerate().find_map(|(at, past)| {
            let Message::Accept(accept) = &past.message else { return None };
            let is_acceptable = past.to == envelope.to && promised <= Some(accept.run.ballot);
            (is_acceptable && slots.contains(&accept.run.first)).then_some((at, accept.run.first))
        })?;
        chunk.commands.truncate(first.next().since(chunk.first) as usize);
        self.effects.insert(Effect::OvertakenAccept);
        Some(accepts.remove(at))
    }
}
