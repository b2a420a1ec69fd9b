//! The live demo: a web page shows the disks and messages of five nodes, and injects faults.
//!
//! `links` decides which messages are dropped. `summary` describes the cluster in a sentence.
//! `check` audits the disks, and `traces` records what the nodes do and how they exit.

mod check;
mod links;
mod summary;
mod traces;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::trace_reader::TraceReader;
use super::{Error, Options, harness};
use crate::apps::replay::recorder::{DOWN, Recorder};
use crate::apps::web::button_key::ButtonKey;
use crate::apps::web::guard::Guard;
use crate::apps::web::live::{self, EventKind, Feed, KeyEvent, NodeState, Press, State};
use crate::apps::web::site;
use crate::net::http;
use crate::node::trace::Sent;
use crate::paxos::{NodeId, Slot};
use crate::storage::wal::Store;
use crate::text::shell;
use crate::threads;
use crate::tools::blocking::Blocking;
use crate::tools::load::storm::Storm;
use crate::tools::local::journal::now_us;
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;
use crate::tools::local::process::path_flag;
use crate::tools::local::{self, LocalCluster};
use crate::tools::signals::stop_signal;
use crate::wire::client::Order;
use links::Links;

const LOG_TARGET: &str = "indelible::demo::live";

const NODES: u16 = 5;

const CLIENTS: usize = 4;

/// Interval between reads of the nodes' trace files.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The delay, in microseconds, after which an event is assumed to be in its trace file.
const TRACE_DELAY_US: u64 = 5_000;

/// Maximum moments per refresh, enough for an election. Above it, the page gets one summary,
/// unless that would hide a key event.
const MOMENTS_MAX: usize = 500;

/// Maximum write buffer per browser tab. The first message to a tab holds the whole recording.
const UNSENT_BYTES_MAX: usize = 16 << 20;

/// The running cluster, and the state that the page displays.
struct Live<'o> {
    options: &'o Options,
    cluster: LocalCluster,
    storm: Storm,
    feed: Arc<Feed>,
    recorder: Recorder,
    /// The trace of each node.
    traces: Vec<TraceReader>,
    starts: u32,
    up: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// The nodes that have exited, and have not recovered yet.
    crashed: BTreeSet<NodeId>,
    /// The nodes whose disks were wiped, and that do not vote again yet.
    wiped: BTreeSet<NodeId>,
    links: Links,
    /// The time up to which the events of all traces are recorded.
    recorded_us: u64,
    /// The step of the newest key event.
    key_step: u64,
    /// The leader that was ordered to kill itself at its next proposal, and the messages that it
    /// has not sent because of that.
    bomb: Option<(NodeId, Vec<Sent>)>,
    /// While the write of "Step through one write" is pending: the number of acknowledgements that
    /// includes it.
    awaited: Option<usize>,
    /// Whether the last button has done nothing because there was no leader.
    has_missed_leader: bool,
    rate: u32,
    /// The time of the last refresh, and the end of the decided slots at that time.
    last_refresh: (Instant, Slot),
}

/// Runs the nodes and their page until a signal ends this process. Must run on the main thread,
/// inside a `LocalSet`.
///
/// # Errors
///
/// If the port is in use, or the cluster cannot be created.
pub async fn play(
    options: &Options,
    listen: SocketAddr,
    out: &mut impl Write,
) -> Result<(), Error> {
    let listener = TcpListener::bind(listen).map_err(|error| Error::Listen(listen, error))?;
    let address = listener.local_addr()?;
    let mut interrupted = std::pin::pin!(stop_signal()?);
    let (feed, ending) = (Arc::new(Feed::default()), CancellationToken::new());
    let (sender, mut presses) = mpsc::unbounded_channel();
    let key = (!address.ip().to_canonical().is_loopback()).then(ButtonKey::random);
    let site = serve(listener, key.clone(), Arc::clone(&feed), sender, ending.clone())?;
    let mut live = Live::open(options, feed)?;
    let (url, fragment) = (http::url(address), key.as_ref().map(ButtonKey::fragment));
    let link = format!("{url}/{}", fragment.unwrap_or_default());
    writeln!(out, "Five nodes are running. Watch them and inject faults at {link}")?;
    if key.is_some() {
        let port = address.port();
        writeln!(
            out,
            "This link contains a key that enables the controls. Anyone who can reach port {port} \
             can watch without the key."
        )?;
    }
    let file = live.cluster.cluster_file();
    writeln!(
        out,
        "To send your own messages, run: {} chat -f {} --name ann",
        shell::program(),
        shell::quote_os(file)
    )?;
    writeln!(out, "Press Ctrl-C to stop the nodes and remove their files.")?;
    out.flush()?;
    let mut ticker = tokio::time::interval(REFRESH_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = &mut interrupted => break,
            Some(press) = presses.recv() => live.on_press(press).await?,
            _ = ticker.tick() => live.refresh().await,
        }
    }
    drop(live);
    ending.cancel();
    // If the server thread panicked, the panic is already logged.
    let _ = site.join();
    Ok(())
}

/// Serves the page from its own thread, because the main thread blocks on child processes.
fn serve(
    listener: TcpListener,
    key: Option<ButtonKey>,
    feed: Arc<Feed>,
    presses: mpsc::UnboundedSender<Press>,
    ending: CancellationToken,
) -> io::Result<JoinHandle<()>> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    threads::spawn("site", move || {
        let served = runtime.wait_for(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let routes = live::routes(Arc::clone(&feed));
            let on_tab = move |tab: site::Tab, headers| {
                let may_press = live::may_press(tab.from.ip(), &headers);
                live::serve_tab(tab, Arc::clone(&feed), presses.clone(), may_press, key.clone())
            };
            let guard = Guard::for_addresses();
            site::serve_tabs(listener, guard, routes, ending, UNSENT_BYTES_MAX, on_tab).await;
            io::Result::Ok(())
        });
        if let Err(error) = served {
            tracing::warn!(target: LOG_TARGET, "stopped serving the live view: {error}");
        }
    })
}

fn fault_or_recovery(is_fault: bool) -> EventKind {
    if is_fault { EventKind::Fault } else { EventKind::Recovery }
}

impl<'o> Live<'o> {
    fn open(options: &'o Options, feed: Arc<Feed>) -> Result<Live<'o>, Error> {
        let mut cluster =
            LocalCluster::format(local::Options { allow_faults: true, ..options.local(NODES) })?;
        cluster.set_flags(&[NO_RESERVE_FLAG]);
        let storm = Storm::start(cluster.cluster(), CLIENTS);
        let rate = 1;
        storm.set_rate(rate);
        let trace =
            |node| TraceReader::new(cluster.folder().join(format!("{node}.trace")), !options.keep);
        let mut live = Live {
            options,
            traces: (0..NODES).map(trace).collect(),
            cluster,
            storm,
            feed,
            recorder: Recorder::new(&[DOWN; NODES as usize]),
            starts: 0,
            up: BTreeSet::new(),
            paused: BTreeSet::new(),
            crashed: BTreeSet::new(),
            wiped: BTreeSet::new(),
            links: Links::default(),
            recorded_us: 0,
            key_step: 0,
            bomb: None,
            awaited: None,
            has_missed_leader: false,
            rate,
            last_refresh: (Instant::now(), Slot(0)),
        };
        live.start_all()?;
        Ok(live)
    }

    fn start_all(&mut self) -> Result<(), Error> {
        harness::replicas(&self.cluster).into_iter().try_for_each(|node| self.start(node))
    }

    /// Starts a node that is down, with a new trace.
    fn start(&mut self, node: NodeId) -> Result<(), Error> {
        if self.up.contains(&node) {
            return Ok(());
        }
        self.starts += 1;
        let path = self.cluster.folder().join(format!("{}-{}.trace", node.0, self.starts));
        let mut flags = vec![path_flag("--trace=", &path), "--trace-at-once".into()];
        // An order would arrive only after the node has sent its first messages.
        let cut = harness::replicas(&self.cluster).into_iter();
        let cut = cut.filter(|peer| self.links.is_cut(node, *peer));
        flags.extend(cut.map(|peer| format!("--cut-link={}", peer.0).into()));
        self.cluster.set_os_flags_of(node, flags);
        let frees = !self.options.keep;
        let old =
            std::mem::replace(&mut self.traces[usize::from(node.0)], TraceReader::new(path, frees));
        if frees {
            // A node's initial trace path is a placeholder, so the file may not exist.
            let _ = fs::remove_file(old.path());
        }
        // A wiped node has no store until a majority has answered it, and may be killed before.
        if Store::exists(&self.cluster.store(node)) {
            self.cluster.start(node)?;
        } else {
            self.read_traces(now_us());
            self.cluster.replace(node)?;
            self.recorder.start_empty(self.recorded_us, node);
        }
        self.up.insert(node);
        self.links.on_start(node);
        Ok(())
    }

    /// Executes the action of a button pressed on the page.
    async fn on_press(&mut self, press: Press) -> Result<(), Error> {
        let node = |id: u16| (id < NODES).then_some(NodeId(id));
        let all = harness::replicas(&self.cluster);
        self.has_missed_leader = false;
        match press {
            Press::Kill(id) => self.kill(&Vec::from_iter(node(id))),
            Press::KillLeader => match self.recorder.leader() {
                Some(leader) => self.kill(&[leader]),
                None => self.has_missed_leader = true,
            },
            Press::KillAll => self.kill(&all),
            Press::Start(id) => {
                if let Some(node) = node(id) {
                    self.start(node)?;
                }
            }
            Press::StartAll => self.start_all()?,
            Press::Pause(id) => self.pause(node(id), true),
            Press::Resume(id) => self.pause(node(id), false),
            Press::CutOff(id) => self.cut(node(id), true),
            Press::Connect(id) => self.cut(node(id), false),
            Press::Wipe(id) => {
                if let Some(node) = node(id) {
                    self.wipe(node)?;
                }
            }
            Press::KillInMidWrite => {
                if let Some(leader) = self.order_leader(Order::Bomb(1)).await {
                    self.bomb = Some((leader, Vec::new()));
                }
            }
            Press::Skip => {
                if let Some(leader) = self.order_leader(Order::Skip(1)).await {
                    let name = leader.0;
                    self.announce(
                        EventKind::Fault,
                        format!("You told node {name} to leave the next log slot empty."),
                    );
                }
            }
            Press::Lose(is_lossy) => {
                self.links.lose(is_lossy, &self.up);
                let what = if is_lossy { "now drop 10% of their" } else { "no longer drop" };
                self.announce(fault_or_recovery(is_lossy), format!("The nodes {what} messages."));
            }
            Press::Rate(rate) => self.set_rate(rate.min(1000)),
            Press::SendOne => self.send_one(),
            Press::Check => self.check()?,
        }
        self.show_state();
        Ok(())
    }

    fn kill(&mut self, nodes: &[NodeId]) {
        let killed = self.kill_processes(nodes);
        if !killed.is_empty() {
            self.recorder.kill(self.recorded_us, &killed, "You killed");
            self.add_key_event(
                EventKind::Fault,
                format!("You killed {}.", harness::names(&killed)),
            );
        }
    }

    /// Kills the running ones of these nodes simultaneously, and returns them. Records all events
    /// before their deaths, but none of the peers' reactions.
    fn kill_processes(&mut self, nodes: &[NodeId]) -> Vec<NodeId> {
        // Some of the nodes may have exited by themselves.
        self.read_traces(now_us());
        let nodes: Vec<NodeId> = nodes.iter().copied().filter(|it| self.up.contains(it)).collect();
        self.cluster.kill_all(&nodes);
        self.read_files();
        if let Some(us) = nodes.iter().map(|node| self.exit_us(*node)).max() {
            self.record_events(us);
        }
        nodes.iter().for_each(|node| self.mark_down(*node));
        nodes
    }

    /// Kills a node if it runs, removes its store, and starts it again.
    fn wipe(&mut self, node: NodeId) -> Result<(), Error> {
        self.kill_processes(&[node]);
        self.cluster.wipe(node)?;
        let sentence = format!("You wiped the disk of node {}.", node.0);
        self.recorder.wipe(self.recorded_us, node, sentence.clone());
        self.add_key_event(EventKind::Fault, sentence);
        self.wiped.insert(node);
        self.start(node)
    }

    fn mark_down(&mut self, node: NodeId) {
        self.bomb.take_if(|(target, _)| *target == node);
        self.up.remove(&node);
        self.crashed.insert(node);
        self.paused.remove(&node);
        self.links.on_end(node);
    }

    fn pause(&mut self, node: Option<NodeId>, is_paused: bool) {
        let Some(node) = node.filter(|node| self.up.contains(node)) else { return };
        let (what, does) = match is_paused {
            true => (self.paused.insert(node), "is paused"),
            false => (self.paused.remove(&node), "has resumed"),
        };
        if !what {
            return;
        }
        if is_paused {
            self.cluster.stop(node);
        }
        self.read_traces(now_us());
        let sentence = format!("Node {} {does}.", node.0);
        self.recorder.pause(now_us(), node, is_paused, sentence.clone());
        self.add_key_event(fault_or_recovery(is_paused), sentence);
        if !is_paused {
            self.cluster.resume(node);
        }
    }

    fn cut(&mut self, node: Option<NodeId>, is_cut: bool) {
        let Some(node) = node else { return };
        self.links.cut(node, is_cut, &self.up);
        let does = if is_cut { "is isolated from its peers" } else { "is connected again" };
        self.announce(fault_or_recovery(is_cut), format!("Node {} {does}.", node.0));
    }

    fn send_one(&mut self) {
        self.set_rate(0);
        // The page switches to slow motion when it receives this exact caption.
        self.caption("You sent one message.".to_owned());
        self.storm.send_one();
        self.awaited = Some(self.storm.acknowledged() + self.storm.unacknowledged() as usize + 1);
    }

    fn set_rate(&mut self, rate: u32) {
        self.rate = rate;
        self.storm.set_rate(rate);
    }

    /// Orders a fault at the leader's next proposal. Keeps the load on, so that a proposal follows.
    async fn order_leader(&mut self, order: Order) -> Option<NodeId> {
        let can_propose = |it: &NodeId| !self.paused.contains(it) && !self.links.are_cut(*it);
        if let Some(leader) = self.recorder.leader().filter(can_propose)
            && self.cluster.order(leader, order).await.is_ok()
        {
            self.set_rate(self.rate.max(1));
            return Some(leader);
        }
        self.has_missed_leader = true;
        None
    }

    /// Kills all nodes, audits their stores, shows the result, and starts all nodes.
    fn check(&mut self) -> Result<(), Error> {
        let mut down = harness::replicas(&self.cluster);
        let killed = self.kill_processes(&down);
        down.retain(|node| !killed.contains(node));
        self.recorder.kill(self.recorded_us, &killed, "The disk check kills");
        // The restarts belong to the check, and would push other events off the list.
        self.crashed.clear();
        self.show_state();
        let acknowledged = self.storm.acknowledgements();
        let report = check::run(&self.options.program, &self.cluster, &acknowledged);
        let mut sentence = format!("You checked the disks. {}", report.result);
        if !down.is_empty() {
            sentence += &format!(" The check also starts {}.", harness::names(&down));
        }
        self.announce(fault_or_recovery(report.is_bad), sentence);
        self.feed.prove(&report.headline(), &report.details, report.is_bad);
        self.start_all()
    }

    fn caption(&mut self, sentence: String) {
        self.read_traces(now_us());
        self.recorder.add_sentence(now_us(), sentence);
    }

    /// Adds a step with this sentence, and lists it as a key event.
    fn announce(&mut self, kind: EventKind, sentence: String) {
        self.caption(sentence.clone());
        self.add_key_event(kind, sentence);
    }

    /// Lists a key event that leads to the newest step.
    fn add_key_event(&mut self, kind: EventKind, text: String) {
        self.key_step = self.recorder.last_step();
        self.feed.add_key_event(KeyEvent { t: self.key_step, kind, text });
    }

    /// Sends the events since the last refresh to the page.
    async fn refresh(&mut self) {
        let until_us = now_us() - TRACE_DELAY_US;
        self.read_traces(until_us);
        if self.awaited.take_if(|count| self.storm.acknowledged() >= *count).is_some() {
            // The page leaves slow motion when it reaches this exact caption.
            self.caption("Your message is decided and acknowledged.".to_owned());
        }
        self.links.send_settings(&mut self.cluster, &self.up, &self.paused).await;
        let mut moments = self.recorder.take(until_us);
        let (before, decided_before) = self.last_refresh;
        let decided = self.recorder.decided();
        // A summary also replaces the steps that are still open.
        let has_key_event = moments.first().is_some_and(|first| first.t <= self.key_step);
        if moments.len() > MOMENTS_MAX && !has_key_event {
            let rate = decided.since(decided_before) as f64 / before.elapsed().as_secs_f64();
            let text = format!(
                "The cluster is deciding {rate:.0} slots per second, too many to show \
                 individually."
            );
            moments = self.recorder.sum_up(until_us, text);
        }
        self.last_refresh = (Instant::now(), decided);
        self.feed.add(&moments);
        self.show_state();
    }

    fn show_state(&self) {
        let state = |node: NodeId| NodeState {
            is_up: self.up.contains(&node),
            is_paused: self.paused.contains(&node),
            is_cut: self.links.are_cut(node),
        };
        let nodes: Vec<NodeState> = (0..NODES).map(NodeId).map(state).collect();
        let (mut summary, is_bad) = summary::of(&nodes, &self.wiped, self.recorder.leader());
        if self.has_missed_leader {
            summary.insert_str(0, "That button needs a leader, so it had no effect. ");
        } else if is_bad && self.awaited.is_some() {
            summary.insert_str(0, "Your message is waiting for a majority. ");
        }
        let (rate, is_lossy) = (self.rate, self.links.is_lossy());
        self.feed.set(State { nodes, rate, is_lossy, news: summary, is_bad });
    }
}
