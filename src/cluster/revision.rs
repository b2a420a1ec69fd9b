//! Edits the text of a cluster file after a reconfiguration.
//!
//! Comments, permissions and formatting are preserved. The text is split into blocks: one for each
//! header such as `[[node]]`, with the comment lines right above it. Blocks of former members are
//! removed, and blocks of new members are added after the last member.

use std::collections::BTreeMap;
use std::mem::take;

use serde::Deserialize;

use super::{Cluster, File, FileNode};

/// Rewrites the text of a cluster file, whose lines end in LF, to list the members of `cluster`.
/// `configuration` is the number of the last reconfiguration, or 0 if there was none.
///
/// # Errors
///
/// If the text does not describe a cluster, or lists the members in another form than `[[node]]`.
/// The error is one line.
pub fn revise(text: &str, cluster: &Cluster, configuration: u32) -> Result<String, String> {
    let old = File::parse(text)?;
    let mut names: BTreeMap<u16, String> = BTreeMap::new();
    for node in old.node {
        names.extend(node.tls_name.map(|name| (node.id, name)));
    }
    let node = |mut node: FileNode| {
        node.tls_name = names.remove(&node.id);
        node
    };
    let node = cluster.nodes.iter().map(FileNode::of).map(node).collect();
    let configuration = (configuration > 0).then_some(configuration);
    let wanted = File { configuration, node, ..old };
    if File::parse(text)?.sorted() == wanted {
        return Ok(text.to_owned());
    }
    let edited = edit(text, &wanted);
    // The edit fails on other TOML forms, such as `node = [{ id = 0, .. }]`.
    let is_right = File::parse(&edited).is_ok_and(|found| found.sorted() == wanted);
    if is_right {
        Ok(edited)
    } else {
        Err("cannot update the member list in this file automatically: rewrite each member as a \
             separate [[node]] table first"
            .to_owned())
    }
}

/// Returns the text of a cluster file with this `cluster_id`.
#[cfg(feature = "cli")]
pub(crate) fn with_id(text: &str, id: &str) -> String {
    let mut blocks = split(text);
    blocks[0] = with_setting(&blocks[0], "cluster_id", Some(format!("\"{id}\"")));
    blocks.concat()
}

impl File {
    fn sorted(mut self) -> File {
        self.node.sort_by_key(|node| node.id);
        self
    }
}

fn edit(text: &str, wanted: &File) -> String {
    let mut missing: BTreeMap<u16, &FileNode> =
        wanted.node.iter().map(|node| (node.id, node)).collect();
    let (mut blocks, mut place) = (Vec::new(), None);
    for (at, block) in split(text).into_iter().enumerate() {
        if at == 0 {
            let number = wanted.configuration.map(|number| number.to_string());
            blocks.push(with_setting(&block, "configuration", number));
        } else if let Some(old) = member(&block) {
            let new = missing.remove(&old.id);
            blocks.extend(new.map(|new| with_address(&block, &old.address, &new.address)));
            place = Some(blocks.len());
        } else {
            blocks.push(block);
        }
    }
    let place = place.unwrap_or(blocks.len());
    let rest = blocks.split_off(place);
    for node in missing.into_values() {
        let witness = if node.witness { "witness = true\n" } else { "" };
        let (id, address) = (node.id, &node.address);
        blocks.push(format!("[[node]]\nid = {id}\naddress = \"{address}\"\n{witness}"));
    }
    blocks.extend(rest);
    let mut edited = String::new();
    for block in blocks {
        // Blocks are separated by one blank line.
        if !edited.is_empty() {
            edited.truncate(edited.trim_end().len());
            edited += "\n\n";
        }
        edited += &block;
    }
    edited.truncate(edited.trim_end().len());
    edited + "\n"
}

/// Splits a text before each header, or before the comment lines above it. The first block has no
/// header.
fn split(text: &str) -> Vec<String> {
    let (mut blocks, mut block, mut comment) = (Vec::new(), String::new(), String::new());
    for line in text.split_inclusive('\n') {
        let begin = line.trim_start();
        if begin.starts_with('#') {
            comment += line;
            continue;
        }
        if begin.starts_with('[') {
            blocks.push(take(&mut block));
        }
        block = block + &take(&mut comment) + line;
    }
    blocks.push(block + &comment);
    blocks
}

/// Returns the member that a block describes.
fn member(block: &str) -> Option<FileNode> {
    #[derive(Deserialize)]
    struct Block {
        node: Vec<FileNode>,
    }
    toml::from_str::<Block>(block).ok()?.node.pop()
}

/// Returns the block of a member with its new address.
fn with_address(block: &str, old: &str, new: &str) -> String {
    let replace = |line: &str| match line.trim_start().starts_with("address") {
        true => line.replacen(old, new, 1),
        false => line.to_owned(),
    };
    block.split_inclusive('\n').map(replace).collect()
}

/// Sets or removes a key in the file's first block. A new key follows the last setting.
fn with_setting(block: &str, name: &str, value: Option<String>) -> String {
    let key = |line: &str| line.split_once('=').map(|(key, _)| key.trim().to_owned());
    let is_setting = |line: &&str| !line.trim_start().starts_with('#') && key(line).is_some();
    let is_named = |line: &&str| key(line).is_some_and(|key| key == name);
    let setting = value.map(|value| format!("{name} = {value}\n"));
    let lines: Vec<&str> = block.split_inclusive('\n').collect();
    let others = lines.iter().copied().filter(|line| !is_named(line));
    let mut edited: Vec<String> = others.map(str::to_owned).collect();
    let place = match lines.iter().position(is_named) {
        Some(place) => place,
        None => lines.iter().rposition(is_setting).map_or(0, |last| last + 1),
    };
    edited.splice(place..place, setting);
    edited.concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::check_nodes;

    const OLD: &str = "\
# Our room
cluster = \"room\"   # a name for ever
election = \"1s\"

# In Berlin
[[node]]
id = 0
address = \"10.0.0.1:7000\"

# 10.0.0.2:7000 is in Paris
[[node]]
id = 1
address = \"10.0.0.2:7000\"   # behind a router
tls_name = \"paris.example.com\"

[tls]   # who may do what
admins = [\"ops\"]
";

    const NEW: &str = "\
# Our room
cluster = \"room\"   # a name for ever
election = \"1s\"
configuration = 4

# 10.0.0.2:7000 is in Paris
[[node]]
id = 1
address = \"10.0.0.9:7000\"   # behind a router
tls_name = \"paris.example.com\"

[[node]]
id = 2
address = \"10.0.0.3:7000\"

[[node]]
id = 3
address = \"10.0.0.4:7000\"
witness = true

[tls]   # who may do what
admins = [\"ops\"]
";

    fn members(addresses: &[(u16, &str)]) -> Cluster {
        let file = |(id, address): &(u16, &str)| FileNode {
            id: *id,
            address: (*address).to_owned(),
            witness: *id == 3,
            tls_name: None,
        };
        let nodes = check_nodes(addresses.iter().map(file).collect(), Some(1));
        Cluster { nodes: nodes.expect("members"), ..Cluster::parse(OLD).expect("a cluster") }
    }

    /// Fails if a comment, a right or a name in a certificate gets lost, if a former member stays,
    /// or if the second call changes anything.
    #[test]
    fn rewriting_the_cluster_file_changes_only_the_members() {
        let new = members(&[(1, "10.0.0.9:7000"), (2, "10.0.0.3:7000"), (3, "10.0.0.4:7000")]);
        assert_eq!(revise(OLD, &new, 4).expect("a file"), NEW);
        assert_eq!(revise(NEW, &new, 4).expect("a file"), NEW);
        let later = revise(NEW, &new, 5).expect("a file");
        assert_eq!(later, NEW.replace("configuration = 4", "configuration = 5"));
        let same = Cluster::parse(OLD).expect("a cluster");
        assert_eq!(revise(OLD, &same, 0).expect("a file"), OLD);
    }

    /// Fails if a file with inline tables for its members is corrupted.
    #[test]
    fn rewriting_rejects_members_in_inline_tables() {
        let text = "cluster = \"room\"\nnode = [{ id = 0, address = \"a:1\" }]\n";
        let new = members(&[(0, "a:1"), (1, "b:1")]);
        assert!(revise(text, &new, 2).expect_err("refused").contains("[[node]] table first"));
        assert!(revise("cluster = 7", &new, 2).is_err());
    }
}
