//! Edits the text of a cluster file after a reconfiguration.
//!
//! Comments, permissions and formatting are preserved. A former member is removed together with the
//! comment right above it, and new members are added after the last member.

use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, TableLike, Value};

use super::{Cluster, File, Member};
use crate::paxos::NodeId;

/// Rewrites the text of a cluster file, whose lines end in LF, to list the members of `cluster`.
/// `configuration` is the number of the last reconfiguration, or 0 if there was none.
///
/// # Errors
///
/// If the text does not describe a cluster. The error is one line.
pub fn revise(text: &str, cluster: &Cluster, configuration: u32) -> Result<String, String> {
    let listed: Vec<NodeId> = File::parse(text)?.node.iter().map(|it| NodeId(it.id)).collect();
    let joined = cluster.nodes.iter().filter(|member| !listed.contains(&member.id));
    let joined = joined.map(table_of);
    edit(text, |document| {
        if configuration == 0 {
            document.remove("configuration");
        } else {
            set(document.as_table_mut(), "configuration", i64::from(configuration).into());
        }
        match document.entry("node").or_insert_with(toml_edit::array) {
            Item::ArrayOfTables(tables) => {
                tables.extend(joined);
                let left_over = revise_tables(tables, cluster);
                let trailing = left_over + document.trailing().as_str().unwrap_or_default();
                document.set_trailing(trailing);
            }
            Item::Value(Value::Array(array)) => {
                joined.for_each(|table| push_inline(array, table));
                array
                    .retain(|node| node.as_inline_table().is_some_and(|it| is_member(it, cluster)));
                let nodes = array.iter_mut().filter_map(Value::as_inline_table_mut);
                nodes.for_each(|node| update(node, cluster));
            }
            _ => unreachable!("`File::parse` accepts only a list of nodes"),
        }
    })
}

/// Returns the text of a cluster file with this `cluster_id`. Fails like [`revise`].
#[cfg(feature = "cli")]
pub(crate) fn with_id(text: &str, id: &str) -> Result<String, String> {
    edit(text, |document| set(document.as_table_mut(), "cluster_id", id.into()))
}

fn edit(text: &str, change: impl FnOnce(&mut DocumentMut)) -> Result<String, String> {
    let before = File::parse(text)?;
    let mut document = text.parse::<DocumentMut>().map_err(|error| error.message().to_owned())?;
    change(&mut document);
    let edited = document.to_string();
    // A file that is up to date stays as it is, even without a final newline.
    Ok(if File::parse(&edited)? == before { text.to_owned() } else { edited })
}

/// Updates `[[node]]` tables, and removes those of former members. A comment that a blank line
/// separates from a removed table is about something else, so it moves to the next table. Returns
/// the comments that no table follows.
fn revise_tables(tables: &mut ArrayOfTables, cluster: &Cluster) -> String {
    let mut moved = String::new();
    for table in tables.iter_mut() {
        let above = table.decor().prefix().and_then(|it| it.as_str()).unwrap_or("\n").to_owned();
        if is_member(table, cluster) {
            table.decor_mut().set_prefix(std::mem::take(&mut moved) + &above);
            update(table, cluster);
        } else if let Some(blank_line) = above.rfind("\n\n") {
            moved += &above[..=blank_line];
        }
    }
    tables.retain(|table| is_member(table, cluster));
    moved
}

/// Appends a member to `node = [..]`. It gets its own line if the last member has one.
fn push_inline(array: &mut Array, table: Table) {
    let above = array.iter().last().and_then(|last| last.decor().prefix()?.as_str());
    let indent = above.and_then(|above| Some(&above[above.rfind('\n')?..])).unwrap_or(" ");
    let node = Value::from(table.into_inline_table()).decorated(indent, "");
    array.push_formatted(node);
}

fn table_of(member: &Member) -> Table {
    Table::from_iter([("id", i64::from(member.id.0))])
}

fn member_of<'c>(node: &dyn TableLike, cluster: &'c Cluster) -> Option<&'c Member> {
    let id = node.get("id")?.as_integer()?;
    cluster.member(NodeId(id.try_into().ok()?))
}

fn is_member(node: &dyn TableLike, cluster: &Cluster) -> bool {
    member_of(node, cluster).is_some()
}

/// Writes a member's address and role into its table.
fn update(node: &mut dyn TableLike, cluster: &Cluster) {
    let Some(member) = member_of(node, cluster) else { return };
    set(node, "address", member.address.as_str().into());
    if member.witness || node.contains_key("witness") {
        set(node, "witness", member.witness.into());
    }
}

/// Sets a key, and keeps the comments around it. A new key follows the last one.
fn set(table: &mut dyn TableLike, key: &str, mut value: Value) {
    if let Some(old) = table.get_mut(key).and_then(Item::as_value_mut) {
        *value.decor_mut() = old.decor().clone();
        *old = value;
    } else {
        table.insert(key, value.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{FileNode, check_nodes};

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

    /// Fails if a comment that is not about a removed member goes with it.
    #[test]
    fn comments_above_a_blank_line_survive_a_removal() {
        let node = |id: u16| format!("\n[[node]]\nid = {id}\naddress = \"a:{}\"\n", id + 1);
        let (head, first, last) =
            ("cluster = \"room\"\n", "# election = \"1s\"\n", "\n# Backups\n");
        let old = [head, first, &node(0), &node(1), last, &node(2)].concat();
        let new = [head, "configuration = 2\n", first, &node(1), last].concat();
        assert_eq!(revise(&old, &members(&[(1, "a:2")]), 2), Ok(new));
    }

    const INLINE: &str = "\
cluster = \"room\"
node = [
  { id = 0, address = \"a:1\" },
  { id = 1, address = \"b:1\", tls_name = \"b\" },
]
";

    /// Fails if members in inline tables are not added, removed and moved.
    #[test]
    fn an_inline_member_list_is_rewritten() {
        let new = "\
cluster = \"room\"
node = [
  { id = 1, address = \"b:2\", tls_name = \"b\" },
  { id = 3, address = \"d:1\", witness = true },
]
configuration = 2
";
        let cluster = members(&[(1, "b:2"), (3, "d:1")]);
        assert_eq!(revise(INLINE, &cluster, 2).as_deref(), Ok(new));
        assert!(revise("cluster = 7", &cluster, 2).is_err());
    }

    /// Fails if the ID lands inside a member list, or is written twice.
    #[cfg(feature = "cli")]
    #[test]
    fn the_cluster_id_is_a_top_level_key() {
        let line = "cluster_id = \"ab\"\n";
        assert_eq!(with_id(INLINE, "ab"), Ok(format!("{INLINE}{line}")));
        let pinned = OLD.replace("\"1s\"\n", &format!("\"1s\"\n{line}"));
        assert_eq!(with_id(OLD, "ab").as_ref(), Ok(&pinned));
        assert_eq!(with_id(&pinned.replace("ab", "cd"), "ab"), Ok(pinned));
    }
}
