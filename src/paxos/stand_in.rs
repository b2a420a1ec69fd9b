//! Recognizes a *stand-in*: the body that replaces the command of a request which the leader has
//! refused. The core treats it like any other request, but earlier releases must not apply it.

use super::command::Command;

/// The beginning of a stand-in. The random bytes keep it apart from any service's own messages.
pub(crate) const MARKER: &[u8; 16] =
    b"\xff\xff\xff\xff\x9c\x51\xe7\x0b\xd4\x2a\x86\xf3\x6d\xb8\x17\xc5";

impl Command {
    /// Whether this is a request with a stand-in for its command.
    pub(crate) fn is_stand_in(&self) -> bool {
        self.request().is_some_and(|request| request.body.starts_with(MARKER))
    }
}
