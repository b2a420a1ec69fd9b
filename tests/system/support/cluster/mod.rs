//! The cluster of a test: a [`LocalCluster`] with commands, waits, and nodes that the test starts
//! itself.
//!
//! A cluster has the shape that the manual recommends: mutual TLS, the service `all`, and addresses
//! outside 127.x where the test has [its own network](super::isolation). A test about another shape
//! says so with [`only`], [`TestCluster::plaintext`] or [`TestCluster::by_addresses`].

pub(crate) mod health;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use indelible::cluster::{Cluster, Service};
use indelible::internals::tools::local::{LocalCluster, Options, Place, Ports};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::certificates::{self, Certificates};
use super::processes::Process;
use super::{Child, Output, PROGRAM, Run, TIMEOUT, exit, indelible, isolation, test, until};

/// The number of log lines that a failure quotes.
const LOG_TAIL_LINES: usize = 20;

/// Returns options for a cluster that runs the program under test, with stores on a real disk.
pub(crate) fn options(nodes: u16) -> Options {
    Options {
        nodes,
        data: env!("CARGO_TARGET_TMPDIR").into(),
        keep: false,
        program: (*PROGRAM).into(),
        allow_faults: false,
        commit: Default::default(),
        log: "info".to_owned(),
    }
}

/// Returns the shape of a cluster that runs this service alone.
pub(crate) fn only(service: Service) -> impl Fn(Cluster) -> Cluster {
    move |cluster| Cluster { name: cluster.short_name().to_owned(), service, ..cluster }
}

/// A cluster of processes in a temporary folder, with all methods of [`LocalCluster`]. Dropping
/// this value runs the final checks, kills the nodes and removes the folder.
pub(crate) struct TestCluster {
    local: LocalCluster,
    /// The flag that names the cluster in commands.
    pub(crate) flag: String,
    /// `None` in a cluster without TLS.
    certificates: Option<Certificates>,
    /// `None` if the test has chosen the addresses.
    ports: Option<Ports>,
    /// The present address of each node that has moved.
    moved_to: BTreeMap<NodeId, String>,
    /// Whether the test has started a node with [`TestCluster::spawn`].
    has_spawned: Cell<bool>,
    expected: health::Expected,
}

impl TestCluster {
    /// Starts a cluster whose nodes have these flags, and waits until it is ready.
    pub(crate) async fn running(nodes: u16, flags: &[&str]) -> Result<TestCluster, Failed> {
        TestCluster::running_as(nodes, flags, |cluster| cluster).await
    }

    /// Like [`TestCluster::running`]. `shape` changes the cluster file.
    pub(crate) async fn running_as(
        nodes: u16,
        flags: &[&str],
        shape: impl FnOnce(Cluster) -> Cluster,
    ) -> Result<TestCluster, Failed> {
        let mut cluster = TestCluster::new(options(nodes), shape)?;
        cluster.set_flags(flags);
        cluster.up().await?;
        Ok(cluster)
    }

    /// Creates a cluster, and starts none of its nodes.
    pub(crate) fn formatted(nodes: u16) -> Result<TestCluster, Failed> {
        TestCluster::new(options(nodes), |cluster| cluster)
    }

    /// Returns a cluster of three without stores, whose nodes start with these flags.
    pub(crate) fn without_stores(flags: &[&str]) -> Result<TestCluster, Failed> {
        let mut cluster = TestCluster::formatted(3)?;
        for node in (0..3).map(NodeId) {
            cluster.wipe(node)?;
            cluster.set_flags_of(node, flags);
        }
        Ok(cluster)
    }

    /// Like [`TestCluster::running`], for a test that names slots. With `all`, the supervisor of
    /// polls writes to the log, too.
    pub(crate) async fn chat_alone(nodes: u16, flags: &[&str]) -> Result<TestCluster, Failed> {
        TestCluster::running_as(nodes, flags, only(Service::Chat)).await
    }

    /// Like [`TestCluster::formatted`], with any options. `shape` changes the cluster file.
    pub(crate) fn new(
        options: Options,
        shape: impl FnOnce(Cluster) -> Cluster,
    ) -> Result<TestCluster, Failed> {
        TestCluster::wrapped(options, |_| Vec::new(), shape)
    }

    /// Like [`TestCluster::new`]. `enter` returns the words before the command of each node.
    pub(crate) fn wrapped(
        options: Options,
        enter: impl Fn(u16) -> Vec<String>,
        shape: impl FnOnce(Cluster) -> Cluster,
    ) -> Result<TestCluster, Failed> {
        let ports = Ports::reserve(options.nodes.into())?;
        let place = |node: u16| Place {
            address: format!("{}:{}", isolation::host(NodeId(node)), ports.port(node.into())),
            enter: enter(node),
        };
        let places = (0..options.nodes).map(place).collect();
        let mut cluster = TestCluster::at(options, places, shape)?;
        cluster.ports = Some(ports);
        Ok(cluster)
    }

    /// Like [`TestCluster::new`], with the nodes at these places.
    pub(crate) fn at(
        options: Options,
        mut places: Vec<Place>,
        shape: impl FnOnce(Cluster) -> Cluster,
    ) -> Result<TestCluster, Failed> {
        let certificates = Certificates::new();
        for (node, place) in (0..).map(NodeId).zip(&mut places) {
            // A variable, and no flag, because tests replace the flags of nodes.
            let folder = certificates.folder_of(node);
            let variable = format!("{}={}", certificates::VARIABLE, folder.display());
            place.enter.splice(..0, ["env".to_owned(), variable]);
        }
        let all = |cluster| shape(lower_case(cluster).with_all_services());
        let local = LocalCluster::format_at(options, places, all)?;
        certificates::name_admin(&local.cluster_file())?;
        certificates.install(local.cluster(), &local.cluster_file())?;
        Ok(TestCluster::of(local, Some(certificates)))
    }

    /// Creates a cluster without TLS on the loopback address. It runs the chat alone, unless `shape`
    /// selects other services.
    pub(crate) fn plaintext(
        options: Options,
        shape: impl FnOnce(Cluster) -> Cluster,
    ) -> Result<TestCluster, Failed> {
        let local = LocalCluster::format_as(options, |cluster| shape(lower_case(cluster)))?;
        Ok(TestCluster::of(local, None))
    }

    /// Like [`TestCluster::plaintext`], but commands name the cluster by its addresses alone. Without
    /// a cluster file, it has the default name and service, and could have no admin.
    pub(crate) fn by_addresses(nodes: u16) -> Result<TestCluster, Failed> {
        let default_name = |cluster| Cluster { name: "room".to_owned(), ..cluster };
        let mut cluster = TestCluster::plaintext(options(nodes), default_name)?;
        let addresses: Vec<&str> = cluster.cluster().nodes.iter().map(|it| &*it.address).collect();
        cluster.flag = format!("--replicas={}", addresses.join(","));
        Ok(cluster)
    }

    fn of(local: LocalCluster, certificates: Option<Certificates>) -> TestCluster {
        TestCluster {
            flag: format!("--cluster-file={}", local.cluster_file().display()),
            local,
            certificates,
            ports: None,
            moved_to: BTreeMap::new(),
            has_spawned: Cell::new(false),
            expected: health::Expected::default(),
        }
    }

    /// Like [`LocalCluster::set_election`], but the file keeps its admin.
    pub(crate) fn set_election(&mut self, election: Duration) -> Result<(), Failed> {
        self.local.set_election(election)?;
        self.name_admin()
    }

    /// Like [`LocalCluster::set_witness`], but the file keeps its admin.
    pub(crate) fn set_witness(&mut self, node: NodeId) -> Result<(), Failed> {
        self.local.set_witness(node)?;
        self.name_admin()
    }

    /// Like [`LocalCluster::list_places`], but the file keeps its admin.
    pub(crate) fn list_places(&mut self) -> Result<(), Failed> {
        self.local.list_places()?;
        self.name_admin()
    }

    fn name_admin(&self) -> Result<(), Failed> {
        match self.certificates {
            Some(_) => certificates::name_admin(&self.cluster_file()),
            None => Ok(()),
        }
    }

    /// Like [`LocalCluster::relocate`], but the node stays on its host.
    pub(crate) fn relocate(&mut self, node: NodeId) -> Result<(), Failed> {
        let Some(ports) = &self.ports else { return Ok(self.local.relocate(node)?) };
        let is_taken = |address: &String| {
            self.moved_to.values().any(|taken| taken == address)
                || self.cluster().nodes.iter().any(|member| member.address == *address)
        };
        let mut all = ports.others().map(|port| format!("{}:{port}", isolation::host(node)));
        let address = all.find(|address| !is_taken(address)).ok_or("no port to move to")?;
        drop(all);
        self.moved_to.insert(node, address.clone());
        self.local.set_address(node, address);
        Ok(())
    }

    /// Starts all nodes that do not run, and waits until the cluster is ready.
    pub(crate) async fn up(&mut self) -> Result<(), Failed> {
        self.start_all()?;
        Ok(self.ready(TIMEOUT).await?)
    }

    /// Starts nodes that were killed, and waits until they answer.
    pub(crate) async fn restart(&mut self, nodes: &[NodeId]) -> Result<(), Failed> {
        nodes.iter().try_for_each(|node| self.start(*node))?;
        for node in nodes {
            self.answers(*node, TIMEOUT).await?;
        }
        Ok(())
    }

    /// Like [`TestCluster::up`], but makes node 0 the leader, whichever node wins the first election.
    pub(crate) async fn up_led_by_first(&mut self) -> Result<(), Failed> {
        self.up_after_first().await?;
        until("node 0 leads", async || {
            if self.wait_for_leader().await? == NodeId(0) {
                return Ok(true);
            }
            self.when_available("handover --to=0").await?.success()?;
            self.ready(TIMEOUT).await?;
            Ok(false)
        })
        .await
    }

    /// Like [`TestCluster::up`], for a test that needs the first view, which only node 0 can lead.
    /// The others wait for that node for one election timeout, so the test must set a long one.
    pub(crate) async fn up_in_first_view(&mut self) -> Result<(), Failed> {
        self.up_after_first().await?;
        assert_eq!(self.wait_for_leader().await?, NodeId(0), "the first leader");
        Ok(())
    }

    /// Like [`TestCluster::up`], but the others start only once node 0 answers.
    async fn up_after_first(&mut self) -> Result<(), Failed> {
        self.start(NodeId(0))?;
        self.answers(NodeId(0), TIMEOUT).await?;
        self.up().await
    }

    /// Returns the path of a file in the folder of the cluster.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    pub(crate) fn address(&self, node: NodeId) -> &str {
        &self.cluster().nodes[usize::from(node.0)].address
    }

    /// Returns a command that runs in the cluster's folder, without the flag that selects the
    /// cluster. The stores in that folder are `node-0`, `node-1` and so on.
    pub(crate) fn offline(&self, line: &str) -> Command {
        let mut command = indelible(line);
        command.current_dir(self.folder());
        if self.certificates.is_none() {
            command.env_remove(certificates::VARIABLE);
        }
        command
    }

    /// Like [`TestCluster::offline`], with the flag that selects the cluster.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.offline(line);
        command.arg(&self.flag);
        command
    }

    /// Like [`TestCluster::command`], with the store and the certificate of a node. The node need not be a member.
    pub(crate) fn on_store(&self, node: NodeId, line: &str) -> Command {
        let mut command = self.command(line);
        self.as_node(node, &mut command).arg("--store").arg(self.store(node));
        command
    }

    /// Gives a command the certificate of a node, in place of that of the admin.
    pub(crate) fn as_node<'c>(&self, node: NodeId, command: &'c mut Command) -> &'c mut Command {
        match &self.certificates {
            Some(all) => command.env(certificates::VARIABLE, all.issue(self.cluster(), node)),
            None => command.env_remove(certificates::VARIABLE),
        }
    }

    /// Gives this process the certificate of a node, for a test that runs that node itself.
    pub(crate) fn install_certificate(&self, node: NodeId) -> Result<(), Failed> {
        let folder = self.certificates.as_ref().ok_or("no TLS")?.folder_of(node);
        Ok(certificates::install(&folder, self.cluster(), &self.cluster_file())?)
    }

    /// Returns the command that runs a node, with these flags only.
    pub(crate) fn node(&self, node: NodeId, flags: &str) -> Command {
        self.on_store(node, &format!("node --id={} {flags}", node.0))
    }

    /// Starts a command that runs a node, and appends its standard error to the log of that node.
    /// The caller owns the process: methods such as `kill` and `is_alive` do not see it.
    pub(crate) fn spawn(&self, node: NodeId, command: &mut Command) -> Result<Child, Failed> {
        self.has_spawned.set(true);
        let log = self.store(node).with_extension("log");
        // The node restarts, which its log need not show.
        if log.exists() {
            self.expect_faults();
        }
        self.as_node(node, command)
            .stderr(File::options().create(true).append(true).open(log)?)
            .start_tied()
    }

    /// Runs a command, and retries while its exit status says that the cluster is unavailable.
    pub(crate) async fn when_available(&self, line: &str) -> Result<Output, Failed> {
        let mut last = String::new();
        let ended = until(line, async || {
            let output = self.command(line).run_async().await?;
            last.clone_from(&output.err);
            Ok((output.status != exit::UNAVAILABLE).then_some(output))
        });
        ended.await.map_err(|failed| format!("{failed:?}: {last}").into())
    }

    /// Sends lines as `ann`, and returns the whole chat after they are decided.
    pub(crate) fn send(&self, lines: &str) -> Result<String, Failed> {
        self.command("chat --name=ann --wait=60s").run_with(lines)?.success()
    }

    /// Waits until `status` shows one cluster id for all members, and returns it.
    pub(crate) async fn wait_for_id(&self) -> Result<String, Failed> {
        until("all members have the id", async || {
            Ok(shared_id(&self.command("status --json").run_async().await?))
        })
        .await
    }

    /// Replaces the cluster by a new one with the same name and addresses.
    pub(crate) async fn create_again(&mut self) -> Result<(), Failed> {
        let nodes: Vec<NodeId> = self.cluster().nodes.iter().map(|member| member.id).collect();
        self.kill_all(&nodes);
        for node in nodes {
            self.wipe(node)?;
            self.on_store(node, &format!("format --id={} --ballast=0 --majority", node.0))
                .run()?
                .success()?;
        }
        self.up().await
    }

    /// Waits until a node leads, and returns its id.
    pub(crate) async fn wait_for_leader(&mut self) -> Result<NodeId, Failed> {
        until("a node leads", async || Ok(self.leader().await)).await
    }

    /// Waits until a node is a voter. Fails if the node exits.
    pub(crate) async fn wait_for_vote(&mut self, node: NodeId) -> Result<(), Failed> {
        let votes = until("the node votes", async || {
            if !self.is_alive(node) {
                return Err("the node has ended".into());
            }
            Ok(self.status(node).await.is_some_and(|status| status.votes))
        });
        votes.await.map_err(|failed| self.with_log(node, &failed))
    }

    /// Waits until a node exits. Returns its exit status and the last line of its log.
    pub(crate) async fn wait_for_exit(&mut self, node: NodeId) -> Result<(i32, String), Failed> {
        let ended = until("the node ends", async || Ok(self.ended(node))).await;
        let status = ended.map_err(|failed| self.with_log(node, &failed))?;
        let line = self.log(node).lines().last().unwrap_or_default().to_owned();
        Ok((status.code().ok_or("the node was killed")?, line))
    }

    /// Waits until the log of a node has this text.
    pub(crate) async fn wait_for_log(&self, node: NodeId, text: &str) -> Result<(), Failed> {
        let what = format!("the node logs {text:?}");
        let logged = until(&what, async || Ok(self.log(node).contains(text))).await;
        logged.map_err(|failed| self.with_log(node, &failed))
    }

    /// Like [`LocalCluster::stop`], but returns only when the node can no longer send a message.
    pub(crate) fn stop(&mut self, node: NodeId) {
        LocalCluster::stop(self, node);
        let Some(process) = self.process_id(node).and_then(Process::of) else { return };
        let deadline = Instant::now() + TIMEOUT;
        while process.is_alive() && !process.are_all_threads_stopped() {
            assert!(Instant::now() < deadline, "node {} still runs after SIGSTOP", node.0);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Stops a node with SIGTERM, and checks that it exits with status 0.
    pub(crate) async fn shut_down(&mut self, node: NodeId) -> Result<(), Failed> {
        self.terminate(node);
        match self.wait_for_exit(node).await? {
            (0, _) => Ok(()),
            (status, _) => Err(self.with_log(node, &format!("exit status {status}").into())),
        }
    }

    /// Adds the end of a node's log to a failure.
    pub(crate) fn with_log(&self, node: NodeId, failed: &Failed) -> Failed {
        let log = self.log(node);
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("{}\nthe log of node {}:\n{tail}", failed.message().unwrap_or(""), node.0).into()
    }
}

/// Returns the tests of this module.
pub(crate) fn tests() -> Vec<Trial> {
    vec![test("support::cluster::node_0_leads_even_if_it_starts_late", late_first)]
}

/// Fails if `up_led_by_first` relies on the first election.
async fn late_first() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    [NodeId(1), NodeId(2)].into_iter().try_for_each(|node| cluster.start(node))?;
    cluster.wait_for_leader().await?;
    cluster.up_led_by_first().await?;
    cluster.wait_for_log(NodeId(0), "this node became the leader in view").await
}

/// Returns the cluster id in the output of `status --json`, if all members have it.
fn shared_id(status: &Output) -> Option<String> {
    let rows = status.json();
    let id = rows[0]["cluster_id"].as_str()?;
    rows.as_array()?.iter().all(|row| row["cluster_id"] == id).then(|| id.to_owned())
}

/// Names in certificates have lower case.
fn lower_case(cluster: Cluster) -> Cluster {
    Cluster { name: cluster.name.to_lowercase(), ..cluster }
}

impl Deref for TestCluster {
    type Target = LocalCluster;

    fn deref(&self) -> &LocalCluster {
        &self.local
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.local
    }
}
