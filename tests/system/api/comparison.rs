//! Sends the same requests to a gateway of the previous release and to this one, and compares
//! the answers.
//!
//! Each gateway has a cluster of its own, so that both see the same state. An answer may have new
//! fields. What the release refuses must still be refused in the same way.

use std::fs;

use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use super::http_client::{ApiGateway, Http};
use super::running;
use crate::support::need::Need;
use crate::support::released::{self, Release};
use crate::support::{PROGRAM, TestCluster, test_if};

/// A request line, a header or none, and a body.
type Case = (&'static str, &'static str, &'static [u8]);

const JSON: &str = "Content-Type: application/json";
const LATIN_1: &str = "Content-Type: text/plain; charset=ISO-8859-1";
const JSON_LATIN_1: &str = "Content-Type: application/json; charset=ISO-8859-1";
const STREAM: &str = "Accept: text/event-stream";
const READER: &str = "Authorization: Bearer reader-secret-16";
const ALERT: &[u8] = br#"{"text":"disk full"}"#;

const TOKENS: &str =
    "\u{feff}# callers\r\ncron writer-secret-16\r\nboard reader-secret-16 READ # a wall\n";

/// The fields whose values differ between two clusters, or may change. Only their types count.
const VARYING: [&str; 10] = [
    "slot",
    "last_slot",
    "next",
    "log",
    "token",
    "time_ms",
    "since_ms",
    "opened_ms",
    "closes_ms",
    "message",
];

const CASES: &[Case] = &[
    ("POST /v1/lines", "", b"a=1&b=50%25 + c\n"),
    ("POST /v1/lines?name=zo%C3%AB", "Content-Type: text/plain", b"\xef\xbb\xbfone\r\n\ttwo"),
    ("POST /v1/lines", JSON, br#"{"text":"gr\u00fcn\r\n"}"#),
    ("POST /v1/lines", "Content-Type: text/plain; charset=utf-16", b"\xff\xfeh\0i\0"),
    ("POST /v1/lines", "Content-Type: text/plain; charset=koi8-r", b"plain"),
    ("POST /v1/lines", "Content-Type: application/vnd.api+json", ALERT),
    ("POST /v1/lines", LATIN_1, b"K\xf6ln"),
    ("POST /v1/lines", "Content-Encoding: identity", b"as it is"),
    ("POST /v1/lines", "Idempotency-Key: k", b"once"),
    ("POST /v1/lines", "Idempotency-Key: k", b"once"),
    ("POST /v1/lines", "Idempotency-Key: k", b"other"),
    ("POST /v1/lines", "Idempotency-Key: \"q\"", b"quoted"),
    ("POST /v1/lines", "Idempotency-Key: \"q\"", b"quoted"),
    ("POST /v1/lines", "Idempotency-Key: \"q\"", b"other"),
    ("POST /v1/lines", READER, b"by a reader"),
    ("POST /v1/lines", "", b""),
    ("POST /v1/lines?channel=ops", "", b"hi"),
    ("POST /v1/lines", "Content-Type: image/png", b"hi"),
    ("POST /v1/lines", "Origin: http://other.example", b"hi"),
    ("GET /v1/lines?from=0&limit=2", READER, b""),
    ("GET /v1/lines?limit=1", "If-None-Match: \"4\"", b"{}"),
    ("GET /v1/lines?limit=1", "Accept: application/json, text/event-stream", b""),
    ("GET /v1/lines?from=0", STREAM, b""),
    ("GET /v1/lines?last=1", "", b""),
    ("GET /v1/lines?limit=0", "", b""),
    ("GET /v1/lines?form=1", "", b""),
    ("GET /v1/lines?from=99999", "", b""),
    ("HEAD /v1/lines", "", b""),
    ("PATCH /v1/lines", "", b""),
    ("POST /hooks/writer-secret-16", JSON, br#"{"text":"up","channel":"ops","icon_emoji":":x:"}"#),
    ("POST /hooks/writer-secret-16", "", b"payload=%7B%22text%22%3A%22gr%C3%BCn%22%7D"),
    ("POST /hooks/writer-secret-16", JSON, br#"{"attachments":[{"fallback":"firing"}]}"#),
    ("POST /hooks/writer-secret-16", JSON, b"{}"),
    ("POST /hooks/reader-secret-16", JSON, ALERT),
    ("PUT /v1/locks/a,b%2Fc/holds/1?ttl_ms=600000", "", b""),
    ("PUT /v1/locks/a/holds/2", JSON, b"{}"),
    ("PUT /v1/locks/a/holds/3?wait_ms=0", JSON, b"null"),
    ("DELETE /v1/locks/a/holds/3", "", b""),
    ("POST /v1/locks/a,b%2Fc/holds/1", "", b""),
    ("GET /v1/locks?prefix=b", "", b""),
    ("GET /v1/locks/a?token=99999", "", b""),
    ("DELETE /v1/locks/a,b%2Fc/holds/1", "", b""),
    ("POST /v1/locks/a,b%2Fc/holds/1", "", b""),
    ("PUT /v1/locks/a/holds/4?ttl=5000", "", b""),
    ("POST /v1/polls", JSON, br#"{"question":"Lunch?","choices":["a","b"],"for_ms":600000}"#),
    ("POST /v1/polls", "Idempotency-Key: \"p\"", br#"{"question":"Go?"}"#),
    ("POST /v1/polls", "Idempotency-Key: \"p\"", br#"{"question":"Go?"}"#),
    ("POST /v1/polls/1/close", "", b""),
    ("GET /v1/polls/1", "", b""),
    ("GET /v1/polls/99", "", b""),
    ("POST /v1/topics/t/events?if_last=none", JSON, br#"{"id": 17}"#),
    ("POST /v1/topics/t/events?if_last=none", "", b"late"),
    ("POST /v1/topics/t/events", "Idempotency-Key: \"e\"", b"once"),
    ("POST /v1/topics/t/events", "Idempotency-Key: e", b"once"),
    ("POST /v1/topics/t/events?producer=p&seq=2", "", b"gap"),
    ("POST /v1/topics/t/events", "If-None-Match: *", b"only if new"),
    ("GET /v1/topics/t/events", "", b""),
    ("GET /v1/topics/t/events?from=0", STREAM, b""),
    ("GET /v1/topics", "", b""),
    ("DELETE /v1/topics/t", JSON, br#"{"before":3}"#),
    ("DELETE /v1/topics/t", "", b""),
    ("POST /hooks/writer-secret-16?channel=ops", JSON, ALERT),
    ("POST /hooks/writer-secret-16?a=1&a=2&flag&%ff=", JSON, ALERT),
    ("POST /hooks/writer-secret-16", "If-Match: \"4\"", ALERT),
    ("POST /hooks/writer-secret-16", JSON, br#"{"attachments":["a",{"text":{"text":"b"}}]}"#),
    ("POST /hooks/writer-secret-16", JSON, br#"{"blocks":[{"title":"a"},{"fallback":"b"}]}"#),
    ("POST /hooks/writer-secret-16", JSON_LATIN_1, r#"{"text":"Köln"}"#.as_bytes()),
    ("POST /v1/lines", LATIN_1, "Köln".as_bytes()),
    ("POST /v1/lines", LATIN_1, "”Á”".as_bytes()),
    ("POST /v1/lines", "Content-Type: text/plain; charset=utf8mb4", "Köln".as_bytes()),
    ("POST /v1/lines", "Content-Type: application/json; charset=utf-16le", ALERT),
    ("POST /v1/lines", "If-None-Match: *", b"new"),
    ("POST /v1/lines", "If-None-Match: W/\"4\"", b"cached"),
    ("POST /v1/lines", "Idempotency-Key: \"\"", b"empty key"),
    ("POST /v1/lines", "Idempotency-Key: d\r\nIdempotency-Key: \"d\"", b"one key twice"),
    ("GET /v1/lines?from=0&limit=5", STREAM, b""),
    ("GET /v1/lines?limit=1", JSON, br#"{"from":0,"limit":1}"#),
    ("PUT /v1/locks/x/holds/1?ttl_ms=600000", JSON, b"\"\""),
    ("PUT /v1/locks/x/holds/1?ttl_ms=600000", JSON, br#"{"ttl_ms":600000,"owner":"db1"}"#),
    ("PUT /v1/locks/x/holds/1?ttl_ms=600000", "If-None-Match: *", b"--x--\r\n"),
    ("POST /v1/locks/x/holds/1", JSON, b"[]"),
    ("POST /v1/locks/x/holds/1", JSON, br#"{"token":7,"ttl_ms":600000}"#),
    ("GET /v1/locks", JSON, b"\"\""),
    ("GET /v1/locks/x", "Content-Length: 5", b""),
    ("DELETE /v1/locks/x/holds/1", "If-Match: *", br#"{"reason":"done"}"#),
    ("POST /v1/polls", JSON_LATIN_1, r#"{"question":"Köln?"}"#.as_bytes()),
    ("POST /v1/polls", "If-None-Match: *", br#"{"question":"New?"}"#),
    ("GET /v1/polls/2", "", b"x"),
    ("POST /v1/polls/2/close", JSON, br#"{"id":2}"#),
    ("PUT /v1/locks/y/holds/1", JSON, br#"{"ttl_ms":600000}"#),
    ("PUT /v1/locks/y/holds/1", "", b"wait_ms=5000"),
    ("PUT /v1/locks/z/holds/1?ttl_ms=300000&label=db1", "", b""),
    ("POST /v1/locks/z/holds/1", JSON, br#"{"ttl_ms":600000}"#),
    ("GET /v1/lines", "", b"from=1"),
    ("GET /v1/locks", JSON, br#"{"prefix":"z"}"#),
    ("GET /v1/locks/z", JSON, br#"{"token":1}"#),
    ("GET /v1/locks/z", STREAM, b""),
    ("POST /v1/lines", "If-Match: \"4\"", b"hi"),
    ("POST /v1/lines", "If-Unmodified-Since: Sun, 06 Nov 1994 08:49:37 GMT", b"hi"),
    ("POST /v1/lines", "Idempotency-Key: a\r\nIdempotency-Key: b", b"hi"),
    ("POST /v1/lines", "Idempotency-Key: \"k\"", b"once"),
    (
        "POST /hooks/writer-secret-16",
        JSON,
        br#"{"text":"a\n<http://b|c>","attachments":[{"text":"d"}]}"#,
    ),
    ("POST /hooks/writer-secret-16", JSON, br#"{"text":"a","blocks":[{"text":"b"}]}"#),
];

pub(super) fn tests() -> Vec<Trial> {
    let release = released::newest();
    let name = format!("api::answers_are_those_of_release_{}", release.label());
    vec![test_if(&name, &[Need::Released(release)], move || compare(release))]
}

/// Fails if a request gets a different answer than from the release, or adds a different line.
async fn compare(release: &Release) -> Result<(), Failed> {
    let mut differences = Vec::new();
    for flags in ["", "--tokens=tokens"] {
        let mut old = Side::start(release.program, flags).await?;
        let mut new = Side::start(*PROGRAM, flags).await?;
        for case in CASES {
            let (was, is) = tokio::try_join!(old.outcome(case), new.outcome(case))?;
            if !covers(&is, &was) {
                let (request, header, body) = case;
                let body = body.escape_ascii();
                differences
                    .push(format!("{flags} {request} {header} {body}\n  was {was}\n  is  {is}"));
            }
        }
    }
    if differences.is_empty() { Ok(()) } else { Err(differences.join("\n").into()) }
}

/// A gateway with its own cluster.
struct Side {
    gateway: ApiGateway,
    /// The position after the lines of the former requests.
    next: u64,
    _cluster: TestCluster,
}

impl Side {
    async fn start(program: &str, flags: &str) -> Result<Side, Failed> {
        let cluster = running("all", 1).await?;
        cluster.expect_warnings(&["rejected a webhook"]);
        fs::write(cluster.path("tokens"), TOKENS)?;
        let gateway = ApiGateway::start_program(program, &cluster, flags, &[]).await?;
        Ok(Side { gateway, next: 0, _cluster: cluster })
    }

    /// Sends a request, and returns what a caller sees: the answer, and the room's new lines.
    async fn outcome(&mut self, (request, header, body): &Case) -> Result<Value, Failed> {
        let writer = self.gateway.http.bearer("writer-secret-16");
        let http = match *header {
            "" => writer.clone(),
            READER => self.gateway.http.with(READER),
            _ => writer.with(header),
        };
        let mut outcome = if *header == STREAM {
            first_event(&writer, request).await?
        } else {
            let answer = http.send(request, body).await?;
            let header = |name| answer.head.lines().find_map(|line| line.strip_prefix(name));
            let headers = ["content-type: ", "cache-control: ", "allow: "].map(header);
            let body = serde_json::from_str(&answer.body).unwrap_or_else(|_| json!(answer.body));
            json!({ "status": answer.status, "headers": headers, "body": body })
        };
        let page = writer.call(&format!("GET /v1/lines?from={}", self.next)).await?.ok();
        self.next = page["next"].as_u64().ok_or("no position")?;
        outcome["new lines"] = page["lines"].clone();
        Ok(outcome)
    }
}

async fn first_event(http: &Http, request: &str) -> Result<Value, Failed> {
    match http.stream(request.trim_start_matches("GET ")).await {
        Ok(mut stream) => {
            let event = stream.event().await?;
            let has_plain_id = event.id.parse::<u64>().is_ok();
            let data = event.data;
            Ok(json!({ "status": 200, "name": event.name, "plain": has_plain_id, "data": data }))
        }
        Err(head) => {
            let status = head.to_string().split(' ').nth(1).and_then(|it| it.parse::<u16>().ok());
            Ok(json!({ "status": status.ok_or(head)? }))
        }
    }
}

/// Whether a caller that expects the old value finds all of it in the new one.
fn covers(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => old.iter().all(|(name, old)| {
            let Some(new) = new.get(name) else { return false };
            match VARYING.contains(&name.as_str()) {
                true => std::mem::discriminant(new) == std::mem::discriminant(old),
                false => covers(new, old),
            }
        }),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| covers(new, old))
        }
        _ => new == old,
    }
}
