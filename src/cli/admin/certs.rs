//! `indelible certs`: issues the certificates of members and clients.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::cli::common::args::{ClusterArgs, check_rereadable};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::shell::quote_os;
use crate::cli::write_line;
use crate::cluster::{self, Access, Cluster, is_name};
use crate::net::tls::{Certificate, Expiry, describe_expiry};
use crate::paxos::NodeId;
use crate::text::invocation::PROGRAM;
use crate::text::terminal::harmless;
use crate::tools::certs::{self, Error, Folder, Issued, RENEW_WITHIN, Renewal};

/// Issue TLS certificates for members and clients.
///
/// A member or client with a certificate (--certs) uses mutual TLS, and is authenticated by the
/// name in its certificate. Start with `make`, then use `client` to issue a certificate for each
/// user and application.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible certs make -f room.toml --out certs
  indelible certs client ann --out certs
  indelible node -f room.toml --id 0 --store store --certs certs/node-0
  indelible chat -f room.toml --certs certs/client-ann")]
pub(crate) struct CertsArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    #[command(about = "Issue or renew the certificates of all members")]
    Make(MakeArgs),
    #[command(about = "Issue client certificates")]
    Client(ClientArgs),
    #[command(about = "Issue a certificate for a member that is not in the cluster file yet")]
    Node(NodeArgs),
    #[command(about = "Show certificate names and expiry dates")]
    Show(ShowArgs),
}

/// Issue or renew the certificates of all members.
///
/// Creates a certificate authority (CA) in the directory `ca`, and a directory for each member with
/// its certificate, its key and the CA certificate. To renew, run the command again: it only issues
/// certificates that are missing, invalid, or due to expire within 90 days. This includes members
/// that have a directory but are not in the cluster file. To sign with your own CA, first put its
/// `ca.crt` and `ca.key` in `ca`.
///
/// Also issues a client certificate for each name in `admins` that does not have one yet. If the
/// cluster file has a `[tls]` table, nodes and clients find their certificates in the directory
/// `certs` beside that file.
///
/// Anyone who has `ca/ca.key` can impersonate any member or client. Do not store it on the members.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs make -f room.toml --out certs")]
struct MakeArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    out: OutArgs,
}

/// Issue client certificates.
///
/// The name in a certificate identifies the client in the chat room and in polls. Each certificate
/// is written to a directory `client-NAME`. Names may contain lowercase letters, digits, hyphens
/// and dots.
///
/// Only an admin may run administrative commands, such as breaking a lock. The cluster file lists
/// the names of the admins:
///   [tls]
///   admins = ["ops"]
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs client ann ops --out certs")]
struct ClientArgs {
    /// Names of the clients
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    out: OutArgs,
}

/// Issue a certificate for a member that is not in the cluster file yet.
///
/// For members that are in the cluster file, use `make`. The certificate is issued for the name
/// `node-ID.CLUSTER` and written to the directory `node-ID`.
///
/// Without -f, CLUSTER is the name of the cluster for which the CA was created. A restored cluster
/// has a different name, so it needs -f. INDELIBLE_CLUSTER_FILE works like -f, but is ignored with
/// a warning if its file is missing or describes an unrelated cluster. In that case, the command
/// fails rather than replace a certificate that has a different name.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs node 3 -f room.toml --out certs")]
struct NodeArgs {
    /// Node IDs of the members
    #[arg(required = true)]
    ids: Vec<u16>,
    /// Cluster file that defines the members' certificate names
    #[arg(long, short = 'f', env = "INDELIBLE_CLUSTER_FILE", value_name = "FILE")]
    cluster_file: Option<PathBuf>,
    #[command(flatten)]
    out: OutArgs,
}

/// Show certificate names and expiry dates.
///
/// Prints one line for each certificate in the directory and its subdirectories: its file, its
/// names, and the earliest expiry date in its chain. For a `ca.crt`, it prints one line per CA.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs show certs")]
struct ShowArgs {
    /// Directory that contains one or more certificates
    folder: PathBuf,
}

#[derive(clap::Args)]
struct OutArgs {
    /// Output directory for the certificates. The certificate authority (CA) is stored in DIR/ca
    #[arg(long, env = "INDELIBLE_OUT", value_name = "DIR", default_value = "certs")]
    out: PathBuf,
}

const DAY: Duration = Duration::from_hours(24);

pub(crate) fn run(args: &CertsArgs, matches: &ArgMatches) -> Result<(), Failure> {
    match &args.command {
        Command::Make(args) => make(args),
        Command::Client(args) => clients(args),
        Command::Node(args) => {
            let own = matches.subcommand().and_then(|(_, certs)| certs.subcommand());
            nodes(args, own.and_then(|(_, node)| node.value_source("cluster_file")))
        }
        Command::Show(args) => show(&args.folder),
    }
}

fn make(args: &MakeArgs) -> Result<(), Failure> {
    let (cluster, out) = (args.cluster.cluster()?, &args.out.out);
    let access = args.cluster.rereadable_file()?.map_or(Ok(Access::of(&cluster)), Access::read)?;
    access.members().try_for_each(check_member_name)?;
    let (folder, authority) = Folder::open_or_create(out, authority_name(&cluster))?;
    folder.check_belongs_to(authority_name(&cluster), &member_names(&cluster, &access))?;
    let until = until(&authority);
    let line = format!("signs the others until {until}. Keep ca.key away from the members");
    let mut rows = vec![(authority.folder.clone(), line)];
    for (member, name) in cluster.nodes.iter().zip(access.members()) {
        let host = member.address.rsplit_once(':').map_or("", |(host, _)| host);
        let (path, line) = row(name, folder.issue_member(member.id, name)?);
        rows.push((path, format!("for {host}, {line}")));
    }
    for (node, name) in folder.members() {
        if cluster.member(node).is_none() {
            let name = name.unwrap_or_else(|| access.name_of(node).into_owned());
            let (path, line) = row(&name, folder.issue_member(node, &name)?);
            rows.push((path, format!("not in the cluster file, {line}")));
        }
    }
    let is_client = |name: &&String| access.node_called(name).is_none();
    for name in access.admins.difference(&access.denied).filter(is_client) {
        // Only `certs client` renews a client's certificate, which must then be distributed.
        if !folder.has_client(name) {
            rows.push(row(name, folder.issue_client(name)?));
        }
    }
    print(&rows)?;
    if authority.expiry.at <= SystemTime::now() + RENEW_WITHIN {
        let expiry = describe_expiry(authority.expiry.at, SystemTime::now());
        tracing::warn!("the CA certificate {expiry}; to replace the CA, see docs/security.md");
    }
    let outdated = folder.outdated_clients();
    if !outdated.is_empty() {
        let names = outdated.join(" ");
        let out = quote_os(out);
        tracing::warn!(
            "some client certificates are out of date; run `{PROGRAM} certs client {names} --out \
             {out}`"
        );
    }
    Ok(())
}

fn check_member_name(name: &str) -> Result<(), Failure> {
    if is_name(name) {
        return Ok(());
    }
    let line = format!(
        "{name:?} is not a valid certificate name; use a cluster name with only lowercase letters, \
         digits, hyphens and dots, or set a tls_name such as \"db1.example.com\" for each [[node]] \
         in the cluster file"
    );
    Err(Failure::new(Status::Config, line))
}

/// Returns the name for the authority of a cluster.
fn authority_name(cluster: &Cluster) -> &str {
    // If every member has a `tls_name`, the cluster name need not be a valid certificate name.
    Some(cluster.short_name()).filter(|name| is_name(name)).unwrap_or("cluster")
}

/// Returns the name in the certificate of each member.
fn member_names(cluster: &Cluster, access: &Access) -> BTreeMap<NodeId, String> {
    cluster.nodes.iter().map(|member| (member.id, access.name_of(member.id).into())).collect()
}

fn clients(args: &ClientArgs) -> Result<(), Failure> {
    if let Some(name) = args.names.iter().find(|name| !is_name(name)) {
        let line = format!(
            "{name:?} is not a valid certificate name; use only lowercase letters, digits, hyphens \
             and dots"
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let folder = Folder::open(&args.out.out)?;
    let issue = |name: &String| Ok(row(name, folder.issue_client(name)?));
    print(&args.names.iter().map(issue).collect::<Result<Vec<_>, Error>>()?)
}

fn nodes(args: &NodeArgs, file_source: Option<ValueSource>) -> Result<(), Failure> {
    let folder = Folder::open(&args.out.out)?;
    let names = match &args.cluster_file {
        Some(file) => match names_by_file(&folder, file, &args.ids) {
            Ok(names) => names,
            // The shell may export the variable for a cluster that has nothing to do with this CA.
            Err(error @ (FileError::Missing(_) | FileError::Mismatch(_)))
                if file_source == Some(ValueSource::EnvVariable) =>
            {
                let line = format!("ignoring INDELIBLE_CLUSTER_FILE={}: {error}", file.display());
                tracing::warn!("{}", harmless(line.as_bytes()));
                let names = names_by_authority(&folder, &args.ids)?;
                // The path may be a typo for a file in which these members have other names.
                check_keeps_names(&folder, &args.ids, &names)?;
                names
            }
            Err(FileError::Missing(failure) | FileError::Unusable(failure)) => return Err(failure),
            Err(FileError::Mismatch(error)) => return Err(error.into()),
        },
        None => names_by_authority(&folder, &args.ids)?,
    };
    let issue =
        |(id, name): (&u16, &String)| Ok(row(name, folder.issue_member(NodeId(*id), name)?));
    print(&args.ids.iter().zip(&names).map(issue).collect::<Result<Vec<_>, Error>>()?)
}

/// The reason why a cluster file provides no certificate names.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("{0}")]
    Missing(Failure),
    #[error("{0}")]
    Unusable(Failure),
    /// Not yet a `Failure`, whose advice to create a new CA would be wrong for an ignored file.
    #[error(transparent)]
    Mismatch(#[from] Error),
}

impl From<cluster::Error> for FileError {
    fn from(error: cluster::Error) -> FileError {
        match &error {
            cluster::Error::Io { error: cause, .. } if cause.kind() == io::ErrorKind::NotFound => {
                FileError::Missing(error.into())
            }
            _ => FileError::Unusable(error.into()),
        }
    }
}

/// Returns the names that the members of the cluster in `file` expect of the nodes with these ids.
fn names_by_file(folder: &Folder<'_>, file: &Path, ids: &[u16]) -> Result<Vec<String>, FileError> {
    check_rereadable(file).map_err(FileError::Unusable)?;
    let (cluster, _id) = Cluster::read_with_id(file)?;
    let access = Access::read(file)?;
    folder.check_belongs_to(authority_name(&cluster), &member_names(&cluster, &access))?;
    let names = ids.iter().map(|id| access.name_of(NodeId(*id)).into());
    checked_names(names).map_err(FileError::Unusable)
}

/// Returns the default names of these nodes in the cluster for which the authority was created.
fn names_by_authority(folder: &Folder<'_>, ids: &[u16]) -> Result<Vec<String>, Failure> {
    let cluster = folder.cluster().ok_or_else(|| {
        let line = "cannot determine the cluster name from the CA certificate; pass the cluster \
                    file with -f";
        Failure::new(Status::Config, line)
    })?;
    checked_names(ids.iter().map(|id| format!("node-{id}.{cluster}")))
}

/// Fails if one of these nodes already has a certificate for a different name.
fn check_keeps_names(folder: &Folder<'_>, ids: &[u16], names: &[String]) -> Result<(), Failure> {
    for (id, name) in ids.iter().zip(names) {
        let Some(existing) = folder.member_names(NodeId(*id)) else { continue };
        if existing != [name.as_str()] {
            let line = format!(
                "node {id} already has a certificate for {:?}, which would be replaced by one for \
                 {name:?}; pass the cluster file with -f",
                existing.join(", ")
            );
            return Err(Failure::new(Status::Config, line));
        }
    }
    Ok(())
}

fn checked_names(names: impl Iterator<Item = String>) -> Result<Vec<String>, Failure> {
    names.map(|name| check_member_name(&name).map(|()| name)).collect()
}

fn row(name: &str, issued: Issued) -> (PathBuf, String) {
    let line = format!("as {name}, until {}", until(&issued));
    (issued.folder, line)
}

/// Returns the expiry date of a certificate, and whether it is new.
fn until(issued: &Issued) -> String {
    let state = match issued.renewal {
        Renewal::New => "new",
        Renewal::KeptWithNewAuthority => "kept, with a new ca.crt",
        Renewal::Kept => "kept",
    };
    format!("{} ({state})", issued.expiry.describe())
}

fn show(folder: &Path) -> Result<(), Failure> {
    let found = certs::list(folder)?.into_iter();
    let rows: Vec<_> = found.map(|(path, it, expiry)| (path, describe(&it, &expiry))).collect();
    if rows.is_empty() {
        let line = format!("no certificates found in {}", folder.display());
        return Err(Failure::new(Status::Missing, line));
    }
    print(&rows)
}

/// Returns the names in a certificate, or else its subject, and the expiry date of its chain.
fn describe(certificate: &Certificate, expiry: &Expiry) -> String {
    let names = certificate.names().join(", ");
    let names = if names.is_empty() { certificate.subject() } else { names };
    let (until, now) = (expiry.at, SystemTime::now());
    let left = until.duration_since(now).unwrap_or_default().as_secs() / DAY.as_secs();
    let end = if until > now { format!("{left} days left") } else { "ENDED".to_owned() };
    format!("{names}, until {} ({end})", expiry.describe())
}

/// Prints each path and its description in two aligned columns.
fn print(rows: &[(PathBuf, String)]) -> Result<(), Failure> {
    let paths = || rows.iter().map(|(path, _)| path.display().to_string());
    let width = paths().map(|path| path.chars().count()).max().unwrap_or_default();
    let lines = paths().zip(rows).map(|(path, (_, line))| format!("{path:width$}  {line}"));
    let lines = lines.map(|line| harmless(line.as_bytes()));
    write_line(&lines.collect::<Vec<_>>().join("\n"))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Io { path, error } => Failure::file(&path, &error),
            Error::Tls(error) => Failure::from(error),
            Error::NoAuthority(_) => Failure::new(
                Status::Missing,
                format!(
                    "{error}; set --out to the directory that contains the CA, or see \
                     docs/security.md"
                ),
            ),
            Error::OnlyKey(_) => Failure::new(
                Status::Missing,
                format!(
                    "{error}: restore ca.crt by copying it from any member's certificate \
                     directory. To create a new CA, pass a different directory with --out"
                ),
            ),
            Error::OtherCluster { .. } => Failure::new(
                Status::Config,
                format!(
                    "{error}. To reuse certificates after a restore, set `tls_name` (see \
                     docs/backup.md). Otherwise, use a different --out to create a new CA, which \
                     existing members and clients will not trust"
                ),
            ),
        }
    }
}
