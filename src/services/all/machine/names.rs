//! The table of claimed and blocked names.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::messages::{HIDDEN_PER_CLAIM_MAX, Holder, NAMES_MAX, PAGE_ITEMS_MAX};
use super::super::{Actor, ClaimId, Name, Proof, Refusal};
use super::hashed::HashedMap;
use crate::paxos::Slot;

/// The higher limit on the number of names, which applies to moderators and API tokens.
const PRIVILEGED_MAX: usize = NAMES_MAX + NAMES_MAX / 10;

/// The claimed and the blocked names, by their folded form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Names(HashedMap<Bytes, Record>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    shown: Bytes,
    /// The claim; `None` if the name is blocked.
    claim: Option<Claim>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Claim {
    id: ClaimId,
    proof: Proof,
    /// The number of lines that the owner has hidden.
    hidden: u32,
}

impl Names {
    /// Checks that the actor may use its name in slot `at`, and returns the name's claim. A claim
    /// whose id is `at` is new, and the caller must [`record`](Names::record) it.
    pub(super) fn check(&self, by: &Actor, at: Slot) -> Result<Option<ClaimId>, Refusal> {
        match (self.own_claim(by)?, by.proof) {
            (Some(claim), _) => Ok(Some(claim)),
            (None, Proof::None) => Ok(None),
            (None, Proof::Secret(_)) => Err(Refusal::NotClaimed),
            (None, Proof::Login | Proof::Token) => self.check_claim(by, at).map(Some),
        }
    }

    /// Like [`check`](Names::check), but a browser's secret may also claim a free name.
    pub(super) fn check_claim(&self, by: &Actor, at: Slot) -> Result<ClaimId, Refusal> {
        if let Some(claim) = self.own_claim(by)? {
            return Ok(claim);
        }
        if by.proof == Proof::None {
            return Err(Refusal::NotClaimed);
        }
        self.check_capacity(&by.name, by.is_moderator || by.proof == Proof::Token)?;
        Ok(ClaimId(at))
    }

    /// Stores a new claim that a check returned. Call this only once the command cannot be refused.
    pub(super) fn record(&mut self, by: &Actor, claim: Option<ClaimId>, at: Slot) {
        if claim == Some(ClaimId(at)) {
            self.insert(&by.name, Some(Claim { id: ClaimId(at), proof: by.proof, hidden: 0 }));
        }
    }

    /// Returns the actor's claim, or `None` if the actor could claim the name.
    pub(super) fn own_claim(&self, by: &Actor) -> Result<Option<ClaimId>, Refusal> {
        let Some(record) = self.0.get(&by.name.folded) else { return Ok(None) };
        let claim = record.claim.ok_or(Refusal::NameBlocked)?;
        match (claim.proof, by.proof) {
            (owner, proof) if owner == proof => Ok(Some(claim.id)),
            // A proxy login overrides a browser's claim, since anybody could have made that claim.
            (Proof::Secret(_), Proof::Login) => Ok(None),
            (Proof::Token, _) => Err(Refusal::NameOfToken),
            _ => Err(Refusal::NameTaken),
        }
    }

    /// Returns a name as it was typed in its claim or its block.
    pub(super) fn shown(&self, name: &Name) -> Option<&Bytes> {
        self.0.get(&name.folded).map(|record| &record.shown)
    }

    /// Returns the claim of a name, whoever owns it.
    pub(super) fn claim_of(&self, name: &Name) -> Option<ClaimId> {
        Some(self.0.get(&name.folded)?.claim?.id)
    }

    pub(super) fn free(&mut self, name: &Name) {
        self.0.remove(&name.folded);
    }

    pub(super) fn block(&mut self, name: &Name) -> Result<(), Refusal> {
        self.check_capacity(name, true)?;
        self.insert(name, None);
        Ok(())
    }

    /// Counts a hidden line against the quota of a name's claim.
    pub(super) fn count_hidden(&mut self, name: &Name) -> Result<(), Refusal> {
        let mut record = self.0.get(&name.folded).cloned().ok_or(Refusal::NotAuthor)?;
        let claim = record.claim.as_mut().ok_or(Refusal::NotAuthor)?;
        if claim.hidden >= HIDDEN_PER_CLAIM_MAX {
            return Err(Refusal::HiddenQuota);
        }
        claim.hidden += 1;
        self.0.insert(name.folded.clone(), record);
        Ok(())
    }

    /// Returns a page of the names whose folded form sorts after `after`.
    pub(super) fn page(&self, after: Bytes) -> Vec<(Name, Holder)> {
        let row = |(folded, record): (&Bytes, &Record)| {
            let holder = match record.claim.map(|claim| claim.proof) {
                None => Holder::Blocked,
                Some(Proof::Login) => Holder::Login,
                Some(Proof::Token) => Holder::Token,
                Some(Proof::Secret(_) | Proof::None) => Holder::Browser,
            };
            (Name { shown: record.shown.clone(), folded: folded.clone() }, holder)
        };
        let later = self.0.range((Bound::Excluded(after), Bound::Unbounded));
        later.take(PAGE_ITEMS_MAX).map(row).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn hash(&self) -> u64 {
        self.0.hash()
    }

    fn check_capacity(&self, name: &Name, has_reserve: bool) -> Result<(), Refusal> {
        name.check()?;
        let limit = if has_reserve { PRIVILEGED_MAX } else { NAMES_MAX };
        let has_room = self.0.len() < limit || self.0.contains_key(&name.folded);
        if has_room { Ok(()) } else { Err(Refusal::TooManyNames) }
    }

    fn insert(&mut self, name: &Name, claim: Option<Claim>) {
        self.0.insert(name.folded.clone(), Record { shown: name.shown.clone(), claim });
    }
}
