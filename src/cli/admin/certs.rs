//! `indelible certs`: makes the certificates of members and clients.
//!
//! Each certificate has a folder of its own, which is all that its owner needs. The authority's key
//! stays in the folder `ca`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::cli::common::args::ClusterArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::write_line;
use crate::cluster::{Access, is_name};
use crate::net::tls::authority::{Authority, Owner, Pair, read_certificate};
use crate::net::tls::{Certificate, date};
use crate::storage::disk;

/// Make the certificates of members and clients.
///
/// A member or client with a certificate (--certs) encrypts its connections, and others accept it
/// only under the name in the certificate. Begin with `make`, then make a certificate for each
/// person and program with `client`.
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
    #[command(about = "Make or renew the certificates of all members")]
    Make(MakeArgs),
    #[command(about = "Make the certificates of clients")]
    Client(ClientArgs),
    #[command(about = "Make the certificate of a member that is not in the cluster file yet")]
    Node(NodeArgs),
    #[command(about = "Show names and last days")]
    Show(ShowArgs),
}

/// Make or renew the certificates of all members.
///
/// Creates an authority in the folder `ca`, and a folder for each member with what that member
/// needs. Run it again to renew: it writes only what is missing or ends within 90 days.
///
/// Whoever has `ca/ca.key` can be any member or client. Keep it away from the members.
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

/// Make the certificates of clients.
///
/// A client speaks in the chat room and in polls under the name in its certificate. Each name gets
/// a folder, `client-NAME`. A name consists of lower-case letters, digits, hyphens and dots.
///
/// Only an admin may do the work of an operator, such as taking a lock away. The cluster file
/// lists the names of the admins:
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

/// Make the certificate of a member that is not in the cluster file yet.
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

/// Show names and last days.
///
/// Prints a line for each certificate in the folder and in the folders below it: its file, its
/// names, and the day on which it ends. A `ca.crt` has a line for each authority in it.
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
    /// Folder for the certificates, which has the authority in `ca`
    #[arg(long, env = "INDELIBLE_OUT", value_name = "DIR", default_value = "certs")]
    out: PathBuf,
}

const DAY: Duration = Duration::from_hours(24);

/// The life of an authority, of other certificates, and the rest of it at which they are renewed.
const AUTHORITY: Duration = Duration::from_hours(24 * 3652);
const LIFE: Duration = Duration::from_hours(24 * 730);
const RENEWAL: Duration = Duration::from_hours(24 * 90);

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
    // With names of their own, the members do not need that of the cluster.
    let name = if is_name(&cluster.name) { &cluster.name } else { "cluster" };
    let folder = out.join("ca");
    let is_kept = folder.join("ca.crt").exists();
    let authority = if is_kept {
        read(out)?
    } else {
        let authority = Authority::create(name, SystemTime::now() + AUTHORITY)?;
        write_pair(&folder, "ca", authority.pair())?;
        authority
    };
    if authority.cluster() != name {
        let (folder, other) = (folder.display(), authority.cluster());
        let line =
            format!("{folder} belongs to cluster \"{other}\": give another folder with --out");
        return Err(Failure::new(Status::Config, line));
    }
    let mut rows = Vec::new();
    let until = date(read_certificate(&folder.join("ca.crt"))?.ends());
    let state = if is_kept { "kept" } else { "new" };
    let line =
        format!("signs the others until {until} ({state}). Keep ca.key away from the members");
    rows.push((folder, line));
    for (member, name) in cluster.nodes.iter().zip(access.members()) {
        let host = member.address.rsplit_once(':').map_or("", |(host, _)| host);
        let (folder, until) =
            issue(&authority, out, &member.id.0.to_string(), name, Owner::Member)?;
        rows.push((folder, format!("for {host}, as {name}, until {until}")));
    }
    print(&rows)
}

fn clients(args: &ClientArgs) -> Result<(), Failure> {
    if let Some(name) = args.names.iter().find(|name| !is_name(name)) {
        let line = format!(
            "{name:?} cannot be the name in a certificate: use lower-case letters, digits, hyphens \
             and dots"
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let (out, authority) = (&args.out.out, read(&args.out.out)?);
    let issue = |name: &String| {
        let (folder, until) = issue(&authority, out, name, name, Owner::Client)?;
        Ok((folder, format!("as {name}, until {until}")))
    };
    print(&args.names.iter().map(issue).collect::<Result<Vec<_>, Failure>>()?)
}

fn nodes(args: &NodeArgs) -> Result<(), Failure> {
    let (out, authority) = (&args.out.out, read(&args.out.out)?);
    let issue = |id: &u16| {
        let name = format!("node-{id}.{}", authority.cluster());
        let (folder, until) = issue(&authority, out, &id.to_string(), &name, Owner::Member)?;
        Ok((folder, format!("as {name}, until {until}")))
    };
    print(&args.ids.iter().map(issue).collect::<Result<Vec<_>, Failure>>()?)
}

fn read(out: &Path) -> Result<Authority, Failure> {
    let folder = out.join("ca");
    let (certificate, key) = (folder.join("ca.crt"), folder.join("ca.key"));
    if !certificate.exists() {
        let folder = folder.display();
        let line = format!("{folder} has no authority: `indelible certs make` creates one");
        return Err(Failure::new(Status::Missing, line));
    }
    Ok(Authority::read(&certificate, &key)?)
}

/// Fills the folder of a member or client, unless its certificate is good for a while. Returns the
/// folder, and the last day with what is new.
fn issue(
    authority: &Authority,
    out: &Path,
    id: &str,
    name: &str,
    owner: Owner,
) -> Result<(PathBuf, String), Failure> {
    let kind = match owner {
        Owner::Member => "node",
        Owner::Client => "client",
    };
    let folder = out.join(format!("{kind}-{id}"));
    let (certificate, key) =
        (folder.join(format!("{kind}.crt")), folder.join(format!("{kind}.key")));
    let now = SystemTime::now();
    let is_good = |found: Certificate| found.names() == [name] && found.ends() > now + RENEWAL;
    let is_kept = key.exists() && read_certificate(&certificate).is_ok_and(is_good);
    if !is_kept {
        write_pair(&folder, kind, &authority.sign(name, owner, now + LIFE)?)?;
    }
    let has_new_authority = trust(&folder.join("ca.crt"), &authority.pair().certificate)?;
    let state = match (is_kept, has_new_authority) {
        (false, _) => "new",
        (true, true) => "kept, with a new ca.crt",
        (true, false) => "kept",
    };
    let until = date(read_certificate(&certificate)?.ends());
    Ok((folder, format!("{until} ({state})")))
}

/// Writes a certificate, and its key, which only its owner may read.
fn write_pair(folder: &Path, name: &str, pair: &Pair) -> Result<(), Failure> {
    fs::create_dir_all(folder).map_err(|error| failed(folder, &error))?;
    write(&folder.join(format!("{name}.key")), &pair.key, 0o600)?;
    write(&folder.join(format!("{name}.crt")), &pair.certificate, 0o644)
}

/// Adds the authority to those that a folder trusts. There may be others, while a cluster moves
/// from one authority to the next. Returns whether it was missing.
fn trust(path: &Path, authority: &str) -> Result<bool, Failure> {
    let trusted = fs::read_to_string(path).unwrap_or_default();
    if trusted.contains(authority.trim()) {
        return Ok(false);
    }
    write(path, &(trusted + authority), 0o644)?;
    Ok(true)
}

fn write(path: &Path, content: &str, mode: u32) -> Result<(), Failure> {
    // The file begins without any rights for others.
    disk::sync::replace(path, content.as_bytes())
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &std::io::Error) -> Failure {
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let status = if is_missing { Status::Missing } else { Status::Disk };
    Failure::new(status, format!("{}: {error}", path.display()))
}

fn show(folder: &Path) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for path in certificates(folder, true).map_err(|error| failed(folder, &error))? {
        // What follows in other files is the chain of the first certificate.
        let shown = if path.ends_with("ca.crt") { usize::MAX } else { 1 };
        for found in read_certificate(&path)?.each().into_iter().take(shown) {
            rows.push((path.clone(), describe(&found)));
        }
    }
    if rows.is_empty() {
        let line = format!("{} has no certificates", folder.display());
        return Err(Failure::new(Status::Missing, line));
    }
    print(&rows)
}

/// Returns the names in a certificate, and its last day.
fn describe(certificate: &Certificate) -> String {
    let (names, until, now) =
        (certificate.names().join(", "), certificate.ends(), SystemTime::now());
    let left = until.duration_since(now).unwrap_or_default().as_secs() / DAY.as_secs();
    let end = if until > now { format!("{left} days left") } else { "ENDED".to_owned() };
    format!("{names}, until {} ({end})", date(until))
}

/// Returns the certificates in a folder, and in those below it if wanted.
fn certificates(folder: &Path, is_deep: bool) -> std::io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    entries.sort();
    let mut found = Vec::new();
    for path in entries {
        if path.is_dir() && is_deep {
            found.extend(certificates(&path, false)?);
        } else if path.extension().is_some_and(|extension| extension == "crt") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Prints each path with a line about it.
fn print(rows: &[(PathBuf, String)]) -> Result<(), Failure> {
    let paths = || rows.iter().map(|(path, _)| path.display().to_string());
    let width = paths().map(|path| path.chars().count()).max().unwrap_or_default();
    let lines = paths().zip(rows).map(|(path, (_, line))| format!("{path:width$}  {line}"));
    write_line(&lines.collect::<Vec<_>>().join("\n"))
}
