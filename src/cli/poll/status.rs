//! `indelible poll status`: the primary and the backup, the open polls, and the clients of each
//! member.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::SessionArgs;
use super::output::{row_line, row_object};
use crate::cli::common::exit::Failure;
use crate::cli::common::table::table;
use crate::cli::lock::text;
use crate::cli::write_line;
use crate::client::{LinkError, Present, Probe, admin};
use crate::cluster::{Cluster, Member};
use crate::paxos::ClientId;
use crate::services::poll::client::{Error, PollClient};
use crate::services::poll::supervisor::{MISSED, clock, heartbeat};
use crate::services::poll::{Office, Row};
use crate::text::terminal::harmless;
use crate::wire::client::{NodeStatus, Role};

/// Show the primary, the backup, the open polls, and the clients of each member.
///
/// A member's role is `primary`, `backup`, `joining` (catching up), `taking over`, `witness`, or
/// `suspended` (it has missed five heartbeats from the primary). If no quorum responds, only the
/// responding members are shown and the exit status is 69.
///
/// The epoch starts at 1 and increases with each new primary. It differs from the view in
/// `indelible status`, which also counts failed elections. --json also reports the epoch under its
/// former name, `view`.
#[derive(clap::Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// A member with the status and the connected sessions that it reports.
struct MemberClients {
    member: Member,
    status: Result<(NodeStatus, Vec<ClientId>), LinkError>,
}

/// The state of the poll service, from linearizable reads.
struct PollStatus {
    roles: Office,
    open: Vec<Row>,
    names: BTreeMap<ClientId, Bytes>,
}

pub(super) fn run(args: &StatusArgs) -> Result<(), Failure> {
    let cluster = args.session.cluster()?;
    args.session.with_client(async |poll_client| {
        let (polls, members) = tokio::join!(ask_quorum(poll_client), ask_members(&cluster));
        let (polls, failed) = match polls {
            Ok(polls) => (Some(polls), None),
            Err(error) => (None, Some(error)),
        };
        let lines = if args.json {
            object(&cluster, polls.as_ref(), &members).to_string()
        } else {
            lines(&cluster, polls.as_ref(), &members)
        };
        write_line(&lines)?;
        failed.map_or(Ok(()), |error| Err(error.into()))
    })
}

async fn ask_quorum(poll_client: &PollClient) -> Result<PollStatus, Error> {
    let roles = poll_client.office().await?;
    let open = poll_client.all_open().await?;
    let joined = poll_client.joined().await?;
    let names = joined.into_iter().map(|(name, member)| (member.session, name)).collect();
    Ok(PollStatus { roles, open, names })
}

async fn ask_members(cluster: &Cluster) -> Vec<MemberClients> {
    let present = Present::ask(cluster, admin::TIMEOUT).await;
    let query = async |mut probe: Probe| Ok((probe.status().await?, probe.guests().await?));
    let members = present.all();
    let answers = admin::ask_all(&present.cluster, &members, admin::TIMEOUT, query).await;
    let pair = |(member, status)| MemberClients { member, status };
    members.into_iter().zip(answers).map(pair).collect()
}

/// Describes when the quorum was lost, according to the members. `None` if no member reports a
/// loss.
pub(super) async fn no_quorum(cluster: &Cluster) -> Option<String> {
    let members = ask_members(cluster).await;
    let silence = |it: &MemberClients| it.status.as_ref().ok().and_then(|(it, _)| it.leaderless);
    let longest = members.iter().filter_map(|it| Some((silence(it)?, it.member.id.0)));
    let (silence, node) = longest.max()?;
    let since = clock(Duration::from_millis(silence));
    Some(format!("no quorum since {since} (reported by node {node})"))
}

/// Returns a member's role and, if the member is suspended, the time when that began.
fn role(
    cluster: &Cluster,
    polls: Option<&PollStatus>,
    status: &NodeStatus,
) -> (&'static str, Option<String>) {
    let silence = status.leaderless.map(Duration::from_millis);
    if let Some(silence) = silence.filter(|silence| *silence > heartbeat(cluster) * MISSED) {
        return ("suspended", Some(clock(silence)));
    }
    let roles = polls.map(|polls| &polls.roles);
    let is_primary = |roles: &Office| roles.primary.as_ref().map(|it| it.id) == Some(status.node.0);
    let is_backup = |roles: &Office| roles.backups.contains_key(&status.node.0);
    let role = match status.role {
        Role::Witness => "witness",
        Role::Leader if roles.is_some_and(is_primary) => "primary",
        Role::Leader => "taking over",
        Role::Follower | Role::Canvassing | Role::Campaigning if roles.is_some_and(is_backup) => {
            "backup"
        }
        Role::Follower | Role::Canvassing | Role::Campaigning => "joining",
    };
    (role, None)
}

fn names(polls: Option<&PollStatus>, sessions: &[ClientId]) -> Vec<Bytes> {
    let names = polls.map(|polls| &polls.names);
    let name = |session: &ClientId| names.and_then(|names| names.get(session)).cloned();
    let mut names: Vec<Bytes> = sessions.iter().filter_map(name).collect();
    names.sort();
    names
}

fn lines(cluster: &Cluster, polls: Option<&PollStatus>, members: &[MemberClients]) -> String {
    let rows = members.iter().map(|MemberClients { member, status }| {
        let (role, clients) = match status {
            Ok((status, sessions)) => {
                let (role, since) = role(cluster, polls, status);
                let since = since.map_or_else(String::new, |since| format!(" since {since}"));
                let names =
                    names(polls, sessions).into_iter().map(|name| harmless(&name).to_string());
                (format!("{role}{since}"), names.collect::<Vec<_>>().join(" "))
            }
            Err(error) => ("no answer".to_owned(), format!("({error})")),
        };
        let clients = if clients.is_empty() { "-".to_owned() } else { clients };
        [member.id.0.to_string(), member.address.clone(), role, clients]
    });
    let table = table(&["NODE", "ADDRESS", "ROLE", "CLIENTS"], rows);
    let Some(polls) = polls else { return table };
    let mut lines = format!("{:#}\n{table}", polls.roles);
    for row in &polls.open {
        lines.push_str(&format!("\nopen: {}", row_line(row)));
    }
    lines
}

fn object(cluster: &Cluster, polls: Option<&PollStatus>, members: &[MemberClients]) -> Value {
    let one = |MemberClients { member, status }: &MemberClients| {
        let (id, address) = (member.id.0, &member.address);
        match status {
            Ok((status, sessions)) => {
                let (role, since) = role(cluster, polls, status);
                let clients: Vec<String> =
                    names(polls, sessions).iter().map(|name| text(name)).collect();
                json!({ "node": id, "address": address, "role": role, "since": since,
                    "clients": clients })
            }
            Err(error) => json!({ "node": id, "address": address, "error": error.to_string() }),
        }
    };
    let nodes: Vec<Value> = members.iter().map(one).collect();
    let Some(PollStatus { roles, open, .. }) = polls else { return json!({ "nodes": nodes }) };
    let backups = roles
        .backups
        .iter()
        .map(|(id, it)| json!({ "node": id, "address": text(&it.address), "joined": it.joined.0 }));
    json!({
        "announcement": roles.announcement,
        "epoch": roles.view,
        "view": roles.view,
        "primary": roles.primary.as_ref()
            .map(|it| json!({ "node": it.id, "address": text(&it.address) })),
        "backups": backups.collect::<Vec<_>>(),
        "nodes": nodes,
        "open": open.iter().map(row_object).collect::<Vec<_>>(),
    })
}
