//! The limit on unarchived polls.
//!
//! Anybody may fill the table. From version 2 on, a reserve above its limit is for the sessions
//! that have opened few of its polls, so that a single one cannot lock the others out.

use super::Polls;
use crate::paxos::ClientId;
use crate::services::poll::messages::UNSETTLED_MAX;

/// The number of polls that the reserve adds to the limit.
const RESERVE_POLLS: usize = 50;

/// The number of unarchived polls up to which a session may use the reserve.
const SHARE_POLLS: usize = 25;

impl Polls {
    /// The version of the service that adds the reserve.
    pub(crate) const RESERVE_VERSION: u32 = 2;

    /// Whether this session may open another poll.
    pub(super) fn has_room_for_poll(&self, session: ClientId) -> bool {
        let opened = self.openers.values().filter(|opener| **opener == session).count();
        let reserve = if self.has_reserve && opened < SHARE_POLLS { RESERVE_POLLS } else { 0 };
        self.polls.len() < UNSETTLED_MAX + reserve
    }
}
