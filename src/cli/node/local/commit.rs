//! The flag `--commit` of the commands that start nodes: `local`, `master` and `demo`.

use crate::cli::node::Commit;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct CommitArgs {
    /// Storage backend for the write-ahead log: `tail` (a preallocated file) or `sled` (an embedded
    /// database). Both fsync each write before it is acknowledged [default: `sled` for `indelible
    /// master`, `indelible demo kill` and `indelible demo power`, otherwise `tail`]
    #[arg(long, global = true, env = "INDELIBLE_COMMIT", value_name = "PLACE")]
    commit: Option<Commit>,
}

impl CommitArgs {
    /// Returns the flag for the nodes, which need none for the tail file.
    pub(crate) fn node_flag(&self, is_sled_default: bool) -> Option<&'static str> {
        let is_sled = self.commit.map_or(is_sled_default, |commit| commit == Commit::Sled);
        is_sled.then_some("--commit=sled")
    }
}
