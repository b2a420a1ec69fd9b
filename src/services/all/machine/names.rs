//! The table of claimed and blocked names.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::messages::{HIDDEN_PER_CLAIM_MAX, Holder, NAMES_MAX, PAGE_ITEMS_MAX};
use super::super::moderation::{Activity, BrowserRow, NameRow};
use super::super::{Actor, ClaimId, Name, Proof, Refusal};
use super::hashed::HashedMap;
use super::look_alikes::{LookAlikes, Role, Shown};
use super::visitors::{Usage, Visitors};
use crate::paxos::Slot;
use crate::rsm::HashFunction;

/// The higher limit on the number of names, which applies to moderators and API tokens.
const PRIVILEGED_MAX: usize = NAMES_MAX + NAMES_MAX / 10;

/// The claimed and the blocked names, by their folded form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Names {
    records: HashedMap<Bytes, Record>,
    /// `None` under version 1.
    #[serde(skip)]
    pub(super) visitors: Option<Visitors>,
    #[serde(skip)]
    look_alikes: RefCell<LookAlikes>,
}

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
    /// The number of lines that the owner has hidden since hidden lines were last cut.
    hidden: u32,
}

impl Shown for Record {
    fn shown(&self) -> &Bytes {
        &self.shown
    }
}

impl Names {
    /// Gives each name of version 1 its row among the visitors.
    pub(super) fn activate(&mut self) {
        let visitors = self.visitors.insert(Visitors::default());
        for (name, Record { claim, .. }) in self.records.iter() {
            let browser = claim.and_then(|claim| claim.proof.browser());
            let (claim, is_blocked) = (claim.map(|claim| claim.id), claim.is_none());
            visitors.insert(name, Usage { claim, browser, is_blocked, ..Usage::default() });
        }
    }

    /// Returns the folded form of another name that looks the same. Only admission may call this.
    pub(super) fn look_alike(&self, name: &Name, role: Role) -> Option<Bytes> {
        self.visitors.as_ref()?;
        self.look_alikes.borrow_mut().find(&self.records, name, role)
    }

    pub(super) fn usage(&self, folded: &Bytes) -> Option<Usage> {
        self.visitors.as_ref()?.get(folded)
    }

    /// Records a command of a name's owner, which has added this number of lines.
    pub(super) fn record_use(&mut self, name: &Name, now_ms: u64, new_lines: u64) {
        if let Some(visitors) = &mut self.visitors {
            visitors.record_use(&name.folded, now_ms, new_lines);
        }
    }

    /// Checks that the actor may use its name in slot `at`, and returns the name's claim. A claim
    /// whose id is `at` is new, and the caller must [`record`](Names::record) it.
    pub(super) fn check(&self, by: &Actor, at: Slot) -> Result<Option<ClaimId>, Refusal> {
        match (self.own_claim(by)?, by.proof) {
            (Some(claim), _) => Ok(Some(claim)),
            // A client of version 1 would take a refusal that it cannot read for a success.
            (None, _) if self.check_new(by).is_err() => Err(Refusal::NotClaimed),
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
        self.check_new(by)?;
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
        if self.visitors.as_ref().is_some_and(|visitors| visitors.is_blocked(by.proof)) {
            return Err(Refusal::NameBlocked);
        }
        let Some(record) = self.records.get(&by.name.folded) else { return Ok(None) };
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
        self.records.get(&name.folded).map(|record| &record.shown)
    }

    /// Returns the claim of a name, whoever owns it.
    pub(super) fn claim_of(&self, name: &Name) -> Option<ClaimId> {
        Some(self.records.get(&name.folded)?.claim?.id)
    }

    pub(super) fn free(&mut self, name: &Name) {
        self.records.remove(&name.folded);
        if let Some(visitors) = &mut self.visitors {
            visitors.remove(&name.folded);
        }
    }

    pub(super) fn block(&mut self, name: &Name) -> Result<(), Refusal> {
        self.check_block(name)?;
        self.insert_block(name);
        Ok(())
    }

    pub(super) fn check_block(&self, name: &Name) -> Result<(), Refusal> {
        self.check_capacity(name, true)
    }

    /// Blocks a name that is in the table, or has passed [`check_block`](Names::check_block).
    pub(super) fn insert_block(&mut self, name: &Name) {
        self.insert(name, None);
    }

    /// Counts a hidden line against the quota of a name's claim.
    pub(super) fn count_hidden(&mut self, name: &Name) -> Result<(), Refusal> {
        let mut record = self.records.get(&name.folded).cloned().ok_or(Refusal::NotAuthor)?;
        let claim = record.claim.as_mut().ok_or(Refusal::NotAuthor)?;
        if claim.hidden >= HIDDEN_PER_CLAIM_MAX {
            return Err(Refusal::HiddenQuota);
        }
        claim.hidden += 1;
        self.records.insert(name.folded.clone(), record);
        Ok(())
    }

    /// Gives every claim its full quota of hidden lines again.
    pub(super) fn reset_hidden(&mut self) {
        let has_hidden = |record: &Record| record.claim.is_some_and(|claim| claim.hidden > 0);
        let used = self.records.iter().filter(|(_, record)| has_hidden(record));
        let used: Vec<_> = used.map(|(name, record)| (name.clone(), record.clone())).collect();
        for (name, record) in used {
            let claim = record.claim.map(|claim| Claim { hidden: 0, ..claim });
            self.records.insert(name, Record { claim, ..record });
        }
    }

    /// Returns a page of the names whose folded form sorts after `after`.
    pub(super) fn page(&self, after: Bytes) -> Vec<NameRow> {
        let row = |(folded, record): (&Bytes, &Record)| {
            let holder = match record.claim.map(|claim| claim.proof) {
                None => Holder::Blocked,
                Some(Proof::Login) => Holder::Login,
                Some(Proof::Token) => Holder::Token,
                Some(Proof::Secret(_) | Proof::None) => Holder::Browser,
            };
            let name = Name { shown: record.shown.clone(), folded: folded.clone() };
            let Usage { claim, activity, .. } = self.usage(folded).unwrap_or_default();
            NameRow { name, holder, claim, activity }
        };
        let later = self.records.range((Bound::Excluded(after), Bound::Unbounded));
        later.take(PAGE_ITEMS_MAX).map(row).collect()
    }

    /// Like [`page`](Names::page), and marks the names that share a browser.
    pub(super) fn page_with_browsers(&self, after: Bytes) -> Vec<BrowserRow> {
        // A moderator's browser can have thousands of names, so each browser is looked up once.
        let mut oldest_claims = BTreeMap::new();
        let mut browser_of = |name: &Name| {
            let visitors = self.visitors.as_ref()?;
            let browser = visitors.get(&name.folded)?.browser?;
            *oldest_claims.entry(browser).or_insert_with(|| visitors.oldest_claim_of(browser))
        };
        let rows = self.page(after).into_iter();
        rows.map(|row| BrowserRow { browser: browser_of(&row.name), row }).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        self.records.hash(function)
    }

    fn check_new(&self, by: &Actor) -> Result<(), Refusal> {
        self.visitors.as_ref().map_or(Ok(()), |visitors| visitors.check_new(by))
    }

    fn check_capacity(&self, name: &Name, has_reserve: bool) -> Result<(), Refusal> {
        name.check()?;
        let limit = if has_reserve { PRIVILEGED_MAX } else { NAMES_MAX };
        let has_room = self.records.len() < limit || self.records.contains_key(&name.folded);
        if has_room { Ok(()) } else { Err(Refusal::TooManyNames) }
    }

    fn insert(&mut self, name: &Name, claim: Option<Claim>) {
        self.records.insert(name.folded.clone(), Record { shown: name.shown.clone(), claim });
        self.look_alikes.get_mut().on_insert(&name.folded);
        let Some(visitors) = &mut self.visitors else { return };
        let usage = match claim {
            Some(Claim { id, proof, .. }) => {
                let activity = Activity { lines: Some(0), ..Activity::default() };
                Usage { claim: Some(id), browser: proof.browser(), is_blocked: false, activity }
            }
            None => Usage { is_blocked: true, ..visitors.get(&name.folded).unwrap_or_default() },
        };
        visitors.insert(&name.folded, usage);
    }
}
