//! Tests that a security setting in the environment is applied, or else reported.

use std::fs;
use std::process::Stdio;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, MISSING, UNAVAILABLE, USAGE};
use crate::support::{Run, TestCluster, data, http, indelible, test, until};

const IGNORED: &str = "INDELIBLE_TLS=off would ignore the certificate in";

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("network::certificates::a_gateway_with_addresses_uses_its_certificate", gateway),
        test("network::certificates::a_setting_that_cannot_apply_is_reported", reported),
        test("network::certificates::only_the_flag_tls_off_overrides_a_certificate", tls_off),
        test("network::certificates::tls_off_in_the_environment_keeps_a_found_certificate", found),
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
        for flag in ["", "--certs=keys"] {
            let refused = with_variable(&format!("{line} {flag}")).run_async().await?;
            refused.fails(USAGE, IGNORED)?.fails(USAGE, "(--certs or INDELIBLE_CERTS)")?;
        }
    }
    assert!(!cluster.path("new").exists());

    with_variable("status --tls=require").run()?.success()?;
    // The node's refusal shows that these commands connect without TLS.
    with_variable("status --tls=off").run()?.fails(CONFIG, "requires TLS")?;
    let without_certificate = with_variable("status").env("INDELIBLE_CERTS", "").run()?;
    without_certificate.fails(CONFIG, "requires TLS").map(drop)
}

/// Fails if `INDELIBLE_TLS=off` disables a certificate beside the cluster file, or if it is refused
/// although the process would find no certificate.
async fn found() -> Result<(), Failed> {
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let with_variable = |line: &str| {
        let mut command = indelible(&format!("{line} -f room.toml"));
        command.current_dir(data.path()).env("INDELIBLE_TLS", "off");
        command
    };
    let write_file = |table: &str| {
        let node = format!("[[node]]\nid = 0\naddress = \"127.0.0.1:{}\"\n", ports.port(0));
        let text = format!("cluster = \"room\"\nservice = \"all\"\n{table}{node}");
        fs::write(data.path().join("room.toml"), text)
    };
    let table = "[tls]\nadmins = [\"ann\"]\n";
    write_file(table)?;
    let node = "node --id=0 --init --ballast=0 --store";
    let _node = with_variable(&format!("{node}=store")).stderr(Stdio::null()).start_tied()?;
    let put = async || Ok(with_variable("kv put key value").run()?.status == 0);
    until("a client without a certificate writes", put).await?;

    with_variable("certs make --out=certs").run()?.success()?;
    for (line, own) in [
        (&*format!("{node}=new"), "node-0"),
        ("status", "client-ann"),
        ("kv get key", "client-ann"),
        ("lock job --ttl=1s", "client-ann"),
        ("web", "client-ann"),
    ] {
        with_variable(line).run_async().await?.fails(USAGE, &format!("{IGNORED} certs/{own}."))?;
    }
    assert!(!data.path().join("new").exists());
    with_variable("kv get key --tls=off").run()?.prints(0, "value")?;
    // Without the table, no command looks for a certificate.
    write_file("")?;
    with_variable("kv get key").run()?.prints(0, "value").map(drop)
}
