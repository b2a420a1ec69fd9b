//! Reads the last events of many topics as of one slot, however many pages they take.
//!
//! The pages of last events come from different times. The reader therefore goes on to read the
//! changes from the time of the first page to that of the last, and applies them. That range is
//! fixed, so writers cannot keep the read from finishing. It grows only if the reader passes an
//! event that was deleted or has expired since, and then up to the change that supersedes it.

use super::topics::{Answer, Change, Query, Scope, Selection};
use crate::paxos::Slot;

/// The progress of a read. It holds no data, so a gateway can hand it to its client as a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsistentRead {
    /// The name after which the next page of last events begins; `None` after the last page.
    pub(crate) after: Option<String>,
    /// The reader has all changes below this slot; `None` before the first page.
    pub(crate) position: Option<Slot>,
    /// The position from which the reader's state is consistent.
    pub(crate) until: Slot,
}

impl ConsistentRead {
    /// Begins with the names that come after this one.
    pub(crate) fn after(name: String) -> ConsistentRead {
        ConsistentRead { after: Some(name), position: None, until: Slot(0) }
    }

    /// Whether the reader has exactly the state below its position.
    pub(crate) fn is_finished(&self) -> bool {
        self.after.is_none() && self.position >= Some(self.until)
    }

    /// Returns the next query of an unfinished read.
    pub(crate) fn query(&self, topics: &Selection, scope: Scope) -> Query {
        let topics = topics.clone();
        match (self.after.clone(), scope) {
            (Some(after), Scope::All) => Query::Last { topics, after },
            (Some(after), Scope::Keys) => Query::Values { topics, after },
            (None, _) => Query::CatchUp { topics, scope, from: self.position.unwrap_or_default() },
        }
    }

    /// Advances, and returns the changes to apply in order; `None` for an unexpected answer.
    pub(crate) fn on_answer(&mut self, answer: Answer) -> Option<Vec<(Slot, Change)>> {
        let (settled, page) = match answer {
            Answer::Last { events, has_more, end } => {
                self.after = if has_more { Some(events.last()?.1.topic.clone()) } else { None };
                self.position.get_or_insert(end);
                self.until = end;
                return Some(events.into_iter().map(|(at, it)| (at, Change::Event(it))).collect());
            }
            Answer::CatchUp { page, settled } => (settled, page),
            _ => return None,
        };
        self.position = Some(page.next);
        self.until = self.until.max(settled).min(page.end);
        Some(page.changes)
    }
}
