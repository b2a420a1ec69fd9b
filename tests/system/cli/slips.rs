//! Tests of what new users type: paths in their natural forms work, and a wrong one gets a message
//! that leads to the right one.

use std::fs;
use std::path::Path;

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::local_command::start_with;
use crate::support::exit::{BUSY, EXISTS, MISSING, USAGE};
use crate::support::{Output, Run, data, http, indelible, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("cli::slips::directory_is_accepted_as_a_cluster_argument", cluster_folder),
        test("cli::slips::master_and_grade_accept_a_case_file", case_file),
    ]
}

fn run(folder: &Path, line: &str) -> Result<Output, Failed> {
    indelible(line).current_dir(folder).run()
}

/// Checks that a command fails with these words, and advises no new store.
fn is_led_on(folder: &Path, line: &str, status: i32, words: &str) -> Result<(), Failed> {
    let message = run(folder, line)?.fails(status, words)?.err;
    for advice in ["format", "replace", "restore"] {
        assert!(!message.contains(&format!("indelible {advice}")), "{line}: {message}");
    }
    Ok(())
}

/// Fails if a folder, a shell pattern or a port alone is refused, if `audit` ignores the cluster
/// file of a folder or a stray file, or if a mistyped path is taken for a lost store.
async fn cluster_folder() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(5)?);
    let (folder, page, api) = (folder.path(), ports.port(3), ports.port(4));
    let line = format!(
        "indelible local team --service all --witness --port {} --web {page} --api {api}",
        ports.port(0)
    );
    let (local, printed, _lines) = start_with(folder, &line)?;
    for port in [page, api] {
        assert!(printed.concat().contains(&format!("127.0.0.1:{port}/")), "{printed:?}");
        http::wait_for(port, "/readyz", 200).await?;
    }
    let mut chat = indelible("chat -f team --name ann");
    chat.current_dir(folder).run_with("hello\n")?.prints(0, "ann: hello")?;
    let mut lock = indelible("lock x -- true");
    lock.env("INDELIBLE_CLUSTER_FILE", "team").current_dir(folder).run()?.success()?;
    is_led_on(folder, "audit team", BUSY, "Stop the member first")?;
    local.stop(Signal::INT).await?;

    let pattern = (0..3).map(|id| format!(" team/node-{id} team/node-{id}.log"));
    let pattern: String = pattern.collect();
    for stores in ["team", "team/", &pattern, &format!("team/cluster.toml{pattern}")] {
        run(folder, &format!("audit {stores}"))?.prints(0, "team/node-2")?;
    }
    run(folder, "backup --from-store team --to team.backup")?.success()?;

    fs::create_dir(folder.join("other"))?;
    fs::write(folder.join("other/log"), "")?;
    for (line, status, words) in [
        ("status team", USAGE, "-f team"),
        ("status -f other", MISSING, "other/cluster.toml"),
        ("audit tema", MISSING, "Check that the path is correct"),
        ("audit other", MISSING, "Check that the path is correct"),
        ("audit team/node-0 team.backup", MISSING, "The path is a file"),
        ("audit team/node-3", MISSING, "one of team/node-0, team/node-1, team/node-2?"),
        ("inspect team", MISSING, "one of team/node-0,"),
        ("inspect team/node-0/log", MISSING, "one of team/node-0,"),
        ("verify team", USAGE, "verify -f DIR"),
        ("node -f team --id 1 --store team", MISSING, "Did you mean team/node-1?"),
        ("node -f team --id 1 --store team/node-1.log", MISSING, "Did you mean team/node-1?"),
        ("node -f team --id 1 --store tema/node-1", MISSING, "Did you mean team/node-1?"),
        ("node -f team --id 3 --store team/node-3", MISSING, "IDs are 0 to 2"),
        ("local team/cluster.toml", USAGE, "is a file"),
        ("local team/node-0", USAGE, "is a single member's store"),
    ] {
        is_led_on(folder, line, status, words)?;
    }
    // `format` rejects the ID that `local` has pinned before it looks at the store.
    let file = folder.join("team/cluster.toml");
    fs::write(&file, fs::read_to_string(&file)?.replace("cluster_id", "# cluster_id"))?;
    let format = "format -f team --id 1 --store team";
    is_led_on(folder, format, EXISTS, "team/node-1: a store already exists")?;
    fs::write(&file, "no cluster file")?;
    assert!(run(folder, "audit team")?.err.contains("team/cluster.toml: line 1"));
    Ok(())
}

/// Fails if `master` or `grade` refuses the file of a case, or if a message names standard input
/// in place of that file.
async fn case_file() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let script = "start 1 1\nsendMessage 0 hello\nallClear\nprintChatLog 0\nprintchatlog 0\n";
    fs::write(folder.join("one.test"), script)?;
    fs::write(folder.join("one.sol"), "0 0: hello\n")?;
    fs::write(folder.join("unsolved.test"), "")?;
    let output = run(folder, "master one.test --log info")?.fails(0, "one.test: line 5")?;
    assert_eq!(output.out, "0 0: hello\n");
    run(folder, "grade one.test --limit 60s")?.prints(0, "1 passed, 0 failed")?;
    for (line, status, words) in [
        ("master .", USAGE, "indelible grade DIR"),
        ("master two.test", MISSING, "two.test: No such file"),
        ("grade two.test", MISSING, "Pass a NAME.test file"),
        ("grade unsolved.test", MISSING, "unsolved.sol: no such file"),
        ("grade . --only One", MISSING, "no test case name contains this text"),
        ("grade one --root .", MISSING, "COMMAND: no such file. This file must contain"),
    ] {
        is_led_on(folder, line, status, words)?;
    }
    Ok(())
}
