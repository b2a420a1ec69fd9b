//! The task of an open tab. It holds all that belongs to the tab, and nothing outlives it.
//!
//! The page owns its session: it draws the id, numbers its lines, and keeps each line until the
//! answer is here. So any gateway can go on with the session, and this one may end at any time.
//!
//! The tab connects to the nodes with its first line. When the person has written nothing for a
//! while, the page begins a new session, and the tab disconnects. So nodes send nothing to readers.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message as Frame, Utf8Bytes, WebSocket};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, interval, sleep_until, timeout};

use super::Hub;
use super::asker::Asker;
use super::frames::{self, FromPage, Hello, ToPage, VERSION};
use super::lines::SLOTS;
use super::people::Place;
use super::session::Session;
use super::voter::{Order, Voter};
use crate::apps::web::site;
use crate::client::Ticket;
use crate::paxos::Slot;
use crate::services::chat::Message;
use crate::services::poll::PollId;

/// The maximum number of lines that a tab may send within a period. The next ones wait in the page.
const LINES_MAX: (usize, Duration) = (20, Duration::from_secs(5));

/// A sign of life, as JSON.
const ALIVE: &str = "\"alive\"";

/// The time between two signs of life.
const BEAT: Duration = Duration::from_secs(2);

/// The time without a sign of life after which a tab is gone.
const SILENCE: Duration = Duration::from_secs(10);

/// The maximum number of messages that wait for a slow page.
const OUT_MAX: usize = 64;

/// The number of bytes after which the gateway pings. The pongs show that the page is still there
/// while many lines are under way on a slow link.
const PING_BYTES: usize = 8 << 10;

/// The highest number that a page can count to.
const NUMBER_MAX: u64 = 1 << 53;

/// Serves a tab until it closes.
pub(super) async fn run(hub: Arc<Hub>, tab: site::Tab) {
    let (mut sink, mut frames) = tab.socket.split();
    let Some(FromPage::Hello(hello)) = next(&mut frames).await else { return };
    let Some(session) = Session::new(&hello.session, hello.after) else { return };
    let is_sound = [hello.after, hello.next].into_iter().flatten().all(|it| it <= NUMBER_MAX);
    if !is_sound || !send(&mut sink, hub.greeting().text(), false).await || hello.page != VERSION {
        return;
    }
    let mut voter = None;

    let (out, outgoing) = mpsc::channel(OUT_MAX);
    // Lines have a queue of their own, so that answers do not wait behind them.
    let (lines, outgoing_lines) = mpsc::channel(1);
    let (orders, mut ordered) = mpsc::channel(OUT_MAX);
    let (tickets, answers) = mpsc::channel(OUT_MAX);
    let (older, asked) = mpsc::channel(1);
    let (name, named) = watch::channel(String::new());
    let mut reader = Reader {
        hub: &hub,
        session,
        recent: VecDeque::new(),
        place: None,
        name,
        tickets,
        older,
        orders,
    };
    reader.on_name(&hello.name).await;
    let voting = async {
        // The reader orders nothing if there are no polls.
        if let (Some(first), Some(polls)) = (ordered.recv().await, &hub.clusters.polls) {
            let voter = voter.insert(Voter::new(polls, first));
            voter.run(ordered, &out, &hub.polls_news).await;
        }
    };
    let has_left = tokio::select! {
        has_left = reader.read(&mut frames) => has_left,
        () = write(&mut sink, outgoing, outgoing_lines) => false,
        () = feed(&hub, &hello, &lines) => false,
        () = answer(&hub, answers, &out) => false,
        () = check_log(&hub, &hello, &out) => false,
        () = look_back(&hub.asker, asked, &lines) => false,
        () = send_updates(&hub, named, &out) => false,
        () = voting => false,
        () = tab.ending.cancelled() => false,
    };
    let Reader { session, place, .. } = reader;
    drop(place);
    let leaving = async {
        if has_left {
            session.leave().await;
        }
    };
    let unjoining = async {
        if let Some(voter) = voter {
            voter.leave().await;
        }
    };
    tokio::join!(leaving, unjoining);
}

/// Returns the next message of a page; `None` if the page is gone or makes no sense.
async fn next(frames: &mut SplitStream<WebSocket>) -> Option<FromPage> {
    loop {
        match timeout(SILENCE, frames.next()).await.ok()??.ok()? {
            Frame::Text(text) => return serde_json::from_str(&text).ok(),
            Frame::Ping(_) | Frame::Pong(_) => (),
            Frame::Binary(_) | Frame::Close(_) => return None,
        }
    }
}

/// Sends a message, after a ping if `pings`. Returns false if the page is gone.
async fn send(sink: &mut SplitSink<WebSocket, Frame>, text: Utf8Bytes, pings: bool) -> bool {
    let sending = async {
        if pings {
            // The browser answers by itself, which shows that it is still there.
            sink.feed(Frame::Ping(Bytes::new())).await?;
        }
        sink.send(Frame::Text(text)).await
    };
    matches!(timeout(SILENCE, sending).await, Ok(Ok(())))
}

async fn write(
    sink: &mut SplitSink<WebSocket, Frame>,
    mut outgoing: mpsc::Receiver<Utf8Bytes>,
    mut lines: mpsc::Receiver<Utf8Bytes>,
) {
    let mut since_ping = 0;
    loop {
        let text = tokio::select! {
            Some(text) = outgoing.recv() => text,
            Some(text) = lines.recv() => text,
            else => return,
        };
        let pings = text == ALIVE || since_ping >= PING_BYTES;
        since_ping = text.len() + if pings { 0 } else { since_ping };
        if !send(sink, text, pings).await {
            return;
        }
    }
}

/// Reads the messages of a page.
struct Reader<'a> {
    hub: &'a Hub,
    session: Session,
    /// The times of the last lines.
    recent: VecDeque<Instant>,
    place: Option<Place>,
    name: watch::Sender<String>,
    tickets: mpsc::Sender<Ticket>,
    older: mpsc::Sender<u64>,
    orders: mpsc::Sender<Order>,
}

impl Reader<'_> {
    /// Returns whether the page has closed with all its lines answered.
    async fn read(&mut self, frames: &mut SplitStream<WebSocket>) -> bool {
        while let Some(message) = next(frames).await {
            match message {
                FromPage::Say(number, name, text) => {
                    if self.on_line(number, name, text).await.is_none() {
                        return false;
                    }
                }
                // If this fails, the page gets the answer to its last question first.
                FromPage::Older(before) => drop(self.older.try_send(before)),
                FromPage::Name(name) => self.on_name(&name).await,
                FromPage::Vote(poll, yes) => self.order(Order::Vote(PollId(poll), yes)).await,
                FromPage::Ask(question, seconds) => {
                    self.order(Order::Open { question: question.into(), seconds }).await;
                }
                FromPage::Session(id) => {
                    let Some(session) = Session::new(&id, None) else { return false };
                    mem::replace(&mut self.session, session).leave().await;
                }
                FromPage::Bye => return true,
                FromPage::Hello(_) => return false,
            }
        }
        false
    }

    /// Submits a line. Returns `None` for a line that no page of ours sends.
    async fn on_line(&mut self, number: u64, name: String, text: String) -> Option<()> {
        if number != self.session.last + 1 || !frames::is_name(&name) || !frames::is_line(&text) {
            return None;
        }
        if self.recent.len() >= LINES_MAX.0
            && let Some(first) = self.recent.pop_front()
        {
            sleep_until(first + LINES_MAX.1).await;
        }
        self.recent.push_back(Instant::now());
        let message = Message { sender: name.into(), text: text.into() };
        let ticket = self.session.submit(&self.hub.clusters.chat, message.encode()).await?;
        self.tickets.send(ticket).await.ok()
    }

    async fn on_name(&mut self, name: &str) {
        if !frames::is_name(name) {
            return;
        }
        self.name.send_replace(name.to_owned());
        if self.hub.clusters.polls.is_some() {
            self.order(Order::Join(Bytes::copy_from_slice(name.as_bytes()))).await;
        } else {
            self.place = Some(self.hub.here.enter(name));
        }
    }

    async fn order(&self, order: Order) {
        if self.hub.clusters.polls.is_some() {
            // The receiver lives as long as the tab.
            let _ = self.orders.send(order).await;
        }
    }
}

/// Sends the lines of the room, in order.
async fn feed(hub: &Hub, hello: &Hello, out: &mpsc::Sender<Utf8Bytes>) {
    let mut newest = hub.lines.clone();
    let mut shown = hello.next.map(Slot);
    loop {
        let news = newest.borrow_and_update().as_ref().and_then(|newest| {
            let shown = *shown.get_or_insert_with(|| newest.begin());
            newest.after(shown)
        });
        if let Some((next, parts)) = news {
            shown = Some(next);
            for part in parts {
                if out.send(part).await.is_err() {
                    return;
                }
            }
        }
        if newest.changed().await.is_err() {
            return;
        }
    }
}

/// Reports to a page of a former room with this name that the room has begun anew.
async fn check_log(hub: &Hub, hello: &Hello, out: &mpsc::Sender<Utf8Bytes>) {
    if let Some(next) = hello.next {
        hub.nodes.ends_before(&hub.asker, Slot(next)).await;
        let _ = out.send(ToPage::Anew.text()).await;
    }
    // The page closes the connection.
    std::future::pending().await
}

/// Reports the slots of the page's own lines.
async fn answer(hub: &Hub, mut tickets: mpsc::Receiver<Ticket>, out: &mpsc::Sender<Utf8Bytes>) {
    while let Some(ticket) = tickets.recv().await {
        let number = ticket.number;
        let Ok(reply) = ticket.reply().await else { return };
        let slot = reply.body.map(|_| reply.slot.0);
        hub.said.notify_one();
        if out.send(ToPage::Taken(number, slot).text()).await.is_err() {
            return;
        }
    }
}

/// Sends older lines to a page that asks for them.
async fn look_back(asker: &Asker, mut asked: mpsc::Receiver<u64>, out: &mpsc::Sender<Utf8Bytes>) {
    while let Some(before) = asked.recv().await {
        let from = before.saturating_sub(SLOTS);
        let (mut lines, mut next) = (Vec::new(), Some(Slot(from)));
        while let Some(from) = next.filter(|next| next.0 < before) {
            let Some(history) = asker.history(from).await else { return };
            lines.extend(frames::lines(history.entries.iter().filter(|it| it.slot.0 < before)));
            next = history.next;
        }
        for (first, next, lines) in frames::parts((from, before), lines).into_iter().rev() {
            if out.send(ToPage::Older(first, next, lines).text()).await.is_err() {
                return;
            }
        }
    }
}

/// Reports each change of the nodes, polls, people and locks. Sends a sign of life now and then.
async fn send_updates(hub: &Hub, mut name: watch::Receiver<String>, out: &mpsc::Sender<Utf8Bytes>) {
    let (mut state, mut polls) = (hub.nodes.state.clone(), hub.polls.clone());
    let (mut people, mut locks) = (hub.people.clone(), hub.locks.clone());
    state.mark_changed();
    polls.mark_changed();
    people.mark_changed();
    locks.mark_changed();
    let mut silent = hub.silent.clone();
    silent.mark_changed();
    let mut beat = interval(BEAT);
    loop {
        let news = tokio::select! {
            Ok(()) = state.changed() => state.borrow_and_update().text(ToPage::State),
            Ok(()) = polls.changed() => polls.borrow_and_update().frame(&name.borrow()).text(),
            Ok(()) = name.changed() => polls.borrow().frame(&name.borrow_and_update()).text(),
            Ok(()) = people.changed() => people.borrow_and_update().text(ToPage::People),
            Ok(()) = locks.changed() => locks.borrow_and_update().text(ToPage::Locks),
            Ok(()) = silent.changed() => silent.borrow_and_update().text(ToPage::Silent),
            _ = beat.tick() => Utf8Bytes::from_static(ALIVE),
        };
        if out.send(news).await.is_err() {
            return;
        }
    }
}
