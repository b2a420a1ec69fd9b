//! A tab's session with the poll service, which joins under the user's name and votes.
//!
//! The poll service gives each name to one session. A tab that loses its name to another window
//! rejoins once the name is free. Requests queue in order until the service answers.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::frames::{ActionId, ToPage};
use super::polls::{CastVote, LATE, Polls};
use super::session;
use super::socket::Out;
use crate::cluster::{Cluster, Service};
use crate::services::poll::client::{Error, PollClient, Terms, Vote};
use crate::services::poll::messages::{
    FOR_MS_MAX, NAME_BYTES_MAX, NAMES_MAX, QUESTION_BYTES_MAX, ServiceMessage,
};
use crate::services::poll::{Ask, PollId, Refusal, Said, Told};

/// The interval between retries while no majority answers.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for ending the session. After a timeout, the session expires by itself.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

const WAITING_MAX: usize = 64;

pub(super) const HAS_VOTED: &str =
    "Someone has already voted with this name or from this browser. Only the first vote counts.";

/// A user's request to the poll service.
#[derive(Debug)]
pub(super) enum VoterRequest {
    /// Sets or clears the user's name. With `takes_over`, takes the name from any other window.
    Name { name: Option<Bytes>, takes_over: bool },
    /// Votes in a yes/no poll.
    Vote { id: ActionId, poll: PollId, yes: bool },
    /// Opens a yes/no poll.
    Open { id: ActionId, question: Bytes, seconds: u64 },
}

#[derive(Debug)]
pub(super) struct Voter<'a> {
    cluster: &'a Cluster,
    polls: &'a Polls,
    out: &'a Out,
    /// The hash that identifies the browser.
    browser: [u8; 32],
    /// The session, opened for the first request.
    client: Option<PollClient>,
    name: Option<Bytes>,
    /// The last time at which this tab joined, or checked whether its name is free. Lists of names
    /// from before this time are ignored, so that a stale list does not make every tab query.
    checked_at: Instant,
    /// Whether the page knows that another window has the name.
    is_elsewhere: bool,
    /// The requests that the poll service has not answered yet.
    waiting: VecDeque<VoterRequest>,
}

impl<'a> Voter<'a> {
    pub(super) fn new(
        (cluster, polls): (&'a Cluster, &'a Polls),
        browser: [u8; 32],
        out: &'a Out,
    ) -> Voter<'a> {
        Voter {
            cluster,
            polls,
            out,
            browser,
            client: None,
            name: None,
            checked_at: Instant::now(),
            is_elsewhere: false,
            waiting: VecDeque::new(),
        }
    }

    /// Executes the user's requests, and reports their outcomes and any name takeover to the page.
    pub(super) async fn run(&mut self, mut requests: mpsc::Receiver<VoterRequest>) {
        self.waiting.extend(requests.recv().await);
        let mut retry = interval(RETRY_INTERVAL);
        retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.client.take_if(|client| client.is_over());
            let open = || PollClient::open(self.cluster, Terms::default());
            let client = self.client.get_or_insert_with(open);
            let notice = tokio::select! {
                Some(request) = requests.recv(), if self.waiting.len() < WAITING_MAX => {
                    self.waiting.push_back(request);
                    None
                }
                notice = client.recv() => Some(notice),
                _ = retry.tick() => None,
            };
            match notice {
                Some(Told::TakenOver) => self.report_elsewhere(true).await,
                Some(Told::Asked { .. } | Told::Voted { .. } | Told::Result(_)) => {
                    self.polls.changed.notify_one();
                }
                Some(Told::Office(_)) | None => {}
            }
            if self.execute_queued().await == Err(Error::Over) {
                // The session has expired, so the next iteration opens a new one.
                self.client = None;
            }
        }
    }

    /// Ends the session, which frees the name at once.
    pub(super) async fn leave(self) {
        if let Some(client) = self.client {
            let _ = timeout(LEAVE_TIMEOUT, client.end()).await;
            self.polls.changed.notify_one();
        }
    }

    async fn report_elsewhere(&mut self, is_elsewhere: bool) {
        // On an `all` cluster, both windows are the same person, and both can vote.
        if !self.polls.has_owned_names && self.is_elsewhere != is_elsewhere {
            self.is_elsewhere = is_elsewhere;
            self.out.send(&if is_elsewhere { ToPage::Elsewhere } else { ToPage::Here }).await;
        }
    }

    fn client(&self) -> Result<&PollClient, Error> {
        self.client.as_ref().ok_or(Error::Over)
    }

    /// Executes the queued requests in order, and stops at the first that gets no answer.
    async fn execute_queued(&mut self) -> Result<(), Error> {
        while let Some(request) = self.waiting.pop_front() {
            match self.execute(&request).await {
                Ok(outcome) => {
                    self.polls.changed.notify_one();
                    match request {
                        VoterRequest::Vote { id, .. } | VoterRequest::Open { id, .. } => {
                            self.out.done(id, outcome).await;
                        }
                        VoterRequest::Name { .. } => self.out.sorry(outcome).await,
                    }
                }
                Err(error) => {
                    self.waiting.push_front(request);
                    return Err(error);
                }
            }
        }
        if self.name.as_ref().is_some_and(|name| self.polls.seems_free(name, self.checked_at)) {
            self.join_if_free().await?;
        }
        Ok(())
    }

    async fn join_if_free(&mut self) -> Result<(), Error> {
        self.checked_at = Instant::now();
        let joined = self.client()?.joined().await?;
        if !joined.iter().any(|(name, _)| Some(name) == self.name.as_ref()) {
            self.join().await?.ok();
            self.polls.changed.notify_one();
        }
        Ok(())
    }

    async fn join(&mut self) -> Result<Result<(), String>, Error> {
        let Some(name) = &self.name else {
            return Ok(Err("Enter your name before voting.".to_owned()));
        };
        let outcome = self.client()?.join(name).await?;
        self.checked_at = Instant::now();
        match outcome {
            Ok(()) => self.report_elsewhere(false).await,
            Err(Refusal::TooManyNames) => {}
            Err(_) => self.name = None,
        }
        Ok(outcome.map_err(refused))
    }

    /// Executes a request. The outer error means that the request must be retried.
    async fn execute(&mut self, request: &VoterRequest) -> Result<Result<(), String>, Error> {
        match request {
            VoterRequest::Name { name, takes_over } => {
                self.name.clone_from(name);
                self.is_elsewhere = !takes_over;
                if name.is_none() {
                    self.client()?.ask(&Ask::Leave).await?;
                }
                let outcome =
                    if name.is_some() && *takes_over { self.join().await? } else { Ok(()) };
                // Polls of the room need no joined name.
                Ok(if self.polls.has_owned_names { Ok(()) } else { outcome })
            }
            VoterRequest::Vote { poll, yes, .. } => self.vote(*poll, *yes).await,
            VoterRequest::Open { id, question, seconds } => {
                let for_ms = Some(seconds.saturating_mul(1000));
                let open = Ask::Open { question: question.clone(), for_ms }.encode();
                let carrier = self.client()?.carrier();
                let opening = session::once((Service::Poll.name(), carrier), id, open);
                let time_limit = Terms::default().patience;
                let reply =
                    timeout(time_limit, opening).await.map_err(|_| Error::Silent(time_limit))?;
                let reply = match reply {
                    Ok(reply) => reply.body.as_deref().and_then(Said::decode),
                    Err(error) => return Ok(Err(format!("Reason: {error}."))),
                };
                Ok(if let Some(Said::Refused(why)) = reply { Err(refused(why)) } else { Ok(()) })
            }
        }
    }

    async fn vote(&mut self, id: PollId, yes: bool) -> Result<Result<(), String>, Error> {
        let refuse = |why: &str| Ok(Err(why.to_owned()));
        let Some(name) = self.name.clone() else { return refuse("Enter your name before voting.") };
        let Some(poll) = self.client()?.show(id).await? else { return refuse(LATE) };
        let cast = (id, name.clone(), self.browser);
        match poll.answers.get(&name) {
            None => return refuse(LATE),
            Some(Some(_)) if self.polls.cast_votes().contains(&cast) => return Ok(Ok(())),
            // Refuse even an equal vote: accepting it would reveal the other browser's choice.
            Some(Some(_)) => return refuse(HAS_VOTED),
            Some(None) => {}
        }
        let is_of_browser = |(poll, _, browser): &CastVote| (*poll, *browser) == (id, self.browser);
        let has_voted = self.polls.cast_votes().iter().any(|it| is_of_browser(it) && it.1 != name);
        if has_voted && self.polls.has_owned_names {
            return refuse(HAS_VOTED);
        }
        // Record the vote first, since it may be applied even if the reply is lost.
        self.polls.cast_votes().insert(cast.clone());
        let mut vote = self.client()?.vote(id, yes).await?;
        if vote == Vote::NotJoined && !self.is_elsewhere && self.join().await?.is_ok() {
            vote = self.client()?.vote(id, yes).await?;
        }
        if vote != Vote::Recorded(yes) {
            self.polls.cast_votes().remove(&cast);
        }
        match vote {
            Vote::Recorded(first) if first == yes => Ok(Ok(())),
            Vote::Recorded(_) => refuse(HAS_VOTED),
            Vote::NotJoined => refuse("Your name is being used to vote in another window."),
            Vote::Late => {
                let tally = self.client()?.show(id).await?.and_then(|poll| poll.tally());
                let result = tally.map(|it| format!(": {} yes, {} no", it.yes, it.no));
                refuse(&format!("The poll has already closed{}.", result.unwrap_or_default()))
            }
        }
    }
}

fn refused(refusal: Refusal) -> String {
    match refusal {
        Refusal::TooManyNames => {
            format!("The limit of {NAMES_MAX} voters has been reached. You can still watch.")
        }
        Refusal::EmptyName => "Enter your name before voting.".to_owned(),
        Refusal::LongName => {
            format!("Your name is too long (over {NAME_BYTES_MAX} bytes). Shorten it to vote.")
        }
        Refusal::EmptyQuestion => "The question must not be empty.".to_owned(),
        Refusal::LongQuestion => format!("Questions are limited to {QUESTION_BYTES_MAX} bytes."),
        Refusal::LongTime => format!("A poll can last at most {} days.", FOR_MS_MAX / 86_400_000),
        Refusal::TooManyPolls => "Too many polls are open.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_and_long_names_get_different_advice() {
        assert_eq!(refused(Refusal::EmptyName), "Enter your name before voting.");
        assert_eq!(
            refused(Refusal::LongName),
            "Your name is too long (over 64 bytes). Shorten it to vote."
        );
    }
}
