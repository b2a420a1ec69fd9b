//! The locks that a holder thinks it holds or awaits, according to the answers it has received.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::paxos::Slot;
use crate::services::lock::{Answer, Ask, Line, Mode, Said, ServiceMessage, Told};

/// The locks of a session as its client knows them.
#[derive(Debug, Default)]
pub(super) struct Belief {
    /// The locks that the client knows it holds, with their tokens.
    held: BTreeMap<Bytes, Slot>,
    /// The last token of each lock that the client has released.
    released: BTreeMap<Bytes, Slot>,
    /// For each lock: the number of unanswered unlocks without a token. Until the answers arrive,
    /// the client cannot know which grants were released.
    blind: BTreeMap<Bytes, u64>,
    pub(super) waits: Option<Waits>,
}

/// The locks that a session waits for.
#[derive(Clone, Debug)]
pub(super) struct Waits {
    pub(super) names: Vec<Bytes>,
    pub(super) line: Line,
    since: Slot,
}

impl Belief {
    /// Records that the client has submitted a request.
    pub(super) fn on_asked(&mut self, ask: &Ask) {
        // The client stops believing that it holds a lock as soon as it asks to release the lock.
        match ask {
            Ask::Unlock { name, token: Some(token), .. } => self.record_release(name, *token),
            Ask::Unlock { name, token: None, .. } => {
                self.held.remove(name);
                *self.blind.entry(name.clone()).or_default() += 1;
            }
            Ask::Lock { .. } | Ask::Cancel | Ask::Break { .. } => (),
        }
    }

    fn record_release(&mut self, name: &Bytes, token: Slot) {
        if self.held.get(name).is_some_and(|held| *held <= token) {
            self.held.remove(name);
        }
        let last = self.released.entry(name.clone()).or_insert(token);
        *last = token.max(*last);
    }

    pub(super) fn held(&self) -> &BTreeMap<Bytes, Slot> {
        &self.held
    }

    pub(super) fn released(&self) -> &BTreeMap<Bytes, Slot> {
        &self.released
    }

    /// Handles the reply to a request.
    pub(super) fn on_said(&mut self, slot: Slot, ask: Ask, said: Said) {
        match (ask, said) {
            (_, Said::Granted { tokens }) => self.learn(&tokens, None),
            (Ask::Lock { names, mode: Mode::Queue, .. }, Said::Queued { .. }) => {
                self.wait(names, Line::Queued, slot);
            }
            (Ask::Lock { names, mode: Mode::Retry, .. }, Said::Busy { .. }) => {
                self.wait(names, Line::Trying, slot);
            }
            (Ask::Unlock { name, token: None, .. }, _) => {
                // An unlock without a token released every earlier grant of the lock.
                self.record_release(&name, slot);
                self.blind.entry(name).and_modify(|count| *count -= 1);
                self.blind.retain(|_, count| *count > 0);
            }
            (Ask::Lock { mode: Mode::Retry, .. }, Said::Deadlock { .. })
            | (Ask::Cancel, Said::Cancelled | Said::Idle) => {
                self.waits.take_if(|waits| waits.since < slot);
            }
            (Ask::Lock { .. } | Ask::Unlock { .. } | Ask::Cancel | Ask::Break { .. }, _) => (),
        }
    }

    /// Records that the session waits for locks, unless a later answer is already known.
    fn wait(&mut self, names: Vec<Bytes>, line: Line, since: Slot) {
        let is_later = |name: &Bytes| self.last_token(name) > Some(since);
        if !names.iter().any(is_later) && self.waits.as_ref().is_none_or(|it| it.since < since) {
            self.waits = Some(Waits { names, line, since });
        }
    }

    fn last_token(&self, name: &Bytes) -> Option<Slot> {
        self.held.get(name).max(self.released.get(name)).copied()
    }

    /// Records granted locks, except those that the client has released since.
    fn learn(&mut self, tokens: &[(Bytes, Slot)], at: Option<Slot>) {
        for (name, token) in tokens {
            if Some(*token) > self.last_token(name) && !self.blind.contains_key(name) {
                self.held.insert(name.clone(), *token);
            }
        }
        let is_wanted = |waits: &mut Waits| {
            let wanted = |name| tokens.iter().any(|(granted, _)| granted == name);
            at.is_none_or(|at| waits.since < at) && waits.names.iter().all(wanted)
        };
        self.waits.take_if(is_wanted);
    }

    pub(super) fn on_notice(&mut self, slot: Slot, body: &[u8]) {
        match Told::decode(body).expect("a valid lock service message") {
            Told::Granted { tokens } => self.learn(&tokens, Some(slot)),
            Told::Free { .. } => (),
            Told::Broken { .. } => {
                panic!(
                    "a lock was forcibly released, although simulated clients never request that"
                )
            }
        }
    }

    /// Handles the answer to a read of the session's locks. `is_last` is true if the client has
    /// sent no request since the read. Returns whether the session neither holds nor awaits a lock.
    pub(super) fn on_mine(&mut self, body: &[u8], is_last: bool) -> bool {
        let Some(Answer::Mine { held, waits, .. }) = Answer::decode(body) else {
            panic!("invalid response from the lock service");
        };
        let is_nothing = held.is_empty() && waits.is_none();
        self.learn(&held, None);
        if is_last {
            self.waits = waits.map(|it| Waits { names: it.names, line: it.line, since: it.since });
        }
        is_nothing && is_last
    }
}
