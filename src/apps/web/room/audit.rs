//! The log of moderation: who has requested which action, and whether it was refused.
//!
//! A request is logged before it runs, since a moderator could close the tab before the answer. The
//! lines are warnings, so that the default log level shows them. `Debug` escapes the users' text.

use std::net::IpAddr;

use super::frames::Action;

const LOG_TARGET: &str = "indelible::gateway::moderation";

/// A moderator's request that has been logged.
pub(super) struct LoggedRequest(String);

/// Logs a moderator's action, unless any user may take it.
pub(super) fn log(name: Option<&str>, address: IpAddr, action: &Action) -> Option<LoggedRequest> {
    if matches!(action, Action::Vote(..) | Action::Ask { .. }) {
        return None;
    }
    let name = name.map_or_else(|| "without a name".to_owned(), |name| format!("{name:?}"));
    let request = format!("moderator {name} at {address}: {action:?}");
    tracing::warn!(target: LOG_TARGET, "{request}");
    Some(LoggedRequest(request))
}

impl LoggedRequest {
    pub(super) fn log_refusal(self, why: &str) {
        tracing::warn!(target: LOG_TARGET, "{} failed: {why:?}", self.0);
    }
}
