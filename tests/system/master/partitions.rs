//! Tests of the master's partitions. `cases` runs the experiments that combine them with disks.

use libtest_mimic::{Failed, Trial};

use super::replay::check_page;
use crate::support::master::{self, Master};
use crate::support::{TIMEOUT, data};

/// The name, the script and the output of each case. A comment names the bug that the case catches.
const CASES: [(&str, &str, &str); 11] = [
    // The text is escaped, is trimmed at its start, or needs a cluster.
    (
        "print_text_is_verbatim",
        "printText  a # \\n\nprintText\nstart 1 0\nprintText 1",
        " a # \\n\n\n1\n",
    ),
    // `allClear` waits for a majority, or a message crosses the partition.
    (
        "all_clear_needs_no_majority",
        "start 4 2\nsendMessage 0 a\npartition 0 1\nsendMessage 0 b\nallClear\nprintChatLog 1\n\
         crashServer 1\ncrashServer 2\nprintDisk 1\nprintDisk 2\n\
         restartServer 1\nrestartServer 2\nhealPartition\nallClear\nprintChatLog 1",
        "0 0: a\n0 0: a\n1 0: b\n0 0: a\n0 0: a\n1 0: b\n",
    ),
    // The earlier partition stays in effect, and leaves no majority.
    (
        "a_partition_replaces_the_last",
        "start 3 1\npartition 1\npartition 2\nsendMessage 0 a\nallClear\n\
         crashServer 1\ncrashServer 2\nprintDisk 1\nprintText -\nprintDisk 2",
        "0 0: a\n-\n",
    ),
    // Restarted servers forget their cut links, or miss a partition that began while they were down.
    (
        "a_partition_survives_restarts",
        "start 3 1\ncrashServer 2\nsendMessage 0 a\ncrashServer 0\ncrashServer 1\npartition 2\n\
         restartServer 2\nrestartServer 0\nrestartServer 1\nallClear\nprintChatLog 0\n\
         crashServer 2\nprintDisk 2",
        "0 0: a\n",
    ),
    // The servers notice the partition before `allClear`, which loses the skipped slots.
    (
        "a_short_partition_keeps_the_leader",
        "start 3 1\nskipSlots 2\npartition 0\nsendMessage 0 a\nhealPartition\nallClear\n\
         printChatLog 0",
        "2 0: a\n",
    ),
    // The clients' retries race, or a client stays with the isolated leader.
    (
        "waiting_messages_are_ordered_by_client",
        "start 3 4\npartition 0\nsendMessage 2 a\nsendMessage 0 b\nsendMessage 2 c\n\
         sendMessage 1 d\nallClear\nprintChatLog 3",
        "0 2: a\n1 2: c\n2 0: b\n3 1: d\n",
    ),
    // The new leader settles for the first quorum, which may lack the only vote.
    (
        "a_new_leader_finds_every_vote",
        "start 5 2\npartition 0 4\nsendMessage 0 a\ncrashClient 0\npartition 0\nallClear\n\
         printChatLog 1",
        "0 0: a\n",
    ),
    // The bomb counts the copies that the leader sends to the silent servers.
    (
        "a_bomb_counts_each_proposal_once",
        "start 5 1\npartition 1 2 3\ntimeBombLeader 9\nsendMessage 0 a\ncrashServer 4\n\
         restartServer 4\nsendMessage 0 b\nsendMessage 0 c\ncrashClient 0\nprintDisk 0\n\
         crashServer 4\nprintText -\nprintDisk 4",
        "0 0: a\n1 0: b\n-\n0 0: a\n1 0: b\n",
    ),
    // A leader that is elected again proposes the waiting messages in one Accept.
    (
        "a_bomb_counts_each_message_after_a_second_election",
        "start 3 1\ntimeBombLeader 6\npartition 0\nallClear\ncrashServer 1\nrestartServer 1\n\
         crashServer 2\nsendMessage 0 a\nsendMessage 0 b\nsendMessage 0 c\nhealPartition\n\
         allClear\nprintDisk 0\ncrashServer 1\nprintText -\nprintDisk 1",
        "0 0: a\n-\n0 0: a\n1 0: b\n",
    ),
    // `allClear` does not wait for servers that are too few to confirm each other's stores.
    (
        "a_restarted_minority_catches_up",
        "start 5 1\ncrashServer 4\nsendMessage 0 a\ncrashServer 0 1 2 3\nrestartServer 4 3\n\
         allClear\ncrashServer 4\nprintDisk 4",
        "0 0: a\n",
    ),
    // The successor is not the next server that reaches a majority.
    (
        "leaders_follow_in_the_order_of_their_ids",
        "start 5 1\nsendMessage 0 a\npartition 0 1\nallClear\ntimeBombLeader 0\nprintDisk 2",
        "0 0: a\n",
    ),
];

pub(super) fn tests() -> Vec<Trial> {
    let name = |name| format!("master::partitions::{name}");
    let cases =
        CASES.map(|(case, script, output)| Trial::test(name(case), move || check(script, output)));
    let others = [
        Trial::test(name("an_isolated_leader_does_not_block_a_flood"), flood),
        Trial::test(name("a_bomb_counts_all_messages_of_an_isolated_leader"), long_fuse),
        Trial::test(name("the_replay_shows_a_partition"), replay),
    ];
    cases.into_iter().chain(others).collect()
}

fn check(script: &str, expected: &str) -> Result<(), Failed> {
    // A flood takes several round trips for each message, which is slow on a busy machine.
    let output = master::script(script.as_bytes(), TIMEOUT * 5)?.output;
    assert_eq!(String::from_utf8(output)?, expected);
    Ok(())
}

/// Fails if the master waits for the hand-over of more messages than a client keeps in flight.
fn flood() -> Result<(), Failed> {
    let script = "sendMessage 0 a\n".repeat(300);
    let log: Vec<String> = (0..300).map(|slot| format!("{slot} 0: a\n")).collect();
    check(&format!("start 3 1\npartition 0\n{script}allClear\nprintChatLog 0"), &log.concat())
}

/// Fails if the leader's window holds back some of the 20 messages that set off the bomb.
fn long_fuse() -> Result<(), Failed> {
    let script = "sendMessage 0 a\n".repeat(20);
    let log: Vec<String> = (0..19).map(|slot| format!("{slot} 0: a\n")).collect();
    check(&format!("start 3 1\npartition 0\ntimeBombLeader 40\n{script}printDisk 0"), &log.concat())
}

/// Fails if the page omits the cut links of a running or a restarted server.
fn replay() -> Result<(), Failed> {
    let data = data()?;
    let page = data.path().join("run.html");
    let script = b"start 3 1\ncrashServer 2\npartition 0\nrestartServer 2\nallClear\nhealPartition\nallClear";
    let master = Master::start_with(data.path(), &["--replay", &page.to_string_lossy()])?;
    master.finish(script, TIMEOUT)?.cleanly()?;
    let texts = [
        "A partition separates node 0 from the other nodes.",
        // The subject of this sentence depends on which events share a step.
        "all of the messages to node 0 from now on",
        r#""n":0,"cut":[1,2]"#,
        r#""n":1,"cut":[0]"#,
        r#""n":2,"cut":[0]"#,
        "The script reconnects all nodes.",
    ];
    check_page(&page, &texts)
}
