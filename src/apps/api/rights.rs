//! The rights of a token: the words after the secret in the tokens file.
//!
//! Each word narrows the token. `read` or `write` leaves only that kind of access, and the names of
//! areas leave only those areas. The order of the words does not matter.

use std::collections::BTreeSet;
use std::fmt;

/// The words that a line may have after its secret, for messages.
const WORDS: &str = "`read`, `write`, `room`, `locks`, `polls`, `topics` and `topic:NAME`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The part of the API that a call uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Area<'a> {
    Room,
    Locks,
    Polls,
    /// One topic, or with a final `*`, all topics whose names begin so.
    Topic(&'a str),
    /// At least one topic.
    SomeTopic,
}

/// The rights of a caller. The default allows everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rights {
    /// The only kind of access; `None` allows both.
    access: Option<Access>,
    /// The only areas; empty allows all.
    scopes: BTreeSet<Scope>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Room,
    Locks,
    Polls,
    /// A name, or a prefix with a final `*`.
    Topics(String),
}

impl Rights {
    /// Parses the words after a secret. An error never quotes a word, which may be a secret.
    pub(super) fn parse(words: &[&str]) -> Result<Rights, String> {
        let mut rights = Rights::default();
        for word in words {
            let access = match word.to_ascii_lowercase().as_str() {
                "read" => Access::Read,
                "write" => Access::Write,
                _ => {
                    rights.scopes.insert(Scope::parse(word)?);
                    continue;
                }
            };
            if rights.access.replace(access).is_some_and(|other| other != access) {
                return Err(
                    "`read` and `write` cannot be combined, because they mean read-only and \
                     write-only; omit both for read-write access, or use two tokens"
                        .to_owned(),
                );
            }
        }
        Ok(rights)
    }

    pub(super) fn allow(&self, access: Access, area: Area<'_>) -> bool {
        self.access.is_none_or(|only| only == access)
            && (self.scopes.is_empty() || self.scopes.iter().any(|scope| scope.covers(area)))
    }
}

impl Scope {
    fn parse(word: &str) -> Result<Scope, String> {
        let (kind, pattern) = word.split_once(':').map_or((word, None), |(a, b)| (a, Some(b)));
        match (kind.to_ascii_lowercase().as_str(), pattern) {
            ("room", None) => Ok(Scope::Room),
            ("locks", None) => Ok(Scope::Locks),
            ("polls", None) => Ok(Scope::Polls),
            ("topics", None) => Ok(Scope::Topics("*".to_owned())),
            ("topic" | "topics", Some(pattern)) => {
                let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._:/-".contains(&it);
                let name = pattern.strip_suffix('*').unwrap_or(pattern);
                if pattern.is_empty() || !name.bytes().all(is_allowed) {
                    return Err("invalid topic permission; expected one `topic:NAME` or \
                        `topic:PREFIX*` per topic (allowed characters: letters, digits and `._:/-`)"
                        .to_owned());
                }
                Ok(Scope::Topics(pattern.to_owned()))
            }
            _ => Err(format!("unknown permission; valid permissions are {WORDS}")),
        }
    }

    fn covers(&self, area: Area<'_>) -> bool {
        match (self, area) {
            (Scope::Topics(pattern), Area::Topic(wanted)) => match pattern.strip_suffix('*') {
                Some(prefix) => wanted.starts_with(prefix),
                None => wanted == pattern,
            },
            (Scope::Room, Area::Room)
            | (Scope::Locks, Area::Locks)
            | (Scope::Polls, Area::Polls)
            | (Scope::Topics(_), Area::SomeTopic) => true,
            _ => false,
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Access::Read { "read" } else { "write" })
    }
}

impl fmt::Display for Area<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Area::Room => f.write_str("room"),
            Area::Locks => f.write_str("locks"),
            Area::Polls => f.write_str("polls"),
            Area::Topic(pattern) => write!(f, "topic:{pattern}"),
            Area::SomeTopic => f.write_str("topics"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a word widens a token, or if a pattern passes although only a part is covered.
    #[test]
    fn each_permission_restricts_a_token() {
        let topics = ["a", "ab", "a*", "*"].map(Area::Topic);
        let areas = [[Area::Room, Area::Locks, Area::Polls, Area::SomeTopic], topics].concat();
        let cases = [
            ("", "xxxxxxxx", "xxxxxxxx"),
            ("READ", "xxxxxxxx", "--------"),
            ("room write", "--------", "x-------"),
            ("locks polls", "-xx-----", "-xx-----"),
            ("read topics", "---xxxxx", "--------"),
            ("topic:a", "---xx---", "---xx---"),
            ("topic:A", "---x----", "---x----"),
            ("write topic:a*", "--------", "---xxxx-"),
            ("read topic:ab* topic:a", "---xxx--", "--------"),
        ];
        for (words, read, write) in cases {
            let rights = Rights::parse(&words.split_whitespace().collect::<Vec<_>>()).expect(words);
            for (access, expected) in [(Access::Read, read), (Access::Write, write)] {
                let mark = |area: &Area<'_>| if rights.allow(access, *area) { 'x' } else { '-' };
                assert_eq!(areas.iter().map(mark).collect::<String>(), expected, "{words}");
            }
        }
    }
}
