//! Answers to queries about polls, one page at a time.
//!
//! The archive holds the closed polls that precede the first open poll, in order of their ids. All
//! other polls are in memory. The archive has no index by id, so lookups use a binary search.

use bytes::Bytes;

use super::Polls;
use super::{Poll, PollId, Row, Settled};
use crate::paxos::Slot;
use crate::rsm::archive::Pages;
use crate::services::poll::messages::{Answer, PAGE_BYTES_MAX, Question, ServiceMessage};
use crate::wire::codec;

impl Polls {
    /// Answers a query, with the service's own archive entries from `archive`.
    pub(crate) fn query_in(&self, query: &[u8], archive: &impl Pages) -> Vec<u8> {
        let answer = Question::decode(query).map(|question| self.answer(question, archive));
        codec::encode(&answer.unwrap_or(Answer::Unreadable))
    }

    /// Whether an archive entry has a result that an asked name is not known to have stored.
    pub(crate) fn owes(&self, entry: &[u8]) -> bool {
        let is_owed = |poll: &Poll| {
            let mut members = poll.answers.keys().map(|name| self.joined.get(name));
            members.any(|member| member.is_none_or(|member| member.confirmed < poll.id))
        };
        Settled::decode(entry).is_some_and(|settled| settled.0.iter().any(is_owed))
    }

    fn answer(&self, question: Question, archive: &impl Pages) -> Answer {
        match question {
            Question::Show { poll } => Answer::Show(self.show(poll, archive)),
            Question::List { after } => self.list(after, archive),
            Question::Results { name, after } => self.results(&name, after, archive),
            Question::Open { name } => {
                let open = self.polls.values().filter(|poll| poll.closed.is_none());
                let asks =
                    |poll: &&Poll| name.as_ref().is_none_or(|name| poll.answers.contains_key(name));
                Answer::Open(open.filter(asks).map(|poll| poll.row(name.as_ref())).collect())
            }
            Question::Joined => Answer::Joined(self.joined.clone()),
            Question::Office => Answer::Office(self.roles.clone()),
        }
    }

    fn show(&self, id: PollId, archive: &impl Pages) -> Option<Poll> {
        if let Some(poll) = self.polls.get(&id) {
            return Some(poll.clone());
        }
        if id > self.settled() {
            return None;
        }
        let before = PollId(id.0.checked_sub(1)?);
        page_after(before, archive, 1).into_iter().find(|poll| poll.id == id)
    }

    fn list(&self, after: PollId, archive: &impl Pages) -> Answer {
        let (mut rows, seen) = self.rows_of_archive(after, archive, |poll| Some(poll.row(None)));
        if seen < self.settled() {
            return Answer::Page { rows, next: (seen > after).then_some(seen) };
        }
        let others = self.polls.values().filter(|poll| poll.id > seen);
        rows.extend(others.map(|poll| poll.row(None)));
        Answer::Page { rows, next: None }
    }

    /// Returns the results of the polls that asked this name, up to the first open poll. Stopping
    /// there lets a client resume after its last stored result without missing any.
    fn results(&self, name: &Bytes, after: PollId, archive: &impl Pages) -> Answer {
        let row = |poll: &Poll| poll.answers.contains_key(name).then(|| poll.row(Some(name)));
        let (mut rows, seen) = self.rows_of_archive(after, archive, row);
        if seen < self.settled() {
            return Answer::Page { rows, next: (seen > after).then_some(seen) };
        }
        let closed = self.polls.values().filter_map(row).take_while(|row| row.tally.is_some());
        rows.extend(closed.filter(|row| row.poll > seen));
        Answer::Page { rows, next: None }
    }

    /// Reads one page of the archive. Returns the rows and the last poll that was read.
    fn rows_of_archive(
        &self,
        after: PollId,
        archive: &impl Pages,
        row: impl Fn(&Poll) -> Option<Row>,
    ) -> (Vec<Row>, PollId) {
        if after >= self.settled() {
            return (Vec::new(), after);
        }
        let polls = page_after(after, archive, PAGE_BYTES_MAX);
        // A backup of damaged stores may lack the last results, which must not hide later polls.
        if polls.is_empty() && slot_after(after, archive) >= archive.end() {
            return (Vec::new(), self.settled());
        }
        let seen = polls.last().map_or(after, |poll| poll.id);
        (polls.iter().filter_map(row).collect(), seen)
    }
}

/// Returns the archived polls after `id`, from as many entries as fit into `bytes_max`.
fn page_after(id: PollId, archive: &impl Pages, bytes_max: usize) -> Vec<Poll> {
    let entries = archive.page(slot_after(id, archive), bytes_max);
    let polls = entries.iter().filter_map(|(_, body)| Settled::decode(body));
    polls.flat_map(|settled| settled.0).filter(|poll| poll.id > id).collect()
}

/// Binary-searches the archive for the slot from which to read the polls after `id`.
fn slot_after(id: PollId, archive: &impl Pages) -> Slot {
    let (mut low, mut high) = (0, archive.end().0);
    while low < high {
        let middle = low + (high - low) / 2;
        let entry = archive.page(Slot(middle), 1).into_iter().next();
        let settled = entry.and_then(|(slot, body)| Some((slot, Settled::decode(&body)?)));
        match settled {
            Some((slot, Settled(polls))) if polls.last().is_none_or(|poll| poll.id <= id) => {
                low = slot.0 + 1;
            }
            Some(_) | None => high = middle,
        }
    }
    Slot(low)
}
