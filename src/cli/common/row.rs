//! Truncates lines to the width of the terminal.
//!
//! A longer line would wrap, and each redraw of a wrapped status line would leave a row behind.

use std::io;

use rustix::termios::tcgetwinsize;

/// Returns the line, cut to the width of the terminal on standard output.
pub(crate) fn fit(line: &str) -> String {
    terminal_width().map_or_else(|| line.to_owned(), |columns| cut(line, columns))
}

/// Returns the width of the terminal on standard output. A pipe or a file has none.
pub(crate) fn terminal_width() -> Option<usize> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(usize::from(size.ws_col))
}

/// Truncates `line`, leaving the last column free, because some terminals wrap when it is filled.
fn cut(line: &str, columns: usize) -> String {
    let room = columns - 1;
    match line.char_indices().nth(room) {
        None => line.to_owned(),
        Some(_) => line.chars().take(room.saturating_sub(1)).chain(['\u{2026}']).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the last column is filled, if bytes count as characters, or if a line that fits is
    /// cut.
    #[test]
    fn a_line_leaves_the_last_column_free() {
        let cases = [
            ("poll 3", 7, "poll 3"),
            ("poll 3", 6, "poll\u{2026}"),
            ("\u{fc}\u{fc}\u{fc}\u{fc}", 4, "\u{fc}\u{fc}\u{2026}"),
            ("poll 3", 2, "\u{2026}"),
            ("", 1, ""),
        ];
        for (line, columns, row) in cases {
            assert_eq!(cut(line, columns), row, "{line} in {columns}");
        }
    }
}
