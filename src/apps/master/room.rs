//! The master's nodes and clients, and the effect of each command on them.
//!
//! **Determinism.** Each command begins only when the earlier ones have had all their effects
//! (`settle`). The script determines which server leads (`leadership`) and in which order waiting
//! messages are decided (`senders`). No wait for an answer ends by a timeout (`queries`). The speed
//! of the machine therefore cannot change the output.
//!
//! `exits` checks that processes die only of the script's faults.

mod exits;
mod leadership;
mod partition;
mod queries;
mod senders;
mod settle;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::disks::{self, TrackedDisks};
use super::parse::{Command, DiskFault, Experiment};
use super::{Options, streams};
use crate::cluster::{Cluster, ELECTION_DEFAULT};
use crate::node::trace::annotation::RequestId;
use crate::paxos::{NodeId, ScriptOrder, Slot};
use crate::tools::local::driven::Driven;
use crate::tools::local::journal::{self, Journal};
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;
use crate::tools::local::power::{Disks, SetupError};
use crate::tools::local::{self, LocalCluster, Pause};
use crate::wire::client::Order;
use leadership::Leadership;
use partition::Partition;
use senders::Senders;
pub(super) use settle::Awaited;
use settle::Goal;

/// The flag that makes a node's elections follow the master's orders.
const SCRIPTED_FLAG: &str = "--scripted";

/// The election timeout grows by one default timeout per this many servers. A leader sends to all
/// servers several times per timeout, and all servers share this machine.
const SERVERS_PER_TIMEOUT: u16 = 16;

/// The timeout of queries and orders, which no run reaches. A server's exit ends a wait at once.
const QUERY_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// The reason why an order to the leader is ignored.
const NO_LEADER: &str = "there is no leader";

/// The reason why a server with a stalled disk can be neither restarted nor printed.
const STALLED: &str = "the server's disk is stalled; run `cutPower` first";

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
    senders: Senders,
    leadership: Leadership,
    partition: Partition,
    /// The servers that the script has crashed or given a time bomb since their last start.
    doomed: BTreeSet<NodeId>,
    /// The servers that have exited since their last start, because their disks have lost data.
    refusers: BTreeSet<NodeId>,
    /// Those of them that [`Room::take_refusals`] has not returned yet.
    new_refusers: Vec<NodeId>,
    disks: Option<TrackedDisks>,
    /// The subject of the present or the last wait.
    awaited: watch::Sender<Awaited>,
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
    #[error("{script}: line {line}: {report}")]
    Script { script: String, line: usize, report: String },
    /// A wait cannot end, for this reason. The caller adds the line, and returns `Script`.
    #[error("{0}")]
    Stuck(String),
    /// The servers are in a state that the script does not explain.
    #[error("{0}")]
    Servers(String),
    /// Lost data has let the cluster decide this slot twice.
    #[error(
        "the servers decided two different values in slot {}, after a disk had ignored fsync and \
         lost data. To see both values, run the script with --keep, and pass the stores to \
         `{} audit`",
        .0.0, crate::text::shell::program()
    )]
    Forked(Slot),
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
        awaited: watch::Sender<Awaited>,
    ) -> Result<Room, Error> {
        let options = local::Options {
            nodes,
            data: options.data.clone(),
            keep: options.keep,
            program: options.program.clone(),
            allow_faults: true,
            commit: options.commit,
            log: options.log.clone(),
        };
        let election = ELECTION_DEFAULT * u32::from((nodes / SERVERS_PER_TIMEOUT).max(1));
        let mut cluster =
            LocalCluster::format_as(options, |cluster| Cluster { election, ..cluster })?;
        cluster.set_query_timeout(QUERY_TIMEOUT);
        let mut flags = vec![NO_RESERVE_FLAG, SCRIPTED_FLAG];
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
            senders: Senders::default(),
            leadership: Leadership::default(),
            partition: Partition::default(),
            doomed: BTreeSet::new(),
            refusers: BTreeSet::new(),
            new_refusers: Vec::new(),
            disks: disks.map(TrackedDisks::new),
            awaited,
            cluster,
        };
        room.settle(Goal::Quiet).await?;
        Ok(room)
    }

    /// Executes a command after [`Room::prepare`], or ignores it if it does not apply.
    pub(super) async fn apply(&mut self, command: Command) -> Result<Outcome, Error> {
        self.check_servers().await?;
        match command {
            // Only the first `start` counts.
            Command::Start { .. } => (),
            Command::Send { client, .. } | Command::Print(client)
                if self.crashed_clients.contains(&client) =>
            {
                return Ok(impossible("the client is down"));
            }
            Command::Send { client, text } => self.send(client, text).await?,
            Command::Crash(nodes) => return self.crash(nodes).await,
            Command::Restart(nodes) => return self.restart_all(nodes).await,
            Command::AllClear => self.all_clear().await?,
            Command::Bomb(fuse) => return self.bomb(fuse).await,
            Command::Skip(count) => return self.skip(count).await,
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
                self.check_processes().await?;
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
                self.client_state(client).await?;
            }
            Experiment::Partition(nodes) => self.set_partition(Partition::of(nodes)).await?,
            Experiment::HealPartition => self.set_partition(Partition::default()).await?,
            Experiment::PrintText(_) => unreachable!("it needs no room"),
            Experiment::Fault(DiskFault::IgnoreFsync, nodes)
                if nodes.iter().any(|node| self.is_stalled(*node)) =>
            {
                return Ok(impossible("a stalled disk cannot report success"));
            }
            Experiment::Fault(fault, nodes) => {
                match fault {
                    DiskFault::CutPower => self.doom(&nodes).await?,
                    // Timing decides what a stalled server learns before it blocks, and the master
                    // cannot wait for such a server. So nobody may learn anything from it.
                    DiskFault::Stall => {
                        for node in &nodes {
                            self.script_order(*node, ScriptOrder::WithholdLog).await?;
                        }
                    }
                    DiskFault::IgnoreFsync => (),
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

    fn has_lost_data(&self) -> bool {
        self.disks.as_ref().is_some_and(TrackedDisks::has_lost_data)
    }

    fn servers(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.cluster.cluster().members()).map(NodeId)
    }

    /// Returns the clients that the script has not crashed.
    fn running_clients(&self) -> Vec<usize> {
        (0..self.clients.len()).filter(|client| !self.crashed_clients.contains(client)).collect()
    }

    /// Returns the request that carries a client's last message.
    pub(super) fn last_request(&self, client: usize) -> Option<RequestId> {
        self.clients.get(client)?.last_request()
    }

    async fn send(&mut self, client: usize, text: Vec<u8>) -> Result<(), Error> {
        let Some(driven) = self.clients.get_mut(client) else { return Ok(()) };
        self.senders.record(client);
        self.leadership.record_message(text.len());
        self.awaited.send_replace(Awaited::Client(client));
        driven.send(Bytes::from(text)).await.map_err(|_| self.client_failure(client))
    }

    async fn crash(&mut self, mut nodes: Vec<NodeId>) -> Result<Outcome, Error> {
        nodes.retain(|node| self.cluster.is_alive(*node));
        if nodes.is_empty() {
            return Ok(Outcome::Ignored("the server is already down"));
        }
        self.doom(&nodes).await?;
        self.cluster.kill_all(&nodes);
        Ok(Outcome::Done)
    }

    /// Prepares for the simultaneous death of these servers.
    async fn doom(&mut self, nodes: &[NodeId]) -> Result<(), Error> {
        self.doomed.extend(nodes);
        // Signals arrive one by one, and a successor could campaign among the later victims.
        if nodes.len() > 1 {
            self.give_turn(None).await?;
        }
        Ok(())
    }

    async fn restart_all(&mut self, mut nodes: Vec<NodeId>) -> Result<Outcome, Error> {
        if nodes.iter().any(|node| self.is_stalled(*node)) {
            return Ok(impossible(STALLED));
        }
        let mut listed = BTreeSet::new();
        nodes.retain(|node| listed.insert(*node) && !self.cluster.is_alive(*node));
        let Some((first, others)) = nodes.split_first() else {
            return Ok(Outcome::Ignored("the server is already running"));
        };
        self.restart(*first).await?;
        for node in others {
            // The last restart may have restored a majority, whose work this one must not race.
            self.prepare(&Command::Restart(vec![*node])).await?;
            self.restart(*node).await?;
        }
        Ok(Outcome::Done)
    }

    async fn restart(&mut self, node: NodeId) -> Result<(), Error> {
        // The new process replaces the exit status of the old one.
        self.check_servers().await?;
        self.doomed.remove(&node);
        self.refusers.remove(&node);
        self.leadership.forget(node);
        self.cluster.start(node)?;
        self.status(node).await?;
        self.check_servers().await
    }

    /// Orders the leader to kill itself.
    async fn bomb(&mut self, fuse: u64) -> Result<Outcome, Error> {
        let Some(leader) = self.leadership.leader() else { return Ok(Outcome::Ignored(NO_LEADER)) };
        self.doomed.insert(leader);
        if fuse > 0 {
            // An armed leader must have no successor, so this revokes the earlier appointment.
            self.appoint_successor().await?;
            self.order_once(leader, Order::Bomb(fuse)).await?;
            return Ok(Outcome::Ordered(leader));
        }
        // This order gets no answer, and ends the process that a copy could affect.
        self.order(leader, Order::Bomb(0)).await?;
        let mut pause = Pause::default();
        while self.cluster.is_alive(leader) {
            pause.wait().await;
        }
        Ok(Outcome::Ordered(leader))
    }

    /// Orders the leader to leave `count` slots empty.
    async fn skip(&mut self, count: u64) -> Result<Outcome, Error> {
        let leader = self.leadership.leader().filter(|_| self.cluster.has_majority());
        let Some(leader) = leader else { return Ok(Outcome::Ignored(NO_LEADER)) };
        self.order_once(leader, Order::Skip(count)).await?;
        Ok(Outcome::Ordered(leader))
    }

    async fn print(&mut self, client: usize) -> Result<Outcome, Error> {
        let Some(driven) = self.clients.get_mut(client) else { return Ok(Outcome::Done) };
        self.awaited.send_replace(Awaited::Client(client));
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
        // Timing decides how much the server has written before its first fsync hung.
        if self.is_stalled(node) {
            return Ok(impossible(STALLED));
        }
        if self.cluster.is_alive(node) {
            return Ok(impossible("the server is running; crash it first"));
        }
        let mut lines = match disks::read_messages(&self.cluster.store(node)) {
            Ok(lines) => lines,
            Err(why) => return Ok(Outcome::Impossible(why)),
        };
        streams::print(&lines).map_err(Error::Output)?;
        lines.truncate(PRINTED_BYTES_MAX);
        Ok(Outcome::Printed(lines))
    }
}

fn impossible(reason: &str) -> Outcome {
    Outcome::Impossible(reason.to_owned())
}
