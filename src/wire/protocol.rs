//! Protocol versions: the messages that nodes and clients of each release understand.
//!
//! Nodes and clients of different releases work together, so that a cluster can be upgraded node by
//! node. A caller names the highest protocol that it supports ([`hello`](super::hello)), and both
//! sides then use the highest that they share. A node of release 0.1.0 supports only protocol 3 and
//! refuses any other. The caller then reconnects with protocol 3.
//!
//! # Minor differences in mixed clusters
//!
//! - Members of 0.4.0 do not report their clients to the leader. As a sender of a transfer, 0.4.0
//!   waits only 3.2 s for a silent receiver. As a leader, it does not log `SessionsFull`.
//! - A rejection for a full disk ends the session of a client before 0.4.0.
//! - A client before 0.3.0 gets an empty reply instead of an error for a reply above 1 MiB.
//! - A gateway polls locks every 250 ms, unless both it and the leader run 0.7.0 or later.
//!
//! # How to add something
//!
//! Existing fields, their order and their meaning never change. Every addition is a new variant.
//!
//! - **A message** ([`Message`], [`ToNode`], [`FromNode`], [`Refusal`]): add a variant at the end,
//!   and return the protocol that introduces it in `since`. Raise [`NEWEST`] if this release has
//!   not raised it yet. The message is silently dropped for peers with an earlier protocol, so a
//!   sender that waits for an answer needs a timeout.
//! - **A command** ([`Command`]): add a variant in the same way. Its `since` also applies to each
//!   message that contains the command. Every replica must be able to apply the command, so propose
//!   it only while [`Node::all_speak`](crate::node::Node::all_speak) returns true. After its first
//!   use, no node can return to the earlier release.
//! - **A record** ([`Record`](crate::paxos::Record)): add a variant at the end. An earlier release
//!   cannot open a store with the new record, and must report the newer version rather than damage:
//!   see `wal::group` for the version byte of a commit.
//! - **A fact about the sender**: add a part to the
//!   [`Introduction`](super::introduction::Introduction). Receivers ignore unknown parts.

use super::client::{FromNode, Order, Refusal, ToNode};
use crate::paxos::{Ballot, Command, Envelope, Message, PValue, Retain};
use crate::stand_in;

/// The oldest protocol that this release supports: that of release 0.1.0.
pub const OLDEST: u16 = 3;

/// The first protocol with introductions.
pub const INTRODUCED: u16 = 4;

/// The first protocol in which a client reports that it leaves, so that its session is forgotten.
pub const LEAVING: u16 = 4;

/// The first protocol in which a leader hands over to another member.
pub const HANDOVER: u16 = 4;

/// The first protocol in which a node denies a request for lack of permission. Permissions depend
/// on certificates, which clients of earlier protocols lack.
pub const DENYING: u16 = 4;

/// The first protocol with reconfiguration.
pub const CHANGING: u16 = 4;

/// The first protocol in which fault injection can make a node drop messages.
pub const LOSING: u16 = 4;

/// The first protocol in which a node serves a snapshot for a backup.
pub const BACKUP: u16 = 4;

/// The first protocol in which nodes check that their logs have not forked.
const FORK_CHECK: u16 = 5;

/// The first protocol in which a node reports that a reply does not fit into a frame.
const TOO_LONG: u16 = 5;

/// The first protocol in which a client can ask for the entries that are hidden from readers.
const RAW_ARCHIVE: u16 = 5;

/// The protocol of release 0.3.0, whose program reports itself as 0.2.0.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "it serves `status`"))]
pub(super) const OF_RELEASE_0_3: u16 = 5;

/// The first protocol in which a node probes its links before a handover.
const LINK_PROBES: u16 = 6;

/// The first protocol in which a follower forwards reads and lease messages to the leader.
pub(crate) const FORWARDING: u16 = 6;

/// The first protocol in which transfers and backups request byte ranges of the archive.
pub(crate) const RANGES: u16 = 6;

/// The first protocol in which a backlog of answers makes a node stop reading, and not disconnect.
pub(crate) const BACKPRESSURE: u16 = 6;

/// The first protocol in which a service has versions.
pub(crate) const VERSIONS: u16 = 6;

/// The first protocol in which a node reports the hashes of its state to a client.
pub(crate) const STATE_HASHES: u16 = 6;

/// The first protocol in which history can be cut.
pub(crate) const RETENTION: u16 = 6;

/// The first protocol in which a leader refuses a request for lack of room, with a stand-in for its
/// command.
pub(crate) const SHORTAGES: u16 = 6;

/// The first protocol in which members report their clocks, and log time can be set back.
pub(crate) const REPORTS: u16 = 6;

/// The first protocol with time checks, and with cuts that wait for a grace period or an admin.
pub(crate) const TIME_CHECKS: u16 = 7;

/// The first protocol in which both sides of a connection check that they are of one cluster.
pub(crate) const AFFILIATIONS: u16 = 7;

/// The first protocol in which a follower tells the leader which clients are connected to it.
pub(crate) const CONNECTED_CLIENTS: u16 = 7;

/// The first protocol in which the first request of a session names a slot that it cannot precede.
pub(crate) const FIRST_REQUESTS: u16 = 8;

/// The first protocol in which one connection carries the calls of many sessions.
pub(crate) const MULTIPLEXING: u16 = 8;

/// The first protocol in which a node reports its alerts.
pub(crate) const ALERTS: u16 = 8;

/// The first protocol in which members repair damaged history, and report history that is lost.
pub(crate) const REPAIRS: u16 = 8;

/// The first protocol in which a node verifies a fork check before it stops.
const FORK_PROBES: u16 = 9;

/// The first protocol in which a node reports that the answer to a query has changed.
pub(crate) const WATCHES: u16 = 9;

/// The newest protocol that this release supports. Protocols 3 to 8 are released and frozen.
pub const NEWEST: u16 = 9;

/// A message or value that only some protocol versions can decode.
pub trait Since {
    /// The first protocol that understands the whole value.
    fn since(&self) -> u16;

    /// Whether a peer with this protocol understands the value.
    fn is_known_to(&self, protocol: u16) -> bool {
        // The newest protocol knows every value, so most messages need not be inspected.
        protocol >= NEWEST || self.since() <= protocol
    }
}

impl Since for Envelope {
    fn since(&self) -> u16 {
        self.message.since()
    }
}

impl Since for Message {
    fn since(&self) -> u16 {
        match self {
            Message::Accept(accept) => newest(&accept.run.commands).max(accept.run.ballot.since()),
            Message::CatchUp(chunk) => newest(&chunk.commands),
            Message::Promise(promise) => newest(commands(&promise.accepted)),
            Message::Testimony(response) => {
                let promised = response.promised.map_or(OLDEST, |it| it.since());
                newest(commands(&response.accepted)).max(promised)
            }
            Message::Prepare(prepare) => prepare.ballot.since(),
            Message::Preempted(preempted) => preempted.promised.since(),
            Message::Heartbeat(heartbeat) => heartbeat.ballot.since(),
            Message::CanvassAnswer(answer) => answer.promised.map_or(OLDEST, |it| it.since()),
            Message::Accepted(_)
            | Message::Resend(_)
            | Message::Decide(_)
            | Message::Echo(_)
            | Message::Canvass(_)
            | Message::CatchUpAsk(_)
            | Message::Transfer(_)
            | Message::Pledged(_)
            | Message::Recall(_)
            | Message::Recollection(_)
            | Message::Rejoin(_)
            | Message::Holds(_) => OLDEST,
            Message::Handover(_) => HANDOVER,
            Message::HoldsAmong(_) | Message::Removed(_) => CHANGING,
            Message::ForkCheck(_) => FORK_CHECK,
            Message::ForkProbe(_) => FORK_PROBES,
            Message::LinkProbe(_) => LINK_PROBES,
        }
    }
}

/// A node that predates reconfiguration would vote in a ballot of a later configuration, so it must
/// not see one. Until its upgrade, the node acts as if it had missed the change.
impl Since for Ballot {
    fn since(&self) -> u16 {
        if self.configuration() > 0 { CHANGING } else { OLDEST }
    }
}

fn commands(accepted: &[PValue]) -> impl Iterator<Item = &Command> {
    accepted.iter().map(|pvalue| &pvalue.command)
}

fn newest<'a>(commands: impl IntoIterator<Item = &'a Command>) -> u16 {
    commands.into_iter().map(Command::since).max().unwrap_or(OLDEST)
}

impl Since for Command {
    fn since(&self) -> u16 {
        // An earlier release would give a stand-in to its state machine, as if it were a command.
        if self.request().is_some_and(|request| stand_in::matches(&request.body)) {
            return SHORTAGES;
        }
        match self {
            Command::Noop | Command::Request(_) | Command::End(_) | Command::Wake(_) => OLDEST,
            Command::RequestAfter(..) => LEAVING,
            Command::Members(_) => CHANGING,
            Command::SetTime(_) => REPORTS,
            Command::Activate(_) => VERSIONS,
            Command::Retain(order) => order.since(),
            Command::TimeCheck(_) => TIME_CHECKS,
        }
    }
}

impl Since for Retain {
    fn since(&self) -> u16 {
        match self {
            Retain::Policy(..) | Retain::Before(_) | Retain::Snapshot => RETENTION,
            Retain::Resume => TIME_CHECKS,
        }
    }
}

impl Since for ToNode {
    fn since(&self) -> u16 {
        match self {
            ToNode::Order { order: Order::Lose { .. }, .. } => LOSING,
            ToNode::Request(_)
            | ToNode::Subscribe { .. }
            | ToNode::Query { .. }
            | ToNode::Status { .. }
            | ToNode::Order { .. }
            | ToNode::Pulse
            | ToNode::Post(_)
            | ToNode::KeepAlive { .. }
            | ToNode::Lease { .. }
            | ToNode::End
            | ToNode::Guests { .. } => OLDEST,
            ToNode::Leave => LEAVING,
            ToNode::Handover { .. } => HANDOVER,
            ToNode::Snapshot { .. } => BACKUP,
            ToNode::Members { .. } | ToNode::Change { .. } => CHANGING,
            ToNode::SubscribeRaw { .. } => RAW_ARCHIVE,
            ToNode::StateHashes { .. } => STATE_HASHES,
            ToNode::Entry { .. } => RANGES,
            ToNode::Retention { order, .. } => order.as_ref().map_or(RETENTION, Retain::since),
            ToNode::RetentionHold { .. } => TIME_CHECKS,
            ToNode::Clocks { .. } | ToNode::SetTimeBack { .. } => REPORTS,
            ToNode::First(_) => FIRST_REQUESTS,
            ToNode::Multiplexed { .. } => MULTIPLEXING,
            ToNode::Alerts { .. } => ALERTS,
            ToNode::Watch { .. } => WATCHES,
        }
    }
}

impl Since for FromNode {
    fn since(&self) -> u16 {
        match self {
            FromNode::Rejected { why, .. }
            | FromNode::Answer { result: Err(why), .. }
            | FromNode::Left { result: Err(why), .. } => why.since(),
            FromNode::Leader(_)
            | FromNode::Queued(_)
            | FromNode::Reply { .. }
            | FromNode::Entries { .. }
            | FromNode::Answer { .. }
            | FromNode::Status { .. }
            | FromNode::Done { .. }
            | FromNode::Pulse
            | FromNode::Alive { .. }
            | FromNode::Ended
            | FromNode::Notice { .. }
            | FromNode::Left { .. }
            | FromNode::Guests { .. } => OLDEST,
            FromNode::Snapshot { .. } => BACKUP,
            FromNode::Members { .. } => CHANGING,
            FromNode::ReplyTooLong { .. }
            | FromNode::AnswerTooLong { .. }
            | FromNode::EntryTooLong { .. } => TOO_LONG,
            FromNode::StateHashes { .. } => STATE_HASHES,
            FromNode::Retention { .. } | FromNode::Gone { .. } | FromNode::FirstSlot(_) => {
                RETENTION
            }
            FromNode::Clocks { .. } => REPORTS,
            FromNode::RetentionHold { .. } => TIME_CHECKS,
            FromNode::Decided(_) => FIRST_REQUESTS,
            FromNode::Multiplexed { .. } => MULTIPLEXING,
            FromNode::Alerts { .. } => ALERTS,
            FromNode::Lost(_) => REPAIRS,
        }
    }
}

impl Since for Refusal {
    fn since(&self) -> u16 {
        match self {
            Refusal::NotLeader(_) | Refusal::Busy | Refusal::Gap(_) | Refusal::UnknownSession => {
                OLDEST
            }
            Refusal::Denied(_) => DENYING,
            Refusal::Gone(_) => RETENTION,
            Refusal::Lost(_) => REPAIRS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Prepare;

    /// Fails if a Prepare reaches a node of release 0.1.0 that has missed a reconfiguration.
    #[test]
    fn ballots_of_later_members_need_the_protocol_of_changes() {
        let prepare =
            |number| Message::from(Prepare { ballot: Ballot::lowest(number), pledges: 1 });
        assert_eq!((prepare(0).since(), prepare(1).since()), (OLDEST, CHANGING));
    }
}
