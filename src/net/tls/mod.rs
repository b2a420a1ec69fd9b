//! TLS between nodes and with clients: certificates, names and rights, and encrypted connections.
//!
//! Each node and each client has a certificate that an authority of the cluster has signed, and
//! shows it on every connection. The certificate names its owner: a member by the name in the
//! cluster file, and a client by the name under which it speaks. Addresses play no part, so members
//! may move. The names are compared after the handshake, when the other end has said who it is.
//!
//! Only TLS 1.3 is spoken, and no session is resumed: every connection compares certificates anew.
//!
//! A server gets its certificate from its options. Clients are opened in many places, so a process
//! installs the certificate for its clients once for each cluster ([`install`]).

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod authority;
mod certificate;
mod credentials;
mod handshake;
mod stream;
#[cfg(all(test, feature = "cli"))]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use tokio::sync::{Semaphore, watch};

use crate::cluster::{Access, Cluster};
use crate::paxos::{ClientId, NodeId};
use crate::wire::reason::Reason;
use credentials::Credentials;

pub use certificate::{Certificate, date};
#[doc(hidden)]
pub use handshake::{Failed, alert, connect};
#[doc(hidden)]
pub use stream::{ReadHalf, Stream, WriteHalf};

#[cfg(all(test, feature = "cli"))]
pub(crate) use credentials::provider;

const LOG_TARGET: &str = "indelible::tls";

/// The maximum number of simultaneous handshakes with strangers, which cost far more than their
/// other messages. Callers from members' addresses have as many of their own.
const HANDSHAKES_MAX: usize = 64;

/// The interval at which a node compares the files with what is in use.
const LOOK: Duration = Duration::from_mins(1);

/// The time before the end of a certificate from which a node warns.
pub const NOTICE: Duration = Duration::from_hours(30 * 24);

/// The interval between two warnings.
const WARN: Duration = Duration::from_hours(24);

/// Whether connections without TLS are allowed, for a process that has a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Accepts both, and calls without TLS if the other end does not speak it. For the time in
    /// which a cluster moves to TLS: an attacker on the way can force such a connection.
    Prefer,
    /// Only with TLS.
    Require,
}

/// The reason why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is missing.
    #[error("{0}")]
    Missing(String),
    /// A file is there, but wrong.
    #[error("{0}")]
    Wrong(String),
    /// The cluster file is wrong.
    #[error(transparent)]
    Cluster(#[from] crate::cluster::Error),
}

/// The certificate of this process, the authorities that it trusts, and the rights of clients.
/// Clones share them.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    mode: Mode,
    source: Source,
    state: watch::Sender<Arc<State>>,
    /// The fingerprint of the files that were last read.
    looked: AtomicU64,
    failure: watch::Sender<Option<String>>,
    /// The free handshakes for strangers, and for callers from members' addresses.
    handshakes: [Semaphore; 2],
}

/// Everything that a look at the files may replace.
struct State {
    credentials: Credentials,
    access: Access,
}

/// The places of the certificate and of the rights.
struct Source {
    folder: PathBuf,
    /// The cluster file, or what the flags said in its place.
    cluster: Result<PathBuf, Access>,
}

impl Source {
    fn read(&self) -> Result<State, Error> {
        let access = match &self.cluster {
            Ok(file) => Access::read(file)?,
            Err(access) => access.clone(),
        };
        let credentials = Credentials::read(&self.folder)?;
        credentials.check(SystemTime::now())?;
        Ok(State { credentials, access })
    }

    /// Returns a hash of all files that this source may read.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let files = credentials::files(&self.folder);
        for file in files.iter().chain(self.cluster.as_ref().ok()) {
            // A missing file counts as an empty one.
            let content = std::fs::read(file).unwrap_or_default();
            hasher.write_usize(content.len());
            hasher.write(&content);
        }
        hasher.finish()
    }
}

impl Tls {
    /// Reads the certificate in a folder that `indelible certs` has made, or one like it. The
    /// rights come from the cluster file; without a file, nobody is an admin.
    ///
    /// # Errors
    ///
    /// If a file is missing or wrong, or if the files do not fit together.
    pub fn read(
        mode: Mode,
        folder: &Path,
        cluster: &Cluster,
        cluster_file: Option<&Path>,
    ) -> Result<Tls, Error> {
        let cluster = cluster_file.map(Path::to_owned).ok_or_else(|| Access::of(cluster));
        let source = Source { folder: folder.to_owned(), cluster };
        let looked = AtomicU64::new(source.fingerprint());
        let state = watch::Sender::new(Arc::new(source.read()?));
        let handshakes = [HANDSHAKES_MAX; 2].map(Semaphore::new);
        let failure = watch::Sender::new(None);
        Ok(Tls(Arc::new(Shared { mode, source, state, looked, failure, handshakes })))
    }

    /// Like [`Tls::read`], for a certificate that others must refuse.
    #[cfg(all(test, feature = "cli"))]
    pub(crate) fn unchecked(folder: &Path, cluster: &Cluster) -> Tls {
        let access = Access::of(cluster);
        let credentials = Credentials::read(folder).expect("a pair that fits");
        let state = watch::Sender::new(Arc::new(State { credentials, access: access.clone() }));
        let source = Source { folder: folder.to_owned(), cluster: Err(access) };
        let looked = AtomicU64::new(0);
        let handshakes = [HANDSHAKES_MAX; 2].map(Semaphore::new);
        let failure = watch::Sender::new(None);
        Tls(Arc::new(Shared { mode: Mode::Require, source, state, looked, failure, handshakes }))
    }

    /// Whether connections without TLS are refused.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.0.mode == Mode::Require
    }

    /// Returns the name in this process's certificate.
    #[must_use]
    pub fn name(&self) -> String {
        self.state().credentials.own.name().unwrap_or_default()
    }

    /// Returns the end of this process's certificate.
    #[must_use]
    pub fn ends(&self) -> SystemTime {
        self.state().credentials.own.ends()
    }

    /// Returns the reason why the last reload failed, until a reload succeeds.
    pub(crate) fn reload_error(&self) -> Option<String> {
        self.0.failure.borrow().clone()
    }

    /// Returns the present names and rights.
    #[must_use]
    pub fn access(&self) -> Access {
        self.state().access.clone()
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.state.borrow())
    }

    /// Checks that a certificate is that of a member. The certificate of a client never is,
    /// whatever its name.
    ///
    /// # Errors
    ///
    /// Returns the reason as a sentence.
    pub fn check_member(&self, certificate: &Certificate, node: NodeId) -> Result<(), String> {
        let state = self.state();
        let name = state.access.name_of(node);
        let found = certificate.names();
        if !found.iter().any(|found| **found == *name) {
            return Err(Reason::OtherMember.format(&[&node.0, &found.join(", "), &name]));
        }
        if !state.credentials.is_servers(certificate) {
            return Err(Reason::ClientOnly.format(&[&name]));
        }
        Ok(())
    }

    /// Checks that this process's own certificate is that of a member.
    ///
    /// # Errors
    ///
    /// Returns the reason as a sentence.
    pub fn check_own(&self, node: NodeId) -> Result<(), Error> {
        let checked = self.check_member(&self.state().credentials.own, node);
        let folder = self.0.source.folder.display();
        checked.map_err(|reason| {
            Error::Wrong(format!("{folder}: {reason}: give the folder of node {}", node.0))
        })
    }

    /// Returns the node that has this certificate, unless it is that of a client.
    pub(crate) fn node_of(&self, certificate: &Certificate) -> Option<NodeId> {
        let (state, names) = (self.state(), certificate.names());
        let node = names.iter().find_map(|name| state.access.node_called(name))?;
        self.check_member(certificate, node).is_ok().then_some(node)
    }

    /// Calls `use_access` with the present rights, without a copy.
    pub(crate) fn with_access<T>(&self, use_access: impl FnOnce(&Access) -> T) -> T {
        use_access(&self.0.state.borrow().access)
    }

    /// Waits until the cluster file denies this client.
    pub(crate) async fn denies(&self, client: &str) {
        let mut state = self.0.state.subscribe();
        // The sender lives as long as this value.
        let _ = state.wait_for(|state| state.access.denied.contains(client)).await;
    }

    /// Reads the files again if they have changed. New connections use the new certificate, and the
    /// old ones stay. If the files do not fit together, nothing changes.
    pub fn renew(&self) {
        let found = self.0.source.fingerprint();
        if self.0.looked.swap(found, Ordering::Relaxed) == found {
            return;
        }
        let read = self.0.source.read();
        self.0.failure.send_replace(read.as_ref().err().map(Error::to_string));
        match read {
            Ok(state) => {
                let until = date(state.credentials.own.ends());
                self.0.state.send_replace(Arc::new(state));
                tracing::info!(
                    target: LOG_TARGET,
                    "read the certificate and the rights again: valid until {until}"
                );
            }
            Err(error) => {
                let until = date(self.ends());
                tracing::error!(
                    target: LOG_TARGET,
                    "{error}: the old certificate stays in use, until {until}"
                );
            }
        }
    }

    /// Looks at the files each minute, and warns each day before the certificate ends. Never
    /// returns.
    pub(crate) async fn keep_fresh(&self) {
        let mut warned: Option<Instant> = None;
        loop {
            if let Some(line) = self.warning(SystemTime::now())
                && warned.is_none_or(|warned| warned.elapsed() >= WARN)
            {
                tracing::warn!(target: LOG_TARGET, "{line}");
                warned = Some(Instant::now());
            }
            tokio::time::sleep(LOOK).await;
            self.renew();
        }
    }

    /// Returns a warning if the certificate ends soon.
    fn warning(&self, now: SystemTime) -> Option<String> {
        let ends = self.ends();
        let folder = self.0.source.folder.display();
        (ends <= now + NOTICE).then(|| {
            let until = date(ends);
            format!("the certificate in {folder} ends on {until}: renew it (indelible certs make)")
        })
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tls({:?}, {:?})", self.0.mode, self.name())
    }
}

/// The certificates of this process's clients, by the identity of the cluster.
static INSTALLED: RwLock<BTreeMap<String, Tls>> = RwLock::new(BTreeMap::new());

/// Sets the certificate for all clients that this process opens to a cluster from now on.
pub fn install(cluster: &Cluster, tls: Tls) {
    let mut installed = INSTALLED.write().unwrap_or_else(PoisonError::into_inner);
    installed.insert(cluster.identity(), tls);
}

/// Returns the certificate for clients of the cluster with this identity.
#[must_use]
pub fn installed(cluster: &str) -> Option<Tls> {
    INSTALLED.read().unwrap_or_else(PoisonError::into_inner).get(cluster).cloned()
}

/// Returns the id under which a client with a certificate opens this session. The upper half of
/// such an id is a hash of the client's name, so that no other client can continue the session.
/// Without a certificate, the id stays as it is.
#[must_use]
pub fn session_id(cluster: &str, id: ClientId) -> ClientId {
    match installed(cluster) {
        Some(tls) => ClientId(u128::from(owner(&tls.name())) << 64 | u128::from(id.0 as u64)),
        None => id,
    }
}

/// Whether a session belongs to the client with this name.
pub(crate) fn owns(name: &str, session: ClientId) -> bool {
    (session.0 >> 64) as u64 == owner(name)
}

fn owner(name: &str) -> u64 {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3");
    let hash = suite.common.hash_provider.hash(name.as_bytes());
    let first: [u8; 8] = hash.as_ref()[..8].try_into().expect("a hash has 32 bytes");
    u64::from_be_bytes(first)
}
