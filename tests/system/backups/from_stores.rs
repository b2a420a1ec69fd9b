//! Tests of `backup --from-store` with the stores of killed clusters and of earlier releases.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use indelible::backup::Reader;
use indelible::cluster::Service;
use indelible::demo::storm::Storm;
use indelible::local::ports::Ports;
use indelible::local::{Options, Rig};
use indelible::lock_client::{LockClient, Terms};
use indelible::services::chat::Message;
use indelible::{Client, Cluster, NodeId};
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::task::LocalSet;

use super::{granted, grants_above, succeeded};
use crate::history::{self, PATIENCE, PROGRAM, trial};
use crate::need::{self, Need};
use crate::{ending, locks, run};

pub(super) fn trials() -> Vec<Trial> {
    vec![
        trial("backups::from_stores_by_the_manual", manual),
        trial("backups::from_stores_of_any_majority", async || {
            LocalSet::new().run_until(majorities()).await
        }),
        trial("backups::from_stores_of_locks_no_token_returns", tokens),
        need::trial("backups::from_stores_of_releases", &[Need::Program("xz")], || {
            history::run(releases())
        }),
    ]
}

const WARNING: &str = "warning: acknowledged writes may be missing";

/// The exit statuses for a store in use, and for a store of another cluster.
const BUSY: i32 = 75;
const CONFIG: i32 = 78;

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Runs the commands of the page to which the messages about a lost majority point. Fails if a
/// message lacks the page, or if a command prints anything else than there, apart from digits.
async fn manual() -> Result<(), Failed> {
    const PAGE: &str = "docs/lost-majority.md";
    let data = run::data()?;
    let options = Options {
        nodes: 3,
        data: data.path().to_owned(),
        keep: false,
        program: PROGRAM.into(),
        allow_faults: false,
        log: "info".to_owned(),
    };
    let mut rig = Rig::format_as(options, |cluster| Cluster { name: "room".into(), ..cluster })?;
    rig.start_all()?;
    let client = Client::connect(rig.cluster());
    for text in ["hello", "how are you?", "see you"] {
        let message = Message { sender: "ann".into(), text: text.into() };
        client.submit(message.encode()).await?.reply().await?;
    }
    rig.ready(PATIENCE).await?;
    rig.kill_all(&ALL);
    for words in [&["status"][..], &["chat", "--wait=1s"], &["remove", "0"], &["handover"]] {
        let mut command = Command::new(PROGRAM);
        command.args(words).arg("-f").arg(rig.cluster_file()).stdin(Stdio::null());
        let output = command.output().await?;
        assert!(errors(&output).contains(PAGE), "{words:?}: {output:?}");
    }

    let (folder, ports) = (data.path(), Ports::reserve(1)?);
    fs::rename(rig.store(NodeId(2)), folder.join("store-2"))?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    Cluster::from_addresses("room2", &[address])?.write(&folder.join("room2.toml"))?;
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE))?;
    let plain = |text: &str| text.replace(|it: char| it.is_ascii_digit() || it.is_whitespace(), "");
    let (mut nodes, mut steps) = (Vec::new(), 0);
    for step in page.split("$ indelible ").skip(1) {
        let step = step.split("```").next().unwrap_or_default();
        let (line, shown) = step.split_once('\n').ok_or("a line")?;
        let mut command = Command::new("sh");
        let script = format!("exec \"$0\" {}", line.trim_end_matches('&'));
        command.args(["-c", &script, PROGRAM]).current_dir(folder).env("INDELIBLE_BALLAST", "0");
        if line.ends_with('&') {
            nodes.push(command.stderr(Stdio::null()).kill_on_drop(true).spawn()?);
            continue;
        }
        let output = command.output().await?;
        succeeded(&output)?;
        // On a slow machine, a client also reports that it waits for the node.
        let errors = if nodes.is_empty() { errors(&output) } else { String::new() };
        let printed = String::from_utf8(output.stdout)? + &errors;
        assert_eq!(plain(&printed), plain(shown), "{line}: {printed}");
        steps += 1;
    }
    assert_eq!((steps, nodes.len()), (4, 1), "the commands of the page");
    Ok(())
}

/// One member lags far behind, and the others are killed under load. Fails if a majority of the
/// stores lacks an acknowledged line, if a minority passes for a majority, if a running or foreign
/// store is accepted, or if a file of a store changes.
async fn majorities() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    let stores = ALL.map(|node| rig.store(node));
    let storm = Storm::start(rig.cluster(), 4);
    ending::more(&storm, 30, PATIENCE).await?;
    let (running, _) = backup(&stores[..1], &[]).await?;
    assert_eq!(running.status.code(), Some(BUSY), "{running:?}");
    rig.kill(NodeId(2));
    ending::more(&storm, 200, PATIENCE).await?;
    rig.kill_all(&ALL);
    let acknowledged: BTreeSet<String> =
        storm.acknowledgements().iter().map(|it| it.line()).collect();
    drop(storm);

    let before = files(&stores)?;
    for given in [&[0, 1][..], &[2, 0], &[1, 2], &[2, 2]] {
        let is_majority = given != [2, 2];
        let given: Vec<PathBuf> = given.iter().map(|node| stores[*node].clone()).collect();
        let (output, lines) = backup(&given, &[]).await?;
        succeeded(&output)?;
        assert_eq!(errors(&output).contains(WARNING), !is_majority, "{output:?}");
        let lines: BTreeSet<String> = lines.into_iter().collect();
        assert_eq!(acknowledged.is_subset(&lines), is_majority, "{given:?}");
    }
    for flags in [&["--service=lock"][..], &["--replicas=127.0.0.1:1"]] {
        let (refused, _) = backup(&stores, flags).await?;
        assert_eq!(refused.status.code(), Some(CONFIG), "{refused:?}");
    }
    assert!(files(&stores)? == before, "a file has changed");
    Ok(())
}

/// The lost members grant locks of which the last store knows nothing. Fails if the backup takes
/// the locks for chat, or if a token of the new cluster is not above theirs.
async fn tokens() -> Result<(), Failed> {
    let (data, last) = (run::data()?, NodeId(2));
    let mut rig = locks::rig(3, data.path(), &[]).await?;
    granted(&mut LockClient::open(rig.cluster(), super::terms()), "held").await?;
    rig.ready(PATIENCE).await?;
    rig.kill(last);
    let terms = Terms { ttl: PATIENCE, ..super::terms() };
    let late = granted(&mut LockClient::open(rig.cluster(), terms), "late").await?;
    rig.kill_all(&ALL);
    let file = data.path().join("locks.backup");
    let mut backup = Command::new(PROGRAM);
    backup.arg("backup").arg("--from-store").arg(rig.store(last)).arg("--to").arg(&file);
    // Addresses do not name a service.
    backup.arg("--replicas=127.0.0.1:1").arg("--cluster-name").arg(&rig.cluster().name);
    succeeded(&backup.output().await?)?;
    assert_eq!(Reader::open(&file)?.header().service, Service::Lock.name());
    grants_above(late, data.path(), &file).await
}

/// Fails if a store of a release gives no backup or changes, if the members of a cluster file count
/// after a reconfiguration, or if two clusters with the same name are mixed.
async fn releases() -> Result<(), Failed> {
    let data = run::data()?;
    let [first, second] = ["ceb705f", "2b1fd2b"].map(|commit| data.path().join(commit));
    for folder in [&first, &second] {
        let archives = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
        let archive = archives.join(folder.file_name().ok_or("a name")?).join("stores.tar.xz");
        fs::create_dir(folder)?;
        let mut tar = Command::new("tar");
        tar.arg("--no-same-owner").arg("-xJf").arg(archive).current_dir(folder);
        succeeded(&tar.output().await?)?;
    }
    let before = files(&[data.path().to_owned()])?;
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
        let (output, lines) = backup(&stores, flags).await?;
        succeeded(&output)?;
        let is_named = String::from_utf8_lossy(&output.stdout).contains(&format!("({service})"));
        assert!(is_named && !errors(&output).contains(WARNING), "{name}: {output:?}");
        if service == "chat" {
            let all = fs::read_to_string(folder.join(format!("{name}.all")))?;
            assert_eq!(lines, all.lines().collect::<Vec<_>>(), "{name}");
        }
    }
    let (uncounted, _) = backup(&[first.join("room-0"), first.join("room-1")], &[]).await?;
    assert!(uncounted.status.success() && errors(&uncounted).contains(WARNING), "{uncounted:?}");
    let (mixed, _) = backup(&[first.join("room-0"), second.join("room-1")], &[]).await?;
    assert!(errors(&mixed).contains("belong to different clusters"), "{mixed:?}");
    assert!(files(&[data.path().to_owned()])? == before, "a file has changed");
    Ok(())
}

/// Makes a backup from stores. Returns the output of the command, and the chat lines in the backup.
async fn backup(stores: &[PathBuf], flags: &[&str]) -> Result<(Output, Vec<String>), Failed> {
    let folder = run::data()?;
    let file = folder.path().join("backup");
    let mut command = Command::new(PROGRAM);
    command.arg("backup").arg("--from-store").args(stores).arg("--to").arg(&file).args(flags);
    let (output, mut lines) = (command.output().await?, Vec::new());
    assert_eq!(file.exists(), output.status.success(), "{output:?}");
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

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the checksum of every file below these folders, and 0 for each folder.
fn files(folders: &[PathBuf]) -> Result<BTreeMap<PathBuf, u32>, Failed> {
    let mut found = BTreeMap::new();
    for folder in folders {
        for path in run::entries(folder)? {
            if path.is_dir() {
                found.extend(files(std::slice::from_ref(&path))?);
                found.insert(path, 0);
            } else {
                found.insert(path.clone(), crc32fast::hash(&fs::read(path)?));
            }
        }
    }
    Ok(found)
}
