//! The rules for JSON data. Writers check them, because the state machine does not look into data.

use serde::de::IgnoredAny;

/// The maximum nesting of JSON. Common parsers fail at 128 levels, and with them every consumer.
const DEPTH_MAX: usize = 100;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    #[error(transparent)]
    Syntax(#[from] serde_json::Error),
    #[error("the JSON is nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
}

/// Checks that a text is JSON, and is not nested too deeply.
pub(crate) fn check(text: &str) -> Result<(), Invalid> {
    serde_json::from_str::<IgnoredAny>(text)?;
    if depth(text) > DEPTH_MAX { Err(Invalid::TooDeep) } else { Ok(()) }
}

/// Returns the deepest nesting of valid JSON.
fn depth(json: &str) -> usize {
    let (mut bytes, mut is_in_string, mut depth, mut deepest) = (json.bytes(), false, 0, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth -= 1,
            _ => (),
        }
        deepest = deepest.max(depth);
    }
    deepest
}
