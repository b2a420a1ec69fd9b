//! Quotes the words of command lines that the program prints for users to paste.

use std::ffi::OsStr;

use crate::text::terminal::harmless;

/// Quotes a word for a shell, if necessary.
pub(crate) fn quote(word: &[u8]) -> String {
    if word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:=,@+".contains(byte)) {
        return harmless(word);
    }
    if harmless(word).as_bytes() == word {
        return format!("'{}'", harmless(word).replace('\'', r"'\''"));
    }
    format!("$'{}'", word.escape_ascii())
}

/// Like [`quote`], for a path or a flag.
pub(crate) fn quote_os(word: impl AsRef<OsStr>) -> String {
    quote(word.as_ref().as_encoded_bytes())
}
