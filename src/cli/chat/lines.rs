//! The output of `chat`: one line per message, optionally with its timestamp.

use std::fmt::Write;

use time::{OffsetDateTime, UtcOffset};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::client::{Client, Error, Page};
use crate::paxos::Slot;
use crate::services::all::Event;
use crate::services::chat::Message;
use crate::wire::client::{is_lost_at, lost};
use crate::wire::retention::gone;
use crate::wire::service_tag::CHAT;

/// The format of printed chat lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// `SLOT NAME: text`, on a cluster that runs only the chat.
    Chat,
    /// The same on a cluster of all services, where a moderator's name has a mark.
    Room,
    /// `2026-12-26 14:03:07 SLOT NAME: text`. Only a cluster of all services records times.
    Timed,
}

/// Placeholder for a line without a timestamp, which was restored from a chat-only cluster.
const NO_TIME: &str = "---------- --:--:--";

/// The next page of the log, or the history that cannot be read before it.
pub(super) type Delivery = Result<Page, Gap>;

/// History that is cut or lost.
pub(super) struct Gap {
    /// The slot from which the log goes on; `None` if another member has the history.
    pub(super) next: Option<Slot>,
    /// The cause, as a sentence.
    pub(super) why: String,
    pub(super) is_lost: bool,
}

impl Gap {
    /// Returns the gap at which a subscription has ended, if that is the reason.
    fn at(slot: Slot, client: &Client) -> Option<Gap> {
        let first = client.first_slot();
        if first > slot {
            return Some(Gap { next: Some(first), why: gone(first), is_lost: false });
        }
        let slots = client.lost_slots().filter(|slots| is_lost_at(slots, slot))?;
        let next = (!slots.is_empty()).then_some(slots.end);
        Some(Gap { next, why: lost(&slots), is_lost: true })
    }
}

impl Format {
    /// Subscribes to the log, and again after each gap that ends the subscription.
    pub(super) async fn subscribe(
        self,
        client: &Client,
        mut next: Slot,
    ) -> Result<mpsc::Receiver<Delivery>, Error> {
        let (client, (sender, deliveries)) = (client.clone(), mpsc::channel(1));
        let mut pages = self.pages(&client, next).await?;
        let forward = async move {
            loop {
                while let Some(page) = pages.recv().await {
                    next = page.next;
                    sender.send(Ok(page)).await.ok()?;
                }
                let gap = Gap::at(next, &client)?;
                let after_gap = gap.next;
                sender.send(Err(gap)).await.ok()?;
                next = after_gap?;
                pages = self.pages(&client, next).await.ok()?;
            }
        };
        let _task: JoinHandle<Option<()>> = tokio::spawn(forward);
        Ok(deliveries)
    }

    /// Subscribes to the log in the encoding that [`Format::lines`] expects.
    async fn pages(self, client: &Client, from: Slot) -> Result<mpsc::Receiver<Page>, Error> {
        match self {
            Format::Chat => client.subscribe(from).await,
            Format::Room | Format::Timed => client.subscribe_tagged(from).await,
        }
    }

    /// Returns the lines of a page, each with a newline.
    pub(super) fn lines(self, page: &Page) -> String {
        let mut lines = String::new();
        for entry in &page.entries {
            let Some((message, time_ms)) = self.decode(&entry.body) else { continue };
            if self == Format::Timed {
                // Writing to a string cannot fail.
                let _ = write!(lines, "{} ", local_time(time_ms).as_deref().unwrap_or(NO_TIME));
            }
            lines.push_str(&message.printed(entry.slot));
            lines.push('\n');
        }
        lines
    }

    /// Returns the message in an entry, and its log time if it has one.
    fn decode(self, entry: &[u8]) -> Option<(Message, Option<u64>)> {
        if self == Format::Chat {
            return Some((Message::decode(entry)?, None));
        }
        // Only visible lines have this tag, and other entries may be long.
        if entry.first() != Some(&CHAT) {
            return None;
        }
        let line = Event::decode(entry)?.into_line()?;
        let time_ms = line.time_ms;
        Some((line.into_printed()?, time_ms))
    }
}

/// Formats a log timestamp in the local time zone, with the UTC offset that applied then.
fn local_time(time_ms: Option<u64>) -> Option<String> {
    let seconds = i64::try_from(time_ms? / 1000).ok()?;
    let utc = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
    let at = utc.checked_to_offset(UtcOffset::local_offset_at(utc).unwrap_or(UtcOffset::UTC))?;
    let (year, month, day) = (at.year(), u8::from(at.month()), at.day());
    let (hour, minute, second) = at.to_hms();
    Some(format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}"))
}
