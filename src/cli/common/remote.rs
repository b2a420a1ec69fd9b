//! The flags of commands that connect to members: the cluster, and the TLS certificate.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::args::ClusterArgs;
use super::certificate::{Holder, Selection, TlsFlag, TlsParser};
use super::exit::{Failure, Status};
use super::suggested_flags::SuggestedFlags;
use super::{environment, given_id};
use crate::cli::node::revive::absolute;
use crate::client::{ClusterIdentity, LinkError, expect_id, forget_cluster, pin_members};
use crate::cluster::{Cluster, Service};
use crate::net::tls::{self, Tls};
use crate::paxos::{Incarnation, NodeId};
use crate::storage::wal::cluster_id::StoredId;
use crate::tools::local::process::path_flag;
use crate::wire::cluster_id::{Affiliation, ClusterId, StoreOrigin};
use crate::wire::introduction::Stores;

/// A cluster to talk to.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct RemoteArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Expected cluster ID, as shown by `indelible status`. A cluster with the same name but a
    /// different ID is rejected. A node started with this flag never bootstraps a new cluster
    #[arg(long, env = "INDELIBLE_CLUSTER_ID", value_name = "ID", help_heading = "Cluster")]
    cluster_id: Option<ClusterId>,
    /// Directory with the certificate of this member or client, created by `indelible certs`. All
    /// connections then use mutual TLS. If the cluster file has a `[tls]` table, the default is in
    /// `certs` beside that file: `node-ID` for a node, or the only `client-NAME` for a client
    #[arg(long, env = "INDELIBLE_CERTS", value_name = "DIR", help_heading = HEADING)]
    certs: Option<PathBuf>,
    /// TLS mode: `require` allows only encrypted connections (the default with a certificate),
    /// `prefer` also allows unencrypted ones while the cluster migrates to TLS, and `off` disables
    /// TLS. A node without a certificate needs `off` to listen beyond loopback
    #[arg(long, env = "INDELIBLE_TLS", value_name = "off|prefer|require", help_heading = HEADING)]
    #[arg(value_parser = TlsParser, hide_possible_values = true)]
    tls: Option<TlsFlag>,
}

/// The heading of these flags in `--help`.
const HEADING: &str = "Security";

impl RemoteArgs {
    /// Returns the cluster that the flags name. Also installs the TLS certificate, and makes
    /// clients of that cluster follow membership changes.
    pub(crate) fn cluster(&self) -> Result<Cluster, Failure> {
        self.prepared(self.cluster.cluster()?, Holder::Client)
    }

    /// Like [`RemoteArgs::cluster`], for a process that runs this node.
    pub(crate) fn cluster_for_node(&self, node: NodeId) -> Result<Cluster, Failure> {
        // A node reads the file again later, possibly after it has created its store.
        self.cluster.rereadable_file()?;
        self.prepared(self.cluster.cluster()?, Holder::Node(node))
    }

    /// Like [`RemoteArgs::cluster`], for a cluster that runs this service.
    pub(crate) fn cluster_of(&self, service: Service) -> Result<Cluster, Failure> {
        self.prepared(self.cluster.cluster_of(service)?, Holder::Client)
    }

    /// The flags that name the cluster, for work that needs no certificate.
    pub(crate) fn offline(&self) -> &ClusterArgs {
        &self.cluster
    }

    /// The cluster file, if one is given.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.cluster.file()
    }

    /// Returns the configuration number in the cluster file. Returns 0 if the file lists the
    /// founding members, or if no file is given.
    pub(crate) fn configuration(&self) -> Result<u32, Failure> {
        let known = self.cluster.file().map(Cluster::configuration_in).transpose()?;
        Ok(known.flatten().unwrap_or(0))
    }

    /// The id that the cluster must have, from the flag or from the cluster file.
    pub(crate) fn given_id(&self) -> Option<ClusterId> {
        self.cluster_id.or(self.cluster.id_in_file())
    }

    /// Names the setting that gives the id, or could give it, for a message.
    pub(crate) fn id_source(&self) -> &'static str {
        match (self.cluster_id, self.cluster.id_in_file()) {
            (None, Some(_)) => given_id::KEY,
            _ => given_id::FLAG,
        }
    }

    /// Names the setting behind a refusal, which itself only has the two ids.
    pub(crate) fn warn_if_caused_by_id(&self, refusal: &LinkError) {
        if refusal.is_other_cluster() && self.given_id().is_some() {
            tracing::warn!("{refusal}. The expected ID is set by {}", self.id_source());
        }
    }

    /// Whether the flags ask for encrypted connections.
    pub(crate) fn wants_tls(&self) -> bool {
        self.tls.map_or(self.certs.is_some(), |allowed| !allowed.is_off())
    }

    /// Whether the user has opted out of TLS.
    pub(crate) fn is_tls_off(&self) -> bool {
        self.tls.is_some_and(TlsFlag::is_off)
    }

    /// The settings that select the certificate.
    pub(crate) fn selection(&self) -> Selection<'_> {
        Selection { tls: self.tls, certs: self.certs.as_deref(), file: self.file() }
    }

    /// Whether any flag names a cluster.
    pub(crate) fn is_given(&self) -> bool {
        self.cluster.is_given()
    }

    /// Refuses a store of another cluster than the flag or the cluster file expects.
    pub(crate) fn check_store(&self, folder: &Path, store: Incarnation) -> Result<(), Failure> {
        let expected = given_id::agreed(self.cluster_id, self.cluster.id_in_file())?;
        given_id::check_store(folder, store, expected, self.id_source())
    }

    /// Makes the clients in a node's process keep to the cluster of its store. Fails if the flags
    /// expect another cluster.
    pub(crate) fn keep_to_store(
        &self,
        cluster: &Cluster,
        folder: &Path,
        node: NodeId,
        store: Incarnation,
    ) -> Result<(), Failure> {
        self.check_store(folder, store)?;
        // The server warns of a file that it cannot read.
        let StoredId { id, inherited } = StoredId::read(folder, store).unwrap_or_default();
        let stores = Stores([(node, store)].into());
        let store = Affiliation::new(id, stores, inherited, StoreOrigin::Member);
        // The store counts, and not any cluster that the process has asked before it had one.
        self.meet_again(cluster);
        drop(ClusterIdentity::of_store(cluster, &store));
        Ok(())
    }

    /// Makes later clients forget which cluster the process has met. `--cluster-id` still holds.
    pub(crate) fn meet_again(&self, cluster: &Cluster) {
        forget_cluster(cluster);
        self.remember(cluster);
    }

    /// Makes the process remember until its end which cluster it meets, and its members.
    fn remember(&self, cluster: &Cluster) {
        if let Some(id) = self.given_id() {
            expect_id(cluster, id);
        }
        pin_members(cluster, self.cluster.file());
    }

    fn install_suggested_flags(&self, cluster: &Cluster) {
        let flags = SuggestedFlags {
            file: self.file(),
            cluster_id: self.cluster_id,
            certs: self.certs.as_deref(),
            tls: self.tls.map(TlsFlag::name),
        };
        flags.install(cluster);
    }

    fn prepared(&self, cluster: Cluster, holder: Holder) -> Result<Cluster, Failure> {
        given_id::agreed(self.cluster_id, self.cluster.id_in_file())?;
        if self.file().is_none() {
            environment::warn_of_ignored_file(&cluster, self.cluster_id);
        }
        self.remember(&cluster);
        self.install_suggested_flags(&cluster);
        if let Some((mode, folder)) = self.selection().select(holder)? {
            let tls = Tls::read(mode, &folder, &cluster, self.cluster.rereadable_file()?)?;
            tls.warn_of_expiry();
            tls::install(&cluster, tls);
        }
        Ok(cluster)
    }

    /// Returns these flags for member `other` on this machine. The certificate folders of `own` and
    /// `other` must be siblings.
    pub(crate) fn flags_for(&self, own: NodeId, other: NodeId) -> Result<Vec<OsString>, Failure> {
        let mut words = self.cluster.to_flags()?;
        if let Some(folder) = &self.certs {
            let folder = absolute(folder)?;
            let name = |node: NodeId| format!("node-{}", node.0);
            if !folder.ends_with(name(own)) {
                let (own, other) = (name(own), name(other));
                let line = format!(
                    "--revive requires --certs to be a directory named {own}, but it is {}. The \
                     certificate of the node to restart must be in a sibling directory named \
                     {other}",
                    folder.display()
                );
                return Err(Failure::new(Status::Usage, line));
            }
            words.push(path_flag("--certs=", &folder.with_file_name(name(other))));
        }
        words.extend(self.tls.map(|allowed| format!("--tls={}", allowed.name()).into()));
        Ok(words)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(clap::Parser)]
    struct RemoteCli {
        #[command(flatten)]
        cluster: RemoteArgs,
    }

    fn to_flags(line: &str) -> Result<String, String> {
        let line = RemoteCli::try_parse_from(["x"].into_iter().chain(line.split_whitespace()));
        let words = line.expect("it parses").cluster.flags_for(NodeId(0), NodeId(1));
        let words = words.map_err(|failure| failure.to_string())?;
        Ok(words.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" "))
    }

    /// Fails if a restarted member gets no certificate, or the restarting member's certificate,
    /// or if it loses the permission to run without TLS.
    #[test]
    fn a_restarted_member_has_a_certificate_of_its_own() {
        let to_flags = |flags: &str| to_flags(&format!("--replicas=h:1,h:2 {flags}"));
        let both = to_flags("--certs=/c/node-0 --tls=prefer").expect("words");
        assert_eq!(both, "--replicas=h:1,h:2 --certs=/c/node-1 --tls=prefer");
        assert_eq!(to_flags("--tls=off").expect("words"), "--replicas=h:1,h:2 --tls=off");
        let other = to_flags("--certs=/c/mine").expect_err("refused");
        assert!(other.contains("sibling directory named node-1"), "{other}");
    }

    /// Fails if a command that was to be encrypted runs without a certificate.
    #[test]
    fn tls_needs_a_certificate() {
        let line = RemoteCli::try_parse_from(["x", "--replicas=h:1", "--tls=require"]);
        let refused = line.expect("it parses").cluster.cluster().expect_err("refused");
        assert!(refused.is(Status::Usage) && refused.to_string().contains("pass --certs"));
    }
}
