//! The record of the current primary and its backups, and the announcements of each change.
//!
//! The replicas maintain this record with commands in the log. The leader sends `Preside`, and
//! `Dismiss` for a backup that no longer answers. A backup sends `Attend` once it has caught up.
//! Each command names a *view* and is ignored in any other view, so a late command from a
//! partitioned or paused replica is harmless. The view number counts primaries and is unrelated to
//! ballots. Each change of the record has a sequence number, the *announcement*.
//!
//! ```text
//! replica A        replica B        log                                    clients
//! Preside A, view 0 ------------->  view 1: primary A, no backup      ---> announcement 1
//!                  Attend B, 1 -->  view 1: primary A, backup B       ---> announcement 2
//! (A dies)
//!                  Preside B, 1 ->  view 2: primary B, no backup      ---> announcement 3
//! (A comes back, and knows of view 1)
//! Preside A, 1 ------------------>  as it was: that is over
//! Attend A, 2 -------------------->  view 2: primary B, backup A      ---> announcement 4
//! ```

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::messages::PAGE_BYTES_MAX;
use crate::paxos::Slot;

/// The first word of a printed announcement. The poll demo selects lines by it.
pub(crate) const ANNOUNCEMENT: &str = "announcement";

/// The maximum length of a replica's address, in bytes: the longest possible host name, and a port.
pub const ADDRESS_BYTES_MAX: usize = 261;

/// The maximum number of replicas on record: the maximum number of members in a cluster.
pub const SERVERS_MAX: usize = crate::cluster::MEMBERS_MAX;

/// A replica and its address for clients.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Server {
    /// The node id of the replica.
    pub id: u16,
    /// The host and port of the replica.
    pub address: Bytes,
}

/// A backup that has caught up with the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The host and port of the backup.
    pub address: Bytes,
    /// The slot of the backup's `Attend` command. The backup had applied all earlier slots.
    pub joined: Slot,
}

/// The primary and the backups, as of the last announcement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Office {
    /// The number of the last announcement; 0 before the first.
    pub announcement: u64,
    /// The number of primaries so far, counting each takeover.
    pub view: u64,
    /// The current primary.
    pub primary: Option<Server>,
    /// The backups that have caught up with the primary, by node id.
    pub backups: BTreeMap<u16, Backup>,
}

impl Office {
    /// Records a replica as the primary. Returns whether the record has changed.
    pub(crate) fn set_primary(&mut self, server: Server, view: u64) -> bool {
        let is_known = self.primary.as_ref() == Some(&server);
        if view != self.view || is_known || !is_valid(&server) {
            return false;
        }
        if self.primary.as_ref().map(|it| it.id) != Some(server.id) {
            self.view += 1;
            self.backups.remove(&server.id);
        }
        self.primary = Some(server);
        self.announcement += 1;
        true
    }

    /// Records a backup that has applied all slots before `at`. Returns whether the record changed.
    pub(crate) fn add_backup(&mut self, server: Server, view: u64, at: Slot) -> bool {
        let is_primary = self.primary.as_ref().is_none_or(|it| it.id == server.id);
        let known = self.backups.get(&server.id).map(|it| &it.address);
        let is_full = known.is_none() && self.backups.len() + 1 >= SERVERS_MAX;
        let counts = view == self.view && !is_primary && !is_full && is_valid(&server);
        if !counts || known == Some(&server.address) {
            return false;
        }
        self.backups.insert(server.id, Backup { address: server.address, joined: at });
        self.announcement += 1;
        true
    }

    /// Removes a backup that no longer responds. Returns whether the record has changed.
    pub(crate) fn remove_backup(&mut self, id: u16, view: u64) -> bool {
        let has_changed = view == self.view && self.backups.remove(&id).is_some();
        self.announcement += u64::from(has_changed);
        has_changed
    }

    /// Returns the ids of the primary and all backups, to which a client sends its votes.
    pub fn servers(&self) -> impl Iterator<Item = u16> {
        let primary = self.primary.iter().map(|it| it.id);
        primary.chain(self.backups.keys().copied())
    }
}

fn is_valid(server: &Server) -> bool {
    let address = &server.address;
    let is_plain = address.iter().all(u8::is_ascii_graphic);
    !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX && is_plain
}

/// Formats the record, such as `announcement 6, view 4: primary b:7000, backup a:7000 (joined at
/// slot 1100)`.
impl fmt::Display for Office {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        // `{:#}` prints "epoch" for operators, who would confuse "view" with the protocol's view.
        let view = if f.alternate() { "epoch" } else { "view" };
        write!(f, "{ANNOUNCEMENT} {}, {view} {}: ", self.announcement, self.view)?;
        match &self.primary {
            Some(primary) => write!(f, "primary {}", text(&primary.address))?,
            None => f.write_str("no primary")?,
        }
        if self.backups.is_empty() {
            f.write_str(", no backup")?;
        }
        for backup in self.backups.values() {
            let address = text(&backup.address);
            write!(f, ", backup {address} (joined at slot {})", backup.joined)?;
        }
        Ok(())
    }
}

// The whole record fits into one answer and into one notice.
const _: () = assert!(SERVERS_MAX * (ADDRESS_BYTES_MAX + 32) < PAGE_BYTES_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: u16) -> Server {
        Server { id, address: Bytes::from(format!("{}:7000", ["a", "b", "c"][usize::from(id)])) }
    }

    /// Fails if a command of another view counts, if announcement numbers do not match the changes,
    /// or if one replica can be on record as both primary and backup.
    #[test]
    fn roles_change_in_their_view_and_each_change_has_a_number() {
        let mut roles = Office::default();
        assert!(!roles.add_backup(server(1), 0, Slot(1)), "there is no primary");
        assert!(roles.set_primary(server(0), 0));
        assert!(!roles.set_primary(server(0), 1), "it does already");
        assert!(!roles.set_primary(server(1), 0), "that view is over");
        assert!(!roles.add_backup(server(0), 1, Slot(2)), "it is the primary");
        assert!(!roles.add_backup(server(1), 0, Slot(2)));
        assert!(roles.add_backup(server(1), 1, Slot(3)));
        assert!(!roles.add_backup(server(1), 1, Slot(4)), "it has joined already");
        let line = "announcement 2, view 1: primary a:7000, backup b:7000 (joined at slot 3)";
        assert_eq!(roles.to_string(), line);
        assert_eq!(roles.servers().collect::<Vec<_>>(), [0, 1]);
        assert!(!roles.remove_backup(1, 0));
        assert!(!roles.remove_backup(2, 1));
        assert!(roles.remove_backup(1, 1));
        assert!(roles.add_backup(server(1), 1, Slot(5)));
        assert!(roles.add_backup(server(2), 1, Slot(6)));
        assert!(roles.set_primary(server(1), 1));
        let line = "announcement 6, view 2: primary b:7000, backup c:7000 (joined at slot 6)";
        assert_eq!(roles.to_string(), line);
        let moved = Server { id: 1, address: Bytes::from_static(b"d:7000") };
        assert!(roles.set_primary(moved, 2), "it is elsewhere now");
        assert_eq!((roles.announcement, roles.view), (7, 2));
    }

    /// Fails if an address can contain a line break or a blank, or has no maximum length.
    #[test]
    fn an_address_is_one_word() {
        for bad in ["", "a b:1", "a:1\n", &"a".repeat(ADDRESS_BYTES_MAX + 1)] {
            let server = Server { id: 0, address: Bytes::copy_from_slice(bad.as_bytes()) };
            assert!(!Office::default().set_primary(server, 0), "{bad:?}");
        }
        assert_eq!(Office::default().to_string(), "announcement 0, view 0: no primary, no backup");
    }
}
