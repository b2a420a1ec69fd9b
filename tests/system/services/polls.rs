//! Tests of the poll service with real processes: replicas, a witness, and clients that save the
//! results.
//!
//! The tests fail if a result is confirmed, or the next one written, before it is synced; if a torn
//! line stays; if a client trusts an announced result instead of its own query; if a new leader
//! does not close a poll; if an answer counts after the close; or if a client keeps a name under
//! which another client has joined.

use std::io::Write;
use std::time::Duration;

use fastrand::Rng;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::NodeId;
use indelible::services::poll::PollId;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use crate::support::final_checks::kill_and_audit;
use crate::support::voters::{
    self, PollStream, Voter, check_announcements, expect, expected_files, files_are_right, joined,
    poll_client,
};
use crate::support::{TIMEOUT, TestCluster, exit, master, options, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::polls::nine_files_are_the_same_whatever_is_killed", storm),
        test("services::polls::a_poll_closes_by_its_time_by_hand_and_by_its_last_answer", closes),
        test("services::polls::one_client_keeps_a_file_and_a_name", one_of_each),
        test("services::polls::a_client_that_slept_joins_again", sleeper),
        test("services::polls::a_file_of_somebody_else_stays_as_it_is", foreign),
        test("services::polls::the_demonstration_ends_with_its_proof", demonstration),
    ]
}

const FAILED: i32 = 1;
const CLIENTS: usize = 9;

/// The election timeout, which gives a heartbeat every 200 ms. A shorter interval would make busy
/// nodes appear failed.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1600);

/// Starts two replicas and a witness.
async fn running(flags: &[&str]) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::new(options(3), voters::shape)?;
    cluster.set_election(ELECTION_TIMEOUT)?;
    cluster.set_flags(flags);
    cluster.up().await?;
    Ok(cluster)
}

/// Kills replicas, the witness and clients at random while polls are opened, sometimes during their
/// start. Five percent of the messages are lost. At the end each client's file must hold the
/// results of exactly the polls that asked this client.
async fn storm() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let drop_seed = format!("--drop-seed={}", scale::seed());
    let loss = ["--drop-messages=0.05", &drop_seed];
    let mut cluster = running(&loss).await?;
    let names: Vec<String> = (0..CLIENTS).map(|at| format!("client-{at}")).collect();
    // Clients with a short time to live count as absent now and then.
    let start = |cluster: &LocalCluster, name: &String| {
        let ttl = if name.ends_with(['1', '3', '5']) { "400ms" } else { "10s" };
        Voter::restless(cluster, name, &[&["--ttl", ttl], &loss[..]].concat())
    };
    let mut clients =
        names.iter().map(|name| start(&cluster, name)).collect::<Result<Vec<_>, Failed>>()?;
    let stream = PollStream::start(&cluster, rng.fork(), Duration::from_millis(200));
    for _ in 0..scale::poll_kills() {
        sleep(Duration::from_millis(rng.u64(0..400))).await;
        if rng.bool() {
            bring_down(&mut cluster, &mut rng).await?;
            continue;
        }
        let client = &mut clients[rng.usize(0..CLIENTS)];
        client.kill();
        let length = std::fs::metadata(&client.results).map_or(0, |file| file.len());
        if rng.bool() && length > 2 {
            // The half line imitates a power failure during a write. It must belong to a real
            // result, because only a result makes the client write.
            std::fs::File::options().write(true).open(&client.results)?.set_len(length - 2)?;
        }
        *client = start(&cluster, &client.name.clone())?;
    }
    let (opened, last) = stream.end().await?;
    assert_eq!(opened, last, "ids are dense");
    assert!(last >= u64::from(scale::poll_kills()) / 4, "only {last} polls were opened");
    let asked = files_are_right(&cluster, &clients, last).await?;
    let announcements = check_announcements(&cluster)?;
    eprintln!("polls: {last} polls, {asked} answers were asked for, {announcements} announcements");
    drop(clients);
    cluster.ready(TIMEOUT).await?;
    kill_and_audit(&mut cluster)
}

/// Kills a node, and restarts it soon. Sometimes kills it again while it starts or joins.
async fn bring_down(cluster: &mut LocalCluster, rng: &mut Rng) -> Result<(), Failed> {
    let node = NodeId(rng.u16(0..3));
    cluster.kill(node);
    sleep(Duration::from_millis(rng.u64(0..300))).await;
    while rng.bool() {
        cluster.start(node)?;
        sleep(Duration::from_millis(rng.u64(0..300))).await;
        cluster.kill(node);
    }
    cluster.start(node)?;
    Ok(cluster.answers(node, TIMEOUT).await?)
}

/// A poll keeps its deadline over a change of leader, and a closed poll never changes.
async fn closes() -> Result<(), Failed> {
    let mut cluster = running(&[]).await?;
    expect(&cluster, &["open", "anybody?", "--wait"], 0, "poll 1: nobody was asked").await?;
    let mut ann = Voter::start(&cluster, "ann", "ask")?;
    let bob = Voter::start(&cluster, "bob", "yes")?;
    let poll_client = poll_client(&cluster);
    joined(&poll_client, &["ann", "bob"]).await?;
    let by_time =
        expect(&cluster, &["open", "in time?", "--for=5s", "--wait"], 0, "poll 2: 2 are").await?;
    assert!(by_time.ends_with("poll 2: 50 % voted yes (1 yes, 0 no, 1 abstained)"), "{by_time}");
    expect(&cluster, &["open", "now?"], 0, "poll 3: 2 are asked").await?;
    let by_hand = expect(&cluster, &["close", "3"], 0, "poll 3: ").await?;
    assert_eq!(expect(&cluster, &["close", "3"], 0, "").await?, by_hand, "it stays as it is");
    expect(&cluster, &["close", "9"], FAILED, "").await?;
    expect(&cluster, &["open", "again?", "--for=3s"], 0, "poll 4").await?;
    let leader = cluster.leader().await.ok_or("somebody leads")?;
    cluster.kill(leader);
    let closed = tokio::time::timeout(TIMEOUT, poll_client.closed(PollId(4))).await??;
    assert!(closed.is_some_and(|tally| tally.abstained >= 1), "{closed:?}");
    cluster.start(leader)?;
    cluster.ready(TIMEOUT).await?;
    let (expected, _) = expected_files(&cluster, 4).await?;
    ann.wait_for_results(&expected["ann"]).await?;
    ann.answer("n")?;
    let typed = expect(&cluster, &["open", "typed?", "--wait"], 0, "poll 5: 2 are asked").await?;
    assert!(typed.ends_with("50 % voted yes (1 yes, 1 no, 0 abstained)"), "{typed}");
    let shown = expect(&cluster, &["show", "5"], 0, "poll 5: typed?").await?;
    assert!(shown.contains("all have answered"), "{shown}");
    let series = ["open", "more?", "--for=1s", "--every=10ms", "--count=3", "--wait"];
    expect(&cluster, &series, 0, "poll 8: 2 are asked").await?;
    let listed = expect(&cluster, &["ls", "--json"], 0, "\"question\":\"anybody?\"").await?;
    assert_eq!(listed.lines().count(), 8, "{listed}");
    let (expected, _) = expected_files(&cluster, 8).await?;
    ann.wait_for_results(&expected["ann"]).await?;
    bob.wait_for_results(&expected["bob"]).await?;
    assert!(expected["ann"].starts_with("2 1 0\n"), "{expected:?}");
    drop((ann, bob, poll_client));
    kill_and_audit(&mut cluster)
}

/// A second client on the same file is refused. A second client with the same name takes over. A
/// client that was away gets the results of the polls that asked it.
async fn one_of_each() -> Result<(), Failed> {
    let mut cluster = running(&[]).await?;
    let poll_client = poll_client(&cluster);
    let mut ann = Voter::start(&cluster, "ann", "yes")?;
    joined(&poll_client, &["ann"]).await?;
    let file = ann.results.clone();
    let mut second = Voter::at(&cluster, "bob", "yes", file.clone())?;
    assert_eq!(second.child.ended().await?.code(), Some(exit::BUSY), "one process a file");
    expect(&cluster, &["open", "first?", "--wait"], 0, "poll 1: 100 % voted yes").await?;
    ann.wait_for_results("1 1 0\n").await?;
    // The client ends while a poll is open, and its last line is torn.
    ann.kill();
    std::fs::File::options().append(true).open(&file)?.write_all(b"2 1")?;
    expect(&cluster, &["open", "second?", "--for=1s", "--wait"], 0, "poll 2: 0 % voted yes")
        .await?;
    let mut ann = Voter::start(&cluster, "ann", "yes")?;
    ann.wait_for_results("1 1 0\n2 0 0\n").await?;
    let other = cluster.folder().join("other.results");
    let taker = Voter::at(&cluster, "ann", "no", other.clone())?;
    assert_eq!(ann.child.ended().await?.code(), Some(exit::BUSY), "one client a name");
    taker.wait_for_results("1 1 0\n2 0 0\n").await?;
    expect(&cluster, &["open", "third?", "--wait"], 0, "poll 3: 0 % voted yes (0 yes, 1 no")
        .await?;
    taker.wait_for_results("1 1 0\n2 0 0\n3 0 1\n").await?;
    let names = async || expect(&cluster, &["ls", "--names"], 0, "ann").await;
    until("ann confirms poll 3", async || Ok(names().await?.ends_with("up to poll 3"))).await?;
    drop((taker, poll_client));
    kill_and_audit(&mut cluster)
}

/// A client refuses a file that is not its own, even if the file belongs to another cluster with
/// the same name.
async fn foreign() -> Result<(), Failed> {
    let mut cluster = running(&[]).await?;
    let poll_client = poll_client(&cluster);
    let file = cluster.folder().join("a-file");
    // The cases run twice: before any poll exists, and after the first poll.
    for _ in 0..2 {
        for (content, cause) in [
            ("{\"budget\": 12000}", "line 1 is invalid or out of order"),
            ("1 3 0\n", "its result for poll 1 differs from the result"),
        ] {
            std::fs::write(&file, content)?;
            let mut client = Voter::at(&cluster, "ann", "yes", file.clone())?;
            assert_eq!(client.child.ended().await?.code(), Some(exit::CONFIG), "{content}");
            assert_eq!(std::fs::read_to_string(&file)?, content);
            let log = std::fs::read_to_string(cluster.folder().join("ann.log"))?;
            assert!(log.lines().last().is_some_and(|line| line.contains(cause)), "{log}");
        }
        expect(&cluster, &["open", "anybody?", "--wait"], 0, "nobody was asked").await?;
    }
    drop(poll_client);
    kill_and_audit(&mut cluster)
}

/// A client that was stopped for longer than its session lives is asked again when it resumes.
async fn sleeper() -> Result<(), Failed> {
    let mut cluster = running(&[]).await?;
    let poll_client = poll_client(&cluster);
    let ann = Voter::restless(&cluster, "ann", &["--ttl=2s"])?;
    joined(&poll_client, &["ann"]).await?;
    kill_process(Pid::from_child(&ann.child), Signal::STOP)?;
    joined(&poll_client, &[]).await?;
    expect(&cluster, &["open", "anybody?", "--wait"], 0, "poll 1: nobody was asked").await?;
    kill_process(Pid::from_child(&ann.child), Signal::CONT)?;
    joined(&poll_client, &["ann"]).await?;
    expect(&cluster, &["open", "you?", "--wait"], 0, "poll 2: 1 are asked").await?;
    let (expected, _) = expected_files(&cluster, 2).await?;
    ann.wait_for_results(&expected["ann"]).await?;
    drop((ann, poll_client));
    kill_and_audit(&mut cluster)
}

/// Fails if a poll closes with its primary, if the backup does not come back, if a second process
/// starts on the store of a stopped one, or if half a line stays in a file.
async fn demonstration() -> Result<(), Failed> {
    let expected =
        ["The poll is still open", "the primary does not restart it", "proved: 3 stores"];
    master::demonstration("poll", &expected)
}
