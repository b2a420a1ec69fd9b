//! `indelible local`, as a newcomer types it: a cluster in one folder.
//!
//! One-line bugs that turn it red: stores that are made again at the second start; an end of a
//! member that is not reported; a command in the output that does not work as it is printed; a
//! folder for a cluster whose ports are in use; a flag that is ignored; members that share a port.

use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};

use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};

use crate::monitoring;
use crate::support::{Child, Run, data, indelible, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("one_machine::a_cluster_in_a_folder", cluster)]
}

type Printed = Lines<BufReader<ChildStdout>>;

/// Starts the cluster. Returns its process, what it prints until it runs, and its further output.
fn start(folder: &Path, port: u16, http: u16) -> Result<(Child, Vec<String>, Printed), Failed> {
    let line = format!("indelible local room --port {port} --http 127.0.0.1:{http}");
    let mut local = typed(folder, &line)?.stdout(Stdio::piped()).start()?;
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
        monitoring::wait_for(port, "/livez", 200).await?;
    }
    let (taken, other, free) = (ports.port(2), ports.port(1), ports.port(6));
    for (line, status, told) in [
        (format!("vault --service lock --port {taken}"), 69, "is in use: choose other ports"),
        (format!("vault --port {free} --http 127.0.0.1:{free}"), 69, "other ports with --http"),
        ("room".to_owned(), 69, "is in use: end the program"),
        (format!("room --port {other}"), 64, "does not fit the cluster that room has"),
        ("room --members 5".to_owned(), 64, "--members 5 does not fit"),
        ("room --service lock".to_owned(), 64, "--service lock does not fit"),
    ] {
        typed(folder, &format!("indelible local {line}"))?.run()?.fails(status, told)?;
    }
    assert!(!folder.join("vault").exists());

    let first: i32 = printed[0].rsplit(' ').next().unwrap_or_default().parse()?;
    kill_process(Pid::from_raw(first).ok_or("a process")?, Signal::KILL)?;
    let ended = lines.next().ok_or("it ended")??;
    assert!(ended.starts_with("node 0 has ended (signal: 9"), "{ended}");
    let again = typed(folder, &ended)?.start()?;
    until("node 0 is back", async || {
        let status = typed(folder, "indelible status -f room/cluster.toml")?.run()?;
        Ok(status.status == 0 && !status.out.contains("no answer"))
    })
    .await?;
    monitoring::wait_for(http, "/livez", 200).await?;
    again.stop(Signal::INT).await?;
    local.stop(Signal::INT).await?;

    let (local, _, _lines) = start(folder, ports.port(0), http)?;
    assert_eq!(typed(folder, client)?.run_with("again\n")?.out, "0 ann: hello\n1 ann: again\n");
    local.stop(Signal::INT).await
}
