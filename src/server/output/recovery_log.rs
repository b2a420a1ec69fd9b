//! The progress log of a node that cannot vote yet, because it founds a cluster, joins one, or
//! replaces a lost store. The log shows which peers the node waits for, and what it is fetching.
//!
//! An operator needs to know whether the recovery advances, or which machine must be started. So
//! these lines are warnings, which appear even if little is logged.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::cluster::LOST_MAJORITY;
use crate::node::{Event, Node};
use crate::paxos::{Config, Message, NodeId, Slot, Wal};
use crate::rsm::StateMachine;
use crate::server::transport::address_book::AddressBook;

const LOG_TARGET: &str = "indelible::server::recovery_log";

/// The interval at which an unchanged state is logged again.
const AGAIN: Duration = Duration::from_secs(5);

/// The time for which a founding store waits without a line: the others usually start with it.
const QUIET: Duration = Duration::from_secs(1);

/// The state of this log.
#[derive(Debug, Default)]
pub(crate) struct RecoveryLog {
    /// The peers that have reported their state to this store.
    heard: BTreeSet<NodeId>,
    /// The number of reports when the last line was logged, and the time of that line.
    told: Option<(usize, Instant)>,
    /// Whether this node was a learner when it last looked.
    is_learner: bool,
    /// The time of the next line of a founding store, while it waits.
    founding_due: Option<Instant>,
}

impl RecoveryLog {
    /// Records a peer's report, if the event is one.
    pub(crate) fn note(&mut self, event: &Event, config: &Config) {
        if let Event::Message(envelope) = event
            && let Message::Testimony(testimony) = &envelope.message
            && testimony.to == config.incarnation
        {
            self.heard.insert(envelope.from);
        }
    }

    /// Logs that this node has become a member. `config` has the new members.
    pub(crate) fn enter(&mut self, config: &Config, since: Slot) {
        let was_learner = std::mem::replace(&mut self.is_learner, config.is_learner(config.node));
        if was_learner && config.is_member(config.node) {
            let members = config.present();
            tracing::warn!(
                target: LOG_TARGET,
                "this node votes from slot {since} on: members {members}"
            );
        }
    }

    /// Logs the progress of a node that cannot vote yet, if it is new or was not logged recently.
    pub(crate) fn tell<W: Wal, M: StateMachine>(&mut self, node: &Node<W, M>, book: &AddressBook) {
        let config = node.replica().config();
        if let Some(awaited) = node.replica().awaited_founders() {
            return self.tell_founding(config.node, awaited, book);
        }
        if self.founding_due.take().is_some() && self.told.take().is_some() {
            tracing::warn!(target: LOG_TARGET, "all members have answered: this node votes");
        }
        self.is_learner = config.is_learner(config.node);
        let is_unled_learner = self.is_learner && node.leader().is_none();
        if !(node.replica().is_rejoining() || is_unled_learner) || config.has_removed(config.node) {
            return;
        }
        let heard = self.heard.len();
        let is_old = self.told.is_none_or(|(of, at)| of != heard || at.elapsed() >= AGAIN);
        if is_old {
            self.told = Some((heard, Instant::now()));
            tracing::warn!(target: LOG_TARGET, "{}", self.line(node, book));
        }
    }

    fn tell_founding(&mut self, own: NodeId, awaited: &BTreeSet<NodeId>, book: &AddressBook) {
        let now = Instant::now();
        if now < *self.founding_due.get_or_insert(now + QUIET) {
            return;
        }
        (self.founding_due, self.told) = (Some(now + AGAIN), Some((0, now)));
        let awaited: Vec<String> = awaited.iter().map(|peer| place(*peer, book)).collect();
        tracing::warn!(
            target: LOG_TARGET,
            "this store is new, and votes only after all other members have answered: it waits for \
             {}. Start them. If this member had a store before, stop it and start it on that \
             store. If that is lost, or the cluster has run without this member, run `indelible \
             replace {} -f FILE --store DIR`",
            awaited.join(", "),
            own.0
        );
    }

    fn line<W: Wal, M: StateMachine>(&self, node: &Node<W, M>, book: &AddressBook) -> String {
        let config = node.replica().config();
        let (status, own) = (node.status(), book.address(config.node).unwrap_or_default());
        let (seconds, is_alone) = (status.leaderless.unwrap_or(0) / 1000, book.links.get().0 == 0);
        // A shorter time may be the start of this node, or an election. On a slow link, heartbeats
        // wait behind the chunks of a snapshot.
        let is_unreached = seconds >= 3 && (is_alone || status.transfer.is_none());
        let unreached = format!(
            "no leader has reached this node at {own} for {seconds} s. If the cluster has one, \
             check --address, --listen and the firewall"
        );
        if config.is_learner(config.node) {
            if is_unreached {
                return format!("this node is a learner, but {unreached}");
            }
            let (since, decided) = (config.since(), node.replica().decided());
            let comes = fetching(node);
            return format!(
                "this node is a learner from slot {since} on, and {comes}. It has all slots below \
                 {decided}"
            );
        }
        let needed = config.testimonies();
        let no_vote = "this store replaces a lost one and does not vote yet";
        let has = match self.heard.len() {
            0 => "none has reported yet".to_owned(),
            1 => format!("{} has reported", names(&self.heard)),
            _ => format!("{} have reported", names(&self.heard)),
        };
        if self.heard.len() < needed {
            let rest: Vec<String> = config
                .peers()
                .filter(|peer| !self.heard.contains(peer))
                .map(|peer| place(peer, book))
                .collect();
            let missing = needed - self.heard.len();
            let any = if rest.len() > missing { format!("{missing} of ") } else { String::new() };
            let rest = rest.join(", ");
            let cause = match is_unreached && is_alone {
                true => format!("; {unreached}"),
                false => String::new(),
            };
            return format!(
                "{no_vote}: it needs the reports of {needed} voting members; {has}, and it waits \
                 for {any}{rest}{cause}. {LOST_MAJORITY}"
            );
        }
        let (decided, comes) = (node.replica().decided(), fetching(node));
        format!(
            "{no_vote}: enough members have reported, and {comes}. It has all slots below {decided}"
        )
    }
}

/// Describes how the missing slots come.
fn fetching<W: Wal, M: StateMachine>(node: &Node<W, M>) -> String {
    match node.status().transfer {
        Some(it) => format!(
            "node {} sends a snapshot, with {} of {} entries of the archive so far",
            it.from.0,
            it.done,
            it.done + it.to_come
        ),
        None => "it fetches the decided slots".to_owned(),
    }
}

fn place(node: NodeId, book: &AddressBook) -> String {
    format!("node {} at {}", node.0, book.address(node).unwrap_or_default())
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    let many = if ids.len() == 1 { "" } else { "s" };
    format!("node{many} {}", ids.join(", "))
}
