//! Tests of running clusters that move to encrypted connections and back, and renew certificates.
//!
//! Clients send messages all the time. The nodes restart one by one, first with certificates beside
//! plain connections, and then with certificates only. Then a new authority replaces the old one
//! without a restart. The way back has the same steps in reverse. At the end the disks must hold
//! every acknowledged message.

mod defaults;
mod files;
mod settings;

use std::fs;

use indelible::cluster::Cluster;
use indelible::internals::tools::load::Storm;
use indelible::net::tls::{self, Mode, Tls};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::exit::{CONFIG, FORBIDDEN, USAGE};
use crate::support::{
    Output, Run, TIMEOUT, TestCluster, final_checks, options, replace_file, test, until,
};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("network::certificates::running_cluster_enables_tls_and_renews_certificates", moves),
        test("network::certificates::a_running_cluster_goes_back_to_plain_text", goes_back),
        test("network::certificates::a_stolen_key_is_shut_out", stolen_key),
    ];
    tests.extend(defaults::tests());
    tests.extend(files::tests());
    tests.extend(settings::tests());
    tests
}

/// Fails if a node without TLS cuts off one with it, if a plain client is accepted at the end, if a
/// renewed pair is not read, or if an acknowledged message is lost on the way. Fails also if a
/// command hides why the nodes refuse it, or if `certs` hides what is new.
async fn moves() -> Result<(), Failed> {
    let (mut cluster, ops) = format()?;
    let certs = cluster.path("certs");
    for node in NODES {
        set_mode(&mut cluster, node, "off");
    }
    cluster.up().await?;
    let storm = Storm::start(cluster.cluster(), 4);

    restart(&mut cluster, "prefer", &storm).await?;
    chat(&cluster, "--tls=off")?.success()?;
    restart(&mut cluster, "require", &storm).await?;
    chat(&cluster, "--tls=off")?.fails(CONFIG, "requires TLS; pass --certs")?;
    encrypted_links(&cluster, 6).await?;
    rights(&cluster)?;

    // The new authority is trusted, then signs all pairs, and then the old one is no longer
    // trusted.
    fs::rename(certs.join("ca"), certs.join("old"))?;
    let made = make(&cluster)?;
    assert_eq!(made.matches("(kept, with a new ca.crt)").count(), 3, "{made}");
    assert_eq!(cluster.offline("certs show certs/node-0").run()?.out.matches("ca.crt").count(), 2);
    renew(&cluster, &ops, &NODES, 1).await?;
    for owner in ["node-0/node", "node-1/node", "node-2/node", "client-ops/client"] {
        fs::remove_file(certs.join(format!("{owner}.crt")))?;
    }
    make(&cluster)?;
    renew(&cluster, &ops, &NODES, 2).await?;
    for owner in ["node-0", "node-1", "node-2", "client-ops"] {
        fs::copy(certs.join("ca/ca.crt"), certs.join(owner).join("ca.crt"))?;
    }
    renew(&cluster, &ops, &NODES, 3).await?;
    storm.next(TIMEOUT).await.ok_or("no answers after the renewal")?;
    cluster.shut_down(NODES[0]).await?;
    // The links of a node that is down do not count.
    encrypted_links(&cluster, 2).await?;
    without_certificate(&cluster)?;
    cluster.restart(&NODES[..1]).await?;

    let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    final_checks::disks(&mut cluster, &acknowledged)
}

/// Fails if a node that requires TLS cannot work with a node that also accepts plain connections,
/// or if the latter cannot work with a node without certificates.
async fn goes_back() -> Result<(), Failed> {
    let (mut cluster, _) = format()?;
    for node in NODES {
        set_mode(&mut cluster, node, "require");
    }
    cluster.up().await?;
    let storm = Storm::start(cluster.cluster(), 4);
    storm.next(TIMEOUT).await.ok_or("no answers at first")?;
    for mode in ["prefer", "off"] {
        let _ = storm.take_longest();
        restart(&mut cluster, mode, &storm).await?;
        eprintln!("certificates: to {mode}, a client waits {:.0?} at most", storm.take_longest());
        chat(&cluster, "--tls=off")?.success()?;
    }
    let table = cluster.command("status --tls=off").run()?.out;
    assert!(table.contains(" leader ") && !table.contains("encrypted"), "{table}");
    let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    final_checks::disks(&mut cluster, &acknowledged)
}

/// Follows the manual for a stolen node key. Fails if a node keeps an incoming or an outgoing
/// connection of the denied member, or if the member cannot return with its new certificate.
async fn stolen_key() -> Result<(), Failed> {
    let (mut cluster, ops) = format()?;
    for node in NODES {
        set_mode(&mut cluster, node, "require");
    }
    // The thief has copies of the files, which do not change.
    let (file, thief) = (cluster.cluster_file(), NODES[2]);
    let text = fs::read_to_string(&file)?;
    fs::write(cluster.path("stolen.toml"), &text)?;
    fs::rename(cluster.path("certs/node-2"), cluster.path("stolen"))?;
    let line = "node --id=2 --store=node-2 -f stolen.toml --certs=stolen --log-file=stolen.txt";
    let stolen = cluster.spawn(thief, &mut cluster.offline(line))?;
    cluster.restart(&NODES[..2]).await?;
    encrypted_links(&cluster, 6).await?;
    let send = |cluster: &TestCluster, text: &str, wait: &str| {
        cluster.command(&format!("chat --certs=certs/client-ann --wait={wait}")).run_with(text)
    };
    let has_read = |cluster: &TestCluster, text: &str| {
        fs::read_to_string(cluster.path("stolen.txt")).is_ok_and(|lines| lines.contains(text))
    };
    send(&cluster, "public\n", "60s")?.success()?;
    until("the thief reads along", async || Ok(has_read(&cluster, "public"))).await?;

    let denial = "tls_name = \"second-2\"\n[tls]\ndenied = [\"OLD\"]";
    let denial = denial.replace("OLD", &format!("node-2.{}", cluster.cluster().short_name()));
    replace_file(&file, text.replace("[tls]", &denial))?;
    renew(&cluster, &ops, &NODES[..2], 1).await?;
    encrypted_links(&cluster, 2).await?;
    send(&cluster, "secret\n", "60s")?.success()?;
    cluster.shut_down(NODES[1]).await?;
    let alone = send(&cluster, "no majority\n", "1s")?;
    assert!(alone.status != 0 && !alone.out.contains("no majority"), "{alone:?}");
    assert!(!has_read(&cluster, "secret"), "the denied member gets new lines");

    drop(stolen);
    assert!(make(&cluster)?.contains("as second-2, until"));
    cluster.restart(&[thief]).await?;
    send(&cluster, "again\n", "60s")?.prints(0, "secret").map(drop)
}

/// Creates a cluster without TLS and its certificates, and installs one for the clients of this process.
fn format() -> Result<(TestCluster, Tls), Failed> {
    let cluster = TestCluster::plaintext(options(3), Cluster::with_all_services)?;
    let (file, certs) = (cluster.cluster_file(), cluster.path("certs"));
    let text = fs::read_to_string(&file)?;
    // The clients of the storm have several names.
    replace_file(&file, format!("{text}\n[tls]\nadmins = [\"ops\"]\n"))?;
    assert_eq!(make(&cluster)?.matches("(new)").count(), 5, "three members, the admin and ca");
    let ops = Tls::read(Mode::Prefer, &certs.join("client-ops"), cluster.cluster(), Some(&file))?;
    tls::install(cluster.cluster(), ops.clone());
    Ok((cluster, ops))
}

fn set_mode(cluster: &mut TestCluster, node: NodeId, mode: &str) {
    let folder = cluster.path(&format!("certs/node-{}", node.0));
    let flags = [format!("--certs={}", folder.display()), format!("--tls={mode}")];
    cluster.set_flags_of(node, &flags.each_ref().map(String::as_str));
}

/// Restarts node after node in this mode.
async fn restart(cluster: &mut TestCluster, mode: &str, storm: &Storm) -> Result<(), Failed> {
    for node in NODES {
        cluster.shut_down(node).await?;
        set_mode(cluster, node, mode);
        cluster.restart(&[node]).await?;
        storm.next(TIMEOUT).await.ok_or("no answers on the way")?;
    }
    Ok(())
}

/// Makes the missing certificates. Returns what was printed about those of members.
fn make(cluster: &TestCluster) -> Result<String, Failed> {
    let members = cluster.command("certs make --out certs").run()?.success()?;
    cluster.offline("certs client ops ann --out certs").run()?.success()?;
    Ok(members)
}

/// Sends SIGHUP to these nodes, and waits until they have read their files this number of times.
async fn renew(
    cluster: &TestCluster,
    own: &Tls,
    nodes: &[NodeId],
    times: usize,
) -> Result<(), Failed> {
    own.renew();
    for &node in nodes {
        let pid =
            cluster.process_id(node).and_then(|id| Pid::from_raw(id as i32)).ok_or("no id")?;
        kill_process(pid, Signal::HUP)?;
    }
    for &node in nodes {
        let count =
            || cluster.log(node).matches("reloaded the certificate and permissions").count();
        until("a renewed certificate is read", async || Ok(count() >= times)).await?;
    }
    Ok(())
}

/// Checks the permissions of a client that is not an admin.
fn rights(cluster: &TestCluster) -> Result<(), Failed> {
    let as_ann = |line| cluster.command(line).arg("--certs=certs/client-ann").run();
    chat(cluster, "--certs=certs/client-ann")?.success()?;
    let why = "only admins may act on behalf of another user, such as \"bob\"";
    chat(cluster, "--certs=certs/client-ann --name=bob")?.fails(FORBIDDEN, why)?;
    as_ann("retention --yes --before=1")?.fails(FORBIDDEN, "only admins may view or change")?;
    as_ann("handover")?.fails(FORBIDDEN, "only admins may transfer leadership")?;
    as_ann("bench")?.fails(USAGE, "only admins can check")?;
    as_ann("bench --yes --seconds=1 --clients=1")?.success().map(drop)
}

/// Checks that commands without a certificate report the refusal of the nodes that run, and not
/// that no member leads.
fn without_certificate(cluster: &TestCluster) -> Result<(), Failed> {
    for line in ["handover", "backup --to=room.backup", "replace 0 --store=new --ballast=0"] {
        let why = cluster.command(line).arg("--tls=off").run()?.fails(CONFIG, "")?.err;
        assert!(
            why.ends_with(" rejected the request: this node requires TLS; pass --certs\n"),
            "{line}: {why}"
        );
    }
    Ok(())
}

/// Sends a message.
fn chat(cluster: &TestCluster, flags: &str) -> Result<Output, Failed> {
    cluster.command(&format!("chat --wait=20s --tail=1 {flags}")).run_with("hello\n")
}

/// Waits until `status` shows this number of links, all of them encrypted.
async fn encrypted_links(cluster: &TestCluster, links: usize) -> Result<(), Failed> {
    let line = format!("\nlinks: {links} of {links} encrypted, clients: ");
    let status = || cluster.command("status --certs=certs/client-ops").run();
    until(&line, async || Ok(status()?.out.contains(&line))).await
}
