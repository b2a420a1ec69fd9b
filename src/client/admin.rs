//! Queries to all members of a cluster, for the commands and tools of operators.
//!
//! All members are queried concurrently, so any number of dead members costs only one timeout.
//! The answers are all of one cluster, which `identity` chooses first.

use std::time::Duration;

use futures_util::future::{join_all, select_all};
use tokio::time::sleep;

use super::directory::current;
use super::{ClusterIdentity, LinkError, Present, Probe, View};
use crate::cluster::{Cluster, Member};
use crate::paxos::Ballot;
use crate::wire::client::{Alert, ClockStatus, NodeStatus, Role};
use crate::wire::introduction::{Connections, Introduction};
use crate::wire::retention::RetentionHold;

/// The default timeout for a member's answer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between status queries while waiting for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The delay before another attempt to connect to a member.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// Connects to each of `members` and runs `query` on the connection. Returns the results in the
/// order of `members`. `timeout` applies to each step, as in [`Probe::find`].
pub(crate) async fn ask_all<T, F: Future<Output = Result<T, LinkError>>>(
    cluster: &Cluster,
    members: &[Member],
    timeout: Duration,
    query: impl Fn(Probe) -> F,
) -> Vec<Result<T, LinkError>> {
    let identity = ClusterIdentity::of(cluster);
    if let Err(why) = identity.identify(timeout).await {
        return members.iter().map(|member| Err(why.error_of(member))).collect();
    }
    let query = &query;
    let ask = |member| async move { query(Probe::find(cluster, member, timeout).await?).await };
    join_all(members.iter().map(ask)).await
}

/// A query for [`ask_all`]: returns the status of the member, and the open connection.
pub(crate) async fn status(mut probe: Probe) -> Result<(Probe, NodeStatus), LinkError> {
    let status = probe.status().await?;
    Ok((probe, status))
}

/// Returns the current members, or an error if the cluster refuses this client permanently, or if
/// the addresses lead to several clusters.
pub(crate) async fn discover(cluster: &Cluster) -> Result<Present, LinkError> {
    let identity = ClusterIdentity::of(cluster);
    let mut present = Present::in_log(&current(cluster), None);
    if let Err(why) = identity.identify(TIMEOUT).await {
        // If nobody answers, the cluster may still be starting.
        return why.lasting().map_or(Ok(present), Err);
    }
    Probe::check_admission(cluster).await?;
    present.ask_majority(&identity, TIMEOUT).await;
    Ok(present)
}

/// Sets the address of each member and learner to the one at which it answers. Returns the errors
/// of the voting members that do not answer.
pub(crate) async fn update_addresses(present: &mut Present) -> Vec<LinkError> {
    let Present { cluster, learners, .. } = present;
    let identity = ClusterIdentity::of(cluster);
    let all = [&cluster.nodes[..], learners].concat();
    let voters = cluster.nodes.len();
    let found = ask_all(cluster, &all, TIMEOUT, async |probe| Ok(probe.address().to_owned())).await;
    for (member, found) in cluster.nodes.iter_mut().chain(learners).zip(&found) {
        if let Ok(address) = found {
            member.address.clone_from(address);
        }
    }
    // Later queries must keep to this cluster, even if they use only the new addresses.
    identity.add_addresses(cluster);
    found.into_iter().take(voters).filter_map(Result::err).collect()
}

/// Waits for a member that leads with a ballot above `above`. Returns `None` after [`TIMEOUT`], or
/// after the election timeout if that is longer.
pub(crate) async fn wait_for_leader(
    cluster: &Cluster,
    above: Option<Ballot>,
) -> Option<(Probe, NodeStatus)> {
    let timeout = TIMEOUT.max(cluster.election);
    let until_it_leads = async |member| loop {
        if let Ok(mut probe) = Probe::find(cluster, member, timeout).await {
            while let Ok(status) = probe.status().await {
                if status.role == Role::Leader && status.ballot > above {
                    return (probe, status);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        sleep(RECONNECT_DELAY).await;
    };
    let identity = ClusterIdentity::of(cluster);
    let first = async {
        while identity.identify(timeout).await.is_err() {
            sleep(RECONNECT_DELAY).await;
        }
        select_all(cluster.nodes.iter().map(|member| Box::pin(until_it_leads(member)))).await
    };
    tokio::time::timeout(timeout, first).await.ok().map(|(leader, ..)| leader)
}

/// The status and connection details that a member or learner reports about itself.
pub(crate) struct MemberReport {
    /// The member, with the address at which it was queried.
    pub(crate) member: Member,
    pub(crate) status: Result<NodeStatus, LinkError>,
    pub(crate) view: Option<View>,
    /// The member's comparison of the clocks, if it has one.
    pub(crate) clocks: Option<ClockStatus>,
    /// The reason why cuts of the history wait, if they do.
    pub(crate) retention_hold: Option<RetentionHold>,
    /// The alerts that only the member itself can know.
    pub(crate) alerts: Vec<Alert>,
    /// The member's connection counts; zero if it does not answer.
    pub(crate) connections: Connections,
    /// The member's handshake data, such as its release; `None` if it accepts no connection.
    pub(crate) introduction: Option<Introduction>,
}

impl MemberReport {
    fn failed(member: &Member, error: LinkError) -> MemberReport {
        MemberReport {
            member: member.clone(),
            status: Err(error),
            view: None,
            clocks: None,
            retention_hold: None,
            alerts: Vec::new(),
            connections: Connections::default(),
            introduction: None,
        }
    }
}

/// Returns the status and the alert of a member that has lost decided slots, if no other member in
/// `reports` is past them. The cluster then decides nothing until an intact copy returns.
pub(crate) fn blocking_loss(reports: &[MemberReport]) -> Option<(&NodeStatus, &Alert)> {
    let decided = reports.iter().filter_map(|it| Some(it.status.as_ref().ok()?.decided)).max()?;
    reports.iter().find_map(|report| {
        let status = report.status.as_ref().ok().filter(|it| it.decided == decided)?;
        Some((status, report.alerts.iter().find(|it| it.name == Alert::SLOTS_MISSING)?))
    })
}

/// Returns the current cluster, and the reports of all members and learners, sorted by id.
pub(crate) async fn reports(cluster: &Cluster, timeout: Duration) -> (Cluster, Vec<MemberReport>) {
    let identity = ClusterIdentity::of(cluster);
    let mut present = Present::in_log(&current(cluster), None);
    if let Err(why) = identity.identify(timeout).await {
        let failed = |member| MemberReport::failed(member, why.error_of(member));
        let reports = present.cluster.nodes.iter().map(failed).collect();
        return (present.cluster, reports);
    }
    // The two queries run concurrently: each takes the whole timeout if a member is down.
    let listed = reports_of(cluster, &cluster.nodes, timeout);
    let ((), mut reports) = tokio::join!(present.ask_majority(&identity, timeout), listed);
    // The cluster file may list members that have left, and lack those that have joined.
    let mut members = present.all();
    reports.retain(|report| members.iter().any(|member| member.id == report.member.id));
    members.retain(|member| cluster.member(member.id).is_none());
    reports.extend(reports_of(&present.cluster, &members, timeout).await);
    reports.sort_by_key(|report| report.member.id);
    (present.cluster, reports)
}

async fn reports_of(cluster: &Cluster, members: &[Member], timeout: Duration) -> Vec<MemberReport> {
    join_all(members.iter().map(|member| report_of(cluster, member, timeout))).await
}

async fn report_of(cluster: &Cluster, member: &Member, timeout: Duration) -> MemberReport {
    let mut probe = match Probe::find(cluster, member, timeout).await {
        Ok(probe) => probe,
        Err(error) => return MemberReport::failed(member, error),
    };
    let mut report = MemberReport {
        member: Member { address: probe.address().to_owned(), ..member.clone() },
        status: probe.status().await,
        view: None,
        clocks: None,
        retention_hold: None,
        alerts: Vec::new(),
        connections: probe.connections().unwrap_or_default(),
        introduction: Some(probe.introduction().clone()),
    };
    // A member that has not answered would cost another timeout for each further question.
    if let Ok(status) = &report.status {
        report.view = probe.view(status).await;
        report.clocks = probe.clocks().await.ok().flatten();
        report.retention_hold = probe.retention_hold().await.ok().flatten();
        report.alerts = probe.alerts().await.unwrap_or_default();
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Slot;

    /// Fails if one member's loss counts as the cause of an outage although another has the slots.
    #[test]
    fn a_loss_blocks_only_if_no_member_is_past_it() {
        let addresses = ["a:1".to_owned(), "b:1".to_owned()];
        let cluster = Cluster::from_addresses("room", &addresses).expect("a cluster");
        let report = |node: u16, decided, alert| {
            let error = LinkError::Unreachable(String::new(), String::new());
            MemberReport {
                status: Ok(NodeStatus::idle(node, 2, None, Slot(decided))),
                alerts: vec![Alert::new(alert, String::new())],
                ..MemberReport::failed(&cluster.nodes[usize::from(node)], error)
            }
        };
        let cases = [
            (Alert::SLOTS_MISSING, 4, true),
            (Alert::SLOTS_MISSING, 5, false),
            ("SlowDisk", 4, false),
        ];
        for (alert, decided, is_blocked) in cases {
            let reports = [report(0, 4, alert), report(1, decided, "LinkDown")];
            assert_eq!(blocking_loss(&reports).is_some(), is_blocked, "{alert}, {decided}");
        }
    }
}
