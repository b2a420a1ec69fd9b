//! The rule by which every client chooses its cluster, as a state machine without IO or a clock.
//!
//! One configuration may run many times, so a twin of the same name may answer at a stale address.
//!
//! 1. A given id decides, and so does the store of a node in this process.
//! 2. Otherwise the cluster at a majority of the listed addresses does.
//! 3. Silence contradicts nothing: if fewer addresses answer, and agree, their cluster is used.
//!    That choice is provisional, and yields to a majority.
//!
//! The caller passes a [`Tally`] before its first connection, and again from time to time until the
//! choice is final. It uses a connection only if [`Choice::admit`] accepts the node.
//!
//! **Invariant:** a choice never moves to another cluster, because sessions and positions in the
//! log must not. One that yields refuses all nodes from then on, and new clients get its successor.

use std::collections::BTreeSet;

use super::known_cluster::{KnownCluster, by_id};
use super::tally::{Answer, Tally, Verdict, is_empty_store};
use crate::paxos::NodeId;
use crate::wire::cluster_id::{Affiliation, ClusterId};

#[derive(Clone, Debug, Default)]
pub(crate) struct Choice {
    known: KnownCluster,
    state: State,
    has_warned: bool,
}

#[derive(Clone, Debug, Default)]
enum State {
    #[default]
    Open,
    /// Still open, but the last tally has shown several clusters.
    Contested,
    /// `doubt` is the answer on which the choice rests, if most members are silent.
    Provisional {
        doubt: Option<Answer>,
    },
    Final,
    /// A majority of the addresses has shown the cluster with this evidence instead.
    Overruled(Affiliation),
}

/// The action that the caller must take after a tally.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Warn that the process goes on with the cluster of this answer.
    Warn(Answer),
    /// Give this choice to all new clients.
    Yield(Choice),
}

/// The reason why a node is not used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// The node may be a member that has lost its store, so its address may well be right.
    EmptyStore,
    /// The difference between the clusters, as the words that follow the name in a message.
    OtherCluster(String),
}

impl Choice {
    /// The choice of a process that was given this id.
    pub(crate) fn of_id(id: ClusterId) -> Choice {
        Choice::decided(KnownCluster::with_id(id))
    }

    /// The choice of a process that runs this store.
    pub(crate) fn of_store(store: &Affiliation) -> Choice {
        Choice::decided(KnownCluster::of_store(store))
    }

    fn decided(known: KnownCluster) -> Choice {
        Choice { known, state: State::Final, has_warned: false }
    }

    /// Returns the id of the cluster, if it was given, or a node has shown it as settled.
    pub(crate) fn id(&self) -> Option<ClusterId> {
        self.known.id()
    }

    /// Whether the next connection needs a tally first.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.state, State::Open | State::Contested)
    }

    pub(crate) fn is_provisional(&self) -> bool {
        matches!(self.state, State::Provisional { .. })
    }

    pub(crate) fn is_final(&self) -> bool {
        matches!(self.state, State::Final)
    }

    /// Returns the answer on which a provisional choice rests, if most members are silent.
    pub(crate) fn doubt(&self) -> Option<&Answer> {
        let State::Provisional { doubt } = &self.state else { return None };
        doubt.as_ref()
    }

    /// Returns the objection to all nodes, if this choice has yielded.
    pub(crate) fn overruled(&self) -> Option<Objection> {
        let State::Overruled(majority) = &self.state else { return None };
        Some(Objection::OtherCluster(format!(
            "{}, not the cluster {} that this client first connected to. Make sure that all \
             member addresses belong to the intended cluster, and restart the client",
            by_id(majority),
            self.known.describe()
        )))
    }

    /// Takes in a round of handshakes that has found a majority, or has ended for all addresses.
    pub(crate) fn on_tally(&mut self, tally: &Tally) -> Option<Effect> {
        let effect = self.count(tally);
        // A cluster without a quorum executes nothing, and the diagnosis then says who is missing.
        match self.doubt() {
            Some(doubt) if doubt.has_quorum && !self.has_warned => {
                let warning = Effect::Warn(doubt.clone());
                self.has_warned = true;
                Some(warning)
            }
            Some(_) | None => effect,
        }
    }

    fn count(&mut self, tally: &Tally) -> Option<Effect> {
        if !self.is_open() && !self.is_provisional() {
            return None;
        }
        let members = tally.listed.len() as u16;
        match tally.verdict() {
            Verdict::Majority(answer) => {
                if self.known.admit(&answer.evidence, members).is_err() {
                    self.state = State::Overruled(answer.evidence.clone());
                    let mut successor = Choice::default();
                    successor.count(tally);
                    return Some(Effect::Yield(successor));
                }
                self.state = State::Final;
            }
            // One minority does not yield to another, or a process could alternate between them.
            Verdict::Minority(answer) => {
                if self.known.admit(&answer.evidence, members).is_ok() {
                    let doubt = tally.is_mostly_silent(answer).then(|| answer.clone());
                    self.state = State::Provisional { doubt };
                }
            }
            Verdict::Contested if self.is_open() => self.state = State::Contested,
            Verdict::Silent if self.is_open() => self.state = State::Open,
            Verdict::Contested | Verdict::Silent => (),
        }
        None
    }

    /// Checks the node of a new connection, and learns from it. The cluster has `members` voters
    /// now, and the client's cluster file lists `listed`.
    pub(crate) fn admit(
        &mut self,
        answer: &Answer,
        listed: &BTreeSet<NodeId>,
        members: u16,
    ) -> Result<(), Objection> {
        if matches!(self.state, State::Open) {
            // All other addresses were silent at the last tally, if there are any.
            self.count(&Tally { listed: listed.clone(), answers: vec![answer.clone()] });
        }
        if let Some(objection) = self.overruled() {
            return Err(objection);
        }
        let node = &answer.evidence;
        if self.is_open() {
            // An empty store commits the process to nothing, and can say what it waits for.
            return if is_empty_store(node) { Ok(()) } else { Err(contested(node)) };
        }
        match self.known.admit(node, members) {
            Ok(()) => Ok(()),
            Err(_) if is_empty_store(node) => Err(Objection::EmptyStore),
            Err(difference) => Err(Objection::OtherCluster(difference)),
        }
    }
}

fn contested(node: &Affiliation) -> Objection {
    Objection::OtherCluster(format!(
        "{}. This client's member addresses point to several clusters; correct the addresses, or \
         choose a cluster with --cluster-id",
        by_id(node)
    ))
}

#[cfg(test)]
mod tests {
    use super::super::known_cluster::tests::{node, released};
    use super::*;
    use crate::wire::cluster_id::IdState;

    /// Each letter is a node: of the cluster `a` or `b`; of `a` without a quorum (`i`), with node 2
    /// as its only listed member (`m`), or with `1` or `2` members at other addresses; of the
    /// clusters `r` or `s`, whose release has no id; or an `e`mptied store.
    fn answer(letter: char) -> Answer {
        let evidence = match letter {
            'e' => node(IdState::Missing, &[9]),
            'r' | 's' => released(&[letter.into(); 3]),
            'b' => node(IdState::Settled(ClusterId(2)), &[2; 3]),
            _ => node(IdState::Settled(ClusterId(1)), &[1; 3]),
        };
        Answer {
            address: letter.to_string(),
            evidence,
            members: (letter == 'm').then(|| [2, 3, 4].map(NodeId).into()),
            moved: (0..letter.to_digit(10).unwrap_or(0) as u16).map(NodeId).collect(),
            has_quorum: letter != 'i',
        }
    }

    fn tally(answers: &str) -> Tally {
        Tally {
            listed: [0, 1, 2].map(NodeId).into(),
            answers: answers.chars().map(answer).collect(),
        }
    }

    fn admit(choice: &mut Choice, letter: char) -> Result<(), Objection> {
        choice.admit(&answer(letter), &tally("").listed, 3)
    }

    /// Returns the state, and the clusters whose nodes would be admitted next.
    fn describe(choice: &Choice) -> String {
        let state = match &choice.state {
            State::Open => "open",
            State::Contested => "contested",
            State::Provisional { doubt: Some(_) } => "doubtful",
            State::Provisional { doubt: None } => "provisional",
            State::Final => "final",
            State::Overruled(_) => "overruled",
        };
        let admitted = "abrs".chars().filter(|letter| admit(&mut choice.clone(), *letter).is_ok());
        format!("{state} [{}]", admitted.collect::<String>())
    }

    /// Passes the tallies, which commas separate. Returns all effects and the last state.
    fn run(mut choice: Choice, tallies: &str) -> String {
        let mut words = Vec::new();
        for answers in tallies.split(',') {
            words.extend(choice.on_tally(&tally(answers)).map(|effect| match effect {
                Effect::Warn(_) => "warns".to_owned(),
                Effect::Yield(successor) => format!("yields to {}", describe(&successor)),
            }));
        }
        words.push(describe(&choice));
        words.join(", ")
    }

    /// Each row fails if one branch of `count`, `verdict` or `is_mostly_silent` is dropped.
    #[test]
    fn cluster_choice_is_provisional_until_a_majority_responds() {
        let cases = [
            ("baa", "final [a]"),
            ("aa,bbb", "final [a]"),
            ("ba", "contested []"),
            ("ba,", "open [abrs]"),
            ("ba,aba", "final [a]"),
            ("ee", "open [abrs]"),
            ("eei", "doubtful [a]"),
            ("i,a,a", "warns, doubtful [a]"),
            ("a,aa", "warns, final [a]"),
            ("b,a,ab,", "warns, doubtful [b]"),
            ("b,aab,bb", "warns, yields to final [a], overruled []"),
            ("m", "provisional [a]"),
            ("1", "provisional [a]"),
            ("2", "warns, doubtful [a]"),
            ("srr", "final [r]"),
            ("s,rr", "warns, yields to final [r], overruled []"),
        ];
        for (tallies, expected) in cases {
            assert_eq!(run(Choice::default(), tallies), expected, "{tallies}");
        }
        assert_eq!(run(Choice::of_id(ClusterId(1)), "bbb"), "final [a]");
    }

    /// Fails if a client waits for the last address, or stops at the first.
    #[test]
    fn a_tally_ends_with_a_majority() {
        for (answers, is_enough) in [("a", false), ("ab", false), ("ae", false), ("aa", true)] {
            assert_eq!(tally(answers).has_majority(), is_enough, "{answers}");
        }
    }

    /// Fails if a node that starts just after a tally becomes the final choice, or if an emptied
    /// store is chosen or counts as another cluster.
    #[test]
    fn single_connection_does_not_finalize_the_cluster_choice() {
        let mut choice = Choice::default();
        assert_eq!(admit(&mut choice, 'e'), Ok(()));
        assert!(choice.is_open());
        assert_eq!(admit(&mut choice, 'b'), Ok(()));
        assert_eq!(describe(&choice), "doubtful [b]");
        assert_eq!(admit(&mut choice, 'e'), Err(Objection::EmptyStore));
    }
}
