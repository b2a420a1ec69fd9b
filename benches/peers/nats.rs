//! NATS JetStream, over its text protocol: one stream in files, with a replica on each server.
//!
//! A write appends a message to the stream, whereas the other systems overwrite a key.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Outcome;
use super::load::Session;
use super::servers::{Layout, Links, Server, free_ports, retry};

/// The system with `sync_interval: always`.
pub(crate) const SYNCED: &str = "nats-sync";

/// The system with the default, a sync every two minutes. It can lose acknowledged writes.
pub(crate) const UNSYNCED: &str = "nats-nosync";

/// The name of the stream, and its only subject.
const STREAM: &str = "log";

/// The timeout of a management request. Servers without a leader do not answer.
const API_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Nats {
    pub(crate) name: &'static str,
    pub(crate) servers: Vec<Server>,
    /// The ports for clients.
    pub(crate) ports: Vec<u16>,
    _links: Links,
}

/// Starts the servers of [`SYNCED`] or [`UNSYNCED`], and creates the stream.
pub(crate) async fn start(name: &'static str, folder: &Path, layout: Layout) -> Outcome<Nats> {
    let (links, ports) = (Links::new(layout)?, free_ports(layout.nodes)?);
    let sync = if name == SYNCED { ", sync_interval: always" } else { "" };
    let mut servers = Vec::new();
    for (id, port) in ports.iter().enumerate() {
        let folder = std::path::absolute(folder.join(format!("{name}/{id}")))?;
        let (own, public) = (links.own[id], links.public[id]);
        let others = links.public.iter().filter(|port| **port != public);
        let routes: Vec<String> = others.map(|port| format!("nats://127.0.0.1:{port}")).collect();
        let settings = format!(
            "server_name: \"n{id}\"\nlisten: \"127.0.0.1:{port}\"\n\
             jetstream {{ store_dir: {folder:?}{sync} }}\n\
             cluster {{ name: bench, listen: \"127.0.0.1:{own}\", \
             advertise: \"127.0.0.1:{public}\", routes: {routes:?} }}\n"
        );
        std::fs::create_dir_all(&folder)?;
        std::fs::write(folder.join("nats.conf"), settings)?;
        let mut command = Command::new("nats-server");
        command.arg("-c").arg(folder.join("nats.conf"));
        servers.push(Server::start(command, &folder)?);
    }
    let nats = Nats { name, servers, ports, _links: links };
    let stream = json!({
        "name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": layout.nodes,
    });
    let stream = stream.to_string();
    retry(|| nats.manage(0, "CREATE", &stream)).await?;
    retry(|| nats.leader()).await?;
    Ok(nats)
}

impl Nats {
    async fn manage(&self, server: usize, verb: &str, body: &str) -> Outcome<Value> {
        let subject = format!("$JS.API.STREAM.{verb}.{STREAM}");
        let call = async { self.session(server).await?.call(&subject, body.as_bytes()).await };
        Ok(serde_json::from_slice(&timeout(API_TIMEOUT, call).await??)?)
    }

    /// Returns the server that leads the stream.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        let info = self.manage(0, "INFO", "").await?;
        let leader = info["cluster"]["leader"].as_str().and_then(|name| name.strip_prefix('n'));
        Ok(leader.ok_or("no server leads")?.parse()?)
    }

    pub(crate) async fn session(&self, leader: usize) -> Outcome<Caller> {
        Caller::connect(self.ports[leader]).await
    }
}

/// A connection with one request at a time.
pub(crate) struct Caller {
    stream: BufReader<TcpStream>,
    /// The subject for the replies.
    inbox: String,
}

impl Caller {
    pub(crate) async fn connect(port: u16) -> Outcome<Caller> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let inbox = format!("_INBOX.{}", uuid::Uuid::new_v4().simple());
        let options = json!({ "verbose": false, "headers": true, "no_responders": true });
        stream.write_all(format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").as_bytes()).await?;
        Ok(Caller { stream: BufReader::new(stream), inbox })
    }

    /// Publishes a message, and returns the reply of JetStream.
    async fn call(&mut self, subject: &str, body: &[u8]) -> Outcome<Vec<u8>> {
        let mut message = Vec::with_capacity(body.len() + 128);
        write!(message, "PUB {subject} {} {}\r\n", self.inbox, body.len())?;
        message.extend_from_slice(body);
        message.extend_from_slice(b"\r\n");
        self.stream.write_all(&message).await?;
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line).await?;
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("INFO") => (),
                Some("PING") => self.stream.write_all(b"PONG\r\n").await?,
                Some("MSG") => {
                    let length: usize = words.next_back().ok_or("no length")?.parse()?;
                    let mut reply = vec![0; length + "\r\n".len()];
                    self.stream.read_exact(&mut reply).await?;
                    if reply.windows(8).any(|bytes| bytes == b"\"error\":") {
                        return Err(String::from_utf8_lossy(&reply).into());
                    }
                    return Ok(reply);
                }
                // `HMSG` means that the stream has no leader. An empty line ends the connection.
                _ => return Err(format!("NATS answers {line:?}").into()),
            }
        }
    }
}

impl Session for Caller {
    async fn write(&mut self, _key: &str, value: Vec<u8>) -> Outcome<()> {
        self.call(STREAM, &value).await.map(drop)
    }
}
