//! Reads and changes the retention of history, over one connection to the leader.

use super::Probe;
use crate::client::LinkError;
use crate::paxos::{Retain, Slot};
use crate::wire::client::{FromNode, NoChange, ToNode};
use crate::wire::protocol::RETENTION;
use crate::wire::retention::RetentionReport;

impl Probe {
    /// Asks the leader for the history, and for what an order would leave of it. Unless it is a
    /// preview, the leader proposes the order, and a later report shows its effect. An order may be
    /// repeated. The inner error is the leader's reason for refusing.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer in time. The order may be decided nevertheless.
    pub async fn retention(
        &mut self,
        order: Option<Retain>,
        is_preview: bool,
    ) -> Result<Result<RetentionReport, NoChange>, LinkError> {
        if self.link.protocol() < RETENTION {
            let node = self.link.node.0;
            let why = format!(
                "retention needs release 0.4.0 or later on every member: upgrade node {node}"
            );
            return Ok(Err(NoChange { why, passes: false }));
        }
        self.asked += 1;
        let asked = self.asked;
        self.ask(ToNode::Retention { id: asked, order, is_preview }, None, |answer| {
            let FromNode::Retention { id, result } = answer else { return None };
            (id == asked).then_some(result)
        })
        .await
    }

    /// The first slot of the history, if [`Probe::page`] has failed because it asked for less.
    /// Otherwise slot 0.
    #[must_use]
    pub fn first_slot(&self) -> Slot {
        self.first_slot
    }
}
