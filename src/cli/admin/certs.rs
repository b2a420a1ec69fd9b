//! `indelible certs`: issues the certificates of members and clients.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::cli::common::args::ClusterArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::write_line;
use crate::cluster::{Access, is_name};
use crate::net::tls::{Certificate, Expiry, date};
use crate::paxos::NodeId;
use crate::text::terminal::harmless;
use crate::tools::certs::{self, Error, Folder, Issued, RENEW_WITHIN, Renewal};

/// Issue TLS certificates for members and clients.
///
/// A member or client with a certificate (--certs) uses mutual TLS, and is authenticated by the
/// name in its certificate. Begin with `make`, then issue a certificate for each person and program
/// with `client`.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible certs make -f room.toml --out certs
  indelible certs client ann ops --out certs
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
    #[command(about = "Issue the certificate of a member that is not in the cluster file yet")]
    Node(NodeArgs),
    #[command(about = "Show names and expiry dates")]
    Show(ShowArgs),
}

/// Issue or renew the certificates of all members.
///
/// Creates a certificate authority (CA) in the folder `ca`, and a folder for each member with its
/// certificate, its key and the CA certificate. Run it again to renew: it issues only certificates
/// that are missing, invalid, or expire within 90 days. Members that have a folder but are not in
/// the cluster file are included. To sign with a CA of your own, put its `ca.crt` and `ca.key` into
/// `ca` first.
///
/// Whoever has `ca/ca.key` can impersonate any member or client. Keep it away from the members.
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
/// The name in a certificate is the name of its client in the chat room and in polls. Each name
/// gets a folder, `client-NAME`. A name consists of lower-case letters, digits, hyphens and dots.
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

/// Issue the certificate of a member that is not in the cluster file yet.
///
/// `make` does the same for all members in the cluster file. The certificate is for
/// `node-ID.CLUSTER`, and its folder is `node-ID`.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs node 3 --out certs")]
struct NodeArgs {
    /// Ids of the members
    #[arg(required = true)]
    ids: Vec<u16>,
    #[command(flatten)]
    out: OutArgs,
}

/// Show names and expiry dates.
///
/// Prints a line for each certificate in the folder and in the folders below it: its file, its
/// names, and the earliest expiry date in its chain. A `ca.crt` has a line for each CA in it.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible certs show certs")]
struct ShowArgs {
    /// Folder of one certificate or of many
    folder: PathBuf,
}

#[derive(clap::Args)]
struct OutArgs {
    /// Folder for the certificates, with the CA in `ca`
    #[arg(long, env = "INDELIBLE_OUT", value_name = "DIR", default_value = "certs")]
    out: PathBuf,
}

const DAY: Duration = Duration::from_hours(24);

pub(crate) fn run(args: &CertsArgs) -> Result<(), Failure> {
    match &args.command {
        Command::Make(args) => make(args),
        Command::Client(args) => clients(args),
        Command::Node(args) => nodes(args),
        Command::Show(args) => show(&args.folder),
    }
}

fn make(args: &MakeArgs) -> Result<(), Failure> {
    let (cluster, out) = (args.cluster.cluster()?, &args.out.out);
    let access = args.cluster.file().map_or(Ok(Access::of(&cluster)), Access::read)?;
    if let Some(name) = access.members().find(|name| !is_name(name)) {
        let line = format!(
            "{name:?} cannot be the name in a certificate: the name of the cluster needs \
             lower-case letters, digits, hyphens and dots. Or give each [[node]] in the cluster \
             file a tls_name, such as \"db1.example.com\""
        );
        return Err(Failure::new(Status::Config, line));
    }
    // If every member has a `tls_name`, the cluster name need not be a valid certificate name.
    let name = Some(cluster.short_name()).filter(|name| is_name(name)).unwrap_or("cluster");
    let (folder, authority) = Folder::open_or_create(out, name)?;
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
    print(&rows)?;
    if authority.expiry.at <= SystemTime::now() + RENEW_WITHIN {
        let ends = date(authority.expiry.at);
        tracing::warn!("the authority ends on {ends}: replace it, as docs/security.md describes");
    }
    let outdated = folder.outdated_clients();
    if !outdated.is_empty() {
        let (names, out) = (outdated.join(" "), out.display());
        tracing::warn!("clients are out of date: run `indelible certs client {names} --out {out}`");
    }
    Ok(())
}

fn clients(args: &ClientArgs) -> Result<(), Failure> {
    if let Some(name) = args.names.iter().find(|name| !is_name(name)) {
        let line = format!(
            "{name:?} cannot be the name in a certificate: use lower-case letters, digits, hyphens \
             and dots"
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let folder = Folder::open(&args.out.out)?;
    let issue = |name: &String| Ok(row(name, folder.issue_client(name)?));
    print(&args.names.iter().map(issue).collect::<Result<Vec<_>, Error>>()?)
}

fn nodes(args: &NodeArgs) -> Result<(), Failure> {
    let folder = Folder::open(&args.out.out)?;
    let cluster = folder.cluster().ok_or_else(|| {
        let line = "the name of the cluster is not known here: list the members in a cluster \
                    file, and run `indelible certs make` with the same --out";
        Failure::new(Status::Config, line)
    })?;
    let issue = |id: &u16| {
        let name = format!("node-{id}.{cluster}");
        Ok(row(&name, folder.issue_member(NodeId(*id), &name)?))
    };
    print(&args.ids.iter().map(issue).collect::<Result<Vec<_>, Error>>()?)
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
        let line = format!("{} has no certificates", folder.display());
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
                format!("{error}: give --out the folder that has it, or see docs/security.md"),
            ),
            Error::OnlyKey(_) => Failure::new(
                Status::Missing,
                format!(
                    "{error}: copy ca.crt from the folder of a member. For a new authority, give \
                     another folder with --out"
                ),
            ),
            Error::OtherCluster { .. } => {
                Failure::new(Status::Config, format!("{error}: give another folder with --out"))
            }
        }
    }
}
