//! Wraps calls into a state machine, so that a panic reports the method, slot and session.
//!
//! The panic always propagates: continuing would skip a command or keep a half-updated state.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::paxos::{ClientId, Slot};

/// A call of one method of a state machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    method: &'static str,
    slot: Option<Slot>,
    session: Option<ClientId>,
}

impl Call {
    #[inline]
    pub(crate) fn of(method: &'static str) -> Call {
        Call { method, slot: None, session: None }
    }

    /// Adds the slot that is being applied, or else the next one to apply.
    #[inline]
    pub(crate) fn at(self, slot: Slot) -> Call {
        Call { slot: Some(slot), ..self }
    }

    /// Adds the session that caused the call.
    #[inline]
    pub(crate) fn by(self, session: ClientId) -> Call {
        Call { session: Some(session), ..self }
    }

    /// Makes the call.
    ///
    /// # Panics
    ///
    /// If `call` panics. The new message starts with the method, slot and session.
    #[inline]
    pub(crate) fn run<T>(self, call: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| self.fail(&*payload))
    }

    #[cold]
    fn fail(self, payload: &(dyn Any + Send)) -> ! {
        panic!("the state machine panicked in {self}: {}", panic_message(payload))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.method)?;
        self.slot.map_or(Ok(()), |slot| write!(f, ", slot {slot}"))?;
        self.session.map_or(Ok(()), |session| write!(f, ", session {session}"))
    }
}

/// Returns the message in the payload of a panic.
pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> &str {
    // `panic!` gives a `String` if it formats values, and a `&str` for a literal.
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}
