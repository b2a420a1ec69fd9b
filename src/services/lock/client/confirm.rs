//! Confirms in one round trip that a session holds its locks.
//!
//! Invariant: a grant is reported only if the lease was renewed and a read has shown the locks,
//! both after the call began. Their order does not matter, because the lease counts from the start
//! of the call. A read alone is no proof: it still shows a session whose end is proposed.

use bytes::Bytes;

use crate::paxos::{ClientId, Slot};
use crate::services::lock::{Answer, Hold, Question, Wait};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Confirmed {
    Held(Hold),
    Waiting(Wait),
    /// The session lacks a lock, and does not wait for it.
    Lost,
}

/// Renews the lease of a session with one request for these names, and reads its state meanwhile.
pub(crate) async fn confirm<E, F: Future<Output = Result<Answer, E>>>(
    session: ClientId,
    names: &[Bytes],
    keep_alive: impl Future<Output = Result<(), E>>,
    ask: impl Fn(Question) -> F,
) -> Result<Confirmed, E> {
    // Any token gets the holder, with the time to live that the session began with.
    let name = names.last().cloned().unwrap_or_default();
    let check = || ask(Question::Check { name: name.clone(), token: Slot(0) });
    let own_hold = |answer| match answer {
        Answer::Check { holder, .. } => holder.filter(|hold| hold.session == session),
        _ => None,
    };
    // All names of a request fit into one page.
    let mine = ask(Question::Mine { session, after: None });
    let ((), mine, checked) = futures_util::future::try_join3(keep_alive, mine, check()).await?;
    Ok(match mine {
        Answer::Mine { waits: Some(wait), .. } => Confirmed::Waiting(wait),
        Answer::Mine { held, .. } if held.len() == names.len() => match own_hold(checked) {
            Some(hold) => Confirmed::Held(hold),
            // The check may have been answered first, before the grant.
            None => own_hold(check().await?).map_or(Confirmed::Lost, Confirmed::Held),
        },
        _ => Confirmed::Lost,
    })
}
