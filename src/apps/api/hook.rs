//! The incoming webhook, which accepts messages in Slack's format.

use std::sync::Arc;

use axum::extract::State;
use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::Gateway;
use super::caller::HookCaller;
use super::error::{Code, Error};
use super::input::{self, Body, Key, Kind};
use super::lines::TEXT_BYTES_MAX;

/// The suffix of a truncated text.
const CUT: &str = "…";

/// A message in the shape of Slack's. Other fields are ignored.
#[derive(Deserialize, ToSchema)]
#[schema(example = json!({"text": "the backup is done"}))]
struct Message {
    text: Option<String>,
    /// Without `text`: the `fallback` of each attachment, or else its texts.
    #[schema(value_type = Option<Vec<Object>>)]
    attachments: Option<Vec<Value>>,
    /// Without `text` and attachments: the texts of the blocks.
    #[schema(value_type = Option<Vec<Object>>)]
    blocks: Option<Vec<Value>>,
}

/// A form with a message.
#[derive(ToSchema)]
#[expect(dead_code, reason = "it only describes the form")]
struct Form {
    /// The message as JSON.
    #[schema(example = r#"{"text": "the backup is done"}"#)]
    payload: String,
}

/// Append a line as to a webhook of Slack
///
/// Line ends become blanks, and a long text is cut.
#[utoipa::path(
    post, path = "/hooks/{secret}", operation_id = "hook", security(()),
    params(
        ("secret" = String, Path, min_length = 1, description = "The secret of a token. At a \
            gateway without tokens, any word will do."),
        Key,
    ),
    request_body(content(
        (Message = "application/json"), (Form = "application/x-www-form-urlencoded"),
    )),
    responses(
        (status = 200, description = "The text `ok`.", body = String, content_type = "text/plain"),
        (status = 422, description = "The key was used for another text.", body = Error),
    )
)]
pub(super) async fn post(
    State(gateway): State<Arc<Gateway>>,
    HookCaller(caller): HookCaller,
    key: Key,
    body: Body,
) -> Result<&'static str, Error> {
    let text = line(body)?;
    gateway.lines()?.append(caller.actor(), key, text).await?;
    // Alertmanager expects exactly this response body.
    Ok("ok")
}

/// Extracts the text of a chat line from a Slack message.
fn line(Body { kind, text }: Body) -> Result<String, Error> {
    let is_form = kind == Kind::Undeclared && !text.trim_start().starts_with('{');
    let payload = if is_form { input::field(&text, "payload")? } else { None };
    let Message { text, attachments, blocks } = input::json(&payload.unwrap_or(text))?;
    let of_parts = |parts: Option<Vec<Value>>| one_line(&texts(&Value::Array(parts?)).join(" "));
    let line = text.as_deref().and_then(one_line);
    let line = line.or_else(|| of_parts(attachments)).or_else(|| of_parts(blocks));
    let mut line = line.ok_or_else(|| {
        Code::BadRequest.with("the message has no text: send {\"text\": \"hello\"}")
    })?;
    if line.len() > TEXT_BYTES_MAX {
        line.truncate(line.floor_char_boundary(TEXT_BYTES_MAX - CUT.len()));
        line.push_str(CUT);
    }
    Ok(line)
}

/// Collects the texts of attachments or blocks in order. The JSON parser bounds the recursion.
fn texts(part: &Value) -> Vec<&str> {
    const FIELDS: [&str; 7] = ["pretext", "title", "text", "value", "fields", "elements", "blocks"];
    match part {
        Value::String(text) if !text.trim().is_empty() => vec![text],
        Value::Array(parts) => parts.iter().flat_map(texts).collect(),
        Value::Object(_) => match texts(&part["fallback"]) {
            fallback if !fallback.is_empty() => fallback,
            _ => FIELDS.iter().flat_map(|field| texts(&part[field])).collect(),
        },
        _ => Vec::new(),
    }
}

/// Replaces each run of control characters, except tabs, with a space. `None` if no text is left.
fn one_line(text: &str) -> Option<String> {
    let parts = text.split(|char: char| char.is_control() && char != '\t');
    let line = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    (!line.trim().is_empty()).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_of(kind: Kind, text: &str) -> Option<String> {
        line(Body { kind, text: text.to_owned() }).ok()
    }

    /// Fails if a shape that a common sender uses gives no line, or a line with a line end.
    #[test]
    fn each_shape_of_a_message_gives_its_text() {
        let cases = [
            (r#"{"text":"a\r\nb\tc\u001b","username":"x","blocks":[{"text":"no"}]}"#, "a b\tc"),
            (r#"{"attachments":[{"title":"no","fallback":"[FIRING:1] disk"}]}"#, "[FIRING:1] disk"),
            (r#"{"text":"","attachments":[{"text":"b","title":"a","fallback":""}]}"#, "a b"),
            (r#"{"text":null,"blocks":[{"text":{"type":"mrkdwn","text":"a"}},{}]}"#, "a"),
            (r#"{"text":"1+1 is 100%25 &payload=2"}"#, "1+1 is 100%25 &payload=2"),
            ("a=1&payload=%7B%22text%22%3A%22gr%C3%BCn+%26+5%25%22%7D", "grün & 5%"),
            (r#"payload={"text": "100% done"}"#, "100% done"),
        ];
        for (body, line) in cases {
            assert_eq!(line_of(Kind::Undeclared, body).as_deref(), Some(line), "{body}");
        }
        for body in ["", "hello", "{}", r#"{"text":" \n"}"#, r#"{"text":1}"#, "payload=%ff"] {
            assert_eq!(line_of(Kind::Undeclared, body), None, "{body}");
        }
    }

    /// Fails if a long text is refused, or cut within a character.
    #[test]
    fn a_long_text_is_cut() {
        let body = format!(r#"{{"text":"{}"}}"#, "ü".repeat(TEXT_BYTES_MAX));
        let line = line_of(Kind::Json, &body).expect("a line");
        assert_eq!((line.len(), line.ends_with("ü…")), (TEXT_BYTES_MAX - 1, true));
    }
}
