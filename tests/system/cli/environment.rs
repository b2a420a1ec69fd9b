//! Tests of environment variables as people and containers set them, and of the program's output.
//!
//! No member runs. The output of `status` still names the cluster that it queried.

use std::process::Command;

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{MISSING, UNAVAILABLE, USAGE};
use crate::support::{Output, Run, data, entries, indelible};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("cli::environment::common_boolean_spellings_are_accepted", booleans),
        Trial::test("cli::environment::an_empty_variable_is_not_set", empty),
        Trial::test("cli::environment::flags_override_equivalent_variables", flags_win),
        Trial::test("cli::environment::a_variable_that_is_wrong_is_named", named),
        Trial::test("cli::environment::tilde_is_expanded_without_a_shell", home),
        Trial::test("cli::environment::output_that_nobody_reads_ends_quietly", unread),
    ]
}

/// Returns a command that runs the program in a folder. No other `INDELIBLE_` variables are set.
fn program(folder: &std::path::Path, variables: &[(&str, &str)], line: &str) -> Command {
    let mut command = indelible(line);
    command.current_dir(folder).envs(variables.iter().copied());
    command
}

fn output(variables: &[(&str, &str)], line: &str) -> Result<Output, Failed> {
    program(data()?.path(), variables, line).run()
}

/// Fails without `BoolishValueParser`, or if a variable with the value "no" counts as set.
fn booleans() -> Result<(), Failed> {
    let ports = Ports::reserve(1)?;
    let line = format!("status --replicas 127.0.0.1:{}", ports.port(0));
    let words = ["1", "yes", "Yes", "true", "TRUE", "on", "0", "no", "No", "false", "FALSE", "off"];
    for (at, word) in words.into_iter().enumerate() {
        let out = output(&[("INDELIBLE_JSON", word)], &line)?.fails(UNAVAILABLE, "")?.out;
        assert_eq!(out.starts_with('['), at < 6, "{word}: {out}");
    }
    // A variable that is set to false conflicts with no flag.
    let no = output(&[("INDELIBLE_NOWAIT", "0")], "lock a --wait 1s --connect-timeout 1ms")?;
    no.fails(USAGE, "no cluster specified").map(drop)
}

/// Sets every variable that the help of a command names to an empty value. Fails if any of them
/// counts as set.
fn empty() -> Result<(), Failed> {
    let ports = Ports::reserve(1)?;
    let address = format!("--replicas 127.0.0.1:{}", ports.port(0));
    for (line, status, expected) in [
        (format!("status {address}"), UNAVAILABLE, "no quorum"),
        (format!("node {address} --id 0 --store none"), MISSING, "no store found"),
        (format!("lock {address} a --ttl 1m --connect-timeout 50ms"), UNAVAILABLE, ""),
    ] {
        let (command, _) = line.split_once(' ').ok_or("a command")?;
        let help = output(&[], &format!("{command} --help"))?.out;
        let variables: Vec<_> = help
            .split("[env: ")
            .skip(1)
            .filter_map(|rest| Some((rest.split_once('=')?.0, "")))
            .collect();
        assert!(variables.len() > 8, "{help}");
        output(&variables, &line)?.fails(status, expected)?;
    }
    Ok(())
}

/// Each case has a variable, a command line, and the address that must be queried. Fails if a
/// variable overrides a flag that selects the cluster in another way, or if a variable with
/// additional information is ignored.
fn flags_win() -> Result<(), Failed> {
    let ports = Ports::reserve(2)?;
    let folder = data()?;
    let [one, two] = [0, 1].map(|node| format!("127.0.0.1:{}", ports.port(node)));
    let toml = |name: &str, address: &str| {
        let head = format!("cluster = \"{name}\"\nservice = \"lock\"\n");
        std::fs::write(
            folder.path().join(format!("{name}.toml")),
            format!("{head}[[node]]\nid = 0\naddress = \"{address}\"\n"),
        )
    };
    toml("one", &one)?;
    toml("two", &two)?;
    let by_file = ("INDELIBLE_CLUSTER_FILE", "two.toml");
    let by_replicas = ("INDELIBLE_REPLICAS", two.as_str());
    let peers = format!("0={two}");
    let by_peers = ("INDELIBLE_PEERS", peers.as_str());
    let service = ("INDELIBLE_SERVICE", "chat");
    let faults = ("INDELIBLE_F", "1");
    let (replicas, peer) = (format!("--replicas {one}"), format!("--peer 0={one}"));
    for flag in [&replicas, &peer, "-f one.toml", "--cluster-file=one.toml"] {
        for variable in [by_file, by_replicas, by_peers, service, faults] {
            let line = format!("status --timeout 200ms {flag}");
            let found = program(folder.path(), &[variable], &line).run()?;
            assert!(found.out.contains(&one), "{variable:?} beats {flag}: {found:?}");
        }
    }
    let refused = [
        // Both variables select a cluster, and no flag does.
        (vec![by_file, by_replicas], "status".to_owned(), "INDELIBLE_CLUSTER_FILE"),
        // Addresses do not include the cluster's name, so the variable with the name still counts.
        (
            vec![("INDELIBLE_CLUSTER_NAME", "hall")],
            format!("status {replicas} --f 1"),
            "the size of cluster \"hall\" is 1",
        ),
        // Addresses do not include the service either.
        (vec![("INDELIBLE_SERVICE", "lock")], format!("chat {replicas}"), "runs the `lock`"),
    ];
    for (variables, line, expected) in refused {
        let err = program(folder.path(), &variables, &line).run()?.err;
        assert!(err.contains(expected), "{line}: {err}");
    }
    // These two options exclude each other in clap.
    let line = format!("lock -n a --ttl 1m {replicas} --service lock --connect-timeout 50ms");
    output(&[("INDELIBLE_LOCK_WAIT", "5s")], &line)?.fails(UNAVAILABLE, "").map(drop)
}

fn named() -> Result<(), Failed> {
    for (name, value) in
        [("INDELIBLE_JSON", "maybe"), ("INDELIBLE_TIMEOUT", "soon"), ("INDELIBLE_LOG", "loud")]
    {
        output(&[(name, value)], "status --replicas a:1")?
            .fails(USAGE, &format!("{name}={value}"))?;
    }
    Ok(())
}

/// Fails if `~` is taken literally as the name of a folder.
fn home() -> Result<(), Failed> {
    let (folder, home) = (data()?, data()?);
    let home_text = home.path().to_string_lossy();
    let variables = [("HOME", &*home_text), ("INDELIBLE_STORE", "~/b")];
    for store in ["--store=~/a", ""] {
        let line = format!("format --replicas a:1 --id 0 --ballast 0 {store}");
        program(folder.path(), &variables, &line).run()?.success()?;
    }
    assert_eq!(entries(folder.path())?.len(), 0, "a folder called ~");
    assert!(home.path().join("a").is_dir() && home.path().join("b").is_dir());
    let line = "format --replicas a:1 --id 0 --store=~nobody/a";
    output(&[], line)?.fails(USAGE, "use the full path").map(drop)
}

/// Runs each command with long output while nobody reads it. Fails if a command reports an error or
/// panics.
fn unread() -> Result<(), Failed> {
    let folder = data()?;
    let ports = Ports::reserve(1)?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    let made = format!("format --replicas {address} --id 0 --store s --ballast 0");
    program(folder.path(), &[], &made).run()?.success()?;
    std::fs::write(folder.path().join("a.log"), "0 ann: hi\n")?;
    std::fs::write(folder.path().join("a.test"), "")?;
    std::fs::write(folder.path().join("a.sol"), "")?;
    std::fs::write(folder.path().join("COMMAND"), "true")?;
    for line in [
        "inspect s".to_owned(),
        "inspect s --json".to_owned(),
        "inspect s --entries".to_owned(),
        "audit s".to_owned(),
        "verify a.log a.log".to_owned(),
        "grade .".to_owned(),
        "sim --seed 1".to_owned(),
        "sim --count 10".to_owned(),
        format!("status --replicas {address}"),
        format!("poll status --service poll --replicas {address} --connect-timeout 200ms"),
        "--help".to_owned(),
        "status --help".to_owned(),
    ] {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let done = program(folder.path(), &[], &line).stdout(writer).run()?;
        let expected = if line.ends_with("--help") { 0 } else { 141 };
        let is_quiet = done.status == expected || line.contains("--entries");
        assert!(is_quiet && done.err.is_empty(), "{done:?}");
    }
    // A closed standard error has no effect either.
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    program(folder.path(), &[], "status").stderr(writer).run()?.fails(USAGE, "").map(drop)
}
