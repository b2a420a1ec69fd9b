//! Random commands, against a plain model of the room and against `rsm::check`.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::history::{backwards, forwards};
use super::services::{ask_all, join, take, take_away};
use super::*;
use crate::services::all::ClaimId;
use crate::test_counts::count;

/// The room without limits, deadlines or indexes. Names are compared in lower case.
#[derive(Default)]
struct Model {
    /// The owner of each name; `None` for a blocked one.
    names: BTreeMap<Vec<u8>, Option<(Proof, ClaimId)>>,
    lines: BTreeMap<Slot, Line>,
    keys: BTreeMap<(Vec<u8>, IdempotencyKey), Bytes>,
    polls: Vec<ModelPoll>,
    is_v2: bool,
    /// The name as it was typed in each claim.
    spellings: BTreeMap<Slot, Bytes>,
    /// The proof that each blocked name had.
    blocked: BTreeMap<Vec<u8>, Proof>,
}

struct ModelPoll {
    asker: (Vec<u8>, Option<ClaimId>),
    votes: BTreeMap<Vec<u8>, (Option<ClaimId>, u8)>,
    browsers: Vec<Proof>,
    is_open: bool,
}

fn lower(name: &Name) -> Vec<u8> {
    name.shown.to_ascii_lowercase()
}

impl Model {
    /// Returns the actor's claim, or `None` if the actor may not use the name.
    fn permitted_claim(&self, by: &Actor) -> Option<Option<ClaimId>> {
        (!self.is_blocked(by)).then_some(())?;
        match self.names.get(&lower(&by.name)) {
            None => (by.proof == Proof::None).then_some(None),
            Some(owner) => owner.filter(|(proof, _)| *proof == by.proof).map(|(_, id)| Some(id)),
        }
    }

    fn is_blocked(&self, by: &Actor) -> bool {
        self.is_v2 && self.blocked.values().any(|proof| *proof == by.proof)
    }

    /// Applies a command. Returns `None` if it is refused.
    fn apply(&mut self, at: Slot, time_ms: u64, command: Command) -> Option<()> {
        match command {
            Command::Say { by, key, text } => {
                let key = key.map(|key| (lower(&by.name), key));
                if let Some(first) = key.as_ref().and_then(|key| self.keys.get(key)) {
                    return (*first == text).then_some(());
                }
                let (claim, time_ms) = (self.permitted_claim(&by)?, Some(time_ms));
                let spelling = claim.filter(|_| self.is_v2).map(|it| self.spellings[&it.0].clone());
                let sender = spelling.unwrap_or(by.name.shown);
                let is_marked = self.is_v2 && by.is_moderator;
                let claim = claim.map(|claim| if is_marked { claim.marked() } else { claim });
                self.keys.extend(key.map(|key| (key, text.clone())));
                self.lines.insert(at, Line { time_ms, claim, sender, text: Some(text) });
            }
            Command::Claim { by } => {
                (by.proof != Proof::None && !self.is_blocked(&by)).then_some(())?;
                self.spellings.insert(at, by.name.shown.clone());
                self.names.entry(lower(&by.name)).or_insert(Some((by.proof, ClaimId(at))));
                self.permitted_claim(&by)?;
            }
            Command::Moderate { .. } => return None,
            Command::Identify { by } => drop(self.permitted_claim(&by)??),
            Command::Free { by, name } => {
                let is_own = lower(&by.name) == lower(&name) && self.permitted_claim(&by).is_some();
                let is_free = !self.names.contains_key(&lower(&name));
                (by.is_moderator || is_own || is_free).then(|| self.names.remove(&lower(&name)))?;
                self.blocked.remove(&lower(&name));
            }
            Command::Block { by, name } => {
                let owner = by.is_moderator.then(|| self.names.insert(lower(&name), None))?;
                self.blocked.extend(owner.flatten().map(|(proof, _)| (lower(&name), proof)));
            }
            Command::Hide { by, line, .. } => {
                let own = self.permitted_claim(&by).flatten();
                let line = self.lines.get_mut(&line)?;
                (by.is_moderator || own.is_some() && own == line.claim.map(ClaimId::unmarked))
                    .then(|| line.text = None)?;
            }
            Command::Open { by, .. } => {
                let asker = (lower(&by.name), self.permitted_claim(&by)?);
                let (votes, browsers) = Default::default();
                self.polls.push(ModelPoll { asker, votes, browsers, is_open: true });
            }
            Command::Vote { by, poll, choice } => {
                let claim = self.permitted_claim(&by)?;
                let poll = self.polls.get_mut(poll.0 as usize - 1).filter(|poll| poll.is_open)?;
                match poll.votes.get(&lower(&by.name)) {
                    _ if self.is_v2 && claim.is_some() && poll.browsers.contains(&by.proof) => (),
                    Some((voter, _)) => (claim.is_some() && *voter == claim).then_some(())?,
                    None => {
                        poll.votes.insert(lower(&by.name), (claim, choice));
                        poll.browsers.push(by.proof);
                    }
                }
            }
            Command::Close { by, poll } => {
                let own = self.permitted_claim(&by).map(|claim| (lower(&by.name), claim));
                let poll = self.polls.get_mut(poll.0 as usize - 1)?;
                let may = !poll.is_open || by.is_moderator || own.as_ref() == Some(&poll.asker);
                may.then(|| poll.is_open = false)?;
            }
        }
        Some(())
    }

    /// Draws a command that often concerns an existing line or poll.
    fn draw(&self, rng: &mut Rng) -> Command {
        let name = |rng: &mut Rng| rng.choice(["ann", "ANN", "bob", "Bob", "cy"]).expect("some");
        let by = if rng.u8(..4) == 0 { guest(name(rng)) } else { browser(name(rng), rng.u8(..2)) };
        let by = Actor { is_moderator: rng.u8(..6) == 0, ..by };
        let poll = PollId(rng.u64(1..=self.polls.len() as u64 + 1));
        let open = self.polls.iter().filter(|poll| poll.is_open).count();
        match (rng.u8(..20), rng.choice(self.lines.iter().rev().take(9))) {
            (0..=2, _) => Command::Claim { by },
            (3, _) => Command::Identify { by },
            (4..=5, _) => Command::Free { by, name: Name::new(name(rng)) },
            (6, _) if rng.bool() => Command::Block { by, name: Name::new(name(rng)) },
            (7..=8, Some((line, it))) => Command::Hide { by, line: *line, claim: it.claim },
            (9, _) if open < 9 => Command::Open { by, key: None, poll: new_poll(&[], None) },
            (10..=12, _) => Command::Vote { by, poll, choice: rng.u8(..2) },
            (13, _) => Command::Close { by, poll },
            (14, _) => say(&by, Some(rng.u128(..3)), name(rng)),
            _ => say(&by, None, &name(rng).repeat(rng.usize(..3000))),
        }
    }
}

/// Fails if a rule of the room differs from the model's, if a refusal changes the state, if a
/// snapshot or the hash omits a part, or if pages lose a line at the edge of a block.
#[test]
fn the_room_follows_its_model() {
    for seed in 0..count(8, 200) {
        let is_v2 = seed % 2 == 1;
        let mut node = if is_v2 { AllHarness::new() } else { AllHarness::of_first_version() };
        let (mut rng, mut model) = (Rng::with_seed(seed), Model { is_v2, ..Model::default() });
        for _ in 0..600 {
            let (command, hash) = (model.draw(&mut rng), node.all.state_hash());
            let expected = model.apply(node.next, node.time_ms, command.clone());
            let reply = node.send(&command);
            assert_eq!(reply.is_ok(), expected.is_some(), "seed {seed}: {command:?}: {reply:?}");
            assert!(reply.is_ok() || node.all.state_hash() == hash, "seed {seed}: {command:?}");
            node.time_ms += rng.u64(..3);
            match rng.u8(..40) {
                0 => node.restart(),
                1 => drop(node.apply(&ask_all(None))),
                2 => node.next = Slot(node.next.0 + rng.u64(..1 << 40)),
                _ => (),
            }
        }
        let (lines, limit): (Vec<_>, _) = (model.lines.into_iter().collect(), rng.u32(1..200));
        assert!(forwards(&node, limit) == lines, "seed {seed}");
        assert!(backwards(&node, |before| Query::Before { before, limit }) == lines, "seed {seed}");
        let found = backwards(&node, |before| Query::Search { term: "nA".into(), before, limit });
        let has_term = |text: &Bytes| text.len() > 3 && text[..3].eq_ignore_ascii_case(b"ann");
        let matching = lines.iter().filter(|(_, line)| line.text.as_ref().is_some_and(has_term));
        assert!(found.iter().eq(matching), "seed {seed}");
        for (id, expected) in (1..).zip(model.polls) {
            let poll = node.polls(&Query::Poll(PollId(id))).remove(0);
            let count = |choice| expected.votes.values().filter(|it| it.1 == choice).count() as u64;
            let counts = (!expected.is_open).then(|| vec![count(0), count(1)]);
            let found = (poll.voted, poll.outcome.map(|outcome| outcome.counts));
            assert_eq!(found, (count(0) + count(1), counts), "seed {seed}, poll {id}");
        }
    }
}

/// Fails if damaged bytes cause a panic, or if a restored replica or its hash differs.
#[test]
fn replicas_stay_equal() {
    let (mut rng, mut model) = (Rng::with_seed(1), Model::default());
    let timed =
        Command::Open { by: token("ci"), key: None, poll: new_poll(&["a", "b"], Some(900)) };
    let mut commands = vec![take("door"), take_away(Slot(0)), join("ann"), ask_all(Some(900))];
    commands.push(timed.encode());
    for at in 0..100 {
        let command = model.draw(&mut rng);
        commands.push(command.encode());
        model.apply(Slot(at), 0, command);
    }
    crate::rsm::check(All::default, commands, 1).expect("no flaw");
}
