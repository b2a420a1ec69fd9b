//! Escapes arbitrary bytes as readable text, and turns such text back into bytes.
//!
//! Messages from people may contain harmful characters. Control characters can move a terminal's
//! cursor or split a line, and bidirectional overrides can disguise a line's content. Such a
//! character is escaped as `\u{..}`, and a byte that is not UTF-8 as `\x..`. [`read`] decodes both
//! escapes.

use std::fmt::Write;

/// Appends bytes to a text. Characters that satisfy `must_escape` become `\u{..}`, and bytes that
/// are not UTF-8 become `\x..`.
pub fn print(text: &mut String, bytes: &[u8], must_escape: impl Fn(char) -> bool) {
    if let Some(plain) = as_plain_ascii(bytes, &must_escape) {
        return text.push_str(plain);
    }
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if must_escape(char) {
                text.extend(char.escape_unicode());
            } else {
                text.push(char);
            }
        }
        for byte in chunk.invalid() {
            // Some terminals interpret a lone byte as a control character. Writing to a string
            // cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
}

/// Returns bytes as text if all are printable ASCII characters that need no escape.
fn as_plain_ascii(bytes: &[u8], must_escape: impl Fn(char) -> bool) -> Option<&str> {
    let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) & !must_escape(char::from(byte));
    // The `fold` has no early exit, so the compiler can vectorize it.
    let are_plain = bytes.iter().fold(true, |all, byte| all & is_plain(*byte));
    are_plain.then(|| std::str::from_utf8(bytes).ok())?
}

/// Whether a character can mislead a reader: it controls the terminal, ends the line, or changes
/// the direction of the text after it.
#[must_use]
pub fn is_harmful(char: char) -> bool {
    let is_direction = matches!(
        char,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    char.is_control() || is_direction || matches!(char, '\u{2028}' | '\u{2029}')
}

/// Appends bytes to a text with as few escapes as [`read`] needs to restore them. Escapes harmful
/// characters except tabs, and any byte that would look like the start of an escape. Also escapes
/// each byte for which `is_ambiguous` holds; the function gets that byte and all bytes after it.
pub fn print_plainly(text: &mut String, bytes: &[u8], is_ambiguous: impl Fn(&[u8]) -> bool) {
    if let Some(plain) = as_plain_ascii(bytes, |char| char == '\\')
        && !(0..bytes.len()).any(|at| is_ambiguous(&bytes[at..]))
    {
        return text.push_str(plain);
    }
    let is_harmful = |char| is_harmful(char) && char != '\t';
    let mut plain = 0;
    for (at, byte) in bytes.iter().enumerate() {
        if byte.is_ascii() && (is_ambiguous(&bytes[at..]) || parse_escape(&bytes[at..]).is_some()) {
            print(text, &bytes[plain..at], is_harmful);
            text.extend(char::from(*byte).escape_unicode());
            plain = at + 1;
        }
    }
    print(text, &bytes[plain..], is_harmful);
}

/// Converts printed text back into bytes. Text that is not an escape stays as it is.
#[must_use]
pub fn read(text: &[u8]) -> Vec<u8> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        bytes.extend_from_slice(&rest[..at]);
        rest = &rest[at..];
        let (meant, length) = parse_escape(rest).unwrap_or((b"\\".to_vec(), 1));
        bytes.extend_from_slice(&meant);
        rest = &rest[length..];
    }
    bytes.extend_from_slice(rest);
    bytes
}

/// Decodes the escape at the start of these bytes, and returns its meaning and its length. Returns
/// `None` for an escape that `print` never writes, such as `\u{61}`.
fn parse_escape(bytes: &[u8]) -> Option<(Vec<u8>, usize)> {
    let rest = bytes.strip_prefix(b"\\")?;
    if let Some(rest) = rest.strip_prefix(b"x") {
        let byte = u8::from_str_radix(std::str::from_utf8(rest.get(..2)?).ok()?, 16).ok()?;
        let is_exact = !byte.is_ascii() && bytes.starts_with(format!("\\x{byte:02x}").as_bytes());
        return is_exact.then(|| (vec![byte], 4));
    }
    let digits = rest.strip_prefix(b"u{")?;
    let end = digits.iter().take(7).position(|byte| *byte == b'}')?;
    let code = u32::from_str_radix(std::str::from_utf8(&digits[..end]).ok()?, 16).ok()?;
    let char =
        char::from_u32(code).filter(|char| is_harmful(*char) || matches!(char, '\\' | ':'))?;
    let escaped = char.escape_unicode();
    let is_exact = bytes.starts_with(escaped.to_string().as_bytes());
    is_exact.then(|| (char.to_string().into_bytes(), escaped.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn plainly(bytes: &[u8]) -> String {
        let mut text = String::new();
        print_plainly(&mut text, bytes, |_| false);
        text
    }

    /// Fails unless a backslash is escaped exactly where it looks like the start of an escape.
    #[test]
    fn escapes_are_minimal() {
        let cases: [(&[u8], &str); 9] = [
            (b"see C:\\temp\tand more", "see C:\\temp\tand more"),
            (b"{\"a\": \"\\n\\u001b\"}", "{\"a\": \"\\n\\u001b\"}"),
            (b"\\x41 \\u{e9} \\u{1F600}", "\\x41 \\u{e9} \\u{1F600}"),
            (b"a\nb\x1b[m", "a\\u{a}b\\u{1b}[m"),
            (b"\\u{a}", "\\u{5c}u{a}"),
            (b"\\\\u{a}", "\\\\u{5c}u{a}"),
            (b"\\\x1b", "\\\\u{1b}"),
            (b"caf\xe9 \\xe9", "caf\\xe9 \\u{5c}xe9"),
            (b"", ""),
        ];
        for (bytes, text) in cases {
            assert_eq!(plainly(bytes), text);
            assert_eq!(read(text.as_bytes()), bytes, "{text}");
        }
    }

    proptest! {
        #[test]
        fn what_is_printed_reads_back(
            bytes: Vec<u8>,
            text in r"[\\\\ux{}0-9a-f:\n\t\x1b\u{e9}\u{202e} ]{0,30}",
        ) {
            for bytes in [&bytes[..], text.as_bytes()] {
                prop_assert_eq!(read(plainly(bytes).as_bytes()), bytes);
                let mut all = String::new();
                print(&mut all, bytes, |char| is_harmful(char) || char == '\\');
                prop_assert_eq!(read(all.as_bytes()), bytes);
            }
        }
    }
}
