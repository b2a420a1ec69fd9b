//! The limit on JSON data. Writers check it, because the state machine does not look into data.

/// The maximum nesting of JSON. Common parsers fail at 128 levels, and with them every consumer.
const DEPTH_MAX: usize = 100;

#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the JSON is nested more than {DEPTH_MAX} levels deep")]
pub(crate) struct TooDeep;

/// Rejects valid JSON that is nested too deeply.
pub(crate) fn check_depth(json: &str) -> Result<(), TooDeep> {
    if depth(json) > DEPTH_MAX { Err(TooDeep) } else { Ok(()) }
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
