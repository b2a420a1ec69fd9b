//! Tests of the formats that release 0.4.0 has added, and that its other archives lack.
//!
//! The script `tests/released/0.4.0/write-formats` has made `formats.tar.xz` with that release.
//! Each store is that of a cluster of one member, after a kill.
//!
//! | files | formats |
//! |---|---|
//! | `full*` | a stand-in in the log and in a backup's sessions; identity 3; `ballast-size` |
//! | `aged*` | `--max-age` with its dates, a cut, keys, a producer, a deleted topic; backup 2 |
//! | `spilled*` | a spilled log after the newest snapshot |
//! | `large.backup` | backup 3, of `examples/kv.rs` |

use std::fs;

use indelible::cluster::Cluster;
use indelible::{Client, NodeId, Storage, server};
use libtest_mimic::{Failed, Trial};

use super::programs::kv_example;
use crate::support::need::Need;
use crate::support::released::unpack_archive;
use crate::support::{Run, TIMEOUT, TestCluster, options, test_if, until};

const NODE: NodeId = NodeId(0);

pub(super) fn tests() -> Vec<Trial> {
    let xz = &[Need::Program("xz")];
    vec![
        test_if("releases::formats::a_refused_line_stays_refused", xz, stand_in),
        test_if(
            "releases::formats::backup_with_a_rejected_command_is_restored",
            xz,
            stand_in_backup,
        ),
        test_if("releases::formats::store_with_an_age_limit_loses_no_history", xz, aged),
        test_if("releases::formats::backup_with_an_age_limit_loses_no_history", xz, aged_backup),
        test_if("releases::formats::a_spilled_log_is_replayed", xz, spilled),
        test_if("releases::formats::a_large_backup_is_restored", xz, large_backup),
    ]
}

/// Fails if the released stand-in is taken for a line, or if `ballast-size` is not understood.
async fn stand_in() -> Result<(), Failed> {
    let mut cluster = unpacked("full", |it| it)?;
    take_store(&cluster, "full")?;
    has_recorded_lines(&mut cluster, "full").await?;
    let ballast = cluster.store(NODE).join("ballast");
    let is_restored = async || Ok(ballast.metadata().is_ok_and(|it| it.len() == 17_000_000));
    until("the ballast has its recorded size", is_restored).await?;
    goes_on(cluster).await
}

/// Fails if a session whose reply is a stand-in cannot be restored.
async fn stand_in_backup() -> Result<(), Failed> {
    let mut cluster = unpacked("full", |it| Cluster { name: "restored".to_owned(), ..it })?;
    restore(&cluster, "full")?;
    cluster.up().await?;
    assert_eq!(cluster.command("chat").run()?.success()?, "0 api: before the disk was full\n");
    goes_on(cluster).await
}

/// Fails if the released policy, its dates or the first slot are misread, in a snapshot or in the
/// log. The age is 100 years, so that nothing is due on the day of the test.
async fn aged() -> Result<(), Failed> {
    let mut cluster = unpacked("aged", Cluster::with_all_services)?;
    take_store(&cluster, "aged")?;
    has_recorded_lines(&mut cluster, "aged").await?;
    has_recorded_policy(&cluster)?;
    goes_on(cluster).await
}

/// Fails if a backup of version 2 loses kept lines or its policy, or brings cut lines back.
async fn aged_backup() -> Result<(), Failed> {
    let renamed = |it| Cluster { name: "restored".to_owned(), ..it }.with_all_services();
    let mut cluster = unpacked("aged", renamed)?;
    restore(&cluster, "aged")?;
    has_recorded_lines(&mut cluster, "aged").await?;
    has_recorded_policy(&cluster)?;
    goes_on(cluster).await
}

/// Fails if a start does not read the released files `SLOT.log`. The write-ahead log lacks their
/// commands, and no peer has them.
async fn spilled() -> Result<(), Failed> {
    let mut cluster = unpacked("spilled", Cluster::with_all_services)?;
    take_store(&cluster, "spilled")?;
    has_recorded_lines(&mut cluster, "spilled").await?;
    let locks = cluster.command("lock ls").run()?.success()?;
    assert!(locks == fs::read_to_string(cluster.path("spilled.ls"))?, "the locks differ");
    goes_on(cluster).await
}

/// Fails if a piece of the state in a backup of version 3 is dropped or misplaced.
async fn large_backup() -> Result<(), Failed> {
    let cluster = unpacked("large", |it| it)?;
    restore(&cluster, "large")?;
    let storage = Storage::open_or_format(&cluster.store(NODE), cluster.cluster(), NODE)?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = async { stopped.await.unwrap_or_default() };
    let node = server::run_member(cluster.cluster(), storage, kv_example::Kv::default(), stopped);
    let reads = async {
        let _stops_the_node = stop;
        let client = Client::connect(cluster.cluster());
        for number in 1..=270 {
            let key = number.to_string();
            let expected = "0".repeat(128_000 - key.len()) + &key;
            assert!(kv_example::read(&client, &key).await? == expected, "key {key} differs");
        }
        Ok::<_, Failed>(())
    };
    let (ended, read) = tokio::join!(node, tokio::time::timeout(3 * TIMEOUT, reads));
    ended?;
    read?
}

/// Returns a cluster of this name without a store. Its folder has the files of that name.
fn unpacked(name: &str, shape: impl FnOnce(Cluster) -> Cluster) -> Result<TestCluster, Failed> {
    let named = |it| shape(Cluster { name: name.to_owned(), ..it });
    let mut cluster = TestCluster::plaintext(options(1), named)?;
    unpack_archive("0.4.0", "formats", name, cluster.folder())?;
    cluster.wipe(NODE)?;
    Ok(cluster)
}

fn take_store(cluster: &TestCluster, name: &str) -> Result<(), Failed> {
    Ok(fs::rename(cluster.path(&format!("{name}-0")), cluster.store(NODE))?)
}

fn restore(cluster: &TestCluster, name: &str) -> Result<(), Failed> {
    let line = format!("restore {name}.backup --id=0 --ballast=0 --first-slot=1000000");
    cluster.on_store(NODE, &line).run()?.success().map(drop)
}

async fn has_recorded_lines(cluster: &mut TestCluster, name: &str) -> Result<(), Failed> {
    cluster.up().await?;
    let lines = cluster.command("chat").run()?.success()?;
    let recorded = fs::read_to_string(cluster.path(&format!("{name}.all")))?;
    assert!(lines == recorded, "the lines differ: {lines:.2000}");
    Ok(())
}

fn has_recorded_policy(cluster: &TestCluster) -> Result<(), Failed> {
    let shown = cluster.command("retention").run()?;
    shown.prints(0, "--max-age 36500d --max-bytes 2GB")?.prints(0, " 30\n").map(drop)
}

/// Checks that the cluster takes a further line, and that its store passes the audit.
async fn goes_on(mut cluster: TestCluster) -> Result<(), Failed> {
    assert!(cluster.send("and on\n")?.ends_with("ann: and on\n"));
    cluster.shut_down(NODE).await?;
    cluster.command("audit node-0").run()?.success().map(drop)
}
