//! The language of the scenes: commands that drive a cluster by hand.
//!
//! In the `cluster` command, `window`, `slots` and `chunk` set the leader's limits, and `skip`
//! lists the slots that the first leader leaves empty.

use std::collections::VecDeque;
use std::error::Error;
use std::io;

use goldenscript::{Command, Context, Runner};
use serde_json::json;

use super::broken_rules::Commitment;
use super::cluster::SceneCluster;
use super::moment::Moment;
use super::narration::Phrase;
use super::show;
use crate::paxos::{
    Change, Digest, Envelope, Incarnation, Input, MemberEntry, Message, NodeId, ReadId, Slot,
};

/// The maximum number of nodes. The page shows a row for each.
const MEMBERS_MAX: usize = 9;

/// The maximum number of arguments of all commands together. Each command checks all disks, so a
/// long scene is slow.
const WORDS_MAX: usize = 5000;

/// The highest slot, and the highest number of slots to skip or of ticks to run.
const SLOT_MAX: u64 = 10_000;

const NO_CLUSTER: &str = "no cluster has been created; start with a command such as `cluster 3`";

/// The commands. docs/replay.md explains them.
pub(super) const COMMANDS: [&str; 26] = [
    "cluster",
    "tick",
    "propose",
    "read",
    "reset",
    "skip",
    "trim",
    "install",
    "handover",
    "change",
    "heal",
    "deliver",
    "settle",
    "run",
    "drop",
    "hold",
    "replay",
    "flying",
    "partition",
    "crash",
    "restart",
    "forget",
    "ignore",
    "checkpoint",
    "status",
    "disk",
];

type Outcome = Result<String, Box<dyn Error>>;

/// Runs the commands of a scene. After each command it checks the invariants of Paxos, until
/// the scene breaks a rule on purpose.
#[derive(Debug, Default)]
pub struct Script {
    cluster: SceneCluster,
    /// The number of commands up to now.
    commands: usize,
    /// The number of words in these commands.
    words: usize,
    /// The comments not yet shown, each with the number of commands before it.
    comments: VecDeque<(usize, String)>,
    /// Whether the commands that break a rule have no effect.
    keeps_rules: bool,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Outcome {
        self.show_comments();
        self.commands += 1;
        self.words += 1 + command.args.len();
        if self.words > WORDS_MAX {
            return Err(format!(
                "the scene script is too long: the limit is {WORDS_MAX} words across all commands"
            )
            .into());
        }
        if context.prefix.is_some() || !context.tags.is_empty() {
            return Err(
                "command prefixes (`NAME:`) and tags (`[TAG]`) are not supported in a scene script"
                    .into(),
            );
        }
        self.cluster.timeline.begin_command(context.silent);
        let mut args = command.consume_args();
        let mut words: Vec<&str> = Vec::new();
        let mut keys: Vec<(&str, &str)> = Vec::new();
        while let Some(word) = args.next_pos() {
            words.push(word);
        }
        while let Some(pair) = args.next_key() {
            if keys.iter().any(|(key, _)| *key == pair.0) {
                return Err(format!("`{}=` is specified more than once", pair.0).into());
            }
            keys.push(pair);
        }
        let out = self.dispatch(&command.name, &words, &keys)?;
        self.cluster.check()?;
        self.cluster.check_size()?;
        Ok(out)
    }
}

impl Script {
    /// Runs a whole scene, and returns what happens in it.
    ///
    /// # Errors
    ///
    /// Fails if the script cannot be parsed, or if one of its commands fails.
    pub fn play(text: &str) -> io::Result<(Script, Vec<Moment>)> {
        let mut script = Script::default();
        let moments = script.run_all(text)?;
        Ok((script, moments))
    }

    fn run_all(&mut self, text: &str) -> io::Result<Vec<Moment>> {
        self.comments = comments(text);
        goldenscript::generate(self, text)?;
        self.show_comments();
        Ok(self.cluster.timeline.finish())
    }

    /// Runs a whole scene, and returns it as JSON, one object a line. If the scene breaks a rule,
    /// the correct run of the same commands follows.
    pub(super) fn lines(&mut self, name: &str, title: &str, text: &str) -> io::Result<String> {
        let write = |lines: &mut String, moments: Vec<Moment>| -> io::Result<()> {
            for moment in moments {
                *lines += &format!("{}\n", serde_json::to_string(&moment)?);
            }
            Ok(())
        };
        let moments = self.run_all(text)?;
        let disagreement = &self.cluster.decisions.disagreement;
        let head = json!({ "scene": name, "title": title, "disagreement": disagreement });
        let mut lines = format!("{head}\n");
        write(&mut lines, moments)?;
        if self.cluster.has_broken_rule {
            *self = Script { keeps_rules: true, ..Script::default() };
            lines += &format!("{}\n", json!({ "correct": true }));
            write(&mut lines, self.run_all(text)?)?;
        }
        Ok(lines)
    }

    /// Shows the comments that precede the next command, or the end.
    fn show_comments(&mut self) {
        while let Some((_, text)) =
            self.comments.pop_front_if(|(before, _)| *before == self.commands)
        {
            self.cluster.timeline.add_comment(text.trim());
        }
    }

    /// Returns the number of commands that have begun.
    pub(super) fn commands(&self) -> usize {
        self.commands
    }

    /// Parses the name of a node in the current cluster.
    fn node(&self, word: &str) -> Result<NodeId, Box<dyn Error>> {
        let number = word.strip_prefix('n').and_then(|number| number.parse().ok());
        let node =
            NodeId(number.ok_or_else(|| {
                format!("invalid node name `{word}`; expected a name such as n0")
            })?);
        let nodes = self.cluster.nodes();
        match nodes.last() {
            Some(last) if node > *last => {
                Err(format!("unknown node {node}; the nodes are n0 to {last}").into())
            }
            Some(_) => Ok(node),
            None => Err(NO_CLUSTER.into()),
        }
    }

    /// Parses one or more node names.
    fn nodes(&self, words: &[&str]) -> Result<Vec<NodeId>, Box<dyn Error>> {
        match words {
            [] => Err("expected a node, such as n0".into()),
            words => words.iter().map(|word| self.node(word)).collect(),
        }
    }

    /// Parses the name of a running node, or `all` for all running nodes.
    fn running(&self, word: &str) -> Result<Vec<NodeId>, Box<dyn Error>> {
        if word == "all" {
            return Ok(self.cluster.living());
        }
        let node = self.node(word)?;
        self.cluster
            .replica(node)
            .ok_or(format!("{node} is down, so this command would have no effect"))?;
        Ok(vec![node])
    }

    fn dispatch(&mut self, name: &str, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        let takes_keys = matches!(name, "cluster" | "deliver" | "drop" | "hold" | "crash");
        let takes_words = !matches!(name, "settle" | "replay" | "flying" | "status");
        match (words, keys) {
            _ if !COMMANDS.contains(&name) => (),
            _ if name != "cluster" && self.cluster.nodes().is_empty() => {
                return Err(NO_CLUSTER.into());
            }
            ([word, ..], _) if !takes_words => {
                return Err(
                    format!("unexpected argument `{word}`; `{name}` takes no arguments").into()
                );
            }
            (_, [(key, _), ..]) if !takes_keys => {
                return Err(format!("`{name}` has no setting `{key}=`").into());
            }
            _ => (),
        }
        match name {
            "cluster" => self.cluster(words, keys),
            "tick" => self.tick(words),
            "propose" => self.propose(words),
            "read" => {
                self.turn("read NODE ID", words, |_, word| Ok(Input::Read(ReadId(word.parse()?))))
            }
            "reset" => {
                self.turn("reset NODE PEER", words, |it, word| Ok(Input::Reset(it.node(word)?)))
            }
            "skip" => self.turn("skip NODE COUNT", words, |_, word| Ok(Input::Skip(slot(word)?.0))),
            "trim" => self.turn("trim NODE SLOT", words, |_, word| Ok(Input::Trim(slot(word)?))),
            "install" => {
                self.turn("install NODE SLOT", words, |_, word| Ok(Input::Install(slot(word)?)))
            }
            "handover" => self
                .turn("handover NODE PEER", words, |it, word| Ok(Input::Handover(it.node(word)?))),
            "change" => self.change(words),
            "heal" => self.each(words, |cluster, node| Ok(cluster.turn(node, vec![Input::Heal]))),
            "deliver" => Ok(self.cluster.deliver(&self.filter(words, keys)?)),
            "settle" => Ok(self.cluster.settle()),
            "run" => match words {
                [ticks] => Ok(self.cluster.run(slot(ticks)?.0)?),
                _ => Err("expected `run TICKS`".into()),
            },
            "drop" => Ok(self.cluster.lose(&self.filter(words, keys)?)),
            "hold" => Ok(self.cluster.hold(&self.filter(words, keys)?)),
            "replay" => Ok(self.cluster.replay()),
            "flying" => Ok(self.cluster.list_in_flight()),
            "partition" => self.partition(words),
            "crash" => self.crash(words, keys),
            "restart" => self.each(words, SceneCluster::restart),
            "forget" => self.forget(words),
            "ignore" => self.ignore(words),
            "checkpoint" => self.checkpoint(words),
            "status" => Ok(self.cluster.status()),
            "disk" => self.each(words, |cluster, node| Ok(cluster.disk(node))),
            unknown => Err(format!("unknown command `{unknown}`").into()),
        }
    }

    /// `cluster MEMBERS [window=RUNS] [slots=WINDOW] [chunk=BYTES] [skip=SLOT,..] [joiners=NODES]
    /// [recalls=true]` creates a new cluster whose nodes all have empty disks. Joiners start by
    /// `restart`. With `recalls`, a node that starts asks the others about its store first.
    fn cluster(&mut self, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        let [members] = words else {
            return Err("`cluster` expects the number of nodes, such as 3".into());
        };
        let members: usize = members.parse()?;
        if !(1..=MEMBERS_MAX).contains(&members) {
            return Err(format!("the number of nodes must be between 1 and {MEMBERS_MAX}").into());
        }
        let timeline = std::mem::take(&mut self.cluster.timeline);
        self.cluster = SceneCluster::new(members);
        self.cluster.timeline = timeline;
        for (key, value) in keys {
            match *key {
                "window" => self.cluster.limits.window_runs = value.parse()?,
                "slots" => self.cluster.limits.window_slots = value.parse()?,
                "skip" => {
                    self.cluster.skip_slots =
                        value.split(',').map(slot).collect::<Result<_, _>>()?;
                }
                "chunk" => self.cluster.limits.chunk_bytes = value.parse()?,
                "recalls" => self.cluster.recalls = value.parse()?,
                "joiners" => {
                    let joiners: usize = value.parse()?;
                    if joiners > MEMBERS_MAX - members {
                        return Err(format!(
                            "too many joining nodes: a scene can have at most {MEMBERS_MAX} nodes"
                        )
                        .into());
                    }
                    self.cluster = std::mem::take(&mut self.cluster).with_joiners(joiners);
                }
                unknown => return Err(format!("unknown setting `{unknown}`").into()),
            }
        }
        self.cluster.start()
    }

    /// `change NODE learn|vote|remove OTHER` orders a leader to change the members.
    fn change(&mut self, words: &[&str]) -> Outcome {
        let [at, what, other] = words else {
            return Err("expected `change LEADER learn|vote|remove NODE`".into());
        };
        let (at, id) = (self.node(at)?, self.node(other)?);
        let member = || {
            let (address, store) = (bytes::Bytes::new(), Incarnation(1));
            MemberEntry { id, address, is_witness: false, votes: false, store }
        };
        let change = match *what {
            "learn" => Change::Learn(member()),
            "vote" => Change::Vote(id),
            "remove" => Change::Remove(id),
            unknown => {
                return Err(format!(
                    "unknown membership change `{unknown}`; expected learn, vote or remove"
                )
                .into());
            }
        };
        let leader = self
            .cluster
            .replica(at)
            .ok_or("cannot request a membership change from a node that is down")?;
        let members = leader.members_after(&change)?;
        Ok(self.cluster.turn(at, vec![Input::Change(members)]))
    }

    /// `tick NODE... TICKS` or `tick all TICKS` lets time pass at these nodes.
    fn tick(&mut self, words: &[&str]) -> Outcome {
        let (ticks, nodes) = words.split_last().ok_or("expected `tick NODE... TICKS`")?;
        let elapsed = ticks.parse()?;
        let nodes = match nodes {
            ["all"] => self.cluster.living(),
            some => self.nodes(some)?,
        };
        let turns =
            nodes.into_iter().map(|node| self.cluster.turn(node, vec![Input::Tick { elapsed }]));
        Ok(turns.collect())
    }

    /// `propose NODE REQUEST...` proposes requests that arrive together, such as `a1 a2 b1`.
    fn propose(&mut self, words: &[&str]) -> Outcome {
        let [at, requests @ ..] = words else {
            return Err("expected `propose NODE REQUEST...`".into());
        };
        if requests.is_empty() {
            return Err(format!(
                "expected a request to propose, as in `propose {at} a1` (request 1 from client a)"
            )
            .into());
        }
        self.running(at)?;
        let at = self.node(at)?;
        let parse = |word: &&str| {
            show::request(word).ok_or_else(|| {
                format!(
                    "invalid request `{word}`; expected a lowercase letter and a number, such \
                     as a1"
                )
            })
        };
        let requests = requests.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let inputs =
            requests.into_iter().map(|request| self.cluster.proposal(at, request)).collect();
        Ok(self.cluster.turn(at, inputs))
    }

    /// `forget NODE promise|vote` makes the disk of a crashed node lose its last promise or vote.
    fn forget(&mut self, words: &[&str]) -> Outcome {
        let (at, commitment) = match words {
            [at, "promise"] => (self.node(at)?, Commitment::Promise),
            [at, "vote"] => (self.node(at)?, Commitment::Vote),
            _ => return Err("expected `forget NODE promise` or `forget NODE vote`".into()),
        };
        if self.keeps_rules {
            let keeps =
                Phrase("have", format!("not lost the {} stored on its disk", commitment.name()));
            self.cluster.timeline.does(at, vec![keeps]);
            return Ok(String::new());
        }
        self.cluster.forget(at, commitment)
    }

    /// `ignore NODE...` makes these nodes ignore the votes that promises report.
    fn ignore(&mut self, words: &[&str]) -> Outcome {
        for node in self.nodes(words)? {
            if self.keeps_rules {
                self.cluster
                    .timeline
                    .does(node, vec![Phrase("follow", "the Paxos rules".to_owned())]);
            } else {
                self.cluster.ignore_reports(node);
            }
        }
        Ok(String::new())
    }

    /// `checkpoint NODE SLOT HASH` sets the state hash of that node, or of `all`, at that slot.
    fn checkpoint(&mut self, words: &[&str]) -> Outcome {
        let [at, slot, hash] = words else {
            return Err("expected `checkpoint NODE SLOT HASH`".into());
        };
        let (nodes, slot) = (self.running(at)?, Slot(slot.parse()?));
        let digest = Digest { slot, hash: u64::from_str_radix(hash, 16)? };
        nodes.into_iter().for_each(|node| self.cluster.checkpoint(node, digest));
        Ok(String::new())
    }

    /// Runs a command that takes a node, or `all`, and one more word.
    fn turn(
        &mut self,
        usage: &str,
        words: &[&str],
        input: impl Fn(&Script, &str) -> Result<Input, Box<dyn Error>>,
    ) -> Outcome {
        let [at, word] = words else {
            return Err(format!("expected `{usage}`").into());
        };
        let (nodes, input) = (self.running(at)?, input(self, word)?);
        Ok(nodes.into_iter().map(|node| self.cluster.turn(node, vec![input.clone()])).collect())
    }

    /// Runs a command for each of the named nodes.
    fn each(
        &mut self,
        words: &[&str],
        run: impl Fn(&mut SceneCluster, NodeId) -> Outcome,
    ) -> Outcome {
        self.nodes(words)?.into_iter().map(|node| run(&mut self.cluster, node)).collect()
    }

    /// `partition n0-n1 n2` drops all messages between groups. Without groups it heals the network.
    fn partition(&mut self, groups: &[&str]) -> Outcome {
        let group = |word: &&str| word.split('-').map(|word| self.node(word)).collect();
        self.cluster.partition(groups.iter().map(group).collect::<Result<_, _>>()?);
        Ok(String::new())
    }

    /// `crash NODE...` crashes the nodes now. With `commit=K`, each crashes during its next commit,
    /// after K records were written.
    fn crash(&mut self, words: &[&str], keys: &[(&str, &str)]) -> Outcome {
        self.each(words, |cluster, node| match keys {
            [] => Ok(cluster.crash(node)),
            [("commit", written)] => {
                cluster.cut_power(node, written.parse()?);
                Ok(String::new())
            }
            _ => Err("`crash` supports only the setting `commit=`".into()),
        })
    }

    fn filter(&self, words: &[&str], keys: &[(&str, &str)]) -> Result<Filter, Box<dyn Error>> {
        let kind = |word: &&str| {
            let known = Message::KINDS.iter().find(|kind| kind.eq_ignore_ascii_case(word));
            known.copied().ok_or_else(|| {
                let hint = match self.node(word) {
                    Ok(node) => format!("did you mean `from={node}` or `to={node}`?"),
                    Err(_) => format!("valid types: {}", Message::KINDS.join(", ")),
                };
                format!("unknown message type `{word}`; {hint}")
            })
        };
        let kinds = words.iter().map(kind).collect::<Result<_, _>>()?;
        let mut filter = Filter { kinds, from: None, to: None };
        for (key, value) in keys {
            match *key {
                "from" => filter.from = Some(self.node(value)?),
                "to" => filter.to = Some(self.node(value)?),
                unknown => return Err(format!("unknown filter `{unknown}`").into()),
            }
        }
        Ok(filter)
    }
}

/// Selects messages in flight by kind, sender and receiver. An empty filter selects all.
#[derive(Debug, Default)]
pub(super) struct Filter {
    kinds: Vec<&'static str>,
    from: Option<NodeId>,
    to: Option<NodeId>,
}

impl Filter {
    pub(super) fn takes(&self, envelope: &Envelope) -> bool {
        let kind = envelope.message.kind();
        (self.kinds.is_empty() || self.kinds.contains(&kind))
            && self.from.is_none_or(|node| node == envelope.from)
            && self.to.is_none_or(|node| node == envelope.to)
    }
}

fn slot(word: &str) -> Result<Slot, Box<dyn Error>> {
    let slot = word.parse().ok().filter(|slot| *slot <= SLOT_MAX);
    Ok(Slot(slot.ok_or(format!("expected a number from 0 to {SLOT_MAX}, found `{word}`"))?))
}

/// Returns the comments of a script, each with the number of commands before it. An empty comment
/// line separates two comments.
fn comments(text: &str) -> VecDeque<(usize, String)> {
    let mut comments: VecDeque<(usize, String)> = VecDeque::new();
    let (mut commands, mut is_output) = (0, false);
    for line in text.lines() {
        is_output = (is_output || line == "---") && !line.is_empty();
        if is_output || line.is_empty() {
            continue;
        }
        let Some(comment) = line.strip_prefix('#') else {
            // A comment behind a command explains that command.
            let behind = line.split_once('#').or_else(|| line.split_once("//"));
            comments.extend(behind.map(|(_, comment)| (commands, comment.to_owned())));
            commands += 1;
            continue;
        };
        match comments.back_mut() {
            Some((before, note)) if *before == commands && !comment.is_empty() => *note += comment,
            _ => comments.push_back((commands, comment.to_owned())),
        }
    }
    comments
}
