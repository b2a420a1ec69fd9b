//! Reads the `--acks` file of acknowledged chat lines. The file may be output of `chat`, an
//! executed log, or a file saved by an editor.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::cli::common::exit::{Failure, Status};
use crate::services::chat::{LOGGED_BYTES_MAX, Message};
use crate::text::{ReadError, Reader};
use crate::tools::audit::Acknowledged;

const LOG_TARGET: &str = "indelible::cli::audit::acknowledgements";

/// Reads the acknowledged lines from a file.
pub(super) fn read(path: &Path) -> Result<Vec<Acknowledged>, Failure> {
    let failed = |error| Failure::file(path, &error);
    match parse(File::open(path).map_err(failed)?) {
        Ok(Ok((list, is_torn))) => {
            if is_torn {
                let path = path.display();
                tracing::warn!(
                    target: LOG_TARGET,
                    "{path}: ignoring the incomplete last line"
                );
            }
            Ok(list)
        }
        Ok(Err(place)) => {
            let path = path.display();
            let line = format!("{path}: line {place} is not of the form `SLOT SENDER: text`");
            Err(Failure::new(Status::Usage, line))
        }
        Err(error) => Err(failed(error)),
    }
}

/// Returns the acknowledged lines, and whether the last line is torn. The inner error is the
/// 1-based number of the first malformed line.
fn parse(list: impl Read) -> io::Result<Result<(Vec<Acknowledged>, bool), u64>> {
    let (mut acknowledged, mut is_torn) = (Vec::new(), false);
    for (place, line) in (1..).zip(Reader::new(list, LOGGED_BYTES_MAX)) {
        let line = match line {
            Ok(line) => line,
            Err(ReadError::Line(_)) => return Ok(Err(place)),
            Err(ReadError::Input(error)) => return Err(error),
        };
        if line.trim_ascii().is_empty() {
            continue;
        }
        let Some(text) = line.strip_suffix(b"\n") else {
            is_torn = true;
            break;
        };
        let Some((slot, message)) = Message::read(text) else { return Ok(Err(place)) };
        acknowledged.push(Acknowledged { slot, line: message.logged(slot), place });
    }
    Ok(Ok((acknowledged, is_torn)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if an incomplete or empty line counts, or if the line numbers start at 0 or skip empty
    /// lines.
    #[test]
    fn whole_lines_that_begin_with_a_slot() {
        let places = |bytes: &[u8]| {
            let of = |it: Acknowledged| (it.place, it.slot.0, it.line);
            let read = parse(bytes).expect("it is in memory");
            read.map(|(all, _)| all.into_iter().map(of).collect::<Vec<_>>())
        };
        let two = vec![(1, 7, "7 ann: hi".to_owned()), (2, 0, "0 : ".to_owned())];
        assert_eq!(places(b"7 ann: hi\n0 : \n3 ann: to"), Ok(two.clone()));
        assert_eq!(places(b"\xef\xbb\xbf7 ann: hi\r\n0 :\r\n"), Ok(two));
        assert_eq!(places(b""), Ok(Vec::new()));
        for (bytes, place) in [(&b"1 a: b\n \nx\n"[..], 3), (b"ann: hi\n", 1), (b"7\n", 1)] {
            assert_eq!(places(bytes), Err(place), "{}", bytes.escape_ascii());
        }
    }
}
