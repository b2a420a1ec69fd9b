//! Messages that count towards a quorum. A store that was rolled back must never send them.

use crate::paxos::{AcceptorState, Message};
use crate::sim::world::disk::Disk;

/// Whether a message counts if this disk sends it. Learners echo heartbeats, and have no vote.
pub(crate) fn counts(disk: &Disk, message: &Message) -> bool {
    match message {
        Message::CanvassAnswer(answer) => answer.yes,
        Message::Echo(_) => disk.inspect(AcceptorState::is_fit),
        Message::Promise(_) | Message::Accepted(_) | Message::Testimony(_) => true,
        _ => false,
    }
}
