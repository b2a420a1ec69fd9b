//! The wall clocks of the members, and their effect on log time.
//!
//! The *majority time* is the latest time that the clocks of a majority of the members have
//! reached, witnesses included. Each clock is extrapolated from its last report with this node's
//! monotonic time, so a delay can only make the majority time too early.
//!
//! Invariant: a timestamp that this node proposes or forwards is within [`TOLERANCE_MS`] of the
//! majority time, or is 0 while that time is unknown. A minority of wrong clocks thus neither moves
//! log time ahead nor stops it, provided that a majority of right ones reports.

use super::Node;
use super::membership::list;
use crate::paxos::{Ballot, Command, Input, NodeId, Request, Wal};
use crate::rsm::StateMachine;
use crate::wire::clocks::{ClockStatus, WRONG_MS};
use crate::wire::protocol::REPORTS;

/// The distance from the majority time up to which a timestamp stays unchanged. The tolerance hides
/// the delay of reports, so that right clocks give exact timestamps.
pub(crate) const TOLERANCE_MS: u64 = 1000;

/// The smallest step of the wall clock that is reported at once.
const JUMP_MS: u64 = 250;

/// The time by this node's clock, and by those of a majority, in milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub(super) struct Clocks {
    own_ms: u64,
    /// The monotonic time since the last reading of the wall clock.
    elapsed_ms: u64,
    majority_ms: Option<u64>,
    /// The ballot in which this node has proposed to set the log time of a backup back.
    set_back_in: Option<Ballot>,
}

impl Clocks {
    pub(super) fn tick(&mut self, elapsed: u64) {
        self.elapsed_ms += elapsed;
    }

    /// The last reading of this node's clock.
    pub(super) fn own_ms(&self) -> u64 {
        self.own_ms
    }
}

/// Returns the latest time that `count` of these clocks have reached.
fn reached_by(count: usize, clocks: impl Iterator<Item = u64>) -> Option<u64> {
    let mut clocks: Vec<u64> = clocks.collect();
    clocks.sort_unstable();
    clocks.get(clocks.len().checked_sub(count)?).copied()
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Records a reading of this node's wall clock.
    pub(super) fn set_clock(&mut self, clock_ms: u64) {
        let Clocks { own_ms, elapsed_ms, .. } = &mut self.clocks;
        if clock_ms.abs_diff(own_ms.saturating_add(*elapsed_ms)) >= JUMP_MS {
            self.reports.expire_timer();
        }
        (*own_ms, *elapsed_ms) = (clock_ms, 0);
        self.update_majority_time();
    }

    /// The majority time; `None` while too few members report.
    pub(super) fn majority_time(&self) -> Option<u64> {
        self.clocks.majority_ms
    }

    /// The time for a command that this node proposes now; 0 while too few members report.
    pub(super) fn time_ms(&self) -> u64 {
        self.corrected(self.clocks.own_ms)
    }

    /// Corrects the timestamp of a request, which may come from the clock of any node.
    pub(super) fn with_corrected_time(&self, request: Request) -> Request {
        Request { time_ms: self.corrected(request.time_ms), ..request }
    }

    fn corrected(&self, time_ms: u64) -> u64 {
        match self.majority_time() {
            _ if !self.reports.is_started() => time_ms,
            Some(majority_ms) if time_ms.abs_diff(majority_ms) <= TOLERANCE_MS => time_ms,
            majority_ms => majority_ms.unwrap_or(0),
        }
    }

    /// Members of earlier releases report nothing. If a majority needs them, the earliest known
    /// clock decides, because log time would otherwise stop during an upgrade.
    pub(super) fn update_majority_time(&mut self) {
        let (config, versions) = (self.replica.config(), &self.peer_versions);
        let clocks = || config.nodes().filter_map(|node| self.clock_of(node));
        let is_released =
            |node: &NodeId| versions.has_connected(*node) && !versions.supports(*node, REPORTS);
        self.clocks.majority_ms = reached_by(config.quorum(), clocks()).or_else(|| {
            let released = config.peers().filter(is_released).count();
            clocks().min().filter(|_| clocks().count() + released >= config.quorum())
        });
    }

    /// A time that the clock of a node has reached.
    fn clock_of(&self, node: NodeId) -> Option<u64> {
        if node == self.replica.config().node {
            return Some(self.clocks.own_ms);
        }
        self.reports.of(node).map(|last| last.report.clock_ms.saturating_add(last.age_ms))
    }

    /// Compares the clocks and log time with the majority time. Returns `None` without prompt
    /// reports of a majority: a late report looks like a slow clock.
    pub(crate) fn clock_status(&self) -> Option<ClockStatus> {
        let config = self.replica.config();
        let is_prompt = |node: &NodeId| {
            *node == config.node || self.reports.of(*node).is_some_and(|last| last.is_prompt)
        };
        let nodes = config.present().seats.into_iter().map(|member| member.id).filter(is_prompt);
        let clocks: Vec<(NodeId, u64)> =
            nodes.filter_map(|node| Some((node, self.clock_of(node)?))).collect();
        let voters = || clocks.iter().filter(|(node, _)| config.is_member(*node)).map(|it| it.1);
        let majority_ms = reached_by(config.quorum(), voters())?;
        let offset = |clock_ms: u64| clock_ms.wrapping_sub(majority_ms).cast_signed();
        let agreeing = voters().filter(|clock_ms| !ClockStatus::is_wrong(offset(*clock_ms)));
        Some(ClockStatus {
            majority_ms,
            is_agreed: agreeing.count() >= config.quorum(),
            offsets_ms: clocks.iter().map(|(node, clock_ms)| (*node, offset(*clock_ms))).collect(),
            log_ahead_ms: self.executor.time_ms().saturating_sub(majority_ms),
        })
    }

    /// Proposes to set log time back to the majority time, with the next batch of events.
    ///
    /// # Errors
    ///
    /// Says why this node cannot propose the command now.
    pub(crate) fn set_time_back(&mut self) -> Result<(), String> {
        let config = self.replica.config();
        if !self.replica.is_ready() {
            return Err(format!("node {} does not lead: try again", config.node.0));
        }
        let awaited = self.peer_versions.present_without(config, REPORTS);
        // After an earlier command of this protocol, only programs that know it can run a member.
        if !awaited.is_empty() && !self.executor.is_extended() {
            let nodes = if awaited.len() > 1 { "nodes" } else { "node" };
            return Err(format!(
                "every member must know this command: upgrade, start or remove {nodes} {}",
                list(&awaited)
            ));
        }
        if !self.clock_status().is_some_and(|status| status.is_agreed) {
            return Err("the clocks of no majority agree: set them right first".to_owned());
        }
        self.first.push(Input::Own(Command::SetTime(self.time_ms())));
        Ok(())
    }

    /// Sets the log time of a backup back, if the members' clocks agree that it is ahead. The clock
    /// of the machine that made the backup has only raised the question.
    pub(super) fn propose_set_back_after_restore(&mut self) -> Option<Input> {
        if !self.executor.retention().may_be_ahead() || !self.replica.is_ready() {
            return None;
        }
        let ballot = Some(self.replica.tenure()?.ballot);
        let status = self.clock_status()?;
        if !status.is_agreed || status.log_ahead_ms <= WRONG_MS || self.clocks.set_back_in == ballot
        {
            return None;
        }
        self.clocks.set_back_in = ballot;
        Some(Input::Own(Command::SetTime(self.time_ms())))
    }
}

#[cfg(test)]
mod tests;
