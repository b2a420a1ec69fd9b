//! Tests of host names: name servers that do not answer, and a machine whose own name resolves to
//! 127.0.1.1.
//!
//! Each trial runs in its own network and mount namespaces, with its own `/etc/hosts` and
//! `/etc/resolv.conf`, so that no query leaves it. The tests fail if a lookup runs on a thread of
//! the runtime, or if a member listens only at the first address of its name.

use std::fs;
use std::net::{Ipv4Addr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use libtest_mimic::{Failed, Trial};

use crate::history::PROGRAM;
use crate::need::{Need, trial};
use crate::processes::Process;
use crate::{run, scale};

/// The tools and rights that the trials need.
const NEEDS: &[Need] = &[
    Need::Root,
    Need::Program("unshare"),
    Need::Program("ip"),
    Need::Program("mount"),
    Need::Network,
];

pub(crate) const ROLES: &[(&str, crate::Role)] = &[("names", role)];

pub(crate) fn trials() -> Vec<Trial> {
    vec![trial(
        "names::processes_end_while_name_servers_are_away_and_own_names_work",
        NEEDS,
        || {
            let _beside = scale::beside();
            let data = run::data()?;
            let mut unshare = Command::new("unshare");
            unshare.args(["--net", "--mount", "--"]).arg(std::env::current_exe()?);
            let done = unshare.args(["--role", "names"]).arg(data.path()).output()?;
            let said = String::from_utf8_lossy(&done.stderr).into_owned();
            if done.status.success() {
                Ok(())
            } else {
                Err(format!("{}: {said}", done.status).into())
            }
        },
    )]
}

const PORT: u16 = 7000;

const PATIENCE: Duration = Duration::from_secs(20);

fn role(words: &[String]) -> ExitCode {
    let played = match words {
        [folder] => play(Path::new(folder)),
        _ => Err("a folder, please".into()),
    };
    match played {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => {
            eprintln!("{}", failed.message().unwrap_or("failed"));
            ExitCode::FAILURE
        }
    }
}

fn play(folder: &Path) -> Result<(), Failed> {
    let own = format!("/proc/{}/ns/net", std::os::unix::process::parent_id());
    assert_ne!(fs::read_link("/proc/self/ns/net")?, fs::read_link(own)?, "not below `unshare`");
    succeed(&["ip", "link", "set", "lo", "up"])?;
    cover("/etc/hosts", folder, "127.0.0.1 localhost\n127.0.1.1 anna\n")?;
    cover("/etc/resolv.conf", folder, "nameserver 127.0.0.1\noptions timeout:30 attempts:2\n")?;
    // This name server never answers.
    let _silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 53))?;
    let blocked = std::thread::spawn(|| ("bert.example", 1).to_socket_addrs().map(drop));
    let program = PROGRAM;
    let replicas = format!("--replicas=anna:{PORT},bert.example:{PORT},carl.example:{PORT}");
    let store = format!("--store={}", folder.join("store").display());
    succeed(&[program, "format", "--id=0", "--ballast=0", &replicas, &store])?;
    let mut node = Command::new(program);
    node.args(["node", "--id=0", &replicas, &store]).stdin(Stdio::null());
    let mut node = Ending(node.spawn()?);
    // Other machines may connect to any address of this machine. A node that listened only at
    // 127.0.1.1 would refuse this connection.
    let until = Instant::now() + PATIENCE;
    while TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)).is_err() {
        assert!(Instant::now() < until, "the node listens where nobody else can call");
        std::thread::sleep(Duration::from_millis(20));
    }
    // After this time the node is looking up the other members.
    std::thread::sleep(Duration::from_millis(500));
    Process::of(node.0.id()).ok_or("the node is gone")?.signal(rustix::process::Signal::TERM);
    let status = node.0.wait()?;
    assert!(status.success(), "the node ended with {status}");
    let status =
        Command::new(program).args(["status", &replicas]).stderr(Stdio::null()).output()?;
    assert_eq!(status.status.code(), Some(69), "{status:?}");
    // This lookup began before theirs, and lasts a minute.
    assert!(!blocked.is_finished(), "the node or `status` has waited for its lookups");
    Ok(())
}

/// A process that is killed when this value is dropped.
struct Ending(Child);

impl Drop for Ending {
    fn drop(&mut self) {
        let _ended_before = self.0.kill();
        let _reaped_before = self.0.wait();
    }
}

/// Mounts a file over another, in this mount namespace only.
fn cover(path: &str, folder: &Path, text: &str) -> Result<(), Failed> {
    let name = Path::new(path).file_name().ok_or("a file")?;
    let own: PathBuf = folder.join(name);
    fs::write(&own, text)?;
    succeed(&["mount", "--bind", &own.display().to_string(), path])
}

fn succeed(words: &[&str]) -> Result<(), Failed> {
    let path = format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default());
    let done = Command::new(words[0]).args(&words[1..]).env("PATH", path).output()?;
    if done.status.success() { Ok(()) } else { Err(format!("{words:?}: {done:?}").into()) }
}
