//! Detects deadlocks among nested `lock` commands.
//!
//! Each `lock` command has its own session, so the service does not know that an outer command
//! waits for its inner commands. A waiting inner command publishes these wait-for edges as
//! *markers*: it holds the lock `.indelible/waits/OUTER/OWN` for each outer session. No other
//! session requests that name. A marker is released when the wait or the session ends.
//!
//! A waiting command searches the wait-for graph for a path to one of its outer sessions. The
//! search skips commands that began to wait later, so only the newest waiter in a cycle aborts.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::waiting::holder;
use crate::paxos::{ClientId, Slot};
use crate::services::lock::client::{Error, LockClient, Outcome, Questions, Want};
use crate::services::lock::messages::NAMES_MAX;
use crate::services::lock::{Answer, Ask, By, Edge, Hold, Line, Question};

/// The environment variable that lists the sessions of all enclosing `lock` commands.
pub(super) const HOLDERS_VARIABLE: &str = "INDELIBLE_LOCK_HOLDERS";

/// The name prefix of the marker locks that publish wait-for edges.
const MARKER_PREFIX: &str = ".indelible/waits/";

/// Initial and maximum delay between deadlock searches. A later grant can also create a cycle.
const SEARCH_INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// An edge of the wait-for graph: a session waits for a lock that another session blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WaitEdge {
    pub(super) session: ClientId,
    pub(super) label: Bytes,
    pub(super) name: Bytes,
    pub(super) by: By,
}

impl WaitEdge {
    /// Returns the edge in the form in which the service reports its own cycles.
    pub(super) fn edge(&self) -> Edge {
        let (holder, holder_label) = blocking_session(&self.by);
        let WaitEdge { session, label, name, .. } = self.clone();
        Edge { session, label, name, holder, holder_label }
    }
}

/// Returns the value of [`HOLDERS_VARIABLE`] for a command under this session.
pub(super) fn holders(own: ClientId) -> String {
    [outer_sessions(), vec![short_id(own)]].concat().join(",")
}

/// Whether a lock is an internal marker of a wait-for edge.
pub(super) fn is_marker(name: &[u8]) -> bool {
    name.starts_with(MARKER_PREFIX.as_bytes())
}

/// Returns the short session ids of the enclosing `lock` commands, which may use any cluster.
fn outer_sessions() -> Vec<String> {
    let holders = std::env::var(HOLDERS_VARIABLE).unwrap_or_default();
    let is_id = |id: &&str| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    holders.split(',').filter(is_id).map(str::to_owned).collect()
}

/// Returns the low 32 bits of a session id, because anyone with the full id can act as the holder.
/// The high bits would not do: all sessions of one TLS certificate share them.
fn short_id(session: ClientId) -> String {
    format!("{:08x}", session.0 as u32)
}

fn blocking_session(by: &By) -> (ClientId, Bytes) {
    match by {
        By::Held(hold) => (hold.session, hold.label.clone()),
        By::Reserved(waiter) => (waiter.session, waiter.label.clone()),
    }
}

/// Returns the first lock in `names` that an enclosing `lock` command holds.
pub(super) async fn held_above(
    client: &LockClient,
    names: &[Bytes],
) -> Result<Option<(Bytes, Hold)>, Error> {
    let outer = outer_sessions();
    for name in names.iter().filter(|_| !outer.is_empty()) {
        if let Some(hold) = holder(&client.questions(), name).await?
            && outer.contains(&short_id(hold.session))
        {
            return Ok(Some((name.clone(), hold)));
        }
    }
    Ok(None)
}

/// Like [`LockClient::lock`], but returns the cycle if waiting would deadlock with an enclosing
/// `lock` command. After a deadlock, the caller must end the session.
pub(super) async fn lock(
    client: &mut LockClient,
    names: &[Bytes],
    want: Want,
) -> Result<Result<Outcome, Vec<WaitEdge>>, Error> {
    let outer = outer_sessions();
    if outer.is_empty() || want == Want::Now {
        return client.lock(names, want).await.map(Ok);
    }
    match client.lock(names, Want::Now).await? {
        Outcome::Busy { .. } => (),
        outcome => return Ok(Ok(outcome)),
    }
    let own = client.id();
    let marker = |outer| Bytes::from(format!("{MARKER_PREFIX}{outer}/{}", short_id(own)));
    let (mut markers, mut since) = (Vec::new(), Slot(u64::MAX));
    for wanted in outer.iter().map(marker).collect::<Vec<_>>().chunks(NAMES_MAX) {
        if let Outcome::Granted(tokens) = client.lock(wanted, Want::Now).await? {
            since = tokens.first().map_or(since, |(_, token)| *token);
            markers.extend(tokens);
        }
    }
    let label = client.terms().label.clone();
    let search = Search { questions: client.questions(), own, label, outer, since };
    let outcome = tokio::select! {
        outcome = client.lock(names, want) => outcome?,
        cycle = search.until_found() => return Ok(Err(cycle)),
    };
    for (name, token) in markers.into_iter().filter(|_| matches!(outcome, Outcome::Granted(_))) {
        client.ask(&Ask::Unlock { name, token: Some(token), session: None }).await?;
    }
    Ok(Ok(outcome))
}

/// A search for a wait-for cycle that includes this process's request.
struct Search {
    questions: Questions,
    own: ClientId,
    label: Bytes,
    outer: Vec<String>,
    /// The token of the newest marker of this session.
    since: Slot,
}

impl Search {
    /// Searches until a cycle is found. A search is not atomic, so a cycle counts only if the next
    /// search finds the same edges. Errors are ignored, because the lock request reports them.
    async fn until_found(&self) -> Vec<WaitEdge> {
        let mut pause = SEARCH_INTERVAL.0;
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(SEARCH_INTERVAL.1);
            if let Ok(Some(cycle)) = self.cycle().await
                && self.cycle().await.is_ok_and(|again| again.as_ref() == Some(&cycle))
            {
                return cycle;
            }
        }
    }

    /// Returns the shortest path from this request to an outer session.
    async fn cycle(&self) -> Result<Option<Vec<WaitEdge>>, Error> {
        let mut visited = BTreeSet::from([self.own]);
        let mut to_do = VecDeque::from([(Vec::new(), self.own, self.label.clone())]);
        while let Some((path, session, label)) = to_do.pop_front() {
            for (name, by) in self.blockers(session).await? {
                let (next, next_label) = blocking_session(&by);
                let mut path = path.clone();
                path.push(WaitEdge { session, label: label.clone(), name, by });
                if self.outer.contains(&short_id(next)) {
                    return Ok(Some(path));
                }
                if !visited.insert(next) {
                    continue;
                }
                to_do.push_back((path.clone(), next, next_label));
                for inner in self.waiting_below(next).await? {
                    if visited.insert(inner.session) {
                        to_do.push_back((path.clone(), inner.session, inner.label));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns each lock that `session` waits for, with the session that blocks it. Returns nothing
    /// if `session` began to wait after this process did.
    async fn blockers(&self, session: ClientId) -> Result<Vec<(Bytes, By)>, Error> {
        let mine = Question::Mine { session, after: None };
        let Answer::Mine { held, waits, .. } = self.questions.question(&mine).await? else {
            return Err(Error::Foreign);
        };
        let is_later = held.iter().any(|(name, token)| is_marker(name) && *token > self.since);
        // The service may let a session that holds locks overtake the queue.
        let may_overtake = held.iter().any(|(name, _)| !is_marker(name));
        let mut blockers = Vec::new();
        for name in waits.filter(|_| !is_later).into_iter().flat_map(|wait| wait.names) {
            let show = Question::Show { name: name.clone() };
            let Answer::Show { holder, waiting, .. } = self.questions.question(&show).await? else {
                return Err(Error::Foreign);
            };
            let first = waiting.into_iter().next().filter(|it| it.line == Line::Queued);
            let by = holder.map(By::Held).or(first.filter(|_| !may_overtake).map(By::Reserved));
            blockers.extend(by.filter(|by| blocking_session(by).0 != session).map(|by| (name, by)));
        }
        Ok(blockers)
    }

    /// Returns the markers of the waiting commands that are nested inside `session`.
    async fn waiting_below(&self, session: ClientId) -> Result<Vec<Hold>, Error> {
        let prefix = Bytes::from(format!("{MARKER_PREFIX}{}/", short_id(session)));
        let (mut markers, mut after) = (Vec::new(), None);
        loop {
            let list = Question::List { after, prefix: prefix.clone() };
            let Answer::List { locks, next } = self.questions.question(&list).await? else {
                return Err(Error::Foreign);
            };
            markers.extend(locks.into_iter().map(|(_, hold, _)| hold));
            after = next;
            if after.is_none() {
                return Ok(markers);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the short id is the part that all sessions of a certificate share. An inner command
    /// would then mistake any lock of the same client for an enclosing command's lock.
    #[test]
    fn sessions_of_one_certificate_have_different_short_ids() {
        let of_certificate = |random: u128| ClientId(0xfeed_f00d_feed_f00d << 64 | random);
        assert_ne!(short_id(of_certificate(1)), short_id(of_certificate(2)));
    }
}
