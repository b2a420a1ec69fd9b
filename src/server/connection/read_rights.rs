//! Decides what a client may read.
//!
//! Keys and topics leave a node in answers, in the hints of watches, and in archive pages. All of
//! those begin with the tag [`TOPIC`]. Backups, state hashes, raw pages and the moderator's lists
//! of names are for admins only. The node that a client is connected to decides, also if it
//! forwards the query to the leader.

use super::authentication::Principal;
use crate::wire::service_tag::{self, TOPIC};

/// The read permissions of one client. Each call uses the current lists of the cluster file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadRights {
    /// The owner of the client's certificate. A client without one has all rights.
    pub(super) principal: Option<Principal>,
    /// Whether the service has topics and a room. For any other service, the tags mean nothing.
    pub(super) has_topics: bool,
}

impl ReadRights {
    pub(super) fn may_read_topics(&self) -> bool {
        !self.has_topics || self.principal.as_ref().is_none_or(Principal::is_reader)
    }

    /// Checks that the client may send this query. The error is the reason for a refusal.
    pub(super) fn may_query(&self, query: &[u8]) -> Result<(), String> {
        match &self.principal {
            Some(principal) if query.first() == Some(&TOPIC) && !self.may_read_topics() => {
                principal.must_be_admin_to("read keys and topics without being listed in `readers`")
            }
            Some(principal) if self.has_topics && service_tag::lists_names(query) => {
                principal.must_be_admin_to("list the names in the chat room")
            }
            _ => Ok(()),
        }
    }
}
