//! Checks the `Host` and `Origin` headers of requests, and adds security headers to responses.
//!
//! Any site that is open in the browser can send requests to this machine. With DNS rebinding, the
//! site even counts as the origin of the responses. The host of a request must therefore be an IP
//! address, `localhost` or an allowed name, and the origin must be one of our own pages.
//!
//! A proxy may rewrite the host or drop its port. An origin whose name the operator has allowed is
//! therefore accepted even if it differs from the host.
//!
//! An interface that asks for no secret may serve only this machine. Its listening address cannot
//! ensure that, because a local proxy connects from loopback, too. So [`is_from_this_machine`]
//! checks each request for the traces of a proxy: a forwarding header, or a host or origin other
//! than loopback.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use axum::http::{Method, StatusCode, uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::monitor;

const HEADERS: [(HeaderName, &str); 4] = [
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::X_FRAME_OPTIONS, "DENY"),
    // After an upgrade, the browser must load the new scripts.
    (header::CACHE_CONTROL, "no-cache"),
];

/// The error text for a WebSocket request whose `Upgrade` header a proxy has dropped.
pub(super) const NO_UPGRADE: &str = "A proxy is not forwarding WebSocket connections. \
    For nginx, add: proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; \
    proxy_set_header Connection upgrade;";

/// The error text for a request from a different machine to a room that serves only this one.
const LOCAL_ONLY: &str = "This room has no join code or login, so it accepts only direct \
    connections to localhost. To serve other machines or use a proxy, restart the gateway with \
    --join-code-file FILE (or INDELIBLE_JOIN_CODE), or with a proxy's login in --user-header. To \
    admit everyone, pass --open (or INDELIBLE_WEB_OPEN=1).\n";

/// The allowed hosts and origins of a web page, and its content security policy.
#[derive(Clone, Debug)]
pub struct Guard {
    /// The allowed names, each as `NAME` or `NAME:PORT`.
    names: Vec<String>,
    others: Vec<String>,
    policy: HeaderValue,
    warnings: Warnings,
    /// Whether the command has the flag `--host`.
    has_host_flag: bool,
    /// Whether requests from other machines are refused.
    is_local_only: bool,
}

impl Guard {
    /// Returns a guard that allows IP addresses, `localhost` and these DNS names. `others` lists
    /// other gateways as `HOST:PORT`. Cross-origin connections to and from them are allowed.
    #[must_use]
    pub fn new(names: &[String], others: &[uri::Authority]) -> Guard {
        let others: Vec<String> = others.iter().map(ToString::to_string).collect();
        Guard::for_gateways(names, &others, false)
    }

    /// Like [`Guard::new`], but also accepts URLs as names and gateways. If `is_private`, the
    /// policy header does not list the other gateways.
    pub(crate) fn for_gateways(names: &[String], others: &[String], is_private: bool) -> Guard {
        // A page probes a gateway with a plain request before it opens another WebSocket.
        let sources_of = |other: &String| {
            let tls = if other.starts_with("https://") { "s" } else { "" };
            let authority = authority_of(other);
            format!(" ws{tls}://{authority} http{tls}://{authority}")
        };
        // A content security policy cannot list an IPv6 address.
        let is_unnamed = others.iter().any(|other| is_private || other.contains('['));
        let sources: String = if is_unnamed {
            " ws: wss: http: https:".to_owned()
        } else {
            others.iter().map(sources_of).collect()
        };
        let policy = format!(
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; \
             connect-src 'self'{sources}; base-uri 'none'; form-action 'none'; \
             frame-ancestors 'none'"
        );
        // Every character of a URL authority is valid in a header value.
        let policy = HeaderValue::from_str(&policy);
        let policy = policy.unwrap_or(HeaderValue::from_static("default-src 'none'"));
        let all = |urls: &[String]| urls.iter().map(|url| authority_of(url)).collect();
        let (names, others, warnings) = (all(names), all(others), Warnings::default());
        Guard { names, others, policy, warnings, has_host_flag: true, is_local_only: false }
    }

    /// Returns a guard for a command that allows no DNS names.
    pub(crate) fn for_addresses() -> Guard {
        Guard { has_host_flag: false, ..Guard::new(&[], &[]) }
    }

    /// Sets whether requests from other machines are refused.
    pub(super) fn local_only(self, is_local_only: bool) -> Guard {
        Guard { is_local_only, ..self }
    }

    /// Returns advice on how to allow access under this host name.
    fn remedy(&self, name: &str) -> String {
        match self.has_host_flag {
            true => {
                format!("restart this gateway with --host {name} (or INDELIBLE_WEB_HOST={name})")
            }
            false => "connect by IP address. If you use a proxy, it must forward the Host header"
                .to_owned(),
        }
    }

    /// Returns the reason to refuse a request with these headers.
    pub(crate) fn refusal(&self, headers: &HeaderMap) -> Option<String> {
        let host = text(headers, header::HOST);
        let refusal = self.host_refusal(&host).or_else(|| self.cross_origin_refusal(headers));
        if self.is_local_only && !is_from_this_machine(headers) {
            // With both reasons, the operator can add all missing flags in one restart.
            return Some(format!("{LOCAL_ONLY}{}", refusal.unwrap_or_default()));
        }
        refusal
    }

    /// Like [`Guard::refusal`], but accepts any host. That is no protection from DNS rebinding.
    pub(crate) fn cross_origin_refusal(&self, headers: &HeaderMap) -> Option<String> {
        // Only browsers send `Origin`, and they always send it for a WebSocket.
        if !headers.contains_key(header::ORIGIN) {
            return None;
        }
        self.origin_refusal(&text(headers, header::HOST), &text(headers, header::ORIGIN))
    }

    fn host_refusal(&self, host: &str) -> Option<String> {
        let name = split(host).0;
        let is_named = name == "localhost" || self.names.iter().any(|it| split(it).0 == name);
        (!is_named && address(name).is_none()).then(|| {
            let remedy = self.remedy(name);
            format!(
                "The host name {name} is not allowed. By default, this server accepts only IP \
                 addresses and localhost. To fix this, {remedy}.\n"
            )
        })
    }

    fn origin_refusal(&self, host: &str, origin: &str) -> Option<String> {
        if !origin.contains("://") {
            return Some(format!("The request's origin is not allowed (expected {host}).\n"));
        }
        let page = authority_of(origin);
        let (name, port) = split(&page);
        let is_local = |name: &str| name == "localhost" || address(name).is_some_and(is_loopback);
        let is_other = |other: &String| {
            let other = split(other);
            other.1 == port && (other.0 == name || is_local(other.0) && is_local(name))
        };
        let is_named = |allowed: &String| *allowed == page || allowed == name;
        let is_own = page == authority_of(host)
            || self.others.iter().any(is_other)
            || self.names.iter().any(is_named);
        (!is_own).then(|| {
            format!(
                "The origin {origin} is not allowed (expected {host}). If that origin is your \
                 proxy or another of your gateways, {}.\n",
                self.remedy(&page)
            )
        })
    }
}

/// Whether a request has a header that proxies add.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.keys().map(HeaderName::as_str).any(|name| {
        matches!(name, "forwarded" | "via" | "x-real-ip") || name.starts_with("x-forwarded-")
    })
}

/// Whether a request shows no trace of a proxy or of a different machine.
pub(crate) fn is_from_this_machine(headers: &HeaderMap) -> bool {
    let names_loopback = |header: HeaderName| is_loopback_host(&text(headers, header));
    // By default, nginx adds no header and replaces the host. Only the origin then reveals it.
    !is_forwarded(headers)
        && names_loopback(header::HOST)
        && (!headers.contains_key(header::ORIGIN) || names_loopback(header::ORIGIN))
}

/// Whether a host, with or without a port or a scheme, always stands for this machine.
fn is_loopback_host(host: &str) -> bool {
    let authority = authority_of(host);
    let name = split(&authority).0;
    name == "localhost"
        || name.ends_with(".localhost")
        || address(name).is_some_and(|address| address.to_canonical().is_loopback())
}

/// Warns about the allowed hosts that an interface for this machine alone will reject anyway.
/// `reason` says what the interface lacks.
pub(crate) fn warn_of_remote_hosts(hosts: &[String], reason: &str) {
    for host in hosts.iter().filter(|host| !is_loopback_host(host)) {
        tracing::warn!("requests for {host} will be rejected despite --host, because {reason}");
    }
}

/// Returns the value of a header in lower case, cut to the maximum length of a DNS name.
fn text(headers: &HeaderMap, name: HeaderName) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    value[..value.len().min(300)].to_ascii_lowercase()
}

/// Returns the `HOST` or `HOST:PORT` of a URL in lower case, without a default port.
fn authority_of(url: &str) -> String {
    let (scheme, rest) = url.trim().split_once("://").unwrap_or(("http", url.trim()));
    let authority = rest.split('/').next().unwrap_or_default();
    let default = if scheme == "https" { ":443" } else { ":80" };
    authority.strip_suffix(default).unwrap_or(authority).to_ascii_lowercase()
}

fn split(host: &str) -> (&str, Option<&str>) {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let parts = host.rsplit_once(':').filter(|(_, port)| is_port(port));
    parts.map_or((host, None), |(name, port)| (name, Some(port)))
}

fn address(name: &str) -> Option<IpAddr> {
    name.trim_matches(['[', ']']).parse().ok()
}

/// Whether `localhost` stands for this address.
fn is_loopback(address: IpAddr) -> bool {
    address == IpAddr::from([127, 0, 0, 1]) || address.is_ipv6() && address.is_loopback()
}

/// Logs refused requests. Pages retry, so each distinct text is logged at most once a minute.
#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(Arc<Mutex<BTreeMap<String, Instant>>>);

impl Warnings {
    /// The maximum number of different texts in a minute.
    const MAX: usize = 20;

    pub(super) fn log(&self, text: &str) {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|_, at| at.elapsed() < Duration::from_secs(60));
        if logged.len() < Warnings::MAX && !logged.contains_key(text) {
            logged.insert(text.to_owned(), Instant::now());
            tracing::warn!("rejected a web request: {}", text.trim_end());
        }
    }
}

/// Middleware: rejects foreign hosts and origins, and adds the security headers.
pub(super) async fn check(
    State(guard): State<Arc<Guard>>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    // Scripts skip the origin check: they hold no data, and a refused page needs them to show why.
    let is_script = request.uri().path().rsplit_once('.').is_some_and(|(_, end)| end == "js");
    let refusal = if monitor::is_own_path(request.uri().path()) {
        // A load balancer or Prometheus may use any name, and the answer holds no user's data.
        None
    } else if is_script && request.method() == Method::GET {
        guard.host_refusal(&text(headers, header::HOST))
    } else {
        guard.refusal(headers)
    };
    let is_upgrade = text(headers, header::CONNECTION).contains("upgrade")
        && headers.contains_key(header::UPGRADE);
    if headers.contains_key(header::SEC_WEBSOCKET_KEY) && !is_upgrade {
        guard.warnings.log(NO_UPGRADE);
    }
    let mut response = match refusal {
        None => next.run(request).await,
        Some(refusal) => {
            guard.warnings.log(&refusal);
            (StatusCode::FORBIDDEN, refusal).into_response()
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, guard.policy.clone());
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if DNS rebinding or a foreign origin is accepted, or if an allowed page is refused.
    #[test]
    fn foreign_origins_and_dns_rebinding_are_rejected() {
        let other = uri::Authority::from_static("10.0.0.2:7080");
        let names = ["room.example", "https://Hall.example:8443/chat/"].map(str::to_owned);
        let guard = Guard::new(&names, &[other, uri::Authority::from_static("127.0.0.1:7090")]);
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
            // A proxy has replaced the host, or dropped its port.
            ("127.0.0.1:7080", Some("https://room.example"), true),
            ("room.example", Some("http://room.example:8080"), true),
            ("hall.example", Some("https://hall.example:8443"), true),
            ("hall.example", Some("https://hall.example:8444"), false),
            ("127.0.0.1:7080", Some("https://room.example.evil"), false),
            ("127.0.0.1:7080", Some("http://localhost:7090"), true),
            ("127.0.0.1:7080", Some("http://localhost:7091"), false),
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
        let sources = "'self' ws://10.0.0.2:7080 http://10.0.0.2:7080 \
                       ws://127.0.0.1:7090 http://127.0.0.1:7090;";
        assert!(policy.contains(sources), "{policy}");
    }

    /// Fails if a page behind TLS cannot fail over, or if a visitor without the join code learns
    /// the other gateways from the policy.
    #[test]
    fn the_policy_names_other_gateways_unless_the_room_is_private() {
        let others = ["https://b.example/chat/".to_owned()];
        for (is_private, sockets) in [
            (false, "'self' wss://b.example https://b.example;"),
            (true, "'self' ws: wss: http: https:;"),
        ] {
            let guard = Guard::for_gateways(&[], &others, is_private);
            assert!(guard.policy.to_str().is_ok_and(|policy| policy.contains(sockets)));
            assert_eq!(guard.origin_refusal("127.0.0.1:7080", "https://b.example"), None);
        }
    }
}
