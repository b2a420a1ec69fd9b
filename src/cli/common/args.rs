//! The flags that name a cluster. Several commands share them.
//!
//! A cluster is described either by a cluster file, or by flags with its name and member addresses.
//! A file and addresses exclude each other, so that a forgotten flag cannot select another cluster.
//! Flags override environment variables, even across the two forms: address flags override a
//! variable that names a file, and the file flag overrides variables with addresses.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::{Arg, ArgMatches, Command};

use super::environment::is_given;
use super::exit::{Failure, Status};
use super::suggested_flags::SuggestedFlags;
use super::{given_id, name_mismatch};
use crate::cli::node::revive::absolute;
use crate::cluster::{Cluster, Service};
use crate::services::table::{self, ServiceSpec};
use crate::tools::local::process::path_flag;
use crate::wire::cluster_id::ClusterId;

pub(super) use crate::cluster::NAME_DEFAULT;

/// The heading of these flags in `--help`.
const HEADING: &str = "Cluster";

/// The cluster that a command works with: a file, or the same by flags.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct ClusterArgs {
    /// Cluster file (TOML) with the cluster name, the members and their addresses. If FILE is a
    /// directory, its cluster.toml is used
    #[arg(long, short = 'f', env = "INDELIBLE_CLUSTER_FILE", value_name = "FILE")]
    #[arg(help_heading = HEADING)]
    cluster_file: Option<PathBuf>,
    /// Addresses of all members in node ID order, starting at 0. Use instead of a cluster file
    #[arg(
        long,
        env = "INDELIBLE_REPLICAS",
        value_name = "HOST:PORT,HOST:PORT..",
        value_delimiter = ',',
        help_heading = HEADING
    )]
    replicas: Vec<String>,
    /// Node ID and address of one member; repeat for each member. Use instead of a cluster file
    #[arg(long, env = "INDELIBLE_PEERS", value_name = "ID=HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = HEADING)]
    peer: Vec<String>,
    /// Cluster name, `room` by default. Must match the name in the cluster file, if one is used
    #[arg(long, env = "INDELIBLE_CLUSTER_NAME", value_name = "NAME")]
    #[arg(help_heading = HEADING)]
    cluster_name: Option<String>,
    #[arg(help = format!(
        "Service that the cluster runs ({}), for use without a cluster file. Defaults to the \
         service that this command requires",
        table::names()
    ))]
    #[arg(long, env = "INDELIBLE_SERVICE", value_name = "SERVICE", value_parser = service)]
    #[arg(help_heading = HEADING)]
    service: Option<&'static ServiceSpec>,
    /// Check that the cluster has exactly 2N+1 members, the size that tolerates N simultaneous
    /// failures
    #[arg(long = "f", env = "INDELIBLE_F", value_name = "N", value_parser = failures)]
    #[arg(help_heading = HEADING)]
    faults: Option<u16>,
    /// The cluster and the id in the cluster file, once that is read. A pipe can be read only once.
    #[arg(skip)]
    in_file: OnceLock<(Cluster, Option<ClusterId>)>,
}

impl ClusterArgs {
    /// Returns the flags of a cluster without a file.
    pub(crate) fn of_replicas(
        replicas: Vec<String>,
        cluster_name: Option<String>,
        service: Option<&'static ServiceSpec>,
    ) -> ClusterArgs {
        ClusterArgs { replicas, cluster_name, service, ..ClusterArgs::default() }
    }

    /// Whether to ignore the environment variable of `arg`, because the flags already select the
    /// cluster. Address flags do not override the variables for the cluster's name and service.
    pub(crate) fn is_overridden_by_flags(command: &Command, arg: &Arg, given: &ArgMatches) -> bool {
        let flag = |id: &str| command.get_arguments().find(|it| *it.get_id() == id);
        let has = |id: &str| flag(id).is_some_and(|it| is_given(it, given));
        let by_addresses = has("replicas") || has("peer");
        let by_file = has("cluster_file");
        match arg.get_id().as_str() {
            "cluster_file" | "replicas" | "peer" | "faults" => by_file || by_addresses,
            "cluster_name" | "service" => by_file,
            _ => false,
        }
    }

    /// The cluster file, if one is given.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.cluster_file.as_deref()
    }

    /// Like [`ClusterArgs::file`], for a caller that reads the file again. Refuses a pipe.
    pub(crate) fn rereadable_file(&self) -> Result<Option<&Path>, Failure> {
        self.file().map(|file| check_rereadable(file).map(|()| file)).transpose()
    }

    /// Whether any flag names a cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.cluster_file.is_some() || !self.replicas.is_empty() || !self.peer.is_empty()
    }

    /// Returns these flags for a child process, with an absolute file path.
    pub(crate) fn to_flags(&self) -> Result<Vec<OsString>, Failure> {
        let mut words = Vec::new();
        if let Some(path) = self.file() {
            words.push(path_flag("--cluster-file=", &absolute(path)?));
        }
        words.extend(self.cluster_name.iter().map(|name| format!("--cluster-name={name}").into()));
        if !self.replicas.is_empty() {
            words.push(format!("--replicas={}", self.replicas.join(",")).into());
        }
        if !self.peer.is_empty() {
            words.push(format!("--peer={}", self.peer.join(",")).into());
        }
        words.extend(self.service.map(|it| format!("--service={}", it.name).into()));
        words.extend(self.faults.map(|faults| format!("--f={faults}").into()));
        Ok(words)
    }

    /// Returns the cluster that the flags name, and checks that it runs `service`. A cluster given
    /// by addresses runs `service` by default.
    pub(crate) fn cluster_of(&self, service: Service) -> Result<Cluster, Failure> {
        let cluster = self.given(service)?;
        let (name, found, wanted) =
            (cluster.short_name(), table::of(&cluster).name, service.name());
        if found == wanted || cluster.runs_all() {
            return Ok(cluster.with_service(service));
        }
        let line = format!(
            "cluster \"{name}\" runs the `{found}` service, but this command needs the `{wanted}` \
             service"
        );
        Err(Failure::new(Status::Config, line))
    }

    /// Returns the cluster that the flags name.
    pub(crate) fn cluster(&self) -> Result<Cluster, Failure> {
        self.given(Service::default())
    }

    /// Returns the identity of the cluster that the flags name. Without a file or addresses, the
    /// name and the service have their defaults.
    pub(crate) fn identity_or_default(&self) -> Result<String, Failure> {
        if self.is_given() {
            return Ok(self.cluster()?.identity());
        }
        let name = self.cluster_name.as_deref().unwrap_or(NAME_DEFAULT);
        Ok(self.service.unwrap_or(table::DEFAULT).identity(name))
    }

    /// The service that `--service` names.
    pub(crate) fn service(&self) -> Option<&'static ServiceSpec> {
        self.service
    }

    /// Returns the cluster that the flags name. `default` is the service if none is given.
    pub(crate) fn given(&self, default: Service) -> Result<Cluster, Failure> {
        let cluster = self.named()?;
        let by_flags = !self.replicas.is_empty() || !self.peer.is_empty();
        if by_flags {
            name_mismatch::enable_advice();
        }
        let cluster = match self.service {
            None if by_flags => {
                Cluster { service: default, election: default.election(), ..cluster }
            }
            Some(service) if by_flags => service.configure(cluster),
            Some(service) if service != table::of(&cluster) => {
                let (name, found) = (cluster.short_name(), table::of(&cluster).name);
                let given = service.name;
                let line = format!("cluster \"{name}\" runs the `{found}` service, not `{given}`");
                return Err(Failure::new(Status::Config, line));
            }
            Some(_) | None => cluster,
        };
        SuggestedFlags { file: self.file(), ..SuggestedFlags::default() }.install(&cluster);
        match self.faults {
            Some(faults) if u32::from(cluster.members()) != 2 * u32::from(faults) + 1 => {
                let (members, needed) = (cluster.members(), 2 * u32::from(faults) + 1);
                let line = format!(
                    "--f {faults} requires a cluster size of {needed}, but the size of cluster \
                     \"{}\" is {members}",
                    cluster.short_name()
                );
                Err(Failure::new(Status::Config, line))
            }
            Some(_) | None => Ok(cluster),
        }
    }

    fn named(&self) -> Result<Cluster, Failure> {
        let (file, name) = (self.file(), self.cluster_name.as_deref());
        let missing = file.filter(|file| !file.exists()).and_then(Path::to_str);
        if let Some(number) = missing.and_then(|word| word.parse::<u16>().ok()) {
            let line = format!(
                "cluster file \"{number}\" not found. To set the number of tolerated failures, \
                 pass --f {number} (with two dashes)"
            );
            return Err(Failure::new(Status::Missing, line));
        }
        if let Some(path) = self.replicas.iter().find(|address| address.contains('/')) {
            let advice = "expected HOST:PORT for each member. To use a cluster file, pass -f FILE";
            return Err(usage(&format!("--replicas {path}: {advice}")));
        }
        match (self.replicas.is_empty(), self.peer.is_empty(), file) {
            (true, true, Some(file)) => self.read_file(file, name),
            (true, true, None) => Err(usage(
                "no cluster specified; pass a cluster file (-f FILE) or the member addresses \
                 (--replicas)",
            )),
            (false, true, None) => {
                Ok(Cluster::from_addresses(name.unwrap_or(NAME_DEFAULT), &self.replicas)?)
            }
            (true, false, None) => {
                Ok(Cluster::from_flags(name.unwrap_or(NAME_DEFAULT), &self.peer)?)
            }
            (false, false, _) => Err(usage(
                "--replicas (or INDELIBLE_REPLICAS) and --peer (or INDELIBLE_PEERS) cannot be used \
                 together",
            )),
            (_, _, Some(_)) => Err(usage(
                "--cluster-file cannot be used with --replicas or --peer. These flags may also be \
                 set by INDELIBLE_CLUSTER_FILE, INDELIBLE_REPLICAS and INDELIBLE_PEERS",
            )),
        }
    }

    /// Returns the id in the cluster file. Call this after [`cluster`](ClusterArgs::cluster).
    pub(crate) fn id_in_file(&self) -> Option<ClusterId> {
        self.in_file.get().and_then(|(_, id)| *id)
    }

    /// Reads a cluster file, and checks the name of the cluster if one is given.
    fn read_file(&self, file: &Path, name: Option<&str>) -> Result<Cluster, Failure> {
        let (cluster, _) = match self.in_file.get() {
            Some(contents) => contents,
            None => {
                let contents = given_id::read_file(file)?;
                self.in_file.get_or_init(|| contents)
            }
        };
        match name {
            Some(name) if name != cluster.short_name() => {
                let (found, file) = (cluster.short_name(), file.display());
                let line =
                    format!("cluster file {file} describes cluster \"{found}\", not \"{name}\"");
                Err(Failure::new(Status::Config, line))
            }
            Some(_) | None => Ok(cluster.clone()),
        }
    }
}

/// Refuses a pipe as the cluster file of a command that reads the file more than once. A second
/// read would find the pipe empty, or wait for another writer.
pub(crate) fn check_rereadable(file: &Path) -> Result<(), Failure> {
    // A missing file is reported when it is read.
    if file.is_file() || !file.exists() {
        return Ok(());
    }
    let line = format!(
        "cluster file {}: this command reads the file more than once, so it cannot be a pipe or a \
         device. Save it as a regular file",
        file.display()
    );
    Err(Failure::new(Status::Config, line))
}

/// Parses the value of `--f`, which is easily confused with `-f`.
pub(crate) fn failures(text: &str) -> Result<u16, &'static str> {
    text.parse()
        .map_err(|_| "expected a number of tolerated failures. For a cluster file, pass -f FILE")
}

/// Parses the name of a service.
pub(crate) fn service(text: &str) -> Result<&'static ServiceSpec, String> {
    table::named(text).ok_or_else(|| format!("expected {}", table::names()))
}

fn usage(line: &str) -> Failure {
    Failure::new(Status::Usage, line)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(clap::Parser)]
    struct ClusterCli {
        #[command(flatten)]
        cluster: ClusterArgs,
    }

    /// Returns the name and addresses of the cluster that `line` selects, or the error message.
    fn named(line: &str) -> String {
        let line = ClusterCli::try_parse_from(["x"].into_iter().chain(line.split_whitespace()));
        match line.expect("it parses").cluster.cluster() {
            Ok(cluster) => {
                let of = cluster.nodes.iter().map(|node| node.address.as_str());
                format!("{} {}", cluster.name, of.collect::<Vec<_>>().join(" "))
            }
            Err(failure) => failure.to_string(),
        }
    }

    /// Fails if a name is not checked against the file, or if `--f` does not demand an exact
    /// cluster size. Also fails if an empty list of replicas counts as given.
    #[test]
    fn a_cluster_is_known_by_its_file_or_by_flags_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("r.toml");
        std::fs::write(&path, "cluster = \"hall\"\n[[node]]\nid = 0\naddress = \"a:1\"\n")
            .expect("writes");
        let file = path.display();
        let cases = [
            (format!("-f {file}"), "hall a:1"),
            (format!("-f {file} --f 0"), "hall a:1"),
            (format!("-f {file} --cluster-name hall"), "hall a:1"),
            (format!("-f {file} --cluster-name room"), "describes cluster \"hall\", not \"room\""),
            (format!("-f {file} --replicas a:1"), "cannot be used"),
            (format!("-f {file} --peer 0=a:1"), "cannot be used"),
            (format!("-f {file} --f 1"), "--f 1 requires a cluster size of 3"),
            ("--replicas a:1,b:2,c:3".to_owned(), "room a:1 b:2 c:3"),
            ("--replicas a:1,b:2,c:3 --f 1 --cluster-name hall".to_owned(), "hall a:1 b:2 c:3"),
            ("--replicas a:1,b:2,c:3 --f 2".to_owned(), "5, but the size of cluster \"room\" is 3"),
            ("--replicas a:1,b:2,c:3 --f 0".to_owned(), "1, but the size of cluster \"room\" is 3"),
            ("--replicas a:1,b:2,c:3,d:4 --f 1".to_owned(), "cluster \"room\" is 4"),
            ("--peer 1=b:2 --peer 0=a:1".to_owned(), "room a:1 b:2"),
            ("--peer 1=b:2,0=a:1 --cluster-name hall".to_owned(), "hall a:1 b:2"),
            ("--replicas a:1 --cluster-name hall".to_owned(), "hall a:1"),
            ("--cluster-name hall".to_owned(), "no cluster specified"),
            ("--replicas a:1 --cluster-name \x1b --f 1".to_owned(), "cluster \"\\u{1b}\" is 1"),
            ("--peer 0=a:1 --replicas a:1".to_owned(), "cannot be used"),
            ("--replicas a:1,a:1".to_owned(), "listed twice"),
            ("--replicas nowhere".to_owned(), "not HOST:PORT"),
            ("--replicas http://a:1".to_owned(), "expected HOST:PORT for each member"),
            ("-f none.toml".to_owned(), "none.toml: No such file"),
            ("-f 2 --replicas a:1".to_owned(), "pass --f 2"),
            (String::new(), "no cluster specified"),
        ];
        for (line, expected) in cases {
            let found = named(&line);
            assert!(found.contains(expected), "{line}: {found}");
        }
    }
}
