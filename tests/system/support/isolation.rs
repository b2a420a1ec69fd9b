//! Runs each test in a process of its own, with its own home folder and its own network.
//!
//! All that a test starts inherits these surroundings, so no test can forget them. The process is
//! this binary in the role `test`. It ends with the runner, however the runner ends.
//!
//! The network is a new namespace with the kernel's default settings. Its nodes listen outside
//! 127.x, because the kernel treats those addresses differently: it reuses their ports at once. An
//! ordinary user cannot create a namespace, and stays on the machine's loopback address.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::LazyLock;

use indelible::internals::tools::local::tied;
use indelible::paxos::NodeId;
use libtest_mimic::{Arguments, ColorSetting, Completion, Failed, Measurement, Trial};

use super::home::Home;
use super::need::Need;
use super::{Run, TestCluster, command, durations, health, need, scale};

/// The address of node 0 in the network of a test. The other nodes follow it.
const FIRST_HOST: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);

/// The variable that is set in the process of a test that has its own network.
const OWN_NETWORK: &str = "INDELIBLE_OWN_NETWORK";

/// The files in a test's home with the report of its harness, and the findings of its final checks.
const REPORT: &str = "report";
const FINDINGS: &str = "findings";

/// Returns the IP address at which a node of this test listens.
pub(crate) fn host(node: NodeId) -> Ipv4Addr {
    if std::env::var_os(OWN_NETWORK).is_none() {
        return Ipv4Addr::LOCALHOST;
    }
    Ipv4Addr::from_bits(FIRST_HOST.to_bits() + u32::from(node.0))
}

/// Returns the address with this port for a node that joins or moves.
pub(crate) fn address(port: u16) -> String {
    format!("{}:{port}", host(NodeId(0)))
}

/// Returns a test of the same name and kind that runs `test` in a new process.
pub(crate) fn isolate(test: &Trial) -> Trial {
    let name = test.name().to_owned();
    if test.is_bench() {
        return Trial::bench(test.name(), move |is_test| {
            let report = run_process(name, if is_test { "--test" } else { "--bench" })?;
            Ok(measurement(&report))
        });
    }
    Trial::ignorable_test(test.name(), move || match need::skip(&name)? {
        Some(reason) => Ok(Completion::ignored_with(reason)),
        None => run_process(name, "--test").map(|_| Completion::Completed),
    })
}

/// Runs the process of a test, and returns the report of its test harness.
fn run_process(name: String, mode: &str) -> Result<String, Failed> {
    let home = Home::new()?;
    let mut process = in_own_network(&std::env::current_exe()?);
    process.args(["--role", "test", &name, mode]).arg(std::process::id().to_string());
    // A soak draws its seed once, in the runner.
    process.env("INDELIBLE_SEED", scale::seed().to_string());
    home.give_to(&mut process).stdin(Stdio::null());
    let status = durations::record(name, || process.status())?;
    let report = fs::read_to_string(home.path().join(REPORT)).unwrap_or_default();
    if status.success() {
        return Ok(report);
    }
    let findings = fs::read_to_string(home.path().join(FINDINGS)).ok();
    let messages: Vec<&str> = failure(&report).into_iter().chain(findings.as_deref()).collect();
    if messages.is_empty() {
        return Err(format!("its process ended with {status}").into());
    }
    Err(messages.join("\n").into())
}

/// Returns a command that runs the program in a new network namespace, if this user can make one.
fn in_own_network(program: &Path) -> Command {
    static IS_ALLOWED: LazyLock<bool> = LazyLock::new(|| Need::Network.is_met());
    if !*IS_ALLOWED {
        return Command::new(program);
    }
    // On the loopback device, all addresses of the prefix are local.
    let script =
        format!("ip link set lo up && ip address add {FIRST_HOST}/16 dev lo && exec \"$@\"");
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--", "sh", "-c", &script, "sh"]).arg(program).env(OWN_NETWORK, "1");
    unshare
}

/// Returns the message of the failed test in a report.
fn failure(report: &str) -> Option<&str> {
    let (_, rest) = report.split_once(" ----\n")?;
    Some(rest.rsplit_once("\nfailures:\n")?.0.trim_end())
}

/// Parses the line `test NAME ... bench: 1,234 ns/iter (+/- 0)` of a report.
fn measurement(report: &str) -> Option<Measurement> {
    let (number, _) = report.split_once(" bench:")?.1.split_once("ns/iter")?;
    Some(Measurement { avg: number.trim().replace(',', "").parse().ok()?, variance: 0 })
}

/// The role `test`: runs one test on the main thread, and writes the report to a file.
pub(crate) fn test_role(words: &[String]) -> ExitCode {
    let [name, mode, runner] = words else { return ExitCode::FAILURE };
    let home = std::env::home_dir().expect("a home");
    tied::die_with(runner.parse().expect("a process id")).expect("a signal at the runner's end");
    let mut tests = crate::tests();
    tests.retain(|test| test.name() == name);
    assert_eq!(tests.len(), 1, "the number of tests that are called {name}");
    let arguments = Arguments {
        bench: mode == "--bench",
        test_threads: Some(1),
        logfile: Some(home.join(REPORT).display().to_string()),
        color: Some(ColorSetting::Never),
        ..Arguments::default()
    };
    let conclusion = libtest_mimic::run(&arguments, tests);
    let Some(findings) = health::findings() else { return conclusion.exit_code() };
    fs::write(home.join(FINDINGS), findings).expect("a file in the home");
    ExitCode::FAILURE
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("support::isolation::a_process_has_a_home_of_its_own", own_home),
        need::test(
            "support::isolation::a_cluster_has_a_network_of_its_own",
            &[Need::Root, Need::Network],
            own_network,
        ),
    ]
}

/// Fails if a process that a test starts inherits the user's home, or a path into it.
fn own_home() -> Result<(), Failed> {
    let script = "echo \"$HOME\"; echo \"$HISTFILE$XDG_CONFIG_HOME\"";
    let printed = command("sh", "-c").arg(script).run()?.success()?;
    let (home, other_paths) = printed.split_once('\n').ok_or("two lines")?;
    assert!(Path::new(home).starts_with(env!("CARGO_TARGET_TMPDIR")), "{home}");
    assert_eq!(other_paths, "\n");
    Ok(())
}

/// Fails if a test stays in the runner's network, or if its nodes are on a loopback address.
fn own_network() -> Result<(), Failed> {
    let of_runner = format!("/proc/{}/ns/net", std::os::unix::process::parent_id());
    assert_ne!(fs::read_link("/proc/self/ns/net")?, fs::read_link(of_runner)?);
    let cluster = TestCluster::formatted(2)?;
    assert!(cluster.address(NodeId(1)).starts_with("10.1.0.2:"));
    Ok(())
}
