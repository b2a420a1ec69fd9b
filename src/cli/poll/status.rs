//! `indelible poll status`: the primary and the backup, the open polls, and the clients of each
//! member.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::TalkArgs;
use super::output::{row_line, row_object};
use crate::cli::common::exit::Failure;
use crate::cli::lock::text;
use crate::cli::write_line;
use crate::client::{LinkError, Present, Probe};
use crate::cluster::{Cluster, Member};
use crate::paxos::ClientId;
use crate::services::poll::client::{Error, PollClient};
use crate::services::poll::supervisor::{MISSED, clock, heartbeat};
use crate::services::poll::{Office, Row};
use crate::text::terminal::harmless;
use crate::wire::client::{NodeStatus, Role};

/// Show the primary, the backup, the open polls, and the clients of each member.
///
/// The role of a member is `primary`; `backup`; `joining`, while it catches up; `taking over`;
/// `witness`; or `suspended`, if it has received nothing from a primary for five heartbeats. Exit
/// status 69 if no quorum answers: then only the members that answer are shown.
#[derive(clap::Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    talk: TalkArgs,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// Time that a member may take to answer.
const PATIENCE: Duration = Duration::from_secs(2);

/// A member and its own report.
struct Seen {
    member: Member,
    status: Result<(NodeStatus, Vec<ClientId>), LinkError>,
}

/// The answers of a quorum.
struct Told {
    office: Office,
    open: Vec<Row>,
    names: BTreeMap<ClientId, Bytes>,
}

pub(super) fn run(args: &StatusArgs) -> Result<(), Failure> {
    let cluster = args.talk.cluster()?;
    args.talk.talk(async |poller| {
        let (told, seen) = tokio::join!(ask(poller), look(&cluster));
        let (told, failed) = match told {
            Ok(told) => (Some(told), None),
            Err(error) => (None, Some(error)),
        };
        let lines = if args.json {
            object(&cluster, told.as_ref(), &seen).to_string()
        } else {
            lines(&cluster, told.as_ref(), &seen)
        };
        write_line(&lines)?;
        failed.map_or(Ok(()), |error| Err(error.into()))
    })
}

async fn ask(poller: &PollClient) -> Result<Told, Error> {
    let office = poller.office().await?;
    let open = poller.all_open().await?;
    let joined = poller.joined().await?;
    let names = joined.into_iter().map(|(name, member)| (member.session, name)).collect();
    Ok(Told { office, open, names })
}

async fn look(cluster: &Cluster) -> Vec<Seen> {
    let present = Present::ask(cluster, PATIENCE).await;
    let ask = async |member: Member| {
        let asked = async {
            let mut probe = Probe::find(&present.cluster, &member, PATIENCE).await?;
            Ok((probe.status().await?, probe.guests().await?))
        };
        let status = asked.await;
        Seen { member, status }
    };
    join_all(present.all().into_iter().map(ask)).await
}

/// Describes since when there is no quorum, by the reports of the members; `None` if none reports
/// that.
pub(super) async fn no_quorum(cluster: &Cluster) -> Option<String> {
    let seen = look(cluster).await;
    let silence = |seen: &Seen| seen.status.as_ref().ok().and_then(|(it, _)| it.leaderless);
    let longest = seen.iter().filter_map(|seen| Some((silence(seen)?, seen.member.id.0)));
    let (silence, node) = longest.max()?;
    let since = clock(Duration::from_millis(silence));
    Some(format!("no quorum since {since}, reports node {node}"))
}

/// Returns the role of a member, and since when it is suspended.
fn role(
    cluster: &Cluster,
    told: Option<&Told>,
    status: &NodeStatus,
) -> (&'static str, Option<String>) {
    let silence = status.leaderless.map(Duration::from_millis);
    if let Some(silence) = silence.filter(|silence| *silence > heartbeat(cluster) * MISSED) {
        return ("suspended", Some(clock(silence)));
    }
    let office = told.map(|told| &told.office);
    let presides = |office: &Office| office.primary.as_ref().map(|it| it.id) == Some(status.node.0);
    let attends = |office: &Office| office.backups.contains_key(&status.node.0);
    let role = match status.role {
        Role::Witness => "witness",
        Role::Leader if office.is_some_and(presides) => "primary",
        Role::Leader => "taking over",
        Role::Follower | Role::Canvassing | Role::Campaigning if office.is_some_and(attends) => {
            "backup"
        }
        Role::Follower | Role::Canvassing | Role::Campaigning => "joining",
    };
    (role, None)
}

fn names(told: Option<&Told>, guests: &[ClientId]) -> Vec<Bytes> {
    let names = told.map(|told| &told.names);
    let name = |guest: &ClientId| names.and_then(|names| names.get(guest)).cloned();
    let mut names: Vec<Bytes> = guests.iter().filter_map(name).collect();
    names.sort();
    names
}

fn lines(cluster: &Cluster, told: Option<&Told>, seen: &[Seen]) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.set_header(["NODE", "ADDRESS", "ROLE", "CLIENTS"]);
    for Seen { member, status } in seen {
        let (role, clients) = match status {
            Ok((status, guests)) => {
                let (role, since) = role(cluster, told, status);
                let since = since.map_or_else(String::new, |since| format!(" since {since}"));
                let names = names(told, guests).into_iter().map(|name| harmless(&name).to_string());
                (format!("{role}{since}"), names.collect::<Vec<_>>().join(" "))
            }
            Err(error) => ("no answer".to_owned(), format!("({error})")),
        };
        let clients = if clients.is_empty() { "-".to_owned() } else { clients };
        table.add_row([member.id.0.to_string(), member.address.clone(), role, clients]);
    }
    let Some(told) = told else { return table.trim_fmt() };
    let mut lines = format!("{}\n{}", told.office, table.trim_fmt());
    for row in &told.open {
        lines.push_str(&format!("\nopen: {}", row_line(row)));
    }
    lines
}

fn object(cluster: &Cluster, told: Option<&Told>, seen: &[Seen]) -> Value {
    let one = |Seen { member, status }: &Seen| {
        let (id, address) = (member.id.0, &member.address);
        match status {
            Ok((status, guests)) => {
                let (role, since) = role(cluster, told, status);
                let clients: Vec<String> =
                    names(told, guests).iter().map(|name| text(name)).collect();
                json!({ "node": id, "address": address, "role": role, "since": since,
                    "clients": clients })
            }
            Err(error) => json!({ "node": id, "address": address, "error": error.to_string() }),
        }
    };
    let nodes: Vec<Value> = seen.iter().map(one).collect();
    let Some(Told { office, open, .. }) = told else { return json!({ "nodes": nodes }) };
    let backups = office
        .backups
        .iter()
        .map(|(id, it)| json!({ "node": id, "address": text(&it.address), "joined": it.joined.0 }));
    json!({
        "announcement": office.announcement,
        "view": office.view,
        "primary": office.primary.as_ref()
            .map(|it| json!({ "node": it.id, "address": text(&it.address) })),
        "backups": backups.collect::<Vec<_>>(),
        "nodes": nodes,
        "open": open.iter().map(row_object).collect::<Vec<_>>(),
    })
}
