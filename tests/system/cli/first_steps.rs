//! Tests that the output of common commands is readable, and leads to a next step that works.

use std::fs;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use super::local_command::start_with;
use super::terminal::Terminal;
use crate::support::{PROGRAM, Run, TestCluster, command, data, indelible, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("cli::first_steps::suggested_commands_run_this_binary", suggestions),
        test("cli::first_steps::wrong_cluster_name_reports_the_flags_to_pass", cluster_name),
        test("cli::first_steps::status_fits_a_narrow_terminal", narrow_status),
        test("cli::first_steps::status_describes_a_hole_in_words", hole),
        test("cli::first_steps::pinning_the_id_too_early_reports_the_usual_cause", early_pin),
        test("cli::first_steps::terminal_chat_explains_how_to_leave", chat),
        Trial::test("cli::first_steps::simulation_ends_with_a_summary", simulation),
    ]
}

/// Fails if a suggestion names a missing or different binary, if its path is not quoted, or if the
/// path appears for an installed binary, in help, or in a JSON log.
fn suggestions() -> Result<(), Failed> {
    let folder = data()?;
    for (directory, target) in [("my bin", *PROGRAM), ("other", "/bin/false")] {
        fs::create_dir(folder.path().join(directory))?;
        symlink(target, folder.path().join(directory).join("indelible"))?;
    }
    let quoted = "'my bin/indelible'";
    for (path, expected) in
        [("none", quoted), ("other:my bin", quoted), ("my bin:other", "indelible")]
    {
        let run = |arguments: &str| {
            let mut shell = command("/bin/sh", "-c");
            shell.arg(format!("{quoted} {arguments}")).env("PATH", path).current_dir(&folder).run()
        };
        for mistake in ["master .", "test"] {
            run(mistake)?.fails(64, &format!("`{expected} grade DIR`"))?;
        }
        run("chat hello")?.fails(64, &format!("| {expected} chat"))?;
        run("--help")?.prints(0, "`indelible local")?;
        let log = run("inspect missing --log-format json")?.err;
        assert!(log.starts_with('{') && !log.contains("my bin"), "{log}");
    }
    Ok(())
}

/// Fails if a command does not report the flags, or if they do not help.
async fn cluster_name() -> Result<(), Failed> {
    for (service, lines) in
        [("all", &["chat", "status", "members", "lock ls", "poll ls"][..]), ("chat", &["chat"])]
    {
        let (folder, ports) = (data()?, Ports::reserve(1)?);
        let port = ports.port(0);
        let line = format!("indelible local team --members 1 --port {port} --service {service}");
        let (local, _, _output) = start_with(folder.path(), &line)?;
        for line in lines {
            let line = format!("{line} --replicas 127.0.0.1:{port}");
            let error = indelible(&line).run()?.err;
            let (_, flags) = error.split_once("To use that cluster, pass ").ok_or(&error)?;
            indelible(&format!("{line} {flags}")).run()?.success()?;
        }
        local.stop(Signal::INT).await?;
    }
    Ok(())
}

/// Fails if a row wraps, if an error is lost, if `VERSION` is omitted before a different optional
/// column, if an omission is not reported, or if a wide terminal or a pipe loses a column.
async fn narrow_status() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    cluster.kill(NodeId(2));
    let status = |width: usize, pipe: &str| {
        let mut shell = command("sh", "-c");
        shell.arg(format!("stty cols {width}; \"$@\" {pipe}")).arg("sh");
        shell.wrap(&cluster.command("status --timeout 20s"));
        Terminal::start(shell)?.finish()
    };
    for (width, has_version) in [(45, false), (56, true), (80, true)] {
        let output = status(width, "")?;
        let table: Vec<&str> = output.lines().filter(|line| line.starts_with(' ')).collect();
        assert!(table.len() == 4 && table.iter().all(|row| row.len() <= width), "{output}");
        assert!(table[0].contains("ROLE") && output.contains("\nnode 2: "), "{output}");
        assert_eq!(table[0].contains("VERSION"), has_version, "{output}");
        assert_eq!(table[1].contains(env!("CARGO_PKG_VERSION")), has_version, "{output}");
        let omitted = 12 - table[0].split_whitespace().count();
        assert!(output.contains(&format!("\n{omitted} columns were omitted")), "{output}");
    }
    for output in [status(300, "")?, status(50, "| cat")?] {
        assert!(output.contains("STATE") && !output.contains("\nnode 2: "), "{output}");
        assert!(!output.contains("omitted"), "{output}");
    }
    Ok(())
}

/// Fails if the line or the column names the end of the range, or if the line appears
/// without a hole or in the output that scripts parse.
async fn hole() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &["--leave-slot-empty=1"]).await?;
    cluster.expect_faults();
    cluster.send("one\n")?;
    let status = |flags: &str| cluster.command(&format!("status {flags}")).run()?.success();
    assert!(!status("")?.contains("missing"));
    let mut blocked = cluster.command("chat --wait 10m");
    let mut blocked = blocked.stdin(Stdio::piped()).stdout(Stdio::null()).start()?;
    blocked.stdin.take().ok_or("a pipe")?.write_all(b"two\n")?;
    let table =
        until("the hole", async || Ok(Some(status("")?).filter(|it| it.contains("missing"))));
    let table = table.await?;
    assert!(table.lines().any(|line| line == "node 0 is missing slot 1"), "{table}");
    let words = |row: usize| table.lines().nth(row).unwrap_or_default().split_whitespace();
    assert!(words(0).zip(words(1)).any(|cell| cell == ("HOLES", "1")), "{table}");
    assert!(status("--json")?.contains(r#""holes":[[1,2]]"#));
    for flags in ["--json", "--holes"] {
        assert!(!status(flags)?.contains("missing"), "{flags}");
    }
    Ok(())
}

/// Fails if the message does not mention the member that is not up.
async fn early_pin() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    cluster.expect_faults();
    for node in [NodeId(0), NodeId(1)] {
        cluster.start(node)?;
    }
    let pin = || cluster.command("members --write=pinned.toml --with-id").run();
    let error = async || Ok(Some(pin()?.err).filter(|it| it.contains("has no ID yet")));
    let error = until("a majority responds", error).await?;
    assert!(error.contains("not all members are up yet"), "{error}");
    assert!(!cluster.path("pinned.toml").exists());
    Ok(())
}

/// Fails if the hint is missing, names a key that does not work, or appears in piped output.
async fn chat() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let mut chat = Terminal::start(cluster.command("chat"))?;
    chat.read_through("Ctrl-C to leave")?;
    chat.read_through("connected to")?;
    chat.interrupt()?;
    assert_eq!(cluster.command("chat").run()?.success()?, "");
    Ok(())
}

/// Fails if a run ends without a verdict, or with a dump of a struct.
fn simulation() -> Result<(), Failed> {
    for line in ["sim --seed 12 --nodes 3", "sim --seed 12 --wal"] {
        let output = indelible(line).run()?.success()?;
        let last = output.lines().next_back().unwrap_or_default();
        assert!(last.starts_with("Seed 12 passed: ") && !last.contains('{'), "{last}");
    }
    Ok(())
}
