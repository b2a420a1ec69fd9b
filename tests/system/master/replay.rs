//! Tests of `--replay` for `master`, `grade` and `local`. `web::replay` looks at the page.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::master::Master;
use crate::support::{Run, TIMEOUT, data, entries, exit, indelible};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("master::replay::an_interrupted_master_writes_its_page", interrupted),
        Trial::test("master::replay::a_script_is_not_overwritten", script_stays),
        Trial::test("master::replay::grade_keeps_the_page_of_the_first_failure", graded),
        Trial::test("master::replay::a_long_run_keeps_its_failover", long_run),
        Trial::test("master::replay::a_step_down_and_a_fault_have_their_recorded_cause", causes),
        Trial::test("master::replay::local_writes_its_page_at_ctrl_c", local),
        Trial::test("master::replay::the_values_of_keys_are_omitted", key_values),
        Trial::test("master::replay::a_kept_run_prints_as_text", text),
        Trial::test("master::replay::the_replay_command_overwrites_only_a_replay", output_file),
    ]
}

pub(super) fn check_page(path: &Path, texts: &[&str]) -> Result<(), Failed> {
    let page = fs::read_to_string(path)?;
    match texts.iter().find(|text| !page.contains(**text)) {
        Some(text) => Err(format!("the page lacks {text:?}:\n{page}").into()),
        None => Ok(()),
    }
}

/// Fails if a signal skips the page, if the flag changes the output, if a crash or an ignored line
/// is missing on the page, or if the recording stays.
/// Also fails if the master does not die of the signal, because a shell loop would then continue.
fn interrupted() -> Result<(), Failed> {
    [Signal::INT, Signal::TERM, Signal::HUP].into_iter().try_for_each(interrupted_by)
}

fn interrupted_by(signal: Signal) -> Result<(), Failed> {
    let folder = data()?;
    let page = folder.path().join("run.html");
    let mut master = Master::start_with(folder.path(), &["--replay", &page.to_string_lossy()])?;
    master.say("start 3 1\ncrashServer 2\ncrashServer 7\nsendMessage 0 </script>\nallClear")?;
    master.say("printChatLog 0")?;
    assert_eq!(master.line(TIMEOUT)?, "0 0: </script>");
    let children = master.process()?.descendants();
    master.process()?.signal(signal);
    master.await_end(TIMEOUT)?;
    let finished = master.finish(b"", TIMEOUT)?;
    assert_eq!(finished.status.signal(), Some(signal.as_raw()));
    assert_eq!([finished.output, finished.errors], [b"", b""]);
    assert!(!children.iter().any(|child| child.is_alive()));
    assert_eq!(entries(folder.path())?, std::slice::from_ref(&page));
    let texts = [
        "line 2: crashServer 2",
        "The script kills node 2.",
        "Node 2 is killed by the crashServer command.",
        "there is no server 7",
        r#""value":"0: \u003c/script>""#,
        "The script was interrupted",
    ];
    check_page(&page, &texts)
}

/// Fails if `--replay` destroys a script that a user takes for its input, or if a wrong path is
/// noticed only after the run.
fn script_stays() -> Result<(), Failed> {
    let folder = data()?;
    let script = folder.path().join("one.test");
    fs::write(&script, "start 1 1\n")?;
    let run = |line: &str| indelible(line).current_dir(folder.path()).run();
    run("master --replay one.test")?.fails(exit::USAGE, "is not a replay page")?;
    run("local room --replay one.test")?.fails(exit::USAGE, "is not a replay page")?;
    run("local room --replay no/run.html")?.fails(exit::MISSING, "no/run.html")?;
    assert_eq!(fs::read(&script)?, b"start 1 1\n");
    assert_eq!(entries(folder.path())?, [script]);
    Ok(())
}

/// Fails if a later case replaces the page of the failure, if the page does not say what differs,
/// or if the page of a passed case stays.
fn graded() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    for (name, solution) in [("a", "a"), ("b", "other"), ("c", "other")] {
        let script = format!("start 1 1\nsendMessage 0 {name}\nallClear\nprintChatLog 0\n");
        fs::write(folder.join(format!("{name}.test")), script)?;
        fs::write(folder.join(format!("{name}.sol")), format!("0 0: {solution}\n"))?;
    }
    let grade = |flags: &str| {
        indelible(&format!("grade . --limit 60s --replay run.html {flags}"))
            .current_dir(folder)
            .run()
    };
    let out = grade("")?.prints(1, "1 passed, 2 failed")?.out;
    assert_eq!(out.matches("replay written to").count(), 1, "{out}");
    let failure = "The case “b” failed. The first difference is in line 1: the expected output has \
                   “0 0: other”, but the actual output has “0 0: b”. They differ at byte 6.";
    check_page(&folder.join("run.html"), &[r#""value":"0: b""#, failure])?;
    grade("--only a")?.prints(0, "1 passed, 0 failed")?;
    assert!(!folder.join("run.html").exists());
    Ok(())
}

/// Fails if the bomb or its slot is folded, if the routine after it is not, or if the outcome
/// misses the lost majority or the message that no node has proposed.
fn long_run() -> Result<(), Failed> {
    let mut script = "start 3 1\nallClear\ntimeBombLeader 1\nsendMessage 0 needle\n".to_owned();
    for number in 0..100 {
        script += &format!("allClear\nsendMessage 0 m{number}\n");
    }
    script += "allClear\ncrashServer 0\ncrashServer 1\ncrashServer 2\nsendMessage 0 late\n";
    let folder = data()?;
    let page = folder.path().join("run.html");
    let master = Master::start_with(folder.path(), &["--replay", &page.to_string_lossy()])?;
    master.finish(script.as_bytes(), TIMEOUT)?.cleanly()?;
    let texts = [
        "line 3: timeBombLeader 1",
        "proposed “0: needle”",
        "This step summarizes",
        "proposed each of these values",
        "no node is running (0 of 3). Without a majority",
        "Sent, but not decided: “0: late” (line 209).",
    ];
    check_page(&page, &texts)
}

/// Fails if a handover is explained by another reason, if an injected fault is missing, or if the
/// outcome counts the members that Ctrl-C stops as dead, or misses the cut link.
fn causes() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let mut blocks = (0..10).filter_map(|_| Ports::reserve(3).ok());
    let ports = blocks.find(|it| it.port(2) == it.port(0) + 2).ok_or("three ports in a row")?;
    // Admin commands are not resent. This seed drops none of the first 40 responses on any of a
    // node's first 64 connections.
    let loss = "--drop-messages 0.001 --drop-seed 7929";
    let flags = format!("--election 5s --allow-faults {loss} --replay run.html");
    let line = format!("local room --port {} {flags}", ports.port(0));
    let mut local = indelible(&line).current_dir(folder).stdout(Stdio::piped()).start()?;
    let mut lines = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    while !lines.next().ok_or("it ended")??.starts_with("Ctrl-C") {}
    let client = |line: &str| indelible(&format!("{line} -f room/cluster.toml"));
    client("chat").current_dir(folder).run_with("one\n")?.success()?;
    for line in ["handover", "link cut 0 2"] {
        client(line).current_dir(folder).run()?.success()?;
    }
    local.signal(Signal::INT)?;
    assert!(local.wait()?.success());
    let texts = [
        "It steps down because it transferred leadership to node",
        "0.1% of all messages",
        "all of the messages to node 2 from now on",
        "(3 of 3). That is a majority",
        "Some links are still disconnected.",
    ];
    check_page(&folder.join("run.html"), &texts)
}

/// Fails if Ctrl-C skips the page, if others can read the trace, if the texts stay in the folder or
/// outlast the next start, or if the second run shows the first one's events or lacks the texts on
/// the disk.
fn local() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let ports = Ports::reserve(1)?;
    let line = format!("local room --members 1 --port {} --replay run.html", ports.port(0));
    let trace = folder.join("room/node-0.replay");
    let start = |line: &str| -> Result<_, Failed> {
        let mut local = indelible(line).current_dir(folder).stdout(Stdio::piped()).start()?;
        let mut lines = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
        while !lines.next().ok_or("it ended")??.starts_with("Ctrl-C") {}
        Ok((local, lines))
    };
    for text in ["one", "two"] {
        let (mut local, mut lines) = start(&line)?;
        assert_eq!(fs::metadata(&trace)?.permissions().mode() & 0o777, 0o600);
        let mut chat = indelible("chat -f room/cluster.toml --name ann");
        chat.current_dir(folder).run_with(format!("{text}\n"))?.success()?;
        local.signal(Signal::INT)?;
        assert_eq!(lines.next().ok_or("it ended")??, "Wrote the replay of this run to run.html.");
        assert!(local.wait()?.success());
        assert!(!trace.exists());
        check_page(&folder.join("run.html"), &[&format!(r#""value":"ann: {text}""#), "ann: one"])?;
    }
    let page = fs::read_to_string(folder.join("run.html"))?;
    assert_eq!(page.matches("It becomes the leader in ballot").count(), 1, "{page}");

    fs::write(&trace, "left by a killed run")?;
    let (mut local, _lines) = start("local room")?;
    assert!(!trace.exists());
    local.signal(Signal::INT)?;
    local.wait()?;
    Ok(())
}

/// Fails if the page shows the value of a replaced, deleted or present key, or lacks a key's name.
fn key_values() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let ports = Ports::reserve(1)?;
    let line =
        format!("local team --members 1 --service all --port {} --replay run.html", ports.port(0));
    let mut local = indelible(&line).current_dir(folder).stdout(Stdio::piped()).start()?;
    let mut lines = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    while !lines.next().ok_or("it ended")??.starts_with("Ctrl-C") {}
    for command in ["put db hunter1", "put db hunter2", "del db", "put mail hunter3 --type text"] {
        indelible(&format!("kv {command} -f team")).current_dir(folder).run()?.success()?;
    }
    local.signal(Signal::INT)?;
    assert!(local.wait()?.success());
    let page = folder.join("run.html");
    assert!(!fs::read_to_string(&page)?.contains("hunter"), "the page shows a value");
    check_page(&page, &["put key db", "delete key db", "put key mail"])
}

/// Fails if `--keep` records no traces, if a line lacks its time or its node, if a write is printed
/// after its fsync, or if a user's text can control the terminal.
fn text() -> Result<(), Failed> {
    let folder = data()?;
    let script = "start 2 1\nsendMessage 0 a\x1b[2J\nallClear\n";
    indelible("master --keep --data").arg(folder.path()).run_with(script)?.success()?;
    let run = entries(folder.path())?.pop().ok_or("the run's folder is gone")?;
    let mut replay = indelible("replay --trace node-0.replay node-1.replay --text");
    let text = replay.current_dir(run).run()?.success()?;
    let lines = Vec::from_iter(text.lines().filter_map(|line| line.split_once(' ')));
    assert!(lines.is_sorted_by_key(|(time, _)| *time) && !text.contains('\x1b'), "{text}");
    for (time, sentence) in &lines {
        humantime::parse_rfc3339(time)?;
        assert!(sentence.starts_with("Node ") || sentence.contains("of node "), "{text}");
    }
    let mut of_follower = lines.iter().filter_map(|(_, it)| it.strip_prefix("Node 1 "));
    let synced = "finishes writing to disk (fsync)";
    for next in
        ["writes a promise", synced, "promises", "writes a vote", synced, "votes for slot 0"]
    {
        assert!(of_follower.any(|it| it.starts_with(next)), "no {next:?} in order:\n{text}");
    }
    indelible("replay --text").run()?.fails(exit::USAGE, "--trace").map(drop)
}

/// Fails if `replay --to` destroys a user's file, or refuses a new file, a replay or a device.
fn output_file() -> Result<(), Failed> {
    let folder = data()?;
    let scene = folder.path().join("mine");
    fs::write(&scene, "cluster 1\n")?;
    let run = |flags: &str| {
        indelible(&format!("replay --scene mine {flags}")).current_dir(folder.path()).run()
    };
    for flags in ["--to mine", "--text --to mine"] {
        run(flags)?
            .fails(exit::USAGE, "--to mine: cannot overwrite a file that is not a replay")?;
    }
    assert_eq!(fs::read(&scene)?, b"cluster 1\n");
    for flags in ["--to run.html", "--to run.html", "--to /dev/null"] {
        run(flags)?.success()?;
    }
    check_page(&folder.path().join("run.html"), &["starts with an empty disk"])
}
