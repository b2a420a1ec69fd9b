//! Tests of `backup --from-store` with the stores of killed clusters and of earlier releases.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use indelible::cluster::Service;
use indelible::internals::services::chat::Message;
use indelible::internals::tools::backup::Reader;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::Ports;
use indelible::services::lock::client::{LockClient, Terms};
use indelible::{Cluster, NodeId};
use libtest_mimic::{Failed, Trial};

use super::{granted, grants_above, lock_cluster};
use crate::support::exit::{BUSY, CONFIG, USAGE};
use crate::support::history::PACE;
use crate::support::need::Need;
use crate::support::released::{checksums, unpack};
use crate::support::{
    Child, Output, PROGRAM, Run, TIMEOUT, TestCluster, command, data, entries, final_checks,
    indelible, options, test, test_if,
};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("backups::from_stores_works_as_documented", manual),
        test("backups::from_stores_of_any_majority_has_all_writes", majorities),
        test("backups::from_stores_never_reuses_fencing_tokens", tokens),
        test("backups::from_stores_rejects_an_emptied_store", emptied),
        test_if("backups::from_stores_reads_older_releases", &[Need::Program("xz")], releases),
    ]
}

const WARNING: &str = "warning: acknowledged writes may be missing";

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Runs the commands of the manual page that the messages about a lost majority refer to. Fails if
/// a message does not name that page, or if a command's output differs from the page in more than
/// digits. The cluster runs `all`, whose restore needs the most steps.
async fn manual() -> Result<(), Failed> {
    const PAGE: &str = "docs/recovery.md";
    // The commands of the page have no certificates.
    let named = |it| Cluster { name: "room".to_owned(), ..it }.with_all_services();
    let mut cluster = TestCluster::plaintext(options(3), named)?;
    cluster.up().await?;
    cluster.command("chat --name=ann").run_with("hello\nhow are you?\nsee you\n")?.success()?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill_all(&ALL);
    for line in ["status", "chat --wait=1s", "remove 0", "handover"] {
        let output = cluster.offline(line).arg("-f").arg(cluster.cluster_file()).run()?;
        assert!(output.err.contains(PAGE), "{output:?}");
    }

    let (folder, ports) = (cluster.folder(), Ports::reserve(1)?);
    fs::rename(cluster.store(NodeId(2)), folder.join("store-2"))?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    Cluster::from_addresses("room2", &[address])?
        .with_all_services()
        .write(&folder.join("room2.toml"))?;
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE))?;
    let plain = |text: &str| text.replace(|it: char| it.is_ascii_digit() || it.is_whitespace(), "");
    let follow = |step: &str, shows_stderr: bool| -> Result<(), Failed> {
        let step = step.split("```").next().unwrap_or_default();
        let (line, shown) = step.split_once('\n').ok_or("a line")?;
        let mut shell = command("sh", "-c");
        shell.args([&format!("exec \"$0\" {line}"), *PROGRAM]).current_dir(folder);
        let output = shell.run()?.fails(0, "")?;
        let printed = output.out + if shows_stderr { &output.err } else { "" };
        assert_eq!(plain(&printed), plain(shown), "{line}: {printed}");
        Ok(())
    };
    let (_, section) = page.split_once("\n## A lost majority").ok_or("no such section")?;
    let steps: Vec<_> = section.split("$ indelible ").skip(1).collect();
    let [back_up, check, read] = steps[..] else { return Err("the page has other steps".into()) };
    follow(back_up, true)?;
    follow(check, true)?;
    let _node = restore_and_start(folder)?;
    // On a slow machine, a client also reports that it waits for the node.
    follow(read, false)
}

/// Restores `last.backup` as `docs/backup.md` describes, and starts the only member.
fn restore_and_start(folder: &Path) -> Result<Child, Failed> {
    let member = |line: &str| {
        let mut member = indelible(&format!("{line} -f room2.toml --id 0 --store new-0"));
        member.current_dir(folder).env("INDELIBLE_BALLAST", "0");
        member
    };
    let advice = member("restore last.backup").run()?.fails(USAGE, "Add --first-slot ")?.err;
    let (_, rest) = advice.split_once("Add --first-slot ").ok_or("no suggestion")?;
    let slot: String = rest.chars().take_while(char::is_ascii_digit).collect();
    member(&format!("restore last.backup --first-slot {slot}")).run()?.success()?;
    member("node").stderr(Stdio::null()).start()
}

/// One member lags far behind, and the others are killed under load. Fails if a majority of the
/// stores lacks an acknowledged line, if a minority passes for a majority, if a running or foreign
/// store is accepted, or if a file of a store changes.
async fn majorities() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &PACE).await?;
    let stores = ALL.map(|node| cluster.store(node));
    let storm = Storm::start(cluster.cluster(), 4);
    final_checks::more(&storm, 30, TIMEOUT).await?;
    backup(&stores[..1], &[])?.0.fails(BUSY, "")?;
    cluster.kill(NodeId(2));
    final_checks::more(&storm, 200, TIMEOUT).await?;
    cluster.kill_all(&ALL);
    let acknowledged: BTreeSet<String> =
        storm.acknowledgements().iter().map(|it| it.line()).collect();
    drop(storm);

    let before = checksums(&stores)?;
    for given in [&[0, 1][..], &[2, 0], &[1, 2], &[2, 2]] {
        let is_majority = given != [2, 2];
        let given: Vec<PathBuf> = given.iter().map(|node| stores[*node].clone()).collect();
        if !is_majority {
            backup(&given, &[])?.0.fails(USAGE, "--accept-loss")?;
            let piped = indelible("backup --to - --from-store").args(&given).run()?;
            assert_eq!(piped.fails(USAGE, "from only 1 of 3")?.out, "");
        }
        let (output, lines) = backup(&given, if is_majority { &[] } else { &["--accept-loss"] })?;
        let output = output.fails(0, "")?;
        assert_eq!(output.err.contains(WARNING), !is_majority, "{output:?}");
        let lines: BTreeSet<String> = lines.into_iter().collect();
        assert_eq!(acknowledged.is_subset(&lines), is_majority, "{given:?}");
    }
    for flags in [&["--service=lock"][..], &["--replicas=127.0.0.1:1"]] {
        backup(&stores, flags)?.0.fails(CONFIG, "")?;
    }
    assert!(checksums(&stores)? == before, "a file has changed");
    Ok(())
}

/// Fails if the store of a member that waits on an empty volume gives an empty backup.
async fn emptied() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    cluster.wipe(NodeId(2))?;
    cluster.set_flags(&["--init", "--ballast=0"]);
    cluster.start(NodeId(2))?;
    cluster.wait_for_log(NodeId(2), "this node has a new store").await?;
    cluster.kill(NodeId(2));
    cluster
        .offline("backup --from-store node-2 --to last.backup")
        .run()?
        .fails(CONFIG, "no command")?;
    assert!(!cluster.path("last.backup").exists());
    Ok(())
}

/// The lost members grant locks of which the last store knows nothing. Fails if the backup takes
/// the locks for chat, or if a token of the new cluster is not above theirs.
async fn tokens() -> Result<(), Failed> {
    let (mut cluster, last) = (lock_cluster(3, &[]).await?, NodeId(2));
    granted(&mut LockClient::open(cluster.cluster(), super::terms()), "held").await?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill(last);
    let terms = Terms { ttl: TIMEOUT, ..super::terms() };
    let late = granted(&mut LockClient::open(cluster.cluster(), terms), "late").await?;
    cluster.kill_all(&ALL);
    let file = cluster.path("locks.backup");
    let mut backup = cluster.offline("backup --from-store node-2 --accept-loss --to locks.backup");
    // Addresses do not name a service.
    backup.args(["--replicas", cluster.address(last), "--cluster-name", &cluster.cluster().name]);
    backup.run()?.success()?;
    assert_eq!(Reader::open(&file)?.header().service, Service::Lock.name());
    grants_above(late, &file).await
}

/// Fails if a store of a release gives no backup or changes, if the members of a cluster file count
/// after a reconfiguration, or if two clusters with the same name are mixed.
async fn releases() -> Result<(), Failed> {
    let data = data()?;
    let [first, second] = ["0.1.0", "0.2.0"].map(|version| data.path().join(version));
    for (version, folder) in [("0.1.0", &first), ("0.2.0", &second)] {
        fs::create_dir(folder)?;
        unpack(version, "", folder)?;
    }
    let before = checksums(&[data.path().to_owned()])?;
    let clusters = [
        (&first, "room", [0, 1], "chat"),
        (&first, "vault", [1, 2], "lock"),
        (&first, "hall", [0, 1], "poll"),
        (&second, "room", [0, 2], "chat"),
        (&second, "vault", [0, 1], "lock"),
        (&second, "hall", [0, 2], "poll"),
        (&second, "moved", [2, 3], "chat"),
    ];
    for (folder, name, nodes, service) in clusters {
        let stores = nodes.map(|node| folder.join(format!("{name}-{node}")));
        // Only the later release records its members.
        let file = format!("--cluster-file={}/{name}.toml", folder.display());
        let flags = if *folder == first { &[file.as_str()][..] } else { &[] };
        let (output, lines) = backup(&stores, flags)?;
        let output = output.fails(0, "")?;
        let is_named = output.out.contains(&format!("({service})"));
        assert!(is_named && !output.err.contains(WARNING), "{name}: {output:?}");
        if service == "chat" {
            let all = fs::read_to_string(folder.join(format!("{name}.all")))?;
            assert_eq!(lines, all.lines().collect::<Vec<_>>(), "{name}");
        }
    }
    let (uncounted, _) = backup(&[first.join("room-0"), first.join("room-1")], &[])?;
    uncounted.fails(USAGE, "the cluster file is needed")?;
    let (mixed, _) = backup(&[first.join("room-0"), second.join("room-1")], &[])?;
    assert!(mixed.err.contains("belong to different clusters"), "{mixed:?}");
    assert!(checksums(&[data.path().to_owned()])? == before, "a file has changed");
    Ok(())
}

/// Makes a backup from stores. Returns the output of the command, and the chat lines in the backup.
pub(super) fn backup(stores: &[PathBuf], flags: &[&str]) -> Result<(Output, Vec<String>), Failed> {
    let folder = data()?;
    let file = folder.path().join("backup");
    let mut command = indelible("backup --from-store");
    let output = command.args(stores).arg("--to").arg(&file).args(flags).run()?;
    assert_eq!(entries(folder.path())?.len(), usize::from(output.status == 0), "{output:?}");
    let mut lines = Vec::new();
    if file.exists() {
        let mut reader = Reader::open(&file)?;
        while let Some(page) = reader.page()? {
            let line =
                |(slot, body): &(_, bytes::Bytes)| Some(Message::decode(body)?.printed(*slot));
            lines.extend(page.iter().filter_map(line));
        }
    }
    Ok((output, lines))
}
