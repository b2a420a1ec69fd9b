//! Tests of where the nodes of `master`, `demo` and `local` sync their votes.

use std::fs;
use std::process::Stdio;

use indelible::internals::tools::local::Ports;
use indelible::internals::wire::FromNode;
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::processes::{Process, survivors};
use crate::support::{Run, TIMEOUT, command, data, indelible, strace, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let needs = &[Need::Program("strace")];
    vec![
        test_if("master::commit::a_message_is_synced_to_sled_before_its_reply", needs, synced),
        test("master::commit::each_command_passes_its_mode_to_the_nodes", modes),
    ]
}

/// Fails if the master's default is the tail file, or if a reply overtakes the sync of sled.
async fn synced() -> Result<(), Failed> {
    const TEXT: &str = "a message to look for";
    let folder = data()?;
    let calls = "trace=fdatasync,pwrite64,sendto,sendmsg,write,writev";
    let mut traced = command("strace", &format!("-f -yy -xx -s 100000 -e {calls} -o calls"));
    traced.wrap(indelible("master").current_dir(&folder));
    let script = format!("start 3 1\nsendMessage 0 {TEXT}\nallClear\nprintChatLog 0\n");
    assert_eq!(traced.run_with(script)?.success()?, format!("0 0: {TEXT}\n"));

    let calls = strace::parse(&fs::read_to_string(folder.path().join("calls"))?);
    let sent = strace::sent::<FromNode>(&calls).into_iter();
    let replies = sent.filter(|(_, message)| matches!(message, FromNode::Reply { .. }));
    let reply = replies.map(|(line, _)| line).min().ok_or("no reply")?;
    let is_synced = |node: &u16| {
        strace::is_synced_before(&calls, &format!("node-{node}/log/db"), TEXT.as_bytes(), reply)
    };
    assert!((0..3).filter(is_synced).count() >= 2, "no majority had it in sled");
    Ok(())
}

/// Fails if a command has the wrong default, or ignores the flag or its variable.
async fn modes() -> Result<(), Failed> {
    let ports = Ports::reserve(2)?;
    let local = |at| format!("local room --members 1 --port {}", ports.port(at));
    let cases = [
        ("demo kill", "", true),
        ("demo kill --commit tail", "sled", false),
        ("demo views --f 1", "", false),
        ("demo views --f 1", "sled", true),
        (&local(0), "", false),
        (&local(1), "sled", true),
    ];
    for (line, variable, is_sled) in cases {
        let folder = data()?;
        let mut command = indelible(line);
        command.env("INDELIBLE_COMMIT", variable).current_dir(&folder).stdout(Stdio::null());
        let child = command.start()?;
        let parent = Process::of(child.id()).ok_or("it has ended")?;
        let of_node = async || {
            let mut all = parent.descendants().into_iter().map(Process::arguments);
            Ok(all.find(|words| words.iter().any(|word| word.starts_with("--tied="))))
        };
        let words: Vec<String> = until("a node runs", of_node).await?;
        assert_eq!(words.iter().any(|word| word == "--commit=sled"), is_sled, "{line}");
        let nodes = parent.descendants();
        drop(child);
        assert!(survivors(&nodes, TIMEOUT).is_empty());
    }
    Ok(())
}
