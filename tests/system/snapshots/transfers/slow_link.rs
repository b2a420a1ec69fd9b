//! Tests a follower that catches up over a link on which one chunk takes longer than the timeouts.
//!
//! The test fails if a timeout repeats the request for a chunk of the snapshot or of the log.

use std::time::Duration;

use libtest_mimic::Failed;

use super::RECEIVER;
use crate::snapshots::behind_link;
use crate::support::TestCluster;
use crate::support::history::{self, ChatWriter};

/// The missed messages: 100 for the snapshot, and 45 that follow it in the log.
const MESSAGES: u64 = 145;
const MESSAGE_BYTES: u64 = 16_000;

const BYTES_PER_SECOND: u64 = 500_000;
const DELAY: Duration = Duration::from_millis(80);

pub(super) async fn catch_up() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &history::PACE).await?;
    cluster.kill(RECEIVER);
    let end = history::end(&mut cluster).await;
    let mut writer = ChatWriter::new(&cluster);
    // A node skips a snapshot while it writes the one before.
    for _ in 0..MESSAGES {
        writer.say(1, MESSAGE_BYTES as usize).await?;
    }
    history::all_show(&mut cluster, 2, |status| status.trimmed > end).await?;
    let (link, _ports) = behind_link(&mut cluster, RECEIVER, (BYTES_PER_SECOND, DELAY))?;
    cluster.start(RECEIVER)?;
    history::all_show(&mut cluster, 3, |status| status.applied.0 >= MESSAGES).await?;
    let (size, carried) = (MESSAGES * MESSAGE_BYTES, link.carried());
    assert!(
        size < carried && carried < size * 3 / 2,
        "the link carried {carried} bytes for {size}"
    );
    Ok(())
}
