//! A value that all tabs show, with a cache of its JSON message.

use std::ops::Deref;
use std::sync::OnceLock;

use axum::extract::ws::Utf8Bytes;

use super::frames::ToPage;

/// A value and its message, which is encoded on first use.
#[derive(Debug, Default)]
pub(super) struct Cached<T> {
    value: T,
    text: OnceLock<Utf8Bytes>,
}

impl<T: Clone + PartialEq> Cached<T> {
    /// Replaces the value. Returns whether it has changed.
    pub(super) fn set(&mut self, value: T) -> bool {
        let has_changed = self.value != value;
        if has_changed {
            *self = Cached { value, text: OnceLock::new() };
        }
        has_changed
    }

    pub(super) fn text(&self, message: fn(T) -> ToPage) -> Utf8Bytes {
        self.text.get_or_init(|| message(self.value.clone()).text()).clone()
    }
}

impl<T> Deref for Cached<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
