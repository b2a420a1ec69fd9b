//! Clients, backups and pages behind a link of 1 Mbit/s with a round trip of 200 ms.
//!
//! All settings are the defaults. The tests check results and count the bytes on the link.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use indelible::internals::tools::local::{LocalCluster, Ports};
use indelible::internals::wire::frame::BODY_BYTES_MAX;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::time::timeout;

use crate::support::gateway::Gateway;
use crate::support::simulated_page::SimulatedPage;
use crate::support::throttle::Throttle;
use crate::support::{Run, TIMEOUT, TestCluster, certificates, indelible, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("network::slow_clients::lines_are_sent_once", writers),
        test("network::slow_clients::a_long_history_is_read_once", readers),
        test("network::slow_clients::a_page_keeps_its_connection", page),
    ]
}

const BYTES_PER_SECOND: u64 = 125_000;

/// The delay in each direction.
const DELAY: Duration = Duration::from_millis(100);

/// Starts a cluster of one node. It reports an address at which nobody listens, so that a client
/// cannot bypass its slow link when it connects again.
async fn hidden_node() -> Result<(TestCluster, Ports), Failed> {
    let (mut cluster, unused) = (TestCluster::formatted(1)?, Ports::reserve(1)?);
    let listen = format!("--listen={}", cluster.address(NodeId(0)));
    cluster.set_flags(&[&listen, &format!("--address=127.0.0.1:{}", unused.port(0))]);
    cluster.up().await?;
    Ok((cluster, unused))
}

/// A slow link to the only node of a cluster, and a cluster file that leads over it.
struct Remote {
    link: Throttle,
    file: PathBuf,
}

impl Remote {
    fn to(cluster: &LocalCluster) -> Result<Remote, Failed> {
        let mut via_link = cluster.cluster().clone();
        let node: SocketAddr = via_link.nodes[0].address.parse()?;
        let link = Throttle::between(SocketAddr::new(node.ip(), 0), node, BYTES_PER_SECOND, DELAY)?;
        via_link.nodes[0].address = link.address().to_string();
        let file = cluster.folder().join(format!("remote-{}.toml", link.address().port()));
        via_link.write(&file)?;
        certificates::name_admin(&file)?;
        Ok(Remote { link, file })
    }
}

/// Checks that a link has carried these bytes, and at most half as many more.
fn check_carried(link: &Throttle, bytes: usize, what: &str) {
    let (carried, bytes) = (link.carried(), bytes as u64);
    assert!((bytes..=bytes * 3 / 2).contains(&carried), "{what}: {carried} bytes for {bytes}");
}

/// Runs a command that must succeed, with this input. Returns its output.
async fn output(file: &Path, words: &[&str], input: &str) -> Result<String, Failed> {
    let saved = tempfile::NamedTempFile::new()?;
    fs::write(&saved, input)?;
    indelible("")
        .args(words)
        .arg("-f")
        .arg(file)
        .stdin(saved.reopen()?)
        .run_async()
        .await?
        .success()
}

fn lines(count: usize, bytes: usize) -> String {
    ("x".repeat(bytes) + "\n").repeat(count)
}

/// Sends the longest line, and many short ones. Each comes back as a part of the log. Fails if a
/// client repeats requests that are still under way, or asks again for a page that is.
async fn writers() -> Result<(), Failed> {
    let write = async |input: String| {
        let (cluster, _unused) = hidden_node().await?;
        let remote = Remote::to(&cluster)?;
        let shown = output(&remote.file, &["chat"], &input).await?;
        assert_eq!(shown.lines().count(), input.lines().count());
        check_carried(&remote.link, 2 * input.len(), "chat");
        Ok::<(), Failed>(())
    };
    tokio::try_join!(write(lines(1, BODY_BYTES_MAX - 100)), write(lines(300, 1000)))?;
    Ok(())
}

/// Reads a history of several pages with each command, each over a link of its own. Fails if a
/// timeout counts whole messages, or if a page that is under way is requested again.
async fn readers() -> Result<(), Failed> {
    const LINES: usize = 150;
    let (cluster, _unused) = hidden_node().await?;
    let history = lines(LINES, 4000);
    let log = output(&cluster.cluster_file(), &["chat"], &history).await?;
    let read = async |words: &[&str]| {
        let remote = Remote::to(&cluster)?;
        let shown = output(&remote.file, words, "").await?;
        check_carried(&remote.link, history.len(), words[0]);
        Ok::<String, Failed>(shown)
    };
    let gateway = async {
        let (remote, ports) = (Remote::to(&cluster)?, Ports::reserve(1)?);
        let _gateway = Gateway::of_files(std::slice::from_ref(&remote.file), ports.port(0), &[])?;
        let mut page = SimulatedPage::new("ann".to_owned(), Rng::with_seed(1));
        timeout(TIMEOUT, page.talk(&[ports.port(0)], 0, LINES)).await?;
        check_carried(&remote.link, history.len(), "web");
        Ok(())
    };
    let backup = cluster.path("backup").display().to_string();
    let backup = ["backup", "--to", &backup];
    let (shown, verdict, _, ()) =
        tokio::try_join!(read(&["chat"]), read(&["verify"]), read(&backup), gateway)?;
    assert!(shown == log, "chat shows {} lines", shown.lines().count());
    assert!(verdict.contains(&format!("{LINES} lines")), "{verdict}");
    Ok(())
}

/// Loads a page whose lines take longer than the timeouts of page and gateway. Fails if the gateway
/// sends them as one message, or if its pings wait behind all of them.
async fn page() -> Result<(), Failed> {
    const LINES: usize = 200;
    let ((cluster, _unused), ports) = (hidden_node().await?, Ports::reserve(1)?);
    let history = lines(LINES, 8000);
    output(&cluster.cluster_file(), &["chat"], &history).await?;
    let _gateway = Gateway::of_files(&[cluster.cluster_file()], ports.port(0), &[])?;
    let [mut near, mut far] =
        [1, 2].map(|seed| SimulatedPage::new("ann".to_owned(), Rng::with_seed(seed)));
    timeout(TIMEOUT, near.talk(&[ports.port(0)], 0, LINES)).await?;
    let link = Throttle::start(0, ports.port(0), BYTES_PER_SECOND, DELAY)?;
    timeout(TIMEOUT, far.talk(&[link.address().port()], 0, LINES)).await?;
    assert!(far.shown == near.shown, "the page shows {} lines", far.shown.len());
    assert_eq!(far.connections, 1);
    check_carried(&link, history.len(), "the page");
    Ok(())
}
