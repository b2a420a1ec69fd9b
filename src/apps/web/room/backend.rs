//! The operations on lines and names, implemented once for `chat` and once for `all` clusters.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::history::{FEW_LINES, PAGE_LINES, Span, chat_line};
use super::name_refusal;
use super::query_client::QueryClient;
use super::text::check_line;
use super::{Hub, frames::Line, session::own_id};
use crate::client::ErrorKind;
use crate::cluster::Service;
use crate::paxos::{ClientId, Slot};
use crate::services::all::client::{Error, RoomClient};
use crate::services::all::{self, Actor, Command, Member, Proof, Query};
use crate::services::chat::{History, Message};
use crate::text::search::Terms;

/// The number of slots that one search query scans in a chat cluster.
const SEARCHED_SLOTS: u32 = 1000;

/// A read of lines, which yields `None` if the nodes refuse the gateway.
type Read<'a> = BoxFuture<'a, Option<Span>>;

/// The check of a name, which yields its claim, or the text that explains a refusal.
type NameCheck<'a> = BoxFuture<'a, Result<Option<Member>, String>>;

/// The cluster behind the room's lines and names. A hub chooses it once, when it opens.
pub(super) trait Backend: Send + Sync {
    /// Returns the service and session id for a page's id, which is given as text and as a number.
    fn session(&self, text: &str, id: ClientId) -> (&'static str, ClientId);
    /// Validates the text of a line, and encodes the command that appends it.
    fn say(&self, by: Actor, text: String) -> Result<Bytes, String>;
    /// Returns up to `count` lines before a slot. Pages with only hidden lines are skipped.
    fn older(&self, slot: u64, count: u32) -> Read<'_>;
    /// Returns a page of lines from a slot on, and whether the log goes on after it. Only the last
    /// page can be empty.
    fn newer(&self, first: u64) -> BoxFuture<'_, Option<(Span, bool)>>;
    /// Returns a page of the lines that match `term`, before a slot or the end of the log.
    fn search<'a>(&'a self, hub: &'a Hub, term: &'a str, before: Option<u64>) -> Read<'a>;
    /// Checks that the actor may use its name, and returns the name's claim if it has one.
    fn check_name<'a>(&'a self, hub: &'a Hub, by: Actor, claims: bool) -> NameCheck<'a>;
}

impl Backend for RoomClient {
    fn session(&self, text: &str, _: ClientId) -> (&'static str, ClientId) {
        (all::NAME, own_id("session", text))
    }

    fn say(&self, by: Actor, text: String) -> Result<Bytes, String> {
        check_line(&text, true)?;
        Ok(Command::Say { by, key: None, text: text.into() }.encode())
    }

    fn older(&self, slot: u64, count: u32) -> Read<'_> {
        Box::pin(async move {
            let mut before = Slot(slot);
            loop {
                let page = self.before(Some(before), count, None).await.ok()?;
                let span = Span { next: slot, ..Span::of_room(&page) };
                let is_all_hidden = span.lines.is_empty() && !page.lines.is_empty();
                if !is_all_hidden || span.first == 0 {
                    return Some(span);
                }
                before = page.first;
            }
        })
    }

    fn newer(&self, first: u64) -> BoxFuture<'_, Option<(Span, bool)>> {
        Box::pin(async move {
            let mut from = Slot(first);
            loop {
                from = from.max(self.0.first_slot());
                let page = match self.lines(&Query::From { from, limit: PAGE_LINES }).await {
                    Err(Error::Client(error)) if error.kind() == ErrorKind::HistoryGone => continue,
                    page => page.ok()?,
                };
                let span = Span::of_room(&page);
                if !span.lines.is_empty() || page.next >= page.end {
                    let span = Span { first, next: span.next.max(first), ..span };
                    return Some((span, page.next < page.end));
                }
                from = page.next;
            }
        })
    }

    fn search<'a>(&'a self, _: &'a Hub, term: &'a str, before: Option<u64>) -> Read<'a> {
        let page = self.before(before.map(Slot), FEW_LINES, Some(term));
        Box::pin(async move { Some(Span::of_room(&page.await.ok()?)) })
    }

    fn check_name<'a>(&'a self, hub: &'a Hub, by: Actor, claims: bool) -> NameCheck<'a> {
        Box::pin(async move {
            let name = by.name.clone();
            let is_browser = matches!(by.proof, Proof::Secret(_));
            let reserved = name_refusal::reserved_name(&name).filter(|_| is_browser && claims);
            // A browser that already owns a reserved name keeps it.
            let outcome = if is_browser && (!claims || reserved.is_some()) {
                self.identify(by).await
            } else {
                self.claim(by).await
            };
            match (outcome, reserved) {
                (Ok(member), _) => Ok(Some(member)),
                (Err(Error::Refused(_)), Some(reserved)) => Err(format!(
                    "The name “{reserved}” is reserved for programs. Choose a different name."
                )),
                (Err(error), _) => {
                    Err(name_refusal::explain(self, name, error, hub.has_moderator()).await)
                }
            }
        })
    }
}

impl Backend for QueryClient {
    fn session(&self, _: &str, id: ClientId) -> (&'static str, ClientId) {
        (Service::Chat.name(), id)
    }

    fn say(&self, by: Actor, text: String) -> Result<Bytes, String> {
        check_line(&text, false)?;
        Ok(Message { sender: by.name.shown, text: text.into() }.encode())
    }

    fn older(&self, slot: u64, count: u32) -> Read<'_> {
        Box::pin(chat_before(self, slot, count, |_| true))
    }

    fn newer(&self, first: u64) -> BoxFuture<'_, Option<(Span, bool)>> {
        Box::pin(async move {
            let History { entries, next } = self.history(Slot(first)).await?;
            let lines = Vec::from_iter(entries.iter().filter_map(chat_line).take(PAGE_LINES as _));
            let more = next.is_some() || entries.len() > PAGE_LINES as usize;
            let next = lines.last().map_or(first, |last| last.slot + 1);
            Some((Span { first, next, lines }, more))
        })
    }

    fn search<'a>(&'a self, hub: &'a Hub, term: &'a str, before: Option<u64>) -> Read<'a> {
        Box::pin(async move {
            let before = if let Some(slot) = before { slot } else { hub.lines.end().await };
            let terms = Terms::new(term);
            let matches =
                |line: &Line| terms.match_line(line.name.as_bytes(), line.text.as_bytes());
            chat_before(self, before, SEARCHED_SLOTS, matches).await
        })
    }

    fn check_name<'a>(&'a self, _: &'a Hub, _: Actor, _: bool) -> NameCheck<'a> {
        Box::pin(async { Ok(None) })
    }
}

/// Returns the matching lines in the `count` slots of a chat cluster before `next`.
async fn chat_before(
    queries: &QueryClient,
    next: u64,
    count: u32,
    is_wanted: impl Fn(&Line) -> bool,
) -> Option<Span> {
    let first = next.saturating_sub(count.into());
    let (mut lines, mut more) = (Vec::new(), Some(Slot(first)));
    while let Some(from) = more.filter(|more| more.0 < next) {
        let history = queries.history(from).await?;
        let entries = history.entries.iter().filter(|entry| entry.slot.0 < next);
        lines.extend(entries.filter_map(chat_line).filter(&is_wanted));
        more = history.next;
    }
    let first = if first <= queries.client().first_slot().0 { 0 } else { first };
    Some(Span { first, next, lines })
}
