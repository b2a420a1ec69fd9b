//! Logs the refused calls of the webhook, whose senders seldom show an answer to anybody.
//!
//! Invariant: a line has no secret, and no character of a caller that controls a terminal.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use axum::extract::{ConnectInfo, Request};
use axum::response::Response;

use super::error::Error;
use super::service::lock;
use crate::text::terminal::harmless;

const LOG_TARGET: &str = "indelible::gateway::webhook";

/// The time for which a logged reason is not logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of reasons that are logged for one token within that time.
const REASONS_MAX: usize = 10;

/// The length at which a reason is cut. It may quote a whole body.
const REASON_BYTES_MAX: usize = 300;

/// The length from which the word in the path is taken out of a reason. A shorter one, such as
/// `any`, would match the reason's own words.
const SECRET_BYTES_MIN: usize = 8;

/// A call of the webhook, before its answer.
pub(super) struct HookCall {
    from: IpAddr,
    secret: String,
}

/// The name of the caller's token, as an extension of the answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TokenName(pub(super) Option<String>);

/// The recently logged reasons. Each token has its own, so that strangers cannot crowd them out.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(Mutex<BTreeMap<TokenName, BTreeMap<String, Instant>>>);

impl HookCall {
    /// Returns `None` for the calls of other routes.
    pub(super) fn of(request: &Request) -> Option<HookCall> {
        let secret = request.uri().path().strip_prefix("/hooks/")?.to_owned();
        let ConnectInfo(from) = request.extensions().get::<ConnectInfo<SocketAddr>>()?;
        Some(HookCall { from: from.ip(), secret })
    }

    /// Returns the message of an error as it may stand in the log.
    fn reason(&self, error: &Error) -> String {
        let mut reason = error.message.clone();
        // A message may quote the body, in which some tools repeat the address.
        if self.secret.len() >= SECRET_BYTES_MIN {
            reason = reason.replace(&self.secret, "SECRET");
        }
        harmless(&reason.as_bytes()[..reason.floor_char_boundary(REASON_BYTES_MAX)])
    }
}

impl RefusalLog {
    /// Logs the answer to a call if it is an error.
    pub(super) fn on_answer(&self, call: &HookCall, response: &Response) {
        let Some(error) = response.extensions().get::<Error>() else { return };
        let token = response.extensions().get().cloned().unwrap_or(TokenName(None));
        let reason = call.reason(error);
        if !self.record(&token, &reason, Instant::now()) {
            return;
        }
        let owner = token.0.map(|name| format!(" (token {name:?})")).unwrap_or_default();
        let status = response.status().as_u16();
        tracing::warn!(
            target: LOG_TARGET,
            "rejected a webhook request from {}{owner} with status {status}: {reason}",
            call.from
        );
    }

    /// Remembers a reason, and returns whether it is due for the log.
    fn record(&self, token: &TokenName, reason: &str, now: Instant) -> bool {
        let mut tokens = lock(&self.0);
        let reasons = tokens.entry(token.clone()).or_default();
        reasons.retain(|_, logged_at| now.duration_since(*logged_at) < REPEAT_INTERVAL);
        let is_due = reasons.len() < REASONS_MAX && !reasons.contains_key(reason);
        if is_due {
            reasons.insert(reason.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if repeats or ever new reasons flood the log, if strangers silence a token, or if a
    /// lasting fault is logged only once.
    #[test]
    fn rejection_logging_is_rate_limited_per_token() {
        let log = RefusalLog::default();
        let now = Instant::now();
        let logged = (0..100).filter(|it| log.record(&TokenName(None), &it.to_string(), now));
        assert_eq!(logged.count(), REASONS_MAX);
        let alerts = TokenName(Some("alerts".to_owned()));
        assert!(log.record(&alerts, "empty", now));
        assert!(!log.record(&alerts, "empty", now + REPEAT_INTERVAL / 2));
        assert!(log.record(&alerts, "empty", now + REPEAT_INTERVAL));
    }
}
