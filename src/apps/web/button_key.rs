//! The key that gives the buttons of the live view to a browser at any address.
//!
//! The key is in the fragment of a link, which a browser never puts into a request or a `Referer`
//! header. The page sends it as a message on its WebSocket, and the server never sends it back.

use serde::Deserialize;
use subtle::ConstantTimeEq;
use uuid::Uuid;

/// A secret of 122 random bits. It has no `Debug`, so that no log can show it.
#[derive(Clone)]
pub(crate) struct ButtonKey(String);

/// The message in which a page presents a key.
#[derive(Deserialize)]
struct KeyMessage {
    key: String,
}

impl ButtonKey {
    pub(crate) fn random() -> ButtonKey {
        ButtonKey(Uuid::new_v4().simple().to_string())
    }

    /// Returns the end of the link that carries this key.
    pub(crate) fn fragment(&self) -> String {
        format!("#key={}", self.0)
    }

    /// Whether a message from a page presents this key. The comparison takes constant time.
    pub(super) fn is_in(&self, message: &str) -> bool {
        serde_json::from_str(message)
            .is_ok_and(|KeyMessage { key }| key.as_bytes().ct_eq(self.0.as_bytes()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if two runs have the same key, or if a prefix of the key is accepted.
    #[test]
    fn only_the_whole_key_of_this_run_is_accepted() {
        let (key, other) = (ButtonKey::random(), ButtonKey::random());
        let accepts = |given: &str| key.is_in(&format!(r#"{{"key":"{given}"}}"#));
        assert!(accepts(&key.0));
        assert!(!["", &key.0[..31], &format!("{}0", key.0), &other.0].into_iter().any(accepts));
    }
}
