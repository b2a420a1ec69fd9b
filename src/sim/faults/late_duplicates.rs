//! Redelivers an old reply exactly when the receiver could mistake it for the reply to a new
//! request.
//!
//! Examples are a Promise to an earlier campaign, a vote for the same slots in an earlier ballot,
//! an echo of the same round to an earlier leader, and a catch-up chunk requested before a crash.
//! Random duplicates almost never have this timing. The scenario gives the probability.

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::paxos::{Ballot, Envelope, Message, NodeId, Slot};

/// The latest answer of each kind between each pair of nodes.
#[derive(Debug)]
pub(crate) struct LateDuplicates {
    share: f64,
    answers: BTreeMap<Key, (About, Envelope)>,
}

/// The properties that an old reply must share with a new request to be mistaken for its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    kind: Kind,
    asker: NodeId,
    answerer: NodeId,
    /// The round of an echo, the end of the slots of a vote, or the first slot of a chunk.
    number: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Promise,
    Vote,
    Echo,
    Chunk,
}

impl Kind {
    /// Returns the highest `Key::number` of a reply that could pass for the reply to request
    /// `number`. A vote for more slots also covers fewer, and a chunk may begin after a gap.
    fn most(self, number: u64) -> u64 {
        match self {
            Kind::Promise | Kind::Echo => number,
            Kind::Vote | Kind::Chunk => u64::MAX,
        }
    }
}

/// The ballot or slot that distinguishes an old reply from the expected one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    Ballot(Ballot),
    From(Slot),
}

/// The role of a message: a request, a reply, or neither.
enum Part {
    Question(Key, About),
    Answer(Key, About),
    Neither,
}

impl LateDuplicates {
    pub(crate) fn new(share: f64) -> LateDuplicates {
        LateDuplicates { share, answers: BTreeMap::new() }
    }

    /// Stops the delivery of old answers.
    pub(crate) fn stop(&mut self) {
        self.share = 0.0;
    }

    /// Returns chunks that a node requested before its crash and that arrive after its restart.
    pub(crate) fn late(&self, rng: &mut Rng, asker: NodeId) -> Vec<Envelope> {
        if self.share == 0.0 {
            return Vec::new();
        }
        let chunks = self.answers.iter().filter(|(key, _)| {
            key.kind == Kind::Chunk && key.asker == asker && rng.f64() < self.share
        });
        chunks.map(|(_, (_, envelope))| envelope.clone()).collect()
    }

    /// Stores an outgoing reply. For an outgoing request, sometimes returns an old reply.
    pub(crate) fn pass(&mut self, rng: &mut Rng, envelope: &Envelope) -> Option<Envelope> {
        if self.share == 0.0 {
            return None;
        }
        match part(envelope) {
            Part::Neither => None,
            Part::Answer(key, about) => {
                self.answers.insert(key, (about, envelope.clone()));
                None
            }
            Part::Question(least, about) => {
                let most = Key { number: least.kind.most(least.number), ..least };
                let (_, (old_about, old)) = self.answers.range(least..=most).next()?;
                (*old_about != about && rng.f64() < self.share).then(|| old.clone())
            }
        }
    }
}

fn part(envelope: &Envelope) -> Part {
    let (from, to) = (envelope.from, envelope.to);
    let asked = |kind, number| Key { kind, asker: from, answerer: to, number };
    let given = |kind, number| Key { kind, asker: to, answerer: from, number };
    match &envelope.message {
        Message::Prepare(it) => Part::Question(asked(Kind::Promise, 0), About::Ballot(it.ballot)),
        Message::Promise(it) => Part::Answer(given(Kind::Promise, 0), About::Ballot(it.ballot)),
        Message::Accept(it) => {
            Part::Question(asked(Kind::Vote, it.run.end().0), About::Ballot(it.run.ballot))
        }
        Message::Accepted(it) => {
            Part::Answer(given(Kind::Vote, it.up_to.0), About::Ballot(it.ballot))
        }
        Message::Heartbeat(it) => {
            Part::Question(asked(Kind::Echo, it.round), About::Ballot(it.ballot))
        }
        Message::Echo(it) => Part::Answer(given(Kind::Echo, it.round), About::Ballot(it.ballot)),
        Message::CatchUpAsk(it) => {
            Part::Question(asked(Kind::Chunk, it.from.next().0), About::From(it.from))
        }
        Message::CatchUp(it) => Part::Answer(given(Kind::Chunk, it.first.0), About::From(it.first)),
        _ => Part::Neither,
    }
}
