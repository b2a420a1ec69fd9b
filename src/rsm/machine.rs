//! The interface of a service: a deterministic state machine (Schneider 1990).

use std::io::Read;

use bytes::Bytes;

use super::archive::Archive;
use super::caller::Guard;
use super::frozen::FrozenState;
use super::limits::{Shortage, TableUsage};
use crate::paxos::{ClientId, Slot};

/// The interval between the calls of [`StateMachine::elapse`] while a service has expiring rows.
pub(crate) const ELAPSE_INTERVAL_MS: u64 = 10_000;

/// A service that can be replicated.
///
/// A service needs four methods:
///
/// | method | job |
/// |---|---|
/// | [`apply`](Self::apply) | changes the state by one command, and returns the reply |
/// | [`query`](Self::query) | answers a read |
/// | [`snapshot`](Self::snapshot) | encodes the whole state |
/// | [`restore`](Self::restore) | replaces the state with a snapshot |
///
/// Most services also name themselves in [`service`](Self::service), and report an unreadable
/// snapshot in [`try_restore`](Self::try_restore).
///
/// # Rules
///
/// Commands and queries cannot fail: a user's mistake is reported in the reply. The same commands
/// in the same slots must give the same state, replies and archive on every node. A service must
/// therefore not read a clock, draw random numbers, or iterate over hash maps.
/// [`check`](super::check()) tests for such nondeterminism.
///
/// A panic stops the node, with an error that names the method, the slot and the session. A node
/// never skips a decided command, so a panic in [`apply`](StateMachine::apply) stops every replica,
/// and again at each start, until the program is fixed.
///
/// # Optional methods
///
/// | for | implement |
/// |---|---|
/// | checks before a command is proposed | [`admit`](Self::admit), [`guard`](Self::guard) |
/// | resources that sessions own | [`end`](Self::end), [`is_owner`](Self::is_owner) |
/// | timers | [`deadline`](Self::deadline), [`wake`](Self::wake), `set_time_back` |
/// | rolling upgrades | [`newest_version`](Self::newest_version) and the three after it |
/// | a state above 10 MB | [`freeze`](Self::freeze), `restore_from`, `state_hash` |
/// | an archive | [`shown`](Self::shown), [`cut`](Self::cut) and the methods beside it |
/// | full disks and tables | [`adds_history`](Self::adds_history), [`tables`](Self::tables) |
///
/// A state machine that wraps another uses [`forward_state_machine`](super::forward_state_machine).
/// A method that it forgot would compile, and its default would hide the inner machine's method.
// A new method also needs its lines in `forward.rs`.
pub trait StateMachine {
    /// Applies one command, which may consist of any bytes, and returns the reply. A reply of 1 MiB
    /// or more does not reach the client, which gets an error although the command is applied.
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8>;

    /// Answers a query, which may consist of any bytes, without changing anything. The answer must
    /// be shorter than 1 MiB, like a reply.
    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8>;

    /// The whole state except the archive. A snapshot must be identical on every node that has
    /// applied the same commands: a node whose snapshot differs from the majority's stops. The call
    /// blocks the node, so a state above about 10 MB needs [`freeze`](StateMachine::freeze).
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with a snapshot made by [`snapshot`](StateMachine::snapshot). If you
    /// implement [`try_restore`](StateMachine::try_restore), nodes call only that: unwrap it here.
    fn restore(&mut self, snapshot: &[u8]);

    /// Replaces the state with a snapshot, or reports that it is unreadable. The default calls
    /// [`restore`](StateMachine::restore).
    ///
    /// # Errors
    ///
    /// Returns the reason why the snapshot cannot be decoded, for example because another version
    /// wrote it. The node then stops. Never fall back to an empty state: the service would lose
    /// acknowledged writes.
    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.restore(snapshot);
        Ok(())
    }

    /// The name of the service. A client made for one service disconnects from nodes that run
    /// another, or whose service has no name.
    fn service(&self) -> &'static str {
        ""
    }

    /// Validates or rewrites a client's command before the node proposes it. Put new validation
    /// rules, such as length limits, here. [`apply`](StateMachine::apply) must never change how it
    /// treats a decided command, or replicas of two releases would diverge.
    fn admit(&self, command: &Bytes) -> Bytes {
        command.clone()
    }

    /// Returns the service's authorization check. A node runs the check on the commands of clients
    /// with a certificate, before it proposes them.
    fn guard(&self) -> Guard {
        |_, _| Ok(())
    }

    /// Frees the resources of a session. The executor calls this method once when the session is
    /// over, because its client ended it or was silent for longer than its time to live. No command
    /// of that session follows.
    fn end(&mut self, _context: &mut Context<'_>) {}

    /// Whether a session owns something, such as a lock. The cluster never evicts such a session.
    fn is_owner(&self, _session: ClientId) -> bool {
        false
    }

    /// Returns the next deadline in milliseconds since 1970. Once the clocks of a majority pass
    /// the deadline, the leader adds a [`wake`](StateMachine::wake) to the log. Called often.
    fn deadline(&self) -> Option<u64> {
        None
    }

    /// Called after log time (`context.time_ms`) has reached the deadline. Wake-ups may be late or
    /// repeated, and the deadline may have changed since: handle whatever is due now, and stop
    /// returning it from [`deadline`](StateMachine::deadline).
    fn wake(&mut self, _context: &mut Context<'_>) {}

    /// Called when an admin sets log time back, after wrong clocks have pushed it ahead. Subtract
    /// `from_ms - to_ms` from each deadline, so that it keeps its remaining time.
    fn set_time_back(&mut self, _from_ms: u64, _to_ms: u64) {}

    /// The newest version of the service that this program knows; it must know all earlier ones,
    /// too. A cluster begins with version 1, and activates a version once every member knows it.
    /// A new command, or a new field in the snapshot, needs a new version.
    ///
    /// Until [`activate`](StateMachine::activate) is called, the machine must behave exactly as the
    /// old program does. [`check_upgrade`](super::check_upgrade) tests that.
    fn newest_version(&self) -> u32 {
        1
    }

    /// The version that introduced a command, which may consist of any bytes. If that version is
    /// not active, [`apply`](StateMachine::apply) still gets the command, and must ignore it as the
    /// old program does. The client then gets a [`refusal`](StateMachine::refusal) as its reply.
    fn required_version(&self, _command: &[u8]) -> u32 {
        1
    }

    /// Switches to the next version. The call comes at the same slot on every replica, and may
    /// convert the state. It also comes before a snapshot of that version is restored, so a restore
    /// must keep the version, and a snapshot need not record it.
    fn activate(&mut self, _version: u32) {}

    /// Encodes the reply to a command that came before its version. `why` is a sentence that names
    /// the members to upgrade. The default replies with that text.
    fn refusal(&self, _command: &[u8], why: &str) -> Vec<u8> {
        why.into()
    }

    /// Returns a view of the state that later commands do not change, if the service can make one
    /// cheaply, such as a clone of a persistent map. Another thread then writes the snapshots and
    /// hashes the state, while the node goes on. Implement
    /// [`restore_from`](StateMachine::restore_from) too.
    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        None
    }

    /// Like [`try_restore`](StateMachine::try_restore), from a buffered stream that ends with the
    /// snapshot. Nodes restore only through this method. The default reads the whole snapshot into
    /// memory, and calls `try_restore`. Free the old state first, or the node needs memory for two.
    ///
    /// # Errors
    ///
    /// Returns the reason why the snapshot cannot be read or decoded. The node then stops.
    fn restore_from(&mut self, snapshot: &mut dyn Read) -> Result<(), String> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        self.try_restore(&bytes)
    }

    /// Returns a hash of the whole state except the archive, if the service keeps one up to date.
    /// Nodes then compare this hash at each checkpoint, and take no snapshot for it.
    ///
    /// The hash must depend only on the state, also after a restore. Nodes with different hash
    /// functions differ, and stop. Choose one before the cluster's first start, or introduce it
    /// with a new version of the service.
    fn state_hash(&self) -> Option<u64> {
        None
    }

    /// Returns an archive entry as subscribers get it, so that a service can withhold content. The
    /// archive itself, state transfers, backups and audits keep the original.
    fn shown(&self, _slot: Slot, entry: Bytes) -> Bytes {
        entry
    }

    /// Says whether an admin may cut the archive, with `indelible retention`.
    ///
    /// # Errors
    ///
    /// Returns the reason why the service needs its whole archive. The default allows cuts.
    fn check_cut(&self) -> Result<(), String> {
        Ok(())
    }

    /// Drops the state that refers to archive entries below `first`. The call comes at the same
    /// slot on every replica, and is the last moment at which `archive` still has those entries.
    /// Only in a backup from stores that have lost them does `archive` already begin at `first`.
    fn cut(&mut self, _first: Slot, _archive: &Archive) {}

    /// Makes the reads of [`cut`](Self::cut), without its changes. If an entry is damaged, the node
    /// repairs it before it cuts. A read that fails only in `cut` stops the node.
    fn read_for_cut(&self, _first: Slot, _archive: &Archive) {}

    /// Returns the log time at which an archive entry was appended, if the entry records it. A new
    /// limit on the age of history then applies to older entries at once. Otherwise their age
    /// counts from the moment when the limit is set.
    fn entry_time_ms(&self, _entry: &[u8]) -> Option<u64> {
        None
    }

    /// Whether a command, which may consist of any bytes, adds to the archive and may be refused
    /// while the disks are almost full. The client then gets
    /// [`DISK_FULL`](crate::client::Error::DISK_FULL), and [`apply`](StateMachine::apply) never
    /// sees the command.
    fn adds_history(&self, _command: &[u8]) -> bool {
        false
    }

    /// Reports how full the tables of the state are, for the metric `indelible_table_fill_ratio`.
    /// Called ten times a second.
    fn tables(&self) -> Vec<TableUsage> {
        Vec::new()
    }

    /// Returns the reason why the leader must refuse a session's command. This method enforces the
    /// limits that were added to a built-in service after its `apply` was released.
    #[doc(hidden)]
    fn shortage(&self, _session: ClientId, _command: &[u8]) -> Option<Shortage> {
        None
    }

    /// Returns the first version in which rows of a built-in service expire by
    /// [`elapse`](StateMachine::elapse).
    #[doc(hidden)]
    fn elapses_from(&self) -> Option<u32> {
        None
    }

    /// Returns the number of those rows. Called only from that version on.
    #[doc(hidden)]
    fn expiring_rows(&self) -> usize {
        0
    }

    /// Called at each time check, with the time that has really passed since the previous one.
    #[doc(hidden)]
    fn elapse(&mut self, _measured_ms: u64) {}

    /// Tells a built-in service the wall clock of its node, in milliseconds since 1970. Clocks
    /// differ between nodes, so only `query` and `shown` may depend on it.
    #[doc(hidden)]
    fn set_clock(&self, _clock_ms: u64) {}
}

/// The context of one command: its slot, its session, the log time, and the archive.
#[derive(Debug)]
pub struct Context<'a> {
    /// The slot of the command.
    pub at: Slot,
    /// The session that sent the command. For [`end`](StateMachine::end), this is the session that
    /// is over; for [`wake`](StateMachine::wake), it is session 0.
    pub session: ClientId,
    /// The session's time to live in milliseconds; 0 means forever.
    pub ttl_ms: u64,
    /// Log time in milliseconds since 1970: the highest timestamp of this or any earlier command; 0
    /// if there is none. Log time follows the clocks of a majority of the members, and decreases
    /// only with a call of [`set_time_back`](StateMachine::set_time_back).
    pub time_ms: u64,
    /// The archive: the history, to which clients can subscribe.
    pub archive: &'a mut Archive,
    notices: Vec<Notice>,
}

/// An unsolicited message from a state machine to a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The session that receives the notice.
    pub session: ClientId,
    /// The content, in the service's own format.
    pub body: Bytes,
}

impl<'a> Context<'a> {
    /// Makes a context for a command of session 0 in this slot, without a timestamp.
    pub fn new(at: Slot, archive: &'a mut Archive) -> Context<'a> {
        Context { at, session: ClientId(0), ttl_ms: 0, time_ms: 0, archive, notices: Vec::new() }
    }

    /// Sends a notice to a session. Every node to which the client is connected delivers the
    /// notice, so it may arrive twice or never. A notice of 1 MiB or more never arrives.
    pub fn notify(&mut self, session: ClientId, body: Vec<u8>) {
        self.notices.push(Notice { session, body: Bytes::from(body) });
    }

    /// Returns the notices that were sent, in order.
    #[must_use]
    pub fn into_notices(self) -> Vec<Notice> {
        self.notices
    }
}

/// A state machine without state, for tests of the layers below the services.
#[cfg(test)]
pub(crate) struct Stateless;

#[cfg(test)]
impl StateMachine for Stateless {
    fn apply(&mut self, _context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}
