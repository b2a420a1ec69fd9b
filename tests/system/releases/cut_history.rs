//! The commands of releases without retention, on a cluster that uses it.

use libtest_mimic::{Failed, Trial};

use crate::support::exit::FORBIDDEN;
use crate::support::need::Need;
use crate::support::released::{self, Release};
use crate::support::{Run, TestCluster, command, test_if};

pub(super) fn tests() -> Vec<Trial> {
    let trial = |version| {
        let release = released::release(version);
        let name =
            format!("releases::backup_of_{}_asks_for_an_upgrade_after_a_cut", release.label());
        test_if(&name, &[Need::Released(release)], move || backup(release))
    };
    ["0.2.0", "0.3.0"].map(trial).into()
}

/// Fails if the released `backup` blames a lost majority for a cut or for a mere policy, or if it
/// is refused by a cluster without either.
async fn backup(release: &Release) -> Result<(), Failed> {
    for order in ["--before=2", "--max-age=90d"] {
        let cluster = TestCluster::running(1, &[]).await?;
        cluster.send("one\ntwo\nthree\n")?;
        let back_up = async |file: &str| {
            let mut backup = command(release.program, "backup --to");
            backup.arg(cluster.path(file)).arg(&cluster.flag).run_async().await
        };
        back_up("before").await?.success()?;
        cluster.when_available(&format!("retention {order}")).await?.success()?;
        let refused = back_up("after").await?;
        assert!(!refused.err.contains("majority"), "{}", refused.err);
        refused.fails(FORBIDDEN, "upgrade the program")?;
        cluster.command("backup --to=new").run()?.success()?;
    }
    Ok(())
}
