//! Read positions, and the names by which a gateway recognises a position of another log.
//!
//! The name of a log has parts of six digits: a hash of each of the newest stores, and then a
//! marker and a hash of the cluster's id. Two names with an id denote one log if the ids are equal.
//!
//! Releases up to 0.4.0 know only stores, and so does a cluster that has not settled its id. Such a
//! name denotes a log if it has a part for any store that the log has had. The gateways of those
//! releases take the marker and the id for stores, so they accept the new names, too.

use std::fmt;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;

use super::digest;
use super::error::{BEGIN_AGAIN, Code, Error};
use super::input::lossy;
use super::service::ServiceClient;
use crate::paxos::{Incarnation, NodeId, Slot};
use crate::wire::client::NodeStatus;
use crate::wire::cluster_id::ClusterId;

/// The number of hexadecimal digits in one part of a log's name.
const PART_DIGITS: usize = 6;

/// The part that precedes the part of the cluster's id.
const ID_MARKER: &str = "000000";

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct LogName {
    /// One or more parts.
    text: Arc<str>,
    /// The parts of the stores that the node knows, but that `text` leaves out.
    older_stores: Arc<str>,
}

/// A position as a caller gives it: `SLOT`, or the id of an event. That is `SLOT-LOG`, or
/// `SLOT-LOG-LOSS` if the slot is below a known loss.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Position {
    pub(super) slot: Slot,
    pub(super) log: Option<LogName>,
    /// The losses below this slot had happened before the reader began, so they are no gap for it.
    pub(super) known_loss: Slot,
}

impl LogName {
    /// Names the log of a node. Only a status after a read is sure to list a majority of stores.
    pub(super) fn of(cluster: &str, id: Option<ClusterId>, status: &NodeStatus) -> LogName {
        let mut stores = status.stores.clone();
        stores.retain(|(node, store)| *node != status.node && *store != Incarnation::NONE);
        stores.push((status.node, status.incarnation));
        stores.sort_unstable();
        // Released gateways name only the stores with the highest node ids, and compare with those.
        let (older, newest) =
            stores.split_at(stores.len().saturating_sub(status.members.max(1).into()));
        let store_part = |(node, store): &(NodeId, Incarnation)| {
            part(digest([cluster.as_bytes(), &node.0.to_be_bytes(), &store.0.to_be_bytes()]))
        };
        let mut text: String = newest.iter().map(store_part).collect();
        if let Some(id) = id {
            text += ID_MARKER;
            text += &part(digest([cluster.as_bytes(), b"id", &id.0.to_be_bytes()]));
        }
        let older_stores: String = older.iter().map(store_part).collect();
        LogName { text: text.into(), older_stores: older_stores.into() }
    }

    pub(super) fn is_same_log(&self, other: &LogName) -> bool {
        match (self.split().1, other.split().1) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.stores().any(|own| other.stores().any(|theirs| theirs == own)),
        }
    }

    /// Returns a part for each known store.
    pub(super) fn stores(&self) -> impl Iterator<Item = &[u8]> {
        let lists = [self.split().0, &self.older_stores];
        lists.into_iter().flat_map(|list| list.as_bytes().chunks(PART_DIGITS))
    }

    /// Splits the text into the parts of the stores, and the part of the id.
    fn split(&self) -> (&str, Option<&str>) {
        let (rest, last) = self.text.split_at(self.text.len() - PART_DIGITS);
        match rest.strip_suffix(ID_MARKER) {
            Some(stores) => (stores, Some(last)),
            None => (&self.text, None),
        }
    }

    /// Adds the name to the headers of an answer.
    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        // `extend` would size a new map for one header, and each later header would enlarge it.
        if let Ok(value) = HeaderValue::from_str(&self.text) {
            headers.insert(const { HeaderName::from_static("indelible-log") }, value);
        }
    }
}

fn part(hash: u128) -> String {
    format!("{:0PART_DIGITS$x}", hash >> (128 - 4 * PART_DIGITS))
}

impl fmt::Display for LogName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for LogName {
    type Error = &'static str;

    fn try_from(text: String) -> Result<LogName, &'static str> {
        let has_parts = !text.is_empty() && text.len().is_multiple_of(PART_DIGITS);
        match has_parts && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => {
                Ok(LogName { text: text.to_ascii_lowercase().into(), older_stores: Arc::default() })
            }
            false => Err("expected a hexadecimal log ID from an earlier response"),
        }
    }
}

impl TryFrom<String> for Position {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Position, &'static str> {
        let mut parts = text.splitn(3, '-');
        let slot = parts.next().unwrap_or_default().parse().map(Slot);
        let log = parts.next().map(|log| LogName::try_from(log.to_owned())).transpose();
        let known_loss = parts.next().unwrap_or("0").parse().map(Slot);
        match (slot, log, known_loss) {
            (Ok(slot), Ok(log), Ok(known_loss)) => Ok(Position { slot, log, known_loss }),
            _ => Err("expected a slot number or an event ID"),
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { slot, log, known_loss } = self;
        match log {
            Some(log) if slot < known_loss => write!(f, "{slot}-{log}-{known_loss}"),
            Some(log) => write!(f, "{slot}-{log}"),
            None => write!(f, "{slot}"),
        }
    }
}

impl Position {
    /// Returns a bare slot as a position.
    pub(super) fn at(slot: Slot) -> Position {
        Position { slot, ..Position::default() }
    }

    /// Returns the position of a call: the header `Last-Event-ID`, or else the parameters.
    pub(super) fn requested(
        headers: &HeaderMap,
        from: Option<Position>,
        log: Option<LogName>,
    ) -> Result<Option<Position>, Error> {
        let id = headers.get("last-event-id").filter(|id| !id.is_empty());
        let id = id.map(|id| Position::try_from(lossy(id.as_bytes()))).transpose();
        let id =
            id.map_err(|why| Code::BadRequest.with(format!("invalid Last-Event-ID: {why}")))?;
        match id.or(from) {
            Some(from) => Ok(Some(Position { log: from.log.or(log), ..from })),
            None if log.is_some() => {
                Err(Code::BadRequest.with("the `log` parameter requires `from`"))
            }
            None => Ok(None),
        }
    }

    /// Refuses a position of another log. `end` is the end of this log, if the caller knows it.
    pub(super) fn check(&self, log: &LogName, end: Option<Slot>) -> Result<(), Error> {
        let from = self.slot;
        if self.log.as_ref().is_some_and(|own| !own.is_same_log(log)) {
            return Err(Code::OtherLog.with(format!(
                "position {from} is from a different cluster or predates a restore from backup; \
                 {BEGIN_AGAIN}"
            )));
        }
        match end.filter(|end| from > *end) {
            Some(end) => Err(Code::BeyondEnd.with(format!(
                "position {from} is past the end of the log (slot {end}), so it may be from a \
                 different cluster or from before a restore; {BEGIN_AGAIN}"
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
        with_id(cluster, None, node, stores)
    }

    fn with_id(cluster: &str, id: Option<u128>, node: u16, stores: &[u64]) -> LogName {
        let mut status = NodeStatus::idle(node, 3, None, Slot(0));
        status.stores = (0..).map(NodeId).zip(stores.iter().copied().map(Incarnation)).collect();
        status.incarnation = status.stores.remove(node.into()).1;
        LogName::of(cluster, id.map(ClusterId), &status)
    }

    /// Fails if the name depends on the node that is asked, if replaced stores or a new member make
    /// another log, or if a restore or a new cluster does not.
    #[test]
    fn a_log_keeps_its_identity_while_a_store_remains() {
        let log = name("a", 0, &[5, 5, 5]);
        assert_eq!(log, name("a", 2, &[5, 5, 5]));
        for same in [&[5, 5][..], &[6, 5, 7], &[5, 5, 5, 8, 9]] {
            let same = name("a", 1, same);
            assert!(log.is_same_log(&same) && same.text.len() <= 3 * PART_DIGITS, "{same}");
        }
        for other in [name("b", 0, &[5, 5, 5]), name("a", 0, &[6, 6, 6]), name("a", 0, &[6])] {
            assert!(!log.is_same_log(&other), "{other}");
        }
    }

    /// Fails if the stores decide between names with ids, if a name without an id is lost with the
    /// members that have the highest node ids, or if a released gateway would refuse a new name.
    #[test]
    fn cluster_id_identifies_the_log_and_older_log_names_stay_valid() {
        let given = |name: LogName| LogName::try_from(name.to_string()).expect("a name");
        let first = given(with_id("a", Some(1), 0, &[5, 5, 5]));
        assert!(first.is_same_log(&with_id("a", Some(1), 0, &[6, 6, 6])));
        assert!(!first.is_same_log(&with_id("a", Some(2), 0, &[5, 5, 5])));
        assert!(first.is_same_log(&name("a", 0, &[5, 5, 5])));
        let released = given(name("a", 0, &[5, 5, 5]));
        assert!(first.text.starts_with(&*released.text));
        assert!(released.is_same_log(&with_id("a", Some(1), 0, &[5, 5, 5, 7, 8, 9])));
        assert!(!released.is_same_log(&with_id("a", Some(2), 0, &[6, 6, 6])));
    }
}
