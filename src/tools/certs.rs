//! The folder of a cluster's certificates: issues, renews and lists them.
//!
//! Each certificate has its own subfolder, with all files that its owner needs. The key of the
//! certificate authority stays in the subfolder `ca`.
//!
//! A new certificate is verified twice: before it replaces the old certificate, and afterwards in
//! its subfolder, with the same checks as at a node's or client's start.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::net::tls::authority::{
    Authority, Owner, Pair, check_folder, read_certificate, read_chain,
};
use crate::net::tls::{self, Certificate, Expiry};
use crate::paxos::NodeId;
use crate::storage::disk;

/// The validity period of an authority.
const AUTHORITY_VALIDITY: Duration = Duration::from_hours(24 * 3652);

/// The validity period of other certificates.
const VALIDITY: Duration = Duration::from_hours(24 * 730);

/// The remaining validity at which a certificate is renewed.
pub(crate) const RENEW_WITHIN: Duration = Duration::from_hours(24 * 90);

/// The reason why certificates cannot be issued or listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error("{} contains no certificate authority (CA)", .0.display())]
    NoAuthority(PathBuf),
    #[error("{} contains ca.key but no ca.crt", .0.display())]
    OnlyKey(PathBuf),
    #[error(
        "the directory `{}` belongs to cluster \"{cluster}\" and has no certificates for the \
         members that you configured",
        folder.display()
    )]
    OtherCluster { folder: PathBuf, cluster: String },
}

/// A folder with a certificate authority.
pub(crate) struct Folder<'a> {
    path: &'a Path,
    authority: Authority,
}

/// A certificate in its subfolder.
pub(crate) struct Issued {
    pub(crate) folder: PathBuf,
    pub(crate) expiry: Expiry,
    pub(crate) renewal: Renewal,
}

/// The change that issuing made to a certificate's subfolder.
pub(crate) enum Renewal {
    New,
    /// The certificate is unchanged, and the authority was added to `ca.crt`.
    KeptWithNewAuthority,
    Kept,
}

/// Returns the names of the subfolders that begin with `prefix`, with the prefix removed.
pub(crate) fn owners(folder: &Path, prefix: &str) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter(|entry| entry.path().is_dir()).map(|entry| entry.file_name());
    let owner = |name: OsString| Some(name.to_str()?.strip_prefix(prefix)?.to_owned());
    let mut owners: Vec<_> = names.filter_map(owner).collect();
    owners.sort();
    owners
}

impl<'a> Folder<'a> {
    pub(crate) fn open(path: &'a Path) -> Result<Folder<'a>, Error> {
        let folder = path.join("ca");
        let (certificate, key) = (folder.join("ca.crt"), folder.join("ca.key"));
        if !certificate.exists() {
            return Err(if key.exists() {
                Error::OnlyKey(folder)
            } else {
                Error::NoAuthority(folder)
            });
        }
        Ok(Folder { path, authority: Authority::read(&certificate, &key)? })
    }

    /// Opens the folder, and creates an authority with the name `cluster` if there is none. Also
    /// returns the certificate of the authority.
    pub(crate) fn open_or_create(
        path: &'a Path,
        cluster: &str,
    ) -> Result<(Folder<'a>, Issued), Error> {
        let (opened, renewal) = match Folder::open(path) {
            Err(Error::NoAuthority(folder)) => {
                let authority = Authority::create(cluster, SystemTime::now() + AUTHORITY_VALIDITY)?;
                write_pair(&folder, "ca", authority.pair())?;
                (Folder::open(path)?, Renewal::New)
            }
            opened => (opened?, Renewal::Kept),
        };
        let folder = path.join("ca");
        let expiry = Expiry { at: opened.authority.ends(), issuer: None };
        Ok((opened, Issued { folder, expiry, renewal }))
    }

    /// Refuses the folder of an unrelated cluster, whose certificates would be overwritten and
    /// whose clients would be trusted. `members` has the certificate name of each member.
    ///
    /// A restored cluster has a new name but may keep its authority, so the names of its members
    /// count as evidence too.
    pub(crate) fn check_belongs_to(
        &self,
        cluster: &str,
        members: &BTreeMap<NodeId, String>,
    ) -> Result<(), Error> {
        let Some(original) = self.cluster().filter(|original| original != cluster) else {
            return Ok(());
        };
        let existing = self.members();
        let was_issued_here = |name: &String| {
            is_default_name(name, &original)
                || existing.iter().any(|(_, issued)| issued.as_ref() == Some(name))
        };
        // An early renewal begins by removing the certificates, and leaves their subfolders.
        let listed: Vec<_> = existing.iter().filter(|(id, _)| members.contains_key(id)).collect();
        let are_all_removed = !listed.is_empty() && listed.iter().all(|(_, name)| name.is_none());
        if members.values().any(was_issued_here) || are_all_removed {
            return Ok(());
        }
        Err(Error::OtherCluster { folder: self.path.to_owned(), cluster: original })
    }

    /// Returns the cluster's name from the authority's certificate. Falls back to the default name
    /// in a member's certificate.
    pub(crate) fn cluster(&self) -> Option<String> {
        let of_member = |(node, name): (NodeId, Option<String>)| {
            Some(name?.strip_prefix(&format!("node-{}.", node.0))?.to_owned())
        };
        match self.authority.cluster() {
            "" => self.members().into_iter().find_map(of_member),
            cluster => Some(cluster.to_owned()),
        }
    }

    /// Returns the id and the certificate name of each member that has a subfolder.
    pub(crate) fn members(&self) -> Vec<(NodeId, Option<String>)> {
        let member = |id: String| {
            let node = id.parse().ok().filter(|node: &u16| node.to_string() == id)?;
            let certificate = read_chain(&self.path.join(format!("node-{id}/node.crt")));
            Some((NodeId(node), certificate.ok().and_then(|(certificate, _)| certificate.name())))
        };
        let mut members: Vec<_> =
            owners(self.path, "node-").into_iter().filter_map(member).collect();
        members.sort();
        members
    }

    /// Returns all names in a member's certificate, or `None` if it has no readable certificate.
    pub(crate) fn member_names(&self, node: NodeId) -> Option<Vec<String>> {
        let path = self.path.join(format!("node-{}/node.crt", node.0));
        read_chain(&path).ok().map(|(certificate, _)| certificate.names())
    }

    /// Returns the clients that do not trust this authority, or whose certificate needs renewal.
    pub(crate) fn outdated_clients(&self) -> Vec<String> {
        let mut clients = owners(self.path, "client-");
        clients.retain(|name| {
            let folder = self.path.join(format!("client-{name}"));
            !matches!(self.authority.added_to(&folder.join("ca.crt")), Ok(None))
                || !valid_until(&folder, name, Owner::Client).is_some_and(needs_no_renewal)
        });
        clients
    }

    /// Whether the client has a subfolder.
    pub(crate) fn has_client(&self, name: &str) -> bool {
        self.path.join(format!("client-{name}")).exists()
    }

    /// Issues a member's certificate into `node-ID`, unless the existing one needs no renewal.
    pub(crate) fn issue_member(&self, node: NodeId, name: &str) -> Result<Issued, Error> {
        self.issue("node", &node.0.to_string(), name, Owner::Member)
    }

    /// Issues a client's certificate into `client-NAME`, unless the existing one needs no renewal.
    pub(crate) fn issue_client(&self, name: &str) -> Result<Issued, Error> {
        self.issue("client", name, name, Owner::Client)
    }

    fn issue(&self, kind: &str, id: &str, name: &str, owner: Owner) -> Result<Issued, Error> {
        let folder = self.path.join(format!("{kind}-{id}"));
        let trusted = folder.join("ca.crt");
        // The new certificate is verified first, so that an unusable authority changes no file.
        let pair = self.authority.sign(name, owner, SystemTime::now() + VALIDITY)?;
        self.authority.verify(&pair, owner)?;
        let mut is_unchanged = false;
        let with_authority = self.authority.added_to(&trusted)?;
        if let Some(content) = &with_authority {
            // In the first step of a rotation, peers do not trust the new authority yet. The old
            // certificate therefore stays, even if it is due for renewal.
            is_unchanged = valid_until(&folder, name, owner).is_some();
            fs::create_dir_all(&folder).map_err(failed(&folder))?;
            write(&trusted, content, 0o644)?;
        }
        is_unchanged |= valid_until(&folder, name, owner).is_some_and(needs_no_renewal);
        if !is_unchanged {
            write_pair(&folder, kind, &pair)?;
        }
        let renewal = match (is_unchanged, with_authority) {
            (false, _) => Renewal::New,
            (true, Some(_)) => Renewal::KeptWithNewAuthority,
            (true, None) => Renewal::Kept,
        };
        let (_, expiry) = check_folder(&folder, owner)?;
        Ok(Issued { folder, expiry, renewal })
    }
}

/// Whether `name` is `node-ID.CLUSTER` for any id.
fn is_default_name(name: &str, cluster: &str) -> bool {
    let parts = name.strip_prefix("node-").and_then(|rest| rest.split_once('.'));
    parts.is_some_and(|(id, rest)| id.parse::<u16>().is_ok() && rest == cluster)
}

/// Returns the expiry of the certificate in a subfolder; `None` if the certificate fails the
/// startup checks or has another name.
fn valid_until(folder: &Path, name: &str, owner: Owner) -> Option<SystemTime> {
    let (certificate, _) = check_folder(folder, owner).ok()?;
    (certificate.names() == [name]).then(|| certificate.ends())
}

/// Whether a certificate with this expiry needs no renewal yet.
fn needs_no_renewal(expiry: SystemTime) -> bool {
    expiry > SystemTime::now() + RENEW_WITHIN
}

/// Lists the certificates in `folder` and its direct subfolders, with their files and expiry.
pub(crate) fn list(folder: &Path) -> Result<Vec<(PathBuf, Certificate, Expiry)>, Error> {
    let mut found = Vec::new();
    for path in certificate_files(folder, true).map_err(failed(folder))? {
        if path.ends_with("ca.crt") {
            for authority in read_certificate(&path)?.each() {
                let expiry = Expiry { at: authority.ends(), issuer: None };
                found.push((path.clone(), authority, expiry));
            }
        } else {
            let (certificate, expiry) = read_chain(&path)?;
            found.push((path, certificate, expiry));
        }
    }
    Ok(found)
}

/// Lists the certificate files in `folder`, and in its subfolders if `is_deep`.
fn certificate_files(folder: &Path, is_deep: bool) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
    entries.sort();
    let mut found = Vec::new();
    for path in entries {
        if path.is_dir() && is_deep {
            found.extend(certificate_files(&path, false)?);
        } else if path.extension().is_some_and(|extension| extension == "crt") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Writes a certificate and its key. Only the file's owner may read the key.
fn write_pair(folder: &Path, name: &str, pair: &Pair) -> Result<(), Error> {
    fs::create_dir_all(folder).map_err(failed(folder))?;
    write(&folder.join(format!("{name}.key")), &pair.key, 0o600)?;
    write(&folder.join(format!("{name}.crt")), &pair.certificate, 0o644)
}

fn write(path: &Path, content: &str, mode: u32) -> Result<(), Error> {
    // The file is created without permissions for others.
    disk::sync::replace(path, content.as_bytes())
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .map_err(failed(path))
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Io { path: path.to_owned(), error }
}
