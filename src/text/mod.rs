//! Reads text in any common encoding and line ending, and converts it to UTF-8 with LF.
//!
//! A text may begin with a byte order mark, may be in UTF-16, and may end its lines with CR LF or,
//! as on old Macs, with CR alone. This module converts all these forms to UTF-8 without a mark,
//! with an LF after each line. [`decode`] is for files that must be valid text. [`normalize`] is
//! for files with chat messages, which may hold any bytes. [`Lines`] is for input that is still
//! arriving, and [`Reader`] reads such input from a file or a pipe.

pub(crate) mod advised;
pub mod escape;
pub(crate) mod holes;
pub(crate) mod invocation;
pub(crate) mod search;
#[cfg(feature = "cli")]
pub(crate) mod shell;
#[cfg(feature = "cli")]
pub(crate) mod terminal;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::{Buf, BytesMut};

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
/// If the file is in UTF-16 and damaged.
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
    /// The encoding; `None` until enough bytes have arrived to detect it.
    encoding: Option<Encoding>,
    /// The character that ends a line: LF, or CR in a text that has no LF.
    end: u8,
    /// The bytes that have arrived and were not yielded yet.
    rest: BytesMut,
    /// The length of the part of `rest` that is known to hold no line end.
    searched: usize,
    /// The number of the first line in `rest`.
    line: usize,
    /// Whether `rest` begins within a line that was too long.
    is_skipping: bool,
    is_over: bool,
}

/// The encoding of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// UTF-8, possibly with invalid bytes.
    Bytes,
    Utf16Le,
    Utf16Be,
}

impl Lines {
    /// Creates a line splitter for lines of at most `max` bytes.
    #[must_use]
    pub fn new(max: usize) -> Lines {
        Lines {
            max,
            encoding: None,
            end: b'\n',
            rest: BytesMut::new(),
            searched: 0,
            line: 1,
            is_skipping: false,
            is_over: false,
        }
    }

    /// Adds the next bytes. Memory stays bounded if the caller first takes all lines.
    pub fn feed(&mut self, bytes: &[u8]) {
        self.rest.extend_from_slice(bytes);
    }

    /// Marks the end of the text. After that, a last line without a line end counts as complete.
    pub fn end(&mut self) {
        self.is_over = true;
    }

    /// Returns the number of the last complete line, or 0. Errors carry their own line number.
    #[must_use]
    pub fn last_line(&self) -> usize {
        self.line - 1
    }

    /// Returns the encoding, once enough bytes have arrived to detect it. Without a mark, UTF-16 is
    /// recognised by two Latin characters, each of which has a zero byte.
    fn encoding(&mut self) -> Option<Encoding> {
        if self.encoding.is_none() {
            let (encoding, mark) = match &*self.rest {
                [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
                [0xff, 0xfe, ..] => (Encoding::Utf16Le, 2),
                [0xfe, 0xff, ..] => (Encoding::Utf16Be, 2),
                [1..=255, 0, 1..=255, 0, ..] => (Encoding::Utf16Le, 0),
                [0, 1..=255, 0, 1..=255, ..] => (Encoding::Utf16Be, 0),
                start if start.len() >= 4 || start.contains(&b'\n') || self.is_over => {
                    (Encoding::Bytes, 0)
                }
                _ => return None,
            };
            self.rest.advance(mark);
            self.encoding = Some(encoding);
        }
        self.encoding
    }

    /// Returns the position after the first line end in `rest`.
    fn first_end(&mut self, encoding: Encoding) -> Option<usize> {
        let (wanted, all) = (encoding.unit(self.end), &self.rest[self.searched..]);
        let width = wanted.len();
        match position(all, wanted) {
            Some(at) => Some(self.searched + (at + 1) * width),
            None => {
                self.searched += all.len() / width * width;
                None
            }
        }
    }

    /// Switches the line end to CR if the first line has a CR and no LF, and returns true if so.
    fn switch_to_cr(&mut self, encoding: Encoding) -> bool {
        let cr = encoding.unit(b'\r');
        let turns = self.line == 1
            && self.end == b'\n'
            && !self.is_skipping
            && position(&self.rest, cr).is_some();
        if turns {
            (self.end, self.searched) = (b'\r', 0);
        }
        turns
    }

    /// Removes the first `bytes` bytes from the buffer and decodes them as a line. Returns `None`
    /// for the end of a line that was already reported as too long.
    fn take(&mut self, bytes: usize, encoding: Encoding) -> Option<Result<Vec<u8>, Unreadable>> {
        let raw = self.rest.split_to(bytes);
        let line = self.line;
        (self.searched, self.line) = (0, line + 1);
        if std::mem::take(&mut self.is_skipping) {
            return None;
        }
        let read = if raw.len() > self.max {
            Err(Cause::TooLong(self.max))
        } else {
            encoding.read(&raw).map(|text| with_lf(text, self.end))
        };
        Some(read.map_err(|cause| Unreadable { line, cause }))
    }
}

/// Returns the index of the first code unit that equals `wanted`.
fn position(text: &[u8], wanted: &[u8]) -> Option<usize> {
    match wanted {
        [wanted] => memchr::memchr(*wanted, text),
        _ => text.chunks_exact(wanted.len()).position(|unit| unit == wanted),
    }
}

impl Iterator for Lines {
    type Item = Result<Vec<u8>, Unreadable>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoding = self.encoding()?;
        loop {
            let end = match self.first_end(encoding) {
                Some(end) => end,
                None if self.rest.is_empty() => return None,
                None if self.is_over || self.rest.len() > self.max => {
                    if self.switch_to_cr(encoding) {
                        continue;
                    }
                    if !self.is_over {
                        self.rest.advance(self.searched);
                        self.searched = 0;
                        let is_known = std::mem::replace(&mut self.is_skipping, true);
                        let error = Unreadable { line: self.line, cause: Cause::TooLong(self.max) };
                        return (!is_known).then_some(Err(error));
                    }
                    self.rest.len()
                }
                None => return None,
            };
            if let Some(line) = self.take(end, encoding) {
                return Some(line);
            }
        }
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

impl Encoding {
    /// Returns the encoded form of a CR or an LF.
    fn unit(self, char: u8) -> &'static [u8] {
        match (self, char) {
            (Encoding::Bytes, b'\r') => b"\r",
            (Encoding::Bytes, _) => b"\n",
            (Encoding::Utf16Le, b'\r') => b"\r\0",
            (Encoding::Utf16Le, _) => b"\n\0",
            (Encoding::Utf16Be, b'\r') => b"\0\r",
            (Encoding::Utf16Be, _) => b"\0\n",
        }
    }

    fn read(self, bytes: &[u8]) -> Result<Vec<u8>, Cause> {
        let unit = match self {
            Encoding::Bytes => return Ok(bytes.to_vec()),
            Encoding::Utf16Le => u16::from_le_bytes,
            Encoding::Utf16Be => u16::from_be_bytes,
        };
        let (pairs, half) = bytes.as_chunks::<2>();
        let units = pairs.iter().map(|pair| unit(*pair));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.ok().filter(|_| half.is_empty()).map(String::into_bytes).ok_or(Cause::NotUtf16)
    }
}

/// Replaces the line end, if the line has one, by an LF. CRs in front of the line end are removed.
fn with_lf(mut line: Vec<u8>, end: u8) -> Vec<u8> {
    let has_end = line.last() == Some(&end);
    line.truncate(line.len() - usize::from(has_end));
    while line.last() == Some(&b'\r') {
        line.pop();
    }
    line.extend(has_end.then_some(b'\n'));
    line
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
            ("CR", text.replace('\n', "\r").into()),
            ("UTF-16 LE with a mark", with_mark(b"\xff\xfe", utf16(&crlf, le))),
            ("UTF-16 BE with a mark", with_mark(b"\xfe\xff", utf16(&crlf, be))),
            ("UTF-16 LE", utf16(text, le)),
            ("UTF-16 BE", utf16(text, be)),
            ("UTF-16 LE with CR", with_mark(b"\xff\xfe", utf16(&text.replace('\n', "\r"), le))),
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
            lines.feed(&encode("ab\n"));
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
