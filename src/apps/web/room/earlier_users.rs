//! The block and the one vote of a browser, across a sign-out.
//!
//! A sign-out gives the browser a new secret, so the nodes see a new person. The page therefore
//! reports the claims that the browser has had before, and the polls in which it has voted under
//! them. Both count until a moderator frees the name. A page that lies gains no more than a fresh
//! browser has anyway.
//!
//! The nodes do not join the two secrets: an earlier user may go on at another device, and must not
//! share a vote or a block with the next one there.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::Hub;
use super::person::{Person, sentence};
use super::text::shown;
use crate::paxos::Slot;
use crate::services::all::ClaimId;
use crate::services::all::messages::Holder;
use crate::services::all::moderation::NameRow;

/// A claim that the browser has had before a sign-out.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct EarlierUser {
    claim: u64,
    /// The page's ids of the polls in which this browser has voted under the claim.
    polls: Vec<u64>,
}

impl EarlierUser {
    pub(super) fn claim(&self) -> ClaimId {
        ClaimId(Slot(self.claim))
    }
}

/// The restrictions that the earlier users of a browser put on the present one.
#[derive(Clone, Debug, Default)]
pub(super) struct Restrictions {
    /// The blocked name of an earlier user.
    blocked: Option<String>,
    /// The claim and the name under which the browser has voted, by poll.
    voters: BTreeMap<u64, (ClaimId, String)>,
    /// Whether the room has a moderator, who can lift these restrictions.
    has_moderator: bool,
}

impl Restrictions {
    /// Asks the room what has become of the earlier users' names.
    pub(super) async fn fetch(hub: &Hub, users: &[EarlierUser]) -> Result<Restrictions, String> {
        let (Some(room), [_, ..]) = (&hub.room, users) else { return Ok(Restrictions::default()) };
        let _permit = hub.reads.acquire().await;
        let rows = room.name_rows().await.map_err(sentence)?;
        Ok(Restrictions { has_moderator: hub.has_moderator(), ..Restrictions::new(users, &rows) })
    }

    fn new(users: &[EarlierUser], rows: &[NameRow]) -> Restrictions {
        let rows: BTreeMap<_, _> = rows.iter().map(|row| (row.claim, row)).collect();
        let mut restrictions = Restrictions::default();
        for user in users {
            // A freed name has no row, or one with another claim.
            let Some(row) = rows.get(&Some(user.claim())) else { continue };
            let name = shown(&row.name.shown);
            let votes = user.polls.iter().map(|poll| (*poll, (user.claim(), name.clone())));
            restrictions.voters.extend(votes);
            if row.holder == Holder::Blocked {
                restrictions.blocked = Some(name);
            }
        }
        restrictions
    }
}

impl Person {
    /// Checks that no earlier user of the browser is blocked.
    pub(super) fn check_browser(&self) -> Result<(), String> {
        let Some(name) = &self.restrictions.blocked else { return Ok(()) };
        Err(format!(
            "This browser is blocked because it was used by “{name}”, who is blocked. A moderator \
             can lift the block by freeing that name under “Moderate”."
        ))
    }

    /// Checks that no earlier user of the browser has voted in a poll.
    pub(super) fn check_vote(&self, poll: u64) -> Result<(), String> {
        let Some((claim, name)) = self.restrictions.voters.get(&poll) else { return Ok(()) };
        // An earlier user who returns with a sign-in key sees the own vote.
        if self.claim == Some(*claim) || self.votes.keys().any(|own| own.0 == poll) {
            return Ok(());
        }
        let mut why = format!("This browser has already voted in this poll as “{name}”.");
        if self.restrictions.has_moderator {
            why += " To vote again from this browser, ask a moderator to free up that user name.";
        }
        Err(why)
    }
}
