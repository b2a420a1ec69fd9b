//! Runs a member in this process: its signals and monitoring, and a server on its store.
//!
//! The signals and the monitoring port outlast a server, so that the member can change its store
//! without an exit.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::init::check_founds_nothing;
use super::revive::Own;
use super::startup_report::StartupReport;
use super::{RunArgs, check_log_file, no_failover};
use crate::apps::replay::texts;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::{logging, volume};
use crate::net::{http, tls};
use crate::node::{self, Pace, Storage};
use crate::paxos::{NodeId, Slot, Wal};
use crate::rsm::{Flip, Flipped};
use crate::server::monitoring::{self, Monitor};
use crate::server::transport::listener::listen;
use crate::server::{self, Meter, Server, StartLog};
use crate::services::poll::supervisor;
use crate::services::table;
use crate::storage::archive::DiskArchive;
use crate::storage::wal::{self, Store};
use crate::tools::blocking::Blocking;
use crate::tools::local::journal;
use crate::tools::signals::{self, Hangups};

const LOG_TARGET: &str = "indelible::cli::node";

/// Maximum wait for a node's own host name to resolve. The node then exits, to be restarted.
const DNS_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a member until a signal or an error stops it. `made` is the member's open store, if this
/// process has just created it.
pub(super) fn serve(own: &Own<'_>, made: Option<Store>, args: &RunArgs) -> Result<(), Failure> {
    let process = Process::new()?;
    let runner = Runner::new(own, args, &process)?;
    let opened = runner.prepare(runner.open(made)?)?;
    process.run(&runner, async { Ok(runner.serve(opened).await?) })
}

/// The runtime and the signals of a member's process.
pub(super) struct Process {
    hangups: Hangups,
    runtime: Runtime,
}

/// A member whose flags are checked, and whose monitoring port answers.
pub(super) struct Runner<'a> {
    own: &'a Own<'a>,
    args: &'a RunArgs,
    /// The number of the configuration in the cluster file.
    configuration: u32,
    pub(super) monitor: Monitor,
    reopen_log_file: Arc<Notify>,
    /// The start of the process, or the time at which it has created its store.
    began: Cell<Instant>,
}

/// An open store, and the options that depend on it.
pub(super) struct Opened {
    storage: Storage<Store, DiskArchive>,
    supervision: Option<supervisor::Options>,
}

impl Process {
    pub(super) fn new() -> Result<Process, Failure> {
        // With huge pages, one written byte of a large table takes 2 MB.
        let _refused = rustix::thread::disable_transparent_huge_pages(true);
        let runtime = crate::cli::runtime()?;
        let hangups = {
            let _inside = runtime.enter();
            Hangups::take().map_err(|error| Failure::system(&error))?
        };
        Ok(Process { hangups, runtime })
    }

    /// Runs `work` to its end. A signal to stop cancels the token `stopping` of the monitor.
    pub(super) fn run(
        self,
        runner: &Runner<'_>,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let Process { hangups, runtime } = self;
        let monitor = &runner.monitor;
        runtime.wait_for(async {
            if let Some(tls) = monitor.tls.clone() {
                signals::on_hangup(move || tls.renew()).map_err(|error| Failure::system(&error))?;
            }
            let stop = signals::node_stop_signal(hangups, Arc::clone(&runner.reopen_log_file));
            let stop = stop.map_err(|error| Failure::system(&error))?;
            let stopping = async {
                stop.await;
                monitor.stopping.cancel();
                std::future::pending().await
            };
            tokio::select! {
                // In this order, systemd learns of a stop even if the work ends at once.
                biased;
                () = stopping => unreachable!("only the work ends the process"),
                never = monitor.clone().run(None) => match never {},
                ended = work => ended,
            }
        })
    }
}

impl<'a> Runner<'a> {
    pub(super) fn new(
        own: &'a Own<'a>,
        args: &'a RunArgs,
        process: &Process,
    ) -> Result<Runner<'a>, Failure> {
        let Own { cluster, named, node, store } = *own;
        logging::name_node(node.0);
        volume::warn_if_outside(store);
        // Wrong flags must fail before a store is opened or replaced.
        args.supervisor_options(own)?;
        let tls = tls::installed(&cluster.identity());
        tls.as_ref().map_or(Ok(()), |tls| tls.check_own(node))?;
        server::raise_file_limit();
        let monitor = Monitor {
            node,
            cluster: cluster.short_name().to_owned(),
            service: table::of(cluster).name,
            store: store.to_owned(),
            tls,
            meter: Meter::default(),
            stopping: CancellationToken::new(),
        };
        if let Some(address) = &args.http {
            let _inside = process.runtime.enter();
            let serving = monitor.clone().serve_on_thread(open_http(address)?);
            serving.map_err(|error| Failure::system(&error))?;
        }
        args.log_file.as_deref().map_or(Ok(()), check_log_file)?;
        let configuration = named.configuration()?;
        let began = Cell::new(*crate::cli::PROCESS_START);
        Ok(Runner { own, args, configuration, monitor, reopen_log_file: Arc::default(), began })
    }

    /// Opens the member's store. `made` is its open log, if this process has just created it.
    pub(super) fn open(
        &self,
        made: Option<Store>,
    ) -> Result<Storage<Store, DiskArchive>, node::Error<wal::Error>> {
        let Own { cluster, node, store, .. } = *self.own;
        match made {
            Some(wal) => {
                // The wait for the peers' permission to create a store is no part of its recovery.
                self.began.set(Instant::now());
                Storage::beside(store, wal)
            }
            None => Storage::open_as(store, &cluster.identity(), node),
        }
    }

    /// Checks an open store against the flags, and applies them to it.
    ///
    /// A founding store may still be replaced, so the process must not take it for evidence of its
    /// cluster: it would refuse the real members.
    pub(super) fn prepare(
        &self,
        mut storage: Storage<Store, DiskArchive>,
    ) -> Result<Opened, Failure> {
        let Own { cluster, node, store, .. } = *self.own;
        let incarnation = storage.wal.identity().incarnation;
        self.own.named.keep_to_store(cluster, store, node, incarnation)?;
        check_founds_nothing(self.own, &storage.wal)?;
        storage.wal.set_commit_mode(self.args.commit.mode())?;
        let mut supervision = self.args.supervisor_options(self.own)?;
        if let (Some(supervision), Some(address)) = (&mut supervision, storage.wal.own_address())
            && supervision.address.is_empty()
        {
            supervision.address = String::from_utf8_lossy(&address).into_owned();
        }
        self.own.record_start();
        self.monitor.meter.record_open_store(Store::replaced_at(store));
        if let Some(line) = no_failover(cluster) {
            tracing::warn!(target: LOG_TARGET, "{line}");
        }
        if cluster.witnesses().contains(&node) && self.args.log_file.is_some() {
            let line = "--log-file will stay empty because a witness does not execute commands";
            tracing::warn!(target: LOG_TARGET, "{line}");
        }
        Ok(Opened { storage, supervision })
    }

    /// Runs a server until a signal or an error stops it. The store is closed afterwards.
    pub(super) async fn serve(&self, opened: Opened) -> Result<(), server::Error<wal::Error>> {
        let Opened { storage, supervision } = opened;
        let Own { cluster, node, .. } = *self.own;
        // Each node flips a different bit, so that no two nodes reach the same wrong state.
        let flip = self.args.corrupt_at.map(|at| Flip { at: Slot(at), bit: (node.0 % 8) as u8 });
        let machine = Flipped::new((table::of(cluster).machine)(), flip);
        let report = StartupReport::new(node, &storage.wal);
        let server = self.server(&storage, report.is_some());
        let reporting = async {
            if let Some(report) = report {
                report.print(&self.monitor.meter).await;
            }
            std::future::pending().await
        };
        let beside = async {
            match supervision {
                Some(supervision) => supervisor::run(cluster, supervision).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = server.run(storage, machine, self.monitor.stopping.cancelled()) => ended?,
            () = beside => unreachable!("the supervisor never ends"),
            () = reporting => unreachable!("the node keeps running after the report"),
        }
        self.own.record_stop();
        Ok(())
    }

    fn server(&self, storage: &Storage<Store, DiskArchive>, has_report: bool) -> Server<'a> {
        let args = self.args;
        let service = table::of(self.own.cluster);
        let line_of = service.line_of;
        let recording = args.record_for_replay.then(|| journal::trace_path(self.own.store));
        let options = server::Options {
            address: args.address.clone(),
            allow_faults: args.faults.allow_faults,
            skip_slots: args.faults.leave_slot_empty.iter().copied().map(Slot).collect(),
            log_file: args.log_file.clone().map(|path| (path, line_of)),
            trace: recording.or_else(|| args.trace.clone()),
            loss: args.faults.lossy.loss(),
            pace: Pace {
                snapshot_slots: args.snapshot_every,
                margin_slots: args.margin_slots,
                witness_log_slots: args.witness_log_limit,
                ..Pace::default()
            },
            ..server::Options::of(storage)
        };
        let is_watched = has_report || args.http.is_some() || monitoring::is_under_systemd();
        let server = Server::new(self.own.cluster, options)
            .configuration(self.configuration)
            .clients_per_address(args.clients_per_address)
            .log_bytes(args.log_bytes)
            .member_commands(service.is_from_supervisor)
            .min_free(args.min_free)
            .scripted(args.script.scripted)
            .cut_links(args.script.cut_link.iter().copied().map(NodeId).collect())
            .reopen_log_file(Arc::clone(&self.reopen_log_file))
            .trace_at_once(args.trace_at_once || args.record_for_replay)
            .trace_texts(args.record_for_replay.then(|| texts::for_replay(service)))
            .meter(is_watched.then(|| self.monitor.meter.clone()))
            .listen(args.listen.clone())
            .start_log(StartLog { began: self.began.get(), recovery: storage.wal.recovery() })
            .dns_timeout(DNS_TIMEOUT);
        match self.monitor.tls.clone() {
            Some(tls) => server.tls(Some(tls)),
            None if self.own.named.is_tls_off() => server.tls(None),
            // Without the opt-out, the server stays on loopback.
            None => server,
        }
    }
}

/// Binds the `--http` port for metrics and health checks.
fn open_http(address: &str) -> Result<TcpListener, Failure> {
    let refused = |error| Failure::new(Status::Unavailable, format!("--http: {error}"));
    let listener = listen(address).map_err(refused)?;
    let own = listener.local_addr().map_err(|error| Failure::system(&error))?;
    if !own.ip().is_loopback() {
        tracing::warn!(
            target: LOG_TARGET,
            "this node's metrics are exposed to anyone who can reach {own} (--http {address})"
        );
    }
    tracing::info!(target: LOG_TARGET, "serving metrics at {}/metrics", http::url(own));
    Ok(listener)
}
