//! Input that a route has no use for: a body where it takes none, and the `If-` headers of a write.
//!
//! Clients, proxies and libraries add such input by themselves. The routes of lines, locks and
//! polls therefore refuse only input that asks for something that the call would not do. The routes
//! of topics and keys can delete data, so they take [`NoBody`] and [`NoConditions`].

use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::header::{IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use axum::http::request::Parts;
use tokio::time::timeout;

use super::error::{Code, Error};
use super::input::{lossy, read_body};
use crate::net::http::GRACE;

/// The body of a call whose parameters belong into the URL.
pub(super) struct UnusedBody(String);

/// An empty body. Some clients send an empty JSON value in its place.
pub(super) struct NoBody;

/// Refuses the headers that make a write depend on a version or a date, which nothing here has.
///
/// `If-None-Match` passes: no tag of a caller matches, and `*` asks for something new, as each
/// line, poll and hold is. `If-Match: *` asks for no version.
pub(super) struct NoVersion;

/// Refuses all `If-` headers. For a topic, even `*` is a condition that can be false.
pub(super) struct NoConditions;

impl<S: Send + Sync> FromRequest<S> for UnusedBody {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<UnusedBody, Error> {
        // A proxy may drop a body and keep its length, so a body that cannot be read is no error.
        let Ok(Ok(mut body)) = timeout(GRACE, read_body(request)).await else {
            return Ok(UnusedBody(String::new()));
        };
        // This turns the ASCII of UTF-16 into that of UTF-8.
        body.retain(|byte| *byte != 0);
        Ok(UnusedBody(lossy(&body)))
    }
}

impl UnusedBody {
    /// Refuses a body that gives this parameter another number than the call uses.
    pub(super) fn check_number(&self, name: &str, used: Option<u64>) -> Result<(), Error> {
        let mut numbers =
            self.values(name).filter(|it| it.starts_with(|it: char| it.is_ascii_digit()));
        // A number with a unit, such as `60s`, is never the one in use.
        let differs = numbers.any(|number| used.is_none() || number.parse().ok() != used);
        if differs { Err(misplaced(name)) } else { Ok(()) }
    }

    /// Refuses a body that gives this parameter, unless the URL does so too.
    pub(super) fn check_text(&self, name: &str, used: Option<&str>) -> Result<(), Error> {
        let is_given = self.values(name).any(|value| value != "null");
        if is_given && used.is_none() { Err(misplaced(name)) } else { Ok(()) }
    }

    /// Returns each word that follows the name. Words work alike for JSON, for JSON whose quotes a
    /// shell has taken, and for both kinds of forms. `ttl` and `ttlMs` also count as `ttl_ms`.
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let spellings = [name.to_owned(), name.replace('_', ""), name.replace("_ms", "")];
        let is_name = move |word: &str| spellings.iter().any(|it| it.eq_ignore_ascii_case(word));
        let words = self.0.split(|char: char| !char.is_alphanumeric() && char != '_');
        let words = words.filter(|word| !word.is_empty());
        let pairs = words.clone().zip(words.skip(1));
        pairs.filter(move |(word, _)| is_name(word)).map(|(_, value)| value)
    }
}

fn misplaced(name: &str) -> Error {
    Code::BadRequest.with(format!(
        "`{name}` cannot be set in the request body; pass it in the URL, as in ?{name}=VALUE"
    ))
}

impl<S: Send + Sync> FromRequest<S> for NoBody {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<NoBody, Error> {
        let mut body = read_body(request).await?;
        body.retain(|byte| !byte.is_ascii_whitespace());
        if let b"" | b"{}" | b"[]" | b"\"\"" | b"null" = &body[..] {
            return Ok(NoBody);
        }
        Err(Code::BadRequest.with(
            "this route does not accept a request body; pass parameters in the URL, as in \
             ?NAME=VALUE",
        ))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for NoVersion {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<NoVersion, Error> {
        let has_tag = parts.headers.get_all(IF_MATCH).iter().any(|it| !it.is_empty() && it != "*");
        let has_date = parts.headers.get_all(IF_UNMODIFIED_SINCE).iter().any(|it| !it.is_empty());
        if has_tag || has_date { Err(unchecked_condition()) } else { Ok(NoVersion) }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for NoConditions {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<NoConditions, Error> {
        let names = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE];
        let has_condition = names.iter().any(|name| parts.headers.contains_key(name));
        if has_condition { Err(unchecked_condition()) } else { Ok(NoConditions) }
    }
}

fn unchecked_condition() -> Error {
    Code::BadRequest.with(
        "the request has an unsupported `If-*` header; for a conditional write, use a lock or \
         a topic's `if_last` parameter",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a time to live is ignored in some form of a body, or if a harmless body is refused.
    #[test]
    fn a_body_is_refused_only_for_another_value_of_a_parameter() {
        let check = |body: &str| UnusedBody(body.to_owned()).check_number("ttl_ms", Some(5000));
        let part = "--x\r\nContent-Disposition: form-data; name=\"ttl_ms\"\r\n\r\n60\r\n--x--";
        for body in [r#"{"ttl_ms": 60}"#, "{ttlMs:60}", r#"{"ttl":"60s"}"#, "a=1&ttl_ms=60", part] {
            assert!(check(body).is_err(), "{body}");
        }
        for body in ["", "\"\"", "[]", r#"{"ttl_ms":5000}"#, r#"{"ttl_ms":null}"#, "my_ttl_ms=1"] {
            assert!(check(body).is_ok(), "{body}");
        }
    }
}
