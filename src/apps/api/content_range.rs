//! Rejects partial uploads, whose fragment would otherwise replace a whole value.

use axum::http::{HeaderMap, header};

use super::error::{Code, Error};

/// The total that curl declares when it uploads all of a pipe.
const UNKNOWN_LENGTH: i64 = -1;

/// Fails if a `Content-Range` header does not describe a body of this length as the whole value.
pub(super) fn check_whole(headers: &HeaderMap, body_bytes: usize) -> Result<(), Error> {
    let mut ranges = headers.get_all(header::CONTENT_RANGE).iter().filter(|it| !it.is_empty());
    if ranges.all(|range| range.to_str().is_ok_and(|range| is_whole(range, body_bytes))) {
        return Ok(());
    }
    Err(Code::BadRequest
        .with("partial uploads are not supported; send the whole value, without Content-Range"))
}

fn is_whole(range: &str, body_bytes: usize) -> bool {
    let range = range.to_ascii_lowercase();
    let Some((last, total)) = range.strip_prefix("bytes 0-").and_then(|it| it.split_once('/'))
    else {
        return false;
    };
    // The numbers are signed, because curl describes an empty file as `bytes 0--1/0`.
    let (Ok(last), Ok(total)) = (last.parse::<i64>(), total.parse::<i64>()) else { return false };
    let has_all_bytes = total == UNKNOWN_LENGTH || usize::try_from(total) == Ok(body_bytes);
    has_all_bytes && last == total - 1
}
