//! The `--revive` flags, with which a poll replica restarts a failed replica on the same host.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::home;
use crate::cli::common::logging;
use crate::cli::common::remote::RemoteArgs;
use crate::cluster::Cluster;
use crate::paxos::NodeId;
use crate::services::poll::supervisor::{self, Launch, Revival};
use crate::services::table;
use crate::tools::local::process::path_flag;

const LOG_TARGET: &str = "indelible::cli::revive";

/// Which member is restarted, and when.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct ReviveArgs {
    /// Automatically restart member ID on this machine if it fails, using its existing data
    /// directory STORE. Applies only while this node is the leader. The restarted member logs to
    /// STORE.log. A member that was stopped deliberately is not restarted
    #[arg(long, env = "INDELIBLE_REVIVE", value_name = "ID=STORE", value_delimiter = ',')]
    #[arg(value_parser = member_store, help_heading = POLLS)]
    revive: Vec<(u16, PathBuf)>,
    /// How long a member must be unresponsive before it is restarted. The effective delay is always
    /// at least two election timeouts
    #[arg(long, env = "INDELIBLE_RESTART_DELAY", default_value = "30s", value_name = "DUR")]
    #[arg(help_heading = POLLS)]
    restart_delay: humantime::Duration,
}

/// The heading of these flags in `--help`.
const POLLS: &str = "Poll service";

/// The member that this process runs: its cluster, id and store.
pub(crate) struct Own<'a> {
    pub(crate) cluster: &'a Cluster,
    /// Flags that name the cluster.
    pub(crate) named: &'a RemoteArgs,
    pub(crate) node: NodeId,
    pub(crate) store: &'a Path,
}

impl ReviveArgs {
    /// Builds the restart plan from the flags. `run` holds the flags that all members share.
    pub(crate) fn revival(&self, own: &Own<'_>, run: &[OsString]) -> Result<Revival, Failure> {
        let mut launches = BTreeMap::new();
        for (id, store) in &self.revive {
            self.check(own, *id)?;
            launches.insert(NodeId(*id), self.launch(own, *id, store, run)?);
        }
        Ok(Revival::new(*self.restart_delay, launches))
    }

    fn check(&self, own: &Own<'_>, id: u16) -> Result<(), Failure> {
        let usage = |line: String| Failure::new(Status::Usage, format!("--revive {id}: {line}"));
        let service = table::of(own.cluster);
        if !service.has_supervisor {
            return Err(usage(format!(
                "this flag requires the service \"poll\" or \"all\", but this cluster runs \"{}\"",
                service.name
            )));
        }
        let member = |node: NodeId| {
            let member = own.cluster.member(node);
            member.ok_or_else(|| usage(format!("node {} is not in the member list", node.0)))
        };
        let (other, me) = (member(NodeId(id))?, member(own.node)?);
        if other.witness || me.witness {
            return Err(usage(
                "a witness cannot restart other members or be restarted by them".to_owned(),
            ));
        }
        if id == own.node.0 {
            return Err(usage("that is this node's own ID; specify a different member".to_owned()));
        }
        let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
        if host(&other.address) != host(&me.address) {
            let (there, here) = (&other.address, &me.address);
            return Err(usage(format!(
                "cannot restart a member on a different host (that member is at {there}, and this \
                 member is at {here})"
            )));
        }
        Ok(())
    }

    /// Returns the command line that restarts member `id`. The restarted member gets the same
    /// flags, and can restart this member in turn.
    fn launch(
        &self,
        own: &Own<'_>,
        id: u16,
        store: &Path,
        run: &[OsString],
    ) -> Result<Launch, Failure> {
        let program = std::env::current_exe().map_err(|error| Failure::system(&error))?;
        let (store, back) = (absolute(store)?, absolute(own.store)?);
        let mut args = vec![OsString::from("node")];
        args.extend(own.named.flags_for(own.node, NodeId(id))?);
        args.push(format!("--id={id}").into());
        args.push(path_flag("--store=", &store));
        args.push(path_flag(&format!("--revive={}=", own.node.0), &back));
        args.push(format!("--restart-delay={}", self.restart_delay).into());
        args.extend(logging::flags().into_iter().map(OsString::from));
        args.extend_from_slice(run);
        Ok(Launch { store, program, args })
    }
}

impl Own<'_> {
    /// Records that this member has started, so that another member may restart it after a failure.
    pub(crate) fn record_start(&self) {
        self.record(supervisor::clear_stop_marker);
    }

    /// Records that this member was stopped on purpose, so that no other member restarts it.
    pub(crate) fn record_stop(&self) {
        self.record(supervisor::write_stop_marker);
    }

    fn record(&self, record: fn(&Path) -> std::io::Result<()>) {
        if table::of(self.cluster).has_supervisor
            && let Err(error) = record(self.store)
        {
            let store = self.store.display();
            tracing::warn!(
                target: LOG_TARGET,
                "{store}: cannot record whether this member was stopped deliberately: {error}. A \
                 leader that runs with --revive may restart it"
            );
        }
    }
}

/// Returns the path in absolute form.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| Failure::new(Status::Missing, error))
}

fn member_store(text: &str) -> Result<(u16, PathBuf), String> {
    let (id, store) = text.split_once('=').ok_or("expected ID=STORE")?;
    let id = id.parse().map_err(|_| "the node ID must be a number")?;
    if store.is_empty() {
        Err("expected ID=STORE".to_owned())
    } else {
        Ok((id, home::expand(store.into())?))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(clap::Parser)]
    struct ReviveCli {
        #[command(flatten)]
        cluster: RemoteArgs,
        #[command(flatten)]
        revive: ReviveArgs,
    }

    fn ordered(line: &str) -> Result<Vec<Launch>, String> {
        let line = ReviveCli::try_parse_from(["x"].into_iter().chain(line.split_whitespace()));
        let line = line.map_err(|error| error.to_string())?;
        let cluster = line.cluster.cluster().expect("a cluster");
        let (node, store) = (NodeId(0), Path::new("/stores/0"));
        let own = Own { cluster: &cluster, named: &line.cluster, node, store };
        let revival = line.revive.revival(&own, &["--margin-slots=7".into()]);
        let revival = revival.map_err(|failure| failure.to_string())?;
        Ok(revival.launches().cloned().collect())
    }

    /// Fails if the stores of the two members are confused, if the cluster is named differently, or
    /// if the restarted member could not restart this one.
    #[test]
    fn the_other_runs_as_we_do() {
        let here = "--service=poll --replicas=h:1,h:2";
        let launches = ordered(&format!("{here} --revive=1=/stores/1 --restart-delay=2s"));
        let launches = launches.expect("a launch");
        let args: Vec<_> = launches[0].args.iter().map(|arg| arg.to_string_lossy()).collect();
        let wanted = [
            "node",
            "--replicas=h:1,h:2",
            "--service=poll",
            "--id=1",
            "--store=/stores/1",
            "--revive=0=/stores/0",
            "--restart-delay=2s",
            "--log=warn",
            "--margin-slots=7",
        ];
        assert_eq!(args, wanted);
        assert_eq!(launches[0].store, Path::new("/stores/1"));
    }

    /// Fails if one of the cases is accepted.
    #[test]
    fn what_cannot_be_started_again_is_refused() {
        let cases = [
            ("--service=lock --replicas=h:1,h:2 --revive=1=/s", "this flag requires the service"),
            ("--service=poll --replicas=h:1,h:2 --revive=0=/s", "this node's own ID"),
            ("--service=poll --replicas=h:1,i:2 --revive=1=/s", "on a different host"),
            ("--service=poll --replicas=h:1,h:2 --revive=2=/s", "node 2 is not in the member list"),
            ("--service=poll --replicas=h:1,h:2 --revive=1", "expected ID=STORE"),
        ];
        for (line, expected) in cases {
            let found = ordered(line).expect_err(line);
            assert!(found.contains(expected), "{line}: {found}");
        }
    }
}
