//! Indelible, as `indelible bench --local 3` starts it, over its own protocol.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use indelible::client::{Client, new_id};
use indelible::paxos::{ClientId, NodeId, Request, RequestNumber};
use indelible::services::chat::Message;
use indelible::tools::local::{Options, Rig};
use indelible::wire::client::{FromNode, ToNode};
use indelible::wire::frame;
use indelible::wire::hello::{self, Greeting, Hello};
use indelible::wire::introduction::Introduction;
use indelible::wire::protocol::NEWEST;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::Outcome;
use super::load::Session;

pub(crate) struct Ours {
    pub(crate) name: &'static str,
    pub(crate) rig: Rig,
}

/// Starts three nodes of this program: of today's sources, or of another build to compare it with.
pub(crate) async fn start(name: &'static str, program: &Path) -> Outcome<Ours> {
    let data = std::env::var_os("INDELIBLE_BENCH_DIR").unwrap_or_else(|| "target".into());
    let mut rig = Rig::format(Options {
        nodes: 3,
        data: data.into(),
        keep: false,
        program: program.into(),
        allow_faults: false,
        log: "error".to_owned(),
    })?;
    rig.start_all()?;
    rig.ready(Duration::from_secs(30)).await?;
    Ok(Ours { name, rig })
}

impl Ours {
    pub(crate) fn processes(&self) -> Vec<u32> {
        (0..3).filter_map(|node| self.rig.process_id(NodeId(node))).collect()
    }

    /// The address of the leader.
    pub(crate) async fn leader(&mut self) -> Outcome<String> {
        let leader = self.rig.leader().await.ok_or("nobody leads")?;
        Ok(self.rig.cluster().member(leader).ok_or("no member")?.address.clone())
    }

    /// A session over a connection to the leader.
    pub(crate) async fn session(&self, leader: &str) -> Outcome<Caller> {
        let stream = TcpStream::connect(leader).await?;
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        let client = new_id();
        let (cluster, caller) = (self.rig.cluster().identity(), hello::Caller::Client { client });
        let hello = Hello::new(&cluster, caller).speaking(NEWEST);
        stream.write_all(&frame::framed(&hello)).await?;
        let mut caller = Caller { stream, client, last: 0 };
        match frame::open(&caller.frame().await?)? {
            Greeting::Welcome { .. } => (),
            refusal => return Err(format!("{refusal:?}").into()),
        }
        caller.stream.write_all(&frame::framed(&Introduction::own(None))).await?;
        caller.frame().await?;
        Ok(caller)
    }

    /// A session of the client library, which finds the next leader by itself.
    pub(crate) async fn roaming(&self) -> Outcome<Client> {
        let mut client = Client::connect(self.rig.cluster());
        client.write(b"begin".to_vec()).await?;
        Ok(client)
    }
}

/// A session with one request at a time.
pub(crate) struct Caller {
    stream: BufReader<TcpStream>,
    client: ClientId,
    last: u64,
}

impl Caller {
    async fn frame(&mut self) -> Outcome<Vec<u8>> {
        let mut frame = vec![0; self.stream.read_u32().await? as usize];
        self.stream.read_exact(&mut frame).await?;
        Ok(frame)
    }
}

impl Session for Caller {
    async fn write(&mut self, value: Vec<u8>) -> Outcome<()> {
        self.last += 1;
        let (client, number) = (self.client, RequestNumber(self.last));
        let body = message(value);
        let request = Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body };
        self.stream.write_all(&frame::framed(&ToNode::Request(request))).await?;
        loop {
            match frame::open(&self.frame().await?)? {
                FromNode::Reply { number, .. } if number.0 == self.last => return Ok(()),
                FromNode::Rejected { why, .. } => return Err(format!("{why:?}").into()),
                _ => {}
            }
        }
    }
}

impl Session for Client {
    async fn write(&mut self, value: Vec<u8>) -> Outcome<()> {
        self.submit(message(value)).await?.reply().await?;
        Ok(())
    }
}

fn message(text: Vec<u8>) -> Bytes {
    Message { sender: Bytes::from_static(b"bench"), text: text.into() }.encode()
}
