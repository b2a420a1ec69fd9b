//! Tests of the streams that `--json` and `--log-format json` control.

use std::fs;
use std::time::{Duration, SystemTime};

use libtest_mimic::{Failed, Trial};
use serde_json::Value;

use super::lock_command::{LOST, command};
use super::locks;
use crate::support::authority::Authority;
use crate::support::{Run, TestCluster, exit, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::lock_json::a_warning_has_the_format_of_its_stream", warnings),
        test("services::lock_json::failures_around_a_command_are_reported_as_json", failures),
        test("services::lock_json::notes_have_the_format_of_the_log", notes),
    ]
}

const DAY: Duration = Duration::from_hours(24);

/// Parses a stream, and fails unless every line is JSON.
fn objects(stream: &str) -> Result<Vec<Value>, Failed> {
    let parse = |line| serde_json::from_str(line).map_err(|_| format!("not JSON: {line}").into());
    stream.lines().map(parse).collect()
}

/// Fails if the warning of an expiring certificate is text among JSON, if it is dropped, or if
/// `--json` changes stderr although it prints nothing there.
async fn warnings() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let now = SystemTime::now();
    Authority::new()?.issue(&cluster, "own", now - DAY..now + 20 * DAY)?;
    // The command, the end of its line, and whether stderr is JSON.
    let cases = [
        ("lock job --json", "-- true", true),
        ("lock job --json --log=debug", "-- true", true),
        ("lock job --ttl=1m --json --verbose", "", true),
        ("lock ls --json --verbose", "", true),
        ("show job --json --verbose", "", true),
        ("lock job", "-- true", false),
        ("lock job --ttl=1m --json", "", false),
        ("lock ls --json", "", false),
    ];
    for (line, end, is_json) in cases {
        let mut command = cluster.command(&format!("{line} --certs=own --connect-timeout=100ms"));
        let output = command.args(end.split_whitespace()).run()?;
        objects(&output.out)?;
        let warning = output.err.lines().find(|line| line.contains("the certificate in own"));
        let warning = warning.ok_or_else(|| format!("{line}: no warning in {output:?}"))?;
        assert_eq!(warning.starts_with('{'), is_json, "{line} {end}: {warning}");
        if is_json {
            assert_eq!(objects(warning)?[0]["result"], "log");
            let lines = objects(&output.err)?;
            assert!(lines.iter().all(|it| it["result"].is_string()), "{line}: {output:?}");
        }
    }
    Ok(())
}

/// Fails if the front, the keeper or the process that starts the command reports a failure as text.
async fn failures() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let cases: [(&[&str], i32, &str); 4] = [
        (&["--ttl=1ms", "--", "true"], exit::USAGE, "failed"),
        (&["--certs=/no/such/directory", "--", "true"], exit::MISSING, "failed"),
        (&["--", "/no/such/program"], 127, "failed"),
        (&["--", "sh", "-c", "kill -KILL $PPID; exec sleep 60"], LOST, "lost"),
    ];
    for (words, status, result) in cases {
        let words = [&["lock", "job", "--json", "--connect-timeout=1m"], words].concat();
        let output = command(&cluster.cluster_file(), &words).run()?.fails(status, "")?;
        let last = objects(&output.err)?.pop().ok_or("stderr is empty")?;
        assert_eq!(last["result"], result, "{output:?}");
        assert!(last["why"].is_string() && output.out.is_empty(), "{output:?}");
    }
    Ok(())
}

/// Fails if a message that bypasses the log filter also bypasses `--log-format json`.
async fn notes() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    fs::write(cluster.path("script"), "lock a,b\n")?;
    for (line, end, level) in [
        ("lock --script=script", "", "WARN"),
        ("lock status --ttl=1m", "", "INFO"),
        ("lock job", "-- /no/such/program", "ERROR"),
    ] {
        let mut command =
            cluster.command(&format!("{line} --log-format=json --connect-timeout=1m"));
        let output = command.args(end.split_whitespace()).run()?;
        assert!(objects(&output.err)?.iter().any(|it| it["level"] == level), "{output:?}");
    }
    Ok(())
}
