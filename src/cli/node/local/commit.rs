//! The flag `--commit` of the commands that start nodes: `local`, `master`, `demo` and `bench`.

use crate::cli::node::Commit;
use crate::storage::wal::CommitMode;

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct CommitArgs {
    /// Commit mode of the write-ahead log: `tail` (a preallocated file) or `sled` (an embedded
    /// database). Both fsync each write before it is acknowledged [default: `sled` for `indelible
    /// master`, `indelible demo kill` and `indelible demo power`, otherwise `tail`]
    #[arg(long, global = true, env = "INDELIBLE_COMMIT", value_name = "PLACE")]
    commit: Option<Commit>,
}

impl CommitArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.commit.is_some()
    }

    /// Returns the mode that the flag selects, or else the command's default.
    pub(crate) fn mode_or(&self, default: CommitMode) -> CommitMode {
        self.commit.map_or(default, Commit::mode)
    }
}
