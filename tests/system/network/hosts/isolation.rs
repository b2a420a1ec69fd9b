//! Tests of links that are cut under load, and healed again: one link at a time, one direction
//! alone, and the three patterns of partial connectivity by Ng et al. (*Omni-Paxos*).
//!
//! Nodes that can reach a quorum go on, and the others decide nothing. No node disturbs a leader
//! that has a quorum. After the heal all logs are equal. Node 0 is the first leader. A cut counts
//! only if it has dropped packets.
//!
//! The tests fail if a leader does not step down without heartbeat replies from a quorum, if a node
//! decides by its own vote, if a node that follows a leader grants a pre-vote, or if a client stays
//! with a node that knows no leader.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use indelible::client::{Client, Ticket};
use indelible::cluster::Cluster;
use indelible::internals::services::chat::Message;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{ClientId, NodeId, Slot};
use libtest_mimic::Failed;

use super::network::Hosts;
use super::{Scenario, format_cluster, load};
use crate::support::{TIMEOUT, final_checks, scale, until};

/// A cut, and its expected effect.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    /// Whether no packet from the first host reaches the second.
    is_cut: fn(u16, u16) -> bool,
    /// A node that is cut off for a while before, so that its log lags.
    lags: Option<u16>,
    /// Whether the clients are cut off from the primary too.
    also_clients: bool,
    /// Whether the cut must lead to a new primary. If false, the primary must stay.
    is_replaced: bool,
    /// The goal for the time until new answers, in election timeouts.
    within: u32,
}

/// The first primary.
const FIRST: u16 = 0;

/// The node that still reaches all others in the partial patterns. In the tests that cut a single
/// link, it is the follower at the end of that link.
const HUB: u16 = 3;

const CASES: &[Case] = &[
    Case {
        name: "the_primary_is_cut_off",
        is_cut: |from, to| from == FIRST || to == FIRST,
        ..PLAIN
    },
    Case {
        name: "the_primary_is_cut_off_from_clients_too",
        is_cut: |from, to| from == FIRST || to == FIRST,
        also_clients: true,
        ..PLAIN
    },
    Case { name: "the_primary_cannot_send", is_cut: |from, _| from == FIRST, ..PLAIN },
    Case { name: "the_primary_cannot_receive", is_cut: |_, to| to == FIRST, ..PLAIN },
    Case {
        name: "the_primary_cannot_send_to_one_follower",
        is_cut: |from, to| (from, to) == (FIRST, HUB),
        is_replaced: false,
        ..PLAIN
    },
    Case {
        name: "one_follower_cannot_send_to_the_primary",
        is_cut: |from, to| (from, to) == (HUB, FIRST),
        is_replaced: false,
        ..PLAIN
    },
    Case {
        name: "the_link_of_the_primary_to_one_follower",
        is_cut: |from, to| [(FIRST, HUB), (HUB, FIRST)].contains(&(from, to)),
        is_replaced: false,
        ..PLAIN
    },
    Case { name: "quorum_loss", is_cut: |from, to| from != HUB && to != HUB, ..PARTIAL },
    Case {
        name: "constrained_election",
        is_cut: |from, to| (from != HUB && to != HUB) || from == FIRST || to == FIRST,
        lags: Some(HUB),
        ..PARTIAL
    },
    Case { name: "a_chain", is_cut: |from, to| from.abs_diff(to) > 1, ..PARTIAL },
];

const PLAIN: Case = Case {
    name: "",
    is_cut: |_, _| false,
    lags: None,
    also_clients: false,
    is_replaced: true,
    within: 3,
};

const PARTIAL: Case = Case { within: 10, ..PLAIN };

pub(super) fn names() -> impl Iterator<Item = String> {
    CASES.iter().map(|case| case.name.to_owned())
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let case = *CASES.iter().find(|case| case.name == name)?;
    Some(Box::pin(case.play(data.to_owned())))
}

/// An election timeout long enough that a busy machine causes no election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum duration of a cut in election timeouts. In this time every node that misses the
/// leader becomes a candidate.
const STAYS: u32 = 3;

const CLIENTS: usize = 4;

/// The maximum number of elections after a heal. After a cut, one more is permitted.
const CHANGES_MAX: usize = 2;

/// The results of a cut: the time until a new primary, the time until new answers, and the number
/// of elections.
struct CutResult {
    elected: Option<Duration>,
    answered: Duration,
    elections: usize,
}

impl fmt::Display for CutResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(elected) = self.elected {
            write!(f, "another primary {elected:.1?} after the cut, ")?;
        }
        write!(f, "answered after {:.1?}, {} elections", self.answered, self.elections)
    }
}

impl Case {
    async fn play(self, data: PathBuf) -> Result<(), Failed> {
        let hosts = Hosts::make(super::NODES)?;
        let mut cluster = format_cluster(&hosts, &data)?;
        cluster.expect_faults();
        cluster.set_election(ELECTION_TIMEOUT)?;
        cluster.up_led_by_first().await?;
        let storm = load(&cluster, CLIENTS);
        final_checks::more(&storm, CLIENTS, TIMEOUT).await?;
        if let Some(lags) = self.lags {
            hosts.cut(|from, to| from == lags || to == lags)?;
            final_checks::more(&storm, 20 * CLIENTS, TIMEOUT).await?;
        }
        let course = self.cut(&hosts, &mut cluster, &storm).await?;
        let (healed, before) = (Instant::now(), elections_won(&cluster));
        let dropped = hosts.heal()?;
        assert!(dropped > 0, "nothing was cut");
        let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
        let (one, again) = (healed.elapsed(), elections_won(&cluster) - before);
        eprintln!(
            "hosts: {}: {course}, {dropped} packets dropped; one log {one:.1?} after the heal, \
             {again} elections; {} acknowledged",
            self.name,
            acknowledged.len()
        );
        scale::report(self.name, course.answered, ELECTION_TIMEOUT * self.within);
        assert!(again <= CHANGES_MAX, "{again} elections after the heal");
        final_checks::verify(&cluster.cluster_file())?;
        final_checks::disks(&mut cluster, &acknowledged)
    }

    /// Cuts the links, and watches until the cut has had its full effect.
    async fn cut(
        &self,
        hosts: &Hosts,
        cluster: &mut LocalCluster,
        storm: &Storm,
    ) -> Result<CutResult, Failed> {
        let before = elections_won(cluster);
        hosts.cut(self.is_cut)?;
        if self.also_clients {
            hosts.cut_tester_off(FIRST)?;
        }
        let cut = Instant::now();
        let captive = Client::open(&only(cluster.cluster(), FIRST), ClientId(fastrand::u128(..)));
        let mut asked = captive.submit(message("is anybody there?")).await?;
        // Each client had at most one message in flight, so one further answer proves new progress.
        let answers = final_checks::more(storm, CLIENTS + 1, TIMEOUT);
        let (answered, seen) = tokio::join!(answers, self.watch(cluster, &mut asked));
        let answered = match answered {
            Ok(answered) => answered,
            Err(why) => {
                return Err(format!("{why:?} after the cut\n{}", describe(cluster).await).into());
            }
        };
        let (known, elected) = seen?;
        let stays = (ELECTION_TIMEOUT * STAYS).saturating_sub(cut.elapsed());
        tokio::time::sleep(stays.max(ELECTION_TIMEOUT)).await;
        let elections = elections_won(cluster) - before;
        self.check(cluster, elections).await;
        if let Some(known) = known {
            let answer = tokio::time::timeout(Duration::from_millis(1), asked.reply()).await;
            assert!(answer.is_err(), "alone it answers: {answer:?}");
            assert_eq!(decided(cluster).await?, known, "alone it decides");
        }
        Ok(CutResult { elected, answered, elections })
    }

    /// Returns the slot below which an isolated first primary knows all decisions, and the time
    /// until another node became leader.
    async fn watch(
        &self,
        cluster: &mut LocalCluster,
        asked: &mut Ticket,
    ) -> Result<(Option<Slot>, Option<Duration>), Failed> {
        let (cut, before) = (Instant::now(), elections_won(cluster));
        let mut known = None;
        if self.is_alone() {
            // On a busy machine, the primary may step down before the request arrives.
            let has_stepped_down = async || {
                let status = cluster.status(NodeId(FIRST)).await;
                Ok(status.is_some_and(|status| status.leader != Some(status.node)))
            };
            tokio::select! {
                () = asked.queued() => (),
                ended = until("the primary takes the request", has_stepped_down) => ended?,
            }
            // By now the primary has handled all messages that arrived before the cut.
            tokio::time::sleep((ELECTION_TIMEOUT / 2).saturating_sub(cut.elapsed())).await;
            known = Some(decided(cluster).await?);
        }
        while self.is_replaced && cut.elapsed() < TIMEOUT {
            if elections_won(cluster) > before {
                return Ok((known, Some(cut.elapsed())));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok((known, None))
    }

    /// Checks that one node leads, and that the number of elections is as expected.
    async fn check(&self, cluster: &mut LocalCluster, elections: usize) {
        let found = describe(cluster).await;
        assert_eq!(found.matches("Leader").count(), 1, "one leads:\n{found}");
        if self.is_replaced {
            assert!(elections > 0, "who answers, if not another primary?\n{found}");
            assert!(elections <= 1 + CHANGES_MAX, "{elections} elections\n{found}");
        } else {
            assert_eq!(elections, 0, "the primary reaches a quorum\n{found}");
        }
    }

    /// Returns whether no other node reaches the primary, while the tester still does.
    fn is_alone(&self) -> bool {
        !self.also_clients
            && (0..super::NODES).all(|from| (self.is_cut)(from, FIRST) || from == FIRST)
    }
}

/// Returns the number of times that a node became leader, according to all logs.
fn elections_won(cluster: &LocalCluster) -> usize {
    let count =
        |node| cluster.log(NodeId(node)).matches("this node became the leader in view").count();
    (0..super::NODES).map(count).sum()
}

/// Describes the status of all nodes, for errors.
async fn describe(cluster: &mut LocalCluster) -> String {
    let lines = cluster.statuses().await.into_iter().flatten().map(|node| {
        let view = node.ballot.map_or_else(|| "-".to_owned(), |ballot| ballot.to_string());
        let (role, leader, decided) = (node.role, node.leader, node.decided);
        format!("{}: {role:?} in {view}, hears {leader:?}, decided {decided}\n", node.node)
    });
    lines.collect()
}

/// Returns the slot below which the first primary knows all decisions.
async fn decided(cluster: &mut LocalCluster) -> Result<Slot, Failed> {
    let status = cluster.status(NodeId(FIRST)).await;
    Ok(status.ok_or("the first primary does not answer")?.decided)
}

/// Returns the cluster as seen by a client that knows only this node.
fn only(cluster: &Cluster, node: u16) -> Cluster {
    let mut seen = cluster.clone();
    seen.nodes.retain(|member| member.id.0 == node);
    seen
}

fn message(text: &'static str) -> Bytes {
    let (sender, text) = (Bytes::from_static(b"captive"), Bytes::from_static(text.as_bytes()));
    Message { sender, text }.encode()
}
