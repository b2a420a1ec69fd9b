//! The table of producers: the last sequence number of each, whatever its rate.

use serde::{Deserialize, Serialize};

use super::super::hashed::HashedMap;
use crate::paxos::Slot;
use crate::rsm::HashFunction;
use crate::services::all::topics::{PRODUCER_TTL_MS, ProducerId, Refusal};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct Producers {
    /// The slot of each producer's last event.
    slots: HashedMap<ProducerId, Slot>,
    /// The records by those slots, and thus in the order in which they expire.
    records: HashedMap<Slot, Record>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Record {
    producer: ProducerId,
    seq: u64,
    /// The hash of the event's topic and data.
    content: u64,
    expires_ms: u64,
}

impl Producers {
    /// Returns the slot of an event that is repeated; `None` if it is the producer's next one.
    pub(super) fn check(
        &self,
        producer: ProducerId,
        seq: u64,
        content: u64,
    ) -> Result<Option<Slot>, Refusal> {
        let last = self.last_seq(producer);
        match self.find(producer) {
            Some((slot, record)) if seq == last && record.content == content => Ok(Some(*slot)),
            Some(_) if seq == last => Err(Refusal::SequenceReused),
            // A gap is refused, so that a lower number always means an event that is in the log.
            _ if seq != last + 1 => Err(Refusal::OutOfSequence { last }),
            _ => Ok(None),
        }
    }

    /// Returns the number of a producer's last event; 0 if the producer is unknown.
    pub(super) fn last_seq(&self, producer: ProducerId) -> u64 {
        self.find(producer).map_or(0, |(_, record)| record.seq)
    }

    /// Records an event for which [`check`](Producers::check) has returned `None`.
    pub(super) fn insert(
        &mut self,
        producer: ProducerId,
        seq: u64,
        content: u64,
        at: Slot,
        now_ms: u64,
    ) {
        if let Some(slot) = self.slots.get(&producer) {
            self.records.remove(slot);
        }
        let expires_ms = now_ms.saturating_add(PRODUCER_TTL_MS);
        self.records.insert(at, Record { producer, seq, content, expires_ms });
        self.slots.insert(producer, at);
    }

    /// Removes and returns the producer that is idle for longest, if it has expired.
    pub(super) fn expire_one(&mut self, now_ms: u64) -> Option<ProducerId> {
        let oldest = self.records.first_key_value().filter(|(_, it)| it.expires_ms <= now_ms);
        let (&slot, &Record { producer, .. }) = oldest?;
        self.records.remove(&slot);
        self.slots.remove(&producer);
        Some(producer)
    }

    /// The time of the newest event of any producer; 0 without producers.
    pub(in super::super) fn newest_ms(&self) -> u64 {
        let newest = self.records.values().next_back();
        newest.map_or(0, |record| record.expires_ms.saturating_sub(PRODUCER_TTL_MS))
    }

    /// Leaves each producer the time that it had left before log time was set back.
    pub(in super::super) fn set_back(&mut self, by_ms: u64) {
        for (slot, record) in std::mem::take(&mut self.records).iter() {
            let expires_ms = record.expires_ms.saturating_sub(by_ms);
            self.records.insert(*slot, Record { expires_ms, ..*record });
        }
    }

    /// Erases the hash of the content from the records of the events in these slots.
    pub(super) fn erase_contents(&mut self, is_erased: impl Fn(Slot) -> bool) {
        for (slot, record) in std::mem::take(&mut self.records).iter() {
            let content = if is_erased(*slot) { 0 } else { record.content };
            self.records.insert(*slot, Record { content, ..*record });
        }
    }

    pub(in super::super) fn last_slots(&self) -> impl Iterator<Item = Slot> {
        self.records.keys().copied()
    }

    pub(in super::super) fn count(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        self.records.hash(function)
    }

    fn find(&self, producer: ProducerId) -> Option<(&Slot, &Record)> {
        let slot = self.slots.get(&producer)?;
        Some((slot, self.records.get(slot)?))
    }
}
