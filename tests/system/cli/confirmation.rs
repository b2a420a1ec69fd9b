//! Tests that irreversible steps need a yes: from `--yes`, or from a person at a terminal.

use std::process::Stdio;

use libtest_mimic::{Failed, Trial};
use rexpect::session::{PtySession, spawn_command};

use crate::support::exit::USAGE;
use crate::support::{Run, TIMEOUT, TestCluster, command, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::confirmation::retention_in_a_script_needs_yes", retention_in_script),
        test("cli::confirmation::retention_asks_although_its_output_is_piped", piped_output),
        test("cli::confirmation::bench_needs_yes_only_on_existing_history", bench),
        test("cli::confirmation::remove_needs_yes_for_an_id_from_the_environment", remove),
    ]
}

const NEEDS_YES: &str = "To continue, pass --yes";

/// Fails if a missing terminal, a piped answer or `INDELIBLE_YES=0` counts as a yes, or if an order
/// that cannot truncate needs one.
async fn retention_in_script() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &[]).await?;
    cluster.send("a\nb\nc\n")?;
    let retention = |flags: &str| cluster.command(&format!("retention {flags}"));
    let refused = retention("--before=2").run_with("y\n")?.fails(USAGE, NEEDS_YES)?;
    refused.prints(USAGE, "will be deleted now: 2 of 3 entries")?;
    retention("--max-age=1d").env("INDELIBLE_YES", "0").run()?.fails(USAGE, NEEDS_YES)?;
    retention("").run()?.prints(0, "keep everything\nfirst slot  0\n")?;

    retention("--before=2 --yes").run()?.prints(0, "first slot  2\n")?;
    retention("--max-age=1d").env("INDELIBLE_YES", "1").run()?.prints(0, "--max-age 1d\n")?;
    for harmless in ["--max-age=1d", "--before=2", "--resume", "--off"] {
        retention(harmless).run()?.prints(0, "first slot  2\n")?;
    }
    retention("").run()?.prints(0, "keep everything").map(drop)
}

/// Fails if a pipe skips the question or takes the plan away from it, or if either answer is
/// ignored. `sort` prints nothing until the command has exited.
async fn piped_output() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &[]).await?;
    cluster.send("a\nb\nc\n")?;
    let ask = || -> Result<PtySession, Failed> {
        let mut shell = command("sh", "-c");
        shell.args([r#""$@" | sort"#, "sh"]).stdin(Stdio::inherit());
        shell.wrap(&cluster.command("retention --before=2"));
        let mut terminal = spawn_command(shell, Some(TIMEOUT.as_secs() * 1000))?;
        let shown = terminal.exp_string("cannot be undone. Continue? [y/N]")?;
        assert!(shown.contains("will be deleted now: 2 of 3 entries"), "{shown}");
        Ok(terminal)
    };
    for (answer, printed, first) in [("n", "nothing was changed", 0), ("y", "first slot", 2)] {
        let mut terminal = ask()?;
        terminal.send_line(answer)?;
        let output = terminal.exp_eof()?;
        assert!(output.contains(printed), "{output}");
        cluster.command("retention").run()?.prints(0, &format!("first slot  {first}\n"))?;
    }
    Ok(())
}

/// Fails if `bench` writes into existing history unasked, or asks where it can evict nothing.
async fn bench() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let bench = |flags| cluster.command(&format!("bench --seconds=1 --clients=1 {flags}")).run();
    let history = || cluster.command("retention").run()?.success();
    bench("")?.prints(0, "acknowledged")?;
    bench("--locks")?.prints(0, "locked and unlocked")?;
    bench("--local=1")?.prints(0, "acknowledged")?;
    cluster.command("chat --batch=1 --clients=1 --wait=60s").run()?.success()?;

    let before = history()?;
    bench("")?.fails(USAGE, "already has history")?.fails(USAGE, NEEDS_YES)?;
    assert_eq!(history()?, before);
    bench("--yes")?.prints(0, "acknowledged")?;
    assert_ne!(history()?, before);
    Ok(())
}

/// Fails if a script removes the member that INDELIBLE_ID names unasked, or if `--yes` or an ID on
/// the command line does not get as far as the cluster.
async fn remove() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let remove = |line| cluster.command(line).env("INDELIBLE_ID", "7").run();
    remove("remove")?.fails(USAGE, "INDELIBLE_ID is set to 7")?.fails(USAGE, NEEDS_YES)?;
    for line in ["remove --yes", "remove 7"] {
        let output = remove(line)?.fails(USAGE, "node 7")?;
        assert!(!output.err.contains(NEEDS_YES), "{output:?}");
    }
    Ok(())
}
