//! The live demo: a web page shows the disks and messages of five nodes, and injects faults.
//!
//! `links` decides which messages are dropped. `summary` describes the cluster in a sentence.
//! `check` audits the disks, and `pre_votes` folds the repetitions of a pre-vote.

mod check;
mod links;
mod pre_votes;
mod summary;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::trace_reader::TraceReader;
use super::{Error, Options, harness};
use crate::apps::master::termination_signal;
use crate::apps::replay::recorder::{DOWN, Recorder};
use crate::apps::replay::trace_file::Event;
use crate::apps::replay::unsent;
use crate::apps::web::button_key::ButtonKey;
use crate::apps::web::guard::Guard;
use crate::apps::web::live::{self, EventKind, Feed, KeyEvent, NodeState, Press, State};
use crate::apps::web::site;
use crate::net::http;
use crate::node::trace::annotation::{Annotation, Fault};
use crate::node::trace::{Line, Sent, Written};
use crate::paxos::{NodeId, Slot};
use crate::storage::wal::Store;
use crate::text::shell;
use crate::tools::blocking::Blocking;
use crate::tools::load::storm::Storm;
use crate::tools::local::journal::now_us;
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;
use crate::tools::local::{self, LocalCluster};
use crate::wire::client::Order;
use links::Links;
use pre_votes::PreVotes;

const LOG_TARGET: &str = "indelible::demo::live";

const NODES: u16 = 5;

const CLIENTS: usize = 4;

/// Interval between reads of the nodes' trace files.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The delay, in microseconds, after which an event is assumed to be in its trace file.
const TRACE_DELAY_US: u64 = 5_000;

/// Maximum moments per refresh, enough for an election. Above it, the page gets one summary.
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
    pre_votes: PreVotes,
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
    let mut interrupted = std::pin::pin!(termination_signal()?);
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
    let address = listener.local_addr()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    thread::Builder::new().name("site".to_owned()).spawn(move || {
        let served = runtime.wait_for(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let routes = live::routes(Arc::clone(&feed));
            let on_tab = move |tab: site::Tab, headers| {
                let may_press = live::may_press(tab.from.ip(), address, &headers);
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
            pre_votes: PreVotes::default(),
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
        let flags = [format!("--trace={}", path.display()), "--trace-at-once".to_owned()];
        self.cluster.set_flags_of(node, &flags.each_ref().map(String::as_str));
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
            self.cluster.replace(node)?;
        }
        self.up.insert(node);
        self.links.on_start(node);
        Ok(())
    }

    /// Executes the action of a button pressed on the page.
    async fn on_press(&mut self, press: Press) -> Result<(), Error> {
        let node = |id: u16| Some(NodeId(id)).filter(|_| id < NODES);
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
            Press::Check => {
                self.kill(&all);
                self.check();
                self.start_all()?;
            }
        }
        self.show_state();
        Ok(())
    }

    /// Kills the nodes simultaneously, and records their remaining trace events before the kill.
    fn kill(&mut self, nodes: &[NodeId]) {
        let nodes: Vec<NodeId> = nodes.iter().copied().filter(|it| self.up.contains(it)).collect();
        if nodes.is_empty() {
            return;
        }
        self.cluster.kill_all(&nodes);
        self.read_traces(now_us());
        self.recorder.kill(now_us(), &nodes, "You killed");
        self.add_key_event(EventKind::Fault, format!("You killed {}.", harness::names(&nodes)));
        nodes.iter().for_each(|node| self.mark_down(*node));
    }

    /// Kills a node if it runs, removes its store, and starts it again.
    fn wipe(&mut self, node: NodeId) -> Result<(), Error> {
        self.cluster.wipe(node)?;
        self.read_traces(now_us());
        let sentence = format!("You wiped the disk of node {}.", node.0);
        self.recorder.wipe(now_us(), node, sentence.clone());
        self.add_key_event(EventKind::Fault, sentence);
        self.mark_down(node);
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

    /// Audits the stores of the killed nodes, and shows the result on the page.
    fn check(&mut self) {
        self.show_state();
        let acknowledged = self.storm.acknowledgements();
        match check::run(&self.options.program, &self.cluster, &acknowledged) {
            Ok((headline, details)) => self.feed.prove(&headline, &details),
            Err(Error::Refuted(why)) => self.feed.prove("The check failed.", &why),
            Err(error) => self.feed.prove("The check failed.", &error.to_string()),
        }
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
        self.pre_votes = PreVotes::default();
        self.feed.add_key_event(KeyEvent { t: self.recorder.last_step(), kind, text });
    }

    /// Lists a key event if this trace line completes the recovery of a node.
    fn record_recovery(&mut self, node: NodeId, line: &Line) {
        let what = match line {
            Line::Started(_) if self.crashed.contains(&node) && !self.wiped.contains(&node) => {
                "recovered from its disk"
            }
            Line::Recorded(_, Written::Imported { .. }) if self.wiped.contains(&node) => {
                "recovered from its peers"
            }
            _ => return,
        };
        self.crashed.remove(&node);
        self.wiped.remove(&node);
        self.add_key_event(EventKind::Recovery, format!("Node {} {what}.", node.0));
    }

    /// Passes the trace events of all nodes up to `until_us` to the recorder, in time order.
    fn read_traces(&mut self, until_us: u64) {
        let mut events = Vec::new();
        for (node, trace) in (0..).map(NodeId).zip(&mut self.traces) {
            if let Err(error) = trace.read() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "stopped reading node {}'s trace file: {error}", node.0
                );
                *trace = TraceReader::new(trace.path().with_extension("ended"), false);
            }
            while let Some((us, event)) = trace.events.pop_front_if(|(us, _)| *us <= until_us) {
                events.push((us, node, event));
            }
        }
        events.sort_by_key(|(us, _, _)| *us);
        for (us, node, event) in events {
            let was_leader = self.recorder.leader() == Some(node);
            match event {
                Event::Line(line, _) if self.pre_votes.is_repetition(node, &line) => {
                    if let Some(sentence) = self.pre_votes.take_sentence() {
                        self.recorder.add_sentence(us, sentence);
                    }
                }
                Event::Line(Line::Lost(sent), _) if self.is_stopped_by_bomb(node, &sent) => {
                    if let Some((_, stopped)) = &mut self.bomb {
                        stopped.push(sent);
                    }
                }
                Event::Line(line, details) => {
                    self.recorder.record_detailed(us, node, &line, details.as_ref());
                    self.record_recovery(node, &line);
                }
                // A node gets the settings of all its links again and again. Only a cut is news.
                Event::Annotation(Annotation::Fault(Fault::LinkLoss { to, percent }))
                    if self.recorder.cut_from(node).contains(&to) == (percent == 100) => {}
                Event::Annotation(it) => self.recorder.record_annotation(us, node, &it),
            }
            if !was_leader && self.recorder.leader() == Some(node) {
                self.has_missed_leader = false;
                self.add_key_event(
                    EventKind::Election,
                    format!("Node {} was elected leader.", node.0),
                );
            }
        }
    }

    /// Whether a message that the trace calls lost has never left the node, because of its death.
    fn is_stopped_by_bomb(&self, node: NodeId, sent: &Sent) -> bool {
        self.bomb.as_ref().is_some_and(|(target, _)| *target == node)
            && matches!(&*sent.kind, "Prepare" | "Accept")
            && !self.links.are_cut(node)
    }

    /// Sends the events since the last refresh to the page.
    async fn refresh(&mut self) {
        let until_us = now_us() - TRACE_DELAY_US;
        self.read_traces(until_us);
        for node in self.up.clone() {
            if let Some(status) = self.cluster.ended(node) {
                self.read_traces(now_us());
                let log = self.cluster.log(node);
                let last = log.lines().last().unwrap_or_default();
                let last = last.trim_start_matches("indelible: ");
                let sentence = match (status.code(), self.bomb.take_if(|(it, _)| *it == node)) {
                    (None, Some((_, stopped))) => {
                        format!("Node {} is killed mid-write.{}", node.0, unsent(&stopped))
                    }
                    (Some(code), _) => format!("Node {} exited with status {code}: {last}", node.0),
                    (None, None) => format!("Node {} was killed by a signal.", node.0),
                };
                self.recorder.end(now_us(), &[node], sentence.clone());
                self.add_key_event(EventKind::Fault, sentence);
                self.mark_down(node);
            }
        }
        if self.awaited.take_if(|count| self.storm.acknowledged() >= *count).is_some() {
            // The page leaves slow motion when it reaches this exact caption.
            self.caption("Your message is decided and acknowledged.".to_owned());
        }
        self.links.send_settings(&mut self.cluster, &self.up, &self.paused).await;
        let mut moments = self.recorder.take(until_us);
        let (before, decided_before) = self.last_refresh;
        let decided = self.recorder.decided();
        if moments.len() > MOMENTS_MAX {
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
