//! Indelible with the service `all`, over its own protocol.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use indelible::client::{Probe, new_id};
use indelible::internals::cluster::Access;
use indelible::internals::net::session_id;
use indelible::internals::paxos::{Request, RequestNumber};
use indelible::internals::services::kv;
use indelible::internals::wire::Outcome::Applied;
use indelible::internals::wire::{FromNode, Greeting, Hello, Introduction, ToNode, frame, hello};
use indelible::net::tls::{self, Mode, Tls};
use indelible::paxos::{ClientId, NodeId};
use indelible::services::kv::KvClient;
use indelible::{Cluster, NodeStatus, Role};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use super::Outcome;
use super::load::{Reader, Session};
use super::servers::{self, Layout, Links, Server, retry};
use super::tls::{CLIENT, Dialer, Stream};

/// The name of this build with `--commit sled`.
pub(crate) const SLED: &str = "indelible-sled";

pub(crate) struct Ours {
    pub(crate) name: &'static str,
    pub(crate) servers: Vec<Server>,
    program: PathBuf,
    file: PathBuf,
    cluster: Cluster,
    links: Links,
    dialer: Dialer,
}

/// The program built from this source tree, or the one in `INDELIBLE_PROGRAM`.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("INDELIBLE_PROGRAM").map_or(env!("CARGO_BIN_EXE_indelible").into(), Into::into)
}

/// Starts nodes of this program with their defaults. `adjust` may change the command of each.
pub(crate) async fn start(
    name: &'static str,
    program: &Path,
    folder: &Path,
    layout: Layout,
    adjust: impl Fn(usize, &mut Command),
) -> Outcome<Ours> {
    let (folder, links) = (folder.join(name), Links::new(layout)?);
    let addresses: Vec<String> = links.public.iter().map(|port| address(*port)).collect();
    // This process has one certificate for each cluster name, also after that cluster has ended.
    let cluster = Cluster::from_addresses(&format!("{name}-{}", links.own[0]), &addresses)?;
    let (cluster, file) = (cluster.with_all_services(), folder.join("cluster.toml"));
    std::fs::create_dir_all(&folder)?;
    cluster.write(&file)?;
    let (authority, mut dialer) = (layout.authority(&folder)?, Dialer::default());
    if let Some(authority) = &authority {
        // With TLS, only admins may write keys.
        std::fs::write(&file, format!("{}\n[tls]\nadmins = [\"{CLIENT}\"]\n", cluster.to_toml()))?;
        let certs = authority.issue(CLIENT)?;
        tls::install(&cluster, Tls::read(Mode::Require, &certs, &cluster, None)?);
        dialer = Dialer::with_certificate(&certs)?;
    }
    let program = program.to_owned();
    let mut ours = Ours { name, servers: Vec::new(), program, file, cluster, links, dialer };
    for node in 0..layout.nodes {
        let own = |verb| {
            let mut command = ours.command(verb);
            command.arg(format!("--id={node}")).arg("--store").arg(folder.join(format!("s{node}")));
            command
        };
        servers::output(&mut own("format"))?;
        let mut command = own("node");
        if let Some(authority) = &authority {
            let access = Access::of(&ours.cluster);
            command.arg("--certs").arg(authority.issue(&access.name_of(NodeId(node as u16)))?);
        }
        adjust(node, command.arg("--listen").arg(address(ours.links.own[node])));
        ours.servers.push(Server::start(command, &folder.join(node.to_string()))?);
    }
    for node in 0..layout.nodes {
        let votes = async || ours.status(node).await?.votes.ok_or("no vote".into());
        retry(votes).await?;
    }
    retry(|| ours.leader()).await?;
    Ok(ours)
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

impl Ours {
    /// A command of the program, for this cluster.
    pub(crate) fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(verb).arg("-f").arg(&self.file);
        command
    }

    /// Starts a gateway that reaches the nodes without delay, and returns it with its port.
    pub(crate) fn start_gateway(&self) -> Outcome<(Server, u16)> {
        let mut near = self.cluster.clone();
        for (member, port) in near.nodes.iter_mut().zip(&self.links.own) {
            member.address = address(*port);
        }
        let file = self.file.with_file_name("near.toml");
        near.write(&file)?;
        let port = servers::free_ports(1)?[0];
        let mut command = Command::new(&self.program);
        command.arg("web").arg(file).args(["--api", &address(port), "--api-streams=1000"]);
        Ok((Server::start(command, &self.file.with_file_name("gateway"))?, port))
    }

    pub(crate) async fn status(&self, node: usize) -> Outcome<NodeStatus> {
        let (address, cluster) = (address(self.links.own[node]), self.cluster.identity());
        Ok(Probe::dial(&address, &cluster, Duration::from_secs(5)).await?.status().await?)
    }

    pub(crate) async fn leader(&self) -> Outcome<usize> {
        for node in 0..self.servers.len() {
            if self.status(node).await.is_ok_and(|status| status.role == Role::Leader) {
                return Ok(node);
            }
        }
        Err("nobody leads".into())
    }

    /// A session over a connection to the leader.
    pub(crate) async fn session(&self, leader: usize) -> Outcome<Caller> {
        let stream = BufReader::new(self.dialer.connect(self.links.own[leader]).await?);
        let cluster = self.cluster.identity();
        let client = session_id(&cluster, new_id());
        let hello = Hello::new(&cluster, hello::Caller::Client { client });
        let mut caller = Caller { stream, leader: NodeId(leader as u16), client, last: 0 };
        caller.send(frame::framed(&hello)).await?;
        match frame::open(&caller.frame().await?)? {
            Greeting::Welcome { .. } => (),
            refusal => return Err(format!("{refusal:?}").into()),
        }
        caller.send(frame::framed(&Introduction::own(None))).await?;
        let _: Introduction = frame::open(&caller.frame().await?)?;
        Ok(caller)
    }

    /// A session of the client library, which finds the next leader by itself.
    pub(crate) fn roaming(&self) -> Outcome<KvClient> {
        Ok(KvClient::open(&self.cluster, Duration::from_secs(15))?)
    }
}

/// A session with one request at a time.
pub(crate) struct Caller {
    stream: BufReader<Box<dyn Stream>>,
    leader: NodeId,
    client: ClientId,
    last: u64,
}

impl Caller {
    async fn send(&mut self, frame: Bytes) -> Outcome<()> {
        self.stream.write_all(&frame).await?;
        Ok(self.stream.flush().await?)
    }

    async fn frame(&mut self) -> Outcome<Vec<u8>> {
        let mut frame = vec![0; self.stream.read_u32().await? as usize];
        self.stream.read_exact(&mut frame).await?;
        Ok(frame)
    }

    /// Receives a message. Fails if the node stops leading, because it may then never answer.
    async fn receive(&mut self) -> Outcome<FromNode> {
        match frame::open(&self.frame().await?)? {
            FromNode::Leader(leader) if leader != Some(self.leader) => {
                Err("the leader has stepped down".into())
            }
            message => Ok(message),
        }
    }
}

impl Session for Caller {
    async fn write(&mut self, key: &str, value: Vec<u8>) -> Outcome<()> {
        self.last += 1;
        let (client, number) = (self.client, RequestNumber(self.last));
        let body = kv::put(key, value.into());
        let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body };
        self.send(frame::framed(&ToNode::Request(request))).await?;
        loop {
            match self.receive().await? {
                FromNode::Reply { outcome, .. } => {
                    // The reply is empty, unless the service has rejected the write.
                    let is_stored = matches!(&outcome, Applied(reply) if reply.is_empty());
                    return if is_stored { Ok(()) } else { Err(format!("{outcome:?}").into()) };
                }
                FromNode::Rejected { why, .. } => return Err(format!("{why:?}").into()),
                _ => {}
            }
        }
    }
}

impl Reader for Caller {
    async fn read(&mut self, key: &str) -> Outcome<Bytes> {
        self.last += 1;
        let body = kv::get(key);
        let query = ToNode::Query { id: self.last, body };
        self.send(frame::framed(&query)).await?;
        loop {
            if let FromNode::Answer { result, .. } = self.receive().await? {
                let answer = result.map_err(|why| format!("{why:?}"))?;
                return Ok(kv::value(&answer).ok_or("the answer has no value")?);
            }
        }
    }
}

impl Session for KvClient {
    async fn write(&mut self, key: &str, value: Vec<u8>) -> Outcome<()> {
        self.put(key, str::from_utf8(&value)?).await?;
        Ok(())
    }
}
