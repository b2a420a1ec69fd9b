//! The polls and the people who are joined, for all tabs together.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::board::Board;
use super::frames::{OpenPoll, PastPoll, People, Silent, ToPage, shown};
use super::nodes::now_ms;
use super::people;
use crate::cluster::Cluster;
use crate::services::poll::client::{Error, PollClient, Terms};
use crate::services::poll::{Poll, PollId, Tally};

/// The shortest and the longest time between two questions.
const LOOK: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

/// The number of closed polls that pages show.
const PAST: usize = 3;

/// The open polls, and the last closed ones.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Polls {
    open: Vec<Poll>,
    past: Vec<PastPoll>,
}

impl Polls {
    /// Returns the polls as this person sees them.
    pub(super) fn frame(&self, name: &str) -> ToPage {
        let now = now_ms();
        let open = self.open.iter().map(|poll| {
            let own = poll.answers.get(name.as_bytes());
            OpenPoll {
                id: poll.id.0,
                question: shown(&poll.question),
                asked: poll.asked(),
                voted: poll.voted(),
                left: poll.closes_ms.map(|closes| closes.saturating_sub(now)),
                mine: own.is_some(),
                answer: own.copied().flatten(),
            }
        });
        ToPage::Polls { open: open.collect(), past: self.past.clone() }
    }
}

/// Asks for polls and people once a second, and soon after each notification.
pub(super) async fn watch(
    cluster: Cluster,
    publish: watch::Sender<Arc<Polls>>,
    publish_people: Arc<watch::Sender<Board<People>>>,
    publish_silent: Arc<watch::Sender<Board<Silent>>>,
    news: Arc<Notify>,
) {
    // A session that only asks needs no lease.
    let client = PollClient::open(&cluster, Terms { ttl: Duration::ZERO, ..Terms::default() });
    let mut past = Past::default();
    while !publish.is_closed() {
        // Without an answer, the pages keep what they show, and report that it may be old.
        let silent = match look(&client, &mut past).await {
            Ok((polls, joined)) => {
                let polls = Arc::new(polls);
                publish.send_if_modified(|shown| {
                    let is_news = *shown != polls;
                    *shown = polls;
                    is_news
                });
                people::publish(&publish_people, joined.iter().map(|name| shown(name)));
                false
            }
            Err(_) => true,
        };
        publish_silent.send_if_modified(|it| it.set(Silent { polls: silent, ..**it }));
        sleep(LOOK.0).await;
        let _ = timeout(LOOK.1, news.notified()).await;
    }
}

/// The closed polls before the first open one.
#[derive(Default)]
struct Past {
    last: Vec<PastPoll>,
    up_to: PollId,
}

async fn look(client: &PollClient, past: &mut Past) -> Result<(Polls, Vec<Bytes>), Error> {
    let (mut open, mut closed) = (Vec::new(), Vec::new());
    let mut after = Some(past.up_to);
    while let Some(from) = after {
        let (rows, next) = client.list(from).await?;
        for row in rows {
            match row.tally {
                Some(tally) => {
                    closed.push(result(&row.question, &tally));
                    if open.is_empty() {
                        past.up_to = row.poll;
                        past.last.append(&mut closed);
                        past.last.drain(..past.last.len().saturating_sub(PAST));
                    }
                }
                None => open.extend(client.show(row.poll).await?),
            }
        }
        after = next;
    }
    let joined = client.joined().await?.into_iter().map(|(name, _)| name).collect();
    let past = past.last.iter().cloned().chain(closed).rev().take(PAST).collect();
    Ok((Polls { open, past }, joined))
}

fn result(question: &[u8], tally: &Tally) -> PastPoll {
    let Tally { poll, yes, no, abstained } = *tally;
    PastPoll { id: poll.0, question: shown(question), yes, no, abstained }
}
