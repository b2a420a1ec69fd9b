//! Finds the claimed or blocked name that a given name looks like.
//!
//! Unicode changes its table of confusable characters, so skeletons are no part of the replicated
//! state. The node that admits a command looks its names up in this local index, and writes the key
//! of a look-alike into [`Name::folded`]. `apply` then treats the two names as one.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::super::Name;
use super::super::fold::skeletons;
use super::super::messages::{NAME_BYTES_MAX, NAMES_MAX};
use super::hashed::HashedMap;

/// The size at which the index is dropped, to shed names that were freed or refused.
const ENTRIES_MAX: usize = 10 * NAMES_MAX;

/// The part that a name has in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The name that a browser claims.
    Claimed,
    /// The name under which an actor writes, asks or votes.
    Acting,
    /// The name that a moderator frees or blocks.
    Target,
}

/// A record in the table of names.
pub(super) trait Shown {
    /// The name as it was typed in its claim or its block.
    fn shown(&self) -> &Bytes;
}

#[derive(Clone, Debug, Default)]
pub(super) struct LookAlikes {
    /// Pairs of a skeleton and a key. The table may lack the key, also if its claim is in flight.
    index: BTreeSet<(Bytes, Bytes)>,
    /// The keys of new records that the index lacks; `None` if the index is not built.
    backlog: Option<Vec<Bytes>>,
}

impl LookAlikes {
    /// Queues the key of a new record.
    pub(super) fn on_insert(&mut self, key: &Bytes) {
        match &mut self.backlog {
            Some(backlog) if backlog.len() < NAMES_MAX => backlog.push(key.clone()),
            _ => *self = LookAlikes::default(),
        }
    }

    /// Returns the key of another name that looks like this one.
    pub(super) fn find(
        &mut self,
        table: &HashedMap<Bytes, impl Shown>,
        name: &Name,
        role: Role,
    ) -> Option<Bytes> {
        let own = table.get(&name.folded).map(Shown::shown);
        let is_exact = own.is_some_and(|own| *own == name.shown || role == Role::Target);
        let has_no_rival = table.is_empty() && role != Role::Claimed;
        if is_exact || has_no_rival || !(1..=NAME_BYTES_MAX).contains(&name.folded.len()) {
            return None;
        }
        let forms = skeletons(&name.shown);
        // A change of case can make the owner of "Aiice" look like another person, as "AIice".
        if own.is_some_and(|own| skeletons(own) == forms) {
            return None;
        }
        self.update(table);
        let keys = || forms.iter().flat_map(|it| self.keys_of(it)).filter(|it| **it != name.folded);
        let is_alike = |shown: &Bytes| skeletons(shown).iter().any(|form| forms.contains(form));
        let held = keys().find(|key| table.get(*key).is_some_and(|it| is_alike(it.shown())));
        if held.is_some() || own.is_some() || role != Role::Claimed {
            return held.cloned();
        }
        // Two claims in flight get the same key, so that only the first one succeeds.
        let in_flight = keys().find(|key| !table.contains_key(*key)).cloned();
        if in_flight.is_none() {
            self.index.extend(forms.map(|form| (form, name.folded.clone())));
        }
        in_flight
    }

    fn keys_of<'a>(&'a self, skeleton: &'a Bytes) -> impl Iterator<Item = &'a Bytes> {
        let later = self.index.range((skeleton.clone(), Bytes::new())..);
        later.map_while(move |(found, key)| (found == skeleton).then_some(key))
    }

    fn update(&mut self, table: &HashedMap<Bytes, impl Shown>) {
        if self.index.len() > ENTRIES_MAX {
            *self = LookAlikes::default();
        }
        let backlog = self.backlog.replace(Vec::new());
        for key in backlog.unwrap_or_else(|| table.keys().cloned().collect()) {
            if let Some(record) = table.get(&key) {
                self.index.extend(skeletons(record.shown()).map(|form| (form, key.clone())));
            }
        }
    }
}
