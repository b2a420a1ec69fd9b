//! The character encodings that the header `Content-Type` of a body may declare.
//!
//! Many clients declare a default charset and send UTF-8, which release 0.3.0 took under any label.
//! Text in another encoding is hardly ever valid UTF-8, so the bytes overrule the label.

use serde::de::IgnoredAny;

use super::error::{Code, Error};
use crate::text;

/// The characters of Windows-1252 from 0x80 to 0x9f. All its other bytes are those of Latin-1.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// The byte order marks of UTF-8, UTF-16LE and UTF-16BE.
const MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Charset {
    /// UTF-8, or UTF-16 that can be recognised.
    #[default]
    Unicode,
    Utf16Le,
    Utf16Be,
    /// Latin-1. As in browsers, it is read as Windows-1252, which most senders mean.
    Latin1,
    /// Any other encoding. It is readable only if it is ASCII, or UTF-8 after all.
    Unknown,
}

impl Charset {
    /// Returns the encoding that a content type in lower case declares.
    pub(super) fn of(content_type: &str) -> Charset {
        let name = content_type.split(';').find_map(|part| part.trim().strip_prefix("charset="));
        match name.unwrap_or_default().replace(['"', '-', '_'], "").as_str() {
            "" | "utf8" | "utf16" | "usascii" | "ascii" => Charset::Unicode,
            "utf16le" => Charset::Utf16Le,
            "utf16be" => Charset::Utf16Be,
            "iso88591" | "latin1" | "windows1252" | "cp1252" => Charset::Latin1,
            _ => Charset::Unknown,
        }
    }

    /// Converts bytes to UTF-8 with LF as the line end. A byte order mark overrides the encoding.
    pub(super) fn decode(self, bytes: &[u8]) -> Result<String, Error> {
        let as_unicode = text::decode(bytes);
        let text = match self {
            _ if MARKS.iter().any(|mark| bytes.starts_with(mark)) => as_unicode,
            // Short UTF-16 is often valid UTF-8 too, but never a JSON object.
            Charset::Utf16Le | Charset::Utf16Be if is_json_object(bytes) => as_unicode,
            Charset::Utf16Le => text::decode(&[MARKS[1], bytes].concat()).or(as_unicode),
            Charset::Utf16Be => text::decode(&[MARKS[2], bytes].concat()).or(as_unicode),
            Charset::Latin1 => as_unicode.or_else(|_| decode_latin1(bytes)),
            Charset::Unknown if as_unicode.is_err() && !bytes.is_ascii() => {
                let message =
                    "unsupported charset in the request body; use UTF-8, UTF-16 or ISO-8859-1";
                return Err(Code::UnsupportedType.with(message));
            }
            Charset::Unicode | Charset::Unknown => as_unicode,
        };
        text.map_err(|why| {
            let why = match why.cause {
                text::Cause::NotUtf8(byte) => {
                    format!("byte 0x{byte:02x} on line {} is not valid UTF-8", why.line)
                }
                _ => why.to_string(),
            };
            Code::BadRequest.with(format!("cannot decode the request body: {why}"))
        })
    }

    /// Returns the text that release 0.4.0 made of UTF-8 with the label Latin-1; `None` for any
    /// other body.
    pub(super) fn misread(self, bytes: &[u8]) -> Option<String> {
        if self != Charset::Latin1 || bytes.is_ascii() || bytes.starts_with(MARKS[0]) {
            return None;
        }
        std::str::from_utf8(bytes).ok()?;
        decode_latin1(bytes).ok()
    }
}

fn decode_latin1(bytes: &[u8]) -> Result<String, text::Unreadable> {
    let char_of = |byte: &u8| match byte {
        0x80..0xa0 => WINDOWS_1252[usize::from(byte - 0x80)],
        _ => char::from(*byte),
    };
    text::decode(bytes.iter().map(char_of).collect::<String>().as_bytes())
}

fn is_json_object(bytes: &[u8]) -> bool {
    bytes.starts_with(b"{") && serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a declared encoding is ignored, if an unknown one is guessed, or if UTF-8 is
    /// garbled or refused for its label.
    #[test]
    fn a_declared_charset_is_converted_or_refused() {
        let cases: [(&str, &[u8], Option<&str>); 11] = [
            ("iso-8859-1", b"K\xf6ln\r\n", Some("Köln\n")),
            ("\"windows-1252\"", b"5 \x80 \x9f", Some("5 € Ÿ")),
            ("latin1", "\u{feff}ö".as_bytes(), Some("ö")),
            ("utf-16be", b"\x4f\x5c", Some("作")),
            ("koi8-r", b"plain", Some("plain")),
            ("koi8-r", b"\xc4\xc1", None),
            ("utf8mb4", "Köln".as_bytes(), Some("Köln")),
            ("iso-8859-1", "Köln ”Á”".as_bytes(), Some("Köln ”Á”")),
            ("utf-16le", b"odd", Some("odd")),
            ("utf-16le", br#"{"a":10}"#, Some(r#"{"a":10}"#)),
            ("utf-8", b"K\xf6ln", None),
        ];
        for (name, bytes, text) in cases {
            let charset = Charset::of(&format!("text/plain; charset={name}"));
            assert_eq!(charset.decode(bytes).ok().as_deref(), text, "{name}");
        }
    }
}
