//! Tests of `indelible local`, which runs a cluster in one folder, as a new user would type it.
//!
//! The tests fail if a second start formats the stores again, if a member's exit is not reported,
//! if a printed command does not work as printed, if a folder is created although the ports are in
//! use, if a flag is ignored, or if members share a port.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::need::Need;
use crate::support::processes::Process;
use crate::support::{Child, PROGRAM, Run, command, data, http, indelible, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::local_command::local_runs_a_cluster_in_a_directory", cluster),
        test("cli::local_command::one_command_serves_the_page_and_the_api", one_command),
        test("cli::local_command::mistakes_get_a_remedy", mistakes),
        test("cli::local_command::local_runs_until_its_last_member_exits", restarted),
        test("cli::local_command::a_gateway_keeps_local_running_without_members", gateway_stays),
        test("cli::local_command::clients_reject_another_cluster_on_the_same_port", same_port),
        test("cli::local_command::sighup_reloads_the_secrets", hangup),
        test("cli::local_command::a_replay_omits_hidden_messages", hidden_in_replay),
        test_if(
            "cli::local_command::a_restart_cannot_open_a_closed_room",
            &[Need::Network],
            join_code,
        ),
    ]
}

type Printed = Lines<BufReader<ChildStdout>>;

/// Starts the cluster. Returns its process, what it prints until it runs, and its further output.
fn start(folder: &Path, port: u16, http: u16) -> Result<(Child, Vec<String>, Printed), Failed> {
    start_with(folder, &format!("indelible local room --port {port} --http 127.0.0.1:{http}"))
}

pub(crate) fn start_with(
    folder: &Path,
    line: &str,
) -> Result<(Child, Vec<String>, Printed), Failed> {
    start_command(typed(folder, line)?)
}

fn start_command(mut command: Command) -> Result<(Child, Vec<String>, Printed), Failed> {
    let mut local = command.stdout(Stdio::piped()).start()?;
    let mut lines = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    let mut printed: Vec<String> = Vec::new();
    while !printed.last().is_some_and(|line| line.starts_with("Ctrl-C")) {
        printed.push(lines.next().ok_or("it ended")??);
    }
    Ok((local, printed, lines))
}

/// Returns the command at the end of a line, to be run in that folder.
fn typed(folder: &Path, line: &str) -> Result<Command, Failed> {
    let mut command = indelible(line.rsplit_once("indelible ").ok_or("a command")?.1);
    command.current_dir(folder);
    Ok(command)
}

/// Fails if a write for a stopped cluster lands in its running twin, or if the pinned ID keeps
/// `local` from starting again: as it is, without the ID, or after its directory is deleted.
async fn same_port() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(1)?);
    let folder = folder.path();
    let run = async |clone: &str| {
        let line = format!("indelible local {clone}/team --members 1 --port {}", ports.port(0));
        let (local, _, output) = start_with(folder, &line)?;
        let read = || fs::read_to_string(folder.join(clone).join("team/cluster.toml"));
        let is_pinned = |text: &String| text.contains("\ncluster_id = ");
        let pinned =
            until("the ID is pinned", async || Ok(Some(read()?).filter(is_pinned))).await?;
        Ok::<_, Failed>((local, output, pinned))
    };
    let send = |clone: &str| {
        let line = format!("indelible chat -f {clone}/team --name ann --wait 60s");
        typed(folder, &line)?.run_with(format!("{clone}\n"))
    };
    let (first, _output, pinned) = run("first").await?;
    assert_eq!(send("first")?.success()?, "0 ann: first\n");
    first.stop(Signal::INT).await?;

    let (second, _output, _) = run("second").await?;
    send("first")?.fails(78, "was expected")?;
    assert_eq!(send("second")?.success()?, "0 ann: second\n");
    second.stop(Signal::INT).await?;

    let lines = pinned.split_inclusive('\n');
    let unpinned: String = lines.filter(|line| !line.starts_with("cluster_id")).collect();
    for text in [&pinned, &unpinned] {
        fs::write(folder.join("first/team/cluster.toml"), text)?;
        let (first, _output, again) = run("first").await?;
        assert_eq!(again, pinned);
        assert!(send("first")?.success()?.starts_with("0 ann: first\n1 ann: first\n"));
        first.stop(Signal::INT).await?;
    }

    fs::remove_dir_all(folder.join("first"))?;
    let (first, _output, new) = run("first").await?;
    assert_ne!(new, pinned);
    assert_eq!(send("first")?.success()?, "0 ann: first\n");
    first.stop(Signal::INT).await
}

async fn cluster() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let ports = Ports::reserve(9)?;
    if ports.port(8) != ports.port(0) + 8 {
        return Err("nine free ports in a row".into());
    }
    let http = ports.port(3);
    let (local, printed, mut lines) = start(folder, ports.port(0), http)?;
    let client = printed.iter().find(|line| line.contains("indelible chat")).ok_or("a client")?;
    assert_eq!(typed(folder, client)?.run_with("hello\n")?.out, "0 ann: hello\n");
    for port in http..http + 3 {
        http::wait_for(port, "/livez", 200).await?;
    }
    let (taken, other, free) = (ports.port(2), ports.port(1), ports.port(6));
    for (line, status, expected) in [
        (format!("vault --service lock --port {taken}"), 69, "is in use; choose different ports"),
        (format!("vault --port {free} --http 127.0.0.1:{free}"), 69, "different ports with --http"),
        ("room".to_owned(), 69, "is in use; check whether this cluster"),
        (format!("room --port {other}"), 64, "does not match the existing cluster in room"),
        ("room --members 5".to_owned(), 64, "--members 5 does not match"),
        ("room --service lock".to_owned(), 64, "--service lock does not match"),
    ] {
        typed(folder, &format!("indelible local {line}"))?.run()?.fails(status, expected)?;
    }
    assert!(!folder.join("vault").exists());

    let first: i32 = printed[0].rsplit(' ').next().unwrap_or_default().parse()?;
    kill_process(Pid::from_raw(first).ok_or("a process")?, Signal::KILL)?;
    let ended = lines.next().ok_or("it ended")??;
    assert!(ended.starts_with("node 0 exited (signal: 9"), "{ended}");
    let again = typed(folder, &ended)?.start()?;
    until("node 0 is back", async || {
        let status = typed(folder, "indelible status -f room/cluster.toml")?.run()?;
        Ok(status.status == 0 && !status.out.contains("no answer"))
    })
    .await?;
    http::wait_for(http, "/livez", 200).await?;
    again.stop(Signal::INT).await?;
    local.stop(Signal::INT).await?;

    let (local, _, _lines) = start(folder, ports.port(0), http)?;
    assert_eq!(typed(folder, client)?.run_with("again\n")?.out, "0 ann: hello\n1 ann: again\n");
    local.stop(Signal::INT).await
}

/// Fails if `local` ends with its last child, if it outlives the last member, or if it prints a
/// path with a blank so that a shell splits it.
async fn restarted() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(2)?);
    let mut local = indelible(&format!("local --members 2 --port {}", ports.port(0)));
    let mut local = local.arg("my room").current_dir(&folder).stdout(Stdio::piped()).start()?;
    let mut lines = BufReader::new(local.stdout.take().ok_or("a pipe")?).lines();
    let printed = lines.by_ref().take(4).collect::<Result<Vec<_>, _>>()?;
    let paste = |line: &str| -> Result<Command, Failed> {
        let words = line.rsplit_once("indelible ").ok_or("a command")?.1;
        let mut shell = command("sh", "-c");
        shell.args([&format!("exec \"$0\" {words}"), *PROGRAM]).current_dir(&folder);
        Ok(shell)
    };
    let mut members = Vec::new();
    for line in &printed[..2] {
        let process: i32 = line.rsplit(' ').next().unwrap_or_default().parse()?;
        kill_process(Pid::from_raw(process).ok_or("a process")?, Signal::KILL)?;
        members.push(paste(&lines.next().ok_or("it ended")??)?.start()?);
        // The line needs both members, so the restarted one runs afterwards.
        paste(&printed[2])?.run_with("hello\n")?.prints(0, "ann: hello")?;
    }
    assert!(local.is_alive());
    drop(members);
    assert_eq!(local.ended().await?.code(), Some(69));
    Ok(())
}

/// Fails if `local` exits with its last member although it serves only the page or only the API, if
/// it does not report that it is waiting, or if it no longer stops on Ctrl-C.
async fn gateway_stays() -> Result<(), Failed> {
    for (flag, subject) in [("--web", "The web UI is"), ("--api", "The API is")] {
        let (folder, ports) = (data()?, Ports::reserve(2)?);
        let (node, gateway) = (ports.port(0), ports.port(1));
        let line =
            format!("indelible local team --members 1 --port {node} {flag} 127.0.0.1:{gateway}");
        let (local, printed, mut lines) = start_with(folder.path(), &line)?;
        http::wait_for(gateway, "/readyz", 200).await?;

        let process: i32 = printed[0].rsplit(' ').next().unwrap_or_default().parse()?;
        kill_process(Pid::from_raw(process).ok_or("a process")?, Signal::KILL)?;
        let restart = lines.next().ok_or("it ended")??;
        let waiting = lines.next().ok_or("it ended")??;
        assert!(waiting.starts_with(&format!("All nodes have exited. {subject}")), "{waiting}");
        http::wait_for(gateway, "/readyz", 503).await?;

        let node = typed(folder.path(), &restart)?.start()?;
        http::wait_for(gateway, "/readyz", 200).await?;
        node.stop(Signal::INT).await?;
        local.stop(Signal::INT).await?;
    }
    Ok(())
}

/// Fails if flags that contradict each other are accepted, if two replicas of a poll service get no
/// warning, if any node can be cut off, or if a message has the internal name of a cluster.
async fn mistakes() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(2)?);
    let (folder, port) = (folder.path(), ports.port(0));
    let run = |line: &str| typed(folder, &format!("indelible {line}"))?.run();
    for (flags, expected) in [
        ("--f 2 --members 3", "--f 2 requires --members 5"),
        ("--f 40000", "must be between 0 and 31"),
        ("--members 2 --witness", "at least 3 members"),
        ("--election 1ms", "must be between 50ms and 10m"),
        ("--service poll --restart-delay 1s", "--witness"),
    ] {
        run(&format!("local hall {flags}"))?.fails(64, expected)?;
    }
    let line = format!("indelible local hall --service poll --members 2 --port {port} --log warn");
    let (local, _, _lines) = start_with(folder, &line)?;
    let log = || fs::read_to_string(folder.join("hall/node-0.log"));
    until("the warning", async || Ok(log()?.contains("two-member cluster cannot fail over")))
        .await?;
    let cut = || run("link cut 0 1 -f hall/cluster.toml");
    until("the refusal", async || Ok(cut()?.err.contains("not started with --allow-faults")))
        .await?;
    local.stop(Signal::INT).await?;

    let node = format!("--replicas 127.0.0.1:{port} --id 0 --store store");
    run(&format!("format {node} --ballast 0"))?.success()?;
    let report =
        run(&format!("node {node} --service all"))?.fails(78, "set service = \"chat\"")?.err;
    assert!(
        report.contains("`chat` service, not to the `all` service") && !report.contains("/lock"),
        "{report}"
    );
    Ok(())
}

/// Sends a GET request with a token to the address in a printed line, and returns the response.
fn get(printed: &[String], line: &str, path: &str, token: &str) -> Result<http::Answer, Failed> {
    let line = printed.iter().find(|it| it.starts_with(line)).ok_or("no such line")?;
    let address = line.split('/').nth(2).ok_or("a link")?;
    http::Http::new(address).bearer(token).fetch(&format!("GET {path}"), "")
}

/// Fails if the replay shows a hidden message, or lacks a message that was not hidden.
async fn hidden_in_replay() -> Result<(), Failed> {
    const SECRET: &str = "0123456789abcdef";
    let (folder, ports) = (data()?, Ports::reserve(2)?);
    let (folder, port, api) = (folder.path(), ports.port(0), ports.port(1));
    fs::write(folder.join("tokens"), format!("bot {SECRET}\n"))?;
    let line = format!(
        "indelible local team --members 1 --port {port} --service all --api 127.0.0.1:{api} \
         --tokens tokens --replay run.html"
    );
    let (local, _, _lines) = start_with(folder, &line)?;
    http::wait_for(api, "/readyz", 200).await?;
    let api = http::Http::new(format!("127.0.0.1:{api}")).bearer(SECRET);
    api.fetch("POST /v1/lines", "greetings")?;
    let posted: serde_json::Value =
        serde_json::from_str(&api.fetch("POST /v1/lines", "hunter2")?.body)?;
    api.fetch(&format!("DELETE /v1/lines/{}", posted["slot"]), "")?.expect(204)?;
    local.stop(Signal::INT).await?;
    let page = fs::read_to_string(folder.join("run.html"))?;
    assert_eq!(
        ["bot: greetings", "(hidden)", "hunter2"].map(|it| page.contains(it)),
        [true, true, false]
    );
    Ok(())
}

/// Runs `local` in an empty network namespace. Fails if a room beyond loopback or behind a proxy has
/// no join code or a new one on each start, if a code file is forgotten, if a loopback room gets a
/// code, if a refusal does not name the file that remembers the code, or if an API without tokens
/// starts beside a generated code or a proxy.
async fn join_code() -> Result<(), Failed> {
    let folder = data()?;
    let folder = folder.path();
    let isolated = |flags: &str| {
        let line = format!("local team --members 1 --service all --web {flags}");
        let script = format!("ip link set lo up && exec \"$0\" {line}");
        let mut local = command("unshare", "--net sh -c");
        local.args([&script, *PROGRAM]).current_dir(folder);
        local
    };
    let code_line = async |flags: &str| {
        let (local, printed, _lines) = start_command(isolated(flags))?;
        local.stop(Signal::INT).await?;
        Ok::<_, Failed>(printed.into_iter().find(|line| line.contains("join code")))
    };
    assert_eq!(code_line("127.0.0.1:7080").await?, None);
    for (flags, danger) in [
        ("0.0.0.0:7080", "join code that is generated"),
        ("--trusted-proxy 127.0.0.1", "join code that is generated"),
        ("--trusted-proxy 127.0.0.1 --open", "through the proxy"),
    ] {
        isolated(&format!("{flags} --api")).run()?.fails(64, "--tokens")?.fails(64, danger)?;
    }
    let line = code_line("0.0.0.0:7080").await?.ok_or("no code")?;
    let saved = folder.join("team/join-code.txt");
    let link = format!("http://127.0.0.1:7080/#code={}", fs::read_to_string(&saved)?.trim());
    assert!(line.ends_with(&link), "{line}");
    assert_eq!(saved.metadata()?.permissions().mode() & 0o777, 0o600);
    for flags in ["0.0.0.0:7080", "127.0.0.1:7080 --trusted-proxy 127.0.0.1"] {
        assert_eq!(code_line(flags).await?.as_ref(), Some(&line), "{flags}");
    }
    assert_eq!(code_line("0.0.0.0:7080 --open").await?, None);

    fs::write(folder.join("code"), "swordfish")?;
    assert_eq!(code_line("0.0.0.0:7080 --join-code-file code").await?, None);
    for address in ["0.0.0.0:7080", "127.0.0.1:7080"] {
        let line = code_line(address).await?.ok_or("no code")?;
        assert!(line.contains("still requires") && line.ends_with("/code"), "{line}");
    }
    let remedy = "delete team/join-code.path";
    isolated("--api").run()?.fails(64, "--tokens")?.fails(64, remedy)?;
    // This error shows that the room uses the remembered code.
    isolated("0.0.0.0:7080 --moderator-secret swordfish").run()?.fails(64, "same as the join")?;
    fs::remove_file(folder.join("code"))?;
    isolated("0.0.0.0:7080").run()?.fails(78, "of an earlier run")?.fails(78, remedy)?;
    fs::remove_file(folder.join("team/join-code.path"))?;
    assert_eq!(code_line("--api").await?, None);
    Ok(())
}

/// Fails if SIGHUP ends a `local` that serves the page, or if it ignores a new secret.
async fn hangup() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(2)?);
    let (code, page) = (folder.path().join("code"), ports.port(1));
    fs::write(&code, "swordfish")?;
    let line = format!(
        "indelible local team --members 1 --port {} --web 127.0.0.1:{page} --join-code-file code",
        ports.port(0)
    );
    let (mut local, _, _lines) = start_with(folder.path(), &line)?;
    fs::write(&code, "")?;
    local.signal(Signal::HUP)?;
    let has_failed = async || Ok(http::get(page, "/metrics")?.1.contains("\"join_code\"} 1"));
    until("the file is read again", has_failed).await?;
    http::wait_for(page, "/readyz", 200).await?;
    local.stop(Signal::INT).await
}

/// Fails if a printed link is dead, if the API ignores its tokens or serves another cluster, if a
/// refusal leaves a folder, if a member outlives the command, or if a restart loses a line.
async fn one_command() -> Result<(), Failed> {
    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    let (folder, ports) = (data()?, Ports::reserve(3)?);
    let (folder, port) = (folder.path(), ports.port(0));
    let busy = TcpListener::bind("127.0.0.1:0")?;
    let busy = busy.local_addr()?;
    let new = format!("indelible local data/team --port {port}");
    for (flags, status, report) in [
        (format!("--web {busy}"), 69, "in use; choose a different address with --web"),
        (format!("--web 127.0.0.1:{port}"), 69, "in use; choose a different address with --web"),
        (format!("--api {busy}"), 69, "in use; choose a different address with --api"),
        ("--web --service lock".to_owned(), 64, "--service all"),
        ("--join-code swordfish".to_owned(), 64, "add --web"),
        ("--web --moderator-secret swordfish".to_owned(), 64, "moderation requires"),
        ("--web 127.0.0.1:0 --api 127.0.0.1:0 --join-code swordfish".to_owned(), 64, "--tokens"),
    ] {
        typed(folder, &format!("{new} {flags}"))?.run()?.fails(status, report)?;
        assert!(!folder.join("data").exists(), "{flags}");
    }

    fs::write(folder.join("tokens"), format!("bot {SECRET}\n"))?;
    let line = format!(
        "{new} --service all --web 127.0.0.1:0 --api 127.0.0.1:0 --tokens tokens --join-code \
         swordfish --moderator-secret blackboard"
    );
    for (text, signal) in [("hello", Signal::INT), ("again", Signal::TERM)] {
        let (local, printed, _lines) = start_with(folder, &line)?;
        assert!(!printed.concat().contains("swordfish"), "{printed:?}");
        let page = get(&printed, "The room is open", "/", "")?.expect(200)?;
        assert!(page.contains("<script"), "{page}");
        let client = printed.iter().find(|it| it.contains("indelible chat")).ok_or("a client")?;
        typed(folder, client)?.run_with(format!("{text}\n"))?.prints(0, " terminal: hello\n")?;
        get(&printed, "The API", "/v1/lines", "wrong")?.expect(401)?;
        let lines = get(&printed, "The API", "/v1/lines", SECRET)?.body;
        assert!(lines.contains(&format!("\"{text}\"")), "{lines}");
        typed(folder, &line)?.run()?.fails(69, "this cluster is already running")?;
        local.stop(signal).await?;
        for node in &printed[..3] {
            let process = Process::of(node.rsplit(' ').next().unwrap_or_default().parse()?);
            assert!(!process.is_some_and(Process::is_alive), "{node}");
        }
    }
    Ok(())
}
