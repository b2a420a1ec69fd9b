//! The flags with which a suggested command reaches the same cluster as this process.
//!
//! They include the settings from environment variables, which a new terminal does not have.

use std::path::Path;

use super::args::NAME_DEFAULT;
use super::logging;
use super::shell::quote_os;
use crate::cluster::Cluster;
use crate::services::table;
use crate::text::invocation::{CLUSTER_FLAGS, FILE, UNKNOWN_CLUSTER_FLAGS};
use crate::wire::cluster_id::ClusterId;

/// How this process selects a cluster and connects to it.
#[derive(Default)]
pub(crate) struct SuggestedFlags<'a> {
    /// The cluster file, or `None` if the cluster was given by its addresses.
    pub(crate) file: Option<&'a Path>,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) certs: Option<&'a Path>,
    pub(crate) tls: Option<&'a str>,
}

impl SuggestedFlags<'_> {
    /// Returns the flags, quoted for a shell.
    pub(crate) fn words(&self, cluster: &Cluster) -> String {
        if !logging::suggests_local_paths() {
            return UNKNOWN_CLUSTER_FLAGS.to_owned();
        }
        let mut flags = vec![match (self.file, self.reusable_file()) {
            (None, _) => address_flags(cluster),
            (Some(_), Some(file)) => format!("-f {file}"),
            (Some(_), None) => UNKNOWN_CLUSTER_FLAGS.to_owned(),
        }];
        flags.extend(self.cluster_id.map(|id| format!("--cluster-id {id}")));
        flags.extend(self.certs.map(|directory| format!("--certs {}", quote_os(directory))));
        flags.extend(self.tls.map(|mode| format!("--tls {mode}")));
        flags.join(" ")
    }

    /// Makes all later messages of this process suggest these flags.
    pub(crate) fn install(&self, cluster: &Cluster) {
        CLUSTER_FLAGS.set(self.words(cluster));
        if let Some(file) = self.reusable_file().filter(|_| logging::suggests_local_paths()) {
            FILE.set(file);
        }
    }

    /// Returns the quoted path of the cluster file, unless it is a pipe, which has been consumed.
    fn reusable_file(&self) -> Option<String> {
        self.file.filter(|file| file.is_file()).map(quote_os)
    }
}

fn address_flags(cluster: &Cluster) -> String {
    let addresses: Vec<&str> = cluster.nodes.iter().map(|it| it.address.as_str()).collect();
    let mut flags = format!("--replicas {}", quote_os(addresses.join(",")));
    if cluster.short_name() != NAME_DEFAULT {
        flags += &format!(" --cluster-name {}", quote_os(cluster.short_name()));
    }
    // The default service depends on the command, so the suggested one may assume a different one.
    flags + " --service " + table::of(cluster).name
}
