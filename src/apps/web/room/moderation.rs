//! A moderator's measures and list of names, and the settings that all pages show.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use tokio::sync::{Notify, watch};

use super::cached::Cached;
use super::frames::{Action, ToPage};
use super::lines::LineCache;
use super::person::sentence;
use super::session;
use super::socket::Out;
use super::text::{check_line, shown};
use crate::paxos::Slot;
use crate::services::all::client::{self as room, Error, RoomClient};
use crate::services::all::messages::{Holder, PollId};
use crate::services::all::moderation::{self, Activity, BrowserRow, Measure, NameChange, Who};
use crate::services::all::{self, Actor, Command, Name, Refusal};

/// The number of rows in one message of the list of names: about 8 KiB.
const PART_ROWS: usize = 64;

/// The maximum number of retries of a list of names, of which other moderators keep freeing some.
const RETRIES_MAX: usize = 5;

/// The moderator's switches and the pinned notice, which is empty if there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Settings {
    closed: bool,
    polls_restricted: bool,
    notice: String,
}

/// A claimed or blocked name. Times and the number of lines are null if they are unknown.
#[derive(Clone, Debug, Serialize)]
pub(super) struct NameRow {
    name: String,
    holder: &'static str,
    /// The slot of the claim, which orders the names by their arrival.
    claim: Option<u64>,
    /// A number that is equal for all names of one browser.
    browser: Option<u64>,
    since: Option<u64>,
    used: Option<u64>,
    lines: Option<u64>,
}

/// The author of a line: the line's claim, or its name if it has no claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
pub(super) enum Author {
    Claim(u64),
    Guest(String),
}

impl From<&moderation::Author> for Author {
    fn from(author: &moderation::Author) -> Author {
        match author {
            moderation::Author::Claim(claim) => Author::Claim(claim.0.0),
            moderation::Author::Guest(name) => Author::Guest(shown(name)),
        }
    }
}

/// Publishes the settings, and again after each notification.
pub(super) async fn watch_settings(
    (room, lines): (RoomClient, LineCache),
    changed: Arc<Notify>,
    publish: watch::Sender<Cached<Settings>>,
) {
    // Wait until the feed runs, so that no later change is missed.
    lines.end().await;
    while let Ok(settings) = room.settings().await {
        let settings = Settings {
            closed: settings.is_closed,
            polls_restricted: settings.restricts_polls,
            notice: shown(settings.notice.as_bytes()),
        };
        publish.send_if_modified(|shown| shown.set(settings));
        changed.notified().await;
    }
}

/// Sends the list of names to a moderator's page.
pub(super) async fn send_names(room: &RoomClient, out: &Out) -> Result<(), String> {
    let row = |BrowserRow { row, browser }: &BrowserRow| {
        let Activity { since_ms: since, used_ms: used, lines } = row.activity;
        let holder = match row.holder {
            Holder::Browser => "browser",
            Holder::Login => "login",
            Holder::Token => "token",
            Holder::Blocked => "blocked",
        };
        let [claim, browser] = [row.claim, *browser].map(|claim| claim.map(|claim| claim.0.0));
        NameRow { name: shown(&row.name.shown), holder, claim, browser, since, used, lines }
    };
    let rows = room.browser_rows().await.map_err(sentence)?;
    for part in rows.chunks(PART_ROWS) {
        let rows = part.iter().map(row).collect();
        out.send(&ToPage::Names { rows, last: false }).await;
    }
    out.send(&ToPage::Names { rows: Vec::new(), last: true }).await;
    Ok(())
}

/// Carries out an action that only a moderator may take. The caller has checked that right.
/// Returns the names of a list that were skipped because they are not in use.
pub(super) async fn act(
    room: &RoomClient,
    by: Actor,
    id: &str,
    action: Action,
) -> Result<Vec<String>, String> {
    let is_list = matches!(action, Action::FreeNames { .. } | Action::BlockNames { .. });
    let mut measure = measure(room, action).await?;
    let mut outcome = submit(room, &by, id, measure.clone()).await;
    let mut skipped = Vec::new();
    // The nodes reject a whole list if another moderator has just freed one of its names.
    for retry in 0..RETRIES_MAX {
        if is_list
            && outcome == Err(Error::Refused(Refusal::NoSuchName))
            && let Measure::People { who: Who::Names(names), .. } = &mut measure
        {
            let held = room.names().await.map_err(sentence)?;
            let held: BTreeSet<_> = held.into_iter().map(|(name, _)| name.folded).collect();
            let gone = names.extract_if(.., |name| !held.contains(&name.folded));
            skipped.extend(gone.map(|name| shown(&name.shown)));
            // Even an empty list uses up its id, so that a repeated action frees no new owner.
            outcome = submit(room, &by, &format!("{id}/retry/{retry}"), measure.clone()).await;
        }
    }
    outcome.map(|()| skipped).map_err(sentence)
}

/// Applies a measure exactly once: a late retry could free a reclaimed name, or undo a switch.
async fn submit(room: &RoomClient, by: &Actor, id: &str, measure: Measure) -> Result<(), Error> {
    let command = Command::Moderate { by: by.clone(), measure };
    let reply = session::once((all::NAME, &room.0), id, command.encode()).await?;
    room::reply(&reply).map(drop)
}

async fn measure(room: &RoomClient, action: Action) -> Result<Measure, String> {
    let of_names = |names: &[String], hides, change| Measure::People {
        who: Who::Names(names.iter().map(Name::new).collect()),
        hides,
        change: Some(change),
    };
    let of_author = async |slot, hides, change| -> Result<Measure, String> {
        let line = room.line(Slot(slot)).await.map_err(sentence)?;
        let line = line.ok_or_else(|| sentence(Refusal::NoSuchLine))?;
        let who = Who::Author { name: Name::new(line.sender), claim: line.claim };
        Ok(Measure::People { who, hides, change })
    };
    Ok(match action {
        Action::Free(name) => of_names(&[name], false, NameChange::Free),
        Action::Block(name) => of_names(&[name], false, NameChange::Block),
        Action::FreeNames { names, hide } => of_names(&names, hide, NameChange::Free),
        Action::BlockNames { names, hide } => of_names(&names, hide, NameChange::Block),
        Action::HideAuthor(slot) => of_author(slot, true, None).await?,
        Action::BlockAuthor(slot) => of_author(slot, false, Some(NameChange::Block)).await?,
        Action::HidePoll(poll) => Measure::HidePoll(PollId(poll)),
        Action::CloseRoom(is_closed) => Measure::Close(is_closed),
        Action::RestrictPolls(restricts) => Measure::RestrictPolls(restricts),
        Action::Pin(notice) => {
            check_line(&notice, false)?;
            Measure::Pin(notice.trim().to_owned())
        }
        Action::Vote(..) | Action::Ask { .. } | Action::Close(_) | Action::Hide(_) => {
            return Err("The request is not a valid moderation action.".to_owned());
        }
    })
}
