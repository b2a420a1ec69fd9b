//! Hosts on this machine: network namespaces with their own addresses, connected by one switch.
//!
//! No namespace has a name, so each exists only as long as a process in it. The switch is in the
//! namespace of this process, which was started under `unshare --net`. A `cat` process keeps each
//! host alive until this process closes its input. So everything disappears when this process ends
//! in any way, and no other process ever sees the hosts.
//!
//! A cut is a packet filter rule that drops incoming packets. No connection breaks, and no node is
//! notified.

use std::fs;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Place;
use libtest_mimic::Failed;

use crate::support::{Child, Run, TIMEOUT, command};

/// The port of each node on its host.
pub(super) const PORT: u16 = 7000;

/// The address of this process on the switch.
const TESTER: &str = "10.0.0.254";

/// The hosts, sorted by the nodes that run on them. Dropping this value ends their namespaces.
pub(super) struct Hosts(Vec<Host>);

/// A host, with the process that holds its namespace open.
struct Host {
    id: u16,
    holder: Child,
    address: String,
}

impl Hosts {
    /// Creates this number of hosts, all connected with each other.
    pub(super) fn make(count: u16) -> Result<Hosts, Failed> {
        let above = fs::read_link(format!("/proc/{}/ns/net", parent_id()))?;
        if fs::read_link("/proc/self/ns/net")? == above {
            return Err("not below `unshare --net`: this would change the machine's network".into());
        }
        run("ip link set lo up")?;
        run("ip link add switch type bridge")?;
        run(&format!("ip address add {TESTER}/24 dev switch"))?;
        run("ip link set switch up")?;
        Ok(Hosts((0..count).map(Host::make).collect::<Result<_, _>>()?))
    }

    pub(super) fn places(&self) -> Vec<Place> {
        let place = |host: &Host| Place {
            address: format!("{}:{PORT}", host.address),
            enter: host.enter().split(' ').map(str::to_owned).collect(),
        };
        self.0.iter().map(place).collect()
    }

    /// Drops all packets between hosts for which `is_cut` is true, and no others. The rules of each
    /// host change in one step, beginning with the last host.
    pub(super) fn cut(&self, is_cut: impl Fn(u16, u16) -> bool) -> Result<(), Failed> {
        for to in self.0.iter().rev() {
            let cut = self.0.iter().filter(|from| from.id != to.id && is_cut(from.id, to.id));
            let rule = |from: &Host| format!("-A INPUT -s {} -j DROP\n", from.address);
            to.set_rules(&cut.map(rule).collect::<String>())?;
        }
        Ok(())
    }

    /// Cuts a host off from the tester, in addition to the existing cuts.
    pub(super) fn cut_tester_off(&self, host: u16) -> Result<(), Failed> {
        let host = &self.0[usize::from(host)];
        host.run(&format!("iptables -w -A INPUT -s {TESTER} -j DROP"))?;
        run(&format!("iptables -w -A INPUT -s {} -j DROP", host.address))
    }

    /// Removes all cuts, but drops all packets from one host to the port of another host's node, so
    /// new connections fail too. The node's own connections in the other direction work. If that
    /// way was cut before, it is not open for a single moment.
    pub(super) fn heal_except(&self, from: u16, to: u16) -> Result<(), Failed> {
        let from = &self.0[usize::from(from)].address;
        let rule = format!("-A INPUT -p tcp -s {from} --dport {PORT} -j DROP\n");
        for host in &self.0 {
            host.set_rules(if host.id == to { &rule } else { "" })?;
        }
        run("iptables -w -F INPUT")
    }

    /// Drops this share of all packets at every host and at the tester.
    pub(super) fn lose(&self, share: f64) -> Result<(), Failed> {
        let lossy = "-m statistic --mode random --probability";
        for host in &self.0 {
            host.run(&format!("iptables -w -A INPUT -i eth0 {lossy} {share} -j DROP"))?;
        }
        run(&format!("iptables -w -A INPUT -i switch {lossy} {share} -j DROP"))
    }

    /// Removes all cuts, and returns the number of packets that they dropped.
    pub(super) fn heal(&self) -> Result<u64, Failed> {
        let dropped = self.dropped()?;
        self.0.iter().try_for_each(|host| host.set_rules(""))?;
        run("iptables -w -F INPUT")?;
        Ok(dropped)
    }

    /// Returns the number of packets that the present cuts have dropped.
    pub(super) fn dropped(&self) -> Result<u64, Failed> {
        let mut dropped = 0;
        for enter in self.0.iter().map(Host::enter).chain([String::new()]) {
            let counters = output(&format!("{enter} iptables -w -n -v -x -L INPUT"))?;
            // Each line of a rule begins with packets, bytes and target.
            let rules = counters.lines().map(str::split_whitespace).filter_map(|mut words| {
                let packets = words.next()?.parse::<u64>().ok()?;
                (words.nth(1)? == "DROP").then_some(packets)
            });
            dropped += rules.sum::<u64>();
        }
        Ok(dropped)
    }
}

impl Host {
    fn make(id: u16) -> Result<Host, Failed> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--", "cat"]).stdin(Stdio::piped()).stdout(Stdio::null());
        let address = format!("10.0.0.{}", id + 1);
        let mut host = Host { id, holder: unshare.start()?, address };
        host.wait()?;
        let (holder, address) = (host.holder.id(), &host.address);
        run(&format!("ip link add port{id} type veth peer name eth0 netns {holder}"))?;
        run(&format!("ip link set port{id} master switch up"))?;
        host.run("ip link set lo up")?;
        host.run(&format!("ip address add {address}/24 dev eth0"))?;
        host.run("ip link set eth0 up")?;
        Ok(host)
    }

    /// Waits until the `cat` process has left the test's namespace and entered its own.
    fn wait(&mut self) -> Result<(), Failed> {
        let (own, until) = (fs::read_link("/proc/self/ns/net")?, Instant::now() + TIMEOUT);
        while fs::read_link(self.namespace()).map_or(true, |namespace| namespace == own) {
            if self.holder.try_wait()?.is_some() || Instant::now() > until {
                return Err("unshare makes no network namespace".into());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }

    fn namespace(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.holder.id()).into()
    }

    /// Returns the words to put before a command line so that it runs on this host.
    fn enter(&self) -> String {
        format!("nsenter --net={} --", self.namespace().display())
    }

    fn run(&self, words: &str) -> Result<(), Failed> {
        run(&format!("{} {words}", self.enter()))
    }

    /// Replaces all rules of the packet filter in one step.
    fn set_rules(&self, rules: &str) -> Result<(), Failed> {
        let table = format!("*filter\n{rules}COMMIT\n");
        feed(&format!("{} iptables-restore -w", self.enter()), &table).map(drop)
    }
}

fn run(words: &str) -> Result<(), Failed> {
    output(words).map(drop)
}

fn output(words: &str) -> Result<String, Failed> {
    feed(words, "")
}

/// Runs a command line with this input, and returns its output.
fn feed(words: &str, input: &str) -> Result<String, Failed> {
    let (program, rest) = words.trim().split_once(' ').ok_or("a program and its arguments")?;
    command(program, rest).env("PATH", path()).run_with(input)?.success()
}

/// Returns the PATH of this process, with the folders in which Debian keeps programs for root.
fn path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}
