//! Tests that no message from a peer makes a replica panic: well-formed messages with absurd
//! contents arrive in any order, between ticks and requests.
//!
//! The peers in these tests may lie, so agreement is not checked. The tests check only that the
//! replica keeps running and that its memory stays within its own bounds.

use fastrand::Rng;

use super::doubles::NullWal;
use super::*;
use crate::test_counts::count;

const MEMBERS: u16 = 3;
const ME: NodeId = NodeId(0);

/// Generates random messages. Each number is either close to the replica's own or far higher.
struct Fuzzer {
    rng: Rng,
    ballots: Vec<Ballot>,
    slots: Vec<u64>,
    /// Cooperative answers to the replica's messages, so that it sometimes wins a campaign.
    answers: Vec<Envelope>,
}

impl Fuzzer {
    fn number(&mut self) -> u64 {
        match self.rng.u8(0..16) {
            0 if self.rng.u8(0..4) == 0 => u64::MAX,
            1 if self.rng.u8(0..4) == 0 => u64::MAX - self.rng.u64(0..4),
            2 => 1 << self.rng.u32(0..64),
            _ => self.rng.u64(0..6),
        }
    }

    fn slot(&mut self) -> Slot {
        match self.rng.u8(0..3) {
            0 => Slot(self.number()),
            _ => Slot(self.rng.choice(&self.slots).copied().unwrap_or(0)),
        }
    }

    fn ballot(&mut self, from: NodeId) -> Ballot {
        let known = self.rng.choice(&self.ballots).copied();
        match (self.rng.u8(0..4), known) {
            (0, Some(ballot)) => ballot,
            (1, Some(ballot)) => Ballot { node: from, ..ballot },
            (2, Some(ballot)) => {
                Ballot { node: from, round: ballot.round.saturating_add(1), ..ballot }
            }
            (_, _) => Ballot { round: self.number(), node: from, incarnation: self.incarnation() },
        }
    }

    fn incarnation(&mut self) -> Incarnation {
        Incarnation(if self.rng.u16(0..4000) == 0 { self.number() } else { 1 })
    }

    fn seal(&mut self) -> Seal {
        Seal { incarnation: self.incarnation(), known: vec![(NodeId(9), Incarnation(u64::MAX))] }
    }

    fn digest(&mut self) -> Digest {
        Digest { slot: self.slot(), hash: self.rng.u64(0..3) / 2 }
    }

    fn request(&mut self) -> Request {
        Request {
            client: ClientId(u128::from(self.rng.u8(0..3))),
            number: RequestNumber(self.number()),
            low_water: RequestNumber(self.number()),
            ttl_ms: self.number(),
            time_ms: self.number(),
            body: bytes::Bytes::new(),
        }
    }

    fn commands(&mut self) -> Vec<Command> {
        let length = self.rng.usize(0..4);
        (0..length).map(|_| self.command()).collect()
    }

    fn command(&mut self) -> Command {
        if self.rng.u8(0..64) > 0 {
            return Command::Request(self.request());
        }
        let member = |id| MemberEntry {
            id: NodeId(id),
            address: bytes::Bytes::new(),
            is_witness: id == 2,
            votes: id < 5,
            store: Incarnation(u64::from(id / 3)),
        };
        let (first, last) = (self.rng.u16(0..2), self.rng.u16(0..6));
        let (number, next_id) = (self.rng.u32(0..4), NodeId(self.rng.u16(0..6)));
        let stores = self.seal().known;
        let seats = (first..last).map(member).collect();
        Command::Members(Members { number, next_id, seats, stores })
    }

    fn pvalues(&mut self, from: NodeId) -> Vec<PValue> {
        let length = self.rng.usize(0..4);
        let one =
            |_| PValue { ballot: self.ballot(from), slot: self.slot(), command: self.command() };
        (0..length).map(one).collect()
    }

    fn message(&mut self, from: NodeId) -> Message {
        let (ballot, slot) = (self.ballot(from), self.slot());
        let (round, promised) = (self.number(), Some(self.ballot(from)));
        let (decided, incarnation, yes) = (self.slot(), self.incarnation(), self.rng.bool());
        let (pledges, seal) = (self.number(), self.seal());
        match self.rng.u8(0..22) {
            0 => Prepare { ballot, pledges }.into(),
            1 => {
                let (mark, accepted_in, accepted) = (slot, promised, self.pvalues(from));
                Promise { ballot, mark, accepted_in, accepted, pledges, seal }.into()
            }
            2 => Preempted { refused: ballot, promised: self.ballot(from) }.into(),
            3 => {
                let run = Run { ballot, after: slot, first: decided, commands: self.commands() };
                Accept { run, watermark: self.slot() }.into()
            }
            4 => Accepted { ballot, from: slot, up_to: decided, pledges, seal }.into(),
            5 => Resend { ballot }.into(),
            6 => Decide { ballot, watermark: slot }.into(),
            7 => {
                let digests = (0..4).map(|node| (NodeId(node), self.digest())).collect();
                Heartbeat { ballot, round, watermark: slot, decided, digests }.into()
            }
            8 => Echo { ballot, round, decided, seal, digest: Some(self.digest()) }.into(),
            9 => PreVote { round, decided }.into(),
            10 => PreVoteAnswer { round, yes, promised, decided, seal }.into(),
            11 => CatchUpAsk { from: slot }.into(),
            12 => {
                let (commands, trimmed) = (self.commands(), self.slot());
                CatchUp { first: slot, commands, decided, trimmed }.into()
            }
            13 => {
                let others = vec![(ME, incarnation, pledges % 2), (from, incarnation, pledges)];
                CommitmentReport { incarnation, pledges, others }.into()
            }
            14 => Recall { incarnation, life: round, address: None }.into(),
            15 => {
                // A count above the replica's own would rightly stop the replica.
                let of = self.incarnation();
                let (life, pledges) = (u64::from(ME.0), self.rng.u64(0..2));
                RollbackReport { of, life, pledges, seal }.into()
            }
            16 => Rejoin { incarnation, address: Some(bytes::Bytes::from_static(b"there")) }.into(),
            17 => {
                let (accepted, chain, remembered) = (self.pvalues(from), None, self.rng.u64(0..2));
                let (to, mark) = (self.incarnation(), slot);
                RecoveryResponse { to, promised, mark, chain, accepted, remembered, pledges, seal }
                    .into()
            }
            18 => Holds { below: slot, seal }.into(),
            19 => Handover { ballot }.into(),
            20 => HoldsAmong { configuration: 1, holds: Holds { below: slot, seal } }.into(),
            _ => Transfer { body: bytes::Bytes::from_static(b"anything") }.into(),
        }
    }

    /// Queues the answer of a cooperative peer, with random contents.
    fn queue_answer(&mut self, sent: &Envelope) {
        let (from, pledges, seal) = (sent.to, self.number(), self.seal());
        let answer: Option<Message> = match &sent.message {
            Message::Canvass(m) => {
                let (round, decided) = (m.round, self.slot());
                Some(PreVoteAnswer { round, yes: true, promised: None, decided, seal }.into())
            }
            Message::Prepare(m) => {
                let (mark, accepted, ballot) = (self.slot(), self.pvalues(from), m.ballot);
                let accepted_in = accepted.iter().map(|pvalue| pvalue.ballot).max();
                Some(Promise { ballot, mark, accepted_in, accepted, pledges, seal }.into())
            }
            Message::Accept(m) => {
                let (ballot, from, up_to) = (m.run.ballot, m.run.after, m.run.end());
                Some(Accepted { ballot, from, up_to, pledges, seal }.into())
            }
            Message::Heartbeat(m) => {
                let (ballot, round, decided) = (m.ballot, m.round, self.slot());
                Some(Echo { ballot, round, decided, seal, digest: None }.into())
            }
            Message::CatchUpAsk(m) => {
                let (first, commands, decided) = (m.from, self.commands(), self.slot());
                let trimmed = if self.rng.bool() { Slot(0) } else { self.slot() };
                Some(CatchUp { first, commands, decided, trimmed }.into())
            }
            Message::Recall(m) => {
                let (of, life, pledges) = (m.incarnation, m.life, self.rng.u64(0..2));
                Some(RollbackReport { of, life, pledges, seal }.into())
            }
            Message::Rejoin(m) => {
                let (to, mark, accepted) = (m.incarnation, self.slot(), self.pvalues(from));
                let (promised, chain, remembered) = (Some(self.ballot(from)), None, 0);
                Some(
                    RecoveryResponse {
                        to,
                        promised,
                        mark,
                        chain,
                        accepted,
                        remembered,
                        pledges,
                        seal,
                    }
                    .into(),
                )
            }
            Message::Promise(_)
            | Message::Pledged(_)
            | Message::Recollection(_)
            | Message::Testimony(_)
            | Message::Holds(_)
            | Message::Handover(_)
            | Message::HoldsAmong(_)
            | Message::Removed(_)
            | Message::LinkProbe(_)
            | Message::ForkProbe(_)
            | Message::ForkCheck(_)
            | Message::Preempted(_)
            | Message::Accepted(_)
            | Message::Resend(_)
            | Message::Decide(_)
            | Message::Echo(_)
            | Message::CanvassAnswer(_)
            | Message::CatchUp(_)
            | Message::Transfer(_) => None,
        };
        self.answers.extend(answer.map(|message| Envelope { from, to: sent.from, message }));
    }

    fn input(&mut self) -> Input {
        match self.rng.u8(0..16) {
            0 => Input::Tick { elapsed: self.rng.u64(0..200) },
            1 => Input::Read(ReadId(self.rng.u64(..))),
            2 => Input::Reset(NodeId(self.rng.u16(0..4))),
            3 => Input::Propose {
                request: self.request(),
                applied: RequestNumber(self.rng.u64(0..3)),
            },
            4 if self.rng.u8(0..8) == 0 => Input::Skip(self.number()),
            5 if self.rng.bool() => Input::Heal,
            5 => Input::Handover(NodeId(self.rng.u16(0..=MEMBERS))),
            6..=11 if !self.answers.is_empty() => {
                Input::Message(self.answers.swap_remove(self.rng.usize(0..self.answers.len())))
            }
            _ => {
                let from = NodeId(self.rng.u16(1..=MEMBERS));
                Input::Message(Envelope { from, to: ME, message: self.message(from) })
            }
        }
    }
}

/// Copies the replica's current ballot and slots, so that random messages can refer to them.
fn observe(fuzzer: &mut Fuzzer, replica: &Replica) {
    fuzzer.ballots.extend(replica.state().promised());
    let decided = replica.decided().0;
    fuzzer.slots = vec![decided, decided.saturating_add(1), replica.end().0, 0];
    fuzzer.ballots = fuzzer.ballots.split_off(fuzzer.ballots.len().saturating_sub(4));
}

/// Runs a replica against random inputs and returns whether the replica ever led.
fn fuzz(seed: u64) -> bool {
    let timing = Timing::from_election(80);
    let config = Config::new(ME, Incarnation(1), MEMBERS, timing);
    // Every third store replaces a lost store; every fourth has never voted.
    let found = Record::Standing { pledges: seed % 4, votes: !seed.is_multiple_of(3) };
    let mut replica = Replica::recover(config, AcceptorState::replay([found]));
    let mut persister = Persister::new(NullWal);
    let rng = Rng::with_seed(seed);
    let mut fuzzer = Fuzzer { rng, ballots: Vec::new(), slots: Vec::new(), answers: Vec::new() };
    let mut led = false;
    for _ in 0..400 {
        observe(&mut fuzzer, &replica);
        let mut inputs = vec![fuzzer.input()];
        // Delivers the replica's messages to itself at once, as a node does.
        while !inputs.is_empty() {
            let mut effects = replica.step(inputs.remove(0));
            for input in inputs.drain(..).chain([Input::Flush]) {
                effects = effects.then(replica.step(input));
            }
            let mut released = persister.persist(effects).expect("cannot fail");
            let own = released.take_loopback(ME);
            released.messages().iter().for_each(|sent| fuzzer.queue_answer(sent));
            inputs = own.into_iter().map(Input::Message).collect();
            let decided = replica.decided();
            replica.record_applied(decided, Some(Digest { slot: decided, hash: 0 }));
            led |= replica.is_leading();
        }
    }
    let held = replica.state().votes(Slot(0)).count();
    assert!(held < 1 << 20, "bounded: {held} slots are held");
    led
}

#[test]
fn absurd_messages_do_no_harm() {
    let mut led = 0;
    let seeds = count(200, 2_000);
    for seed in 0..seeds {
        let outcome = std::panic::catch_unwind(|| fuzz(seed));
        led += u32::from(outcome.unwrap_or_else(|_| panic!("seed {seed}")));
    }
    assert!(u64::from(led) > seeds / 4, "a replica that never leads is not tried: {led} did");
}
