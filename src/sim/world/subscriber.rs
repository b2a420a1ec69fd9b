//! The subscriptions of the chat clients: the pages that nodes send, and the check of what arrives.
//!
//! A subscriber must get the entries of the log in order, without a gap or a repeat. It is done
//! when it has all of them. It may skip only entries that are cut, and only after being told so.

use super::World;
use super::event::SimEvent;
use crate::client::Page;
use crate::paxos::Slot;
use crate::wire::client::{Entry, FromNode};

/// The maximum number of pages that a node sends to a client in one of its turns.
const BURST_PAGES: usize = 4;

/// The maximum size of a page while faults happen, and its size afterwards.
const PAGE_BYTES: (usize, usize) = (2048, 256 << 10);

/// The position of a subscriber in the log.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    /// The first slot that the subscriber has not read.
    pub(super) next: Slot,
    /// The first slot that no node has applied.
    pub(super) log_end: Slot,
}

impl World {
    /// Lets a client's node send the next pages of its subscription.
    pub(super) fn send_pages(&mut self, index: usize) {
        let Some((node, mut first)) = self.parties.clients[index].connection.stream else { return };
        if !self.view(node).is_responsive {
            return;
        }
        let mut delay = 0;
        for _ in 0..BURST_PAGES {
            let running = self.cluster[node].node.as_ref();
            let Some(running) = running.filter(|it| first < it.readable()) else { break };
            let bytes = if self.faults { self.rng.usize(0..PAGE_BYTES.0) } else { PAGE_BYTES.1 };
            let (next, entries) = running.entries(first, bytes);
            let kept = running.executor().archive().first();
            if let Some(own) = self.net.client_delay(&mut self.rng) {
                delay = delay.max(own);
                let page = match first < kept {
                    true => FromNode::Gone { first: kept },
                    false => FromNode::Entries { first, next, entries },
                };
                self.plan(delay, SimEvent::Page(index, Box::new(page)));
            }
            first = next;
        }
        self.parties.clients[index].connection.stream = Some((node, first));
    }

    /// Lets a subscriber read the pages that its session has passed on. A subscriber may be too
    /// slow while faults happen.
    pub(super) fn read_pages(&mut self, index: usize) {
        if self.faults && self.rng.bool() {
            return;
        }
        while let Some(page) = self.parties.clients[index].connection.next_page() {
            let expected =
                std::mem::replace(&mut self.parties.clients[index].subscriber.next, page.next);
            assert!(
                page.first == expected,
                "subscription: client {index} received a page starting at slot {}, expected \
                 {expected}",
                page.first
            );
            self.check_page(index, &page);
        }
        if let Some(first) = self.parties.clients[index].connection.take_end_of_stream() {
            let next = std::mem::replace(&mut self.parties.clients[index].subscriber.next, first);
            let is_cut = next < first && first <= self.divergence.reference().archive().first();
            assert!(
                is_cut || self.divergence.ever(),
                "subscription: client {index} skipped slots {next}..{first}"
            );
        }
    }

    /// Compares a page with the correct archive, unless a bit may have flipped in a node's memory.
    fn check_page(&self, index: usize, page: &Page) {
        if self.divergence.ever() || self.scenario.disk.flips > 0.0 {
            return;
        }
        let correct =
            self.divergence.reference().archive().stored_page(page.first, usize::MAX).into_iter();
        let correct = correct.take_while(|(slot, _)| *slot < page.next);
        assert!(
            correct.map(|(slot, body)| Entry { slot, body }).eq(page.entries.iter().cloned()),
            "subscription: client {index} received wrong entries in slots {}..{}",
            page.first,
            page.next
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::NodeId;
    use crate::sim::faults::scenario::Scenario;
    use crate::sim::report::trace::Sinks;

    /// Fails if a node passes off a failed read as an empty page, so that subscribers skip entries.
    #[test]
    #[ignore = "full tier"]
    fn a_stream_does_not_pass_a_damaged_entry() {
        let mut scenario = Scenario::calm(1, 64);
        scenario.snapshot_slots = 20;
        let mut world = World::new(1, scenario, Sinks::default());
        world.run_with_faults();
        let machine = &world.cluster[NodeId(0)];
        let is_hit = |what: &str| what.contains("archive");
        assert!((0..100).any(|_| machine.archive.rot().is_some_and(is_hit)));
        let node = machine.node.as_ref().expect("it runs");
        let reached = (0..node.applied().0).fold(Slot(0), |from, _| node.entries(from, 0).0);
        assert!(reached < node.applied());
    }
}
