//! The session that a request waits for: a wait for itself is refused, any other is explained.

use std::convert::Infallible;
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::output::{by_line, print_aside};
use crate::paxos::ClientId;
use crate::services::lock::client::{Error, LockClient, Questions};
use crate::services::lock::{Answer, By, Hold, Question};
use crate::text::terminal::harmless;

/// The variable with the sessions of all `lock` commands above a command.
pub(super) const HOLDERS_VARIABLE: &str = "INDELIBLE_LOCK_HOLDERS";

/// Time before a wait is explained, and between two looks at the holder.
const LOOK: Duration = Duration::from_secs(1);

/// Returns the sessions above a command, with this one. The ids are shortened, because the service
/// takes everybody who knows a full id for the holder.
pub(super) fn holders(own: ClientId) -> String {
    std::env::var(HOLDERS_VARIABLE).map_or(own.to_string(), |holders| format!("{holders},{own}"))
}

/// Returns the first of these locks that is held by a `lock` command above this process.
pub(super) async fn held_above(
    locker: &LockClient,
    names: &[Bytes],
) -> Result<Option<(Bytes, Hold)>, Error> {
    let Ok(holders) = std::env::var(HOLDERS_VARIABLE) else { return Ok(None) };
    for name in names {
        if let Some(hold) = holder(&locker.questions(), name).await?
            && holders.split(',').any(|session| session == hold.session.to_string())
        {
            return Ok(Some((name.clone(), hold)));
        }
    }
    Ok(None)
}

/// Prints on a terminal who holds the lock, if the wait takes long, and again when the holder
/// changes. Also reports that no quorum answers.
pub(super) async fn explain(questions: Questions, names: &[Bytes]) -> Infallible {
    let (mut explained, mut is_silent) = (None, false);
    while std::io::stderr().is_terminal() {
        sleep(LOOK).await;
        for name in names {
            let Ok(answer) = timeout(LOOK, holder(&questions, name)).await else {
                if !std::mem::replace(&mut is_silent, true) {
                    print_aside("indelible: waiting: no quorum answers");
                }
                break;
            };
            is_silent = false;
            let Ok(Some(hold)) = answer else { continue };
            if explained.as_ref() != Some(&(name.clone(), hold.token)) {
                explained = Some((name.clone(), hold.token));
                let by = by_line(&By::Held(hold), None);
                print_aside(&format!("indelible: waiting: \"{}\" {by}", harmless(name)));
            }
            break;
        }
    }
    std::future::pending().await
}

async fn holder(questions: &Questions, name: &Bytes) -> Result<Option<Hold>, Error> {
    match questions.question(&Question::Show { name: name.clone() }).await? {
        Answer::Show { holder, .. } => Ok(holder),
        _ => Err(Error::Foreign),
    }
}
