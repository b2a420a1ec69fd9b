//! A model of `docs/master.md`, which predicts the output of a script.
//!
//! The model has no messages in flight and no time: each step happens at once. It omits
//! `ignoreFsync`, and the limit on the messages of a leader without a majority.

mod ending;

use std::collections::{BTreeMap, BTreeSet};

use super::command::{Command, Script};

/// The number of skipped slots that fills a leader's window.
pub(super) const WINDOW: usize = 4096;

/// A round and its owner.
type Ballot = (usize, usize);

/// The value of each slot. `None` is a no-op.
type Log = BTreeMap<usize, Option<Message>>;

/// A chat message. All texts of a script are different.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Message {
    client: usize,
    text: String,
}

#[derive(Clone, Debug, Default)]
struct Server {
    is_down: bool,
    is_stalled: bool,
    /// Whether the last `partition` has listed the server.
    is_listed: bool,
    /// The number of messages after which its time bomb goes off.
    fuse: Option<usize>,
    promised: Ballot,
    votes: BTreeMap<usize, (Ballot, Option<Message>)>,
    /// Every vote by its slot and ballot, including those that a later one has replaced.
    all_votes: BTreeMap<(usize, Ballot), Option<Message>>,
    decided: Log,
}

#[derive(Clone, Debug, Default)]
struct Client {
    is_down: bool,
    log: Log,
    unanswered: Vec<Message>,
}

#[derive(Clone, Debug, Default)]
struct Leader {
    id: usize,
    ballot: Ballot,
    next_slot: usize,
    /// The proposals that lack a majority.
    open: Log,
    /// The lowest skipped slot.
    hole: Option<usize>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Cluster {
    servers: Vec<Server>,
    clients: Vec<Client>,
    leader: Option<Leader>,
    last_leader: usize,
    /// The ballot of the last successful election.
    elected: Ballot,
    /// Everything that a leader has seen decided.
    decided: Log,
    /// The clients with unanswered messages, in the order in which they began to wait.
    waiting: Vec<usize>,
    output: String,
    /// Whether the script has reached a state for which the manual promises no single output.
    is_ambiguous: bool,
}

/// Returns the output of a script, unless the script is invalid or its output is ambiguous.
pub(super) fn predict(script: &Script) -> Option<String> {
    let mut cluster = Cluster::start(script.servers, script.clients);
    let is_valid = script.commands.iter().all(|command| cluster.execute(command));
    is_valid.then_some(cluster.output)
}

impl Cluster {
    pub(super) fn start(servers: usize, clients: usize) -> Cluster {
        Cluster {
            servers: vec![Server::default(); servers],
            clients: vec![Client::default(); clients],
            leader: Some(Leader::default()),
            ..Cluster::default()
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.leader.as_ref().map(|leader| leader.id)
    }

    /// Executes a command, and settles. Returns false if it is invalid or its effect is ambiguous.
    pub(super) fn execute(&mut self, command: &Command) -> bool {
        if !self.is_valid(command) {
            return false;
        }
        match command {
            Command::Send { client, text } => self.send(*client, text),
            Command::Crash(servers) => servers.iter().for_each(|server| self.kill(*server)),
            Command::Restart(server) => self.servers[*server].is_down = false,
            Command::AllClear => self.all_clear(),
            Command::Bomb(fuse) => match self.leader() {
                Some(leader) if *fuse == 0 => self.kill(leader),
                Some(leader) => self.servers[leader].fuse = Some(*fuse),
                None => (),
            },
            Command::Skip(count) => self.skip(*count),
            Command::PrintLog(client) => self.print("client", &self.clients[*client].log.clone()),
            Command::PrintDisk(server) => {
                let Server { votes, decided, .. } = self.servers[*server].clone();
                let voted = votes.into_iter().map(|(slot, (_, value))| (slot, value));
                self.print("disk", &voted.chain(decided).collect());
            }
            Command::CrashClient(client) => {
                self.clients[*client] = Client { is_down: true, ..Client::default() };
            }
            Command::RestartClient(client) => self.clients[*client].is_down = false,
            Command::Partition(listed) => self.partition(listed),
            Command::Heal => self.partition(&[]),
            Command::Stall(server) => self.servers[*server].is_stalled = true,
            Command::CutPower(server) => {
                self.kill(*server);
                self.servers[*server].is_stalled = false;
            }
        }
        self.settle();
        !self.is_ambiguous
    }

    fn is_valid(&self, command: &Command) -> bool {
        match command {
            Command::Send { client, .. }
            | Command::PrintLog(client)
            | Command::CrashClient(client) => !self.clients[*client].is_down,
            Command::RestartClient(client) => self.clients[*client].is_down,
            Command::Restart(server) | Command::PrintDisk(server) => {
                self.servers[*server].is_down && !self.servers[*server].is_stalled
            }
            Command::Partition(listed) => listed.len() < self.servers.len(),
            _ => true,
        }
    }

    fn print(&mut self, heading: &str, log: &Log) {
        self.output += &format!("{heading}\n");
        for (slot, value) in log {
            if let Some(Message { client, text }) = value {
                self.output += &format!("{slot} {client}: {text}\n");
            }
        }
    }

    fn partition(&mut self, listed: &[usize]) {
        for (id, server) in self.servers.iter_mut().enumerate() {
            server.is_listed = listed.contains(&id);
        }
    }

    fn kill(&mut self, server: usize) {
        self.servers[server].is_down = true;
        self.servers[server].fuse = None;
        self.leader.take_if(|leader| leader.id == server);
    }

    fn send(&mut self, client: usize, text: &str) {
        let message = Message { client, text: text.to_owned() };
        self.clients[client].unanswered.push(message.clone());
        if !self.waiting.contains(&client) {
            self.waiting.push(client);
        }
        self.submit(message);
    }

    fn skip(&mut self, count: usize) {
        let running = self.servers.iter().filter(|server| !server.is_down).count();
        let has_majority = self.is_majority(running);
        let Some(leader) = self.leader.as_mut().filter(|_| has_majority) else { return };
        // The model has no queue, in which a skip or a message could wait for room in the window.
        let undecided = leader.next_slot - self.decided.len();
        self.is_ambiguous |= undecided > 0 && undecided + count >= WINDOW;
        leader.hole.get_or_insert(leader.next_slot);
        leader.next_slot += count;
    }

    fn all_clear(&mut self) {
        let Some(leader) = self.leader() else { return };
        if !self.can_lead(leader) && self.notices_fault(leader) {
            self.leader = None;
        }
        if self.leader.as_ref().is_some_and(|it| it.hole.is_some() && self.can_lead(it.id)) {
            self.fill_holes();
        }
    }

    /// A stall goes unnoticed while no message waits and no other server could lead.
    fn notices_fault(&self, leader: usize) -> bool {
        let in_contact = self.ids().filter(|id| self.reaches(leader, *id)).count();
        self.ids().any(|id| self.can_lead(id))
            || !self.is_majority(in_contact)
            || !self.waiting.is_empty()
    }

    fn ids(&self) -> std::ops::Range<usize> {
        0..self.servers.len()
    }

    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.servers.len()
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.servers[to].is_down && self.servers[from].is_listed == self.servers[to].is_listed
    }

    /// Returns the running servers with working disks on the side of this server.
    fn side(&self, server: usize) -> BTreeSet<usize> {
        self.ids().filter(|id| self.reaches(server, *id) && !self.servers[*id].is_stalled).collect()
    }

    fn can_lead(&self, server: usize) -> bool {
        let side = self.side(server);
        side.contains(&server) && self.is_majority(side.len())
    }

    /// Lets everything happen that needs no further command.
    fn settle(&mut self) {
        self.check_preemption();
        self.count_votes();
        self.learn();
        while self.leader.is_none() && self.elect() {
            self.learn();
        }
        self.waiting.retain(|client| !self.clients[*client].unanswered.is_empty());
    }

    /// A leader that meets a higher promise needs a new ballot, and loses its skipped slots.
    fn check_preemption(&mut self) {
        let Some(Leader { id, ballot, open, .. }) = &self.leader else { return };
        if self.side(*id).iter().any(|server| self.servers[*server].promised > *ballot) {
            // The other servers' votes race with the preemption.
            self.is_ambiguous |= !open.is_empty() || !self.can_lead(*id);
            self.campaign(*id, 0);
        }
    }

    /// Starts the next server's campaign, and gives it the waiting messages, client by client.
    fn elect(&mut self) -> bool {
        let mut ring = self.ids().cycle().skip(self.last_leader + 1).take(self.servers.len());
        let Some(candidate) = ring.find(|id| self.can_lead(*id)) else { return false };
        self.last_leader = candidate;
        self.campaign(candidate, 0);
        for client in self.waiting.clone() {
            for message in self.clients[client].unanswered.clone() {
                self.submit(message);
            }
        }
        true
    }

    /// Fills the skipped slots in a new ballot.
    fn fill_holes(&mut self) {
        if let Some(Leader { id, next_slot, .. }) = self.leader {
            self.campaign(id, next_slot);
        }
    }

    /// Runs phase 1, and proposes the recovered votes. Fills other slots below `end` with no-ops.
    fn campaign(&mut self, id: usize, end: usize) {
        let is_refill = self.leader.take().is_some() && end > 0;
        if self.servers[id].is_stalled {
            return;
        }
        let side = self.side(id);
        let highest = side.iter().map(|it| self.servers[*it].promised).max().unwrap_or_default();
        let is_behind =
            side.iter().any(|it| self.servers[*it].decided.len() > self.servers[id].decided.len());
        // Timing decides whether an abandoned ballot costs a second Prepare, and how much a
        // candidate has fetched when its bomb goes off.
        self.is_ambiguous |=
            self.servers[id].fuse.is_some() && (highest > self.elected || is_behind);
        self.is_ambiguous |= is_refill && highest > self.elected;
        let ballot = (highest.0 + usize::from(highest.1 >= id), id);
        self.servers[id].promised = ballot;
        for peer in self.broadcast(id) {
            self.servers[peer].promised = ballot;
        }
        if !self.can_lead(id) {
            return;
        }
        self.elected = ballot;
        self.learn();
        // Only the votes of the highest ballot count.
        let votes = side.iter().flat_map(|server| &self.servers[*server].votes);
        let newest = votes.clone().map(|(_, (ballot, _))| *ballot).max();
        let recovered: Log = votes
            .filter(|(_, (ballot, _))| Some(*ballot) == newest)
            .map(|(slot, (_, value))| (*slot, value.clone()))
            .collect();
        let first = self.servers[id].decided.len();
        let next_slot = recovered.keys().last().map_or(0, |last| last + 1).max(first).max(end);
        self.decided = self.servers[id].decided.clone();
        self.leader = Some(Leader { id, ballot, next_slot, ..Leader::default() });
        let run = (first..next_slot).map(|slot| (slot, recovered.get(&slot).cloned().flatten()));
        if first < next_slot {
            self.propose(run.collect());
        }
    }

    /// Sends a Prepare or an Accept, which may set off the sender's bomb. Returns who receives it.
    fn broadcast(&mut self, sender: usize) -> Vec<usize> {
        let fuse = self.servers[sender].fuse;
        let side = self.side(sender);
        let mut peers = Vec::from_iter(self.ids().filter(|id| *id != sender));
        peers.truncate(fuse.unwrap_or(usize::MAX));
        self.servers[sender].fuse = fuse.map(|fuse| fuse - peers.len());
        if self.servers[sender].fuse == Some(0) {
            self.kill(sender);
        }
        peers.retain(|peer| side.contains(peer));
        peers
    }

    fn submit(&mut self, message: Message) {
        let is_blocked = |it: &Leader| it.hole.is_some_and(|hole| it.next_slot - hole >= WINDOW);
        if self.leader.as_ref().is_some_and(is_blocked) {
            self.fill_holes();
        }
        let Some(leader) = &mut self.leader else { return };
        let slot = leader.next_slot;
        leader.next_slot += 1;
        self.propose(Log::from([(slot, Some(message))]));
    }

    fn propose(&mut self, run: Log) {
        let Some(leader) = &mut self.leader else { return };
        leader.open.extend(run.clone());
        let (id, ballot) = (leader.id, leader.ballot);
        // A bomb goes off before the leader stores its own vote.
        for peer in self.broadcast(id) {
            self.vote(peer, ballot, &run);
        }
        self.count_votes();
    }

    fn vote(&mut self, server: usize, ballot: Ballot, run: &Log) {
        let server = &mut self.servers[server];
        server.promised = ballot;
        server.votes.extend(run.iter().map(|(slot, value)| (*slot, (ballot, value.clone()))));
        server.all_votes.extend(run.iter().map(|(slot, value)| ((*slot, ballot), value.clone())));
    }

    /// Repeats the open proposals to all servers in reach, and decides those that have a majority.
    fn count_votes(&mut self) {
        let Some(Leader { id, ballot, open, hole, .. }) = self.leader.clone() else { return };
        for server in self.side(id) {
            self.vote(server, ballot, &open);
        }
        let has_majority = |slot: &usize| {
            let votes = self.servers.iter().filter_map(|server| server.votes.get(slot));
            self.is_majority(votes.filter(|(voted_in, _)| *voted_in == ballot).count())
        };
        let (mut decided, open): (Log, Log) = open.into_iter().partition(|it| has_majority(&it.0));
        let above_hole = decided.split_off(&hole.unwrap_or(usize::MAX));
        // The Prepare that fills the hole races with the repeats of the other proposals.
        self.is_ambiguous |= above_hole.len() > 1 && self.servers[id].fuse.is_some();
        self.decided.extend(decided);
        if let Some(leader) = &mut self.leader {
            leader.open = open;
        }
        self.learn();
        if !above_hole.is_empty() {
            self.fill_holes();
        }
    }

    /// Spreads the decisions among the working servers of each side, and to all running clients.
    fn learn(&mut self) {
        let mut longest = Log::new();
        for id in self.ids() {
            let side = self.side(id);
            let own = side.contains(&id).then(|| self.servers[id].decided.clone());
            let log = if self.leader() == Some(id) { Some(self.decided.clone()) } else { own };
            let Some(log) = log else { continue };
            for server in side {
                self.servers[server].decided.extend(log.clone());
            }
            longest.extend(log);
        }
        for client in self.clients.iter_mut().filter(|client| !client.is_down) {
            client.log.extend(longest.clone());
            client.unanswered.retain(|message| !longest.values().flatten().any(|it| it == message));
        }
    }
}
