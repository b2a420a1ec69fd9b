//! Tests of the permissions of certificates for keys and locks, through the command line.

use std::fs::{self, File};

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use rustix::process::Signal;

use crate::support::exit::FORBIDDEN;
use crate::support::{Child, Run, TestCluster, options, replace_file, until};

/// Starts a node with the admin `ops` and the reader `app`. `ann` has a plain certificate.
fn start() -> Result<(TestCluster, Child), Failed> {
    let cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    let listed = fs::read_to_string(cluster.cluster_file())?;
    let table = "[tls]\nadmins = [\"ops\"]\nreaders = [\"app\"]";
    replace_file(cluster.cluster_file(), format!("{listed}\n{table}\n"))?;
    cluster.command("certs make --out certs").run()?.success()?;
    cluster.offline("certs client ops app ann --out certs").run()?.success()?;
    let node = cluster.spawn(NodeId(0), &mut cluster.node(NodeId(0), "--certs=certs/node-0"))?;
    Ok((cluster, node))
}

/// Fails if a plain certificate reads a key, if its chat stalls at withheld entries, if a reader
/// cannot read or can write, or if the watch of a former reader continues or goes silent.
pub(super) async fn keys() -> Result<(), Failed> {
    let (cluster, mut node) = start()?;
    let by =
        |name: &str, line: &str| cluster.command(&format!("{line} --certs=certs/client-{name}"));
    let put = |value: &str| by("ops", &format!("kv put password {value}")).run();
    until("keys are available", async || Ok(put("first")?.status == 0)).await?;
    for line in ["kv get password", "kv get --prefix pass", "kv list", "kv watch"] {
        let denied = by("ann", line).run()?.fails(FORBIDDEN, "`readers`")?;
        assert_eq!(denied.out, "", "{line}");
    }
    by("app", "kv get password").run()?.prints(0, "first")?;
    by("app", "kv put password mine").run()?.fails(FORBIDDEN, "only admins")?;

    by("ann", "chat --wait=60s").run_with("before\n")?.success()?;
    put("second")?.success()?;
    let chat = by("ann", "chat --wait=60s").run_with("after\n")?;
    let texts: Vec<_> = chat.out.lines().filter_map(|line| line.split(": ").nth(1)).collect();
    assert_eq!((chat.status, texts, &*chat.err), (0, vec!["before", "after"], ""));

    let output = cluster.path("watched");
    let mut watch = by("app", "kv watch").stdout(File::create(&output)?).start()?;
    put("third")?.success()?;
    until("the reader sees it", async || Ok(fs::read_to_string(&output)?.contains("third")))
        .await?;
    let listed = fs::read_to_string(cluster.cluster_file())?;
    replace_file(cluster.cluster_file(), listed.replace("[\"app\"]", "[]"))?;
    node.signal(Signal::HUP)?;
    let is_denied = async || Ok(by("app", "kv get password").run()?.status == FORBIDDEN);
    until("the node has reloaded its file", is_denied).await?;
    put("fourth")?.success()?;
    assert_eq!(watch.ended().await?.code(), Some(FORBIDDEN));
    assert!(!fs::read_to_string(&output)?.contains("fourth"));
    Ok(())
}

/// Fails if a client or an admin unlocks the lock of a different certificate, or if its owner
/// cannot. Also fails if a token is unreadable, or if an admin cannot break a lock.
pub(super) async fn unlock() -> Result<(), Failed> {
    let (cluster, _node) = start()?;
    let by = |name: &str, line: &str| {
        cluster.command(&format!("{line} --certs=certs/client-{name}")).run()
    };
    for is_broken in [false, true] {
        let granted = by("ann", "lock door --ttl=10m")?.success()?;
        let [_, token, session] = granted.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(granted.into());
        };
        let unlock = format!("unlock door {token} --session={session}");
        for name in ["app", "ops"] {
            by(name, &unlock)?.fails(FORBIDDEN, "`lock break`")?;
            by(name, &format!("lock check door {token}"))?.prints(0, "current")?;
        }
        match is_broken {
            true => {
                by("ops", &format!("lock break door --token={token} --reason=test"))?.success()?
            }
            false => by("ann", &unlock)?.success()?,
        };
    }
    Ok(())
}
