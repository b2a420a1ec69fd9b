//! The language of the scenes: commands that drive a cluster by hand.

use std::collections::VecDeque;
use std::error::Error;
use std::io;

use goldenscript::{Command, Context, Runner};

use super::moment::Moment;
use super::rig::Rig;
use super::show;
use crate::paxos::{Change, Digest, Envelope, Incarnation, Input, NodeId, ReadId, Seat, Slot};

/// The maximum number of nodes. The page shows a row for each.
const MEMBERS_MAX: usize = 9;

type Outcome = Result<String, Box<dyn Error>>;

/// Runs the commands of a scene. After each command it checks the invariants of Paxos.
#[derive(Debug, Default)]
pub struct Script {
    rig: Rig,
    /// The number of commands up to now.
    commands: usize,
    /// The comments that are still to come, each with the number of commands before it.
    notes: VecDeque<(usize, String)>,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Outcome {
        while let Some((_, note)) = self.notes.pop_front_if(|(before, _)| *before == self.commands)
        {
            self.rig.timeline.note(note.trim());
        }
        self.commands += 1;
        self.rig.timeline.begin_command(context.silent);
        let mut args = command.consume_args();
        let mut words: Vec<&str> = Vec::new();
        let mut keys: Vec<(&str, &str)> = Vec::new();
        while let Some(word) = args.next_pos() {
            words.push(word);
        }
        while let Some(pair) = args.next_key() {
            keys.push(pair);
        }
        let out = self.dispatch(&command.name, &words, &keys)?;
        self.rig.check()?;
        Ok(out)
    }
}

impl Script {
    /// Runs a whole scene, and returns what happens in it.
    ///
    /// # Errors
    ///
    /// If the script cannot be read, or if one of its commands fails.
    pub fn play(text: &str) -> io::Result<(Script, Vec<Moment>)> {
        let mut script = Script::default();
        let moments = script.run_all(text)?;
        Ok((script, moments))
    }

    pub(super) fn run_all(&mut self, text: &str) -> io::Result<Vec<Moment>> {
        self.notes = notes(text);
        goldenscript::generate(self, text)?;
        Ok(self.rig.timeline.finish())
    }

    /// Returns the number of commands that have begun.
    pub(super) fn commands(&self) -> usize {
        self.commands
    }

    /// Returns a node of the present cluster.
    fn node(&self, word: &str) -> Result<NodeId, Box<dyn Error>> {
        let (node, nodes) = (node(word)?, self.rig.nodes());
        match nodes.last() {
            Some(last) if node > *last => {
                Err(format!("there is no node {node}: the nodes are n0 to {last}").into())
            }
            Some(_) => Ok(node),
            None => Err("there is no cluster: begin with `cluster 3`".into()),
        }
    }

    fn dispatch(&mut self, name: &str, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        match name {
            "cluster" => self.cluster(words, keys),
            "tick" => self.tick(words),
            "propose" => self.propose(words),
            "read" => self.turn(words, |word| Ok(Input::Read(ReadId(word.parse()?)))),
            "reset" => self.turn(words, |word| Ok(Input::Reset(node(word)?))),
            "skip" => self.turn(words, |word| Ok(Input::Skip(word.parse()?))),
            "trim" => self.turn(words, |word| Ok(Input::Trim(Slot(word.parse()?)))),
            "install" => self.turn(words, |word| Ok(Input::Install(Slot(word.parse()?)))),
            "handover" => self.turn(words, |word| Ok(Input::Handover(node(word)?))),
            "change" => self.change(words),
            "heal" => {
                let node = self.node(first(words)?)?;
                Ok(self.rig.turn(node, vec![Input::Heal]))
            }
            "deliver" => Ok(self.rig.deliver(&Filter::new(words, keys)?)),
            "settle" => Ok(self.rig.settle()),
            "drop" => Ok(self.rig.lose(&Filter::new(words, keys)?)),
            "hold" => Ok(self.rig.hold(&Filter::new(words, keys)?)),
            "replay" => Ok(self.rig.replay()),
            "flying" => Ok(self.rig.flying()),
            "partition" => self.partition(words),
            "crash" => self.crash(words, keys),
            "restart" => {
                let node = self.node(first(words)?)?;
                self.rig.restart(node)
            }
            "checkpoint" => self.checkpoint(words),
            "status" => Ok(self.rig.status()),
            "disk" => Ok(self.rig.disk(self.node(first(words)?)?)),
            unknown => Err(format!("no such command: {unknown}").into()),
        }
    }

    /// `cluster MEMBERS [window=RUNS] [slots=WINDOW] [chunk=BYTES] [skip=SLOT,..] [joiners=NODES]
    /// [recalls=true]` creates a new cluster whose nodes all have empty disks. Joiners start by
    /// `restart`. With `recalls`, a node that starts asks the others about its store first.
    fn cluster(&mut self, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        let members: usize = first(words)?.parse()?;
        if !(1..=MEMBERS_MAX).contains(&members) {
            return Err(format!("a cluster has 1 to {MEMBERS_MAX} nodes").into());
        }
        let timeline = std::mem::take(&mut self.rig.timeline);
        self.rig = Rig::new(members);
        self.rig.timeline = timeline;
        for (key, value) in keys {
            match *key {
                "window" => self.rig.limits.window_runs = value.parse()?,
                "slots" => self.rig.limits.window_slots = value.parse()?,
                "skip" => {
                    let slots = value.split(',').map(|slot| Ok(Slot(slot.parse()?)));
                    self.rig.skip_slots = slots.collect::<Result<_, Box<dyn Error>>>()?;
                }
                "chunk" => self.rig.limits.chunk_bytes = value.parse()?,
                "recalls" => self.rig.recalls = value.parse()?,
                "joiners" => {
                    self.rig = std::mem::take(&mut self.rig).with_joiners(value.parse()?);
                }
                unknown => return Err(format!("no such setting: {unknown}").into()),
            }
        }
        self.rig.start()
    }

    /// `change NODE learn|vote|remove OTHER` orders a leader to change the members.
    fn change(&mut self, words: &[&str]) -> Outcome {
        let [at, what, other] = words else { return Err("a leader, an order and a node".into()) };
        let (at, id) = (self.node(at)?, self.node(other)?);
        let seat = || {
            let (address, store) = (bytes::Bytes::new(), Incarnation(1));
            Seat { id, address, is_witness: false, votes: false, store }
        };
        let change = match *what {
            "learn" => Change::Learn(seat()),
            "vote" => Change::Vote(id),
            "remove" => Change::Remove(id),
            unknown => return Err(format!("no such change: {unknown}").into()),
        };
        let leader = self.rig.replica(at).ok_or("the node is down")?;
        let members = leader.members_after(&change)?;
        Ok(self.rig.turn(at, vec![Input::Change(members)]))
    }

    /// `tick NODE... TICKS` or `tick all TICKS` lets time pass at these nodes.
    fn tick(&mut self, words: &[&str]) -> Outcome {
        let (ticks, nodes) = words.split_last().ok_or("how many ticks?")?;
        let elapsed = ticks.parse()?;
        let nodes = match nodes {
            ["all"] => self.rig.living(),
            some => some.iter().map(|word| self.node(word)).collect::<Result<Vec<_>, _>>()?,
        };
        let turns =
            nodes.into_iter().map(|node| self.rig.turn(node, vec![Input::Tick { elapsed }]));
        Ok(turns.collect())
    }

    /// `propose NODE REQUEST...` proposes requests that arrive together, such as `a1 a2 b1`.
    fn propose(&mut self, words: &[&str]) -> Outcome {
        let (at, requests) = words.split_first().ok_or("at which node?")?;
        let at = self.node(at)?;
        let requests = requests.iter().map(|word| show::request(word));
        let requests = requests.collect::<Option<Vec<_>>>().ok_or("a letter and a number")?;
        let inputs = requests.into_iter().map(|request| self.rig.proposal(at, request)).collect();
        Ok(self.rig.turn(at, inputs))
    }

    /// `checkpoint NODE SLOT HASH` sets the state hash of that node, or of `all`, at that slot.
    fn checkpoint(&mut self, words: &[&str]) -> Outcome {
        let [at, slot, hash] = words else { return Err("a node, a slot and a hash".into()) };
        let nodes = if *at == "all" { self.rig.living() } else { vec![self.node(at)?] };
        let slot = Slot(slot.parse()?);
        let digest = Digest { slot, hash: u64::from_str_radix(hash, 16)? };
        nodes.into_iter().for_each(|node| self.rig.checkpoint(node, digest));
        Ok(String::new())
    }

    /// Runs a command that takes a node, or `all`, and one more word.
    fn turn(
        &mut self,
        words: &[&str],
        input: impl Fn(&str) -> Result<Input, Box<dyn Error>>,
    ) -> Outcome {
        let [at, word] = words else { return Err("a node and one word more".into()) };
        let nodes = if *at == "all" { self.rig.living() } else { vec![self.node(at)?] };
        let input = input(word)?;
        Ok(nodes.into_iter().map(|node| self.rig.turn(node, vec![input.clone()])).collect())
    }

    /// `partition n0-n1 n2` drops all messages between groups. Without groups it heals the network.
    fn partition(&mut self, groups: &[&str]) -> Outcome {
        let group = |word: &&str| word.split('-').map(node).collect::<Result<Vec<_>, _>>();
        self.rig.partition(groups.iter().map(group).collect::<Result<_, _>>()?);
        Ok(String::new())
    }

    /// `crash NODE` crashes the node now. `crash NODE commit=K` crashes it during its next commit,
    /// after K records were written.
    fn crash(&mut self, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        let node = self.node(first(words)?)?;
        match keys {
            [] => Ok(self.rig.crash(node)),
            [("commit", written)] => {
                self.rig.cut_power(node, written.parse()?);
                Ok(String::new())
            }
            other => Err(format!("how can it crash so: {other:?}").into()),
        }
    }
}

/// Selects messages under way by kind, sender and receiver. An empty filter selects all.
#[derive(Debug, Default)]
pub(super) struct Filter {
    kinds: Vec<String>,
    from: Option<NodeId>,
    to: Option<NodeId>,
}

impl Filter {
    fn new(words: &[&str], keys: &[(&str, &str)]) -> Result<Filter, Box<dyn Error>> {
        let kinds = words.iter().map(|word| (*word).to_owned()).collect();
        let mut filter = Filter { kinds, from: None, to: None };
        for (key, value) in keys {
            match *key {
                "from" => filter.from = Some(node(value)?),
                "to" => filter.to = Some(node(value)?),
                unknown => return Err(format!("no such filter: {unknown}").into()),
            }
        }
        Ok(filter)
    }

    pub(super) fn takes(&self, letter: &Envelope) -> bool {
        let kind = letter.message.kind();
        (self.kinds.is_empty() || self.kinds.iter().any(|known| known == kind))
            && self.from.is_none_or(|node| node == letter.from)
            && self.to.is_none_or(|node| node == letter.to)
    }
}

fn node(word: &str) -> Result<NodeId, Box<dyn Error>> {
    let number = word.strip_prefix('n').ok_or_else(|| format!("not a node: {word}"))?;
    Ok(NodeId(number.parse()?))
}

fn first<'a>(words: &[&'a str]) -> Result<&'a str, Box<dyn Error>> {
    words.first().copied().ok_or_else(|| "a word is missing".into())
}

/// Returns the comments of a script, each with the number of commands before it. An empty comment
/// line separates two comments.
fn notes(text: &str) -> VecDeque<(usize, String)> {
    let mut notes: VecDeque<(usize, String)> = VecDeque::new();
    let (mut commands, mut is_output) = (0, false);
    for line in text.lines() {
        is_output = (is_output || line == "---") && !line.is_empty();
        if is_output || line.is_empty() {
            continue;
        }
        let Some(comment) = line.strip_prefix('#') else {
            commands += 1;
            continue;
        };
        match notes.back_mut() {
            Some((before, note)) if *before == commands && !comment.is_empty() => *note += comment,
            _ => notes.push_back((commands, comment.to_owned())),
        }
    }
    notes
}
