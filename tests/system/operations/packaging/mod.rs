//! Tests of the package's other contents: completions, manual pages, the systemd units, the
//! documents, and the maintainer scripts.

mod licenses;
mod rollout;
mod scripts;

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::authority::Authority;
use crate::support::exit::USAGE;
use crate::support::need::{self, Need};
use crate::support::{PROGRAM, Run, TestCluster, command, data, entries, indelible, options, test};

const UNIT: &str = include_str!("../../../../packaging/indelible@.service");
const GATEWAY_UNIT: &str = include_str!("../../../../packaging/indelible-web.service");

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("operations::packaging::bash_reads_its_completions", completions),
        Trial::test("operations::packaging::the_summary_fits_into_a_line", summary),
        Trial::test("operations::packaging::the_documents_are_complete", documents),
        Trial::test("operations::packaging::scripts_for_kubectl_refuse_arguments", arguments),
        Trial::test(
            "operations::packaging::rollout_restarts_pods_only_when_safe",
            rollout::choices,
        ),
        Trial::test(
            "operations::packaging::rollout_advises_a_restart_once_after_a_minute",
            rollout::restart_advice,
        ),
        test("operations::packaging::pin_does_not_overwrite_a_different_id", scripts::pin),
        test("operations::packaging::save_keeps_old_backups_only_of_other_clusters", scripts::save),
        test("operations::packaging::a_nightly_job_waits_for_the_id", scripts::late_members),
        need::test(
            "operations::packaging::every_crate_has_a_license",
            &[Need::Program("python3")],
            licenses::every_crate_has_a_license,
        ),
        need::test(
            "operations::packaging::make_clean_keeps_the_stores",
            &[Need::Program("make")],
            clean,
        ),
        need::test(
            "operations::packaging::man_reads_the_manual_pages",
            &[Need::Program("man")],
            manual,
        ),
        need::test(
            "operations::packaging::systemd_reads_the_unit",
            &[Need::Program("systemd-analyze")],
            unit,
        ),
        test("operations::packaging::the_unit_restarts_after_temporary_failures", restarts),
        need::test(
            "operations::packaging::removal_stops_the_nodes_and_keeps_the_stores",
            &[Need::Root, Need::Container, Need::Program("useradd"), Need::Program("systemctl")],
            removal,
        ),
    ]
}

/// Runs a command that must succeed and log nothing. Returns its output.
fn quiet(command: &mut Command) -> Result<String, Failed> {
    let output = command.stdin(Stdio::null()).run()?;
    assert!(output.err.is_empty(), "{output:?}");
    output.success()
}

/// Fails if `--help` runs a script that changes a cluster. The PATH leads to no kubectl.
fn arguments() -> Result<(), Failed> {
    let folder = data()?;
    std::os::unix::fs::symlink("/usr/bin/dirname", folder.path().join("dirname"))?;
    for script in ["pin", "rollout"] {
        let path = format!("{}/packaging/kubernetes/{script}", env!("CARGO_MANIFEST_DIR"));
        command(path, "--help").env("PATH", folder.path()).run()?.fails(USAGE, "no arguments")?;
    }
    Ok(())
}

/// Fails if a shell is missing, or if the script has no flag of a node.
fn completions() -> Result<(), Failed> {
    let folder = data()?;
    for shell in ["bash", "zsh", "fish"] {
        let script = quiet(indelible("completions").arg(shell))?;
        assert!(script.contains("snapshot-every"), "{shell}: {script}");
        fs::write(folder.path().join(shell), script)?;
    }
    quiet(Command::new("bash").arg("-n").arg(folder.path().join("bash"))).map(drop)
}

/// Fails if `make clean` deletes the room of `make run`, or another store in `data`.
fn clean() -> Result<(), Failed> {
    let folder = data()?;
    let stores = ["data/team/node-0", "data/kv-0", "data/run-1-kept/node-0"];
    let stores = stores.map(|store| folder.path().join(store));
    for store in &stores {
        fs::create_dir_all(store)?;
        fs::write(store.join("identity"), "")?;
    }
    fs::write(folder.path().join("Makefile"), include_str!("../../../../Makefile"))?;
    // The real cargo would find the project above this folder, and remove the running tests.
    command("make", "clean CARGO=true").current_dir(folder.path()).run()?.success()?;
    for store in &stores {
        assert!(store.join("identity").exists(), "{store:?} is gone");
    }
    Ok(())
}

/// Fails if a package would begin its description with the end of the summary.
fn summary() -> Result<(), Failed> {
    let summary = env!("CARGO_PKG_DESCRIPTION");
    if summary.len() < 80 { Ok(()) } else { Err(format!("too long: {summary}").into()) }
}

/// Fails if a packaged page links to a file that the package lacks, if the sample cluster file is
/// missing or invalid, or if the changelog is that of another version. Links to sources and tests
/// are exempt, because they are meant for readers of the repository.
fn documents() -> Result<(), Failed> {
    let (root, folder) =
        (Path::new(env!("CARGO_MANIFEST_DIR")), Path::new("usr/share/doc/indelible"));
    let manifest: toml::Table = fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let assets = manifest["package"]["metadata"]["deb"]["assets"].clone();
    let mut sources = BTreeMap::new();
    for [pattern, target, _] in assets.try_into::<Vec<[String; 3]>>()? {
        if !pattern.starts_with("target/") {
            let mut list = command("sh", "-c");
            for source in
                list.arg(format!("ls -d {pattern}")).current_dir(root).run()?.success()?.lines()
            {
                let name = Path::new(source).file_name().ok_or("a file")?;
                sources.insert(Path::new(&target).join(name), root.join(source));
            }
        }
    }
    for (page, source) in sources.iter().filter(|(page, _)| page.extension() == Some("md".as_ref()))
    {
        for rest in fs::read_to_string(source)?.split("](").skip(1) {
            let link = rest.split([')', '#']).next().unwrap_or_default();
            if link.is_empty() || link.contains("://") {
                continue;
            }
            let mut target = PathBuf::new();
            for part in page.with_file_name(link).components() {
                if part == Component::ParentDir {
                    target.pop();
                } else {
                    target.push(part);
                }
            }
            let is_code = ["src", "tests"].iter().any(|it| target.starts_with(folder.join(it)));
            assert!(
                is_code || sources.contains_key(&target),
                "{page:?} links to {link}: add it to `assets` in Cargo.toml"
            );
        }
    }
    assert!(Cluster::read(&sources[&folder.join("examples/cluster.toml")])?.runs_all());
    let changelog = include_str!("../../../../packaging/debian/changelog");
    assert!(changelog.starts_with(concat!("indelible (", env!("CARGO_PKG_VERSION"), "-")));
    Ok(())
}

/// Fails if a page has a line that `man` takes for a command, or if a command has no page.
fn manual() -> Result<(), Failed> {
    let folder = data()?;
    quiet(indelible("man").arg(folder.path()))?;
    let pages = entries(folder.path())?;
    assert!(pages.len() > 20, "{pages:?}");
    for page in ["indelible.1", "indelible-node.1", "indelible-lock-ls.1"] {
        let mut man = Command::new("man");
        man.args(["--warnings", "-E", "UTF-8", "-l"]).arg(folder.path().join(page));
        let text = quiet(man.env("MANWIDTH", "100").env_remove("MAN_KEEP_FORMATTING"))?;
        assert!(text.contains("SYNOPSIS") && text.contains("--log"), "{page}: {text}");
    }
    Ok(())
}

/// Fails if systemd does not know a setting of a unit.
fn unit() -> Result<(), Failed> {
    let folder = data()?;
    for (name, unit) in [("indelible@0.service", UNIT), ("indelible-web.service", GATEWAY_UNIT)] {
        // The program of the unit is not installed here.
        let file = folder.path().join(name);
        fs::write(&file, unit.replace("/usr/bin/indelible", *PROGRAM))?;
        quiet(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(file))?;
    }
    Ok(())
}

/// Fails if a temporary cause gets a status in `RestartPreventExitStatus`, if the unit has a start
/// limit, or if it restarts a node that has the store of another one.
async fn restarts() -> Result<(), Failed> {
    assert!(
        UNIT.contains("\nStartLimitIntervalSec=0\n") && UNIT.contains("\nRestart=on-failure\n")
    );
    let prevented = UNIT.lines().find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    let prevented: Vec<&str> = prevented.ok_or("no list of statuses")?.split(' ').collect();
    let mut cluster = TestCluster::plaintext(options(2), |it| it)?;
    cluster.restart(&[NodeId(1)]).await?;
    fs::create_dir(cluster.path("mount-point"))?;
    let (day, now) = (Duration::from_hours(24), SystemTime::now());
    Authority::new()?.issue(&cluster, "early", now + day..now + 2 * day)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (taken, own) = (listener.local_addr()?, "-f cluster.toml --id=0 --store=node-0");
    for (flags, cause, is_temporary) in [
        // No machine has this address, which is reserved for documentation.
        (format!("{own} --listen=192.0.2.1:7000 --tls=off"), "cannot listen on", true),
        (format!("{own} --listen=192.0.2.1:7000"), "without TLS", false),
        (format!("{own} --listen={taken}"), "is in use by another process", true),
        (format!("{own} --http={taken}"), "--http: address", true),
        (format!("{own} --certs=early"), "not valid yet", true),
        (format!("{own} --certs=mount-point"), "does not contain a certificate", true),
        (format!("{own} --log-file=mount-point/logs/0"), "mount-point/logs/0", true),
        ("-f cluster.toml --id=1 --store=node-1".to_owned(), "the store is in use", true),
        ("-f cluster.toml --id=0 --store=mount-point".to_owned(), "mount-point: ", true),
        ("-f cluster.toml --id=0 --store=mount-point/0".to_owned(), "no store", true),
        ("-f mount-point/cluster.toml --id=0 --store=node-0".to_owned(), "cluster.toml", true),
        ("-f cluster.toml --id=1 --store=node-0".to_owned(), "the store belongs to", false),
    ] {
        let output = cluster.offline(&format!("node {flags}")).run_async().await?;
        assert!(output.status > 0 && output.err.contains(cause), "{output:?}");
        assert_eq!(!prevented.contains(&&*output.status.to_string()), is_temporary, "{output:?}");
    }
    Ok(())
}

/// Fails if a removal leaves nodes running or a purge units enabled, if an upgrade stops the nodes,
/// if any step deletes a store, or if the package lacks the program that the unit's reload calls.
fn removal() -> Result<(), Failed> {
    let depends =
        include_str!("../../../../Cargo.toml").lines().find(|it| it.starts_with("depends ="));
    assert!(UNIT.contains("=/bin/kill ") && depends.is_some_and(|line| line.contains("procps")));
    let mut unshare =
        command("unshare", "--mount -- sh tests/system/operations/packaging/removal.sh");
    unshare.current_dir(env!("CARGO_MANIFEST_DIR")).run()?.success().map(drop)
}
