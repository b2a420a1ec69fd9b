//! The alerts that `status` prints: those that the members report, and those that their statuses
//! show.
//!
//! No message has the name of a role, because scripts search the output for those.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::client::admin::{self, MemberReport};
use crate::cluster::Cluster;
use crate::net::tls::{NOTICE, RENEW, describe_expiry};
use crate::paxos::{Limits, NodeId};
use crate::wire::client::{Alert, NodeStatus};
use crate::wire::retention::RetentionHold;

/// The time for which a leader may not hear of a member, in milliseconds.
const SILENCE_MS_MAX: u64 = 30_000;

const NODE_DOWN: &str = "NodeDown";

/// Returns all alerts, each with the member that has or reports it.
pub(super) fn all(cluster: &Cluster, reports: &[MemberReport]) -> Vec<(NodeId, Alert)> {
    let mut alerts = Vec::new();
    for report in reports {
        let own = of_member(report, reports).into_iter().chain(report.alerts.clone());
        alerts.extend(own.map(|alert| (report.member.id, alert)));
    }
    omit_links_to_down_members(&mut alerts);
    // The member that has applied the most speaks for the cluster.
    let rank = |report: &&MemberReport| {
        let clocks = report.clocks.as_ref().map(|clocks| clocks.offsets_ms.len());
        report.status.as_ref().ok().map(|status| (status.applied, clocks))
    };
    if let Some(best) = reports.iter().max_by_key(rank) {
        let shared = leaderless(cluster, reports).into_iter().chain(best.retention_hold.map(hold));
        alerts.extend(shared.map(|alert| (best.member.id, alert)));
    }
    if let Some(best) = reports.iter().filter(|it| it.clocks.is_some()).max_by_key(rank)
        && let Some(clocks) = &best.clocks
    {
        for offset in &clocks.offsets_ms {
            let wrong = clocks.clock_warning(*offset);
            alerts.extend(wrong.map(|message| (offset.0, Alert::new("ClockWrong", message))));
        }
        let ahead = clocks.log_warning().map(|message| Alert::new("LogTimeAhead", message));
        alerts.extend(ahead.map(|alert| (best.member.id, alert)));
    }
    alerts
}

/// A missing link to a member that is down says nothing about firewalls.
fn omit_links_to_down_members(alerts: &mut Vec<(NodeId, Alert)>) {
    let down = alerts.iter().filter(|(_, alert)| alert.name == NODE_DOWN).map(|(node, _)| *node);
    let down = Vec::from_iter(down);
    alerts.retain(|(node, alert)| down.iter().all(|peer| *alert != Alert::link_down(*node, *peer)));
}

fn statuses(reports: &[MemberReport]) -> impl Iterator<Item = &NodeStatus> {
    reports.iter().filter_map(|report| report.status.as_ref().ok())
}

fn of_member(report: &MemberReport, reports: &[MemberReport]) -> Vec<Alert> {
    const SEE_LOG: &str = "run the node with --log info to see what it is waiting for";
    let NodeId(node) = report.member.id;
    let status = match &report.status {
        Ok(status) => status,
        Err(error) if error.is_silence() => {
            let state = format!("node {node} is down or unreachable");
            let remedy =
                "check the node's log and the network, and start the node if it has exited";
            return vec![Alert::new(NODE_DOWN, format!("{state}: {remedy}"))];
        }
        Err(error) => {
            // While other names resolve, a missing one is most likely that of a stopped container.
            let is_gone = error.is_unresolved() && statuses(reports).next().is_some();
            let name = if is_gone { NODE_DOWN } else { "NoStatus" };
            return vec![Alert::new(
                name,
                format!("the status of node {node} is unknown: {error}"),
            )];
        }
    };
    let mut alerts = Vec::new();
    let mut add = |name, message| alerts.push(Alert::new(name, message));
    if !status.votes {
        add("NodeNotVoting", format!("node {node} is not voting yet: {SEE_LOG}"));
    }
    // An empty store is at slot 0, but a restored cluster has no slots before its first one.
    let restored = report.introduction.as_ref().and_then(|introduction| introduction.restored);
    let reached = restored.map_or(status.decided, |beginning| beginning.slot.max(status.decided));
    // The members answer at different times, so the lag of a busy one may be an illusion.
    let lag = statuses(reports).map(|other| other.decided.since(reached)).max().unwrap_or(0);
    if status.catching_up && lag > Limits::default().window_slots {
        add(
            "NodeBehind",
            format!("node {node} is {lag} slots behind and is catching up automatically"),
        );
    }
    let leader = statuses(reports).find(|other| other.leader == Some(other.node));
    let is_silent = |(peer, millis): &(NodeId, u64)| peer.0 == node && *millis > SILENCE_MS_MAX;
    let remedy = "check firewalls, addresses and certificates";
    if let Some(leader) = leader
        && status.leader.is_none()
    {
        let NodeId(from) = leader.node;
        add(
            "NodeCutOff",
            format!(
                "node {node} is not receiving messages from node {from}, which leads the cluster: \
                 {remedy}"
            ),
        );
    } else if let Some(leader) = leader
        && leader.silences.iter().any(is_silent)
    {
        add(
            "PeerSilent",
            format!("node {} is not receiving messages from node {node}: {remedy}", leader.node.0),
        );
    }
    let ends = report.connections.certificate_ends.map(|at| UNIX_EPOCH + Duration::from_secs(at));
    if let Some(ends) = ends.filter(|ends| *ends <= SystemTime::now() + NOTICE) {
        let expiry = describe_expiry(ends, SystemTime::now());
        add("CertificateEnds", format!("the certificate of node {node} {expiry}: {RENEW}"));
    }
    alerts
}

/// Returns an alert if a majority has answered, and none of them knows a leader.
pub(super) fn leaderless(cluster: &Cluster, reports: &[MemberReport]) -> Option<Alert> {
    let (members, quorum) = (cluster.members(), cluster.quorum());
    let answers = Vec::from_iter(statuses(reports).filter(|it| cluster.member(it.node).is_some()));
    if answers.len() < quorum || answers.iter().any(|status| status.leader.is_some()) {
        return None;
    }
    let voters = answers.iter().filter(|status| status.votes).count();
    let cause = if voters < quorum {
        format!("only {voters} of {members} members can vote, but an election needs {quorum}")
    } else if admin::blocking_loss(reports).is_some() {
        "the reachable members are missing decided slots".to_owned()
    } else {
        "an election is in progress, or the members cannot reach each other".to_owned()
    };
    let message = format!(
        "no member is leading, so requests are blocked: {cause}. See the members' logs for details"
    );
    Some(Alert::new("NoLeader", message))
}

fn hold(hold: RetentionHold) -> Alert {
    let is_suspended = hold == RetentionHold::Suspended;
    Alert::new(if is_suspended { "RetentionSuspended" } else { "RetentionWaits" }, hold.warning())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a member that is down is also blamed on a firewall, or hides a different link.
    #[test]
    fn only_links_between_running_members_are_reported() {
        let link = |peer| (NodeId(0), Alert::link_down(NodeId(0), NodeId(peer)));
        let down = (NodeId(2), Alert::new(NODE_DOWN, String::new()));
        let mut alerts = vec![link(1), link(2), down.clone()];
        omit_links_to_down_members(&mut alerts);
        assert_eq!(alerts, [link(1), down]);
    }
}
