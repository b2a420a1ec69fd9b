//! Tests that the scripts which keep a backup or an id tell two clusters of one name apart.

use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use crate::support::exit::CONFIG;
use crate::support::{Output, PROGRAM, Run, TestCluster, command, until};

/// Copies the scripts. kubectl runs each `exec` on this machine, and the clock stands still.
const SETUP: &str = r#"
    mkdir bin
    cp -r "$ROOT/packaging/kubernetes" "$ROOT/packaging/image" .
    ln -s "$PROGRAM" bin/indelible
    echo '[ "$1" = exec ] || exit 0; until [ "$1" = -- ]; do shift; done; shift; exec "$@"' > bin/kubectl
    echo 'exec /bin/date -d @0 "$@"' > bin/date
    chmod +x bin/kubectl bin/date"#;

fn shell(cluster: &TestCluster, script: &str) -> Result<Output, Failed> {
    let mut shell = command("sh", "-ec");
    shell.arg(script).current_dir(cluster.folder());
    shell.env("ROOT", env!("CARGO_MANIFEST_DIR")).env("PROGRAM", *PROGRAM);
    shell.env("PATH", format!("{}:/usr/bin:/bin", cluster.path("bin").display()));
    shell.env("INDELIBLE_REPLICAS", cluster.address(NodeId(0))).run()
}

async fn running() -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::by_addresses(1)?;
    cluster.up().await?;
    shell(&cluster, SETUP)?.success()?;
    Ok(cluster)
}

/// Fails if a pin cannot be repeated, or if it replaces the id of another cluster.
pub(super) async fn pin() -> Result<(), Failed> {
    const PINS: [(&str, &str); 2] =
        [("kubernetes/pin", "kubernetes/settings.yaml"), ("sh image/indelible-pin-id", ".env")];
    let mut cluster = running().await?;
    let first = cluster.wait_for_id().await?;
    for (script, _) in PINS {
        shell(&cluster, &format!("{script}; {script}"))?.success()?;
    }
    cluster.create_again().await?;
    let second = cluster.wait_for_id().await?;
    for (script, file) in PINS {
        shell(&cluster, script)?.fails(CONFIG, "nothing was changed")?;
        let text = fs::read_to_string(cluster.path(file))?;
        assert!(text.matches(&first).count() == 1 && !text.contains(&second), "{text}");
        let again = format!("sed -i 's/INDELIBLE_CLUSTER_ID/# &/' {file}; {script}; cat {file}");
        shell(&cluster, &again)?.prints(0, &second)?;
    }
    Ok(())
}

/// Writes until the history is cut again.
async fn cut(cluster: &TestCluster) -> Result<(), Failed> {
    let first_entry = || {
        shell(cluster, "indelible backup --to - | indelible backup --check - | tail -n 1")?
            .success()
    };
    cluster.send("first\n")?;
    let before = first_entry()?;
    shell(cluster, "indelible retention --yes --max-bytes 1MiB")?.success()?;
    cluster.send(&format!("{}\n", "x".repeat(50_000)).repeat(40))?;
    until("the history is cut", async || Ok(first_entry()? != before)).await
}

/// Fails if a cut makes `save` keep a copy, if another cluster that is further on passes for the
/// same one, if the note of a replaced file counts, or if two copies of one second share a name.
pub(super) async fn save() -> Result<(), Failed> {
    const LIVE: &str = "indelible backup --to -";
    let copies_after = |cluster: &TestCluster, source: &str| {
        let files = shell(cluster, &format!("kubernetes/save room.backup pod {source}; ls"))?;
        Ok::<_, Failed>(files.success()?.matches("room.backup.former-").count())
    };
    let mut cluster = running().await?;
    cluster.wait_for_id().await?;
    assert_eq!(copies_after(&cluster, LIVE)?, 0);
    cut(&cluster).await?;
    assert_eq!(copies_after(&cluster, LIVE)?, 0);
    fs::copy(cluster.path("room.backup"), cluster.path("first.backup"))?;

    cluster.create_again().await?;
    cluster.wait_for_id().await?;
    cluster.send(&"line\n".repeat(100))?;
    cut(&cluster).await?;
    assert_eq!(copies_after(&cluster, LIVE)?, 1);
    cut(&cluster).await?;
    shell(&cluster, "GENERATIONS=1 sh kubernetes/backup/rotate.sh")?.success()?;
    assert_eq!(copies_after(&cluster, "cat latest")?, 1);
    fs::copy(cluster.path("first.backup"), cluster.path("room.backup"))?;
    assert_eq!(copies_after(&cluster, LIVE)?, 2);
    Ok(())
}

/// Fails if the nightly Job makes a backup without an id when the members start after its `status`.
pub(super) async fn late_members() -> Result<(), Failed> {
    let cluster = running().await?;
    let late = r#"indelible() { [ "$1" != status ] && "$PROGRAM" "$@"; }
        GENERATIONS=1; . kubernetes/backup/rotate.sh"#;
    assert_ne!(shell(&cluster, late)?.status, 0);
    assert!(!shell(&cluster, "ls")?.success()?.contains("unknown"));
    Ok(())
}
