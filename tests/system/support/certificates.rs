//! The certificates of test clusters.
//!
//! All clusters of a test share one authority and one admin. So a command needs no knowledge of its
//! cluster to get the right certificate. The files are in the home folder of the test.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use indelible::cluster::Cluster;
use indelible::internals::cluster::Access;
use indelible::internals::net::{Authority, Owner};
use indelible::net::tls::{self, Mode, Tls};
use indelible::paxos::NodeId;
use libtest_mimic::Failed;

/// The variable that gives a process its certificate.
pub(crate) const VARIABLE: &str = "INDELIBLE_CERTS";

/// The name in the certificate of all clients.
pub(crate) const ADMIN: &str = "ops";

/// Long enough for the tests that set clocks ahead by years.
const VALIDITY: Duration = Duration::from_hours(100 * 365 * 24);

/// The authority of this test, which its first cluster with TLS creates.
static AUTHORITY: OnceLock<Authority> = OnceLock::new();

/// The certificates of the members of one cluster, in the folders `node-0`, `node-1` and so on.
pub(super) struct Certificates {
    folder: PathBuf,
}

impl Certificates {
    /// Selects the folder for a new cluster.
    pub(super) fn new() -> Certificates {
        static CLUSTERS: AtomicU32 = AtomicU32::new(0);
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        Certificates { folder: base().join(format!("cluster-{number}")) }
    }

    /// Issues the certificates of all members, and gives that of the admin to the clients in this
    /// process.
    pub(super) fn install(&self, cluster: &Cluster, file: &Path) -> Result<(), Failed> {
        for member in &cluster.nodes {
            self.issue(cluster, member.id);
        }
        let admin = issue(&admin_folder(), ADMIN, Owner::Client);
        Ok(install(&admin, cluster, file)?)
    }

    pub(super) fn folder_of(&self, node: NodeId) -> PathBuf {
        self.folder.join(format!("node-{}", node.0))
    }

    /// Returns the folder of a node, which need not be a member. Issues a missing certificate.
    pub(super) fn issue(&self, cluster: &Cluster, node: NodeId) -> PathBuf {
        issue(&self.folder_of(node), &Access::of(cluster).name_of(node), Owner::Member)
    }
}

/// Returns the folder of the admin's certificate, once this test has a cluster with TLS.
pub(crate) fn of_admin() -> Option<PathBuf> {
    AUTHORITY.get().map(|_| admin_folder())
}

/// Installs the certificate that [`TestCluster::spawn`](super::TestCluster::spawn) has given to this
/// process, for a role that runs a node.
pub(crate) fn install_own(cluster: &Cluster, file: &Path) -> Result<(), tls::Error> {
    std::env::var_os(VARIABLE).map_or(Ok(()), |folder| install(Path::new(&folder), cluster, file))
}

/// Gives the certificate in this folder to the clients and nodes in this process.
pub(super) fn install(folder: &Path, cluster: &Cluster, file: &Path) -> Result<(), tls::Error> {
    tls::install(cluster, Tls::read(Mode::Require, folder, cluster, Some(file))?);
    Ok(())
}

/// Adds the rights of the admin to a cluster file that has none.
pub(crate) fn name_admin(file: &Path) -> Result<(), Failed> {
    let mut file = fs::File::options().append(true).open(file)?;
    Ok(write!(file, "\n[tls]\nadmins = [\"{ADMIN}\"]\n")?)
}

fn base() -> PathBuf {
    std::env::home_dir().expect("the home of a test").join("certs")
}

fn admin_folder() -> PathBuf {
    base().join(format!("client-{ADMIN}"))
}

/// Writes a certificate into this folder, unless the folder exists. Returns the folder.
fn issue(folder: &Path, name: &str, owner: Owner) -> PathBuf {
    if !folder.exists() {
        let until = SystemTime::now() + VALIDITY;
        let authority =
            AUTHORITY.get_or_init(|| Authority::create("tests", until).expect("an authority"));
        let pair = authority.sign(name, owner, until).expect("a name that fits a certificate");
        let files = [
            ("ca.crt", &authority.pair().certificate),
            ("tls.crt", &pair.certificate),
            ("tls.key", &pair.key),
        ];
        fs::create_dir_all(folder).expect("a folder for a certificate");
        for (file, text) in files {
            let mut options = fs::File::options();
            let file = options.write(true).create_new(true).mode(0o600).open(folder.join(file));
            file.and_then(|mut file| file.write_all(text.as_bytes())).expect("a written file");
        }
    }
    folder.to_owned()
}
