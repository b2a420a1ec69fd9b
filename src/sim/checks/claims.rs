//! Messages that count towards a quorum. A store that was rolled back must never send them.

use crate::paxos::{AcceptorState, Message};
use crate::sim::world::disk::Disk;

/// Whether this message from this store counts towards a quorum. A learner's echo does not.
pub(crate) fn counts(disk: &Disk, message: &Message) -> bool {
    match message {
        Message::CanvassAnswer(answer) => answer.yes,
        Message::Echo(_) => disk.inspect(AcceptorState::is_fit),
        Message::Promise(_) | Message::Accepted(_) | Message::Testimony(_) => true,
        _ => false,
    }
}
