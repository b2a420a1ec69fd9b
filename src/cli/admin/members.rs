//! `indelible members`: lists the current members of a cluster, and updates its cluster file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::table::table;
use crate::cli::common::{given_id, unanswered};
use crate::client::{self, Present, admin};
use crate::cluster::{Cluster, Member};
use crate::paxos::Members;
use crate::tools::blocking::Blocking;
use crate::tools::cluster_file;
use crate::wire::cluster_id::ClusterId;

/// The time that a member may take to report the id.
const ID_TIMEOUT: Duration = Duration::from_secs(2);

/// Show the current members of a cluster, and update its cluster file.
///
/// `indelible join` and `indelible remove` reconfigure a cluster. Clients and members discover the
/// new configuration as long as their cluster file lists at least one reachable member. To keep it
/// that way, update the cluster files after each reconfiguration.
///
/// --write FILE updates the members, their addresses, and the configuration number
/// (`configuration`). Comments, the permissions in `[tls]` and all other settings are preserved. If
/// FILE does not exist, it is created as a copy of the cluster file with the current members.
///
/// A learner follows the log, but does not vote yet. Learners are not written to the file.
///
/// Exits with status 69 if fewer than a majority of the members respond. In that case the list may
/// be out of date, and nothing is written.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible members -f room.toml
  indelible members -f room.toml --write room.toml")]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Cluster file to update or create
    #[arg(long, env = "INDELIBLE_WRITE", value_name = "FILE", conflicts_with = "json")]
    write: Option<PathBuf>,
    /// Also write the cluster ID to the file, so that nodes and clients that use the file reject
    /// any other cluster
    #[arg(long, env = "INDELIBLE_WITH_ID", requires = "write")]
    with_id: bool,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

pub(crate) fn run(args: &MembersArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    if let Some(path) = args.write.as_ref().filter(|path| path.is_file()) {
        expect_id_of(path, &args.cluster, &cluster)?;
    }
    let runtime = crate::cli::runtime()?;
    let mut present = runtime.wait_for(admin::discover(&cluster)).map_err(unanswered::by_link)?;
    let silent = runtime.wait_for(admin::update_addresses(&mut present));
    let (members, answered) =
        (present.cluster.nodes.len(), present.cluster.nodes.len() - silent.len());
    let failure = (answered < present.cluster.quorum()).then(|| {
        let what = format!("{answered} of {members} members responded");
        runtime.wait_for(unanswered::explained(&cluster, unanswered::by_members(&silent, &what)))
    });
    match (&args.write, failure) {
        (Some(_), Some(failure)) => Err(failure),
        (Some(path), None) => {
            super::reconfiguration::check_all_listed(&present)?;
            let id = args.with_id.then(|| runtime.wait_for(settled_id(&present))).transpose()?;
            // Only a new file begins as a copy of the cluster file.
            let source =
                if path.exists() { None } else { args.cluster.offline().rereadable_file()? };
            crate::cli::write_line(&write(path, source, &present, id)?)
        }
        (None, failure) => {
            let text = if args.json {
                to_json(&present).to_string()
            } else {
                to_table(&present, answered) + &difference(args.cluster.file(), &present)
            };
            crate::cli::write_line(&text)?;
            failure.map_or(Ok(()), Err)
        }
    }
}

/// Keeps a file with an id from getting the members of another cluster.
fn expect_id_of(path: &Path, args: &RemoteArgs, cluster: &Cluster) -> Result<(), Failure> {
    let (_, Some(listed)) = given_id::read_file(path)? else { return Ok(()) };
    if let Some(given) = args.given_id().filter(|given| *given != listed) {
        let line = format!(
            "{} has cluster ID {listed}, but you specified {given}; choose a different file for \
             --write",
            path.display()
        );
        return Err(Failure::new(Status::Config, line));
    }
    client::expect_id(cluster, listed);
    Ok(())
}

/// Asks the members for the id of their cluster.
async fn settled_id(Present { cluster, .. }: &Present) -> Result<ClusterId, Failure> {
    let answers = admin::ask_all(cluster, &cluster.nodes, ID_TIMEOUT, admin::status).await;
    let id = answers.iter().flatten().find_map(|(probe, _)| probe.affiliation().id.settled());
    let line = "the cluster has no ID yet, so nothing was written. Usually, not all members are up \
                yet: an ID is assigned once all members are running at the same time";
    id.ok_or_else(|| Failure::new(Status::Unavailable, line))
}

fn role(present: &Present, member: &Member) -> &'static str {
    match present.cluster.member(member.id) {
        None => "learner",
        Some(member) if member.witness => "witness",
        Some(_) => "member",
    }
}

fn to_table(present: &Present, answered: usize) -> String {
    let row = |it: Member| [it.id.0.to_string(), it.address.clone(), role(present, &it).to_owned()];
    let members = table(&["NODE", "ADDRESS", "ROLE"], present.all().into_iter().map(row));
    let since = match &present.log {
        Some((since, Members { number: number @ 1.., .. })) => {
            format!("configuration {number}, from slot {since} on")
        }
        None if answered == 0 => "no member responded, so the list may be out of date".to_owned(),
        Some(_) | None => "the membership has never changed".to_owned(),
    };
    format!("{members}\n{since}")
}

fn to_json(present: &Present) -> Value {
    let one = |member: &Member| {
        json!({
            "node": member.id.0,
            "address": member.address,
            "role": role(present, member),
        })
    };
    json!({
        "configuration": present.configuration(),
        "since": present.log.as_ref().map_or(0, |(since, _)| since.0),
        "members": present.all().iter().map(one).collect::<Vec<_>>(),
    })
}

/// Returns a hint if the cluster file's members are out of date, or else an empty string.
fn difference(file: Option<&Path>, present: &Present) -> String {
    // A pipe has been consumed, and cannot be updated.
    let Some(path) = file.filter(|file| file.is_file()) else { return String::new() };
    let is_old =
        Cluster::read_with_id(path).is_ok_and(|(listed, _)| listed.nodes != present.cluster.nodes);
    let path = path.display();
    if is_old {
        format!("\n{path} is out of date: pass `--write {path}` to update it")
    } else {
        String::new()
    }
}

/// Writes the current members into a cluster file. Returns the line to print.
fn write(
    path: &Path,
    source: Option<&Path>,
    present: &Present,
    id: Option<ClusterId>,
) -> Result<String, Failure> {
    let has_changed =
        cluster_file::update(path, source, present, id).map_err(|error| match error {
            cluster_file::Error::File(error) => Failure::from(error),
            cluster_file::Error::OtherCluster { .. } | cluster_file::Error::Unrevisable { .. } => {
                Failure::new(Status::Config, error)
            }
        })?;
    let ids: Vec<_> = present.cluster.nodes.iter().map(|member| member.id.0.to_string()).collect();
    let (path, ids) = (path.display(), ids.join(", "));
    Ok(match has_changed {
        true => format!("{path} has the members {ids} now"),
        false => format!("{path} is up to date: members {ids}"),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::paxos::{Config, Incarnation, MemberEntry, NodeId, Slot, Timing};

    /// A cluster whose file lists nodes 0 to 2. Node 0 has since left, and two nodes have joined.
    fn present(file: &Path) -> Present {
        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let listed = Cluster::from_addresses("room", &addresses).expect("a cluster");
        listed.write(file).expect("a file");
        let member = |id, address: &str, witness| Member {
            id: NodeId(id),
            address: address.to_owned(),
            witness,
        };
        let nodes = vec![member(1, "b:1", false), member(2, "c:1", false), member(3, "d:1", true)];
        let logged = |id| MemberEntry {
            id: NodeId(id),
            address: "a:1".into(),
            is_witness: id == 3,
            votes: id != 4,
            store: Incarnation(1),
        };
        let members = [1, 2, 3, 4].map(logged).to_vec();
        let config = Config::new(NodeId(0), Incarnation(1), 5, Timing::from_election(400));
        let members = Members { number: 4, seats: members, ..Members::first(&config) };
        Present {
            cluster: Cluster { nodes, ..listed },
            learners: vec![member(4, "e:1", false)],
            log: Some((Slot(9), members)),
        }
    }

    /// Fails if a learner is shown or written as a voting member, or an outdated file goes
    /// unreported.
    #[test]
    fn the_members_are_shown_and_written() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("room.toml");
        let present = present(&file);
        let unknown = Present { log: None, ..present.clone() };
        assert!(to_table(&unknown, 0).ends_with("the list may be out of date"));
        let table = to_table(&present, 3);
        let rows: Vec<Vec<&str>> =
            table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            rows[1..4],
            [["1", "b:1", "member"], ["2", "c:1", "member"], ["3", "d:1", "witness"]]
        );
        assert_eq!(rows[4], ["4", "e:1", "learner"]);
        assert_eq!(table.lines().last(), Some("configuration 4, from slot 9 on"));
        let json = to_json(&present);
        assert_eq!((&json["since"], &json["members"][3]["role"]), (&json!(9), &json!("learner")));

        assert!(difference(Some(&file), &present).contains("is out of date"));
        let written = write(&file, None, &present, None).expect("written");
        assert!(written.ends_with("room.toml has the members 1, 2, 3 now"), "{written}");
        assert_eq!(difference(Some(&file), &present), "");
        let again = write(&file, None, &present, None).expect("written");
        assert!(again.contains("is up to date"), "{again}");
        assert_eq!(Cluster::configuration_in(&file).expect("a file"), Some(4));
        let other = folder.path().join("copy.toml");
        write(&other, Some(&file), &present, None).expect("a new file");
        assert_eq!(fs::read(&other).expect("read"), fs::read(&file).expect("read"));
    }

    /// Fails if another cluster's file, or a file that is no cluster file, is overwritten.
    #[test]
    fn file_of_a_different_cluster_is_not_overwritten() {
        let folder = tempfile::tempdir().expect("a folder");
        let [file, hall] = ["room.toml", "hall.toml"].map(|name| folder.path().join(name));
        let present = present(&file);
        fs::write(&hall, "cluster = \"hall\"\n[[node]]\nid = 0\naddress = \"a:1\"\n")
            .expect("a file");
        let refused = write(&hall, Some(&file), &present, None).expect_err("refused");
        assert!(
            refused.is(Status::Config)
                && refused.to_string().contains("describes cluster \"hall\"")
        );
        fs::write(&hall, "dear diary").expect("a file");
        assert!(write(&hall, Some(&file), &present, None).is_err());
        assert_eq!(fs::read(&hall).expect("read"), b"dear diary");
    }
}
