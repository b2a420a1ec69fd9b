//! Invariants that model checking verifies in every state, beyond those of `paxos::invariants`.

use crate::paxos::invariants::{Verdict, hold};
use crate::paxos::{AcceptorState, Ballot, Command, Envelope, Message, Slot};

/// Checks that each campaign uses a new ballot, higher than every promise of its node. The rules
/// for dropping spent messages depend on this invariant.
pub(super) fn fresh_ballot(
    promised: Option<Ballot>,
    before: Option<Ballot>,
    after: Option<Ballot>,
) -> Verdict {
    let is_fresh = after.is_none() || after == before || after > promised;
    hold(is_fresh, "fresh ballot", || {
        let describe = |ballot: Option<Ballot>| {
            ballot.map_or("none".to_owned(), |it| format!("{it} (store ID {})", it.incarnation.0))
        };
        format!(
            "a node started an election with ballot {}, but needed one higher than its promised \
             ballot, {}",
            describe(after),
            describe(promised)
        )
    })
}

/// Checks that between two events a replica's acceptor state equals the state on its disk.
pub(super) fn all_on_disk(state: &AcceptorState, image: &AcceptorState) -> Verdict {
    hold(state == image, "record", || {
        format!(
            "the acceptor state in memory differs from the state on disk. In memory: {state:?}. On \
             disk: {image:?}"
        )
    })
}

/// Checks that a decided command is on the disks of a quorum, whether as a vote of any ballot (P2c)
/// or as a learned value.
pub(super) fn rests_on_a_quorum(
    states: &[&AcceptorState],
    quorum: usize,
    slot: Slot,
    command: &Command,
) -> Verdict {
    let holds =
        |state: &&&AcceptorState| state.vote(slot).is_some_and(|vote| vote.command == *command);
    let count = states.iter().filter(holds).count();
    let detail = || {
        format!(
            "command `{command}` is treated as decided in slot {slot} with only {count} of the \
             {quorum} required votes"
        )
    };
    hold(count >= quorum, "quorum", detail)
}

/// Checks that the last node, which gets removed, votes only in the first configuration.
pub(super) fn no_vote_after_leaving(last: &AcceptorState) -> Verdict {
    let later = last
        .votes(Slot(0))
        .find(|(_, vote)| vote.ballot.is_some_and(|ballot| ballot.configuration() > 0));
    let Some((slot, vote)) = later else { return Ok(()) };
    hold(false, "members", || {
        let ballot = vote.ballot.map_or(String::new(), |ballot| format!(" in ballot {ballot}"));
        format!("a removed node voted{ballot} for command `{}` in slot {slot}", vote.command)
    })
}

/// Checks that no request is decided in two slots.
pub(super) fn each_request_once(decided: &[Command]) -> Verdict {
    for (slot, command) in decided.iter().enumerate() {
        let twice = *command != Command::Noop && decided[..slot].contains(command);
        hold(!twice, "once", || {
            format!("command `{command}` was decided a second time in slot {slot}")
        })?;
    }
    Ok(())
}

/// Returns the round of a pre-vote request, or `None` for other messages.
pub(super) fn pre_vote_round(envelope: &Envelope) -> Option<u64> {
    if let Message::Canvass(pre_vote) = &envelope.message { Some(pre_vote.round) } else { None }
}

/// Whether a message is a heartbeat, a pre-vote, or a reply to one. The search omits these.
pub(super) fn is_liveness_message(message: &Message) -> bool {
    matches!(
        message,
        Message::Heartbeat(_) | Message::Echo(_) | Message::Canvass(_) | Message::CanvassAnswer(_)
    )
}
