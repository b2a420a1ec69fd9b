//! An admin's orders about the history: their checks, their preview, and the report of a wait.
//!
//! The executor carries the orders out (`rsm::retention`).

use bytes::Bytes;

use super::Node;
use super::membership::list;
use crate::paxos::{Command, Input, Retain, Slot, Wal};
use crate::rsm::StateMachine;
use crate::rsm::call::Call;
use crate::rsm::retention::{Causes, LogTime, Retention, Waiting};
use crate::wire::client::NoChange;
use crate::wire::clocks::{WRONG_MS, span};
use crate::wire::protocol::RETENTION;
use crate::wire::retention::{History, RetentionHold, RetentionReport};

/// The number of places at which the existing history is dated, and the bytes read at each.
const DATES: u64 = 128;
const DATE_PAGE_BYTES: usize = 16 << 10;

fn refusal(why: String) -> NoChange {
    NoChange { why, passes: false }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Reports the history at the leader, and what an order would leave of it.
    /// Proposes the order, unless it is a preview. The order takes effect when it is decided.
    ///
    /// # Errors
    ///
    /// If this node does not lead, or if the service, a member or the clocks rule the order out.
    pub(crate) fn retain(
        &mut self,
        order: Option<Retain>,
        is_preview: bool,
    ) -> Result<RetentionReport, NoChange> {
        if !self.replica.is_ready() || self.replica.is_changing() {
            let why = format!("node {} does not lead now", self.replica.config().node.0);
            return Err(NoChange { why, passes: true });
        }
        let applied = self.applied();
        let current = self.history(self.executor.retention());
        let Some(order) = order else { return Ok(RetentionReport::new(applied, current, current)) };
        self.check_support().map_err(refusal)?;
        let command = self.command_for(order)?;
        let planned = self.history(&self.retention_after(&command));
        if !is_preview {
            self.first.push(Input::Own(command));
        }
        Ok(RetentionReport::new(applied, current, planned))
    }

    /// The reason why the policy does not make its cuts, if there is one.
    pub(crate) fn retention_hold(&self) -> Option<RetentionHold> {
        let retention = self.executor.retention();
        if retention.is_suspended() {
            return Some(RetentionHold::Suspended);
        }
        let Waiting { step_ms, grace_left_ms, cuts_before } = retention.waiting()?;
        Some(RetentionHold::Step { step_ms, grace_left_ms, cuts_before })
    }

    /// Removes and returns the causes of the cuts since the last call.
    pub(crate) fn take_cut_causes(&mut self) -> Causes {
        self.executor.take_cut_causes()
    }

    /// Checks that the service and all members can follow an order.
    fn check_support(&self) -> Result<(), String> {
        Call::of("check_cut").run(|| self.executor.machine().check_cut())?;
        let older: Vec<_> = self.peer_versions.without(self.replica.config(), RETENTION).collect();
        // After an earlier command of this protocol, only programs that know it can run a member.
        if older.is_empty() || self.executor.is_extended() {
            return Ok(());
        }
        let has_connected = |node| self.peer_versions.has_connected(node);
        let (older, silent): (Vec<_>, Vec<_>) = older.iter().partition(|it| has_connected(**it));
        let (step, nodes) =
            if older.is_empty() { ("start or remove", silent) } else { ("upgrade", older) };
        let plural = if nodes.len() > 1 { "s" } else { "" };
        Err(format!(
            "retention needs release 0.4.0 or later on every member: {step} node{plural} {}",
            list(&nodes)
        ))
    }

    /// Checks an order, and returns the command for it. An order that cuts by age gets the time.
    fn command_for(&self, order: Retain) -> Result<Command, NoChange> {
        let order = match order {
            Retain::Policy(policy, _) if policy.max_age_ms.is_some() => {
                // Under a limit on the age, the executor has better dates than the entries.
                let has_dates = self.executor.retention().policy().max_age_ms.is_some();
                Retain::Policy(policy, if has_dates { Vec::new() } else { self.dates() })
            }
            Retain::Policy(policy, _) => {
                return Ok(Command::Retain(Retain::Policy(policy, vec![])));
            }
            Retain::Before(slot) if slot > self.applied() => {
                let end = self.applied();
                return Err(refusal(format!("the log ends at slot {end}, before slot {slot}")));
            }
            Retain::Before(_) | Retain::Snapshot => return Ok(Command::Retain(order)),
            Retain::Resume if !self.executor.retention().is_aging() => {
                return Err(refusal("no cut waits".to_owned()));
            }
            Retain::Resume => order,
        };
        self.check_clocks()?;
        Ok(match self.can_check_time() {
            true => Command::TimeCheck(self.time_check(Some(order))),
            false => Command::Retain(order),
        })
    }

    /// Checks that log time can tell the age of the history: such an order cuts by it at once.
    fn check_clocks(&self) -> Result<(), NoChange> {
        let time_ms = self.time_ms();
        if time_ms == 0 {
            return Err(NoChange {
                why: "too few members report their clocks".into(),
                passes: true,
            });
        }
        let ahead_ms = self.executor.time_ms().saturating_sub(time_ms);
        if ahead_ms > WRONG_MS {
            return Err(refusal(format!(
                "log time is {} ahead of the members' clocks, so the history would seem that much \
                 older. If the clocks are right, run `indelible clock -f FILE --set-back` first",
                span(ahead_ms)
            )));
        }
        Ok(())
    }

    /// Returns the state of the retention if this command were applied now.
    fn retention_after(&self, command: &Command) -> Retention {
        let mut planned = self.executor.retention().clone();
        let at = self.applied();
        let log_ms = self.executor.time_ms();
        if let Command::TimeCheck(check) = command {
            planned.check_time(check, at, log_ms);
        }
        let archive = self.executor.archive();
        let after = LogTime::after(command, log_ms.max(command.time_ms().unwrap_or(0)));
        planned.step(command.retain_order(), at, after, archive);
        // Without time checks, a wake-up makes the cut by age in a later slot.
        let now_ms = log_ms.max(self.time_ms());
        planned.step(None, at, LogTime::after(&Command::Wake(now_ms), now_ms), archive);
        planned
    }

    /// Dates the history at evenly spaced entries, as far as they record their times. Slots would
    /// not do: a restore leaves a gap that is far longer than the history.
    fn dates(&self) -> Vec<(Slot, u64)> {
        let archive = self.executor.archive();
        let time_of = |(slot, entry): &(Slot, Bytes)| {
            let call = Call::of("entry_time_ms").at(*slot);
            Some((slot.next(), call.run(|| self.executor.machine().entry_time_ms(entry))?))
        };
        let base = self.executor.retention().base();
        let count = archive.extent().entries - base.entries;
        let places = count.min(DATES);
        let mut before = base;
        let mut dates: Vec<(Slot, u64)> = Vec::new();
        for place in 1..=places {
            // The last place is the newest entry.
            let index = base.entries + count * place / places - 1;
            before = archive.prefix(before, &|passed, _| passed.entries < index);
            let page = archive.page(before.end.max(archive.first()), DATE_PAGE_BYTES);
            let Some((slot, time_ms)) = page.iter().find_map(time_of) else { continue };
            let (last_slot, last_ms) = dates.last().copied().unwrap_or_default();
            if last_slot < slot && slot <= self.applied() {
                dates.push((slot, time_ms.max(last_ms)));
            }
        }
        dates
    }

    /// Measures the history that a state of the retention keeps.
    fn history(&self, retention: &Retention) -> History {
        let archive = self.executor.archive();
        let first = retention.first();
        let cut = archive.prefix(retention.base(), &|_, slot| slot < first);
        let all = archive.extent();
        History::new(retention.policy(), first, all.entries - cut.entries, all.size() - cut.size())
    }
}
