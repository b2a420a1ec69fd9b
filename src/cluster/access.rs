//! The TLS settings in the cluster file: members' certificate names and clients' permissions.
//!
//! ```toml
//! [tls]
//! admins = ["ops"]            # optional: may also take locks away, and use any name
//! readers = ["app"]           # optional: may also read keys and topics
//! denied = ["bob"]            # optional: is refused in spite of a certificate
//!
//! [[node]]
//! id = 0
//! address = "10.0.0.1:7000"
//! tls_name = "db1.example.com"   # optional: the name in its certificate, or node-0.CLUSTER
//! ```
//!
//! These settings are not fields of [`Cluster`], since new fields would break struct literals.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rustls::pki_types::DnsName;
use serde::Deserialize;

use super::{Cluster, Error, File, read_as};
use crate::paxos::NodeId;

/// The certificate names of members and the permissions of clients, in a cluster with TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The clients with the rights of an operator.
    pub admins: BTreeSet<String>,
    /// The clients that may read keys and topics without being admins.
    pub readers: BTreeSet<String>,
    /// The clients that are refused.
    pub denied: BTreeSet<String>,
    /// The name in the certificate of each member of the cluster file.
    members: BTreeMap<NodeId, String>,
    /// The name of the cluster, used in the default certificate names of unlisted nodes.
    cluster: String,
}

/// The table `[tls]`.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Permissions {
    #[serde(default)]
    admins: BTreeSet<String>,
    #[serde(default)]
    readers: BTreeSet<String>,
    #[serde(default)]
    denied: BTreeSet<String>,
}

impl Permissions {
    pub(super) fn check(&self) -> Result<(), String> {
        match self
            .admins
            .iter()
            .chain(&self.readers)
            .chain(&self.denied)
            .find(|name| !is_name(name))
        {
            Some(name) => Err(format!("[tls]: {name:?} {INVALID_NAME}")),
            None => Ok(()),
        }
    }
}

/// The error message for an invalid certificate name.
const INVALID_NAME: &str =
    "is not a valid certificate name; use only lowercase letters, digits, hyphens and dots";

impl Access {
    /// Returns the default certificate names for a cluster without a file, and no admins.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Access {
        let name = |id| (id, default_name(id, cluster.short_name()));
        let members = cluster.nodes.iter().map(|member| name(member.id)).collect();
        Access { members, cluster: cluster.short_name().to_owned(), ..Access::default() }
    }

    /// Reads the names and rights from a cluster file.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or does not describe a cluster.
    pub fn read(path: &Path) -> Result<Access, Error> {
        read_as(path, Access::parse)
    }

    /// Whether a cluster file has a `[tls]` table, even an empty one.
    #[cfg(feature = "cli")]
    pub(crate) fn has_table(path: &Path) -> Result<bool, Error> {
        read_as(path, |text| {
            let file: toml::Table = toml::from_str(text).map_err(|error| error.to_string())?;
            Ok(file.contains_key("tls"))
        })
    }

    fn parse(text: &str) -> Result<Access, String> {
        let cluster = Cluster::parse(text)?;
        let File { node, tls, .. } = File::parse(text)?;
        let mut access = Access::of(&cluster);
        for node in node {
            let Some(name) = node.tls_name else { continue };
            if !is_name(&name) {
                return Err(format!("node {}: tls_name {name:?} {INVALID_NAME}", node.id));
            }
            access.members.insert(NodeId(node.id), name);
        }
        let mut names = BTreeSet::new();
        if let Some((NodeId(twice), _)) = access.members.iter().find(|(_, it)| !names.insert(*it)) {
            return Err(format!("node {twice}: another node has the same tls_name"));
        }
        Ok(Access { admins: tls.admins, readers: tls.readers, denied: tls.denied, ..access })
    }

    /// Returns the name in the certificate of a node. A node that the file does not list may have
    /// joined later, under the default name.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Cow<'_, str> {
        match self.members.get(&node) {
            Some(name) => name.into(),
            None => default_name(node, &self.cluster).into(),
        }
    }

    /// Returns the node whose certificate has this name.
    #[must_use]
    pub fn node_called(&self, name: &str) -> Option<NodeId> {
        let listed = self.members.iter().find(|(_, it)| *it == name).map(|(node, _)| *node);
        listed.or_else(|| {
            let id = name.strip_circumfix("node-", &format!(".{}", self.cluster))?;
            let node = NodeId(id.parse().ok()?);
            (self.name_of(node) == name).then_some(node)
        })
    }

    /// Returns the names of all members of the cluster file, by id.
    pub fn members(&self) -> impl Iterator<Item = &str> {
        self.members.values().map(String::as_str)
    }
}

/// Returns the name of a member without `tls_name`.
fn default_name(node: NodeId, cluster: &str) -> String {
    format!("node-{}.{cluster}", node.0)
}

/// Whether a certificate can have this name. Certificates do not distinguish upper and lower case,
/// so only lower case is allowed.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_lower = !text.contains(|char: char| char.is_ascii_uppercase());
    is_lower && !text.ends_with('.') && DnsName::try_from(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "[[node]]\nid = 1\naddress = \"b:1\"\ntls_name = \"db1.example.com\"\n\
                         [[node]]\nid = 0\naddress = \"a:1\"\n";

    /// Fails if the names of members depend on their order in the file, or if `Cluster::read`
    /// refuses a file with this table.
    #[test]
    fn tls_names_and_permissions_are_read_from_the_cluster_file() {
        let text = format!("cluster = \"room\"\n{NODES}[tls]\nadmins = [\"ops\"]\n");
        let (cluster, access) = (Cluster::parse(&text), Access::parse(&text).expect("rights"));
        assert_eq!(access.members().collect::<Vec<_>>(), ["node-0.room", "db1.example.com"]);
        assert!(access.admins.contains("ops") && access.denied.is_empty());
        let of_cluster = Access::of(&cluster.expect("a cluster"));
        assert_eq!(of_cluster.name_of(NodeId(1)), "node-1.room");
    }

    /// Fails if a joined node needs a line in the file, if another spelling of a default name is
    /// accepted, or if a member with a `tls_name` also has its default name.
    #[test]
    fn nodes_that_joined_have_default_names() {
        let access = Access::parse(&format!("cluster = \"room\"\n{NODES}")).expect("names");
        assert_eq!(access.name_of(NodeId(4)), "node-4.room");
        let called = |name| access.node_called(name).map(|node| node.0);
        assert_eq!([called("db1.example.com"), called("node-4.room")], [Some(1), Some(4)]);
        for name in ["node-1.room", "node-04.room", "node-+4.room", "node-4.hall", "ann"] {
            assert_eq!(called(name), None, "{name}");
        }
    }

    /// Fails if an invalid name is accepted: its owner would not get the listed permissions.
    #[test]
    fn invalid_certificate_names_are_rejected() {
        let read = |table: &str| {
            let text = format!("cluster = \"room\"\n{NODES}{table}");
            Access::parse(&text).expect_err(table)
        };
        assert!(
            read("[tls]\nadmins = [\"Ann\"]\n").contains("\"Ann\" is not a valid certificate name")
        );
        assert!(read("[tls]\nreaders = [\"App\"]\n").contains("\"App\" is not a valid"));
        assert!(read("[tls]\ndenied = [\"*.a\"]\n").contains("\"*.a\" is not a valid"));
        assert!(read("[tls]\nadmin = [\"ann\"]\n").contains("unknown field `admin`"));
        assert!(read("tls_name = \"db1.example.com\"\n").contains("the same tls_name"));
    }
}
