//! The trim of a replica's log: how far the snapshots allow it, and its steps.

use crate::paxos::Slot;

/// The number of steps in which a long log is trimmed, and the ticks between them. A single step
/// would block the node while it frees the memory.
const STEPS: u64 = 16;
const STEP_TICKS: u64 = 40;

/// The trim that is allowed, and the one that is under way.
#[derive(Clone, Debug, Default)]
pub(super) struct Trim {
    /// The slot below which the log may be trimmed, unless a receiver needs earlier slots.
    allowed: Slot,
    /// The remaining steps, the last one first.
    steps: Vec<Slot>,
    next_step_at: u64,
}

impl Trim {
    pub(super) fn allowed(&self) -> Slot {
        self.allowed
    }

    pub(super) fn allow(&mut self, below: Slot) {
        self.allowed = below;
    }

    /// Allows no further trim, not even the remaining steps.
    pub(super) fn cancel(&mut self) {
        self.allowed = Slot(0);
        self.steps.clear();
    }

    /// Replaces any earlier plan by a trim of the log that begins at `from`. The slots from
    /// `needed` on stay. Returns the first step.
    pub(super) fn begin(
        &mut self,
        from: Slot,
        needed: Option<Slot>,
        is_long: bool,
        now: u64,
    ) -> Option<Slot> {
        let below = needed.map_or(self.allowed, |needed| needed.min(self.allowed));
        // With nothing to trim, all steps would be equal. The core ignores the one that is left.
        let count = if is_long && from < below { STEPS } else { 1 };
        let step_slots = below.0.saturating_sub(from.0) / count;
        self.steps = (0..count).map(|left| Slot(below.0 - step_slots * left)).collect();
        self.step(now)
    }

    pub(super) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Returns the next step if its time has come.
    pub(super) fn due_step(&mut self, now: u64) -> Option<Slot> {
        if now < self.next_step_at {
            return None;
        }
        self.step(now)
    }

    fn step(&mut self, now: u64) -> Option<Slot> {
        self.next_step_at = now + STEP_TICKS;
        self.steps.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a long log is freed at once, if the steps have no pause, or if the last one misses
    /// the goal or passes a slot that a receiver needs.
    #[test]
    fn a_long_log_is_trimmed_in_steps() {
        let mut trim = Trim::default();
        trim.allow(Slot(2000));
        assert_eq!(trim.begin(Slot(0), Some(Slot(1601)), true, 0), Some(Slot(101)));
        let step = |now| Some((now, trim.due_step(now)?));
        let steps: Vec<(u64, Slot)> = (0..1000).filter_map(step).collect();
        assert_eq!(steps.len(), 15);
        assert_eq!((steps[0], steps[14]), ((40, Slot(201)), (600, Slot(1601))));
        assert_eq!(trim.begin(Slot(1601), None, false, 1000), Some(Slot(2000)));
    }

    /// Fails if a trim goes on after the snapshots that allowed it are gone.
    #[test]
    fn a_cancelled_trim_takes_no_further_step() {
        let mut trim = Trim::default();
        trim.allow(Slot(1600));
        trim.begin(Slot(0), None, true, 0);
        trim.cancel();
        assert_eq!(trim.due_step(1000), None);
        assert_eq!(trim.begin(Slot(100), None, true, 1000), Some(Slot(0)));
    }
}
