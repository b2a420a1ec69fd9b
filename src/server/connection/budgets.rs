//! Chooses the budget of the clients' job queue that each message of a client waits for.
//!
//! A connection waits with one message at a time, and a budget serves its waiters in turn. With a
//! single budget, a gateway would get one job in per round of all writers, although it renews
//! thousands of leases over its connection. Small lease messages and small reads therefore have
//! their own budgets. Reads do not share the budget of the leases, because many readers would
//! delay a gateway just as many writers do.
//!
//! All connections share each budget. The jobs still enter one queue, and a connection's jobs keep
//! their order.

use crate::server::event_loop::jobs::{JOB_BYTES, JobQueue};
use crate::wire::client::ToNode;

/// The size of the budget for leases, in bytes.
const LEASES_BYTES_MAX: usize = 256 << 10;

/// The size of the budget for reads, in bytes.
const READS_BYTES_MAX: usize = 512 << 10;

/// The senders for the budgets of clients. Each connection has a clone.
#[derive(Clone, Debug)]
pub(crate) struct ClientBudgets {
    leases: JobQueue,
    reads: JobQueue,
    common: JobQueue,
    /// Whether the connection has carried a call of a multiplexed session.
    is_multiplexing: bool,
}

impl ClientBudgets {
    pub(crate) fn new(common: &JobQueue) -> ClientBudgets {
        ClientBudgets {
            leases: common.with_own_budget(LEASES_BYTES_MAX),
            reads: common.with_own_budget(READS_BYTES_MAX),
            common: common.clone(),
            is_multiplexing: false,
        }
    }

    /// Returns the sender for the connection's next message, which has this size.
    pub(super) fn choose(&mut self, message: &ToNode, bytes: usize) -> &JobQueue {
        self.is_multiplexing |= matches!(message, ToNode::Multiplexed { .. });
        // A large message would take the share of many renewals.
        if bytes > JOB_BYTES {
            return &self.common;
        }
        match message {
            ToNode::KeepAlive { .. }
            | ToNode::Lease { .. }
            | ToNode::End
            | ToNode::Leave
            | ToNode::Multiplexed { .. } => &self.leases,
            ToNode::Query { .. } | ToNode::Watch { .. } | ToNode::Status { .. } => {
                // The renewals of multiplexed sessions wait behind their connection's reads.
                if self.is_multiplexing { &self.leases } else { &self.reads }
            }
            _ => &self.common,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    use super::*;
    use crate::paxos::{ClientId, Request, RequestNumber};
    use crate::server::event_loop::jobs::{Job, queue};
    use crate::wire::multiplex::SessionCall;

    /// Queues a message until its budget is used up, and returns the number of queued jobs.
    fn fill(connection: &mut ClientBudgets, message: &ToNode, bytes: usize) -> usize {
        let jobs = connection.choose(message, bytes);
        let push = || unconstrained(jobs.push(Job::Committed, bytes)).now_or_never()?;
        std::iter::from_fn(push).count()
    }

    fn write() -> ToNode {
        let number = RequestNumber(1);
        let (client, body) = (ClientId(1), Bytes::new());
        ToNode::Request(Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body })
    }

    fn reads() -> [ToNode; 3] {
        [
            ToNode::Query { id: 1, body: Bytes::new() },
            ToNode::Watch { id: 1, query: Bytes::new(), known: 0 },
            ToNode::Status { id: 1 },
        ]
    }

    fn multiplexed(call: SessionCall) -> ToNode {
        ToNode::Multiplexed { session: ClientId(2), call }
    }

    fn lease_messages() -> [ToNode; 6] {
        [
            ToNode::KeepAlive { id: 1 },
            ToNode::Lease { id: 1, session: ClientId(2) },
            ToNode::End,
            ToNode::Leave,
            multiplexed(SessionCall::KeepAlive { id: 1 }),
            multiplexed(SessionCall::End),
        ]
    }

    /// Fails if two kinds of messages share a budget, or if a connection has budgets of its own.
    #[test]
    fn writers_and_readers_leave_the_lease_budget_free() {
        for read in reads() {
            for lease in lease_messages() {
                let (common, _, _inbox) = queue(false);
                let budgets = ClientBudgets::new(&common);
                for (message, jobs) in [(&write(), 512), (&read, 512), (&lease, 256)] {
                    assert_eq!(fill(&mut budgets.clone(), message, JOB_BYTES), jobs, "{message:?}");
                    assert_eq!(fill(&mut budgets.clone(), message, JOB_BYTES), 0, "{message:?}");
                }
            }
        }
    }

    /// Fails if a gateway's reads wait for other readers, or if its writes use the lease budget.
    #[test]
    fn reads_of_a_multiplexing_connection_use_the_lease_budget() {
        for read in reads() {
            let (common, _, _inbox) = queue(false);
            let mut native = ClientBudgets::new(&common);
            let mut gateway = native.clone();
            gateway.choose(&multiplexed(SessionCall::End), 0);
            assert_eq!(fill(&mut native, &read, 0), 512);
            assert_eq!(fill(&mut gateway, &write(), 0), 512);
            assert_eq!(fill(&mut gateway, &read, 0), 256);
        }
    }

    /// Fails if a large message can use up the budget of the leases or of the reads.
    #[test]
    fn large_messages_use_the_common_budget() {
        let (common, _, _inbox) = queue(false);
        let mut connection = ClientBudgets::new(&common);
        fill(&mut connection, &write(), 0);
        for message in reads().into_iter().chain(lease_messages()) {
            assert_eq!(fill(&mut connection, &message, JOB_BYTES + 1), 0, "{message:?}");
        }
    }
}
