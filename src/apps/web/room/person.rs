//! The user of a tab: the name, moderator rights, and all actions other than writing lines.
//!
//! Requests run one at a time. On an `all` cluster, the room's state machine checks names and
//! actions. Otherwise any name is accepted, and the tab's `voter` executes the poll actions.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{broadcast, mpsc, watch};

use super::Hub;
use super::admission::{Secret, Visitor};
use super::audit;
use super::earlier_users::Restrictions;
use super::frames::{Action, ActionId, ToPage, You};
use super::moderation;
use super::session;
use super::socket::Out;
use super::text::{check_name, check_no_key, shown};
use super::voter::{HAS_VOTED, VoterRequest};
use crate::net::limits::RateLimit;
use crate::paxos::Slot;
use crate::services::all::client::{self as room, RoomClient};
use crate::services::all::messages::{Holder, NewPoll};
use crate::services::all::{
    self, Actor, ClaimId, Command, Name, Proof, Query, Refusal, SecretHash,
};
use crate::services::poll::PollId;

/// The rate limit per tab for name changes, and separately for new polls.
const RATE_MAX: (u32, Duration) = (10, Duration::from_secs(60));

const NEEDS_ALL: &str = "This feature requires a cluster with service = \"all\" in its cluster \
    file.";

/// The maximum number of blocked names in `you`.
const BLOCKED_MAX: usize = 100;

const NEW_SECRET: &str =
    "The moderator secret has changed. Enter the new secret to continue moderating.";

/// The user's identity and votes, which determine how polls are shown to the user.
#[derive(Clone, Debug, Default)]
pub(super) struct Person {
    pub(super) name: Option<String>,
    /// Whether the name in the page's hello waits for its check.
    pub(super) awaits_name: bool,
    /// The hash that identifies the browser.
    pub(super) browser: [u8; 32],
    pub(super) claim: Option<ClaimId>,
    pub(super) is_moderator: bool,
    /// Whether a moderator secret waits for its check.
    pub(super) is_signing_in: bool,
    /// The person's choices in the open polls of the room.
    pub(super) votes: BTreeMap<PollId, u8>,
    /// The block and the votes of those who have signed out of this browser.
    pub(super) restrictions: Restrictions,
    /// Whether the browser has earlier users, and `restrictions` is not known yet.
    pub(super) awaits_restrictions: bool,
}

/// A request of a page: see [`FromPage`](super::frames::FromPage).
pub(super) enum Request {
    Name(String),
    Moderate(String),
    Names,
    Do(ActionId, Action),
}

/// Returns a visitor under a name, with the proof of ownership for an `all` cluster.
pub(super) fn actor(visitor: &Visitor, name: &str, is_moderator: bool) -> Actor {
    let proof = match visitor.login {
        Some(_) => Proof::Login,
        None => Proof::Secret(SecretHash(visitor.key.0)),
    };
    Actor { is_moderator, ..Actor::new(name, proof) }
}

/// Lets a browser act under the name of an author, which may be one of its earlier names. The nodes
/// check that the browser's secret owns the name. A login has no secret, so it keeps its own name.
fn as_author(by: Actor, author: Bytes) -> Actor {
    match by.proof {
        Proof::Secret(_) if !by.is_moderator => Actor { name: Name::new(author), ..by },
        _ => by,
    }
}

/// Checks the form of a visitor's name, unless it comes from a login.
pub(super) fn check_own_name(visitor: &Visitor, name: &str) -> Result<(), String> {
    if visitor.login.is_some() { Ok(()) } else { check_name(name) }
}

/// Capitalises an error message and appends a full stop.
pub(super) fn sentence(why: impl ToString) -> String {
    let mut text = why.to_string() + ".";
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

pub(super) struct UserActions<'a> {
    hub: &'a Hub,
    visitor: &'a Visitor,
    person: &'a watch::Sender<Person>,
    out: &'a Out,
    to_voter: mpsc::Sender<VoterRequest>,
    /// The secret that has made the user a moderator.
    moderator_secret: Option<Secret>,
    names: RateLimit,
    questions: RateLimit,
}

impl<'a> UserActions<'a> {
    pub(super) fn new(
        (hub, visitor): (&'a Hub, &'a Visitor),
        person: &'a watch::Sender<Person>,
        out: &'a Out,
        to_voter: mpsc::Sender<VoterRequest>,
    ) -> UserActions<'a> {
        let names = RateLimit::new(RATE_MAX.0, RATE_MAX.1);
        let questions = names.clone();
        UserActions {
            hub,
            visitor,
            person,
            out,
            to_voter,
            moderator_secret: None,
            names,
            questions,
        }
    }

    /// Checks the name of the page's hello, and then carries out its requests.
    pub(super) async fn run(
        mut self,
        (name, is_elsewhere): (&str, bool),
        mut requests: mpsc::Receiver<Request>,
    ) {
        let mut revocations = self.hub.lines.revocations.subscribe();
        if self.hub.room.is_some() {
            // Wait until the feed runs, so that no later revocation of a name is missed.
            self.hub.lines.end().await;
        }
        let name = self.visitor.login.as_deref().unwrap_or(name);
        let outcome = match name {
            "" => self.check_earlier_users().await,
            _ => self.take_name(name, false, !is_elsewhere).await,
        };
        self.person.send_if_modified(|person| {
            mem::take(&mut person.awaits_restrictions) | mem::take(&mut person.awaits_name)
        });
        self.report(outcome).await;
        loop {
            let (admission, secret) = (&self.hub.admission, self.moderator_secret);
            tokio::select! {
                // No waiting request may run with a replaced secret.
                biased;
                () = admission.until_moderator_is_replaced(secret), if secret.is_some() => {
                    self.set_moderator(Err(NEW_SECRET.to_owned())).await;
                }
                claims = revocations.recv() => self.on_revoked(claims).await,
                Some(request) = requests.recv() => self.on_request(request).await,
            }
        }
    }

    async fn on_request(&mut self, request: Request) {
        match request {
            Request::Name(name) => {
                let outcome = match (&self.visitor.login, limited(&mut self.names, "name changes"))
                {
                    (_, Err(why)) => Err(why),
                    (Some(login), _) => self.take_name(login, true, true).await,
                    (None, _) => self.take_name(&name, true, true).await,
                };
                self.report(outcome).await;
            }
            Request::Moderate(secret) => {
                let outcome = self.hub.admission.check_moderator(self.visitor, &secret).await;
                self.set_moderator(outcome).await;
            }
            Request::Names => {
                let outcome = match (&self.hub.room, self.moderator_secret) {
                    (Some(room), Some(_)) => moderation::send_names(room, self.out).await,
                    _ => Err(sentence(Refusal::NotModerator)),
                };
                self.out.sorry(outcome).await;
            }
            Request::Do(id, action) => {
                let logged = self.moderator_secret.and_then(|_| {
                    audit::log(self.person.borrow().name.as_deref(), self.visitor.address, &action)
                });
                if let Some(outcome) = self.act(&id, action).await.transpose() {
                    if let (Some(logged), Err(why)) = (logged, &outcome) {
                        logged.log_refusal(why);
                    }
                    self.out.done(id, outcome).await;
                }
            }
        }
    }

    /// Grants the rights of a moderator, or withdraws them for this reason.
    async fn set_moderator(&mut self, secret: Result<Secret, String>) {
        self.moderator_secret = secret.as_ref().ok().copied();
        self.person.send_modify(|person| {
            (person.is_moderator, person.is_signing_in) = (secret.is_ok(), false)
        });
        self.report(secret.map(drop)).await;
    }

    async fn on_revoked(&mut self, claims: Result<Arc<[ClaimId]>, broadcast::error::RecvError>) {
        let Person { claim: own, is_moderator, .. } = *self.person.borrow();
        let earlier = &self.visitor.earlier_users;
        let may_be_own = claims.ok().zip(own).is_none_or(|(claims, own)| {
            claims.contains(&own) || earlier.iter().any(|user| claims.contains(&user.claim()))
        });
        let outcome = if may_be_own { self.check_name_again().await } else { Ok(()) };
        if outcome.is_err() || is_moderator {
            self.report(outcome).await;
        }
    }

    /// Checks the user's name again, and drops it if it was revoked or claimed by somebody else.
    async fn check_name_again(&mut self) -> Result<(), String> {
        let Some(name) = self.person.borrow().name.clone() else { return Ok(()) };
        let outcome = self.identify(&name, false).await;
        if outcome.is_err() {
            self.person.send_modify(|person| {
                (person.name, person.claim, person.votes) = (None, None, BTreeMap::new());
            });
            self.send_to_voter(VoterRequest::Name { name: None, takes_over: true }).await;
        }
        outcome
    }

    /// Sends the user's identity to the page.
    async fn report(&self, outcome: Result<(), String>) {
        let Person { name, claim, is_moderator: moderator, .. } = self.person.borrow().clone();
        let names = match &self.hub.room {
            Some(room) if moderator => room.names().await.unwrap_or_default(),
            _ => Vec::new(),
        };
        let blocked = names.iter().filter(|(_, holder)| *holder == Holder::Blocked);
        let blocked = blocked.take(BLOCKED_MAX).map(|(name, _)| shown(&name.shown)).collect();
        let claim = claim.map(|claim| claim.0.0);
        self.out
            .send(&ToPage::You(You { name, claim, moderator, blocked, sorry: outcome.err() }))
            .await;
    }

    /// Sets the user's name. If the name is refused, the user keeps the previous name.
    async fn take_name(
        &mut self,
        name: &str,
        claims: bool,
        takes_over: bool,
    ) -> Result<(), String> {
        check_own_name(self.visitor, name)?;
        self.identify(name, claims).await?;
        let name = self.person.borrow().name.clone();
        if self.hub.clusters.polls.is_some() {
            self.send_to_voter(VoterRequest::Name { name: name.map(Bytes::from), takes_over })
                .await;
        }
        Ok(())
    }

    /// Records what the browser's earlier users have left, and fails if one of them is blocked.
    async fn check_earlier_users(&self) -> Result<(), String> {
        if self.visitor.earlier_users.is_empty() {
            return Ok(());
        }
        let restrictions = Restrictions::fetch(self.hub, &self.visitor.earlier_users).await?;
        self.person.send_modify(|person| person.restrictions = restrictions);
        self.person.borrow().check_browser()
    }

    /// Asks the room whether the person may use a name, and records the answer.
    async fn identify(&self, name: &str, claims: bool) -> Result<(), String> {
        self.check_earlier_users().await?;
        let by = actor(self.visitor, name, self.moderator_secret.is_some());
        let member = self.hub.backend.check_name(self.hub, by, claims).await?;
        self.person.send_modify(|person| {
            if let Some(all::Member { name, claim, votes }) = member {
                person.name = Some(String::from_utf8_lossy(&name).into_owned());
                (person.claim, person.votes) = (Some(claim), votes.into_iter().collect());
            } else if person.name.as_deref() != Some(name) {
                (person.name, person.votes) = (Some(name.to_owned()), BTreeMap::new());
            }
        });
        Ok(())
    }

    async fn send_to_voter(&self, request: VoterRequest) {
        // The receiver lives as long as the tab.
        let _ = self.to_voter.send(request).await;
    }

    /// Executes an action. Returns `None` if the voter takes it over and reports the outcome.
    async fn act(&mut self, id: &str, action: Action) -> Result<Option<()>, String> {
        let hub = self.hub;
        if hub.clusters.polls.is_none() && matches!(action, Action::Vote(..) | Action::Ask { .. }) {
            return Err("Polls are not available in this room.".to_owned());
        }
        if let Action::Ask { question, choices, .. } = &action {
            limited(&mut self.questions, "new polls")?;
            choices.iter().chain([question]).try_for_each(|text| check_no_key(text))?;
        }
        if let Action::Vote(poll, _) = action {
            self.person.borrow().check_vote(poll)?;
        }
        let in_service = match action {
            Action::Vote(poll, _) | Action::Close(poll) => hub.polls.in_service(poll),
            _ => None,
        };
        let is_moderator = self.person.borrow().is_moderator;
        let is_for_all = matches!(
            action,
            Action::Vote(..) | Action::Ask { .. } | Action::Close(_) | Action::Hide(_)
        );
        if !is_for_all && !is_moderator {
            return Err(sentence(Refusal::NotModerator));
        }
        let request = match (action, in_service, &hub.room) {
            (Action::Vote(_, choice @ (0 | 1)), Some(poll), _) => {
                // Somebody may have claimed the name meanwhile.
                if self.person.borrow().claim.is_none() {
                    self.check_name_again().await?;
                }
                VoterRequest::Vote { id: id.to_owned(), poll, yes: choice == 0 }
            }
            (Action::Vote(..), Some(_), _) => return Err(sentence(Refusal::NoSuchChoice)),
            (Action::Close(_), Some(poll), Some(_)) if is_moderator => {
                return hub.polls.close(poll).await.map(Some);
            }
            (Action::Close(_), Some(_), Some(_)) => return Err(sentence(Refusal::NotModerator)),
            (action, _, Some(room)) => return self.act_in_room(room, id, action).await.map(Some),
            (Action::Ask { question, seconds, choices }, ..) if choices.is_empty() => {
                VoterRequest::Open { id: id.to_owned(), question: question.into(), seconds }
            }
            _ => return Err(NEEDS_ALL.to_owned()),
        };
        self.send_to_voter(request).await;
        Ok(None)
    }

    async fn act_in_room(&self, room: &RoomClient, id: &str, action: Action) -> Result<(), String> {
        let Person { name, is_moderator, .. } = self.person.borrow().clone();
        let needs_name = !is_moderator || matches!(action, Action::Vote(..) | Action::Ask { .. });
        if name.is_none() && needs_name {
            return Err("Choose a name first.".to_owned());
        }
        let by = actor(self.visitor, &name.unwrap_or_default(), is_moderator);
        let command = match action {
            Action::Vote(poll, choice) => {
                let first = room.vote(by, PollId(poll), choice).await.map_err(sentence)?;
                self.person.send_modify(|person| _ = person.votes.insert(PollId(poll), first));
                return if first == choice { Ok(()) } else { Err(HAS_VOTED.to_owned()) };
            }
            Action::Hide(slot) => {
                let line = room.line(Slot(slot)).await.map_err(sentence)?;
                let line = line.ok_or_else(|| sentence(Refusal::NoSuchLine))?;
                let by = as_author(by, line.sender);
                let hide = Command::Hide { by, line: Slot(slot), claim: line.claim };
                return room.send(&hide).await.map(drop).map_err(sentence);
            }
            Action::Close(poll) => {
                let found = room.polls(&Query::Poll(PollId(poll))).await.map_err(sentence)?.pop();
                let by = if let Some(found) = found { as_author(by, found.asker) } else { by };
                let close = Command::Close { by, poll: PollId(poll) };
                return room.send(&close).await.map(drop).map_err(sentence);
            }
            Action::Ask { question, seconds, choices } => {
                let poll =
                    NewPoll { question, choices, for_ms: Some(seconds.saturating_mul(1000)) };
                Command::Open { by, key: None, poll }
            }
            action => {
                let skipped = moderation::act(room, by, id, action).await?;
                if !skipped.is_empty() {
                    self.out.send(&ToPage::Skipped(id.to_owned(), skipped)).await;
                }
                return Ok(());
            }
        };
        // Apply exactly once: a late retry could open a second poll.
        let reply = session::once((all::NAME, &room.0), id, command.encode());
        room::reply(&reply.await.map_err(sentence)?).map(drop).map_err(sentence)
    }
}

fn limited(limit: &mut RateLimit, things: &str) -> Result<(), String> {
    limit.try_take().map_err(|wait| {
        let (count, wait) = (RATE_MAX.0, wait.as_secs() + 1);
        format!("Too many {things} in this tab (limit: {count} per minute). Try again in {wait} s.")
    })
}
