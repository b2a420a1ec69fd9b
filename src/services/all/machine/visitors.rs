//! The records of version 2 about the holders of names: their browsers, and their last use.
//!
//! Invariant: `usage` has a row for each claimed or blocked name, and `browsers` indexes those rows
//! that have a browser.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::moderation::{Activity, NAMES_PER_BROWSER_MAX};
use super::super::{Actor, ClaimId, Proof, Refusal, SecretHash};
use super::hashed::{HashedMap, hash_of};
use crate::rsm::HashFunction;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Visitors {
    /// The rows by folded name.
    usage: HashedMap<Bytes, Usage>,
    /// The names of each browser, as its secret, whether the name is blocked, and the folded name.
    browsers: HashedMap<(SecretHash, bool, Bytes), ()>,
    /// Whether the room refuses new names.
    pub(super) is_closed: bool,
}

/// The holder of a name. A block keeps the row of the claim that it ends.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) claim: Option<ClaimId>,
    pub(super) browser: Option<SecretHash>,
    pub(super) is_blocked: bool,
    pub(super) activity: Activity,
}

impl Proof {
    pub(super) fn browser(self) -> Option<SecretHash> {
        if let Proof::Secret(secret) = self { Some(secret) } else { None }
    }
}

impl Visitors {
    pub(super) fn get(&self, name: &Bytes) -> Option<Usage> {
        self.usage.get(name).copied()
    }

    pub(super) fn insert(&mut self, name: &Bytes, usage: Usage) {
        self.remove(name);
        if let Some(browser) = usage.browser {
            self.browsers.insert((browser, usage.is_blocked, name.clone()), ());
        }
        self.usage.insert(name.clone(), usage);
    }

    pub(super) fn remove(&mut self, name: &Bytes) {
        if let Some(Usage { browser: Some(browser), is_blocked, .. }) = self.usage.remove(name) {
            self.browsers.remove(&(browser, is_blocked, name.clone()));
        }
    }

    /// Records a command of a name's owner, which has added this number of lines.
    pub(super) fn record_use(&mut self, name: &Bytes, now_ms: u64, new_lines: u64) {
        let Some(mut usage) = self.get(name).filter(|usage| !usage.is_blocked) else { return };
        let Activity { since_ms, lines, .. } = usage.activity;
        usage.activity = Activity {
            // Only a claim of version 2 counts its lines, and its first use is the claim itself.
            since_ms: since_ms.or(lines.map(|_| now_ms)),
            used_ms: Some(now_ms),
            lines: lines.map(|lines| lines + new_lines),
        };
        self.usage.insert(name.clone(), usage);
    }

    /// Moves the times that lie after the new log time back to it.
    pub(super) fn set_time_back(&mut self, to_ms: u64) {
        let ahead = self.usage.iter().filter(|(_, usage)| usage.activity.used_ms > Some(to_ms));
        for (name, mut usage) in ahead.map(|(name, it)| (name.clone(), *it)).collect::<Vec<_>>() {
            usage.activity.since_ms = usage.activity.since_ms.min(Some(to_ms));
            usage.activity.used_ms = Some(to_ms);
            self.usage.insert(name, usage);
        }
    }

    /// Whether the proof is the secret of a browser that had a name which is blocked now.
    pub(super) fn is_blocked(&self, proof: Proof) -> bool {
        proof.browser().is_some_and(|browser| self.names_of(browser, true).next().is_some())
    }

    /// Checks that the actor may use a name that it has not claimed.
    pub(super) fn check_new(&self, by: &Actor) -> Result<(), Refusal> {
        let has_quota = |browser| self.names_of(browser, false).nth(NAMES_PER_BROWSER_MAX - 1);
        if by.is_moderator || by.proof == Proof::Token {
            Ok(())
        } else if self.is_closed {
            Err(Refusal::ClosedToNewNames)
        } else if by.proof.browser().and_then(has_quota).is_some() {
            Err(Refusal::BrowserQuota)
        } else {
            Ok(())
        }
    }

    /// Returns the claims of a browser. Version 1 may have given it more; those are left out.
    pub(super) fn claims_of(&self, browser: SecretHash) -> impl Iterator<Item = ClaimId> {
        let names = self.names_of(browser, false).take(NAMES_PER_BROWSER_MAX);
        names.filter_map(|name| self.usage.get(name)?.claim)
    }

    /// Returns the claimed and the blocked names of a browser, in their folded form.
    pub(super) fn all_names_of(&self, browser: SecretHash) -> impl Iterator<Item = &Bytes> {
        self.names_of(browser, false).chain(self.names_of(browser, true))
    }

    /// Returns the oldest claim among the claimed and the blocked names of a browser.
    pub(super) fn oldest_claim_of(&self, browser: SecretHash) -> Option<ClaimId> {
        self.all_names_of(browser).filter_map(|name| self.usage.get(name)?.claim).min()
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&(self.usage.hash(function), self.browsers.hash(function), self.is_closed))
    }

    fn names_of(&self, browser: SecretHash, is_blocked: bool) -> impl Iterator<Item = &Bytes> {
        let later = self.browsers.range((browser, is_blocked, Bytes::new())..);
        later.map_while(move |((of, blocked, name), ())| {
            ((*of, *blocked) == (browser, is_blocked)).then_some(name)
        })
    }
}
