//! The memory bounds of `docs/limits.md`: for full tables, for a long log, and for restarts.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use indelible::Client;
use indelible::client::{Options, Ticket, new_id};
use indelible::internals::services::ServiceMessage;
use indelible::internals::wire::codec;
use indelible::paxos::NodeId;
use indelible::services::lock::{Ask, Mode};
use libtest_mimic::{Failed, Measurement, Trial};
use serde::Serialize;

use super::room::{CLAIM, HIDE, ROOM};
use crate::support::processes::peak_memory;
use crate::support::{Run, TIMEOUT, TestCluster, block_on, until};

/// The variants of the room's commands.
const SAY: u32 = 0;
const OPEN: u32 = 6;
const VOTE: u32 = 7;
const CLOSE: u32 = 8;
const MODERATE: u32 = 9;

/// The number of closed polls in `history_index`.
const CLOSED_POLLS: u64 = 1_950_000;

/// The most memory that a node may take.
const MEMORY_MEBIBYTES: u64 = 1024;

/// The most memory that a node with a small state may use with the default size limit of the log.
const SMALL_STATE_BYTES: u64 = 250 << 20;
const DEFAULT_LOG_BYTES: u64 = 32 << 20;

const LONG_LINE_BYTES: usize = 190 << 10;

const NO_KEY: Option<u128> = None;

/// The number of commands in flight, and of clients that connect at the same time.
const WINDOW: usize = 256;

/// Returns the benchmark. As a test, it fills a thousandth, and fails if a command is refused.
pub(super) fn benchmark() -> Trial {
    Trial::bench("services::all::memory::full_tables", |is_test| {
        block_on(measure(if is_test { 1000 } else { 1 }))?;
        Ok((!is_test).then_some(Measurement { avg: 0, variance: 0 }))
    })
}

async fn measure(divisor: u64) -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    // A snapshot of this state blocks a node for longer than the default timeout.
    cluster.set_election(Duration::from_secs(if divisor == 1 { 5 } else { 1 }))?;
    cluster.expect_faults();
    cluster.up().await?;
    wait_for_newest_version(&cluster).await?;
    // Two members fill the tables sooner than three.
    let lagging = NodeId((cluster.wait_for_leader().await?.0 + 1) % 3);
    cluster.kill_all(&[lagging]);
    let filler = Filler { cluster: &cluster, client: open(&cluster, Duration::ZERO), divisor };
    filler.authors().await?;
    filler.index().await?;
    filler.room().await?;
    filler.topics().await?;
    filler.sessions().await?;
    let Filler { client, .. } = filler;
    cluster.start(lagging)?;
    cluster.ready(5 * TIMEOUT).await?;
    report(&cluster, "with full tables")?;

    cluster.kill_all(&[lagging]);
    write_long_lines(&client, 1500_u64.div_ceil(divisor)).await?;
    cluster.start(lagging)?;
    write_long_lines(&client, 1500_u64.div_ceil(divisor)).await?;
    cluster.ready(5 * TIMEOUT).await?;
    eprint!("{}", cluster.command("backup --to full.backup").run()?.success()?);
    report(&cluster, "after long lines, a state transfer and a backup")
}

async fn wait_for_newest_version(cluster: &TestCluster) -> Result<(), Failed> {
    let is_active =
        async || Ok(cluster.command("status").run()?.out.contains("version 4 is active"));
    until("the newest version is active", is_active).await
}

/// Returns the benchmark of restarts. As a test, it writes only a few messages.
pub(super) fn restarts() -> Trial {
    Trial::bench("services::all::memory::restarts", |is_test| {
        if is_test {
            block_on(measure_restarts("sled", DEFAULT_LOG_BYTES, 1 << 20))?;
            return Ok(None);
        }
        for mode in ["tail", "sled"] {
            for log_bytes in [DEFAULT_LOG_BYTES, 10 * DEFAULT_LOG_BYTES] {
                // The log is longest just before a snapshot, which is due after each quarter.
                let written_bytes = 2 * log_bytes - log_bytes / 16;
                block_on(measure_restarts(mode, log_bytes, written_bytes))?;
            }
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

/// Checks the peak memory of a follower after large writes, after a restart, and after a restart
/// with a corrupted log.
async fn measure_restarts(mode: &str, log_bytes: u64, written_bytes: u64) -> Result<(), Failed> {
    let flags = [format!("--commit={mode}"), format!("--log-bytes={log_bytes}")];
    let mut cluster = TestCluster::running(3, &flags.each_ref().map(String::as_str)).await?;
    cluster.expect_faults();
    wait_for_newest_version(&cluster).await?;
    let node = NodeId((cluster.wait_for_leader().await?.0 + 1) % 3);
    let client = open(&cluster, Duration::ZERO);
    write_long_lines(&client, written_bytes / LONG_LINE_BYTES as u64).await?;

    let bound = SMALL_STATE_BYTES + 2 * (log_bytes - DEFAULT_LOG_BYTES);
    let check = async |cluster: &mut TestCluster, when: &str, bound: u64| {
        cluster.ready(5 * TIMEOUT).await?;
        let peak = peak_memory(cluster.process_id(node).ok_or("the node runs")?)?;
        eprintln!("{}, {when}: {} of {} MiB", flags.join(" "), peak >> 20, bound >> 20);
        assert!(peak <= bound, "more than docs/limits.md states");
        cluster.kill(node);
        Ok::<(), Failed>(())
    };
    check(&mut cluster, "running", bound).await?;
    cluster.start(node)?;
    check(&mut cluster, "restarted", bound).await?;
    // In tail mode, sled's file has messages only if the log is longer than the tail.
    let store = cluster.store(node);
    let file_bytes = corrupt_long_line(&store.join("log/db"))
        .or_else(|_| corrupt_long_line(&store.join("tail")))?;
    cluster.start(node)?;
    check(&mut cluster, "restarted with a corrupted log", bound + file_bytes).await
}

/// Changes one byte in the text of a message, and returns the size of the file.
fn corrupt_long_line(path: &Path) -> Result<u64, Failed> {
    const TEXT: [u8; 64] = [b'x'; 64];
    let bytes = fs::read(path)?;
    let at = bytes.windows(TEXT.len()).position(|it| it == TEXT).ok_or("no message in the file")?;
    fs::File::options().write(true).open(path)?.write_all_at(b"y", at as u64)?;
    Ok(bytes.len() as u64)
}

/// Prints the peak memory of each node, and the size of its largest snapshot.
fn report(cluster: &TestCluster, when: &str) -> Result<(), Failed> {
    eprintln!("{when}:");
    for node in (0..3).map(NodeId) {
        let peak = peak_memory(cluster.process_id(node).ok_or("the node runs")?)?;
        let snapshots = fs::read_dir(cluster.store(node).join("snapshots"))?.flatten();
        let size = snapshots.filter_map(|file| Some(file.metadata().ok()?.len())).max();
        eprintln!(
            "  {node}: {} MiB, a snapshot of {} MB",
            peak >> 20,
            size.unwrap_or(0) / 1_000_000
        );
        assert!(peak >> 20 < MEMORY_MEBIBYTES, "more than docs/limits.md states");
    }
    Ok(())
}

fn open(cluster: &TestCluster, ttl: Duration) -> Client {
    Client::open_service("all", cluster.cluster(), new_id(), Options { ttl, ..Options::default() })
}

/// Returns a name of the greatest length. No two of them look alike.
fn name(number: u64) -> String {
    let letters =
        number.to_string().bytes().map(|digit| b"abcefhkpsx"[usize::from(digit - b'0')]).collect();
    format!("{:z>128}", String::from_utf8(letters).expect("letters"))
}

/// Returns a moderator with a token, whose name is claimed by its first use.
fn moderator(number: u64) -> impl Serialize {
    ((name(number), name(number)), 3_u32, true)
}

fn encode(command: impl Serialize) -> Bytes {
    codec::encode(&command).into()
}

/// Sends commands in order, with this many in flight, and returns their slots.
async fn send(
    client: &Client,
    commands: impl Iterator<Item = Bytes>,
    window: usize,
) -> Result<Vec<u64>, Failed> {
    let tickets = stream::iter(commands).then(|command| client.submit(command));
    let slot = async |ticket: Result<Ticket, _>| {
        let reply = ticket?.reply().await?;
        // The first variant of a reply is the refusal.
        match reply.body {
            Some(body) if !body.starts_with(&[0]) => Ok(reply.slot.0),
            body => Err(format!("slot {} has the reply {body:?}", reply.slot).into()),
        }
    };
    tickets.map(slot).buffered(window).try_collect().await
}

async fn write_long_lines(client: &Client, count: u64) -> Result<(), Failed> {
    let line = encode((ROOM, SAY, moderator(0), NO_KEY, vec![b'x'; LONG_LINE_BYTES]));
    send(client, (0..count).map(|_| line.clone()), 16).await.map(drop)
}

/// Fills the tables of `docs/limits.md`, each with its largest items.
struct Filler<'c> {
    cluster: &'c TestCluster,
    client: Client,
    divisor: u64,
}

impl Filler<'_> {
    /// Sends this number of commands in order, and returns their slots.
    async fn send<C: Serialize>(
        &self,
        count: u64,
        command: impl Fn(u64) -> C,
    ) -> Result<Vec<u64>, Failed> {
        self.send_encoded(count, |number| encode(command(number))).await
    }

    async fn send_encoded(
        &self,
        count: u64,
        command: impl Fn(u64) -> Bytes,
    ) -> Result<Vec<u64>, Failed> {
        send(&self.client, (0..count.div_ceil(self.divisor)).map(command), WINDOW).await
    }

    /// Fills `hidden_authors`. This comes first, because each command searches all polls and votes.
    async fn authors(&self) -> Result<(), Failed> {
        let hide = |number: u64| {
            let who = (1_u32, (name(number + 70_000), name(number + 70_000)), None::<u64>);
            (ROOM, MODERATE, moderator(0), 0_u32, who, true, None::<u32>)
        };
        self.send(100_000, hide).await.map(drop)
    }

    /// Fills `history_index` with closed polls, except for the room that the other steps need.
    async fn index(&self) -> Result<(), Failed> {
        let by = (("m", "m"), 3_u32, true);
        let open = encode((ROOM, OPEN, by, NO_KEY, "?", Vec::<String>::new(), None::<u64>));
        let close = encode((ROOM, CLOSE, by));
        let step = |number: u64| match number % 2 {
            0 => open.clone(),
            _ => [&close[..], &(number / 2 + 1).to_le_bytes()].concat().into(),
        };
        self.send_encoded(2 * CLOSED_POLLS, step).await.map(drop)
    }

    async fn room(&self) -> Result<(), Failed> {
        self.send(10_900, |number| (ROOM, CLAIM, moderator(number))).await?;
        let poll = (&"?".repeat(1024), (0..8).map(name).collect::<Vec<_>>(), None::<u64>);
        self.send(80, |number| (ROOM, OPEN, moderator(number), NO_KEY, &poll)).await?;
        let open_poll = CLOSED_POLLS / self.divisor + 1;
        let voter = |number: u64| ((name(number + 20_000), name(number + 20_000)), 0_u32, false);
        self.send(50_000, |number| (ROOM, VOTE, voter(number), open_poll, 0_u8)).await?;
        let say = |number: u64| (ROOM, SAY, moderator(number % 8), Some(u128::from(number)), "x");
        let lines = self.send(200_000, say).await?;
        let hide = |number: u64| (ROOM, HIDE, moderator(0), lines[number as usize], None::<u64>);
        self.send(100_000, hide).await.map(drop)
    }

    /// Fills `topics` and `producers`, and `kept_events`.
    async fn topics(&self) -> Result<(), Failed> {
        let write = |number: u64| {
            let keep = (1_u32, false, vec![b'x'; 200]);
            let once = Some((1_u32, u128::from(number), 1_u64));
            (b't', 2_u32, moderator(0), name(number % 10_000), keep, once, None::<u8>, None::<u8>)
        };
        self.send(20_000, write).await.map(drop)
    }

    /// Fills the tables of leased and of abandoned sessions with their replies, and then `locks`.
    async fn sessions(&self) -> Result<(), Failed> {
        let (day, long_name) = (Duration::from_hours(24), "x".repeat(330));
        let holders = [(); 4].map(|()| open(self.cluster, day));
        // The reply to a request for a held lock repeats its name.
        for holder in &holders {
            lock(holder, long_name.clone()).await?;
        }
        let visit = async |ttl| lock(&open(self.cluster, ttl), long_name.clone()).await;
        for (count, ttl) in [(60_000, day), (20_000, Duration::ZERO)] {
            let visits = stream::iter(0..count / self.divisor).map(|_| visit(ttl));
            visits.buffer_unordered(WINDOW / 8).try_collect::<()>().await?;
        }
        let locks = stream::iter((0..160_000 / self.divisor).zip(holders.iter().cycle()));
        let locks = locks.map(|(number, holder)| lock(holder, number.to_string()));
        locks.buffer_unordered(WINDOW).try_collect().await
    }
}

/// Requests a lock. A refusal shows that a table is full, and is no error.
async fn lock(client: &Client, name: String) -> Result<(), Failed> {
    let ask = Ask::Lock { names: vec![name.into()], label: Bytes::new(), mode: Mode::Now };
    match client.submit([b"l", &ask.encode()[..]].concat().into()).await?.reply().await {
        Err(error) if !error.is_lack_of_room() => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}
