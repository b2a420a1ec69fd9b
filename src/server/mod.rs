//! A node as a process: sockets, threads and the real clock around [`Node`].
//!
//! The main thread accepts connections, and reads the sockets of clients. The *event loop* owns the
//! node, reads the clock for it, reads the sockets of peers, and writes to all sockets. Two threads
//! named `node` take turns running that loop, so that the loop continues during a slow commit.
//! Further threads write large batches of replies, persist snapshots, and write the log file and
//! the trace (`output`).
//!
//! The threads share one bounded job queue, a queue to each peer and client, and the node's
//! progress: the applied slot, the leader, and a liveness counter. That counter lets clients leave
//! a node whose disk hangs.
//!
//! | folder | subject |
//! |---|---|
//! | `connection` | accepts and authenticates connections, and serves clients |
//! | [`transport`] | TCP between nodes: handshake, frames, addresses |
//! | `event_loop` | the thread `node`, its job queue, and the snapshot writer |
//! | `membership` | reconfiguration, leadership transfer, joining, replacement of a store |
//! | `output` | the executed log, the trace, and log lines about the node's state |
//! | `stats` | the statistics that a [`Meter`] publishes |
//! | `monitoring` | metrics, health checks and systemd, from these statistics |
//!
//! This file starts and connects the parts. `options` has the settings, and [`Server`].
//! `node_thread` stops the event loop when the server's future is dropped, and `disk_space` watches
//! the free space of the store.
//!
//! **Architecture invariant:** tasks that wait for IO never change the node's state. Only the event
//! loop changes that state. The loop blocks only on the disk, and only briefly.

mod connection;
mod disk_space;
mod event_loop;
pub(crate) mod membership;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod monitoring;
mod node_thread;
mod options;
mod output;
mod stats;
#[cfg(test)]
pub(crate) mod tests;
#[doc(hidden)]
pub mod transport;

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Cluster;
use crate::node::{self, Node, Storage};
use crate::paxos::{Config, Timing, Wal};
use crate::rsm::call::{Call, panic_message};
use crate::rsm::{ArchiveStore, Guard, SnapshotStore, StateMachine};
use crate::storage::archive::DiskArchive;
use crate::storage::wal::{self, Store};
use crate::wire::drop::{Dropper, Loss};
use crate::wire::introduction::Members;
use connection::accept::accept_all;
use connection::bulk_sender::BulkSender;
use connection::limits::ConnectionLimits;
use connection::refusals::Refusals;
use connection::registry::Connections;
use connection::shared_pages::SharedPages;
use event_loop::EventLoop;
use event_loop::jobs::{Job, JobQueue};
use event_loop::peers::Peers;
use event_loop::progress::Progress;
use node_thread::NodeThread;
use output::log_file::LogFile;
use output::log_writer::LogWriter;
use output::slow_snapshots::SlowSnapshots;
use output::trace_file::TraceFile;
use stats::recorder::StatsRecorder;
use transport::address_book::AddressBook;
use transport::incoming::Identity;
use transport::listener;

#[doc(hidden)]
pub use crate::net::limits::raise_file_limit;
#[doc(hidden)]
pub use membership::joining::{ChangeError, change_members};
pub use membership::joining::{JoinError, Newcomer, join};
pub use membership::replacement::format_replacement;
#[doc(hidden)]
pub use options::CLIENTS_PER_ADDRESS;
pub use options::{Options, Server};
#[cfg(feature = "cli")]
pub(crate) use output::log_file::may_be_log;
#[doc(hidden)]
pub use output::log_file::{Error as LogFileError, LineOf};
#[doc(hidden)]
pub use stats::{Callers, Commits, Counts, Histogram};
pub use stats::{Meter, Stats};

#[doc(hidden)]
pub use crate::compat::server::*;

/// The maximum number of client connections at a time. Peers need no limit: each has only one.
#[doc(hidden)]
pub const CLIENTS_MAX: usize = 4096;

/// The maximum number of connections that have not completed their handshake. The limit is separate
/// from that of clients, so that neither kind can starve the other.
#[doc(hidden)]
pub const STRANGERS_MAX: usize = 512;

/// The bounds of the TCP user timeout for connections to members. Within these bounds, the user
/// timeout equals the election timeout, after which a silent member is suspected anyway.
const ACK_TIMEOUT_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(20));

/// The reason why a server stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error<E: std::error::Error> {
    /// The server cannot listen.
    #[error(transparent)]
    Listen(#[from] listener::Error),
    /// The log or the archive failed, or they do not belong together. Trying again does not help.
    #[error(transparent)]
    Node(#[from] node::Error<E>),
    /// The log file or the trace cannot be opened, or is not this node's file.
    #[error(transparent)]
    LogFile(#[from] LogFileError),
    /// The node is not a member of the cluster.
    #[error("node {0} is not in the cluster file")]
    Stranger(u16),
    /// The operating system refused something, or the state machine or the node panicked.
    #[error("{0}")]
    System(#[from] std::io::Error),
}

/// The state that the tasks of a server share.
#[derive(Clone)]
struct Shared {
    identity: Identity,
    book: Arc<AddressBook>,
    allow_faults: bool,
    /// Whether this node is a witness, which has no archive for clients.
    is_witness: bool,
    /// The queue for jobs of clients.
    jobs: JobQueue,
    /// The queue for messages of peers.
    peer_jobs: JobQueue,
    progress: Progress,
    pages: Arc<SharedPages>,
    peers: Arc<Peers>,
    limits: Arc<ConnectionLimits>,
    refusals: Arc<Refusals>,
    loss: Loss,
    /// The number of client connections so far, which seeds the message loss of the next one.
    greeted: Arc<AtomicU64>,
    /// The connected clients.
    connections: Connections,
    /// The service's authorization check for commands.
    guard: Guard,
}

impl Shared {
    /// Returns the injected message loss for one client connection. Each connection gets its own
    /// seed: otherwise a client that reconnects would lose the same replies again.
    fn dropper(&self) -> Dropper {
        let connection = self.greeted.fetch_add(1, Ordering::Relaxed);
        let links_of_clients = u64::from(u16::MAX) + 1;
        self.loss.dropper(u64::from(self.identity.node.0), links_of_clients + connection)
    }
}

/// Runs the member whose store this is, with the usual settings, until `stop` resolves or its log
/// fails. [`Server`] takes other settings, and [`Server::run`] explains what a drop does.
///
/// After [`install`](crate::net::tls::install), the member uses that certificate.
///
/// # Errors
///
/// If the store belongs to another cluster, and in the same cases as [`run`].
pub async fn run_member<M>(
    cluster: &Cluster,
    storage: Storage<Store, DiskArchive>,
    machine: M,
    stop: impl Future<Output = ()>,
) -> Result<(), Error<wal::Error>>
where
    M: StateMachine + Send + 'static,
{
    storage.wal.check_cluster(&cluster.identity()).map_err(node::Error::Log)?;
    run(cluster, Options::of(&storage), storage, machine, stop).await
}

/// Runs a node until `stop` resolves, or its log fails. If the node leads at the end, it first
/// hands over to another member. Settles the log before it returns.
///
/// # Errors
///
/// If the node cannot listen or is not a member, or if its log fails.
#[doc(hidden)]
pub async fn run<W, S, M>(
    cluster: &Cluster,
    options: Options,
    storage: Storage<W, S>,
    machine: M,
    stop: impl Future<Output = ()>,
) -> Result<(), Error<W::Error>>
where
    W: Wal + Send + 'static,
    S: ArchiveStore + SnapshotStore + Clone + 'static,
    M: StateMachine + Send + 'static,
{
    Server::new(cluster, options).run(storage, machine, stop).await
}

/// Returns the address at which the other members reach this one. A node that joined after the
/// cluster file was written has its address in its store.
fn own_address<W: Wal>(
    cluster: &Cluster,
    options: &Options,
    wal: &W,
) -> Result<String, Error<W::Error>> {
    let listed = || cluster.member(options.node).map(|member| member.address.clone());
    let joined = || wal.own_address().map(|it| String::from_utf8_lossy(&it).into_owned());
    let own = options.address.clone().or_else(listed).or_else(joined);
    own.ok_or(Error::Stranger(options.node.0))
}

/// Like [`run`], with a port that is already open.
async fn serve<W, S, M>(
    listener: TcpListener,
    server: Server<'_>,
    storage: Storage<W, S>,
    machine: M,
    stop: impl Future<Output = ()>,
) -> Result<(), Error<W::Error>>
where
    W: Wal + Send + 'static,
    S: ArchiveStore + SnapshotStore + Clone + 'static,
    M: StateMachine + Send + 'static,
{
    let (meter, trace_at_once) = (server.meter.clone(), server.trace_at_once);
    let (min_free, folder) = (server.min_free, storage.wal.folder().map(ToOwned::to_owned));
    let own_address = own_address(server.cluster, &server.options, &storage.wal)?;
    let config = config(&server, &storage.wal);
    let Server { cluster, options, clients_per_address, log_bytes, reopen_log_file, tls, .. } =
        server;
    let files = storage.stored(options.pace)?;
    let Storage { wal, shelf: archive } = storage;
    let service = starting(|| Call::of("service").run(|| machine.service()))?;
    let guard = starting(|| Call::of("guard").run(|| machine.guard()))?;
    let mut node = starting(|| Node::open_streaming(config, wal, files, machine))??;
    node.time_snapshots(Arc::new(SlowSnapshots::new(cluster.election)));
    let config = node.replica().config().clone();
    if config.present().member(config.node).is_none() && !config.has_removed(config.node) {
        return Err(Error::Stranger(config.node.0));
    }
    if let Some(log_bytes) = log_bytes {
        node.keep_log_within(log_bytes);
    }
    let _written_at_the_end = open_trace(&options, trace_at_once, &mut node)?;
    let log_file = open_log_file(&options, &node)?;
    let is_first = node.replica().state().is_fit();
    let recorder = StatsRecorder::start(meter.as_ref(), &mut node);
    tracing::info!(
        node = options.node.0,
        address = listener.local_addr().ok().map(tracing::field::display),
        decided = node.applied().0,
        "listening"
    );
    let identity = Identity {
        cluster: cluster.identity(),
        node: options.node,
        incarnation: options.incarnation,
        members: cluster.members(),
        address: own_address,
    };
    let book = open_book(cluster, &identity, &node).of_service(service).with_tls(tls);
    let book = Arc::new(book.restored_with(node.wal().restored()));
    let (jobs, peer_jobs, inbox) = event_loop::jobs::queue(meter.is_some());
    let snapshot_writer = event_loop::snapshot_writer::start(archive, jobs.clone())?;
    let _watches_the_space =
        folder.map(|it| disk_space::start(it, min_free, jobs.clone())).transpose()?;
    let (publisher, progress) = event_loop::progress::channel(node.applied());
    let present = config.present().seats.into_iter().map(|member| member.id);
    let peers = Peers::new(present, identity.clone(), options.loss, Arc::clone(&book));
    let peers = Arc::new(peers);
    let (ended, end) = oneshot::channel();
    let (election, pages, network) = (cluster.election, Arc::clone(&book), Arc::clone(&peers));
    let answers = BulkSender::start()?;
    let own_jobs = jobs.clone();
    let connections = Connections::default();
    let connected = connections.clone();
    let thread = NodeThread::spawn(jobs.clone(), move || {
        let node = (node, snapshot_writer);
        let event_loop = EventLoop::new(node, inbox, network, publisher, pages, election, answers);
        let event_loop = event_loop.with_connections(connected);
        let outcome = event_loop::threads::run(event_loop.with_recorder(recorder), own_jobs)?;
        // A send error means that the server is already shutting down.
        let _ = ended.send(outcome);
        std::io::Result::Ok(())
    })?;
    let log_writer =
        LogWriter::start(log_file, jobs.clone(), progress.applied.clone(), reopen_log_file)?;
    let limits = Arc::new(ConnectionLimits::new(cluster.nodes.len() - 1, clients_per_address));
    let (allow_faults, loss, greeted) = (options.allow_faults, options.loss, Arc::default());
    let is_witness = config.is_witness();
    let shared = Shared {
        pages: Arc::new(SharedPages::new(jobs.clone(), progress.applied.clone())),
        identity,
        book,
        allow_faults,
        is_witness,
        jobs,
        peer_jobs,
        progress,
        peers,
        limits,
        refusals: Arc::default(),
        loss,
        greeted,
        connections,
        guard,
    };
    let _asks_for_a_vote = config.is_learner(config.node).then(|| {
        AbortOnDropHandle::new(tokio::spawn(membership::joining::ask_for_vote(
            shared.clone(),
            cluster.clone(),
        )))
    });
    let stop = membership::leadership_transfer::then_hand_over(stop, &shared, cluster.election);
    if let Some(meter) = meter {
        meter.watch_callers(&shared.limits, &shared.refusals);
    }
    let outcome = accept_until_end(listener, &shared, is_first, log_writer, end, stop).await;
    thread.join()?;
    outcome
}

/// Runs a step of the start that calls the state machine, and turns a panic into an error.
fn starting<T>(step: impl FnOnce() -> T) -> std::io::Result<T> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|payload| panicked("the node's start", &*payload))
}

fn panicked(who: &str, payload: &(dyn Any + Send)) -> std::io::Error {
    std::io::Error::other(format!("{who} panicked: {}", panic_message(payload)))
}

/// Accepts connections until `stop` resolves or a fatal error occurs: the log fails, the log file
/// contradicts the log, or a peer knows another store of this node.
async fn accept_until_end<E: std::error::Error>(
    listener: TcpListener,
    shared: &Shared,
    is_first: bool,
    mut log_writer: LogWriter,
    mut end: oneshot::Receiver<Result<(), node::Error<E>>>,
    stop: impl Future<Output = ()>,
) -> Result<(), Error<E>> {
    let refusal = tokio::select! {
        () = accept_all(listener, shared.clone()) => unreachable!("accepting never ends"),
        outcome = &mut end => return Ok(outcome.unwrap_or(Ok(()))?),
        error = log_writer.wait_for_error() => Some(Error::LogFile(error)),
        error = membership::disowned::error(shared, is_first) => Some(Error::Node(error)),
        () = stop => None,
    };
    if refusal.is_none() {
        log_writer.finish().await;
    }
    // The event loop settles the log and ends, unless it has already ended. An error of the log
    // takes precedence over all other errors.
    let _ = shared.jobs.push_now(Job::Stop);
    end.await.unwrap_or(Ok(()))?;
    refusal.map_or(Ok(()), Err)
}

/// Fills the address book from the disk: the members' addresses, and the newest store of each.
fn open_book<W: Wal, M: StateMachine>(
    cluster: &Cluster,
    me: &Identity,
    node: &Node<W, M>,
) -> AddressBook {
    let silence = cluster.election.clamp(ACK_TIMEOUT_RANGE.0, ACK_TIMEOUT_RANGE.1);
    let first = node.wal().first_members().map(Members);
    let book = AddressBook::new(&cluster.nodes).began_with(first).give_up_after(silence);
    book.set_versions(node.service_versions());
    book.set_needs_time_checks(node.executor().needs_time_checks());
    let state = node.replica().state();
    if let Some((_, members)) = state.members() {
        book.enter(members);
    }
    book.record_own_address(me.node, me.incarnation, &me.address);
    for (peer, store) in state.incarnations() {
        book.record(peer, store);
    }
    for (peer, address) in state.moved() {
        book.record_address(peer, &String::from_utf8_lossy(address));
    }
    book
}

/// Opens the trace, if one is configured, and registers it as the node's observer.
fn open_trace<W: Wal, M: StateMachine>(
    options: &Options,
    at_once: bool,
    node: &mut Node<W, M>,
) -> Result<Option<TraceFile>, LogFileError> {
    let Some(path) = &options.trace else { return Ok(None) };
    if at_once {
        node.listen(output::trace_file::write_at_once(path)?);
        return Ok(None);
    }
    let trace = TraceFile::open(path)?;
    node.listen(trace.observer());
    Ok(Some(trace))
}

/// Opens the log file, if one is configured. Before the node serves clients, the file is compared
/// with the entries that the node has executed.
fn open_log_file<W: Wal, M: StateMachine>(
    options: &Options,
    node: &Node<W, M>,
) -> Result<Option<LogFile>, LogFileError> {
    let Some((path, line_of)) = &options.log_file else { return Ok(None) };
    let mut log = LogFile::open(path, *line_of)?;
    while log.is_ahead() && log.next() < node.applied() {
        match node.raw_entries(log.next(), event_loop::PAGE_BYTES) {
            Ok((next, entries)) => log.take(next, &entries)?,
            Err(first) => log.skip_to(first)?,
        }
    }
    if log.next() > node.applied() {
        let (path, next) = (path.display(), log.next());
        tracing::warn!("the log file {path} begins at slot {next}, which is not yet executed here");
    }
    Ok(Some(log))
}

fn config(server: &Server<'_>, wal: &impl Wal) -> Config {
    let Server { cluster, options, configuration, .. } = server;
    let timing = Timing::from_election(cluster.election.as_millis() as u64);
    let mut config = Config::new(options.node, options.incarnation, cluster.members(), timing);
    config.witnesses = cluster.witnesses();
    if *configuration > 0
        && let Some(first) = wal.first_members()
    {
        config.members = first.len() as u16;
        config.witnesses =
            first.into_iter().filter(|(_, is_witness)| *is_witness).map(|(node, _)| node).collect();
    }
    config.seed = fastrand::u64(..);
    config.skip_slots = options.skip_slots.clone();
    config.skips_in_any_view = true;
    config.address = options.address.clone().map(Bytes::from);
    config
}
