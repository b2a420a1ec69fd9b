//! Reports why a member of `indelible local` has failed. The reason is the last line of its log.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use serde_json::Value;

use crate::cli::common::logging;
use crate::text::terminal::harmless;
use crate::tools::local::process::Process;

/// The number of bytes to read from the end of a log, which may be large.
const TAIL_BYTES: u64 = 16 << 10;

/// Prints the error with which a member has exited, if any.
pub(super) fn print(id: u16, process: &mut Process, log: &Path) {
    // A member that was killed or stopped has logged no reason, so its last line is unrelated.
    let code = process.ended().and_then(|status| status.code());
    if matches!(code, Some(1..128))
        && let Ok(reason) = last_message(log)
    {
        logging::print(&format!("indelible: node {id} failed: {reason}"));
    }
}

/// Returns the last message of a log in either format.
fn last_message(log: &Path) -> io::Result<String> {
    let mut file = File::open(log)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    let tail = String::from_utf8_lossy(&tail);
    let line = tail.lines().next_back().ok_or(io::ErrorKind::UnexpectedEof)?;
    let json: Value = serde_json::from_str(line).unwrap_or_default();
    let message = json["message"].as_str().unwrap_or(line.trim_start_matches("indelible: "));
    Ok(harmless(message.as_bytes()))
}
