//! The output of `poll client`: permanent lines and, on a terminal, a status line below them. The
//! status line shows the time left, the number of votes and the user's own vote.

use std::io::Write;

use super::output::{own, progress};
use crate::cli::common::exit::Failure;
use crate::cli::common::row::fit;
use crate::services::poll::Row;

/// The output of a client.
pub(super) struct Screen {
    is_terminal: bool,
}

impl Screen {
    pub(super) fn new(is_terminal: bool) -> Screen {
        Screen { is_terminal }
    }

    /// Whether the output is a terminal.
    pub(super) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Prints a permanent line, replacing the status line.
    pub(super) fn print(&self, line: &str) -> Result<(), Failure> {
        let clear = if self.is_terminal { "\r\x1b[K" } else { "" };
        write(&format!("{clear}{line}\n"))
    }

    /// Prints a vote count, except on a terminal, where the status line shows it.
    pub(super) fn count(&self, line: &str) -> Result<(), Failure> {
        if self.is_terminal { Ok(()) } else { self.print(line) }
    }

    /// Redraws the status line from an open poll and the user's pending answer.
    pub(super) fn draw(&self, poll: Option<(&Row, Option<bool>)>) -> Result<(), Failure> {
        if !self.is_terminal {
            return Ok(());
        }
        let line = poll.map_or_else(String::new, |(row, given)| status_line(row, given));
        write(&format!("\r\x1b[K{}", fit(&line)))
    }
}

fn status_line(row: &Row, given: Option<bool>) -> String {
    let answer = match (row.own, given) {
        (Some(yes), _) => own(yes),
        (None, Some(true)) => "your vote: yes".to_owned(),
        (None, Some(false)) => "your vote: no".to_owned(),
        (None, None) => "your vote (y/n): ".to_owned(),
    };
    format!("poll {}: {}, {answer}", row.poll, progress(row))
}

fn write(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Failure::system(&error))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::services::poll::PollId;

    /// Fails if an answer is shown as recorded too early, or not at all.
    #[test]
    fn the_status_line_shows_progress_and_own_vote() {
        let question = Bytes::from_static(b"why?");
        let (poll, asked, voted) = (PollId(3), 9, 5);
        let row = |own| Row {
            poll,
            question: question.clone(),
            asked,
            voted,
            closes_ms: None,
            tally: None,
            own,
        };
        let cases = [
            (None, None, "your vote (y/n): "),
            (None, Some(true), "your vote: yes"),
            (Some(false), None, "your vote: no (recorded)"),
        ];
        for (own, given, tail) in cases {
            assert_eq!(status_line(&row(own), given), format!("poll 3: 5 of 9 voted, {tail}"));
        }
    }
}
