//! Tests of `demo kill`, and of what all demos share.

use std::process::Stdio;

use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::processes::Process;
use crate::support::{Run, data, entries, indelible, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("cli::demos::kill_runs_to_the_end_and_its_numbers_add_up", story),
        test("cli::demos::the_nodes_of_a_demo_reserve_no_disk_space", no_reserve),
    ]
}

/// Returns the words of a line that are numbers.
pub(super) fn numbers(line: &str) -> Vec<usize> {
    line.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

fn story() -> Result<(), Failed> {
    let folder = data()?;
    let out = indelible("demo kill --kills 3").current_dir(&folder).run()?.success()?;
    assert!(entries(folder.path())?.is_empty());
    let paragraphs: Vec<&str> = out.split("\n\n").collect();
    let [introduction, leader, majority, all, random, _, table, _, audit, summary] = paragraphs[..]
    else {
        return Err(format!("unexpected paragraphs:\n{out}").into());
    };
    assert!(introduction.contains("fsyncs its vote to its write-ahead log in sled"), "{out}");
    assert!(majority.contains("Only 2 of 5 nodes are up"), "{out}");
    assert!(audit.contains("  proved: 5 stores of 5 members\n"), "{out}");
    assert!(audit.ends_with("pass --keep."), "{out}");
    assert_eq!(random.lines().count(), 1 + 3, "one line for each random kill:\n{out}");

    let recoveries = |step: &str| -> Vec<Vec<usize>> {
        step.lines().filter(|line| line.contains(" recovered ")).map(numbers).collect()
    };
    for (step, killed) in [(leader, 1), (majority, 3), (all, 5)] {
        assert!(step.contains("  Killing ") && step.contains("  Writes resumed "), "{out}");
        assert_eq!(recoveries(step).len(), killed, "{out}");
    }
    // The clients send 100 messages before the leader's death, and 100 more before its restart.
    let [_node, recovered, fetched] = recoveries(leader)[0][..] else { return Err(out.into()) };
    assert!(recovered > 0 && fetched > 0 && recovered + fetched >= 200, "{out}");

    let announcements = out.split("Node ").filter(|rest| rest[1..].starts_with(" is the "));
    let leaders: Vec<&str> = announcements.map(|rest| &rest[..1]).collect();
    assert!(leaders.len() >= 2 && leaders.windows(2).all(|two| two[0] != two[1]), "{out}");

    let [acknowledged, found, 0, 0] = numbers(summary)[..] else { return Err(out.into()) };
    assert_eq!(found, acknowledged, "{out}");
    let rows: Vec<Vec<usize>> = table.lines().skip(1).map(numbers).collect();
    assert!(rows.len() == 5 && rows.iter().all(|row| row[0] + row[1] == row[2]), "{out}");
    assert!(rows.iter().filter(|row| row[2] == acknowledged).count() >= 3, "{out}");
    Ok(())
}

/// `master::failures` shows the effect of the flag. `lost-disk` and `views` start as `kill` does.
async fn no_reserve() -> Result<(), Failed> {
    for demo in ["kill", "lock", "poll", "live --listen 127.0.0.1:0"] {
        let folder = data()?;
        let mut command = indelible(&format!("demo {demo}"));
        let child = command.current_dir(&folder).stdout(Stdio::null()).start()?;
        let parent = Process::of(child.id()).ok_or("the demo has exited")?;
        let of_node = async || {
            let mut all = parent.descendants().into_iter().map(Process::arguments);
            Ok(all.find(|words| words.get(1).is_some_and(|word| word == "node")))
        };
        let words: Vec<String> = until("a node runs", of_node).await?;
        // Unlike the nodes, the demo's clients would outlive it.
        parent.pause().await?;
        parent.descendants().into_iter().for_each(|process| process.signal(Signal::KILL));
        assert!(words.iter().any(|word| word == "--min-free=0"), "{words:?}");
    }
    Ok(())
}
