//! Parses lists of lock names, and trims the names in new requests.
//!
//! Blanks around a name are not part of the name: `lock "a, b"` asks for the lock `b`, not for a
//! second lock that looks the same. Stores of earlier releases may hold names with blanks around
//! them. Such locks can still be shown, unlocked and broken.

use bytes::Bytes;

use super::machine::table::Table;
use super::messages::{Ask, Mode, ServiceMessage};

/// Removes blanks around a name, including Unicode blanks such as the no-break space.
#[must_use]
pub fn cut(name: &[u8]) -> &[u8] {
    std::str::from_utf8(name).map_or(name.trim_ascii(), |text| text.trim().as_bytes())
}

/// Splits a list of names at its commas.
#[must_use]
pub fn list(names: &[u8]) -> Vec<Bytes> {
    names.split(|byte| *byte == b',').map(|name| Bytes::copy_from_slice(cut(name))).collect()
}

/// Trims the lock names in a command. `LockClient` sends them as its caller gives them.
pub(crate) fn admit(command: &Bytes, held: &Table) -> Bytes {
    let known = |name: &Bytes| match held.hold(name) {
        Some(_) => name.clone(),
        None => Bytes::copy_from_slice(cut(name)),
    };
    let admitted = match Ask::decode(command) {
        Some(Ask::Lock { names, label, mode }) if names.iter().any(|name| cut(name) != name) => {
            let names = match mode {
                Mode::Now | Mode::Retry => {
                    names.iter().map(|name| Bytes::copy_from_slice(cut(name))).collect()
                }
                // A queued client would not recognise a grant under the trimmed name. An empty name
                // makes the state machine refuse the request instead.
                Mode::Queue => vec![Bytes::new()],
            };
            Ask::Lock { names, label, mode }
        }
        Some(Ask::Unlock { name, token, session }) => {
            Ask::Unlock { name: known(&name), token, session }
        }
        Some(Ask::Break { name, token, reason, label }) => {
            Ask::Break { name: known(&name), token, reason, label }
        }
        Some(Ask::Lock { .. } | Ask::Cancel) | None => return command.clone(),
    };
    admitted.encode()
}

/// Splits a label of the form `OWN (by CALLER)`, which a gateway gives to a caller's hold.
pub(crate) fn split_label(label: &[u8]) -> (&[u8], Option<&[u8]>) {
    const BY: &[u8] = b" (by ";
    let Some(inner) = label.strip_suffix(b")") else { return (label, None) };
    // The last one counts, because the caller chooses the text before it.
    match inner.windows(BY.len()).rposition(|window| window == BY) {
        Some(at) => (&inner[..at], Some(&inner[at + BY.len()..])),
        None => (label, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{ClientId, Slot};
    use crate::services::lock::Hold;

    /// Fails if blanks within a name are removed, or if bytes that are not UTF-8 are lost.
    #[test]
    fn lock_names_are_trimmed() {
        let expected: [&[u8]; 6] = [b"a", b"b c", b"\xff", b"", b"d", b"e"];
        assert_eq!(list(b"a, b c\t, \xff ,,d\r, e\n"), expected);
        assert_eq!(cut("\u{a0}d\u{3000}".as_bytes()), b"d");
    }

    /// Fails if a new lock's name keeps its outer blanks, or if an old lock with such blanks cannot
    /// be unlocked. Also fails if any other command is changed.
    #[test]
    fn no_new_name_has_blanks_around_it() {
        let name = |name: &'static str| Bytes::from_static(name.as_bytes());
        let lock = |names: &[&'static str], mode| {
            let names = names.iter().map(|it| name(it)).collect();
            Ask::Lock { names, label: name(" ann "), mode }
        };
        let unlock = |it| Ask::Unlock { name: name(it), token: Some(Slot(3)), session: None };
        let (label, token) = (name("bob"), Slot(3));
        let hold = Hold { session: ClientId(1), label, token, since_ms: 0, ttl_ms: 0 };
        let mut held = Table::default();
        held.give(name(" old"), hold);
        let cases = [
            (lock(&["a", " b"], Mode::Now), lock(&["a", "b"], Mode::Now)),
            (lock(&["b "], Mode::Retry), lock(&["b"], Mode::Retry)),
            (lock(&["a", " b"], Mode::Queue), lock(&[""], Mode::Queue)),
            (lock(&["a b"], Mode::Queue), lock(&["a b"], Mode::Queue)),
            (unlock(" old"), unlock(" old")),
            (unlock("new "), unlock("new")),
            (Ask::Cancel, Ask::Cancel),
        ];
        for (sent, proposed) in cases {
            let admitted = admit(&sent.encode(), &held);
            assert_eq!(Ask::decode(&admitted), Some(proposed), "{sent:?}");
        }
        assert_eq!(admit(&name("no command"), &held), name("no command"));
    }
}
