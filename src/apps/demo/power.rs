//! The demonstration of a power failure: nodes lose everything that they have not fsynced.
//!
//! With honest disks, no acknowledged message may be lost. The control then repeats the failure
//! with disks that ignore fsync, and must lose messages. This shows that the demo can see a loss.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use super::harness::{DemoHarness, names, print_introduction, replicas, wait_until};
use super::{Error, Options, final_check, proof, refuted};
use crate::apps::master::counted;
use crate::paxos::{AcceptorState, NodeId};
use crate::storage::wal::Contents;
use crate::text;
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::LocalCluster;
use crate::tools::local::power::{Disks, LostData};
use crate::tools::stopped_store::Messages;
use crate::wire::drop::Loss;

const NODES: u16 = 5;

/// The number of messages that the clients send before a power failure.
const MESSAGES: usize = 100;

/// How long the disks stall before the power fails. A node that replied before its fsync would use
/// this time to acknowledge messages that no disk holds.
const STALL: Duration = Duration::from_millis(200);

/// Runs the demo and describes it on `out`. `seed` selects the followers that lose power with the
/// leader. Must run on the main thread, which has attached the disks, inside a `LocalSet`.
///
/// # Errors
///
/// If a cluster cannot be created or does not recover, if honest disks lose an acknowledged
/// message, or if the control loses none.
pub(crate) async fn play(
    options: &Options,
    seed: u64,
    disks: &Disks,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let demo = PowerDemo { options, disks };
    let outcome = demo.run(seed, out).await;
    // Any other error is then only a consequence of this one.
    disks.check()?;
    outcome
}

struct PowerDemo<'d> {
    options: &'d Options,
    disks: &'d Disks,
}

impl PowerDemo<'_> {
    async fn run(&self, seed: u64, out: &mut dyn Write) -> Result<(), Error> {
        print_introduction(out, NODES, self.options.commit)?;
        writeln!(
            out,
            "The demo copies each file when a node fsyncs it. A power failure restores these \
             copies.\nThis shows that acknowledged messages survive the loss of all unsynced file \
             contents;\nit does not roll back directory entries or tear sectors."
        )?;
        self.run_with_honest_disks(seed, out).await?;
        self.run_control(out).await
    }

    async fn run_with_honest_disks(&self, seed: u64, out: &mut dyn Write) -> Result<(), Error> {
        let mut harness = self.start_cluster(out).await?;
        writeln!(harness.out, "\nStep 1: cut the power to a majority (seed {seed})")?;
        harness.wait_for_acks(MESSAGES).await?;
        let leader = harness.announce_leader().await?;
        let mut victims = replicas(&harness.cluster);
        victims.retain(|node| *node != leader);
        fastrand::Rng::with_seed(seed).shuffle(&mut victims);
        victims.truncate(usize::from(NODES / 2));
        victims.push(leader);
        victims.sort();
        let who = format!("{} (including the leader)", names(&victims));
        self.fail_and_recover(&mut harness, &victims, &who).await?;

        writeln!(harness.out, "\nStep 2: cut the power to all nodes at once")?;
        harness.wait_for_acks(MESSAGES).await?;
        let all = replicas(&harness.cluster);
        self.fail_and_recover(&mut harness, &all, &format!("all {NODES} nodes")).await?;
        final_check::run(harness, self.options, final_check::Table::Omitted).await
    }

    async fn start_cluster<'o>(&self, out: &'o mut dyn Write) -> Result<DemoHarness<'o>, Error> {
        let cluster = LocalCluster::format(self.options.local(NODES))?;
        DemoHarness::open(cluster, Vec::new(), Loss::default(), out).await
    }

    /// Cuts the power to the victims, checks their disks, and restarts them.
    async fn fail_and_recover(
        &self,
        harness: &mut DemoHarness<'_>,
        victims: &[NodeId],
        who: &str,
    ) -> Result<(), Error> {
        writeln!(harness.out, "  Stalling the disks of {who}; fsync no longer returns.")?;
        self.stall(harness, victims).await?;
        harness.cluster.kill_all(victims);
        let in_flight = counted(harness.storm.unacknowledged(), "message");
        writeln!(harness.out, "  The power fails; {in_flight} in flight.")?;
        for victim in victims {
            let store = harness.cluster.store(*victim);
            // `check_victims` reports an unreadable store.
            let read_log = || Some(Contents::read(&store).ok()?.state());
            let before = read_log();
            let lost = self.disks.roll_back(&store)?;
            let records =
                before.zip(read_log()).map(|(before, after)| lost_records(&before, &after));
            writeln!(harness.out, "  Node {} lost {}.", victim.0, describe(&lost, records))?;
        }
        self.check_victims(harness, victims)?;
        harness.restart(victims).await
    }

    /// Stalls the victims' disks while the clients keep sending.
    async fn stall(&self, harness: &DemoHarness<'_>, victims: &[NodeId]) -> Result<(), Error> {
        let stores = || victims.iter().map(|node| harness.cluster.store(*node));
        self.disks.stall(stores());
        // On a busy machine, the next fsync may be far off. Nodes that never call fsync just keep
        // acknowledging messages.
        let enough = harness.storm.acknowledged() + MESSAGES;
        wait_until("the nodes have stopped writing to their disks", || {
            let is_waiting = stores().any(|store| self.disks.faults(&store).has_waiting_call);
            Ok(is_waiting || harness.storm.acknowledged() >= enough)
        })
        .await?;
        tokio::time::sleep(STALL).await;
        Ok(())
    }

    /// Checks that each acknowledged message can still be on a majority of the disks. This must
    /// precede the restart, after which the victims would fetch lost messages from their peers.
    fn check_victims(&self, harness: &DemoHarness<'_>, victims: &[NodeId]) -> Result<(), Error> {
        let mut stores = Vec::new();
        for victim in victims {
            stores.push(self.read_store(&harness.cluster, *victim)?);
        }
        // The store of a running node cannot be read, so it is assumed to hold every message.
        let survivors = usize::from(NODES) - victims.len();
        let quorum = harness.cluster.cluster().quorum();
        let mut lost = acknowledged_lines(harness);
        lost.retain(|line| count_holders(&stores, line) + survivors < quorum);
        match lost.first() {
            None => Ok(()),
            Some(example) => Err(refuted(format!(
                "the power failure left {} on fewer than {quorum} disks, such as \"{example}\"",
                counted(lost.len() as u64, "acknowledged message")
            ))),
        }
    }

    /// Cuts the power to a new cluster whose disks ignore fsync, and shows what is lost.
    async fn run_control(&self, out: &mut dyn Write) -> Result<(), Error> {
        writeln!(out, "\nControl: a new cluster on broken disks, which is EXPECTED to lose data")?;
        let mut harness = self.start_cluster(out).await?;
        let all = replicas(&harness.cluster);
        self.disks.ignore_syncs(all.iter().map(|node| harness.cluster.store(*node)));
        writeln!(
            harness.out,
            "  The first message is acknowledged. From now on, the disks ignore fsync."
        )?;
        harness.wait_for_acks(MESSAGES).await?;
        harness.cluster.kill_all(&all);
        writeln!(harness.out, "  The power fails on all {NODES} nodes. Reading their disks.")?;
        let mut stores = Vec::new();
        for node in all {
            self.disks.roll_back(&harness.cluster.store(node))?;
            match self.read_store(&harness.cluster, node) {
                Ok(messages) => stores.push(messages),
                Err(_) => writeln!(
                    harness.out,
                    "  The store of node {} is unreadable, which does not count as a loss.",
                    node.0
                )?,
            }
        }
        // An acknowledged message must be on at least one disk of every majority. A smaller set of
        // disks may lack it although nothing is lost.
        if stores.len() < harness.cluster.cluster().quorum() {
            return Err(refuted("the control is inconclusive, because most stores are unreadable"));
        }
        let mut lost = acknowledged_lines(&harness);
        let total = lost.len();
        lost.retain(|line| count_holders(&stores, line) == 0);
        let Some(example) = lost.first() else {
            return Err(refuted("the control lost no message, so the demo may not detect a loss"));
        };
        writeln!(
            harness.out,
            "  {} of the {total} acknowledged messages are gone: they are on no disk.\n  One of \
             them is \"{example}\" (slot, client and text).",
            lost.len()
        )?;
        if self.options.keep {
            writeln!(harness.out, "  The stores are in {}.", harness.cluster.folder().display())?;
        }
        writeln!(
            harness.out,
            "\nResult: honest disks lost no acknowledged message. Broken disks lost {}, as \
             expected.",
            lost.len()
        )?;
        Ok(())
    }

    /// Returns the decided and accepted messages in the store of a dead node.
    fn read_store(&self, cluster: &LocalCluster, node: NodeId) -> Result<BTreeSet<String>, Error> {
        Messages::read(&cluster.store(node)).map(|found| proof::lines(found.held)).map_err(|why| {
            let node = node.0;
            refuted(format!(
                "the store of node {node} is unreadable after the power failure: {why}"
            ))
        })
    }
}

/// Returns the acknowledged messages as `inspect` prints them, in the order of acknowledgment.
fn acknowledged_lines(harness: &DemoHarness<'_>) -> Vec<String> {
    harness.storm.acknowledgements().iter().map(Acknowledgement::line).collect()
}

fn count_holders(stores: &[BTreeSet<String>], line: &str) -> usize {
    stores.iter().filter(|store| store.contains(line)).count()
}

/// Names the promise, the votes and the fetched commands that only the first log contains.
fn lost_records(before: &AcceptorState, after: &AcceptorState) -> Vec<String> {
    let promise = before.promised().filter(|ballot| Some(*ballot) > after.promised());
    let mut lost = Vec::from_iter(promise.map(|ballot| format!("promise of ballot {ballot}")));
    let gone = before.votes(after.trimmed()).filter(|(slot, vote)| after.vote(*slot) != Some(vote));
    let (voted, fetched): (Vec<_>, Vec<_>) = gone.partition(|(_, vote)| vote.ballot.is_some());
    for (noun, gone) in [("vote", voted), ("fetched command", fetched)] {
        let slots = Vec::from_iter(gone.iter().map(|(slot, _)| slot.0));
        let runs = slots.chunk_by(|slot, next| slot + 1 == *next);
        let ranges =
            Vec::from_iter(runs.map(|run| text::inclusive(run[0]..run[run.len() - 1] + 1)));
        match slots.len() {
            0 => (),
            1 => lost.push(format!("{noun} for slot {}", slots[0])),
            _ => lost.push(format!("{noun}s for slots {}", ranges.join(", "))),
        }
    }
    lost
}

/// Describes a loss. `records` is `None` if the write-ahead log could not be read.
fn describe(lost: &LostData, records: Option<Vec<String>>) -> String {
    if lost.files.is_empty() {
        return "nothing, because it had no unsynced data".to_owned();
    }
    let files: Vec<String> = lost.files.iter().map(|file| file.display().to_string()).collect();
    let bytes = format!("{} in {}", counted(lost.bytes, "unsynced byte"), files.join(", "));
    match records.as_deref() {
        None => bytes,
        Some([]) => format!("{bytes}, but no promise or vote"),
        Some(records) => format!("its unsynced {}", records.join(" and ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Command, Record, Run, Slot, testing};

    /// Fails if a surviving record is named, if a range is off by one, if an older vote in the same
    /// slot hides a loss, or if an unreadable log counts as one that has lost no vote.
    #[test]
    fn a_loss_names_only_the_missing_records() {
        let accepted = |round, first, count| {
            let ballot = testing::ballot(round, 0);
            let first = Slot(first);
            Record::Accepted(Run {
                ballot,
                after: first,
                first,
                commands: vec![Command::Noop; count],
            })
        };
        let synced = AcceptorState::replay([accepted(1, 0, 2)]);
        let lost = LostData { bytes: 9, files: vec!["log/db".into()] };
        let learned = Record::Learned { first: Slot(2), commands: vec![Command::Noop] };
        for (unsynced, expected) in [
            (accepted(1, 2, 3), "its unsynced votes for slots 2-4"),
            (accepted(2, 1, 1), "its unsynced promise of ballot 2.0 and vote for slot 1"),
            (learned, "its unsynced fetched command for slot 2"),
            (Record::Decided(Slot(2)), "9 unsynced bytes in log/db, but no promise or vote"),
        ] {
            let before = AcceptorState::replay([accepted(1, 0, 2), unsynced]);
            assert_eq!(describe(&lost, Some(lost_records(&before, &synced))), expected);
        }
        assert_eq!(describe(&lost, None), "9 unsynced bytes in log/db");
    }
}
