//! The master's nodes and clients, and the effect of each command on them.
//!
//! **Hand-over.** A message is handed over once it is in the leader's queue. After that, no later
//! message overtakes it unless a node fails. Messages of one client always keep their order. The
//! master therefore waits for the hand-over only before another client's message or a different
//! command. The wait lasts one failover at most, and is skipped while no majority is alive.
//!
//! **Failures.** A server or a client may die only of a fault that the script has injected. Any
//! other exit ends the run with an error, because the output could lack messages. A client exits
//! when one of its messages is rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::Signal;
use tokio::time::Instant;

use super::disks::{self, TrackedDisks};
use super::parse::{Command, DiskFault, Experiment};
use super::{Options, streams};
use crate::cluster::{Cluster, ELECTION_DEFAULT};
use crate::paxos::{NodeId, Slot};
use crate::tools::local::driven::{self, Driven};
use crate::tools::local::journal::{self, Journal};
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;
use crate::tools::local::power::{Disks, SetupError};
use crate::tools::local::{self, LocalCluster, Pause, Verdict};
use crate::wire::client::Order;

/// The time limit for a message to reach the leader's queue, and for a command to find a leader.
/// The limit is given in election timeouts, and covers a failover with a margin.
const FAILOVER_ELECTIONS: u32 = 4;

/// The election timeout grows by one default timeout per this many servers. A leader sends to all
/// servers several times per timeout, and all servers share this machine.
const SERVERS_PER_TIMEOUT: u16 = 16;

/// The time within which a node must answer after its start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which the master orders the leader again to fill the holes in the log.
const HEAL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum wait for the leader to exit after `timeBombLeader 0`.
const BOMB_TIMEOUT: Duration = Duration::from_secs(1);

/// The time after which an idle cluster that has lost data is assumed never to accept a message.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why an order to the leader is ignored.
const NO_LEADER: &str = "there is no leader";

/// The number of bytes of a printed log that [`Outcome::Printed`] keeps.
const PRINTED_BYTES_MAX: usize = 64 << 10;

/// The result of a command, as far as the script alone does not show it.
#[derive(Debug)]
pub(super) enum Outcome {
    Done,
    /// The state of the servers prevents the command, for this reason.
    Ignored(&'static str),
    /// Like `Ignored`, but the run must end.
    Impossible(String),
    /// This leader got the order.
    Ordered(NodeId),
    /// The beginning of the printed lines.
    Printed(Vec<u8>),
}

/// The nodes and clients of a run.
#[derive(Debug)]
pub(super) struct Room {
    clients: Vec<Driven>,
    crashed_clients: BTreeSet<usize>,
    /// The client whose last message might still be on its way to the leader's queue.
    handing_over: Option<usize>,
    /// The servers that the script has crashed or given a time bomb since their last start.
    doomed: BTreeSet<NodeId>,
    disks: Option<TrackedDisks>,
    /// The path of this crate's binary.
    program: PathBuf,
    pub(super) cluster: LocalCluster,
}

/// A fatal error of the master.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The cluster cannot be created, or a node cannot be started or has exited unexpectedly.
    #[error(transparent)]
    Rig(#[from] local::Error),
    /// A client has exited unexpectedly, for example because one of its messages was rejected.
    #[error("{0}")]
    Client(io::Error),
    /// A line of an experiment is invalid, or cannot be executed in the current state.
    #[error("{0}")]
    Script(String),
    /// `trackDisks` has failed.
    #[error(transparent)]
    Disks(SetupError),
    /// Writing to standard output failed.
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    /// A system call failed.
    #[error("{0}")]
    System(io::Error),
}

impl Room {
    /// Starts nodes and clients, and waits until all are ready. With a journal, the nodes write
    /// traces for it.
    pub(super) async fn start(
        options: &Options,
        nodes: u16,
        clients: usize,
        disks: Option<Disks>,
        journal: Option<&mut Journal>,
    ) -> Result<Room, Error> {
        let program = options.program.clone();
        let options = local::Options {
            nodes,
            data: options.data.clone(),
            keep: options.keep,
            program: program.clone(),
            allow_faults: true,
            commit: options.commit,
            log: options.log.clone(),
        };
        let election = ELECTION_DEFAULT * u32::from((nodes / SERVERS_PER_TIMEOUT).max(1));
        let mut cluster =
            LocalCluster::format_as(options, |cluster| Cluster { election, ..cluster })?;
        let mut flags = vec![NO_RESERVE_FLAG];
        if let Some(journal) = journal {
            flags.push(journal::NODE_FLAG);
            for node in (0..nodes).map(NodeId) {
                journal.add_trace(&cluster.store(node)).map_err(Error::System)?;
            }
        }
        cluster.set_flags(&flags);
        cluster.start_all()?;
        let driven = (0..clients).map(|client| cluster.start_client(&client.to_string()));
        let clients = driven.collect::<Result<Vec<_>, _>>()?;
        let mut room = Room {
            clients,
            crashed_clients: BTreeSet::new(),
            handing_over: None,
            doomed: BTreeSet::new(),
            disks: disks.map(TrackedDisks::new),
            program,
            cluster,
        };
        room.cluster.ready(START_TIMEOUT).await?;
        room.client_states().await?;
        Ok(room)
    }

    /// Waits for the hand-over of the last message, if this command could overtake it.
    pub(super) async fn prepare(&mut self, command: &Command) -> Result<(), Error> {
        match command {
            Command::Send { client, .. } if Some(*client) == self.handing_over => Ok(()),
            _ => self.hand_over().await,
        }
    }

    /// Executes a command after [`Room::prepare`], or ignores it if it does not apply.
    pub(super) async fn apply(&mut self, command: Command) -> Result<Outcome, Error> {
        self.check_servers()?;
        match command {
            // Only the first `start` counts.
            Command::Start { .. } => (),
            Command::Send { client, .. } | Command::Print(client)
                if self.crashed_clients.contains(&client) =>
            {
                return Ok(impossible("the client is down"));
            }
            Command::Send { client, text } => self.send(client, text).await?,
            Command::Crash(node) if !self.cluster.is_alive(NodeId(node)) => {
                return Ok(Outcome::Ignored("the server is already down"));
            }
            Command::Crash(node) => {
                self.doomed.insert(NodeId(node));
                self.cluster.kill(NodeId(node));
            }
            Command::Restart(node) if self.is_stalled(NodeId(node)) => {
                return Ok(impossible("the server's disk is stalled; `cutPower` ends the stall"));
            }
            Command::Restart(node) if self.cluster.is_alive(NodeId(node)) => {
                return Ok(Outcome::Ignored("the server is already running"));
            }
            Command::Restart(node) => self.restart(NodeId(node)).await?,
            Command::AllClear => return self.all_clear().await,
            Command::Bomb(fuse) => return Ok(self.bomb(fuse).await),
            Command::Skip(count) => return Ok(self.skip(count).await),
            Command::Print(client) => return self.print(client).await,
            Command::Experiment(experiment) => return self.apply_experiment(experiment).await,
        }
        Ok(Outcome::Done)
    }

    async fn apply_experiment(&mut self, experiment: Experiment) -> Result<Outcome, Error> {
        match experiment {
            Experiment::TrackDisks => unreachable!("the checker rejects it after `start`"),
            Experiment::PrintDisk(node) => return self.print_disk(node),
            Experiment::CrashClient(client) => {
                // The kill would hide an earlier exit, and with it a rejected message.
                self.check_processes()?;
                if !self.crashed_clients.insert(client) {
                    return Ok(impossible("the client is already down"));
                }
                self.clients[client].process().kill();
            }
            Experiment::RestartClient(client) => {
                if !self.crashed_clients.remove(&client) {
                    return Ok(impossible("the client is already running"));
                }
                self.clients[client] = self.cluster.start_client(&client.to_string())?;
                self.clients[client].sync().await.map_err(|_| self.client_failure(client))?;
            }
            Experiment::Fault(DiskFault::IgnoreFsync, nodes)
                if nodes.iter().any(|node| self.is_stalled(*node)) =>
            {
                return Ok(impossible("a stalled disk cannot report success"));
            }
            Experiment::Fault(fault, nodes) => {
                if fault == DiskFault::CutPower {
                    self.doomed.extend(&nodes);
                }
                let disks = self.disks.as_mut().expect("the checker requires `trackDisks`");
                disks.inject(&mut self.cluster, fault, &nodes).map_err(Error::System)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn is_stalled(&self, node: NodeId) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.is_stalled(&self.cluster, node))
    }

    /// Returns whether a server has exited because its disk has lost fsynced data.
    pub(super) fn has_refused(&mut self, node: NodeId) -> bool {
        self.disks.as_ref().is_some_and(|disks| disks.has_refused(&mut self.cluster, node))
    }

    /// Fails if a server or a client has exited although the script did not ask for it.
    pub(super) fn check_processes(&mut self) -> Result<(), Error> {
        self.check_servers()?;
        let mut running = self.running_clients().into_iter();
        match running.find(|client| !self.clients[*client].process().is_alive()) {
            Some(client) => Err(self.client_failure(client)),
            None => Ok(()),
        }
    }

    /// Returns the clients that the script has not crashed.
    fn running_clients(&self) -> Vec<usize> {
        (0..self.clients.len()).filter(|client| !self.crashed_clients.contains(client)).collect()
    }

    fn check_servers(&mut self) -> Result<(), Error> {
        if let Some(disks) = &self.disks {
            disks.check().map_err(Error::System)?;
        }
        for node in (0..self.cluster.cluster().members()).map(NodeId) {
            let Some(status) = self.cluster.ended(node) else { continue };
            // A server with a time bomb can still fail for a different reason.
            let is_killed = status.signal() == Some(Signal::KILL.as_raw());
            let is_scripted = is_killed && self.doomed.contains(&node);
            if !is_scripted && !self.has_refused(node) {
                return Err(self.cluster.failure_of(node).into());
            }
        }
        Ok(())
    }

    /// Returns the error for a client that has exited or closed its pipes.
    fn client_failure(&mut self, client: usize) -> Error {
        let process = self.clients[client].process();
        // The pipes close just before the exit status is available, and this waits for the status.
        process.kill();
        let status = process.ended().unwrap_or_default();
        let exit =
            self.cluster.describe_exit(status, &self.cluster.client_log(&client.to_string()));
        Error::Client(io::Error::other(format!("client {client} {exit}")))
    }

    async fn send(&mut self, client: usize, text: Vec<u8>) -> Result<(), Error> {
        let Some(driven) = self.clients.get_mut(client) else { return Ok(()) };
        driven.send(Bytes::from(text)).await.map_err(|_| self.client_failure(client))?;
        self.handing_over = Some(client);
        Ok(())
    }

    /// Waits until the last message is in the leader's queue. Returns at once without a majority.
    async fn hand_over(&mut self) -> Result<(), Error> {
        let failover = self.failover();
        if let Some(client) = self.handing_over.take()
            && self.cluster.has_majority()
        {
            let handed_over = self.clients[client].hand_over(failover).await;
            handed_over.map_err(|_| self.client_failure(client))?;
        }
        Ok(())
    }

    fn failover(&self) -> Duration {
        self.cluster.cluster().election * FAILOVER_ELECTIONS
    }

    async fn restart(&mut self, node: NodeId) -> Result<(), Error> {
        if self.cluster.cluster().member(node).is_none() {
            return Ok(());
        }
        // The new process replaces the exit status of the old one.
        self.check_servers()?;
        self.doomed.remove(&node);
        self.cluster.start(node)?;
        // A server that is merely slow is no error, and `allClear` waits for it.
        let _ = self.cluster.answers(node, START_TIMEOUT).await;
        self.check_servers()
    }

    /// Orders the leader to kill itself.
    async fn bomb(&mut self, fuse: u64) -> Outcome {
        let Some(leader) = self.cluster.leader().await else { return Outcome::Ignored(NO_LEADER) };
        self.doomed.insert(leader);
        // An error is expected: the order kills the leader, or the node no longer leads.
        let _ = self.cluster.order(leader, Order::Bomb(fuse)).await;
        if fuse == 0 {
            let until = Instant::now() + BOMB_TIMEOUT;
            let mut pause = Pause::default();
            while self.cluster.is_alive(leader) && Instant::now() < until {
                pause.wait().await;
            }
        }
        Outcome::Ordered(leader)
    }

    /// Orders the leader to leave `count` slots empty, waiting up to one failover for a leader.
    async fn skip(&mut self, count: u64) -> Outcome {
        let until = Instant::now() + self.failover();
        let mut pause = Pause::default();
        while self.cluster.has_majority() && Instant::now() < until {
            if let Some(leader) = self.cluster.leader().await
                && self.cluster.order(leader, Order::Skip(count)).await.is_ok()
            {
                return Outcome::Ordered(leader);
            }
            pause.wait().await;
        }
        Outcome::Ignored(NO_LEADER)
    }

    async fn print(&mut self, client: usize) -> Result<Outcome, Error> {
        let Some(driven) = self.clients.get_mut(client) else { return Ok(Outcome::Done) };
        driven.ask_log().await.map_err(|_| self.client_failure(client))?;
        let mut printed = Vec::new();
        loop {
            let piece = self.clients[client].log_piece().await;
            let (lines, is_last) = piece.map_err(|_| self.client_failure(client))?;
            streams::print(&lines).map_err(Error::Output)?;
            printed.extend(lines.iter().take(PRINTED_BYTES_MAX - printed.len()));
            if is_last {
                return Ok(Outcome::Printed(printed));
            }
        }
    }

    fn print_disk(&mut self, node: NodeId) -> Result<Outcome, Error> {
        if self.cluster.is_alive(node) {
            return Ok(impossible("the server is running; crash it first"));
        }
        let mut lines = match disks::read_messages(&self.program, &self.cluster.store(node)) {
            Ok(lines) => lines,
            Err(why) => return Ok(Outcome::Impossible(why)),
        };
        streams::print(&lines).map_err(Error::Output)?;
        lines.truncate(PRINTED_BYTES_MAX);
        Ok(Outcome::Printed(lines))
    }

    /// Waits until the system is idle, and every client has received all decided messages.
    async fn all_clear(&mut self) -> Result<Outcome, Error> {
        let mut pause = Pause::default();
        let mut heal_sent_at: Option<Instant> = None;
        let mut idle_since: BTreeMap<Slot, Instant> = BTreeMap::new();
        loop {
            self.check_servers()?;
            let states = self.client_states().await?;
            let working = self.working_servers().await;
            let has_majority = working.len() >= self.cluster.cluster().quorum();
            let verdict = match self.disks {
                Some(_) => disks::check_idle(&mut self.cluster, &working).await,
                None => self.cluster.check_idle().await,
            };
            match verdict {
                Verdict::Idle(applied) => {
                    let is_clear = |client: &driven::State| {
                        client.seen >= applied && (client.pending == 0 || !has_majority)
                    };
                    // A node that died meanwhile may have been the leader, or needed for a quorum.
                    if states.iter().all(is_clear) && self.working_servers().await == working {
                        return Ok(Outcome::Done);
                    }
                    let idle_time =
                        idle_since.entry(applied).or_insert_with(Instant::now).elapsed();
                    if has_majority
                        && idle_time > ACCEPT_TIMEOUT
                        && let Some(reason) = self.explain_unaccepted(&states)
                    {
                        return Ok(Outcome::Impossible(reason));
                    }
                }
                Verdict::Holes(leader) => {
                    if heal_sent_at.is_none_or(|at| at.elapsed() >= HEAL_INTERVAL) {
                        // An error means that the node no longer leads, as the next poll shows.
                        let _ = self.cluster.order(leader, Order::Heal).await;
                        heal_sent_at = Some(Instant::now());
                    }
                }
                Verdict::Busy(_) => (),
            }
            pause.wait().await;
        }
    }

    /// Explains why an idle cluster leaves a message unanswered, if lost data is the cause.
    ///
    /// A leader takes a client's messages only in order, and the client cannot resend an
    /// acknowledged one.
    fn explain_unaccepted(&self, states: &[driven::State]) -> Option<String> {
        self.disks.as_ref().filter(|disks| disks.has_lost_data())?;
        let mut clients = self.running_clients().into_iter().zip(states);
        let (client, _) = clients.find(|(_, state)| state.pending > 0)?;
        Some(format!(
            "the cluster does not accept the messages of client {client}, probably because it has \
             lost earlier ones; crash and restart the client after `cutPower`"
        ))
    }

    /// Returns the servers that can still take part in decisions.
    async fn working_servers(&mut self) -> Vec<NodeId> {
        match &self.disks {
            Some(disks) => disks.working_servers(&mut self.cluster).await,
            None => self.cluster.alive(),
        }
    }

    async fn client_states(&mut self) -> Result<Vec<driven::State>, Error> {
        let mut states = Vec::with_capacity(self.clients.len());
        for client in self.running_clients() {
            let state = self.clients[client].sync().await;
            states.push(state.map_err(|_| self.client_failure(client))?);
        }
        Ok(states)
    }
}

fn impossible(reason: &str) -> Outcome {
    Outcome::Impossible(reason.to_owned())
}
