//! Checks on the data of a replay's page that no effect precedes its cause.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// What the page has shown up to some moment.
#[derive(Default)]
struct Shown {
    nodes: Vec<Node>,
    in_flight: BTreeMap<u64, Message>,
    /// The step in which a node first knew each slot to be decided.
    decided_in: Vec<u64>,
    elections: usize,
}

#[derive(Default)]
struct Node {
    is_down: bool,
    /// The synced promise, and the end of the synced votes in each ballot.
    promised: String,
    voted: BTreeMap<String, u64>,
    writing: Value,
    /// By ballot: the peers whose promises have arrived, and the end of each peer's arrived votes.
    promises: BTreeMap<String, BTreeSet<usize>>,
    votes: BTreeMap<String, BTreeMap<usize, u64>>,
}

struct Message {
    t: u64,
    from: usize,
    label: String,
    ballot: String,
    /// The end of the sender's synced votes in this ballot.
    voted: u64,
}

/// Checks that each message is sent before it arrives, and that each decision and election follows
/// the arrivals of its majority. Each script has an election and a decision.
pub(super) fn check(page: &str) -> Result<(), String> {
    let run = page.split_once(r#"id="run">"#).and_then(|(_, rest)| rest.split_once("</script>"));
    let mut shown = Shown::default();
    for line in run.ok_or("the page has no run")?.0.lines() {
        let moment: Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
        shown.add(&moment).map_err(|why| format!("{why}: {line}"))?;
    }
    if shown.elections == 0 || shown.decided_in.is_empty() {
        return Err("the page has no election or no decision".to_owned());
    }
    Ok(())
}

impl Shown {
    fn add(&mut self, moment: &Value) -> Result<(), &'static str> {
        let t = number(&moment["t"]);
        if let Some(states) = moment["frame"].as_array() {
            self.on_frame(states);
        }
        if moment.get("brief").is_some() {
            self.on_fold(t);
        }
        let Some(id) = moment["n"].as_u64().map(|id| id as usize) else { return Ok(()) };
        let node = &mut self.nodes[id];
        if let Some(disk) = moment.get("started") {
            *node = Node::default();
            node.sync(disk);
        } else if moment.get("killed").is_some() {
            node.is_down = true;
        } else if let Some(changes) = moment.get("wrote") {
            node.writing = changes.clone();
        } else if moment.get("synced").is_some() {
            let changes = node.writing.take();
            node.sync(&changes);
        } else if let Some(sent) = moment.get("sent") {
            let ballot = text(&sent["ballot"]);
            let voted = node.voted.get(&ballot).copied().unwrap_or_default();
            let message = Message { t, from: id, label: text(&sent["label"]), ballot, voted };
            self.in_flight.insert(number(&sent["id"]), message);
        } else if let Some(message) = moment["got"].as_u64() {
            let message = self.in_flight.remove(&message).filter(|message| message.t < t);
            node.receive(message.ok_or("a message arrives before it is sent")?)?;
        } else if let Some(message) = moment["lost"].as_u64() {
            self.in_flight.remove(&message).ok_or("a message is lost that is not in flight")?;
        } else if moment["role"] == "leads" {
            return self.on_election(id);
        } else if let Some(end) = moment["decided"].as_u64() {
            return self.on_decision(t, id, end);
        }
        Ok(())
    }

    fn on_frame(&mut self, states: &[Value]) {
        self.nodes.resize_with(states.len(), Node::default);
        for (node, state) in self.nodes.iter_mut().zip(states) {
            node.is_down = state["role"] == "down";
            node.writing = state["writing"].clone();
            node.sync(&state["disk"]);
        }
    }

    /// A fold hides the arrivals of the votes that are on the disks by its end.
    fn on_fold(&mut self, t: u64) {
        let voted = self.nodes.iter().flat_map(|node| node.voted.values()).max();
        let end = voted.map_or(0, |end| *end as usize).max(self.decided_in.len());
        self.decided_in.resize(end, t);
    }

    fn on_election(&mut self, id: usize) -> Result<(), &'static str> {
        self.elections += 1;
        let node = &self.nodes[id];
        let peers = node.promises.get(&node.promised).map_or(0, BTreeSet::len);
        if !node.promised.ends_with(&format!(".{id}")) || !self.is_majority(peers + 1) {
            return Err("a node leads before it has the promises of a majority");
        }
        Ok(())
    }

    fn on_decision(&mut self, t: u64, id: usize, end: u64) -> Result<(), &'static str> {
        let node = &self.nodes[id];
        let has_majority = |ballot: &String| {
            let peers = node.votes.get(ballot).into_iter().flat_map(BTreeMap::values);
            let voters = peers.chain(node.voted.get(ballot)).filter(|voted| **voted >= end);
            self.is_majority(voters.count())
        };
        let is_counted = node.votes.keys().chain(node.voted.keys()).any(has_majority);
        let is_known = self.decided_in.get(end as usize - 1).is_some_and(|first| *first < t);
        if !is_counted && !is_known {
            return Err("a slot is decided before the votes of a majority have arrived");
        }
        self.decided_in.resize(self.decided_in.len().max(end as usize), t);
        Ok(())
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.nodes.len() / 2
    }
}

impl Node {
    fn sync(&mut self, changes: &Value) {
        self.promised = text(&changes["promised"]);
        for cell in changes["cells"].as_array().into_iter().flatten() {
            // A cell without a ballot is no vote.
            if let Some(ballot) = cell[1].as_str() {
                let end = self.voted.entry(ballot.to_owned()).or_default();
                *end = (*end).max(number(&cell[0]) + 1);
            }
        }
    }

    fn receive(&mut self, message: Message) -> Result<(), &'static str> {
        if self.is_down {
            return Err("a message reaches a dead node");
        }
        let Message { from, ballot, voted, .. } = message;
        match message.label.as_str() {
            "Promise" => _ = self.promises.entry(ballot).or_default().insert(from),
            "Accepted" => _ = self.votes.entry(ballot).or_default().insert(from, voted),
            _ => {}
        }
        Ok(())
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
