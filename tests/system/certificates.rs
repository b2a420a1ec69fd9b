//! Tests of running clusters that move to encrypted connections and back, and renew certificates.
//!
//! Clients send messages all the time. The nodes restart one by one, first with certificates beside
//! plain connections, and then with certificates only. Then a new authority replaces the old one
//! without a restart. The way back has the same steps in reverse. At the end the disks must hold
//! every acknowledged message.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use indelible::cluster::Cluster;
use indelible::demo::storm::Storm;
use indelible::local::{Options, Rig};
use indelible::paxos::NodeId;
use indelible::tls::{self, Mode, Tls};
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};

use crate::history::PROGRAM;
use crate::{ending, run, scale};

/// The time within which the cluster must work again.
const PATIENCE: Duration = Duration::from_secs(20);

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        trial("a_running_cluster_gets_and_renews_them", moves),
        trial("a_running_cluster_goes_back_to_plain_text", goes_back),
    ]
}

fn trial(
    name: &str,
    play: impl AsyncFnOnce(&Path) -> Result<(), Failed> + Send + 'static,
) -> Trial {
    Trial::test(format!("certificates::{name}"), move || {
        let _beside = scale::beside();
        let data = run::data()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(tokio::task::LocalSet::new().run_until(play(data.path())))
    })
}

/// Fails if a node without TLS cuts off one with it, if a plain client is accepted at the end, if a
/// renewed pair is not read, or if an acknowledged message is lost on the way. Fails also if a
/// command hides why the nodes refuse it, or if `certs` hides what is new.
async fn moves(data: &Path) -> Result<(), Failed> {
    let (mut rig, certs, ops) = format(data)?;
    let file = rig.cluster_file();
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let storm = Storm::start(rig.cluster(), 4);

    for mode in ["prefer", "require"] {
        restart(&mut rig, &certs, mode, &storm).await?;
        let plain = chat(&file, &[], "plain");
        let is_welcome = mode == "prefer";
        assert_eq!(plain.0, if is_welcome { 0 } else { 78 }, "{mode}: {}", plain.1);
        assert!(is_welcome || plain.1.contains("requires TLS: give --certs"), "{}", plain.1);
    }
    let all_links = || status(&file, &certs).contains("\nlinks: 6 of 6 encrypted, clients: ");
    wait(all_links, "some links are plain").await?;
    rights(&file, &certs);

    // The new authority is trusted, then signs all pairs, and then the old one is no longer trusted.
    fs::rename(certs.join("ca"), certs.join("old"))?;
    let made = make(&file, &certs)?;
    assert_eq!(made.matches("(kept, with a new ca.crt)").count(), 3, "{made}");
    let both = Command::new(PROGRAM).args(["certs", "show"]).arg(certs.join("node-0")).output()?;
    assert_eq!(String::from_utf8_lossy(&both.stdout).matches("ca.crt").count(), 2);
    renew(&rig, &ops, 1).await?;
    for owner in ["node-0/node", "node-1/node", "node-2/node", "client-ops/client"] {
        fs::remove_file(certs.join(format!("{owner}.crt")))?;
    }
    make(&file, &certs)?;
    renew(&rig, &ops, 2).await?;
    for owner in ["node-0", "node-1", "node-2", "client-ops"] {
        fs::copy(certs.join("ca/ca.crt"), certs.join(owner).join("ca.crt"))?;
    }
    renew(&rig, &ops, 3).await?;
    storm.next(PATIENCE).await.ok_or("no answers after the renewal")?;
    rig.terminate(NODES[0]);
    wait(|| !rig.is_alive(NODES[0]), "it does not end").await?;
    let others = || status(&file, &certs).contains("\nlinks: 2 of 2 encrypted, clients: ");
    wait(others, "links of a node that is down count").await?;
    without_certificate(&file, &certs);
    rig.start(NODES[0])?;
    rig.answers(NODES[0], PATIENCE).await?;

    let acknowledged = ending::settle(storm, &mut rig, PATIENCE).await?;
    ending::disks(&mut rig, &acknowledged)
}

/// Fails if a node that requires certificates cannot work beside one that takes plain connections,
/// or that one beside a node without certificates.
async fn goes_back(data: &Path) -> Result<(), Failed> {
    let (mut rig, certs, _) = format(data)?;
    for node in NODES {
        set_mode(&mut rig, &certs, node, "require");
    }
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let storm = Storm::start(rig.cluster(), 4);
    storm.next(PATIENCE).await.ok_or("no answers at first")?;
    for mode in ["prefer", "off"] {
        let _ = storm.take_longest();
        restart(&mut rig, &certs, mode, &storm).await?;
        eprintln!("certificates: to {mode}, a client waits {:.0?} at most", storm.take_longest());
        let plain = chat(&rig.cluster_file(), &[], "plain");
        assert_eq!(plain.0, 0, "{mode}: {}", plain.1);
    }
    let table = Command::new(PROGRAM).arg("status").arg("-f").arg(rig.cluster_file()).output()?;
    let table = String::from_utf8_lossy(&table.stdout);
    assert!(table.contains(" leader ") && !table.contains("encrypted"), "{table}");
    let acknowledged = ending::settle(storm, &mut rig, PATIENCE).await?;
    ending::disks(&mut rig, &acknowledged)
}

/// Creates a cluster and its certificates, and installs one for the clients of this process.
fn format(data: &Path) -> Result<(Rig, PathBuf, Tls), Failed> {
    let options = Options {
        nodes: NODES.len() as u16,
        data: data.to_owned(),
        keep: false,
        program: PROGRAM.into(),
        allow_faults: false,
        log: "info".to_owned(),
    };
    // Names in certificates have lower case.
    let named = |cluster: Cluster| Cluster { name: cluster.name.to_lowercase(), ..cluster };
    let rig = Rig::format_as(options, named)?;
    let (file, certs) = (rig.cluster_file(), rig.folder().join("certs"));
    let text = fs::read_to_string(&file)?;
    // The clients of the storm have several names.
    fs::write(&file, format!("{text}\n[tls]\nadmins = [\"ops\"]\n"))?;
    assert_eq!(make(&file, &certs)?.matches("(new)").count(), 4, "three members and ca");
    let ops = Tls::read(Mode::Prefer, &certs.join("client-ops"), rig.cluster(), Some(&file))?;
    tls::install(rig.cluster(), ops.clone());
    Ok((rig, certs, ops))
}

fn set_mode(rig: &mut Rig, certs: &Path, node: NodeId, mode: &str) {
    let folder = certs.join(format!("node-{}", node.0));
    let flags = [format!("--certs={}", folder.display()), format!("--tls={mode}")];
    rig.set_flags_of(node, &flags.each_ref().map(String::as_str));
}

/// Restarts node after node in this mode.
async fn restart(rig: &mut Rig, certs: &Path, mode: &str, storm: &Storm) -> Result<(), Failed> {
    for node in NODES {
        rig.terminate(node);
        wait(|| !rig.is_alive(node), "it does not end").await?;
        set_mode(rig, certs, node, mode);
        rig.start(node)?;
        rig.answers(node, PATIENCE).await?;
        storm.next(PATIENCE).await.ok_or("no answers on the way")?;
    }
    Ok(())
}

/// Makes the missing certificates. Returns what was printed about those of members.
fn make(file: &Path, certs: &Path) -> Result<String, Failed> {
    let run = |words: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.arg("certs").args(words).arg("--out").arg(certs).output()
    };
    let members = run(&["make", "-f", &file.to_string_lossy()])?;
    assert!(members.status.success(), "makes those of members");
    assert!(run(&["client", "ops", "ann"])?.status.success(), "makes those of clients");
    Ok(String::from_utf8_lossy(&members.stdout).into_owned())
}

/// Sends SIGHUP to all nodes, and waits until they have read their files this number of times.
async fn renew(rig: &Rig, own: &Tls, times: usize) -> Result<(), Failed> {
    own.renew();
    for node in NODES {
        let pid = rig.process_id(node).and_then(|id| Pid::from_raw(id as i32)).ok_or("no id")?;
        kill_process(pid, Signal::HUP)?;
    }
    for node in NODES {
        let count = || rig.log(node).matches("read the certificate and the rights again").count();
        wait(|| count() >= times, "a renewed certificate is not read").await?;
    }
    Ok(())
}

/// Checks what a client may do that is no admin.
fn rights(file: &Path, certs: &Path) {
    let ann = format!("--certs={}", certs.join("client-ann").display());
    assert_eq!(chat(file, &[&ann], "ann").0, 0, "under her own name");
    let (code, why) = chat(file, &[&ann, "--name=bob"], "bob");
    assert_eq!(code, 77, "{why}");
    assert!(why.contains("only admins may speak under another name, such as \"bob\""), "{why}");
    let (code, why) = run_with(file, &["handover", &ann]);
    assert!(code == 77 && why.contains("only admins may hand over"), "{code}: {why}");
    let (code, why) = run_with(file, &["bench", "--seconds=1", "--clients=1", &ann]);
    assert_eq!(code, 0, "under her own name: {why}");
}

/// Checks that commands without a certificate report the refusal of the nodes that run, and not
/// that no member leads.
fn without_certificate(file: &Path, certs: &Path) {
    let to = format!("--to={}", certs.join("room.backup").display());
    for words in [&["handover"][..], &["backup", &to]] {
        let (code, why) = run_with(file, words);
        let is_cause = why.ends_with(" refuses: this node requires TLS: give --certs\n");
        assert!(code == 78 && is_cause, "{words:?}: {code}: {why}");
    }
}

/// Runs a command. Returns the exit status, and what was printed on standard error.
fn run_with(file: &Path, words: &[&str]) -> (i32, String) {
    let output = Command::new(PROGRAM).args(words).arg("-f").arg(file).output().expect("it runs");
    let why = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().unwrap_or(-1), why)
}

/// Sends a message. Returns the exit status, and what was printed on standard error.
fn chat(file: &Path, flags: &[&str], text: &str) -> (i32, String) {
    let mut chat = Command::new(PROGRAM);
    chat.args(["chat", "--wait=20s", "--tail=1"]).args(flags).arg("-f").arg(file);
    chat.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut chat = chat.spawn().expect("it runs");
    // The client may have ended already.
    let _ = writeln!(chat.stdin.take().expect("a pipe"), "{text}");
    let output = chat.wait_with_output().expect("it ends");
    let why = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code().unwrap_or(-1), why)
}

fn status(file: &Path, certs: &Path) -> String {
    let mut status = Command::new(PROGRAM);
    status.arg("status").arg("-f").arg(file).arg("--certs").arg(certs.join("client-ops"));
    let output = status.output().expect("it runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn wait(mut is_so: impl FnMut() -> bool, why: &str) -> Result<(), Failed> {
    let start = Instant::now();
    while !is_so() {
        if start.elapsed() > PATIENCE {
            return Err(why.into());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
