//! Released programs in a cluster that uses retention.

use std::path::Path;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::FORBIDDEN;
use crate::support::need::Need;
use crate::support::released::{self, Release};
use crate::support::{PROGRAM, Run, TestCluster, command, final_checks, options, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let trial = |version| {
        let release = released::release(version);
        let name =
            format!("releases::backup_of_{}_asks_for_an_upgrade_after_a_cut", release.label());
        test_if(&name, &[Need::Released(release)], move || backup(release))
    };
    let mut tests = Vec::from(["0.2.0", "0.3.0"].map(trial));
    let release = released::release("0.4.0");
    let name = "releases::time_checks_wait_for_the_last_member_of_0_4";
    tests.push(test_if(name, &[Need::Released(release)], move || time_checks(release)));
    let name = "releases::version_3_of_all_waits_for_a_witness_of_0_4";
    tests.push(test_if(name, &[Need::Released(release)], move || witness(release)));
    tests
}

/// Fails if the released `backup` blames a lost majority for a cut or for a mere policy, or if it
/// is refused by a cluster without either.
async fn backup(release: &Release) -> Result<(), Failed> {
    for order in ["--before=2", "--max-age=90d"] {
        let mut cluster = TestCluster::plaintext(options(1), |it| it)?;
        cluster.up().await?;
        cluster.send("one\ntwo\nthree\n")?;
        let back_up = async |file: &str| {
            let mut backup = command(release.program, "backup --to");
            backup.arg(cluster.path(file)).arg(&cluster.flag).run_async().await
        };
        back_up("before").await?.success()?;
        cluster.when_available(&format!("retention {order}")).await?.success()?;
        let refused = back_up("after").await?;
        assert!(!refused.err.contains("majority"), "{}", refused.err);
        refused.fails(FORBIDDEN, "upgrade the binary")?;
        cluster.command("backup --to=new").run()?.success()?;
    }
    Ok(())
}

/// Fails if the members of both releases cut differently, if a time check comes before the last
/// upgrade or never, if the release then runs a member, or if it cannot make and read a backup.
async fn time_checks(release: &Release) -> Result<(), Failed> {
    const LAST: NodeId = NodeId(2);
    let mut cluster = TestCluster::plaintext(options(3), |it| it)?;
    cluster.set_program_of(LAST, Path::new(release.program));
    cluster.up_led_by_first().await?;
    let retention = |cluster: &TestCluster| cluster.command("retention").run()?.success();
    let lines_age = async |cluster: &TestCluster| {
        cluster.send("one\ntwo\n")?;
        until("they are cut", async || Ok(retention(cluster)?.contains(" in 0 entries"))).await?;
        final_checks::verify(&cluster.cluster_file())
    };
    until("the policy is set", async || {
        Ok(cluster.command("retention --max-age=1s").run()?.out.contains("--max-age 1s\n"))
    })
    .await?;
    lines_age(&cluster).await?;
    // The release opens its store again, so that holds no time check.
    cluster.shut_down(LAST).await?;
    cluster.up().await?;

    cluster.shut_down(LAST).await?;
    cluster.set_program_of(LAST, Path::new(*PROGRAM));
    cluster.up().await?;
    lines_age(&cluster).await?;
    let file = cluster.path("backup");
    let mut backup = command(release.program, "backup --to");
    backup.arg(&file).arg(&cluster.flag).run_async().await?.success()?;
    command(release.program, "backup --check").arg(&file).run()?.success()?;

    cluster.shut_down(LAST).await?;
    cluster.set_program_of(LAST, Path::new(release.program));
    cluster.start(LAST)?;
    let (_, log) = cluster.wait_for_exit(LAST).await?;
    assert!(log.contains("the store has format 4"), "{log}");
    cluster.wipe(LAST)?;
    let mut replace = command(release.program, "replace 2 --ballast=0 --store");
    replace.arg(cluster.store(LAST)).arg(&cluster.flag);
    let _replacement = cluster.spawn(LAST, &mut replace)?;
    cluster.wait_for_log(NodeId(0), "uses clock jump detection").await
}

/// Fails if the version whose keys need time checks is activated beside a witness that cannot
/// accept them, or if it is not activated after the upgrade of that witness.
async fn witness(release: &Release) -> Result<(), Failed> {
    const WITNESS: NodeId = NodeId(2);
    let mut cluster = TestCluster::plaintext(options(3), Cluster::with_all_services)?;
    cluster.set_witness(WITNESS)?;
    for (program, version) in [(release.program, 2), (*PROGRAM, 3)] {
        cluster.kill(WITNESS);
        cluster.set_program_of(WITNESS, Path::new(program));
        cluster.up().await?;
        let active = format!("service version {version} is active");
        until(&active, async || Ok(cluster.command("status").run()?.out.contains(&active))).await?;
    }
    Ok(())
}
