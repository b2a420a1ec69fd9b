//! Checks whether the leader may start a reconfiguration now.
//!
//! The Paxos core makes any reconfiguration safe; these checks preserve availability. A majority of
//! the new members must be reachable and caught up, or nothing could be decided afterwards. The
//! remaining members cannot block a reconfiguration, because they may be permanently dead.
//!
//! The checks also preserve redundancy. A witness trims slots that a majority has in snapshots. If
//! those members are removed while another replica still fetches the slots, only one copy may
//! remain. If f members may fail, f + 1 replicas must therefore have the slots.

use super::handover::Obstacle;
use super::{Node, log_limit};
use crate::paxos::members::Impossible;
use crate::paxos::{Change, Members, NodeId, Slot, Wal};
use crate::rsm::StateMachine;
use crate::wire::protocol::CHANGING;

/// The time after a node's start, in election timeouts, within which all live members should have
/// connected and reported their release.
const CONNECT_ELECTIONS: u64 = 2;

/// The maximum lag of a node that counts as caught up, in multiples of the window's byte limit.
const LAG_WINDOWS: u64 = 4;

/// The reason why a reconfiguration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unchanged {
    /// This node does not lead.
    #[error("node {} does not lead", .0.0)]
    NotLeading(NodeId),
    /// The change is invalid for the current members.
    #[error(transparent)]
    Impossible(#[from] Impossible),
    /// Another reconfiguration is in progress, or this leader is not ready yet.
    #[error("another change is under way")]
    Busy,
    /// Fault injection has left these slots empty.
    #[error("slots {0}..{1} are left empty: heal them first")]
    Holes(Slot, Slot),
    /// A member's release does not support reconfiguration.
    #[error("node {} runs an earlier release, which knows no changes: upgrade it first", .0.0)]
    EarlierRelease(NodeId),
    /// This node has just started and a member has not connected yet, so its release is unknown.
    #[error("node {} has not answered since node {} started: try again in a moment", .0.0, .1.0)]
    Unheard(NodeId, NodeId),
    /// A member's store replaces a lost one and does not vote yet.
    #[error("node {} rejoins: wait for it", .0.0)]
    Rejoins(NodeId),
    /// The learner, or a member that the majority needs, cannot vote yet.
    #[error("node {} cannot vote yet: it {}", .0.0, .1)]
    NotReady(NodeId, Obstacle),
    /// A member lacks slots that this node has only in a snapshot, and too few others have them.
    #[error("node {} still fetches a snapshot: wait for it", .0.0)]
    Behind(NodeId),
    /// No majority of the new members answers.
    #[error("{}", no_majority(.0, .1))]
    NoMajority(Vec<NodeId>, Vec<NodeId>),
}

impl Unchanged {
    /// Whether the refusal is transient, so that a retry of the same change may succeed.
    #[must_use]
    pub fn passes(&self) -> bool {
        matches!(self, Unchanged::NotLeading(_) | Unchanged::Busy | Unchanged::Unheard(..))
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Validates a change, and returns the new members for [`Event::Change`](super::Event::Change).
    ///
    /// # Errors
    ///
    /// Fails, without any effect, if the change is not possible now.
    pub fn members_after(&self, change: &Change) -> Result<Members, Unchanged> {
        let (replica, config) = (&self.replica, self.replica.config());
        if !replica.is_leading() {
            return Err(Unchanged::NotLeading(config.node));
        }
        self.check_releases(change)?;
        let members = replica.members_after(change)?;
        if let Some((from, to)) = replica.holes().first() {
            return Err(Unchanged::Holes(*from, *to));
        }
        if replica.is_changing() || !replica.is_ready() {
            return Err(Unchanged::Busy);
        }
        match change {
            Change::Learn(_) => return Ok(members),
            Change::Vote(node) if config.is_learner(*node) => self.check_learner(*node)?,
            Change::Vote(_) | Change::Remove(_) => (),
        }
        self.check_majority(&members)?;
        Ok(members)
    }

    /// Before the first reconfiguration, checks that no remaining member is known to run release
    /// 0.1.0. If a dead member returns with that release, it cannot participate until upgraded.
    fn check_releases(&self, change: &Change) -> Result<(), Unchanged> {
        let config = self.replica.config();
        let is_starting = self.schedule.now < config.timing.election_ticks * CONNECT_ELECTIONS;
        let matters = |it: &NodeId| config.configuration() == 0 && *change != Change::Remove(*it);
        for node in self.peer_versions.without(config, CHANGING).filter(matters) {
            if self.peer_versions.has_connected(node) {
                return Err(Unchanged::EarlierRelease(node));
            } else if is_starting {
                return Err(Unchanged::Unheard(node, config.node));
            }
        }
        Ok(())
    }

    /// Checks that a learner has all slots from before it joined, and lags only a little.
    fn check_learner(&self, node: NodeId) -> Result<(), Unchanged> {
        let replica = &self.replica;
        let lag = replica.lag_of(node).ok_or(Unchanged::NotReady(node, Obstacle::Silent))?;
        let is_near = lag < replica.config().limits.window_slots && !self.is_long_catch_up(lag);
        match is_near && replica.has_learner_entered(node) {
            true => Ok(()),
            false => Err(Unchanged::NotReady(node, Obstacle::Lags(lag))),
        }
    }

    /// Whether catching up on the last `lag` decided slots would take too long, because it needs a
    /// snapshot or too many bytes.
    pub(super) fn is_long_catch_up(&self, lag: u64) -> bool {
        let (state, decided) = (self.replica.state(), self.replica.decided());
        let from = Slot(decided.0.saturating_sub(lag));
        let bytes_max = self.replica.config().limits.window_bytes as u64 * LAG_WINDOWS;
        from < state.trimmed() || log_limit::weigh(state, from, decided) > bytes_max
    }

    /// Checks that a majority of the new `members` is caught up, or can catch up quickly.
    fn check_majority(&self, members: &Members) -> Result<(), Unchanged> {
        let replica = &self.replica;
        let log = replica.decided().since(replica.state().trimmed());
        let lag = |node: NodeId| match node == replica.config().node {
            true => Some(0),
            false => replica.lag_of(node),
        };
        let is_able = |node: &NodeId| lag(*node).is_some_and(|lag| !self.is_long_catch_up(lag));
        let (able, unable): (Vec<_>, Vec<_>) = members.voters().partition(is_able);
        let all = able.len() + unable.len();
        let is_witness =
            |node: &NodeId| members.member(*node).is_some_and(|member| member.is_witness);
        let copies = able.iter().filter(|node| !is_witness(node)).count();
        let has_witness = members.voters().any(|node| is_witness(&node));
        let may_fail = (all - 1) / 2;
        if able.len() * 2 > all && (!has_witness || copies > may_fail) {
            return Ok(());
        }
        if let Some(node) = unable.iter().find(|node| replica.rejoins(**node)) {
            return Err(Unchanged::Rejoins(*node));
        }
        match unable.iter().find_map(|node| Some((*node, lag(*node)?))) {
            Some((node, lag)) if lag > log => Err(Unchanged::Behind(node)),
            Some((node, lag)) => Err(Unchanged::NotReady(node, Obstacle::Lags(lag))),
            None => Err(Unchanged::NoMajority(members.voters().collect(), unable)),
        }
    }
}

fn no_majority(voters: &[NodeId], silent: &[NodeId]) -> String {
    let (node, answers) =
        if silent.len() == 1 { ("node", "does not answer") } else { ("nodes", "do not answer") };
    let (voters, silent) = (list(voters), list(silent));
    format!("nothing has changed: {voters} would be the members, and {node} {silent} {answers}")
}

pub(super) fn list(nodes: &[NodeId]) -> String {
    let all: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    match all.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        Some(_) | None => all.concat(),
    }
}
