//! Escapes untrusted text for output on a terminal.
//!
//! A control character could move the cursor and overwrite other lines. A bidirectional override
//! could change the order in which a line is read. Both are printed as escapes. A backslash is not
//! escaped, because no program parses this output.

use crate::text::escape::{is_harmful, print};

/// Returns the line with an escape in place of each dangerous character.
pub(crate) fn harmless(line: &[u8]) -> String {
    let mut shown = String::with_capacity(line.len());
    print(&mut shown, line, |char| is_harmful(char) && char != '\t');
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if `is_harmful` misses a character, or if invalid bytes are printed.
    #[test]
    fn control_characters_are_escaped() {
        let cases: [(&[u8], &str); 11] = [
            (b"0 ann: hello\tthere", "0 ann: hello\tthere"),
            (
                "0 ann: na\u{ef}ve \u{1f600} \u{5d0}".as_bytes(),
                "0 ann: na\u{ef}ve \u{1f600} \u{5d0}",
            ),
            (b"a\x1b[2Jb", "a\\u{1b}[2Jb"),
            (b"a\rb\nc\x08\x07", "a\\u{d}b\\u{a}c\\u{8}\\u{7}"),
            (b"\x00\x1f\x7f", "\\u{0}\\u{1f}\\u{7f}"),
            ("\u{80}\u{9b}2J\u{9f}".as_bytes(), "\\u{80}\\u{9b}2J\\u{9f}"),
            ("a\u{202e}b\u{202a}".as_bytes(), "a\\u{202e}b\\u{202a}"),
            ("\u{2066}a\u{2069}".as_bytes(), "\\u{2066}a\\u{2069}"),
            ("\u{200e}\u{200f}\u{61c}".as_bytes(), "\\u{200e}\\u{200f}\\u{61c}"),
            (b"a\x9b2J\xff", "a\\x9b2J\\xff"),
            (b"", ""),
        ];
        for (line, shown) in cases {
            assert_eq!(harmless(line), shown, "{}", line.escape_ascii());
        }
    }
}
