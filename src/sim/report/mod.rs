//! The output of a run: its counts (this file and `transfer_stats`), its `effects`, its `trace`
//! with a line for each event, and the `observer` from which `indelible replay` builds a page.

pub(super) mod effects;
pub(super) mod observer;
pub(super) mod trace;
pub(super) mod transfer_stats;

/// The counts of a simulated run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of events.
    pub events: u64,
    /// The simulated time, in ticks.
    pub ticks: u64,
    /// The number of decided slots.
    pub decided: u64,
    /// The number of answered requests.
    pub answered: u64,
    /// The number of answered reads.
    pub reads: u64,
    /// The number of granted locks.
    pub grants: u64,
    /// The number of lock requests that were refused because they would have caused a deadlock.
    pub deadlocks: u64,
    /// The number of closed polls.
    pub polls: u64,
    /// The number of poll results that voters wrote to their files.
    pub results: u64,
    /// The number of ended sessions.
    pub ended: u64,
    /// The number of crashes.
    pub crashes: u64,
    /// The number of restarts that failed because the node found its disk damaged.
    pub refused: u64,
    /// The number of times that a node trimmed its log below a snapshot.
    pub trims: u64,
    /// The number of times that another node's snapshot replaced a log.
    pub installs: u64,
    /// The number of snapshots that witnesses copied.
    pub copies: u64,
    /// The number of archive entries that nodes received from others.
    pub fetched: u64,
    /// The number of archive entries that a restarted node still had and did not request again.
    pub regained: u64,
    /// The number of nodes that stopped because their state differed from that of the others.
    pub stopped: u64,
    /// The number of logs that were damaged in the middle and repaired.
    pub mended: u64,
    /// The number of lost stores that were replaced.
    pub replaced: u64,
    /// The number of replacement stores that were admitted to vote.
    pub rejoined: u64,
    /// The number of changes of the members.
    pub changes: u64,
    /// The number of rolled-back or wrongly formatted stores that were detected.
    pub found_out: u64,
    /// Whether more disks were lost than the cluster can tolerate, so that no progress is required.
    pub lost: bool,
    /// The number of histories for which the linearizability search was inconclusive.
    pub unjudged: u64,
    /// A hash of all events. Runs of the same seed have the same hash.
    pub trace: u64,
}
