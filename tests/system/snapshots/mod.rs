//! Tests of snapshots, log compaction and state transfer, under kills and with damaged files.

mod compaction_kills;
mod damaged_files;
mod transfers;

use libtest_mimic::Trial;

pub(crate) fn tests() -> Vec<Trial> {
    let parts = [compaction_kills::tests(), damaged_files::tests(), transfers::tests()];
    parts.into_iter().flatten().collect()
}
