//! The task that serves one open tab, and owns all state of that tab.
//!
//! The page owns its session: it chooses the id, numbers its lines, and retains each line until it
//! is acknowledged. Any gateway can therefore resume the session, and a gateway may stop any time.
//!
//! The tab connects to the nodes for its first line. After the user has been idle for a while, the
//! page starts a new session and the tab disconnects. Users who only read thus need no connection.

use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::Utf8Bytes;
use axum::http::HeaderMap;
use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, timeout};

use super::Hub;
use super::admission::Visitor;
use super::frames::{FromPage, Hello, Locked, ToPage, VERSION};
use super::history::{self, HistoryQuery};
use super::log_id::LogId;
use super::person::{Person, Request, UserActions, actor, check_own_name, sentence};
use super::session::{PendingLine, Session};
use super::socket::{self, ALIVE, End, Incoming, Out, Outgoing, throttle};
use super::voter::Voter;
use crate::apps::web::site;
use crate::client::{self, ErrorKind};
use crate::net::limits::RateLimit;
use crate::paxos::Slot;
use crate::services::all::{Query, Refusal};
use crate::services::poll::PollId;

/// The rate limit for a tab's lines. Excess lines wait in the page.
const LINES_MAX: (u32, Duration) = (20, Duration::from_secs(5));

/// The rate limit for all messages of a tab. Excess messages wait, and the page shows why.
const MESSAGES_MAX: (u32, Duration) = (100, Duration::from_secs(5));

/// The maximum number of messages that wait for a slow page.
const OUT_MAX: usize = 64;

/// The maximum number of queries that wait for their turn. A page needs only one of each kind, but
/// a user can repeat a search many times during an outage.
const QUERIES_MAX: usize = 8;

/// The limit of exact integers in JavaScript.
const NUMBER_MAX: u64 = 1 << 53;

const BAD_SESSION: &str = "This page's session is invalid. Reload the page.";

const NEW_CODE: &str = "The join code for this room has changed.";

/// Serves a tab until it closes.
pub(super) async fn run(hub: Arc<Hub>, tab: site::Tab, headers: HeaderMap) {
    let (mut outgoing, mut incoming) = socket::split(tab.socket);
    let admitting = async {
        let hello =
            timeout(socket::IDLE_TIMEOUT, incoming.next()).await.map_err(|_| End::Lost)??;
        let FromPage::Hello(mut hello) = hello else {
            return Err(End::sorry("Protocol error: expected `hello` as the first message."));
        };
        let visitor = tokio::select! {
            admitted = hub.admission.admit((tab.from.ip(), &headers), &hello) => {
                admitted.map_err(|(why, text)| End::With(ToPage::Locked { why, text }.text()))?
            }
            end = outgoing.keep_alive() => return Err(end),
        };
        (hello.code, hello.secret) = (None, String::new());
        hub.nodes.until_polled().await;
        Ok((hello, visitor))
    };
    let end = match tab.ending.run_until_cancelled(admitting).await.unwrap_or(Err(End::Lost)) {
        Ok((hello, visitor)) => {
            drop(headers);
            let page = AdmittedPage { hub: &hub, hello: &hello, visitor: &visitor };
            page.serve(&mut outgoing, &mut incoming, tab.ending.cancelled()).await
        }
        Err(end) => end,
    };
    if let End::With(last) = end {
        outgoing.close_with(last, incoming).await;
    }
}

/// An admitted page.
#[derive(Clone, Copy)]
struct AdmittedPage<'a> {
    hub: &'a Hub,
    hello: &'a Hello,
    visitor: &'a Visitor,
}

impl AdmittedPage<'_> {
    async fn serve(
        self,
        outgoing: &mut Outgoing,
        incoming: &mut Incoming,
        ending: impl Future<Output = ()>,
    ) -> End {
        let AdmittedPage { hub, hello, visitor } = self;
        let is_sound = [hello.after, hello.next].into_iter().flatten().all(|it| it <= NUMBER_MAX);
        let session = Session::new(&*hub.backend, &hello.session, hello.after);
        let Some(session) = session.filter(|_| is_sound) else { return End::sorry(BAD_SESSION) };
        let mut log = hub.nodes.log.clone();
        log.mark_unchanged();
        if outgoing.send(hub.greeting(visitor).text()).await.is_err() || hello.page != VERSION {
            return End::Lost;
        }

        let (out, queued) = mpsc::channel(OUT_MAX);
        // Lines have a queue of their own, so that answers do not wait behind them.
        let (lines, queued_lines) = mpsc::channel(1);
        let (out, lines) = (Out(out), Out(lines));
        let (requests, requested) = mpsc::channel(OUT_MAX);
        let (to_voter, voter_requests) = mpsc::channel(OUT_MAX);
        let (tickets, answers) = mpsc::channel(OUT_MAX);
        let (queries, asked) = mpsc::channel(QUERIES_MAX);
        // The poll service can be a cluster of its own, whose outage must not block the history.
        let (poll_queries, asked_of_polls) = mpsc::channel(QUERIES_MAX);
        let browser = visitor.key.0;
        let awaits_restrictions = !visitor.earlier_users.is_empty();
        let awaits_name = visitor.login.is_some() || !hello.name.is_empty();
        let person = Person { browser, awaits_name, awaits_restrictions, ..Person::default() };
        let person = watch::Sender::new(person);
        let actions = UserActions::new((hub, visitor), &person, &out, to_voter);
        let polls = hub.clusters.polls.as_ref();
        let mut voter = polls.map(|cluster| Voter::new((cluster, &hub.polls), browser, &out));
        let limit = RateLimit::new(LINES_MAX.0, LINES_MAX.1);
        let mut reader = Reader {
            page: self,
            session,
            lines: limit,
            person: &person,
            out: &out,
            tickets,
            queries,
            poll_queries,
            requests,
        };
        let working = async {
            let voting = async {
                match &mut voter {
                    Some(voter) => voter.run(voter_requests).await,
                    None => pending().await,
                }
            };
            self.until_log_is_known().await;
            tokio::select! {
                () = self.send_lines(&lines) => {}
                () = history::answer(hub, asked, &lines) => {}
                () = history::answer(hub, asked_of_polls, &lines) => {}
                () = actions.run((&hello.name, hello.elsewhere), requested) => {}
                () = voting => {}
                () = hub.presence.count_tab(person.subscribe()) => {}
            }
        };
        let end = tokio::select! {
            end = reader.read(incoming) => end,
            end = outgoing.send_all([queued, queued_lines]) => end,
            end = self.answer_lines(answers, &out) => end,
            () = self.until_log_differs() => End::anew(),
            () = working => End::Lost,
            () = self.send_updates(log, person.subscribe(), &out) => End::Lost,
            () = hub.admission.until_code_is_replaced(visitor) => {
                End::With(ToPage::Locked { why: Locked::Wrong, text: NEW_CODE.to_owned() }.text())
            }
            () = ending => End::Lost,
        };
        let leaving = async {
            if matches!(end, End::Left) {
                reader.session.leave().await;
            }
        };
        let unjoining = async {
            if let Some(voter) = voter {
                voter.leave().await;
            }
        };
        tokio::join!(leaving, unjoining);
        end
    }

    fn is_foreign(self, log: &LogId) -> bool {
        self.hello.log.as_ref().is_some_and(|own| log.differs_from(own))
    }

    /// Waits until the cluster's log matches the page's log id, if the page sent one. The page's
    /// slots, poll ids and request numbers are meaningless in any other log.
    async fn until_log_is_known(self) {
        if self.hello.log.is_some() {
            self.hub.nodes.until_log(|log| log.text().is_some() && !self.is_foreign(log)).await;
        }
    }

    async fn until_log_differs(self) {
        let AdmittedPage { hub, hello, .. } = self;
        tokio::select! {
            () = hub.nodes.until_log(|log| self.is_foreign(log)) => {}
            () = hub.nodes.ends_before(&hub.queries, Slot(hello.next.unwrap_or(0))),
                if hello.next.is_some() => {}
        }
    }

    /// Streams the room's lines and hide events. Returns if the page must reconnect.
    async fn send_lines(self, out: &Out) {
        let AdmittedPage { hub, hello, .. } = self;
        let hides = hub.lines.hides();
        if hello.next.is_none() {
            // The cache lags while the gateway starts, and the nodes' status lags afterwards.
            let end = hub.lines.end().await.max(hub.nodes.end().await.0);
            out.send(&ToPage::Backlog(end)).await;
        }
        tokio::select! {
            () = hub.lines.send(hello.next, hides, out) => {}
            Some(()) = self.send_earlier_hides(out) => {}
            Some(()) = self.send_earlier_hidden_polls(out) => {}
        }
    }

    /// Sends the hide events that the page may have missed while disconnected.
    async fn send_earlier_hides(self, out: &Out) -> Option<()> {
        let room = self.hub.room.as_ref()?;
        let mut from = self.hello.first.or(self.hello.next.map(|_| 0))?;
        let mut after = None;
        // Wait until the feed runs, since it delivers all later hide events.
        self.hub.lines.end().await;
        loop {
            let permit = self.hub.reads.acquire().await;
            let Ok(authors) = room.hidden_authors(Slot(from), after).await else { return Some(()) };
            drop(permit);
            let Some((last, _)) = authors.last() else { break };
            after = Some(last.clone());
            let removed = authors.iter().map(|(author, before)| (author.into(), before.0));
            out.send(&ToPage::Removed(removed.collect())).await;
        }
        loop {
            let permit = self.hub.reads.acquire().await;
            let Ok(slots) = room.hidden(Slot(from)).await else { return Some(()) };
            drop(permit);
            from = slots.last()?.0 + 1;
            out.send(&ToPage::Hidden(slots.iter().map(|slot| slot.0).collect())).await;
        }
    }

    /// Like [`Self::send_earlier_hides`], for the polls that the page shows.
    async fn send_earlier_hidden_polls(self, out: &Out) -> Option<()> {
        let room = self.hub.room.as_ref()?;
        let mut unchecked = self.hello.polls.clone();
        unchecked.retain(|id| self.hub.polls.in_service(*id).is_none());
        self.hub.lines.end().await;
        loop {
            // The nodes list only the visible polls, so the hidden ones are the gaps in a page.
            let query = Query::Polls { before: Some(PollId(unchecked.last()? + 1)) };
            let permit = self.hub.reads.acquire().await;
            let Ok(visible) = room.polls(&query).await else { return Some(()) };
            drop(permit);
            let mut hidden = unchecked.split_off(&visible.last().map_or(0, |poll| poll.id.0));
            hidden.retain(|id| visible.iter().all(|poll| poll.id.0 != *id));
            if !hidden.is_empty() {
                out.send(&ToPage::HiddenPolls(hidden.into_iter().collect())).await;
            }
        }
    }

    /// Reports the outcome of the page's own lines.
    async fn answer_lines(self, mut lines: mpsc::Receiver<Submitted>, out: &Out) -> End {
        while let Some((line, refusal)) = lines.recv().await {
            let number = line.number;
            let (slot, refused) = match line.reply().await {
                Ok(client::Reply { slot, body }) => {
                    let refused = body.as_deref().and_then(Refusal::of_reply);
                    (body.map(|_| slot.0), refused.map(sentence))
                }
                Err(error) if !error.may_have_been_applied() => (None, Some(sentence(error))),
                // The page has numbered its lines for another log, or its session was evicted.
                Err(error) if error.kind() == ErrorKind::SessionEnded => return End::anew(),
                Err(_) => break,
            };
            self.hub.line_sent.notify_one();
            let Some(why) = refusal.or(refused) else {
                out.send(&ToPage::Taken(number, slot)).await;
                continue;
            };
            out.send(&ToPage::Refused(number, why)).await;
        }
        End::Lost
    }

    /// Sends each change of the nodes, polls, people and locks to the page, and keep-alives.
    async fn send_updates(
        self,
        mut log: watch::Receiver<LogId>,
        mut person: watch::Receiver<Person>,
        out: &Out,
    ) {
        let hub = self.hub;
        let (mut state, mut polls) = (hub.nodes.state.clone(), hub.polls.snapshot.subscribe());
        let (mut people, mut locks) = (hub.people.clone(), hub.locks.clone());
        let (mut down, mut settings) = (hub.unreachable.clone(), hub.settings.clone());
        settings.mark_changed();
        state.mark_changed();
        polls.mark_changed();
        people.mark_changed();
        locks.mark_changed();
        down.mark_changed();
        let mut keep_alive = interval(socket::KEEP_ALIVE_INTERVAL);
        loop {
            let update = tokio::select! {
                Ok(()) = log.changed() => Some(hub.greeting(self.visitor).text()),
                Ok(()) = state.changed() => Some(state.borrow_and_update().text(ToPage::State)),
                Ok(()) = people.changed() => Some(people.borrow_and_update().text(ToPage::People)),
                Ok(()) = locks.changed() => Some(locks.borrow_and_update().text(ToPage::Locks)),
                Ok(()) = down.changed() => Some(down.borrow_and_update().text(ToPage::Silent)),
                Ok(()) = settings.changed() => {
                    Some(settings.borrow_and_update().text(ToPage::Settings))
                }
                _ = keep_alive.tick() => Some(Utf8Bytes::from_static(ALIVE)),
                Ok(()) = polls.changed() => None,
                Ok(()) = person.changed() => None,
            };
            if let Some(update) = update {
                out.send_text(update).await;
                continue;
            }
            let person = person.borrow_and_update().clone();
            let (open, past) = hub.polls.seen_by(&person);
            out.send(&ToPage::Polls { open, past }).await;
        }
    }
}

/// A submitted line, with the reason if the gateway has refused it.
type Submitted = (PendingLine, Option<String>);

/// Reads a page's messages, and dispatches them to the tab's handlers.
struct Reader<'a> {
    page: AdmittedPage<'a>,
    session: Session,
    lines: RateLimit,
    person: &'a watch::Sender<Person>,
    out: &'a Out,
    tickets: mpsc::Sender<Submitted>,
    queries: mpsc::Sender<HistoryQuery>,
    poll_queries: mpsc::Sender<HistoryQuery>,
    requests: mpsc::Sender<Request>,
}

impl Reader<'_> {
    async fn read(&mut self, incoming: &mut Incoming) -> End {
        let (count, period) = MESSAGES_MAX;
        let (mut limit, mut warned_at) = (RateLimit::new(count, period), None::<Instant>);
        loop {
            let message = incoming.next().await;
            if limit.try_take().is_err() {
                if warned_at.is_none_or(|at| at.elapsed() > period) {
                    warned_at = Some(Instant::now());
                    let seconds = period.as_secs();
                    let why = format!(
                        "This tab exceeded the limit of {count} requests per {seconds} s. Further \
                         requests are delayed."
                    );
                    self.out.send(&ToPage::Sorry(why)).await;
                }
                throttle(&mut limit).await;
            }
            let handled = match message {
                Ok(message) => self.on_message(message).await,
                Err(end) => Err(end),
            };
            if let Err(end) = handled {
                return end;
            }
        }
    }

    async fn on_message(&mut self, message: FromPage) -> Result<(), End> {
        match message {
            FromPage::Say(number, name, text) => self.on_line(number, name, text).await,
            FromPage::Older(before) => self.ask(HistoryQuery::Older(before)),
            FromPage::Newer(from) => self.ask(HistoryQuery::Newer(from)),
            FromPage::Around(slot) => self.ask(HistoryQuery::Around(slot)),
            FromPage::Search { text, before } => self.ask(HistoryQuery::Search { text, before }),
            FromPage::Results(before) => self.ask(HistoryQuery::Results(before)),
            FromPage::Export { table, from } => self.ask(HistoryQuery::Export(table, from)),
            FromPage::Qr(text) => self.ask(HistoryQuery::Qr(text)),
            FromPage::Name(name) => self.request(Request::Name(name)).await,
            FromPage::Moderate(secret) => {
                self.person.send_modify(|person| person.is_signing_in = true);
                self.request(Request::Moderate(secret)).await
            }
            FromPage::Names => self.request(Request::Names).await,
            FromPage::Do(id, action) => self.request(Request::Do(id, action)).await,
            FromPage::Session(id) => {
                let session = Session::new(&*self.page.hub.backend, &id, None);
                let session = session.ok_or_else(|| End::sorry(BAD_SESSION))?;
                mem::replace(&mut self.session, session).leave().await;
                Ok(())
            }
            FromPage::Bye => Err(End::Left),
            FromPage::Hello(_) => Err(End::sorry("Protocol error: duplicate `hello` message.")),
        }
    }

    /// Queues a query. The page waits for each answer, so a full queue ends the connection instead
    /// of dropping the query. The page then reconnects, and repeats only what it still needs.
    fn ask(&self, query: HistoryQuery) -> Result<(), End> {
        let queue = if query.is_for_polls() { &self.poll_queries } else { &self.queries };
        queue.try_send(query).map_err(|_| End::Lost)
    }

    async fn request(&self, request: Request) -> Result<(), End> {
        self.requests.send(request).await.map_err(|_| End::Lost)
    }

    async fn on_line(&mut self, number: u64, name: String, text: String) -> Result<(), End> {
        let AdmittedPage { hub, visitor, .. } = self.page;
        if number != self.session.last + 1 {
            return Err(End::sorry(BAD_SESSION));
        }
        let name = visitor.login.clone().unwrap_or(name);
        // A page that reconnects sends its lines right behind its hello and the moderator secret.
        let mut person = self.person.subscribe();
        let is_checked = |person: &Person| !person.is_signing_in && !person.awaits_restrictions;
        let person = person.wait_for(is_checked).await.map_err(|_| End::Lost)?.clone();
        let by = actor(visitor, &name, person.is_moderator);
        let allowed = person.check_browser().and_then(|()| check_own_name(visitor, &name));
        let command = allowed.and_then(|()| hub.backend.say(by, text));
        let (line, refusal) = match command {
            Ok(line) => (line, None),
            // Submit an empty command, which only consumes the request number.
            Err(why) => (Bytes::new(), Some(why)),
        };
        throttle(&mut self.lines).await;
        self.page.until_log_is_known().await;
        let ticket = self.session.submit(&hub.clusters.chat, line).await.ok_or(End::Lost)?;
        self.tickets.send((ticket, refusal)).await.map_err(|_| End::Lost)
    }
}
