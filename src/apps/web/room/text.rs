//! Validates the names and lines that a page sends, and escapes text for display.

use std::fmt::Write;

use super::admission::Secret;
use crate::services::all::fold::fold_chars;
use crate::text::escape::{is_harmful, print};

const LINE_BYTES_MAX: usize = 4000;

/// The maximum length of a name, in characters.
const NAME_MAX: usize = 32;

/// The maximum bytes of a login that is shown whole. The poll service takes no longer name.
const LOGIN_BYTES_MAX: usize = 64;

/// The number of bytes of its hash that end a shortened login.
const LOGIN_HASH_BYTES: usize = 8;

/// The number of leading digits of a secret from which a text counts as a sign-in key. The same
/// rule is in `secret.js`.
const KEY_DIGITS_MIN: usize = 16;

/// The number of bytes after which a displayed text is truncated. `chat` can send longer lines.
const SHOWN_BYTES_MAX: usize = 8000;

/// Returns text for a page, with an escape for each control character other than a tab.
///
/// Unicode direction marks stay, since right-to-left text needs them and their effect is local.
/// Embeddings, overrides and isolates are dropped, since they could reorder the following text.
pub(super) fn shown(bytes: &[u8]) -> String {
    show(bytes, &['\t'])
}

/// Like [`shown`], and keeps line ends.
pub(super) fn shown_with_line_ends(bytes: &[u8]) -> String {
    show(bytes, &['\t', '\n'])
}

fn show(bytes: &[u8], allowed: &[char]) -> String {
    let is_mark = |char| matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}');
    let reorders = |char| matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut text = String::new();
    print(&mut text, &bytes[..bytes.len().min(SHOWN_BYTES_MAX)], |char| {
        is_harmful(char) && !allowed.contains(&char) && !is_mark(char) && !reorders(char)
    });
    text.retain(|char| !reorders(char));
    if bytes.len() > SHOWN_BYTES_MAX {
        text += &format!("... ({} bytes total)", bytes.len());
    }
    text
}

pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_bad = |char: char| char == ':' || char.is_control();
    if (1..=NAME_MAX).contains(&name.chars().count()) && !name.contains(is_bad) {
        return Ok(());
    }
    Err(format!("Names must be 1 to {NAME_MAX} characters long, with no colons or line breaks."))
}

/// Returns the name for a login of any length. A long login becomes its start and a hash.
pub(super) fn login_name(login: &str) -> Result<String, String> {
    if login.is_empty() || login.contains(|char: char| char == ':' || char.is_control()) {
        return Err("A login name must not be empty or contain colons or line breaks.".to_owned());
    }
    if login.len() <= LOGIN_BYTES_MAX || check_name(login).is_ok() {
        return Ok(login.to_owned());
    }
    let folded: String = fold_chars(login).collect();
    let start = folded.floor_char_boundary(LOGIN_BYTES_MAX - 1 - 2 * LOGIN_HASH_BYTES);
    let mut name = format!("{}~", folded[..start].replace(':', ""));
    for byte in &Secret::of("long login", &folded).0[..LOGIN_HASH_BYTES] {
        let _ = write!(name, "{byte:02x}");
    }
    Ok(name)
}

/// Validates the text of a line. Newlines are allowed only if `line_ends` is set.
pub(super) fn check_line(text: &str, line_ends: bool) -> Result<(), String> {
    let is_bad = |char: char| char.is_control() && char != '\t' && !(line_ends && char == '\n');
    if text.len() > LINE_BYTES_MAX {
        Err(format!(
            "This message is too long: {} bytes, but the limit is {LINE_BYTES_MAX}.",
            text.len()
        ))
    } else if let Some(char) = text.chars().find(|char| is_bad(*char)) {
        let code = u32::from(char);
        Err(format!("Messages in this room cannot contain the control character U+{code:04X}."))
    } else {
        check_no_key(text)
    }
}

/// Rejects a text that contains anybody's sign-in key, even if the end of the key is missing.
pub(super) fn check_no_key(text: &str) -> Result<(), String> {
    let is_key = |(at, field): (usize, &str)| {
        let digits = text[at + field.len()..].bytes().take_while(u8::is_ascii_hexdigit);
        // A longer field name, such as `client_secret`, belongs to some other program.
        let is_longer = text[..at].ends_with(|it: char| it.is_ascii_alphanumeric() || it == '_');
        !is_longer && digits.count() >= KEY_DIGITS_MIN
    };
    if text.match_indices("secret=").any(is_key) {
        let why = "This text contains a sign-in key, which would let anyone post as its owner.";
        return Err(format!("{why} Remove the key."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a line can forge another one in a plain copy of a chat cluster's log.
    #[test]
    fn user_text_cannot_forge_another_message() {
        for name in ["", "a:b", "a\nb", &"x".repeat(33)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
        assert_eq!(check_name(&"\u{e9}".repeat(32)), Ok(()));
        for text in ["a\n3 bob: hi", "\u{1b}[2J", &"x".repeat(4001)] {
            assert!(check_line(text, false).is_err(), "{text:?}");
        }
        assert_eq!(check_line("a\tb \u{5d0} <b>", false), Ok(()));
        assert_eq!(check_line("a\nb", true), Ok(()));
        assert!(check_line("a\rb", true).is_err());
    }

    /// Fails if a whole or a shortened key passes, or if other hexadecimal text does not.
    #[test]
    fn sign_in_keys_are_not_posted() {
        let secret = "0123456789abcdef".repeat(2);
        for digits in [32, 31, KEY_DIGITS_MIN] {
            let text = format!("use name=ann&secret={} here", &secret[..digits]);
            assert!(check_line(&text, false).is_err(), "{text}");
        }
        for text in [&secret, &format!("client_secret={secret}"), "name=ann&secret=abc"] {
            assert_eq!(check_line(text, false), Ok(()), "{text}");
        }
    }

    /// Fails if a mail address is refused, or if long logins share a name or depend on their case.
    #[test]
    fn a_login_may_be_any_mail_address() {
        let usual = "alexandra.fernandez@students.example.edu";
        assert_eq!(login_name(usual).as_deref(), Ok(usual));
        let long = |end| login_name(&format!("{}@{end}", "\u{e9}".repeat(240))).expect("a login");
        assert!(long("a").len() <= LOGIN_BYTES_MAX && long("a").starts_with('\u{e9}'));
        assert!(long("a") == long("A") && long("a") != long("b"));
        assert!(login_name("a:b").is_err());
    }

    /// Fails if a direction mark becomes an escape, or if an override reaches the page.
    #[test]
    fn long_and_strange_texts_are_shown_as_text() {
        assert_eq!(shown("<b>\u{202e}b\t".as_bytes()), "<b>b\t");
        assert_eq!(shown("\u{5d0}\u{200f} \u{2066}5\u{202c}".as_bytes()), "\u{5d0}\u{200f} 5");
        assert_eq!(shown(b"a\xff\n"), "a\\xff\\u{a}");
        assert_eq!(shown_with_line_ends(b"a\n\x1b"), "a\n\\u{1b}");
        assert_eq!(shown(&[b'x'; 8001]), "x".repeat(8000) + "... (8001 bytes total)");
    }
}
