//! Read positions, and the names by which a gateway recognises a position of another log.
//!
//! No number identifies a log, since every store can be replaced. The name of a log therefore has
//! one part for each member: a hash of the cluster's name and the member's store. Two names denote
//! one log if they share a part. A restore and a new cluster change all parts at once.

use std::fmt;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;

use super::digest;
use super::error::{Code, Error};
use super::input::lossy;
use super::service::ServiceClient;
use crate::paxos::{Incarnation, NodeId, Slot};
use crate::wire::client::NodeStatus;

/// The number of hexadecimal digits in one part of a log's name.
const PART_DIGITS: usize = 6;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct LogName(Arc<str>);

/// A position as a caller gives it: `SLOT`, or `SLOT-LOG` as in the id of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Position {
    pub(super) slot: Slot,
    pub(super) log: Option<LogName>,
}

impl LogName {
    /// Names the log of a node. Only a status after a read is sure to list a majority of stores.
    pub(super) fn of(cluster: &str, status: &NodeStatus) -> LogName {
        let mut stores = status.stores.clone();
        stores.retain(|(node, store)| *node != status.node && *store != Incarnation::NONE);
        stores.push((status.node, status.incarnation));
        stores.sort_unstable();
        // Nodes remember the stores of former members, and new members have the highest ids.
        let newest = &stores[stores.len().saturating_sub(status.members.max(1).into())..];
        let part = |(node, store): &(NodeId, Incarnation)| {
            let hash = digest([cluster.as_bytes(), &node.0.to_be_bytes(), &store.0.to_be_bytes()]);
            format!("{:0PART_DIGITS$x}", hash >> (128 - 4 * PART_DIGITS))
        };
        LogName(newest.iter().map(part).collect::<String>().into())
    }

    pub(super) fn is_same_log(&self, other: &LogName) -> bool {
        self.parts().any(|part| other.parts().any(|theirs| theirs == part))
    }

    pub(super) fn parts(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.as_bytes().chunks(PART_DIGITS)
    }

    /// Adds the name to the headers of an answer.
    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        let value = HeaderValue::from_str(&self.0).ok();
        headers.extend(value.map(|value| (HeaderName::from_static("indelible-log"), value)));
    }
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for LogName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<LogName, &'static str> {
        let has_parts = !text.is_empty() && text.len().is_multiple_of(PART_DIGITS);
        match has_parts && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => Ok(LogName(text.to_ascii_lowercase().into())),
            false => Err("expected the `log` of an earlier answer"),
        }
    }
}

impl TryFrom<String> for Position {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Position, &'static str> {
        let (slot, log) = text.split_once('-').map_or((&*text, None), |(a, b)| (a, Some(b)));
        let log = log.map(|log| LogName::try_from(log.to_owned())).transpose();
        match (slot.parse(), log) {
            (Ok(slot), Ok(log)) => Ok(Position { slot: Slot(slot), log }),
            _ => Err("expected a slot, or the id of an event"),
        }
    }
}

impl Position {
    /// Returns the position of a call: the header `Last-Event-ID`, or else the parameters.
    pub(super) fn requested(
        headers: &HeaderMap,
        from: Option<Position>,
        log: Option<LogName>,
    ) -> Result<Option<Position>, Error> {
        let id = headers.get("last-event-id").filter(|id| !id.is_empty());
        let id = id.map(|id| Position::try_from(lossy(id.as_bytes()))).transpose();
        let id = id.map_err(|why| Code::BadRequest.with(format!("bad Last-Event-ID: {why}")))?;
        match id.or(from) {
            Some(from) => Ok(Some(Position { log: from.log.or(log), ..from })),
            None if log.is_some() => Err(Code::BadRequest.with("`log` needs `from`")),
            None => Ok(None),
        }
    }

    /// Refuses a position of another log. `end` is the end of this log, if the caller knows it.
    pub(super) fn check(&self, log: &LogName, end: Option<Slot>) -> Result<(), Error> {
        let from = self.slot;
        if self.log.as_ref().is_some_and(|own| !own.is_same_log(log)) {
            return Err(Code::OtherLog.with(format!(
                "position {from} is of another log, from before a restore or of another cluster: \
                 begin again with from=0"
            )));
        }
        match end.filter(|end| from > *end) {
            Some(end) => Err(Code::BeyondEnd.with(format!(
                "the log ends at {end}, so position {from} is of another log, or from before a \
                 restore: begin again with from=0"
            ))),
            None => Ok(()),
        }
    }
}

/// Checks the position of a page that has just been read, and returns the name of its log.
/// `is_at_end` says that the page is empty and the last one.
pub(super) async fn check(
    service: &ServiceClient,
    from: Option<&Position>,
    is_at_end: bool,
) -> Result<String, Error> {
    let (log, end) = match is_at_end && from.is_some_and(|from| from.slot > Slot(0)) {
        true => service.end_of_log().await.map(|(log, end)| (log, Some(end)))?,
        false => (service.log_name().await?, None),
    };
    from.map_or(Ok(()), |from| from.check(&log, end))?;
    Ok(log.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(cluster: &str, node: u16, stores: &[u64]) -> LogName {
        let mut status = NodeStatus::idle(node, 3, None, Slot(0));
        status.stores = (0..).map(NodeId).zip(stores.iter().copied().map(Incarnation)).collect();
        status.incarnation = status.stores.remove(node.into()).1;
        LogName::of(cluster, &status)
    }

    /// Fails if the name depends on the node that is asked, if replaced stores or a new member make
    /// another log, or if a restore or a new cluster does not.
    #[test]
    fn a_log_keeps_its_identity_while_a_store_remains() {
        let log = name("a", 0, &[5, 5, 5]);
        assert_eq!(log, name("a", 2, &[5, 5, 5]));
        for same in [&[5, 5][..], &[6, 5, 7], &[5, 5, 5, 8, 9]] {
            let same = name("a", 1, same);
            assert!(log.is_same_log(&same) && same.parts().len() <= 3, "{same}");
        }
        for other in [name("b", 0, &[5, 5, 5]), name("a", 0, &[6, 6, 6]), name("a", 0, &[6])] {
            assert!(!log.is_same_log(&other), "{other}");
        }
    }
}
