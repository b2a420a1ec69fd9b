//! Reads text in UTF-8 or UTF-16, and converts it to UTF-8 with LF.
//!
//! A text may begin with a byte order mark, which UTF-16 requires, and may end its lines with
//! CR LF. This module converts these forms to UTF-8 without a mark, with an LF after each line.
//! [`decode`] is for files that must be valid text. [`normalize`] is for files with chat messages,
//! which may hold any bytes. [`Lines`] is for input that is still arriving, and [`Reader`] reads
//! such input from a file or a pipe.

pub(crate) mod advised;
pub mod escape;
pub(crate) mod holes;
pub(crate) mod invocation;
pub(crate) mod search;
#[cfg(feature = "cli")]
pub(crate) mod shell;
pub(crate) mod terminal;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::{BufMut, BytesMut};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The error of a text that cannot be read: the line and the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct Unreadable {
    /// The number of the line, from 1.
    pub line: usize,
    /// The cause.
    pub cause: Cause,
}

/// The reason why a line cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The line holds a byte that is not valid UTF-8 at its place.
    #[error("byte 0x{0:02x} is not valid UTF-8; save the file as UTF-8")]
    NotUtf8(u8),
    /// The line holds a zero byte, which never occurs in text.
    #[error("found a NUL byte: the input is not UTF-8 or UTF-16 text")]
    Zero,
    /// The line holds an incomplete UTF-16 character.
    #[error("incomplete UTF-16 character: the text is corrupted or truncated")]
    NotUtf16,
    /// The text begins like UTF-16, but has no byte order mark.
    #[error("the text looks like UTF-16 without a byte order mark; save it as UTF-8")]
    UnmarkedUtf16,
    /// The text has CRs between its lines, and no LF.
    #[error("the lines end in CR alone; save the text with LF or CRLF line endings")]
    CrOnly,
    /// The line has more bytes than the reader accepts.
    #[error("longer than {0} bytes")]
    TooLong(usize),
}

/// Reads a whole file or pipe. Fails if it is longer than `max_mib` MiB.
pub(crate) fn read_file(path: &Path, max_mib: u64) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?, max_mib)
}

/// Like [`read_file`], for an open input.
pub(crate) fn read_all(input: impl Read, max_mib: u64) -> io::Result<Vec<u8>> {
    let (mut bytes, max) = (Vec::new(), max_mib << 20);
    if input.take(max + 1).read_to_end(&mut bytes)? as u64 > max {
        let why = format!("the file is larger than the limit of {max_mib} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// The last second that RFC 3339 can express, in the year 9999.
#[cfg(feature = "cli")]
pub(crate) const DATE_MAX: std::time::Duration = std::time::Duration::from_secs(253_402_300_799);

/// Formats a time since 1970, which may come from a damaged file.
#[cfg(feature = "cli")]
pub(crate) fn date(since: std::time::Duration) -> String {
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since.min(DATE_MAX)).to_string()
}

/// Formats a nonempty range by its first and last number: `4` for `4..5`, and `4-6` for `4..7`.
pub(crate) fn inclusive(range: std::ops::Range<u64>) -> String {
    let (first, last) = (range.start, range.end.saturating_sub(1));
    if first < last { format!("{first}-{last}") } else { first.to_string() }
}

/// Converts a file to UTF-8 with LF line ends, and rejects invalid UTF-8 and zero bytes.
///
/// # Errors
///
/// If the file is not text. The error names the first bad line and the cause.
pub fn decode(file: &[u8]) -> Result<String, Unreadable> {
    let bytes = normalize(file)?;
    let wrong = |at: usize, cause| {
        let line = 1 + bytes[..at].iter().filter(|byte| **byte == b'\n').count();
        Err(Unreadable { line, cause })
    };
    match std::str::from_utf8(&bytes) {
        Ok(text) => match text.find('\0') {
            Some(at) => wrong(at, Cause::Zero),
            None => Ok(text.to_owned()),
        },
        Err(error) => {
            let at = error.valid_up_to();
            wrong(at, Cause::NotUtf8(bytes[at]))
        }
    }
}

/// Like [`decode`], but leaves invalid UTF-8 and zero bytes unchanged. Adds no final line end.
///
/// # Errors
///
/// If the file is in UTF-16 and damaged or without a byte order mark, or if its lines end in CR.
pub fn normalize(file: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let mut lines = Lines::new(usize::MAX);
    lines.feed(file);
    lines.end();
    lines.try_fold(Vec::with_capacity(file.len()), |mut all, line| {
        all.extend(line?);
        Ok(all)
    })
}

/// Splits a stream of text into lines, incrementally.
///
/// The iterator yields the complete lines, each with its LF. `None` means that more bytes must be
/// fed first. An unreadable line yields an error, and iteration continues with the next line.
#[derive(Debug)]
pub struct Lines {
    /// The maximum length of a line in bytes.
    max: usize,
    input: Input,
    /// The bytes that have arrived and were not yielded yet. UTF-16 is already converted.
    rest: BytesMut,
    /// The length of the part of `rest` that is known to hold no line end.
    searched: usize,
    /// The number of the first line in `rest`.
    line: usize,
    /// Whether `rest` begins within a line that was too long.
    is_skipping: bool,
    is_over: bool,
}

/// How the bytes that arrive are treated.
#[derive(Debug)]
enum Input {
    /// Too few bytes have arrived to tell whether the text has a byte order mark.
    Undecided,
    /// UTF-8, possibly with invalid bytes.
    Bytes,
    Utf16(Decoder),
    /// No line of the text can be read, so the bytes are dropped.
    Rejected,
}

/// Stands for an invalid UTF-16 character in converted text. UTF-8 never contains this byte.
const MALFORMED: u8 = 0xff;

impl Lines {
    /// Creates a line splitter for lines of at most `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Lines {
        Lines {
            max,
            input: Input::Undecided,
            rest: BytesMut::new(),
            searched: 0,
            line: 1,
            is_skipping: false,
            is_over: false,
        }
    }

    /// Adds the next bytes. Memory stays bounded if the caller first takes all lines.
    pub fn feed(&mut self, bytes: &[u8]) {
        match &mut self.input {
            Input::Undecided | Input::Bytes => self.rest.extend_from_slice(bytes),
            Input::Utf16(decoder) => convert(decoder, bytes, self.is_over, &mut self.rest),
            Input::Rejected => (),
        }
    }

    /// Marks the end of the text. After that, a last line without a line end counts as complete.
    pub fn end(&mut self) {
        if !std::mem::replace(&mut self.is_over, true) {
            // The decoder may hold the first half of a character.
            self.feed(&[]);
        }
    }

    /// Returns the number of the last complete line, or 0. Errors carry their own line number.
    #[must_use]
    pub fn last_line(&self) -> usize {
        self.line - 1
    }

    /// Chooses the encoding by the byte order mark, and removes the mark.
    fn choose_encoding(&mut self) -> Result<(), Cause> {
        let start = self.rest.split();
        // Chat messages may hold any bytes, so nothing later would reject such a text.
        if let [1..=255, 0, 1..=255, 0, ..] | [0, 1..=255, 0, 1..=255, ..] = *start {
            self.input = Input::Rejected;
            return Err(Cause::UnmarkedUtf16);
        }
        let (encoding, mark) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
        self.input = match encoding == UTF_8 {
            true => Input::Bytes,
            false => Input::Utf16(encoding.new_decoder_without_bom_handling()),
        };
        self.feed(&start[mark..]);
        Ok(())
    }

    /// Returns the position after the first LF in `rest`.
    fn first_end(&mut self) -> Option<usize> {
        let found = memchr::memchr(b'\n', &self.rest[self.searched..]);
        let end = found.map(|at| self.searched + at + 1);
        self.searched = end.unwrap_or(self.rest.len());
        end
    }

    /// Converts a line, or the start of a line that is too long, to a line that ends in LF alone.
    fn read(&self, raw: &[u8]) -> Result<Vec<u8>, Cause> {
        let has_end = raw.ends_with(b"\n");
        let mut text = raw.strip_suffix(b"\n").unwrap_or(raw);
        while let Some(shorter) = text.strip_suffix(b"\r") {
            text = shorter;
        }
        // A CR within a line is content, unless the text has no LF at all.
        if self.line == 1 && !has_end && text.contains(&b'\r') && !text.contains(&0) {
            return Err(Cause::CrOnly);
        }
        if raw.len() > self.max {
            return Err(Cause::TooLong(self.max));
        }
        if matches!(self.input, Input::Utf16(_)) && text.contains(&MALFORMED) {
            return Err(Cause::NotUtf16);
        }
        Ok([text, if has_end { b"\n" } else { b"" }].concat())
    }
}

/// Appends UTF-16 bytes to `text` as UTF-8, with [`MALFORMED`] for each invalid character.
fn convert(decoder: &mut Decoder, mut bytes: &[u8], is_last: bool, text: &mut BytesMut) {
    let mut piece = [0; 1024];
    loop {
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(bytes, &mut piece, is_last);
        text.extend_from_slice(&piece[..written]);
        bytes = &bytes[read..];
        match result {
            DecoderResult::InputEmpty => return,
            DecoderResult::OutputFull => (),
            DecoderResult::Malformed(..) => text.put_u8(MALFORMED),
        }
    }
}

impl Iterator for Lines {
    type Item = Result<Vec<u8>, Unreadable>;

    fn next(&mut self) -> Option<Self::Item> {
        if matches!(self.input, Input::Undecided) {
            // A short first line must not wait for the second.
            if self.rest.len() < 4 && !self.rest.contains(&b'\n') && !self.is_over {
                return None;
            }
            if let Err(cause) = self.choose_encoding() {
                return Some(Err(Unreadable { line: 1, cause }));
            }
        }
        while !self.rest.is_empty() {
            let end = self.first_end();
            let is_complete = end.is_some() || self.is_over;
            if !is_complete && self.rest.len() <= self.max {
                break;
            }
            let raw = self.rest.split_to(end.unwrap_or(self.rest.len()));
            let was_reported = std::mem::replace(&mut self.is_skipping, !is_complete);
            let line = self.line;
            let read = self.read(&raw).map_err(|cause| Unreadable { line, cause });
            self.searched = 0;
            self.line += usize::from(is_complete);
            if !was_reported {
                return Some(read);
            }
        }
        None
    }
}

/// Reads the lines of an input like [`Lines`]. `None` means the end of the input.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    lines: Lines,
    piece: Box<[u8]>,
}

/// The reason why a reader cannot return a line.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// One line cannot be read. Reading can continue with the next line.
    #[error(transparent)]
    Line(#[from] Unreadable),
    /// The input failed. No more lines follow.
    #[error(transparent)]
    Input(#[from] io::Error),
}

/// The number of bytes that a reader reads at a time.
const PIECE_BYTES: usize = 16 << 10;

impl<R: Read> Reader<R> {
    /// Creates a reader of lines with at most `max` bytes, including the line ends.
    pub fn new(input: R, max: usize) -> Reader<R> {
        Reader { input, lines: Lines::new(max), piece: vec![0; PIECE_BYTES].into() }
    }

    /// Returns the number of the last line that was read; 0 before the first.
    #[must_use]
    pub fn last_line(&self) -> usize {
        self.lines.last_line()
    }
}

impl<R: Read> Iterator for Reader<R> {
    type Item = Result<Vec<u8>, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(line) = self.lines.next() {
                return Some(line.map_err(ReadError::from));
            }
            if self.lines.is_over {
                return None;
            }
            match self.input.read(&mut self.piece) {
                Ok(0) => self.lines.end(),
                Ok(count) => self.lines.feed(&self.piece[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => (),
                Err(error) => {
                    // Drop the buffered partial line, because the rest of the line is lost.
                    self.lines = Lines { is_over: true, ..Lines::new(0) };
                    return Some(Err(error.into()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn with_mark(mark: &[u8], text: Vec<u8>) -> Vec<u8> {
        [mark, &text].concat()
    }

    /// Returns the same text as different editors save it.
    fn variants(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let (le, be) = (u16::to_le_bytes, u16::to_be_bytes);
        let crlf = text.replace('\n', "\r\n");
        vec![
            ("UTF-8", text.into()),
            ("UTF-8 with a mark", with_mark(b"\xef\xbb\xbf", text.into())),
            ("CR LF", crlf.clone().into()),
            ("CR CR LF", text.replace('\n', "\r\r\n").into()),
            ("UTF-16 LE with a mark", with_mark(b"\xff\xfe", utf16(&crlf, le))),
            ("UTF-16 BE with a mark", with_mark(b"\xfe\xff", utf16(&crlf, be))),
        ]
    }

    /// Fails if an encoding or a line end is missing, or if LF is found at an odd byte: in UTF-16
    /// the character Ċ contains the byte of an LF.
    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        for text in ["na\u{ef}ve \u{10a}\u{a0a}\n\n\u{1f600} b\n", "ab\nlast without an end", ""] {
            for (name, saved) in variants(text) {
                assert_eq!(decode(&saved).as_deref(), Ok(text), "{name}");
            }
        }
    }

    /// Fails if such a text is passed on as messages, in whole or after its first line.
    #[test]
    fn unmarked_utf16_and_cr_line_endings_are_rejected() {
        let (text, le) = ("ab\ncd\n", u16::to_le_bytes);
        let cases = [
            (utf16(text, le), Cause::UnmarkedUtf16),
            (utf16(text, u16::to_be_bytes), Cause::UnmarkedUtf16),
            (b"ab\rcd\r".into(), Cause::CrOnly),
            (b"ab\rcd\r".repeat(PIECE_BYTES), Cause::CrOnly),
            (with_mark(b"\xff\xfe", utf16("ab\rcd", le)), Cause::CrOnly),
        ];
        for (file, cause) in cases {
            let error = Unreadable { line: 1, cause };
            assert_eq!(decode(&file), Err(error.clone()));
            let lines = Reader::new(&file[..], 100).map(|line| line.map_err(|it| it.to_string()));
            assert_eq!(lines.collect::<Vec<_>>(), [Err(error.to_string())]);
        }
    }

    /// Fails if an invalid character is replaced, or hides the LF or the line after it.
    #[test]
    fn invalid_utf16_affects_only_its_line() {
        let file = b"\xff\xfea\0\x01\xd8\n\0b\0\n\0";
        let lines: Vec<_> = Reader::new(&file[..], 100).map(Result::ok).collect();
        assert_eq!(lines, [None, Some(b"b\n".to_vec())]);
    }

    /// Fails if the encoding is chosen before its mark is complete, or if a line is held back until
    /// the next one arrives.
    #[test]
    fn lines_come_as_soon_as_they_are_complete() {
        let text = "start 3 1\nsendMessage 0 gr\u{fc}n\nallClear\n";
        for (name, saved) in variants(text) {
            let (mut lines, mut found) = (Lines::new(100), Vec::new());
            for byte in saved {
                lines.feed(&[byte]);
                found.extend(lines.by_ref());
            }
            lines.end();
            found.extend(lines.by_ref());
            let expected = text.split_inclusive('\n').map(|line| Ok(line.into()));
            assert_eq!(found, expected.collect::<Vec<_>>(), "{name}");
            assert_eq!(lines.last_line(), 3, "{name}");
        }
        let mut lines = Lines::new(100);
        lines.feed(b"a\n");
        assert_eq!(lines.next(), Some(Ok(b"a\n".to_vec())), "though it is shorter than a mark");
    }

    /// Fails if bytes that are not UTF-8 are replaced, or if a CR within a line ends the line.
    #[test]
    fn normalize_preserves_invalid_bytes() {
        let text = b"sendMessage 0 \xff\xfe\0 caf\xe9 a\rb\n\xc3(";
        assert_eq!(normalize(text).as_deref(), Ok(&text[..]));
    }

    /// Fails if line numbers start at 0, or if binary data counts as text.
    #[test]
    fn binary_input_is_rejected_with_its_line_number() {
        let cases: [(&[u8], usize, Cause); 6] = [
            (b"a\nb\r\ncaf\xe9\n", 3, Cause::NotUtf8(0xe9)),
            (b"\xef\xbb\xbfa\nb\0", 2, Cause::Zero),
            (b"\xff\xfea\0\n\0b\0\n\0\x01\xd8", 3, Cause::NotUtf16),
            (b"\xff\xfea\0\n\0b", 2, Cause::NotUtf16),
            // The first input is UTF-32, the second a ZIP file.
            (b"\xff\xfe\0\0a\0\0\0", 1, Cause::Zero),
            (b"PK\x03\x04\x14\0\0\0", 1, Cause::Zero),
        ];
        for (file, line, cause) in cases {
            assert_eq!(decode(file), Err(Unreadable { line, cause }), "{}", file.escape_ascii());
        }
    }

    /// Fails if a last line without a line end is lost, or if a failed input is read again.
    #[test]
    fn a_reader_reads_to_the_end_or_to_the_failure() {
        struct Failing;
        impl Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::other("torn"))
            }
        }
        let text: Vec<_> = Reader::new(&b"a\r\nlonger\nb"[..], 3).map(|it| it.ok()).collect();
        assert_eq!(text, [Some(b"a\n".to_vec()), None, Some(b"b".to_vec())]);
        let mut reader = Reader::new(Read::chain(&b"a\nb"[..], Failing), 3);
        assert_eq!(reader.next().and_then(Result::ok), Some(b"a\n".to_vec()));
        assert!(matches!(reader.next(), Some(Err(ReadError::Input(_)))));
        assert!(reader.next().is_none());
        let endless = Reader::new(io::repeat(b'x'), 1000).next();
        assert!(matches!(endless, Some(Err(ReadError::Line(_)))), "while it arrives");
    }

    /// Fails if an overlong line is buffered in full, hides the next line, or is reported twice.
    #[test]
    fn a_line_that_is_too_long_is_skipped_while_it_arrives() {
        for wide in [false, true] {
            let encode =
                |text: &str| if wide { utf16(text, u16::to_le_bytes) } else { text.into() };
            let mut lines = Lines::new(1000);
            let mut found = Vec::new();
            lines.feed(&encode("\u{feff}ab\n"));
            for _ in 0..1001 {
                lines.feed(&encode("0123456789"));
                found.extend(lines.by_ref());
                assert!(lines.rest.len() < 1100, "it is kept");
            }
            lines.feed(&encode("\nc\n"));
            found.extend(lines.by_ref());
            let too_long = Unreadable { line: 2, cause: Cause::TooLong(1000) };
            assert_eq!(found, [Ok(b"ab\n".to_vec()), Err(too_long), Ok(b"c\n".to_vec())]);
        }
    }
}
