//! Records for the tests and benchmarks that write to a log without a node.

use std::ops::Range;

use indelible::internals::paxos::{Ballot, Command, Request, RequestNumber, Run};
use indelible::paxos::{ClientId, Incarnation, NodeId, Record, Slot};

pub(crate) fn ballot() -> Ballot {
    Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) }
}

/// Returns the acceptance of a command of this length in each slot.
pub(crate) fn accepted(slots: Range<u64>, bytes: usize) -> Record {
    let request = |slot| Request {
        client: ClientId(1),
        number: RequestNumber(1),
        low_water: RequestNumber(1),
        ttl_ms: 0,
        time_ms: slot,
        body: vec![slot as u8; bytes].into(),
    };
    let first = Slot(slots.start);
    let commands = slots.map(request).map(Command::Request).collect();
    Record::Accepted(Run { ballot: ballot(), after: first, first, commands })
}
