//! The table of slots, in which routine slots, and like slots without a request, share a row.

use std::collections::VecDeque;

use serde::Serialize;

use crate::paxos::{Ballot, Slot};

/// The maximum number of rows. The table keeps the last ones.
const ROWS_MAX: usize = 5000;

/// The maximum number of routine rows in a sequence. More of them are folded into one.
const ROUTINE_ROWS_MAX: usize = 12;

/// The row of one slot, or of consecutive slots.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SlotRow {
    /// The step of the first proposal.
    pub(super) t: Option<u64>,
    pub(super) first: Slot,
    pub(super) last: Slot,
    /// The decided value, and the ballot that decided it.
    pub(super) value: Option<String>,
    pub(super) ballot: Option<String>,
    /// The value of the last slot, if the row is folded.
    pub(super) last_value: Option<String>,
    pub(super) why: String,
    pub(super) violations: Vec<Violation>,
    /// The ballot of a routine slot: one that had a single, new proposal, and was decided by it.
    #[serde(skip)]
    pub(super) routine_in: Option<Ballot>,
    /// Whether a client's request was proposed in the slot. Different requests can look the same.
    #[serde(skip)]
    pub(super) has_request: bool,
}

/// A broken guarantee of a slot, which the page shows from step `t` on.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Violation {
    pub(super) t: Option<u64>,
    pub(super) text: &'static str,
}

#[derive(Clone, Debug, Default)]
pub(super) struct SlotTable {
    pub(super) rows: VecDeque<SlotRow>,
    /// Whether the first rows are dropped.
    pub(super) is_cut: bool,
}

impl SlotTable {
    /// Adds the row of the next slot.
    pub(super) fn push(&mut self, row: SlotRow) {
        let routine_in = row.routine_in;
        match self.rows.back_mut() {
            Some(folded) if folded.last_value.is_some() && folded.routine_in == routine_in => {
                folded.last = row.last;
                folded.last_value = row.value;
            }
            Some(same) if !row.has_request && same.value == row.value && same.why == row.why => {
                same.last = row.last;
            }
            _ => self.rows.push_back(row),
        }
        if let Some(ballot) = routine_in {
            self.fold_routine(ballot);
        }
        if self.rows.len() > ROWS_MAX {
            self.rows.pop_front();
            self.is_cut = true;
        }
    }

    /// Folds the last rows into one if too many of them are routine in this ballot.
    fn fold_routine(&mut self, ballot: Ballot) {
        let count = self.rows.iter().rev().take_while(|row| row.routine_in == Some(ballot)).count();
        if count <= ROUTINE_ROWS_MAX {
            return;
        }
        let later = self.rows.split_off(self.rows.len() - count + 1);
        if let Some(first) = self.rows.back_mut()
            && let Some(last) = later.back()
        {
            first.last = last.last;
            first.last_value.clone_from(&last.value);
            first.why = format!(
                "In ballot {ballot}, node {} proposed each of these values. A majority voted for \
                 each, so they were decided.",
                ballot.node.0
            );
        }
    }
}
