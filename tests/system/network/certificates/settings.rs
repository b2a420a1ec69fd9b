//! Tests that a security setting in the environment is applied, or else reported.

use std::fs;
use std::process::Stdio;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, MISSING, UNAVAILABLE, USAGE};
use crate::support::{Run, TestCluster, data, http, indelible, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("network::certificates::a_gateway_with_addresses_uses_its_certificate", gateway),
        test("network::certificates::a_setting_that_cannot_apply_is_reported", reported),
        test("network::certificates::only_the_flag_tls_off_overrides_a_certificate", tls_off),
    ]
}

/// Fails if `web --replicas` ignores `INDELIBLE_CERTS`.
async fn gateway() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let ports = Ports::reserve(1)?;
    let line = format!(
        "web --replicas={} --cluster-name={} --service=all --api=127.0.0.1:{}",
        cluster.address(NodeId(0)),
        cluster.cluster().short_name(),
        ports.port(0)
    );
    let _gateway = cluster.offline(&line).stdout(Stdio::null()).stderr(Stdio::null()).start()?;
    http::wait_for(ports.port(0), "/readyz", 200).await
}

/// Fails if a gateway starts without the TLS that its environment asks for, if addresses silently
/// override a file that denies a name, or if the file of a different cluster causes a warning.
async fn reported() -> Result<(), Failed> {
    const WARNING: &str = "INDELIBLE_CLUSTER_FILE=room.toml is ignored";
    let data = data()?;
    let ports = Ports::reserve(2)?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    let run = async |line: &str, name: &str, value: &str| {
        let mut command = indelible(&format!("{line} --replicas={address}"));
        command.current_dir(data.path()).env(name, value).run_async().await
    };
    let web = format!("web --api=127.0.0.1:{}", ports.port(1));
    run(&web, "INDELIBLE_TLS", "require").await?.fails(USAGE, "needs a certificate")?;
    run(&web, "INDELIBLE_CERTS", "absent").await?.fails(MISSING, "absent")?;

    let node = format!("[[node]]\nid = 0\naddress = \"{address}\"\n");
    let text = format!("cluster = \"room\"\n[tls]\ndenied = [\"bob\"]\n{node}");
    fs::write(data.path().join("room.toml"), text)?;
    for (name, warns) in [("room", true), ("hall", false)] {
        let line = format!("status --cluster-name={name}");
        let status = run(&line, "INDELIBLE_CLUSTER_FILE", "room.toml").await?;
        assert_eq!(status.fails(UNAVAILABLE, "")?.err.contains(WARNING), warns, "{name}");
    }
    Ok(())
}

/// Fails if a leftover `INDELIBLE_TLS=off` disables a certificate, or if the variable is refused
/// although there is no certificate, or although `--tls` overrides it.
async fn tls_off() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.expect_warnings(&["this node requires TLS"]);
    let with_variable = |line: &str| {
        let mut command = cluster.command(line);
        command.env("INDELIBLE_TLS", "off");
        command
    };
    for line in ["node --id=0 --init --store=new", "status", "kv get key", "lock ls", "web"] {
        for (flag, source) in [("", "INDELIBLE_CERTS"), ("--certs=keys", "--certs")] {
            let refused = with_variable(&format!("{line} {flag}")).run_async().await?;
            let cause = format!("INDELIBLE_TLS=off would ignore the certificate in {source}.");
            refused.fails(USAGE, &cause)?;
        }
    }
    assert!(!cluster.path("new").exists());

    with_variable("status --tls=require").run()?.success()?;
    // The node's refusal shows that these commands connect without TLS.
    with_variable("status --tls=off").run()?.fails(CONFIG, "requires TLS")?;
    let without_certificate = with_variable("status").env("INDELIBLE_CERTS", "").run()?;
    without_certificate.fails(CONFIG, "requires TLS").map(drop)
}
