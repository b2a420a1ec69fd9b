//! The tokens file, whose lines are `NAME SECRET [RIGHT...]`.
//!
//! Only hashes of secrets stay in memory. Errors never quote a line, as it may hold a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use tokio::sync::watch;
use tokio::time::sleep;

use super::backend::Backend;
use super::digest;
use super::error::Code;
use super::rights::Rights;
use crate::apps::web::monitor::GatewayMonitor;
use crate::apps::web::watched_file::WatchedFile;
use crate::services::all::{Actor, Name, Proof};
use crate::text::{self, escape::is_harmful};

/// The delay before a failed claim of a name is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The minimum length of a secret. The API does not limit guesses.
const SECRET_BYTES_MIN: usize = 16;

const FORMAT: &str = "expected `NAME SECRET [PERMISSION...]`, separated by spaces";

/// The tokens, keyed by the hash of their secret.
pub(super) type Tokens = BTreeMap<SecretHash, Token>;

/// The hash of a secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SecretHash(u128);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) rights: Rights,
}

/// A tokens file and its last valid content.
pub(crate) struct TokenFile {
    /// `None` if the tokens were given as a list.
    file: Option<WatchedFile>,
    tokens: watch::Sender<Tokens>,
}

/// The reason why a tokens file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Bad(String),
}

impl SecretHash {
    pub(super) fn of(secret: &str) -> SecretHash {
        SecretHash(digest([secret.as_bytes()]))
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(..)")
    }
}

impl TokenFile {
    pub(crate) fn read(path: &Path) -> Result<TokenFile, TokenFileError> {
        let (file, bytes) = WatchedFile::read(path)?;
        TokenFile::new(Some(file), &bytes)
    }

    /// Parses the lines of a file that are joined by commas. These tokens never change.
    pub(crate) fn of_list(list: &str) -> Result<TokenFile, TokenFileError> {
        TokenFile::new(None, list.replace(',', "\n").as_bytes())
    }

    fn new(file: Option<WatchedFile>, bytes: &[u8]) -> Result<TokenFile, TokenFileError> {
        let tokens = parse(bytes).map_err(TokenFileError::Bad)?;
        if tokens.is_empty() {
            return Err(TokenFileError::Bad(format!("no tokens found; {FORMAT}")));
        }
        Ok(TokenFile { file, tokens: watch::Sender::new(tokens) })
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Tokens> {
        self.tokens.subscribe()
    }

    /// Reloads the file when it changes, and at SIGHUP. After an error, see [`survivors`].
    pub(super) async fn follow(&mut self, monitor: &GatewayMonitor) {
        let Some(file) = &mut self.file else { return };
        monitor.set_reload_failed("tokens", false);
        loop {
            let bytes = file.next().await;
            let tokens = bytes.as_deref().map_err(String::clone).and_then(parse);
            monitor.set_reload_failed("tokens", tokens.is_err());
            let path = file.path().display();
            match tokens {
                Ok(tokens) => {
                    let count = tokens.len();
                    self.tokens.send_replace(tokens);
                    // An empty file applies, because it is the only way to revoke the last token.
                    if count == 0 {
                        tracing::warn!(
                            "{path} contains no tokens; rejecting all requests that need one"
                        );
                    } else {
                        tracing::info!("reloaded {path} (tokens: {count})");
                    }
                }
                Err(why) => {
                    // A file that cannot be read does not show that any token was removed.
                    if let Ok(bytes) = &bytes {
                        self.tokens.send_modify(|tokens| *tokens = survivors(tokens, bytes));
                    }
                    let count = self.tokens.borrow().len();
                    tracing::error!(
                        "cannot reload {path}: {why}; {count} of the previous tokens remain valid"
                    );
                }
            }
        }
    }
}

/// Claims each token's name in the room, at the start and after each reload, so that no visitor of
/// the web page can claim it.
pub(super) async fn reserve_names(mut tokens: watch::Receiver<Tokens>, lines: &dyn Backend) {
    loop {
        let names: BTreeSet<String> =
            tokens.borrow_and_update().values().map(|token| token.name.clone()).collect();
        for name in names {
            while let Err(error) = lines.claim(Actor::new(&name, Proof::Token)).await {
                if error.error != Code::Unavailable {
                    tracing::warn!("token {name:?} cannot post chat messages: {}", error.message);
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
        if tokens.changed().await.is_err() {
            return;
        }
    }
}

pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.contains(is_harmful) {
        return Err("the name contains a control character".to_owned());
    }
    Name::new(name).check().map_err(|refusal| refusal.to_string())
}

fn parse(file: &[u8]) -> Result<Tokens, String> {
    let mut tokens = Tokens::new();
    for (number, line) in (1..).zip(text::decode(file).map_err(|it| it.to_string())?.lines()) {
        let words = words(line);
        if words.is_empty() {
            continue;
        }
        let (secret, token) = parse_line(&words).map_err(|why| format!("line {number}: {why}"))?;
        if tokens.insert(SecretHash::of(secret), token.clone()).is_some_and(|old| old != token) {
            return Err(format!("line {number}: this secret is already used on an earlier line"));
        }
    }
    Ok(tokens)
}

/// Returns the tokens that remain valid although the file has an error: those whose secret is still
/// in the file. An error on one line must not undo a revocation on a different line.
fn survivors(previous: &Tokens, file: &[u8]) -> Tokens {
    // Secrets are ASCII, so they can be found even if the error is in the encoding.
    let text = match text::decode(file) {
        Ok(text) => text.to_string(),
        Err(_) => String::from_utf8_lossy(file).replace('\0', ""),
    };
    let mut tokens = Tokens::new();
    for words in text.split(['\n', '\r']).map(words) {
        for hash in words.iter().copied().map(SecretHash::of) {
            let Some(token) = previous.get(&hash) else { continue };
            // A valid line may have reduced the permissions. A repeated secret is ambiguous.
            let token = match parse_line(&words) {
                Ok((secret, edited))
                    if SecretHash::of(secret) == hash && !tokens.contains_key(&hash) =>
                {
                    edited
                }
                _ => token.clone(),
            };
            tokens.insert(hash, token);
        }
    }
    tokens
}

/// Returns the words of a line, without its comment.
fn words(line: &str) -> Vec<&str> {
    // Concatenated files may have a byte order mark in the middle.
    let words = line.trim_start_matches('\u{feff}').split_whitespace();
    words.take_while(|word| !word.starts_with('#')).collect()
}

fn parse_line<'a>(words: &[&'a str]) -> Result<(&'a str, Token), String> {
    let [name, secret, ref rights @ ..] = *words else { return Err(FORMAT.to_owned()) };
    let has_separator = name.ends_with([',', ';', ':', '=']) || secret.ends_with([',', ';']);
    if has_separator {
        return Err(FORMAT.to_owned());
    }
    if Rights::parse(&[secret]).is_ok() {
        return Err(format!("found a permission instead of a secret; {FORMAT}"));
    }
    if [name, secret].iter().any(|word| word.starts_with(['"', '\'', '“', '„', '‘'])) {
        return Err("the name and secret must not be quoted".to_owned());
    }
    if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the secret contains a non-ASCII character, which may be invisible".into());
    }
    check_name(name)?;
    let rights = Rights::parse(rights)?;
    if secret.len() < SECRET_BYTES_MIN {
        return Err(format!(
            "the secret is shorter than {SECRET_BYTES_MIN} bytes; generate one with `openssl rand \
             -hex 16`"
        ));
    }
    Ok((secret, Token { name: name.to_owned(), rights }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the file's encoding, line ends or spacing change the parsed tokens.
    #[test]
    fn token_file_parsing_ignores_encoding_and_whitespace() {
        let token = |secret, name: &str, rights: &[&str]| {
            let rights = Rights::parse(rights).expect("rights");
            (SecretHash::of(secret), Token { name: name.to_owned(), rights })
        };
        let expected = Tokens::from([
            token("s#1=456789abcdef", "zoë", &[]),
            token("s23456789abcdefg", "bob", &["read"]),
        ]);
        let clean = "zoë s#1=456789abcdef\nbob s23456789abcdefg read\n";
        let utf16 = "\u{feff}zoë s#1=456789abcdef\r\nbob s23456789abcdefg read"
            .encode_utf16()
            .flat_map(u16::to_le_bytes);
        let files = [
            clean.into(),
            clean.repeat(2).into(),
            format!("\u{feff}{}", clean.replace('\n', " \r\n\u{feff}")).into(),
            "# NAME SECRET\n\n  zoë\ts#1=456789abcdef  # cron\nbob\u{a0}s23456789abcdefg READ"
                .into(),
            utf16.collect::<Vec<u8>>(),
        ];
        for file in files {
            assert_eq!(parse(&file), Ok(expected.clone()), "{}", file.escape_ascii());
        }
    }

    /// Fails if a bad line is skipped or misread, or if its error quotes the secret.
    #[test]
    fn invalid_token_line_is_reported_without_its_secret() {
        let lines = [
            "hunter2",
            "bob,hunter2",
            "bob, hunter2",
            "bob: hunter2",
            "bob = hunter2",
            "Bob Lee hunter2",
            "bob hunter2 readonly",
            "bob read",
            "bob write room",
            "bob hunter2 read write",
            "bob hunter2 room,locks",
            "bob hunter2 topic:a,b",
            "bob hunter2 topic: a",
            "bob hunter2 topic:*.log",
            "bob #hunter2",
            "bob \"hunter2\"",
            "bob hunter2\u{200b}",
            "b\u{1b}ob hunter2",
            "bob first",
            "NAME SECRET",
        ];
        for line in lines {
            // The secrets are long enough, so that each line has only the error that it shows.
            let file = format!("ann first\n{line}\n")
                .replace("first", "first-0123456789")
                .replace("hunter2", "hunter2-01234567");
            let why = parse(file.as_bytes()).expect_err(line);
            assert!(why.starts_with("line 2: ") && !why.contains("hunter2"), "{line}: {why}");
        }
    }

    #[test]
    fn secret_needs_16_bytes() {
        assert_eq!(parse(b"ann 0123456789abcdef").map(|tokens| tokens.len()), Ok(1));
        let why = parse(b"ann 0123456789abcde").expect_err("15 bytes");
        assert!(why.starts_with("line 1: the secret is shorter than 16 bytes"), "{why}");
    }

    /// Fails if an error keeps a removed token or permission, adds a token, or revokes a token that
    /// is still in the file.
    #[test]
    fn file_with_an_error_revokes_only_what_it_no_longer_lists() {
        let file = |text: &str| text.replace('@', "0123456789abcdef-").into_bytes();
        let previous = parse(&file("ann @a\nbob @b read")).expect("tokens");
        let cases = [
            ("ann @a\ncid @c topcs", "ann @a"),
            ("ann @a\n# bob @b read\noops", "ann @a"),
            ("ann @a\nbob @b raed\ncid @c", "ann @a\nbob @b read"),
            ("ann @a read\nbob short", "ann @a read"),
            ("cid @b\nbob @b read", "bob @b read"),
            ("ann @a\rcid @c\r", "ann @a"),
        ];
        for (edited, expected) in cases {
            parse(&file(edited)).expect_err(edited);
            assert_eq!(Ok(survivors(&previous, &file(edited))), parse(&file(expected)), "{edited}");
        }
    }
}
