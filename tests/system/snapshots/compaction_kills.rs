//! Test of kills during log compaction: while a node writes a snapshot, trims its log, or takes
//! part in a state transfer.
//!
//! Each kill (SIGKILL) has a target moment. For a snapshot it is the time while its file has no
//! name yet, and for a trim the moment when a new name appears in `snapshots`. The disk shows
//! whether the kill came in time. For a transfer, one or two nodes stay down until the others have
//! trimmed the slots that they lack. During the transfer the receiver, its source or both are
//! killed. Each cluster is used for several kills. At its end all logs are equal, and no
//! acknowledged message is missing.
//!
//! The test fails if the log is trimmed to a snapshot's slot before the snapshot is durable, or if
//! `restore` omits the sessions.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fastrand::Rng;
use indelible::internals::tools::load::Storm;
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use super::{MODEST_LINK, behind_link};
use crate::support::history::{self, ChatWriter};
use crate::support::{TIMEOUT, TestCluster, final_checks, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("snapshots::compaction_kills::nothing_is_lost_during_log_compaction", kills)]
}

/// The target of a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillTarget {
    /// A node that receives a transfer.
    Receiver,
    /// A node that is writing a snapshot.
    Snapshot,
    /// A node that sends a transfer.
    Source,
    /// A node whose snapshot is durable, and whose log is not trimmed yet.
    Trim,
    /// Both ends of a transfer.
    Both,
    /// A node that has just started and needs a transfer.
    Start,
}

/// The targets in the order in which they are used.
const KILL_TARGETS: [KillTarget; 6] = [
    KillTarget::Receiver,
    KillTarget::Snapshot,
    KillTarget::Source,
    KillTarget::Trim,
    KillTarget::Both,
    KillTarget::Start,
];

/// The number of replicas. Two may lag while a third, which sends a transfer, is killed.
const NODES: u16 = 5;

/// The number of kills after which a new cluster with small disks starts.
const KILLS_OF_A_CLUSTER: u32 = 20;

/// The number of long messages sent while a node is down.
const LONG: u64 = 64;

/// A source keeps its log for a receiver that was killed soon after a transfer, up to three
/// quarters of this limit. The long messages exceed that.
const LOG_BYTES: &str = "--log-bytes=2097152";

/// The number of kills that hit each target, as far as it can be determined.
#[derive(Debug, Default)]
struct Hits {
    kills: u32,
    receiver: u32,
    source: u32,
    both: u32,
    snapshot: u32,
    trim: u32,
}

async fn kills() -> Result<(), Failed> {
    let (started, mut rng) = (Instant::now(), Rng::with_seed(scale::seed()));
    let (mut hits, mut proven) = (Hits::default(), 0);
    while hits.kills < scale::compaction_kills() {
        let until = scale::compaction_kills().min(hits.kills + KILLS_OF_A_CLUSTER);
        proven += play(until, &mut hits, &mut rng).await?;
    }
    eprintln!("ledgers: {hits:?}, {proven} acknowledged, {:.1?}", started.elapsed());
    let transfers = hits.receiver + hits.source + hits.both;
    assert!(transfers > 0, "no kill hit a transfer: {hits:?}");
    let each = [hits.receiver, hits.source, hits.both, hits.snapshot, hits.trim];
    assert!(!scale::soak() || !each.contains(&0), "a kind was never hit: {hits:?}");
    Ok(())
}

/// Runs one cluster until this total number of kills, and returns the number of acknowledged
/// messages.
async fn play(until: u32, hits: &mut Hits, rng: &mut Rng) -> Result<usize, Failed> {
    let mut cluster = TestCluster::formatted(NODES)?;
    cluster.set_flags(&[&history::PACE[..], &[LOG_BYTES]].concat());
    let links = (0..NODES).map(|node| behind_link(&mut cluster, NodeId(node), MODEST_LINK));
    let _links = links.collect::<Result<Vec<_>, _>>()?;
    cluster.up().await?;
    let (storm, writer) = (Storm::start(cluster.cluster(), 4), ChatWriter::new(&cluster));
    let mut play = KillRun { cluster, storm, writer, rng, hits };
    while play.hits.kills < until {
        let aim = KILL_TARGETS[play.hits.kills as usize % KILL_TARGETS.len()];
        match aim {
            KillTarget::Snapshot => play.kill_in_a_snapshot().await?,
            KillTarget::Trim => play.kill_before_a_trim().await?,
            KillTarget::Receiver | KillTarget::Source | KillTarget::Both | KillTarget::Start => {
                play.kill_in_a_transfer(aim).await?;
            }
        }
        play.hits.kills += 1;
        play.come_back().await.map_err(|failed| format!("after a kill, {aim:?}: {failed:?}"))?;
    }
    final_checks::prove(play.storm, &mut play.cluster, TIMEOUT).await
}

struct KillRun<'p> {
    cluster: TestCluster,
    storm: Storm,
    writer: ChatWriter,
    rng: &'p mut Rng,
    hits: &'p mut Hits,
}

impl KillRun<'_> {
    async fn kill_in_a_snapshot(&mut self) -> Result<(), Failed> {
        let store = self.kill_when(|store, _| history::is_being_written(store)).await?;
        self.hits.snapshot += u32::from(history::is_being_written(&store));
        Ok(())
    }

    async fn kill_before_a_trim(&mut self) -> Result<(), Failed> {
        let has_another = |store: &Path, before| history::snapshots(store).pop() > before;
        let store = self.kill_when(has_another).await?;
        self.hits.trim += u32::from(history::owes_a_trim(&store)?);
        Ok(())
    }

    /// Kills a node as soon as `shows` accepts its store, given the newest snapshot at the
    /// beginning. Returns the path of the store.
    async fn kill_when(
        &mut self,
        shows: impl Fn(&Path, Option<u64>) -> bool,
    ) -> Result<PathBuf, Failed> {
        let victim = self.one();
        let store = self.cluster.store(victim);
        let (newest, until) = (history::snapshots(&store).pop(), Instant::now() + TIMEOUT);
        while !shows(&store, newest) {
            if Instant::now() > until {
                return Err(format!("node {victim} takes no snapshots").into());
            }
            // The window for the kill lasts less than a millisecond, so no sleep is short enough.
            tokio::task::yield_now().await;
        }
        self.cluster.kill(victim);
        Ok(store)
    }

    async fn kill_in_a_transfer(&mut self, aim: KillTarget) -> Result<(), Failed> {
        let (stranded, begin) = self.strand().await?;
        let receiver = stranded[0];
        let log_offset = self.cluster.log(receiver).len();
        for node in &stranded {
            self.cluster.start(*node)?;
        }
        let source = if aim == KillTarget::Start {
            self.pause(0..400).await;
            None
        } else {
            self.await_transfer(receiver, begin).await?
        };
        let victims = match (aim, source) {
            (KillTarget::Source, Some(source)) => vec![source],
            (KillTarget::Both, Some(source)) => vec![receiver, source],
            (
                KillTarget::Receiver | KillTarget::Start | KillTarget::Snapshot | KillTarget::Trim,
                _,
            )
            | (_, None) => {
                vec![receiver]
            }
        };
        self.cluster.kill_all(&victims);
        let is_hit = history::ends_in_a_transfer(&self.cluster.log(receiver)[log_offset..]);
        let hit = match victims.as_slice() {
            [_, _] => &mut self.hits.both,
            [one] if *one == receiver => &mut self.hits.receiver,
            _ => &mut self.hits.source,
        };
        *hit += u32::from(is_hit);
        Ok(())
    }

    /// Kills one node, or two one after the other. Waits until the others have trimmed the slots
    /// that the dead nodes lack. Returns the nodes, and the slot above which the others' logs
    /// begin.
    async fn strand(&mut self) -> Result<(Vec<NodeId>, Slot), Failed> {
        let mut nodes = self.cluster.alive();
        self.rng.shuffle(&mut nodes);
        nodes.truncate(self.rng.usize(1..=2));
        for node in &nodes {
            self.cluster.kill(*node);
            // The second node gets more slots, which it can later send to the first.
            final_checks::more(&self.storm, self.rng.usize(10..50), TIMEOUT).await?;
        }
        let end = history::end(&mut self.cluster).await;
        self.writer.say_long(LONG).await?;
        let others = usize::from(NODES) - nodes.len();
        history::all_show(&mut self.cluster, others, |status| status.trimmed > end).await?;
        Ok((nodes, end))
    }

    /// Waits for a transfer, and then a random time. Returns the source, or `None` if the transfer
    /// is over.
    async fn await_transfer(
        &mut self,
        receiver: NodeId,
        begin: Slot,
    ) -> Result<Option<NodeId>, Failed> {
        self.cluster.answers(receiver, TIMEOUT).await?;
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            let Some(status) = self.cluster.status(receiver).await else { continue };
            if status.transfer.is_some() {
                self.pause(0..50).await;
                return Ok(history::source(&mut self.cluster, receiver).await);
            }
            if status.applied > begin {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Err(format!("no transfer to node {receiver} begins").into())
    }

    /// Starts all dead nodes, and waits for the next answer, or until all nodes have caught up.
    async fn come_back(&mut self) -> Result<(), Failed> {
        self.cluster.start_all()?;
        for node in self.cluster.alive() {
            self.cluster.answers(node, TIMEOUT).await?;
        }
        self.storm.next(TIMEOUT).await.ok_or("no answer came any more")?;
        if self.rng.bool() {
            let end = history::end(&mut self.cluster).await;
            let nodes = usize::from(NODES);
            history::all_show(&mut self.cluster, nodes, |status| status.applied >= end).await?;
        }
        Ok(())
    }

    fn one(&mut self) -> NodeId {
        let alive = self.cluster.alive();
        alive[self.rng.usize(..alive.len())]
    }

    async fn pause(&mut self, millis: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.u64(millis))).await;
    }
}
