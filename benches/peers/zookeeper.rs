//! ZooKeeper 3, over its own protocol: a key is a znode, accessed with `setData` and `getData`.

use std::path::Path;
use std::process::Command;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::Outcome;
use super::load::{Reader, Session};
use super::servers::{Layout, Links, Server, free_ports, retry};
use super::tls::{CLIENT, Dialer, Stream};

/// Where Debian's package `libzookeeper-java` has it.
const JAR: &str = "/usr/share/java/zookeeper.jar";

/// The parts of Netty that TLS needs, and that the manifest of [`JAR`] does not list.
const NETTY_JARS: &str = "/usr/share/java/netty-codec.jar:/usr/share/java/netty-resolver.jar:\
                          /usr/share/java/netty-transport-native-unix-common.jar";

const CREATE: i32 = 1;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;

/// The error code for a znode that does not exist.
const NO_NODE: ErrorCode = ErrorCode(-101);

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("ZooKeeper's error {0}")]
struct ErrorCode(i32);

pub(crate) struct ZooKeeper {
    pub(crate) servers: Vec<Server>,
    /// The ports for clients.
    pub(crate) ports: Vec<u16>,
    /// The ports for `srvr`, which have no TLS. Without TLS, they are also those for clients.
    plain_ports: Vec<u16>,
    pub(crate) dialer: Dialer,
    _links: Links,
}

/// Starts servers with the defaults that they come with.
pub(crate) async fn start(folder: &Path, layout: Layout) -> Outcome<ZooKeeper> {
    if !Path::new(JAR).exists() {
        return Err(format!("{JAR} is missing (Debian: libzookeeper-java)").into());
    }
    let (folder, links) = (folder.join("zookeeper"), Links::new(layout)?);
    let (plain_ports, elections) = (free_ports(layout.nodes)?, free_ports(layout.nodes)?);
    let authority = layout.authority(&folder)?;
    let (dialer, ports) = match &authority {
        Some(it) => (Dialer::with_certificate(&it.issue(CLIENT)?)?, free_ports(layout.nodes)?),
        None => (Dialer::default(), plain_ports.clone()),
    };
    let mut servers = Vec::new();
    for (id, port) in plain_ports.iter().enumerate() {
        let mut members = String::new();
        for (member, election) in elections.iter().enumerate() {
            let port = if member == id { links.own[member] } else { links.public[member] };
            members += &format!("server.{member}=127.0.0.1:{port}:{election}\n");
        }
        let (own, data) = (folder.join(id.to_string()), folder.join(format!("{id}/data")));
        std::fs::create_dir_all(&data)?;
        std::fs::write(data.join("myid"), id.to_string())?;
        let mut settings = format!(
            "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n\
             4lw.commands.whitelist=srvr\ndataDir={}\nclientPort={port}\n\
             clientPortAddress=127.0.0.1\n{members}",
            std::path::absolute(&data)?.display()
        );
        if let Some(authority) = &authority {
            settings += &tls_settings(ports[id], &authority.issue(&format!("server-{id}"))?);
        }
        std::fs::write(own.join("zoo.cfg"), settings)?;
        let mut command = Command::new("java");
        command.arg("-cp").arg(format!("{JAR}:{NETTY_JARS}"));
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(own.join("zoo.cfg"));
        servers.push(Server::start(command, &own)?);
    }
    let zookeeper = ZooKeeper { servers, ports, plain_ports, dialer, _links: links };
    // The parent of all keys.
    retry(async || zookeeper.session(zookeeper.leader().await?).await?.create("bench", b"").await)
        .await?;
    Ok(zookeeper)
}

/// Returns the settings for mutual TLS at this port for clients, and between the servers.
fn tls_settings(port: u16, certs: &Path) -> String {
    let certs = certs.display();
    let mut settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\nsslQuorum=true\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n"
    );
    for side in ["ssl", "ssl.quorum"] {
        settings += &format!(
            "{side}.keyStore.location={certs}/tls.pem\n{side}.keyStore.type=PEM\n\
             {side}.trustStore.location={certs}/ca.crt\n{side}.trustStore.type=PEM\n\
             {side}.clientAuth=need\n{side}.protocol=TLSv1.3\n{side}.enabledProtocols=TLSv1.3\n\
             {side}.ciphersuites=TLS_AES_128_GCM_SHA256\n"
        );
    }
    settings
}

impl ZooKeeper {
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        for member in 0..self.plain_ports.len() {
            if self.status(member).await.is_ok_and(|status| status.contains("Mode: leader")) {
                return Ok(member);
            }
        }
        Err("no server leads".into())
    }

    /// Returns the id of the last transaction that a server has applied.
    pub(crate) async fn last_transaction(&self, member: usize) -> Outcome<u64> {
        let status = self.status(member).await?;
        let zxid = status.lines().find_map(|line| line.strip_prefix("Zxid: 0x"));
        Ok(u64::from_str_radix(zxid.ok_or("the server is not serving")?, 16)?)
    }

    async fn status(&self, member: usize) -> Outcome<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.plain_ports[member])).await?;
        stream.write_all(b"srvr").await?;
        let mut status = String::new();
        stream.read_to_string(&mut status).await?;
        Ok(status)
    }

    pub(crate) async fn session(&self, leader: usize) -> Outcome<Caller> {
        Caller::connect(self.dialer.clone(), self.ports[leader]).await
    }
}

/// A session with one call at a time.
pub(crate) struct Caller {
    stream: BufReader<Box<dyn Stream>>,
    last: i32,
}

impl Caller {
    pub(crate) async fn connect(dialer: Dialer, port: u16) -> Outcome<Caller> {
        let stream = BufReader::new(dialer.connect(port).await?);
        let mut caller = Caller { stream, last: 0 };
        // ConnectRequest: protocol, last zxid, time-out, session, password.
        let mut connect = BytesMut::new();
        connect.put_i32(0);
        connect.put_i64(0);
        connect.put_i32(30_000);
        connect.put_i64(0);
        put_bytes(&mut connect, &[0; 16]);
        caller.exchange(&connect).await?;
        Ok(caller)
    }

    async fn create(&mut self, key: &str, value: &[u8]) -> Outcome<()> {
        // CreateRequest: path, data, access rules (all may do all), flags.
        let mut create = BytesMut::new();
        put_path(&mut create, key);
        put_bytes(&mut create, value);
        create.put_i32(1);
        create.put_i32(31);
        put_bytes(&mut create, b"world");
        put_bytes(&mut create, b"anyone");
        create.put_i32(0);
        self.call(CREATE, &create).await.map(drop)
    }

    /// Calls an operation, and returns the answer after its header: the call's number, a zxid, and
    /// an error code.
    async fn call(&mut self, operation: i32, request: &[u8]) -> Outcome<Bytes> {
        self.last = self.last.wrapping_add(1) & i32::MAX;
        let mut message = BytesMut::with_capacity(8 + request.len());
        message.put_i32(self.last);
        message.put_i32(operation);
        message.put(request);
        let mut answer = self.exchange(&message).await?;
        if answer.len() < 16 || answer.get_i32() != self.last {
            return Err("an answer to another call".into());
        }
        answer.advance(8);
        match answer.get_i32() {
            0 => Ok(answer),
            code => Err(ErrorCode(code).into()),
        }
    }

    async fn exchange(&mut self, message: &[u8]) -> Outcome<Bytes> {
        let mut framed = BytesMut::with_capacity(4 + message.len());
        put_bytes(&mut framed, message);
        self.stream.write_all(&framed).await?;
        self.stream.flush().await?;
        let length = self.stream.read_i32().await?;
        let mut answer = vec![0; usize::try_from(length)?];
        self.stream.read_exact(&mut answer).await?;
        Ok(answer.into())
    }
}

impl Session for Caller {
    async fn write(&mut self, key: &str, value: Vec<u8>) -> Outcome<()> {
        // SetDataRequest: path, data, any version.
        let mut set = BytesMut::with_capacity(value.len() + key.len() + 13);
        put_path(&mut set, key);
        put_bytes(&mut set, &value);
        set.put_i32(-1);
        match self.call(SET_DATA, &set).await {
            // This happens once for each key, during the warm-up.
            Err(error) if error.downcast_ref() == Some(&NO_NODE) => self.create(key, &value).await,
            outcome => outcome.map(drop),
        }
    }
}

impl Reader for Caller {
    /// The server answers from its own state, so the read is not linearizable.
    async fn read(&mut self, key: &str) -> Outcome<Bytes> {
        // GetDataRequest: path, no watch.
        let mut get = BytesMut::new();
        put_path(&mut get, key);
        get.put_u8(0);
        // GetDataResponse: data, metadata.
        let mut answer = self.call(GET_DATA, &get).await?;
        let length = usize::try_from(answer.try_get_i32()?)?;
        Ok(answer.slice_ref(answer.get(..length).ok_or("a short answer")?))
    }
}

fn put_path(to: &mut BytesMut, key: &str) {
    to.put_i32(1 + key.len() as i32);
    to.put_u8(b'/');
    to.put(key.as_bytes());
}

fn put_bytes(to: &mut BytesMut, bytes: &[u8]) {
    to.put_i32(bytes.len() as i32);
    to.put(bytes);
}
