//! The character encodings that the header `Content-Type` of a body may declare.

use super::error::{Code, Error};
use crate::text;

/// The characters of Windows-1252 from 0x80 to 0x9f. All its other bytes are those of Latin-1.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Charset {
    /// UTF-8, or UTF-16 that can be recognised.
    #[default]
    Unicode,
    Utf16Le,
    Utf16Be,
    /// Latin-1. As in browsers, it is read as Windows-1252, which most senders mean.
    Latin1,
    /// Any other encoding. Only its ASCII is readable.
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
        let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
        let latin = |byte: &u8| match byte {
            0x80..0xa0 => WINDOWS_1252[usize::from(byte - 0x80)],
            _ => char::from(*byte),
        };
        let text = match self {
            _ if marks.iter().any(|mark| bytes.starts_with(mark)) => text::decode(bytes),
            Charset::Utf16Le => text::decode(&[marks[1], bytes].concat()),
            Charset::Utf16Be => text::decode(&[marks[2], bytes].concat()),
            Charset::Latin1 => text::decode(bytes.iter().map(latin).collect::<String>().as_bytes()),
            Charset::Unknown if !bytes.is_ascii() => {
                let message = "the body's charset is unknown: send UTF-8, UTF-16 or ISO-8859-1";
                return Err(Code::UnsupportedType.with(message));
            }
            Charset::Unicode | Charset::Unknown => text::decode(bytes),
        };
        text.map_err(|why| Code::BadRequest.with(format!("the body is not text: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a declared encoding is ignored, or if an unknown one is guessed.
    #[test]
    fn a_declared_charset_is_converted_or_refused() {
        let cases: [(&str, &[u8], Option<&str>); 7] = [
            ("iso-8859-1", b"K\xf6ln\r\n", Some("Köln\n")),
            ("\"windows-1252\"", b"5 \x80 \x9f", Some("5 € Ÿ")),
            ("latin1", "\u{feff}ö".as_bytes(), Some("ö")),
            ("utf-16be", b"\x4f\x5c", Some("作")),
            ("koi8-r", b"plain", Some("plain")),
            ("koi8-r", b"\xd0\xb0", None),
            ("utf-8", b"K\xf6ln", None),
        ];
        for (name, bytes, text) in cases {
            let charset = Charset::of(&format!("text/plain; charset={name}"));
            assert_eq!(charset.decode(bytes).ok().as_deref(), text, "{name}");
        }
    }
}
