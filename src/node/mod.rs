//! A complete node without sockets: the Paxos core, the write-ahead log and the state machine.
//!
//! For each batch of events, a node steps the Paxos core and sends the messages that need no sync.
//! The node then makes **one** commit to its log, sends the remaining messages, and applies the
//! decided commands. The server or the simulator collects the events, and [`Node::handle`] does the
//! rest, blocking only on the disk. Events that arrive during one commit share the next (group
//! commit). The server keeps working during a slow commit (see `commits`).
//!
//! | files | subject |
//! |---|---|
//! | `event`, `node_message`, `status`, [`trace`] | inputs and outputs of a node |
//! | `commits`, `disk_watch` | the steps around a commit; detection of a slow or hanging disk |
//! | `apply` | applies decided commands, and produces the replies |
//! | `storage`, `recovery` | opening a store, and recovery at the start |
//! | `snapshots`, `log_limit`, `transfer` | log compaction and snapshot transfer |
//! | `snapshot_job`, `snapshot_codec` | snapshots as streams, written on another thread |
//! | `stale_state` | drops a history that the cluster has cut, before a transfer |
//! | `spill` | the log of a large state, in files |
//! | `leases`, `leasing`, `deadlines` | time: expiry of sessions, wake-ups of the state machine |
//! | `limits` | refusal of requests for lack of disk space or of room in a table |
//! | `reports`, `clocks` | periodic reports between members; the time that a majority has reached |
//! | `time_checks` | the time that has really passed, by which history, keys and producers age |
//! | `membership`, `handover` | checks before a reconfiguration or a leadership transfer |
//! | `peer_versions`, `last_contact` | each peer's protocol version and last message |
//! | `versions` | activation of a new version of the service |
//! | `retention_orders`, `retention` | orders to cut the history; the removal of cut entries |
//! | `forwarding` | reads and leases at a follower |
//! | `witness` | a member without a state machine |
//!
//! **Architecture invariant:** synchronous, without clocks or sockets, so the simulator can run it.

mod apply;
mod clocks;
mod commits;
mod deadlines;
mod disk_watch;
mod event;
mod forwarding;
mod handover;
mod last_contact;
mod leases;
mod leasing;
mod limits;
mod log_limit;
mod membership;
mod node_message;
mod peer_versions;
mod recovery;
mod reports;
mod retention;
mod retention_orders;
pub(crate) mod snapshot_codec;
mod snapshot_job;
mod snapshots;
mod spill;
mod stale_state;
mod status;
mod storage;
mod time_checks;
#[doc(hidden)]
pub mod trace;
mod transfer;
mod versions;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::paxos::{
    ClientId, Config, Input, Listener, NodeId, Notice, Observed, Observer, Persister, ReadId,
    Rejection, Replica, Request, RequestNumber, Slot, Wal,
};
use crate::rsm::{ArchiveError, Executor, Outcome, StateMachine};
use crate::wire::client::{self, Refusal};
use clocks::Clocks;
use deadlines::Deadlines;
use disk_watch::DiskWatch;
use forwarding::{Forwarded, ForwardedQuery, QueryId, Response};
use last_contact::LastContact;
use leasing::Leasing;
use limits::Limits;
use node_message::NodeMessage;
use peer_versions::PeerVersions;
use recovery::{check_missing, recover, recover_without_state};
use reports::Reports;
use snapshots::SnapshotSchedule;
use spill::Spill;
use time_checks::TimeChecks;
use transfer::Offered;
use versions::Versions;
use witness::recover_copy;

pub(crate) use handover::grouped;
pub(crate) use recovery::{StoredFiles, has_dropped_state, replay_stored};
pub(crate) use reports::is_report;
pub(crate) use snapshot_job::SnapshotJob;
pub(crate) use spill::{SpillJob, replay_spilled};
pub(crate) use status::Page;
pub(crate) use storage::open_log;
#[cfg(feature = "sim")]
pub(crate) use {node_message::decode_transfer, transfer::TransferMessage};

pub use event::{Event, Output};
#[doc(hidden)]
pub use handover::{NoSuccessor, Obstacle};
pub use log_limit::LOG_BYTES;
#[doc(hidden)]
pub use membership::Unchanged;
pub use recovery::{Error, RecoveredFiles, replay};
pub use snapshots::{Pace, PendingSnapshot};
pub use storage::Storage;
#[doc(hidden)]
pub use witness::copied;

#[doc(hidden)]
pub use crate::compat::node::*;

/// A node: protocol, disk and state machine.
#[derive(Clone, Debug)]
pub struct Node<W, M> {
    replica: Replica,
    persister: Persister<W>,
    disk_watch: DiskWatch,
    /// The snapshots that wait for the log, each with the commit count at which it is released.
    held_snapshots: Vec<(u64, Output)>,
    executor: Executor<M>,
    pending_reads: BTreeMap<ReadId, PendingRead>,
    reads: u64,
    forwarded: Forwarded,
    schedule: SnapshotSchedule,
    spill: Spill,
    leasing: Leasing,
    deadlines: Deadlines,
    reports: Reports,
    clocks: Clocks,
    time_checks: TimeChecks,
    last_contact: LastContact,
    peer_versions: PeerVersions,
    versions: Versions,
    limits: Limits,
    /// Inputs for the core that precede the next batch of events. For example, the core must know
    /// of an installed snapshot before it can decide any slot below that snapshot.
    first: Vec<Input>,
    observer: Listener,
}

/// A read that waits until a quorum has confirmed that this node still leads.
#[derive(Clone, Debug)]
enum PendingRead {
    /// A query for the state machine, with its id.
    Query(u64, Bytes),
    /// A check whether a session has ended, for a request whose session is unknown to this node.
    Session(ClientId, RequestNumber),
    /// A keep-alive for a client's session, with its id.
    Alive(ClientId, u64),
    /// A query for the remaining time of a session's lease, with its id.
    Lease(u64, ClientId),
    /// A query that the given follower has forwarded.
    Follower(NodeId, QueryId, ForwardedQuery),
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Opens a node from its newest snapshot, and applies the decided commands of its log.
    ///
    /// # Errors
    ///
    /// Fails if the log or the archive is unreadable, or acknowledged data is missing or damaged.
    pub fn open(
        config: Config,
        wal: W,
        files: RecoveredFiles,
        machine: M,
    ) -> Result<Node<W, M>, Error<W::Error>> {
        Node::open_stored(config, wal, files.into(), machine)
    }

    /// Like [`open`](Node::open), for a node that never holds a large snapshot in memory. Each
    /// [`Output::Draft`] comes without bytes: the caller runs its [job](Node::snapshot_job), the
    /// [frozen checkpoints](Node::take_frozen_checkpoint), and [spills](Node::take_spill_job).
    pub(crate) fn open_streaming(
        config: Config,
        wal: W,
        files: StoredFiles,
        machine: M,
    ) -> Result<Node<W, M>, Error<W::Error>> {
        let spill = Spill::on(&files);
        let mut node = Node { spill, ..Node::open_stored(config, wal, files, machine)? };
        node.schedule.is_streaming = true;
        node.executor.defer_hashes();
        Ok(node)
    }

    fn open_stored(
        config: Config,
        mut wal: W,
        files: StoredFiles,
        machine: M,
    ) -> Result<Node<W, M>, Error<W::Error>> {
        let state = wal.load().map_err(Error::Log)?;
        wal.admit_members(&config, &state).map_err(Error::Log)?;
        let config = config.with_members_of(&state);
        if !config.is_witness() {
            wal.admit_service(machine.service(), &state).map_err(Error::Log)?;
        }
        let (pace, stored) = (files.pace, files.snapshots.clone());
        let older = files.snapshots.get(1).map(|(slot, _)| Input::Hold(*slot));
        let lacks_state =
            !config.is_witness() && has_dropped_state(&state, &*files.archive, &files.snapshots)?;
        let (mut executor, newest) = match config.is_witness() {
            true => recover_copy(&state, files, machine)?,
            false if lacks_state => recover_without_state(files, machine)?,
            false => recover(&state, files, machine)?,
        };
        check_missing(&state, executor.applied(), &config)?;
        let holds = newest.as_ref().and(older);
        // A snapshot may be ahead of the log's decided slots, or cover damaged slots. In both cases
        // the snapshot replaces the log up to its slot.
        let snapshot = newest.as_ref().map(Offered::slot).filter(|slot| *slot > state.known());
        let first = snapshot.map(Input::Install).into_iter().chain(holds).collect();
        let mut replica = Replica::recover(config, state);
        if wal.is_founding() {
            replica.begin_founding();
        }
        if lacks_state {
            replica.on_snapshots_dropped();
        }
        replica.record_applied(executor.applied(), executor.take_checkpoints());
        let schedule = SnapshotSchedule::new(pace, newest);
        let mut node = Node {
            disk_watch: DiskWatch::new(replica.config().timing.election_ticks),
            replica,
            persister: Persister::new(wal),
            held_snapshots: Vec::new(),
            executor,
            pending_reads: BTreeMap::new(),
            reads: 0,
            forwarded: Forwarded::default(),
            schedule,
            spill: Spill::default(),
            leasing: Leasing::default(),
            deadlines: Deadlines::default(),
            reports: Reports::default(),
            clocks: Clocks::default(),
            time_checks: TimeChecks::default(),
            last_contact: LastContact::default(),
            peer_versions: PeerVersions::default(),
            versions: Versions::default(),
            limits: Limits::default(),
            first,
            observer: Listener::default(),
        };
        node.count_log();
        node.find_bases(stored).map_err(Arc::new)?;
        node.persister.mark_store(node.executor.store_mark());
        // The cuts of the replay were logged when they were first made.
        node.executor.take_cut_causes();
        Ok(node)
    }

    /// Adds an observer for all later actions of this node. Call it before the first event.
    pub fn listen(&mut self, mut observer: Box<dyn Observer + Send>) {
        let (config, state) = (self.replica.config(), self.replica.state());
        let next = self.reached().max(self.replica.decided());
        observer.hear(Observed::Started(config, state, next));
        self.observer.add(observer);
    }

    /// Whether every member is known to support at least this protocol version. A command that the
    /// version introduced may be proposed only while this is true. A member's version is known only
    /// if the member has connected since this node started.
    #[must_use]
    pub fn all_speak(&self, protocol: u16) -> bool {
        self.peer_versions.all(self.replica.config(), protocol)
    }

    /// Converts an event into inputs for the Paxos core, or answers it at once.
    fn admit(
        &mut self,
        event: Event,
        inputs: &mut Vec<Input>,
        outputs: &mut Vec<Output>,
    ) -> Result<(), Arc<ArchiveError>> {
        match event {
            Event::Message(envelope) if self.record_report(&envelope) => (),
            Event::Message(envelope) => {
                self.last_contact.on_message(envelope.from);
                self.on_message(&envelope)?;
                inputs.push(Input::Message(envelope));
            }
            Event::Request(request) => {
                inputs.extend(self.admit_request(self.executor.admit(request), outputs));
            }
            Event::Post(request) => {
                inputs.extend(self.forward(self.executor.admit(request), outputs));
            }
            Event::Query { id, body } => inputs.push(self.route_read(PendingRead::Query(id, body))),
            Event::KeepAlive { client, id } => {
                inputs.push(self.route_read(PendingRead::Alive(client, id)));
            }
            Event::Lease { id, session } => {
                inputs.push(self.route_read(PendingRead::Lease(id, session)))
            }
            Event::End(client) => inputs.extend(self.admit_end(client, outputs)),
            Event::Reset(node) => inputs.push(Input::Reset(node)),
            Event::Tick { elapsed } => {
                inputs.push(Input::Tick { elapsed });
                self.leasing.tick(elapsed);
                self.clocks.tick(elapsed);
                self.tick_time_checks(elapsed);
                self.tick_reports(elapsed);
                self.forwarded.tick(elapsed);
                self.last_contact.tick(elapsed);
                self.last_contact.record_leader(self.replica.leader());
                self.update_space();
                inputs.extend(self.tick_snapshots(elapsed)?);
                inputs.extend(self.tick_retention()?);
                inputs.extend(self.tick_disk(elapsed));
            }
            Event::Clock(time_ms) => self.set_clock(time_ms),
            Event::Skip(count) => inputs.push(Input::Skip(count)),
            Event::Heal => inputs.push(Input::Heal),
            Event::Kept(slot, older) => self.on_snapshot_durable(slot, older, outputs)?,
            Event::Speaks(node, protocol) => {
                if !self.peer_versions.has_connected(node) {
                    self.reports.schedule(node);
                }
                self.peer_versions.record(node, protocol);
            }
            Event::Leave(client) => inputs.extend(self.admit_leave(client)),
            Event::Handover(target) => inputs.push(Input::Handover(target)),
            Event::Change(members) => inputs.push(Input::Change(members)),
            Event::Members(at, members) => inputs.push(Input::Members(at, members)),
        }
        Ok(())
    }

    /// Starts a linearizable read, which is answered once a quorum confirms this node's leadership.
    fn start_read(&mut self, asked: PendingRead) -> Input {
        self.reads += 1;
        self.pending_reads.insert(ReadId(self.reads), asked);
        Input::Read(ReadId(self.reads))
    }

    /// Answers a duplicate request from the session table, and proposes a new request. A request
    /// for an unknown session is refused only after a quorum has confirmed this leader: a deposed
    /// leader may simply not have seen the session yet.
    fn admit_request(&mut self, request: Request, outputs: &mut Vec<Output>) -> Option<Input> {
        let (client, number) = (request.client, request.number);
        let sessions = self.executor.sessions();
        match sessions.outcome(client, number) {
            Outcome::Applied(slot, reply) => {
                let outcome = client::Outcome::Applied(self.reply_to(&request.body, slot, reply));
                outputs.push(Output::Reply { client, number, slot, outcome });
                None
            }
            Outcome::Forgotten => {
                let outcome = client::Outcome::Forgotten;
                outputs.push(Output::Reply { client, number, slot: Slot(0), outcome });
                None
            }
            Outcome::Unknown if sessions.has_ended(client) => {
                outputs.push(Output::Rejected(client, number, Refusal::UnknownSession));
                None
            }
            Outcome::Unknown => {
                let last = sessions.last(client);
                let had_replies = request.low_water > RequestNumber(1);
                let opened = last.is_some() || self.replica.has_request_of(client);
                if had_replies && !opened && self.replica.is_ready() {
                    return Some(self.start_read(PendingRead::Session(client, number)));
                }
                let request = self.limit_request(request, outputs)?;
                let request = self.with_corrected_time(request);
                Some(Input::Propose { request, applied: last.unwrap_or(RequestNumber(0)) })
            }
        }
    }

    /// Handles the notices of the Paxos core, such as decisions, and returns new inputs for it.
    fn on_notices(
        &mut self,
        notices: Vec<Notice>,
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<Input>, Error<W::Error>> {
        let node = self.replica.config().node;
        let (mut inputs, mut posted, mut ends) = (Vec::new(), Vec::new(), Vec::new());
        for notice in notices {
            match notice {
                Notice::Decided(slot, command) => {
                    assert!(!self.replica.lacks_state(), "nothing is applied to a dropped state");
                    self.observer.hear(Observed::Decided(slot));
                    self.apply_decided(slot, command, outputs)?;
                }
                Notice::Queued(client, number) => outputs.push(Output::Queued(client, number)),
                Notice::Rejected(client, number, why) => {
                    outputs.push(Output::Rejected(client, number, refusal(why)));
                }
                Notice::ReadReady(read, index) => {
                    // Decided commands wait while another node's snapshot is written to disk.
                    let is_late = self.executor.applied() < index;
                    assert!(!is_late || self.is_installing(), "a read sees all up to its index");
                    inputs.extend(self.answer(read, is_late.then_some(Rejection::Busy), outputs));
                }
                Notice::ReadRejected(read, why) => {
                    inputs.extend(self.answer(read, Some(why), outputs))
                }
                Notice::Stranded(peer) if self.is_witness() => self.on_witness_stranded(peer),
                Notice::Stranded(peer) => self.on_stranded(peer),
                Notice::Transfer(from, body) => match NodeMessage::decode(&body) {
                    Some(NodeMessage::TransferMessage(message)) => {
                        inputs.extend(self.on_transfer_message(from, message, outputs)?);
                    }
                    Some(NodeMessage::Post(request)) => posted.push(request),
                    Some(NodeMessage::ForwardedQuery(id, query)) => {
                        inputs.push(self.start_read(PendingRead::Follower(from, id, query)));
                    }
                    Some(NodeMessage::Response(id, response)) => {
                        self.on_leader_response(id, response)
                    }
                    Some(NodeMessage::End(client)) => ends.push(client),
                    Some(NodeMessage::WantSnapshot) => inputs.extend(self.propose_snapshot()),
                    Some(NodeMessage::Report(_)) | None => (),
                },
                Notice::Moved(peer, address) => outputs.push(Output::Moved(peer, address)),
                Notice::Rejoined => outputs.push(Output::Rejoined),
                Notice::Replaced(_) => return Err(Error::Replaced(node)),
                Notice::Forgot { by, told, held } => {
                    return Err(Error::Forgot { node, by, told, held });
                }
                Notice::Unadmitted { by, .. } => {
                    let members = self.replica.config().members;
                    return Err(Error::Unadmitted { node, by, members });
                }
                Notice::Differs(difference) => outputs.push(Output::Differs(difference)),
                Notice::Stop(difference) => return Err(Error::Differs(Box::new(difference))),
                Notice::Members(at, members) => outputs.push(Output::Members(at, members)),
                Notice::Removed(since) => return Err(Error::Removed { node, since }),
            }
        }
        let passed = self.executor.take_checkpoints();
        self.replica.record_applied(self.executor.applied(), passed);
        inputs.extend(self.expire_leases());
        inputs.extend(self.propose_set_back_after_restore());
        // The first check ends the cuts by log time alone, so it precedes a wake-up for one.
        inputs.extend(self.propose_time_check());
        inputs.extend(self.propose_due_wakeup());
        inputs.extend(self.propose_activation());
        // Forwarded requests come last, because the commands applied above may include them.
        for request in posted {
            inputs.extend(self.admit_request(request, outputs));
        }
        for client in ends {
            if self.replica.is_leading() {
                inputs.extend(self.admit_end(client, outputs));
            }
        }
        self.answer_forwarded(outputs);
        Ok(inputs)
    }

    fn answer(
        &mut self,
        read: ReadId,
        rejected: Option<Rejection>,
        outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        let asked = self.pending_reads.remove(&read)?;
        self.answer_read(asked, rejected, outputs)
    }

    /// Answers a pending read: adds the output for a client, or returns the message for a follower.
    fn answer_read(
        &mut self,
        asked: PendingRead,
        rejected: Option<Rejection>,
        outputs: &mut Vec<Output>,
    ) -> Option<Input> {
        let why = rejected.map(refusal);
        outputs.push(match (asked, why) {
            (PendingRead::Query(id, _), Some(why)) => Output::Answer { id, result: Err(why) },
            (PendingRead::Query(id, body), None) => {
                Output::Answer { id, result: self.query(&body) }
            }
            (PendingRead::Session(client, number), Some(why)) => {
                Output::Rejected(client, number, why)
            }
            (PendingRead::Session(client, number), None) => {
                let gone = self.executor.sessions().last(client).is_none();
                let why = if gone { Refusal::UnknownSession } else { Refusal::Busy };
                Output::Rejected(client, number, why)
            }
            (PendingRead::Alive(client, _), Some(why)) => {
                Output::Rejected(client, RequestNumber(0), why)
            }
            (PendingRead::Alive(client, id), None) => {
                outputs.extend(self.answer_keep_alive(client, id));
                return None;
            }
            (PendingRead::Lease(id, _), Some(why)) => Output::Left { id, result: Err(why) },
            (PendingRead::Lease(id, session), None) => {
                Output::Left { id, result: self.lease_left(session) }
            }
            (PendingRead::Follower(follower, id, query), why) => {
                let response =
                    if why.is_some() { Response::Refused } else { self.answer_follower(query) };
                return Some(Input::Transfer(
                    follower,
                    NodeMessage::Response(id, response).encode(),
                ));
            }
        });
        None
    }
}

fn refusal(rejection: Rejection) -> Refusal {
    match rejection {
        Rejection::NotLeader(leader) => Refusal::NotLeader(leader),
        Rejection::Busy => Refusal::Busy,
        Rejection::Gap(number) => Refusal::Gap(number),
    }
}
