//! The rules for requests to a page on this machine, and the headers of its answers.
//!
//! Any page in the same browser can send requests to this machine. A foreign page can even point
//! its own DNS name here, and then it counts as the origin of our answers. So the host of a request
//! must be a name that no foreign page can have, and the origin must be one of our own pages.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::{StatusCode, uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

const HEADERS: [(HeaderName, &str); 4] = [
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // After an upgrade, the browser must load the new scripts.
    (header::CACHE_CONTROL, "no-cache"),
];

/// The hosts and origins that may use a page, and the security policy of the page.
#[derive(Clone, Debug)]
pub struct Guard {
    names: Vec<String>,
    others: Vec<String>,
    policy: HeaderValue,
}

impl Guard {
    /// Returns a guard that allows IP addresses, `localhost` and these DNS names. The page may also
    /// connect to `others`, as `HOST:PORT`, and their pages may connect here.
    #[must_use]
    pub fn new(names: &[String], others: &[uri::Authority]) -> Guard {
        let others: Vec<String> = others.iter().map(ToString::to_string).collect();
        let sockets: String = others.iter().map(|other| format!(" ws://{other}")).collect();
        let policy = format!(
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'{sockets}; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        );
        // An authority has only characters that a header may have.
        let policy = HeaderValue::from_str(&policy);
        let policy = policy.unwrap_or(HeaderValue::from_static("default-src 'none'"));
        Guard { names: names.to_vec(), others, policy }
    }

    /// Returns the reason to refuse a request with these headers.
    pub(crate) fn refusal(&self, headers: &HeaderMap) -> Option<String> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST).unwrap_or_default();
        let name = name_of(host);
        let is_allowed = |allowed: &str| allowed.eq_ignore_ascii_case(name);
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        if !is_address && !is_allowed("localhost") && !self.names.iter().any(|it| is_allowed(it)) {
            return Some(format!(
                "This page answers to IP addresses and localhost. To use {name}, start it with \
                 --host {name}.\n"
            ));
        }
        // Only browsers send an origin. They always do for a socket.
        if !headers.contains_key(header::ORIGIN) {
            return None;
        }
        let origin = text(header::ORIGIN).and_then(|origin| origin.split_once("://"));
        let origin = origin.map_or("", |(_, origin)| origin);
        let own = self.others.iter().map(String::as_str).chain([host]);
        let is_own = own.into_iter().any(|own| own.eq_ignore_ascii_case(origin));
        (!is_own).then(|| format!("Only pages of {host} may connect here.\n"))
    }
}

/// Returns a host without its port.
fn name_of(host: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name)
}

/// Refuses requests of foreign pages, and adds the headers to each answer.
pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match guard.refusal(request.headers()) {
        None => next.run(request).await,
        Some(refusal) => (StatusCode::FORBIDDEN, refusal).into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, guard.policy.clone());
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a foreign page can reach this server under a name of its own, or open a socket from
    /// its own address; or if an own page cannot.
    #[test]
    fn only_own_pages_get_in() {
        let other = uri::Authority::from_static("10.0.0.2:7080");
        let guard = Guard::new(&["room.example".to_owned()], &[other]);
        let cases = [
            ("127.0.0.1:7080", None, true),
            ("[::1]:7080", None, true),
            ("[::1]", None, true),
            ("localhost", None, true),
            ("Room.Example:80", None, true),
            ("evil.example:7080", None, false),
            ("room.example.evil", None, false),
            ("127.0.0.1.evil.example", None, false),
            ("", None, false),
            ("127.0.0.1:7080", Some("http://127.0.0.1:7080"), true),
            ("127.0.0.1:7080", Some("http://10.0.0.2:7080"), true),
            ("room.example", Some("https://room.example"), true),
            ("127.0.0.1:7080", Some("http://127.0.0.1:7081"), false),
            ("127.0.0.1:7080", Some("http://evil.example"), false),
            ("127.0.0.1:7080", Some("null"), false),
            ("evil.example", Some("http://evil.example"), false),
        ];
        for (host, origin, is_allowed) in cases {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static(host));
            if let Some(origin) = origin {
                headers.insert(header::ORIGIN, HeaderValue::from_static(origin));
            }
            let refusal = guard.refusal(&headers);
            assert_eq!(refusal.is_none(), is_allowed, "{host} {origin:?}: {refusal:?}");
        }
        let policy = guard.policy.to_str().expect("text");
        assert!(policy.contains("connect-src 'self' ws://10.0.0.2:7080;"), "{policy}");
    }
}
