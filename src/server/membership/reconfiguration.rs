//! Handles reconfiguration requests in the leader's event loop.

use tokio::sync::oneshot;

use crate::cluster::is_address;
use crate::node::Unchanged;
use crate::paxos::{Change, Members, Slot};
use crate::server::erased::ServerNode;
use crate::server::transport::address_book::AddressBook;
use crate::wire::client::NoChange;

/// Receives the new members and the first slot of their configuration, or the reason for failure.
type Done = oneshot::Sender<Result<(Slot, Members), NoChange>>;

/// The reconfiguration in progress: the proposed members, and the channel for the result.
#[derive(Debug, Default)]
pub(crate) struct Reconfigurations(Option<(Members, Done)>);

impl Reconfigurations {
    /// Begins a membership change, or sends the refusal to `done`.
    pub(crate) fn begin(
        &mut self,
        node: &mut ServerNode,
        book: &AddressBook,
        seen: u32,
        change: &Change,
        done: Done,
    ) {
        let present = node.replica().config().configuration();
        let members = match node.members_after(change) {
            _ if present != seen => Err(transient_error(format!(
                "the request was based on membership version {seen}, but the current version is \
                 {present}; check the members and try again"
            ))),
            Ok(_) if self.0.is_some() => Err(Unchanged::Busy.into()),
            Ok(members) => with_addresses(members, change, book),
            Err(why) => Err(why.into()),
        };
        let begun = members.and_then(|members| {
            node.change_members(members.clone())?;
            Ok(members)
        });
        match begun {
            Ok(members) => self.0 = Some((members, done)),
            // Send errors are ignored: they mean that the requester is gone.
            Err(why) => _ = done.send(Err(why)),
        }
    }

    /// Answers the waiting request once the change is decided, or once the ballot has ended and
    /// this node can no longer know the outcome.
    pub(crate) fn answer(&mut self, node: &ServerNode) {
        let replica = node.replica();
        let config = replica.config();
        let Some((members, _)) = &self.0 else { return };
        let result = if config.configuration() >= members.number {
            let is_same = config.present() == *members;
            is_same
                .then(|| (config.since(), members.clone()))
                .ok_or("the request was superseded by a concurrent membership change")
        } else if replica.is_changing() {
            return;
        } else {
            Err("the leader changed during the request; run `indelible members` to see the outcome")
        };
        if let Some((_, done)) = self.0.take() {
            let _ = done.send(result.map_err(|why| transient_error(why.to_owned())));
        }
    }
}

/// Returns the first slot of the node's newest configuration, and its members.
pub(crate) fn current_members(node: &ServerNode) -> (Slot, Members) {
    let config = node.replica().config();
    (config.since(), config.present())
}

fn transient_error(why: String) -> NoChange {
    NoChange { why, passes: true }
}

impl From<Unchanged> for NoChange {
    fn from(reason: Unchanged) -> NoChange {
        NoChange { why: reason.to_string(), passes: reason.passes() }
    }
}

/// Adds the present addresses, so that a node with any earlier cluster file finds all members.
///
/// # Errors
///
/// If a new node has no address.
fn with_addresses(
    mut members: Members,
    change: &Change,
    book: &AddressBook,
) -> Result<Members, NoChange> {
    for member in &mut members.seats {
        match change {
            Change::Learn(new) if new.id == member.id => {
                let address = String::from_utf8_lossy(&member.address);
                if !is_address(&address) {
                    let why = format!(
                        "invalid address for node {}: {address:?} is not HOST:PORT",
                        member.id.0
                    );
                    return Err(NoChange { why, passes: false });
                }
            }
            _ => {
                if let Some(address) = book.address(member.id) {
                    member.address = address.into();
                }
            }
        }
    }
    Ok(members)
}
