//! The versions of the lock service. Both have the same commands and snapshots.

/// A version of the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    /// Treats markers like any other lock. Released in 0.1.0, and closed.
    #[default]
    V1 = 1,
    /// Follows [markers](super::markers) as edges of the wait-for graph.
    V2 = 2,
}

/// The query for the active version, which is no [`Question`](super::Question). The answer is the
/// number in one byte.
pub(super) const VERSION_QUERY: &[u8] = b"version";

impl Version {
    pub(super) const NEWEST: Version = Version::V2;
}
