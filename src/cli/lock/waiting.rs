//! Explains on a terminal why a request for locks waits.

use std::convert::Infallible;
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::output::by_line;
use crate::cli::common::logging;
use crate::services::lock::client::{Error, Questions};
use crate::services::lock::{Answer, By, Hold, Question};
use crate::text::terminal::harmless;

/// Interval between queries for the lock's holder. Also the timeout of each query.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// On a terminal, prints the holder of an awaited lock after a second, and whenever the holder
/// changes. Also reports when no quorum answers.
pub(super) async fn explain(questions: Questions, names: &[Bytes]) -> Infallible {
    let (mut explained, mut is_silent) = (None, false);
    while std::io::stderr().is_terminal() {
        sleep(POLL_INTERVAL).await;
        for name in names {
            let Ok(answer) = timeout(POLL_INTERVAL, holder(&questions, name)).await else {
                if !std::mem::replace(&mut is_silent, true) {
                    logging::print("indelible: waiting for a quorum of the members to respond");
                }
                break;
            };
            is_silent = false;
            let Ok(Some(hold)) = answer else { continue };
            if explained.as_ref() != Some(&(name.clone(), hold.token)) {
                explained = Some((name.clone(), hold.token));
                let by = by_line(&By::Held(hold), None);
                logging::print(&format!("indelible: waiting: \"{}\" {by}", harmless(name)));
            }
            break;
        }
    }
    std::future::pending().await
}

/// Returns the holder of a lock.
pub(super) async fn holder(questions: &Questions, name: &Bytes) -> Result<Option<Hold>, Error> {
    match questions.question(&Question::Show { name: name.clone() }).await? {
        Answer::Show { holder, .. } => Ok(holder),
        _ => Err(Error::Foreign),
    }
}
