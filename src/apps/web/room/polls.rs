//! Fetches the polls and the joined names, on behalf of all tabs.
//!
//! There are two kinds of polls. In the poll service, only names that had joined when a poll opened
//! can vote. In the room's polls, on `all` clusters, anybody can vote. Both kinds number their
//! polls from 1, so on `all` clusters pages see the poll service's ids with an offset.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::cached::Cached;
use super::frames::{OpenPoll, PastPoll, Unreachable};
use super::people::Presence;
use super::person::Person;
use super::text::shown;
use crate::cluster::Cluster;
use crate::server::now_ms;
use crate::services::all::client::RoomClient;
use crate::services::all::messages::PAGE_POLLS_MAX;
use crate::services::all::{self, Query};
use crate::services::poll::client::{PollClient, Terms};
use crate::services::poll::messages::NAMES_MAX;
use crate::services::poll::{Poll, PollId, Row, Tally};

/// The minimum delay between refreshes, and the maximum further wait for a notification.
const REFRESH_DELAY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

/// The number of closed polls of each kind that pages get unrequested.
const PAST_MAX: usize = 3;

/// The number of polls of the poll service in one page of results.
const RESULTS_MAX: u64 = 20;

/// The offset of the poll service's ids on `all` clusters.
const SERVICE_IDS: u64 = 1 << 40;

/// The timeout of a query for the room's polls.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const LATE: &str = "Only people who were in the room when this poll opened can vote.";

/// A vote in the poll service: the poll, the name, and the hash that identifies the browser.
pub(super) type CastVote = (PollId, Bytes, [u8; 32]);

/// The state of the polls at one time.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Snapshot {
    open: Vec<Poll>,
    open_in_room: Vec<all::Poll>,
    past: Vec<PastPoll>,
    /// The newest poll of the poll service.
    last: PollId,
    /// The number of people, if a poll of the room is open.
    present: u64,
}

#[derive(Debug)]
pub(super) struct Polls {
    /// A read-only session; `None` without a poll service.
    client: Option<PollClient>,
    room: Option<RoomClient>,
    /// The offset of the poll service's ids: [`SERVICE_IDS`] if the room has polls too, or else 0.
    offset: u64,
    /// Whether the poll service runs on an `all` cluster, where the room owns the names.
    pub(super) has_owned_names: bool,
    pub(super) snapshot: watch::Sender<Snapshot>,
    /// The joined names, and the time just before they were queried.
    joined: watch::Sender<Option<(Instant, BTreeSet<Bytes>)>>,
    /// Notified when the polls may have changed.
    pub(super) changed: Arc<Notify>,
    /// The votes in open polls that came through this gateway. Anybody can join under any name in
    /// the poll service, so an answer is shown only to the browser that gave it.
    cast_votes: Mutex<BTreeSet<CastVote>>,
}

impl Polls {
    pub(super) fn new(
        cluster: Option<&Cluster>,
        room: Option<RoomClient>,
        changed: Arc<Notify>,
    ) -> Polls {
        let terms = Terms { ttl: Duration::ZERO, ..Terms::default() };
        Polls {
            client: cluster.map(|cluster| PollClient::open(cluster, terms)),
            offset: if room.is_some() { SERVICE_IDS } else { 0 },
            has_owned_names: cluster.is_some_and(Cluster::runs_all),
            room,
            snapshot: watch::Sender::default(),
            joined: watch::Sender::default(),
            changed,
            cast_votes: Mutex::default(),
        }
    }

    pub(super) fn cast_votes(&self) -> MutexGuard<'_, BTreeSet<CastVote>> {
        self.cast_votes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the name is free to join, according to a list of names fetched after `since`.
    pub(super) fn seems_free(&self, name: &Bytes, since: Instant) -> bool {
        self.joined.borrow().as_ref().is_some_and(|(at, joined)| {
            *at > since && joined.len() < NAMES_MAX && !joined.contains(name)
        })
    }

    /// Converts a page's poll id to an id of the poll service; `None` for a poll of the room.
    pub(super) fn in_service(&self, id: u64) -> Option<PollId> {
        id.checked_sub(self.offset).map(PollId)
    }

    /// Returns the open and the last closed polls as this person sees them.
    pub(super) fn seen_by(&self, person: &Person) -> (Vec<OpenPoll>, Vec<PastPoll>) {
        let (snapshot, now) = (self.snapshot.borrow(), now_ms());
        let name = Bytes::from(person.name.clone().unwrap_or_default());
        let of_room = snapshot.open_in_room.iter().map(|poll| {
            let choice = person.votes.get(&poll.id).copied();
            let why = if name.is_empty() {
                Some("Enter your name before voting.".to_owned())
            } else {
                person.check_vote(poll.id.0).err()
            };
            let is_asker = person.claim.is_some() && poll.asker_claim() == person.claim;
            OpenPoll {
                id: poll.id.0,
                question: shown(poll.question.as_bytes()),
                choices: choices(poll),
                asker: Some(shown(&poll.asker)),
                claim: poll.asker_claim().map(|claim| claim.0.0),
                moderator: poll.is_by_moderator(),
                latecomers: true,
                asked: snapshot.present.max(poll.voted),
                voted: poll.voted,
                left: poll.closes_ms.map(|closes| closes.saturating_sub(now)),
                unchecked: person.awaits_name,
                mine: why.is_none(),
                why,
                answered: choice.is_some(),
                choice,
                closable: person.is_moderator || is_asker,
            }
        });
        let of_service = snapshot.open.iter().map(|poll| {
            let own = poll.answers.get(&name);
            let is_own = self.cast_votes().contains(&(poll.id, name.clone(), person.browser));
            let answer = own.copied().flatten().filter(|_| is_own);
            let id = poll.id.0 + self.offset;
            let why = own.map_or_else(|| Some(LATE.to_owned()), |_| person.check_vote(id).err());
            OpenPoll {
                id,
                question: shown(&poll.question),
                asked: poll.asked(),
                voted: poll.voted(),
                left: poll.closes_ms.map(|closes| closes.saturating_sub(now)),
                unchecked: person.awaits_name,
                mine: why.is_none(),
                why,
                answered: own.is_some_and(Option::is_some),
                choice: answer.map(|yes| u8::from(!yes)),
                closable: person.is_moderator,
                ..OpenPoll::default()
            }
        });
        (of_room.chain(of_service).collect(), snapshot.past.clone())
    }

    /// Refreshes the polls and the people about once a second, and soon after each notification.
    pub(super) async fn watch(
        self: Arc<Polls>,
        presence: Arc<Presence>,
        publish_unreachable: Arc<watch::Sender<Cached<Unreachable>>>,
    ) {
        let Some(client) = &self.client else { return };
        let mut past = Past::default();
        loop {
            let asked_at = Instant::now();
            // If the refresh fails, pages keep their data and mark it as possibly stale.
            let seen = self.fetch(client, &mut past).await;
            publish_unreachable
                .send_if_modified(|it| it.set(Unreachable { polls: seen.is_none(), ..**it }));
            if let Some((snapshot, joined)) = seen {
                self.cast_votes().retain(|(poll, ..)| *poll > past.up_to);
                self.snapshot.send_if_modified(|shown| {
                    let has_changed = *shown != snapshot;
                    *shown = snapshot;
                    has_changed
                });
                presence.set_joined(joined.iter().map(|name| shown(name)));
                self.joined.send_replace(Some((asked_at, joined)));
            }
            sleep(REFRESH_DELAY.0).await;
            let _ = timeout(REFRESH_DELAY.1, self.changed.notified()).await;
        }
    }

    async fn fetch(
        &self,
        client: &PollClient,
        past: &mut Past,
    ) -> Option<(Snapshot, BTreeSet<Bytes>)> {
        let (mut seen, mut closed) =
            (Snapshot { last: past.up_to, ..Snapshot::default() }, Vec::new());
        let mut after = Some(past.up_to);
        while let Some(from) = after {
            let (rows, next) = client.list(from).await.ok()?;
            for row in rows {
                seen.last = row.poll;
                let Some(result) = self.service_result(&row) else {
                    seen.open.extend(client.show(row.poll).await.ok()?);
                    continue;
                };
                closed.push(result);
                if seen.open.is_empty() {
                    past.up_to = row.poll;
                    past.last.append(&mut closed);
                    past.last.drain(..past.last.len().saturating_sub(PAST_MAX));
                }
            }
            after = next;
        }
        let joined = client.joined().await.ok()?;
        let open = self.of_room(&Query::OpenPolls).await?;
        let mut newest = self.with_results(None, PAST_MAX).await?;
        // The newest polls are those that opened last. An older one can have the latest result.
        for id in &past.shown_of_room {
            if open.iter().chain(&newest).all(|poll| poll.id != *id) {
                newest.extend(self.of_room(&Query::Poll(*id)).await?);
            }
        }
        (seen.open_in_room, seen.past) = open_and_closed(open, &newest);
        past.shown_of_room = seen.open_in_room.iter().map(|poll| poll.id).collect();
        past.shown_of_room.extend(seen.past.iter().map(|poll| PollId(poll.id)));
        if !seen.open_in_room.is_empty() {
            seen.present = joined.len() as u64;
        }
        seen.past.extend(past.last.iter().cloned().chain(closed).rev().take(PAST_MAX));
        Some((seen, joined.into_iter().map(|(name, _)| name).collect()))
    }

    async fn of_room(&self, query: &Query) -> Option<Vec<all::Poll>> {
        let Some(room) = &self.room else { return Some(Vec::new()) };
        room.0.within(QUERY_TIMEOUT, room.polls(query)).await?.ok()
    }

    /// Returns the room's polls below an id, newest first, until `count` of them are closed. Open
    /// polls can fill whole pages.
    async fn with_results(
        &self,
        mut before: Option<PollId>,
        count: usize,
    ) -> Option<Vec<all::Poll>> {
        let mut polls = Vec::new();
        loop {
            let page = self.of_room(&Query::Polls { before }).await?;
            let is_last = page.len() < PAGE_POLLS_MAX;
            polls.extend(page);
            if is_last || polls.iter().filter(|poll| poll.outcome.is_some()).count() >= count {
                return Some(polls);
            }
            before = polls.last().map(|poll| poll.id);
        }
    }

    /// Returns a page of closed polls and the cursor of the next page, and waits out an outage. The
    /// room's polls come before those of the poll service.
    pub(super) async fn results(&self, before: Option<u64>) -> (Vec<PastPoll>, Option<u64>) {
        loop {
            if let Some(page) = self.page(before).await {
                return page;
            }
            sleep(REFRESH_DELAY.1).await;
        }
    }

    async fn page(&self, before: Option<u64>) -> Option<(Vec<PastPoll>, Option<u64>)> {
        let Some(client) = &self.client else { return Some((Vec::new(), None)) };
        let end = self.snapshot.borrow().last.0 + 1;
        if before.unwrap_or(0) < self.offset {
            let polls = self.with_results(before.map(PollId), 1).await?;
            let next = polls.last().map(|poll| poll.id.0).filter(|id| *id > 1);
            let next = next.or((end > 1).then_some(end + SERVICE_IDS));
            return Some((polls.iter().filter_map(room_result).collect(), next));
        }
        let before = before.map_or(end, |before| before - self.offset);
        let first = before.saturating_sub(RESULTS_MAX).max(1);
        let (mut past, mut after) = (Vec::new(), Some(PollId(first - 1)));
        while let Some(from) = after.filter(|after| after.0 + 1 < before) {
            let (rows, next) = client.list(from).await.ok()?;
            let rows = rows.iter().filter(|row| row.poll.0 < before);
            past.extend(rows.filter_map(|row| self.service_result(row)));
            after = next;
        }
        past.reverse();
        Some((past, (first > 1).then(|| first + self.offset)))
    }

    fn service_result(&self, row: &Row) -> Option<PastPoll> {
        let Tally { poll, yes, no, abstained } = row.tally?;
        let (id, question, counts) = (poll.0 + self.offset, shown(&row.question), vec![yes, no]);
        Some(PastPoll { id, question, counts, yes, no, abstained, ..PastPoll::default() })
    }

    /// Closes a poll of the poll service.
    pub(super) async fn close(&self, poll: PollId) -> Result<(), String> {
        let client = self.client.as_ref().ok_or("Polls are not available in this room.")?;
        let unanswered = |_| "The poll service is not responding. Try again later.";
        client.close(poll).await.map_err(unanswered)?.ok_or("This poll does not exist.")?;
        self.changed.notify_one();
        Ok(())
    }
}

/// The findings of earlier refreshes.
#[derive(Default)]
struct Past {
    /// The last closed polls of the poll service before the first open one, and their highest id.
    last: Vec<PastPoll>,
    up_to: PollId,
    /// The room's open and closed polls in the last snapshot.
    shown_of_room: Vec<PollId>,
}

/// Returns the room's open polls and its latest results, from the responses to two queries.
/// `newest` must be the later response.
fn open_and_closed(
    mut open: Vec<all::Poll>,
    newest: &[all::Poll],
) -> (Vec<all::Poll>, Vec<PastPoll>) {
    let mut closed: Vec<PastPoll> = newest.iter().filter_map(room_result).collect();
    // A poll that closed between the two queries is in both responses.
    open.retain(|poll| closed.iter().all(|result| result.id != poll.id.0));
    closed.sort_by_key(|poll| std::cmp::Reverse(poll.closed));
    closed.truncate(PAST_MAX);
    (open, closed)
}

fn choices(poll: &all::Poll) -> Vec<String> {
    poll.choices.iter().map(|choice| shown(choice.as_bytes())).collect()
}

fn room_result(poll: &all::Poll) -> Option<PastPoll> {
    let outcome = poll.outcome.as_ref()?;
    let (yes, no) = match outcome.counts[..] {
        [yes, no] if poll.choices.is_empty() => (yes, no),
        _ => (0, 0),
    };
    Some(PastPoll {
        id: poll.id.0,
        question: shown(poll.question.as_bytes()),
        choices: choices(poll),
        asker: Some(shown(&poll.asker)),
        moderator: poll.is_by_moderator(),
        counts: outcome.counts.clone(),
        closed: Some(outcome.closed_ms),
        yes,
        no,
        abstained: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Slot;
    use crate::services::all::messages::{ClosedBy, Outcome};

    fn open(id: u64) -> all::Poll {
        all::Poll {
            id: PollId(id),
            slot: Slot(id),
            asker: Bytes::from_static(b"ann"),
            claim: None,
            question: "Lunch?".to_owned(),
            choices: Vec::new(),
            opened_ms: 0,
            closes_ms: None,
            voted: 0,
            outcome: None,
        }
    }

    /// Fails if a poll is listed as both open and closed, or if a poll that is still open is lost.
    #[test]
    fn a_poll_that_closes_between_the_queries_is_listed_only_as_closed() {
        let outcome = Outcome { closed_ms: 1, closed_by: ClosedBy::Asker, counts: vec![0, 0] };
        let newest = [open(3), all::Poll { outcome: Some(outcome), ..open(2) }];
        let (still_open, closed) = open_and_closed(vec![open(1), open(2), open(3)], &newest);
        assert_eq!(still_open, [open(1), open(3)]);
        assert_eq!(Vec::from_iter(closed.iter().map(|poll| poll.id)), [2]);
    }
}
