//! Requirements of tests: tools, privileges, or an optimized build.
//!
//! A test with an unmet requirement is skipped, and the run ends with a summary of the reasons.
//! With `INDELIBLE_TESTS=all` the test fails instead. CI sets this variable, because nobody would
//! notice a skip there.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{LazyLock, Mutex};

use libtest_mimic::{Failed, Trial};

use super::control_groups::ControlGroups;
use super::home::Home;
use super::released::{self, Release};
use super::{Run, command, exit, indelible, scale};

/// Flags for Chromium. The resolver rule restricts the browser to the loopback address. File access
/// lets a test page inspect the page under test.
pub(crate) const BROWSER_FLAGS: [&str; 10] = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--allow-file-access-from-files",
];

/// The folder in which `.ci/deps` installs the programs of Kubernetes.
pub(crate) const KUBERNETES: &str = "/usr/local/lib/kubernetes/bin";

/// A requirement of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A program on the PATH, or in the folders where Debian keeps programs for root. Programs that
    /// every Linux has, such as `sh` and `tar`, are not listed.
    Program(&'static str),
    /// The program of a release, which `make` builds from the git history.
    Released(&'static Release),
    /// A file that `make tools` installs, at this path.
    Tool(&'static str),
    /// Root privileges.
    Root,
    /// Loop devices, to make a file system in a file.
    Loop,
    /// FUSE, with the headers of its library.
    Fuse,
    /// A container with its own process ids and its own `/proc`. If none can be created, the tests
    /// already run in a container.
    Container,
    /// Writable control groups, which most containers lack.
    ControlGroups,
    /// Network namespaces with configurable interfaces. In a container even user 0 may lack this
    /// right.
    Network,
    /// Chromium, and the right to start it, which some containers refuse.
    Browser,
    /// Docker Compose 2 or later. No engine is needed.
    Compose,
    /// The control plane of Kubernetes, and kubectl, in [`KUBERNETES`].
    Kubernetes,
    /// An optimized build of the binary under test, which the full tier provides.
    OptimizedBuild,
    /// Seccomp user notification, without which `demo power` exits with status 69.
    SeccompListener,
}

impl Need {
    pub(crate) fn is_met(self) -> bool {
        static BROWSER_STARTS: LazyLock<bool> =
            LazyLock::new(|| page("data:text/html,here").is_ok_and(|page| page.contains("here")));
        let succeeds = |command: &mut Command| {
            command.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
        };
        match self {
            Need::Program(name) => on_path(name),
            Need::Released(release) => release.is_built(),
            Need::Tool(path) => Path::new(path).exists(),
            Need::Root => rustix::process::geteuid().is_root(),
            Need::Loop => Path::new("/dev/loop-control").exists(),
            Need::Fuse => {
                ["/dev/fuse", "/usr/include/fuse3/fuse.h"].iter().all(|it| Path::new(it).exists())
            }
            Need::Container => succeeds(&mut container("true")),
            Need::ControlGroups => ControlGroups::create(&[]).is_ok(),
            Need::Network => {
                succeeds(Command::new("unshare").args(["--net", "ip", "link", "set", "lo", "up"]))
            }
            Need::Browser => *BROWSER_STARTS,
            Need::Compose => compose("").is_some(),
            Need::Kubernetes => {
                ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl"]
                    .iter()
                    .all(|program| Path::new(KUBERNETES).join(program).is_file())
            }
            Need::OptimizedBuild => scale::is_optimized(),
            Need::SeccompListener => !is_power_demo_unavailable(),
        }
    }

    /// Names the requirement, and the way to meet it.
    fn description(self) -> String {
        const INSTALL: &str = "on Debian, run `.ci/deps` as root";
        const HOST: &str = "run the tests outside of a container";
        let (what, remedy) = match self {
            Need::Program(name) => (name, INSTALL),
            Need::Released(_) => ("the previous release", "run `make released`"),
            Need::Tool(_) => ("packages from npm", "run `make tools`"),
            Need::Root => ("root", "run the tests as root"),
            Need::Loop => ("loop devices", HOST),
            Need::Fuse => ("/dev/fuse and libfuse3-dev", INSTALL),
            Need::Container => ("process namespaces", HOST),
            Need::ControlGroups => ("writable control groups", HOST),
            Need::Network => ("network namespaces", HOST),
            Need::Browser => ("a chromium that starts", INSTALL),
            Need::Compose => ("Docker Compose 2", INSTALL),
            Need::Kubernetes => ("Kubernetes", "install micromamba, and run `.ci/deps` as root"),
            Need::OptimizedBuild => ("an optimized build", "run `make test COUNTS=full`"),
            Need::SeccompListener => {
                ("seccomp user notification", "run `indelible demo power` for the reason")
            }
        };
        format!("{what} ({remedy})")
    }

    /// Whether the test may be skipped even with `INDELIBLE_TESTS=all`. A source tree without its
    /// history cannot build the previous release, and a container may refuse others within it,
    /// have read-only control groups, or lack FUSE.
    fn is_optional(self) -> bool {
        matches!(self, Need::Released(_) | Need::Container | Need::ControlGroups | Need::Fuse)
    }
}

/// Returns whether `demo power` reports that it cannot run here. Its output is a closed pipe, so it
/// otherwise exits at its first line, before it creates a cluster.
fn is_power_demo_unavailable() -> bool {
    let Ok((reader, writer)) = std::io::pipe() else { return false };
    drop(reader);
    let output = indelible("demo power").stdout(writer).run();
    output.is_ok_and(|output| output.status == exit::UNAVAILABLE)
}

/// Returns a command that runs the program as the first process of a container. The program's
/// session is outside the container.
pub(crate) fn container(program: &str) -> Command {
    let mut unshare = super::command("unshare", "--pid --fork --mount-proc --");
    unshare.arg(program);
    unshare
}

/// Returns a command of Docker Compose 2 or later, which is a plugin or a program of its own.
pub(crate) fn compose(line: &str) -> Option<Command> {
    static FOUND: LazyLock<Option<(&str, &str)>> = LazyLock::new(|| {
        // A plugin in the user's home does not count, because no test would find it there.
        let home = Home::new().ok()?;
        [("docker", "compose"), ("docker-compose", "")].into_iter().find(|(program, word)| {
            let mut version = command(program, &format!("{word} version --short"));
            let version = home.give_to(&mut version).run();
            version.is_ok_and(|it| it.status == 0 && !it.out.starts_with("1."))
        })
    });
    FOUND.map(|(program, word)| command(program, &format!("{word} {line}")))
}

/// Opens this address in Chromium, and returns the page as it is after its scripts have run.
pub(crate) fn page(address: &str) -> std::io::Result<String> {
    let (home, profile) = (Home::new()?, tempfile::tempdir()?);
    let mut browser = Command::new("timeout");
    home.give_to(&mut browser);
    browser.args(["240", "chromium", "--dump-dom"]).args(BROWSER_FLAGS);
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    let output = browser.arg(address).stderr(Stdio::null()).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The requirements of each test, by its name. The runner checks them, and not the process of the
/// test, because a check such as the start of Chromium is too slow to repeat.
static NEEDS: Mutex<BTreeMap<String, Vec<Need>>> = Mutex::new(BTreeMap::new());

/// The first unmet requirement of each test that was skipped.
static SKIPPED: Mutex<Vec<Need>> = Mutex::new(Vec::new());

/// Returns a test that runs only if all `needs` are met.
pub(crate) fn test(
    name: &str,
    needs: &[Need],
    runner: impl FnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    NEEDS.lock().expect("no holder panics").insert(name.to_owned(), needs.to_vec());
    Trial::test(name, runner)
}

/// Returns the requirements of the test with this name.
pub(super) fn of(name: &str) -> Vec<Need> {
    NEEDS.lock().expect("no holder panics").get(name).cloned().unwrap_or_default()
}

/// Returns the reason why the test with this name is skipped, and counts it for the summary.
pub(super) fn skip(name: &str) -> Result<Option<String>, Failed> {
    let all = std::env::var_os("INDELIBLE_TESTS").is_some_and(|tests| tests == "all");
    let Some(need) = reason_to_skip(&of(name), all)? else { return Ok(None) };
    SKIPPED.lock().expect("no holder panics").push(need);
    Ok(Some(format!("needs {}", need.description())))
}

/// Returns the first unmet requirement. Fails if `all` tests must run, unless it is optional.
fn reason_to_skip(needs: &[Need], all: bool) -> Result<Option<Need>, Failed> {
    match needs.iter().copied().find(|need| !need.is_met()) {
        Some(need) if all && !need.is_optional() => {
            Err(format!("INDELIBLE_TESTS=all, but this test needs {}", need.description()).into())
        }
        unmet => Ok(unmet),
    }
}

/// Returns the number of tests that were skipped so far, and a line for each reason.
pub(crate) fn skipped() -> String {
    summary(&SKIPPED.lock().expect("no holder panics"))
}

fn summary(skipped: &[Need]) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    for need in skipped {
        *counts.entry(need.description()).or_default() += 1;
    }
    let lines = counts.iter().map(|(what, count)| {
        format!("{count:>4} {} {what}\n", if *count == 1 { "needs" } else { "need" })
    });
    format!("skipped tests: {}\n{}", skipped.len(), lines.collect::<String>())
}

fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let for_root = ["/usr/sbin", "/sbin"].map(Into::into);
    std::env::split_paths(&path).chain(for_root).any(|folder| folder.join(program).is_file())
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    const ABSENT: Need = Need::Program("no-such-program");
    vec![
        Trial::test("support::need::a_missing_tool_is_noticed", || {
            assert!(Need::Program("sh").is_met() && !ABSENT.is_met());
            Ok(())
        }),
        Trial::test("support::need::a_skip_is_a_failure_where_all_is_asked", || {
            let present = Need::Program("sh");
            let unbuilt = Release { program: "/no/such/program", ..*released::newest() };
            let optional = Need::Released(Box::leak(Box::new(unbuilt)));
            assert!(reason_to_skip(&[present, ABSENT], true).is_err());
            assert_eq!(reason_to_skip(&[present, ABSENT], false)?, Some(ABSENT));
            assert_eq!(reason_to_skip(&[present], true)?, None);
            assert_eq!(reason_to_skip(&[optional], true)?, Some(optional));
            Ok(())
        }),
        Trial::test("support::need::skips_are_counted_by_reason", || {
            let expected = "skipped tests: 3
   2 need root (run the tests as root)
   1 needs xz (on Debian, run `.ci/deps` as root)
";
            assert_eq!(summary(&[Need::Root, Need::Program("xz"), Need::Root]), expected);
            assert_eq!(summary(&[]), "skipped tests: 0\n");
            Ok(())
        }),
    ]
}
