//! A connection to one given node, for status queries and orders. For tools and test harnesses.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use super::directory::{Directory, current};
use super::link::{Link, LinkError};
use super::{Page, Present, View};
use crate::cluster::{ALL, Cluster, Member};
use crate::net::tls;
use crate::paxos::{Change, ClientId, Digest, Members, NodeId, Slot};
use crate::wire::client::{
    FromNode, NoChange, NodeStatus, Order, Refusal, Role, SnapshotPart, ToNode,
};
use crate::wire::introduction::{self, Connections};
use crate::wire::protocol::{BACKUP, CHANGING, HANDOVER};

/// A connection to one node for queries and orders.
#[derive(Debug)]
pub struct Probe {
    link: Link,
    address: String,
    /// The addresses at which the node has found the members.
    found: Vec<(NodeId, String)>,
    patience: Duration,
    asked: u64,
    /// The first slot of the next archive page that the node will send without a request.
    due: Option<Slot>,
    /// The members that the node has reported last. A node reports each change by itself.
    log: Option<(Slot, Members)>,
}

/// The time that the members have to accept or refuse a client before its first question.
const ADMISSION: Duration = Duration::from_secs(1);

impl Probe {
    /// Checks whether the cluster accepts this client, so that a command need not wait for an
    /// answer that never comes. One member that accepts the client is enough. If none answers, the
    /// cluster may still start, and this is no error.
    ///
    /// # Errors
    ///
    /// Returns the refusal of a member, if calling again is useless.
    pub async fn check_admission(cluster: &Cluster) -> Result<(), LinkError> {
        let name = &cluster.identity();
        let dial = |member: &Member| {
            let address = member.address.clone();
            async move { Probe::dial(&address, name, ADMISSION).await }
        };
        let mut dialling: FuturesUnordered<_> = cluster.nodes.iter().map(dial).collect();
        let mut outcome = Ok(());
        while let Some(dialled) = dialling.next().await {
            match dialled {
                Ok(_) => return Ok(()),
                Err(error) if error.is_lasting() => outcome = Err(error),
                Err(_) => (),
            }
        }
        outcome
    }

    /// Connects to a node of a cluster.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer within `patience`, or refuses.
    pub async fn dial(
        address: &str,
        cluster: &str,
        patience: Duration,
    ) -> Result<Probe, LinkError> {
        let client = tls::session_id(cluster, super::new_id());
        let link = Link::dial(address, cluster, client, patience).await?;
        let (address, found) = (address.to_owned(), link.found.clone());
        Ok(Probe { link, address, found, patience, asked: 0, due: None, log: None })
    }

    /// Connects to a member at its address in the cluster file. If the member does not answer
    /// there, tries the addresses that the other members report.
    ///
    /// # Errors
    ///
    /// Fails if the member does not answer within `patience` at any of these addresses, or refuses.
    pub async fn find(
        cluster: &Cluster,
        member: &Member,
        patience: Duration,
    ) -> Result<Probe, LinkError> {
        let name = &cluster.identity();
        let error = match Probe::dial(&member.address, name, patience).await {
            Ok(probe) if probe.link.node == member.id => return Ok(probe),
            Ok(probe) => {
                let why = format!("{} answers there", probe.link.node);
                LinkError::Unreachable(member.address.clone(), why)
            }
            Err(error) => error,
        };
        let others = cluster.nodes.iter().filter(|other| other.id != member.id);
        let asking = others.map(|other| Probe::dial(&other.address, name, patience));
        let told = join_all(asking).await.into_iter().flatten().flat_map(|probe| probe.found);
        let found: BTreeSet<String> =
            told.filter(|(node, _)| *node == member.id).map(|(_, address)| address).collect();
        for address in found {
            if let Ok(probe) = Probe::dial(&address, name, patience).await
                && probe.link.node == member.id
            {
                return Ok(probe);
            }
        }
        Err(error)
    }

    /// Connects to the node with this id, also if it has joined since the cluster file was written.
    ///
    /// # Errors
    ///
    /// Fails like [`Probe::find`], and if there is no such member.
    pub async fn find_node(
        cluster: &Cluster,
        node: NodeId,
        patience: Duration,
    ) -> Result<Probe, LinkError> {
        let known = current(cluster);
        if let Some(member) = cluster.member(node).or_else(|| known.member(node)) {
            return Probe::find(&known, member, patience).await;
        }
        let present = Present::ask(cluster, patience).await;
        match present.all().iter().find(|member| member.id == node) {
            Some(member) => Probe::find(&present.cluster, member, patience).await,
            None => {
                let (node, why) = (format!("node {}", node.0), "it is no member".to_owned());
                Err(LinkError::Unreachable(node, why))
            }
        }
    }

    /// Returns the id of the node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.link.node
    }

    /// Whether the node led when it greeted this probe.
    pub(crate) fn led(&self) -> bool {
        self.link.leader == Some(self.link.node)
    }

    /// Returns the address at which the node was reached.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the addresses at which the node has found the others.
    pub(super) fn found(&self) -> &[(NodeId, String)] {
        &self.found
    }

    /// Returns how many connections the node had when it greeted this probe, and how many of them
    /// were encrypted. Release 0.1.0 does not report this.
    #[must_use]
    pub fn connections(&self) -> Option<Connections> {
        self.link.introduction.connections
    }

    /// Returns the facts that the node has reported about itself.
    pub(super) fn introduction(&self) -> &introduction::Introduction {
        &self.link.introduction
    }

    /// Returns the members with which the node's cluster began.
    #[must_use]
    pub fn first_members(&self) -> Option<introduction::Members> {
        self.link.introduction.members.clone()
    }

    /// Returns the name of the node's service, which is empty if it has none. Release 0.1.0 does
    /// not report this.
    pub(crate) fn service(&self) -> Option<&str> {
        let introduction = &self.link.introduction;
        introduction.members.is_some().then_some(&introduction.service)
    }

    /// Returns the state with which the node's cluster began, if it was restored from a backup.
    #[must_use]
    pub fn restored(&self) -> Option<Digest> {
        self.link.introduction.restored
    }

    /// Returns a slot above everything that any client was told before this call. Only a leader
    /// knows it, after a majority has confirmed that it leads: `None` from any other node.
    ///
    /// # Errors
    ///
    /// Fails like [`Probe::status`].
    pub async fn frontier(&mut self) -> Result<Option<Slot>, LinkError> {
        let status = self.status_after_read().await?;
        Ok(status.filter(|status| status.role == Role::Leader).map(|status| status.applied))
    }

    /// Returns the node's status after a linearizable read, or `None` if the node refuses the read.
    pub(crate) async fn status_after_read(&mut self) -> Result<Option<NodeStatus>, LinkError> {
        self.asked += 1;
        let asked = self.asked;
        // Any linearizable read would do. The answer of the service does not matter.
        let question = ToNode::Query { id: asked, body: Bytes::new() };
        let answer = self.ask(question, Some(self.patience / 10), |answer| match answer {
            FromNode::Answer { id, result } if id == asked => Some(result.is_ok()),
            FromNode::AnswerTooLong { id } if id == asked => Some(true),
            _ => None,
        });
        // The node has applied everything up to the read before it answered.
        if answer.await? { self.status().await.map(Some) } else { Ok(None) }
    }

    /// Returns an encoded [`Snapshot`](crate::rsm::Snapshot) of everything that the node has
    /// applied. The inner error is the reason why the node gives none.
    ///
    /// # Errors
    ///
    /// Fails if the node runs an earlier release, or does not answer in time.
    pub async fn snapshot(&mut self) -> Result<Result<Bytes, Refusal>, LinkError> {
        let broken = |why: &str| LinkError::Broken(self.address.clone(), why.to_owned());
        if self.link.protocol() < BACKUP {
            return Err(broken("an earlier release gives no snapshots"));
        }
        let incomplete = broken("the snapshot is incomplete");
        let mut snapshot = BytesMut::new();
        loop {
            self.asked += 1;
            let (asked, from) = (self.asked, snapshot.len() as u64);
            // A repeated question would begin another snapshot.
            let answer = self.ask(ToNode::Snapshot { id: asked, from }, None, |answer| {
                let FromNode::Snapshot { id, result } = answer else { return None };
                (id == asked).then_some(result)
            });
            let SnapshotPart { total, bytes } = match answer.await? {
                Ok(part) => part,
                Err(why) => return Ok(Err(why)),
            };
            snapshot.extend_from_slice(&bytes);
            if snapshot.len() as u64 == total {
                return Ok(Ok(snapshot.freeze()));
            }
            if bytes.is_empty() || snapshot.len() as u64 > total {
                return Err(incomplete);
            }
        }
    }

    /// Returns the status of the node.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer in time. The probe cannot be used afterwards.
    pub async fn status(&mut self) -> Result<NodeStatus, LinkError> {
        self.asked += 1;
        let asked = self.asked;
        // The question is repeated now and then, since the node may drop messages as a test fault.
        self.ask(ToNode::Status { id: asked }, Some(self.patience / 10), |answer| {
            let FromNode::Status { id, status } = answer else { return None };
            (id == asked).then_some(status)
        })
        .await
    }

    /// Returns the clients that are connected to the node.
    ///
    /// # Errors
    ///
    /// Fails like [`Probe::status`].
    pub async fn guests(&mut self) -> Result<Vec<ClientId>, LinkError> {
        self.asked += 1;
        let asked = self.asked;
        self.ask(ToNode::Guests { id: asked }, Some(self.patience / 10), |answer| {
            let FromNode::Guests { id, sessions } = answer else { return None };
            (id == asked).then_some(sessions)
        })
        .await
    }

    /// Sends an order, once. The inner error is the node's reason not to obey.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer in time. A node that was ordered to die never answers.
    pub async fn order(&mut self, order: Order) -> Result<Result<(), String>, LinkError> {
        self.asked += 1;
        let asked = self.asked;
        self.ask(ToNode::Order { id: asked, order }, None, |answer| {
            let FromNode::Done { id, result } = answer else { return None };
            (id == asked).then_some(result)
        })
        .await
    }

    /// Asks the leader to hand over to this member, or by default to one that it chooses. The inner
    /// error is the reason why it leads on.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer in time.
    pub async fn hand_over(&mut self, to: Option<NodeId>) -> Result<Result<(), String>, LinkError> {
        if self.link.protocol() < HANDOVER {
            return Ok(Err(format!("node {} runs an earlier release", self.link.node.0)));
        }
        self.asked += 1;
        let asked = self.asked;
        self.ask(ToNode::Handover { id: asked, to }, None, |answer| {
            let FromNode::Done { id, result } = answer else { return None };
            (id == asked).then_some(result)
        })
        .await
    }

    /// Returns the members that the node knows, with the first slot that they decide. The inner
    /// error is the reason why the node does not know.
    ///
    /// # Errors
    ///
    /// Fails like [`Probe::status`].
    pub async fn members(&mut self) -> Result<Result<(Slot, Members), NoChange>, LinkError> {
        let repeat = Some(self.patience / 10);
        self.ask_for_members(|id| ToNode::Members { id }, repeat).await
    }

    /// Returns the present members of the node's cluster, as this node alone knows them.
    ///
    /// # Errors
    ///
    /// Fails like [`Probe::status`].
    pub async fn present(&mut self, cluster: &Cluster) -> Result<Present, LinkError> {
        self.log = self.members().await?.ok();
        Ok(self.reported(cluster))
    }

    /// Returns the members that the node has reported last, also if the connection is broken.
    pub(crate) fn reported(&self, cluster: &Cluster) -> Present {
        let present = Present::of(cluster, self.log.clone(), &self.found.iter().cloned().collect());
        Directory::of(cluster).report(present.configuration(), &present.cluster.nodes);
        present
    }

    /// Returns the view in a status of this node; `None` if the node knows none, or has not entered
    /// the configuration of the view.
    pub async fn view(&mut self, status: &NodeStatus) -> Option<View> {
        let ballot = status.ballot?;
        if ballot.configuration() == 0 {
            return Some(View::first(ballot, status.members));
        }
        let (_, members) = self.members().await.ok()?.ok()?;
        View::of(ballot, &members)
    }

    /// Asks the leader for a change of members, if the configuration with the number `seen` is
    /// still in force. Returns the new members when they are decided. The inner error is the reason
    /// why nothing has changed.
    ///
    /// # Errors
    ///
    /// Fails if the node does not answer in time. The change may be decided nevertheless.
    pub async fn change(
        &mut self,
        seen: u32,
        change: Change,
    ) -> Result<Result<(Slot, Members), NoChange>, LinkError> {
        self.ask_for_members(|id| ToNode::Change { id, seen, change }, None).await
    }

    async fn ask_for_members(
        &mut self,
        question: impl FnOnce(u64) -> ToNode,
        repeat: Option<Duration>,
    ) -> Result<Result<(Slot, Members), NoChange>, LinkError> {
        if self.link.protocol() < CHANGING {
            let why = format!("node {} runs an earlier release", self.link.node.0);
            return Ok(Err(NoChange { why, passes: false }));
        }
        self.asked += 1;
        let asked = self.asked;
        self.ask(question(asked), repeat, |answer| {
            let FromNode::Members { id, result } = answer else { return None };
            (id == asked).then_some(result)
        })
        .await
    }

    /// Returns the page of the archive that begins at this slot. Request pages in order and without
    /// long pauses: the node sends the following pages by itself, and closes the connection if
    /// nobody reads them. A page that does not arrive is requested again, since the node may drop
    /// messages as a test fault.
    ///
    /// The page is as the archive has it. In a cluster of all services, that includes hidden lines,
    /// so a client with a certificate must be an admin.
    ///
    /// # Errors
    ///
    /// Fails if the page does not arrive in time, for example because the node has applied nothing
    /// from that slot on, or if the entry of that slot does not fit into a frame. The probe cannot
    /// be used afterwards.
    pub async fn page(&mut self, from: Slot) -> Result<Page, LinkError> {
        let question = match self.service() {
            Some(ALL) => ToNode::SubscribeRaw { from },
            Some(_) | None => ToNode::Subscribe { from },
        };
        if self.due != Some(from) {
            self.link.writer.say(&question);
        }
        let hearing = self.hear(question, Some(self.patience / 10), |told| match told {
            FromNode::Entries { first, next, entries } if first == from && next > first => {
                Some(Ok(Page { first, next, entries }))
            }
            FromNode::EntryTooLong { slot } if slot == from => {
                Some(Err(format!("the archive entry of slot {slot} does not fit into a frame")))
            }
            FromNode::Done { id: 0, result: Err(why) } => Some(Err(why)),
            _ => None,
        });
        let page = hearing.await?.map_err(|why| LinkError::Broken(self.address.clone(), why))?;
        self.due = Some(page.next);
        Ok(page)
    }

    async fn ask<T>(
        &mut self,
        question: ToNode,
        repeat: Option<Duration>,
        is_answer: impl Fn(FromNode) -> Option<T>,
    ) -> Result<T, LinkError> {
        self.link.writer.say(&question);
        self.hear(question, repeat, is_answer).await
    }

    /// Writes all messages and waits for the answer to a question. The time limit starts again
    /// whenever a part of a long message arrives.
    ///
    /// After `repeat` without progress, the question is repeated. A repeated subscription makes the
    /// node send all pages again that are under way. So a status query goes first, as a barrier: a
    /// page that has not arrived before its answer is lost.
    async fn hear<T>(
        &mut self,
        question: ToNode,
        repeat: Option<Duration>,
        is_answer: impl Fn(FromNode) -> Option<T>,
    ) -> Result<T, LinkError> {
        let repeat = repeat.map_or(self.patience, |repeat| repeat.max(self.link.round_trip * 2));
        let start = Instant::now();
        let (mut asked_at, mut barrier) = (start, None);
        loop {
            let progress_at = self.link.reader.part_at().max(start);
            let (waited, quiet) = (progress_at.elapsed(), progress_at.max(asked_at).elapsed());
            if waited >= self.patience {
                let why = "no answer in time".to_owned();
                return Err(LinkError::Unreachable(self.address.clone(), why));
            }
            if quiet >= repeat {
                asked_at = Instant::now();
                if matches!(question, ToNode::Subscribe { .. } | ToNode::SubscribeRaw { .. }) {
                    self.asked += 1;
                    self.link
                        .writer
                        .say(&ToNode::Status { id: *barrier.get_or_insert(self.asked) });
                } else {
                    self.link.writer.say(&question);
                }
                continue;
            }
            let Link { reader, writer, .. } = &mut self.link;
            let hearing = async {
                writer.flush().await?;
                reader.next().await
            };
            let Ok(message) = timeout((self.patience - waited).min(repeat - quiet), hearing).await
            else {
                continue;
            };
            let message = message?;
            if let FromNode::Members { result: Ok(log), .. } = &message {
                self.log = Some(log.clone());
            }
            if matches!(message, FromNode::Status { id, .. } if barrier == Some(id)) {
                (asked_at, barrier) = (Instant::now(), None);
                self.link.writer.say(&question);
            } else if let Some(answer) = is_answer(message) {
                return Ok(answer);
            }
        }
    }
}
