//! Tests of a first primary that leaves slots empty, and then dies.
//!
//! Until its death the slots are empty on every node. Slots behind them are decided but not
//! applied, and every node reports the holes. The next primary has the same flags, but fills the
//! slots. Then all slots are applied, and all clients get their answers.
//!
//! The tests fail if a hole is filled in the first view, if a later view leaves it empty again,
//! or if slots stay empty because phase 1 finds no value there.

use std::time::Duration;

use bytes::Bytes;
use indelible::NodeStatus;
use indelible::client::{Client, Ticket};
use indelible::cluster::Service;
use indelible::internals::services::chat::Message;
use indelible::internals::wire::Loss;
use indelible::paxos::{ClientId, NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use crate::support::history::all_show;
use crate::support::{TIMEOUT, TestCluster, only, options, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("consensus::skipped_slots::the_first_slot", || case(&[0], 3, &[(0, 1)], 0.0)),
        test("consensus::skipped_slots::holes_apart_and_side_by_side", || {
            case(&[1, 3, 4], 4, &[(1, 2), (3, 5)], 0.0)
        }),
        test("consensus::skipped_slots::the_last_slot_but_one", || case(&[2], 3, &[(2, 3)], 0.0)),
        test("consensus::skipped_slots::a_slot_that_is_never_reached", || case(&[9], 3, &[], 0.0)),
        test("consensus::skipped_slots::holes_and_loss", || {
            case(&[1, 6], 12, &[(1, 2), (6, 7)], 0.1)
        }),
        test("consensus::skipped_slots::the_primary_dies_once_the_next_is_decided", dies_at_once),
        test("consensus::skipped_slots::a_later_view", later_view),
        test("consensus::skipped_slots::a_full_window_behind_a_hole", full_window),
    ]
}

/// An election timeout long enough that only a crash ends the first view, even on a busy machine.
/// The long timeout delays nothing, because broken connections reveal a crash at once.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts a cluster of three whose nodes leave these slots empty in the first view.
async fn start_cluster(skip: &[u64], share: f64) -> Result<TestCluster, Failed> {
    // With `all`, the supervisor of polls would take some of the slots.
    let mut cluster = TestCluster::new(options(3), only(Service::Chat))?;
    cluster.expect_faults();
    let mut flags: Vec<String> =
        skip.iter().map(|slot| format!("--leave-slot-empty={slot}")).collect();
    flags.extend([format!("--drop-messages={share}"), format!("--drop-seed={}", scale::seed())]);
    cluster.set_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.set_election(ELECTION_TIMEOUT)?;
    cluster.up_in_first_view().await?;
    Ok(cluster)
}

/// Sends this number of messages, and checks that exactly these holes exist until the primary dies.
async fn case(skip: &[u64], messages: u64, holes: &[(u64, u64)], share: f64) -> Result<(), Failed> {
    let mut cluster = start_cluster(skip, share).await?;
    let loss = Loss::new(share, scale::seed()).ok_or("a share")?;
    let client = Client::open_lossy(cluster.cluster(), ClientId(fastrand::u128(..)), loss);
    let mut tickets = Vec::new();
    for number in 0..messages {
        tickets.push(say(&client, number).await?);
    }
    let slots: Vec<u64> = (0..).filter(|slot| !skip.contains(slot)).take(tickets.len()).collect();
    let end = slots.last().copied().ok_or("messages")? + 1;
    let holes: Vec<_> = holes.iter().map(|(from, to)| (Slot(*from), Slot(*to))).collect();
    let decided = holes.first().map_or(Slot(end), |(from, _)| *from);
    let shows = |status: &NodeStatus| {
        status.holes == holes && (status.decided, status.end) == (decided, Slot(end))
    };
    all_show(&mut cluster, 3, shows).await?;
    // No node may fill the holes later either.
    tokio::time::sleep(Duration::from_secs(1)).await;
    all_show(&mut cluster, 3, shows).await?;
    cluster.kill(NodeId(0));
    for (ticket, slot) in tickets.into_iter().zip(&slots) {
        assert_eq!(reply(ticket).await?, Slot(*slot));
    }
    let whole = |end: u64| {
        move |status: &NodeStatus| {
            status.holes.is_empty() && (status.applied, status.end) == (Slot(end), Slot(end))
        }
    };
    all_show(&mut cluster, 2, whole(end)).await?;
    // A later view leaves no slot empty again, although its primary has the same flags.
    assert_eq!(reply(say(&client, messages).await?).await?, Slot(end));
    cluster.start(NodeId(0))?;
    all_show(&mut cluster, 3, whole(end + 1)).await
}

/// When one follower has the slot behind the hole, a majority has it.
async fn dies_at_once() -> Result<(), Failed> {
    let mut cluster = start_cluster(&[1], 0.0).await?;
    let client = Client::open(cluster.cluster(), ClientId(fastrand::u128(..)));
    let (below, above) = (say(&client, 0).await?, say(&client, 1).await?);
    let has_slot = async || Ok(cluster.status(NodeId(1)).await.is_some_and(|it| it.end >= Slot(3)));
    until("a follower has slot 2", has_slot).await?;
    cluster.kill(NodeId(0));
    assert_eq!((reply(below).await?, reply(above).await?), (Slot(0), Slot(2)));
    Ok(())
}

/// Fails if the flag works only in the first view, or if a node is silent about a slot.
async fn later_view() -> Result<(), Failed> {
    let mut cluster = start_cluster(&[1], 0.0).await?;
    cluster.when_available("handover --to 1").await?.success()?;
    let client = Client::open(cluster.cluster(), ClientId(fastrand::u128(..)));
    let (below, above) = (say(&client, 0).await?, say(&client, 1).await?);
    cluster.wait_for_log(NodeId(1), "left slot 1 empty").await?;
    all_show(&mut cluster, 3, |status: &NodeStatus| status.holes == [(Slot(1), Slot(2))]).await?;
    cluster.kill(NodeId(1));
    assert_eq!((reply(below).await?, reply(above).await?), (Slot(0), Slot(2)));
    cluster.wait_for_log(NodeId(2), "ignoring --leave-slot-empty for slot 1").await
}

/// More requests than fit into the window wait behind a hole. None may be lost or doubled.
async fn full_window() -> Result<(), Failed> {
    const CLIENTS: u64 = 20;
    const EACH: u64 = 250;
    let mut cluster = start_cluster(&[0], 0.0).await?;
    let open = |_| Client::open(cluster.cluster(), ClientId(fastrand::u128(..)));
    let clients: Vec<Client> = (0..CLIENTS).map(open).collect();
    let mut tickets = Vec::new();
    for client in &clients {
        for number in 0..EACH {
            tickets.push(say(client, number).await?);
        }
    }
    for ticket in &mut tickets {
        tokio::time::timeout(TIMEOUT, ticket.queued()).await?;
    }
    let primary = cluster.status(NodeId(0)).await.ok_or("no answer")?;
    assert_eq!((primary.holes, primary.applied), (vec![(Slot(0), Slot(1))], Slot(0)));
    assert_eq!(primary.outstanding, CLIENTS * EACH, "decided or not, all wait");
    assert!(primary.end.0 < CLIENTS * EACH, "the window is bounded: {}", primary.end);
    cluster.kill(NodeId(0));
    let mut slots = Vec::new();
    for ticket in tickets {
        slots.push(reply(ticket).await?);
    }
    for of_one in slots.chunks(EACH as usize) {
        assert!(of_one.is_sorted(), "a client's messages keep their order");
    }
    slots.sort();
    let dense: Vec<Slot> = (1..=CLIENTS * EACH).map(Slot).collect();
    assert_eq!(slots, dense, "each once");
    Ok(())
}

async fn say(client: &Client, number: u64) -> Result<Ticket, Failed> {
    let text = Bytes::from(format!("message {number}"));
    let body = Message { sender: Bytes::from_static(b"ann"), text }.encode();
    Ok(client.submit(body).await?)
}

async fn reply(ticket: Ticket) -> Result<Slot, Failed> {
    Ok(tokio::time::timeout(TIMEOUT, ticket.reply()).await??.slot)
}
