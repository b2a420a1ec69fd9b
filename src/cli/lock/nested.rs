//! Makes the request of a nested `lock` command count as a request of the enclosing commands.
//!
//! Each `lock` command has its own session, so the service does not know that an outer command
//! waits for its inner ones. An inner command that finds its locks busy declares this with
//! [`markers`]. The service then lets it overtake the requests that wait for an outer command, and
//! refuses it if it closes a cycle.

use bytes::Bytes;

use super::waiting::holder;
use crate::paxos::{ClientId, Slot};
use crate::services::lock::client::{Error, LockClient, Outcome, Want};
use crate::services::lock::markers::{self, short_id};
use crate::services::lock::messages::NAMES_MAX;
use crate::services::lock::{Ask, By, Hold};

/// The environment variable that lists the sessions of all enclosing `lock` commands.
pub(super) const HOLDERS_VARIABLE: &str = "INDELIBLE_LOCK_HOLDERS";

/// Returns the value of [`HOLDERS_VARIABLE`] for a command under this session.
pub(super) fn holders(own: ClientId) -> String {
    [outer_sessions(), vec![short_id(own)]].concat().join(",")
}

/// Returns the short session ids of the enclosing `lock` commands, which may use any cluster.
fn outer_sessions() -> Vec<String> {
    let holders = std::env::var(HOLDERS_VARIABLE).unwrap_or_default();
    let is_id = |id: &&str| id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    holders.split(',').filter(is_id).map(str::to_owned).collect()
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

/// Like [`LockClient::lock`], but on behalf of the enclosing `lock` commands. Returns `None` if the
/// request would have to wait, but the service could not detect a deadlock. Unless the locks are
/// granted, the caller must end the session, which releases the markers.
pub(super) async fn lock(
    client: &mut LockClient,
    names: &[Bytes],
    want: Want,
) -> Result<Option<Outcome>, Error> {
    let outer = outer_sessions();
    if outer.is_empty() {
        return client.lock(names, want).await.map(Some);
    }
    // Free locks need no markers.
    let attempt = client.lock(names, Want::Now).await?;
    let needs_markers = match &attempt {
        // Even a request that does not wait may overtake the queue.
        Outcome::Busy { by: By::Reserved(_), .. } => true,
        Outcome::Busy { by: By::Held(_), .. } => want != Want::Now,
        Outcome::Granted(_) | Outcome::Deadlock { .. } | Outcome::Refused(_) => false,
    };
    if !needs_markers {
        return Ok(Some(attempt));
    }
    if want != Want::Now && !client.service_follows_markers().await? {
        return Ok(None);
    }
    let markers = take_markers(client, &outer).await?;
    let outcome = client.lock(names, want).await?;
    if let Outcome::Granted(_) = outcome {
        for (name, token) in markers {
            client.ask(&Ask::Unlock { name, token: Some(token), session: None }).await?;
        }
    }
    Ok(Some(outcome))
}

/// Takes a marker for each outer session. Returns the markers with their tokens.
async fn take_markers(
    client: &mut LockClient,
    outer: &[String],
) -> Result<Vec<(Bytes, Slot)>, Error> {
    let names: Vec<Bytes> = outer.iter().map(|outer| markers::name(outer, client.id())).collect();
    let mut taken = Vec::new();
    for names in names.chunks(NAMES_MAX) {
        if let Outcome::Granted(tokens) = client.lock(names, Want::Now).await? {
            taken.extend(tokens);
        }
    }
    Ok(taken)
}
