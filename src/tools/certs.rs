//! The folder of a cluster's certificates: issues, renews and lists them.
//!
//! Each certificate has a subfolder of its own, which is all that its owner needs. The key of the
//! certificate authority stays in the subfolder `ca`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::net::tls::authority::{Authority, Owner, Pair, read_certificate};
use crate::net::tls::{self, Certificate};
use crate::paxos::NodeId;
use crate::storage::disk;

/// The validity period of an authority.
const AUTHORITY_VALIDITY: Duration = Duration::from_hours(24 * 3652);

/// The validity period of other certificates.
const VALIDITY: Duration = Duration::from_hours(24 * 730);

/// The remaining validity at which a certificate is renewed.
const RENEW_WITHIN: Duration = Duration::from_hours(24 * 90);

/// The reason why certificates cannot be issued or listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error("{} has no authority", .0.display())]
    NoAuthority(PathBuf),
    #[error("{} belongs to cluster \"{cluster}\"", folder.display())]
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
    pub(crate) expiry: SystemTime,
    pub(crate) renewal: Renewal,
}

/// The change to a subfolder.
pub(crate) enum Renewal {
    New,
    /// The certificate is unchanged, and the authority was added to `ca.crt`.
    KeptWithNewAuthority,
    Kept,
}

impl<'a> Folder<'a> {
    pub(crate) fn open(path: &'a Path) -> Result<Folder<'a>, Error> {
        let folder = path.join("ca");
        let (certificate, key) = (folder.join("ca.crt"), folder.join("ca.key"));
        if !certificate.exists() {
            return Err(Error::NoAuthority(folder));
        }
        Ok(Folder { path, authority: Authority::read(&certificate, &key)? })
    }

    /// Opens the folder of this cluster, and creates the authority if there is none. Also returns
    /// the certificate of the authority.
    pub(crate) fn open_or_create(
        path: &'a Path,
        cluster: &str,
    ) -> Result<(Folder<'a>, Issued), Error> {
        let (opened, renewal) = match Folder::open(path) {
            Err(Error::NoAuthority(folder)) => {
                let authority = Authority::create(cluster, SystemTime::now() + AUTHORITY_VALIDITY)?;
                write_pair(&folder, "ca", authority.pair())?;
                (Folder { path, authority }, Renewal::New)
            }
            opened => (opened?, Renewal::Kept),
        };
        let folder = path.join("ca");
        if opened.cluster() != cluster {
            return Err(Error::OtherCluster { folder, cluster: opened.cluster().to_owned() });
        }
        let expiry = read_certificate(&folder.join("ca.crt"))?.ends();
        Ok((opened, Issued { folder, expiry, renewal }))
    }

    /// Returns the name of the cluster, as the authority has it.
    pub(crate) fn cluster(&self) -> &str {
        self.authority.cluster()
    }

    /// Issues the certificate of a member into `node-ID`, unless that one needs no renewal.
    pub(crate) fn issue_member(&self, node: NodeId, name: &str) -> Result<Issued, Error> {
        self.issue("node", &node.0.to_string(), name, Owner::Member)
    }

    /// Issues the certificate of a client into `client-NAME`, unless that one needs no renewal.
    pub(crate) fn issue_client(&self, name: &str) -> Result<Issued, Error> {
        self.issue("client", name, name, Owner::Client)
    }

    fn issue(&self, kind: &str, id: &str, name: &str, owner: Owner) -> Result<Issued, Error> {
        let folder = self.path.join(format!("{kind}-{id}"));
        let [certificate, key] = ["crt", "key"].map(|end| folder.join(format!("{kind}.{end}")));
        let now = SystemTime::now();
        let is_good = |it: Certificate| it.names() == [name] && it.ends() > now + RENEW_WITHIN;
        let is_kept = key.exists() && read_certificate(&certificate).is_ok_and(is_good);
        if !is_kept {
            write_pair(&folder, kind, &self.authority.sign(name, owner, now + VALIDITY)?)?;
        }
        let has_new_authority = trust(&folder.join("ca.crt"), &self.authority.pair().certificate)?;
        let renewal = match (is_kept, has_new_authority) {
            (false, _) => Renewal::New,
            (true, true) => Renewal::KeptWithNewAuthority,
            (true, false) => Renewal::Kept,
        };
        Ok(Issued { folder, expiry: read_certificate(&certificate)?.ends(), renewal })
    }
}

/// Lists the certificates in `folder` and in its direct subfolders, each with its file.
pub(crate) fn list(folder: &Path) -> Result<Vec<(PathBuf, Certificate)>, Error> {
    let mut found = Vec::new();
    for path in certificate_files(folder, true).map_err(failed(folder))? {
        // In other files, the first certificate is followed by its chain.
        let count = if path.ends_with("ca.crt") { usize::MAX } else { 1 };
        let certificates = read_certificate(&path)?.each().into_iter().take(count);
        found.extend(certificates.map(|certificate| (path.clone(), certificate)));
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

/// Writes a certificate, and its key, which only its owner may read.
fn write_pair(folder: &Path, name: &str, pair: &Pair) -> Result<(), Error> {
    fs::create_dir_all(folder).map_err(failed(folder))?;
    write(&folder.join(format!("{name}.key")), &pair.key, 0o600)?;
    write(&folder.join(format!("{name}.crt")), &pair.certificate, 0o644)
}

/// Adds the authority to a file of trusted ones, which holds several while a cluster rotates its
/// authority. Returns whether it was missing.
fn trust(path: &Path, authority: &str) -> Result<bool, Error> {
    let trusted = fs::read_to_string(path).unwrap_or_default();
    if trusted.contains(authority.trim()) {
        return Ok(false);
    }
    write(path, &(trusted + authority), 0o644)?;
    Ok(true)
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
