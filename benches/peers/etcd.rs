//! etcd 3, over gRPC: `KV.Put`, `KV.Range`, and `Maintenance.Status` to find the leader.
//!
//! The few protobuf fields that this takes are written by hand.

use std::path::Path;
use std::process::Command;

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;

use super::Outcome;
use super::load::{Reader, Session};
use super::servers::{Layout, Links, Server, free_ports, retry};
use super::tls::{CLIENT, Dialer};

pub(crate) struct Etcd {
    pub(crate) servers: Vec<Server>,
    /// The ports for clients.
    pub(crate) ports: Vec<u16>,
    dialer: Dialer,
    _links: Links,
}

/// Starts members with the defaults that they come with.
pub(crate) async fn start(folder: &Path, layout: Layout) -> Outcome<Etcd> {
    let (links, ports) = (Links::new(layout)?, free_ports(layout.nodes)?);
    let authority = layout.authority(&folder.join("etcd"))?;
    let dialer = match &authority {
        Some(authority) => Dialer::with_certificate(&authority.issue(CLIENT)?)?,
        None => Dialer::default(),
    };
    let url = |port: u16| format!("{}://127.0.0.1:{port}", dialer.scheme());
    let peers = links.public.iter().enumerate().map(|(at, port)| format!("m{at}={}", url(*port)));
    let (peers, mut servers) = (peers.collect::<Vec<_>>().join(","), Vec::new());
    for (member, port) in ports.iter().enumerate() {
        let (client, folder) = (url(*port), folder.join(format!("etcd/{member}")));
        let mut command = Command::new("etcd");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        // Nothing is compacted in a run, and the default quota would end it.
        command.args(["--log-level", "error", "--quota-backend-bytes", "8589934592"]);
        command.args(["--name", &format!("m{member}"), "--data-dir"]).arg(folder.join("data"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &url(links.own[member])]);
        command.args(["--initial-advertise-peer-urls", &url(links.public[member])]);
        command.args(["--initial-cluster", &peers]);
        if let Some(authority) = &authority {
            let certs = authority.issue(&format!("m{member}"))?;
            for side in ["--", "--peer-"] {
                command.arg(format!("{side}client-cert-auth"));
                command.arg(format!("{side}trusted-ca-file")).arg(certs.join("ca.crt"));
                command.arg(format!("{side}cert-file")).arg(certs.join("tls.crt"));
                command.arg(format!("{side}key-file")).arg(certs.join("tls.key"));
            }
        }
        servers.push(Server::start(command, &folder)?);
    }
    let etcd = Etcd { servers, ports, dialer, _links: links };
    retry(|| etcd.leader()).await?;
    Ok(etcd)
}

impl Etcd {
    /// Returns the member that reports itself as leader.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        for member in 0..self.ports.len() {
            let Ok(mut caller) = self.session(member).await else { continue };
            let status = caller.call("/etcdserverpb.Maintenance/Status", BytesMut::new()).await;
            let Ok(status) = status else { continue };
            // StatusResponse: 1 header, of which 2 is the member's id; 4 the leader's id.
            let own = field(&status, 1).and_then(|header| number(field(header, 2)?));
            if own.is_some() && own == field(&status, 4).and_then(number) {
                return Ok(member);
            }
        }
        Err("no member leads".into())
    }

    pub(crate) async fn session(&self, member: usize) -> Outcome<Caller> {
        Caller::connect(self.dialer.clone(), self.ports[member]).await
    }
}

/// A connection with one call at a time.
pub(crate) struct Caller {
    requests: SendRequest<Bytes>,
    address: String,
    key: String,
}

impl Caller {
    pub(crate) async fn connect(dialer: Dialer, port: u16) -> Outcome<Caller> {
        let (requests, connection) = h2::client::handshake(dialer.connect(port).await?).await?;
        tokio::spawn(connection);
        let address = format!("{}://127.0.0.1:{port}", dialer.scheme());
        Ok(Caller { requests, address, key: uuid::Uuid::new_v4().to_string() })
    }

    /// Makes a unary call and returns the response message.
    async fn call(&mut self, method: &str, message: BytesMut) -> Outcome<Bytes> {
        let request = http::Request::post(format!("{}{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut ready = self.requests.clone().ready().await?;
        let (response, mut body) = ready.send_request(request, false)?;
        let mut framed = BytesMut::with_capacity(5 + message.len());
        framed.put_u8(0);
        framed.put_u32(message.len() as u32);
        framed.put(message);
        body.send_data(framed.freeze(), true)?;
        let response = response.await?;
        let early = response.headers().get("grpc-status").cloned();
        let mut answer = BytesMut::new();
        let mut body = response.into_body();
        while let Some(data) = body.data().await {
            let data = data?;
            body.flow_control().release_capacity(data.len())?;
            answer.put(data);
        }
        let trailers = body.trailers().await?;
        let status = early.or_else(|| trailers?.get("grpc-status").cloned());
        if status.as_ref().is_none_or(|status| status != "0") || answer.len() < 5 {
            return Err(format!("gRPC status {status:?}").into());
        }
        Ok(answer.freeze().slice(5..))
    }
}

impl Session for Caller {
    async fn write(&mut self, value: Vec<u8>) -> Outcome<()> {
        let mut put = BytesMut::with_capacity(value.len() + self.key.len() + 8);
        // PutRequest: 1 key, 2 value.
        for (number, bytes) in [(1, self.key.as_bytes()), (2, &value)] {
            put.put_u8(number << 3 | LENGTH_DELIMITED);
            put_varint(&mut put, bytes.len() as u64);
            put.put(bytes);
        }
        self.call("/etcdserverpb.KV/Put", put).await.map(drop)
    }
}

impl Reader for Caller {
    async fn read(&mut self) -> Outcome<()> {
        // RangeRequest: 1 key. It is linearizable by default.
        let mut range = BytesMut::new();
        range.put_u8(1 << 3 | LENGTH_DELIMITED);
        put_varint(&mut range, self.key.len() as u64);
        range.put(self.key.as_bytes());
        self.call("/etcdserverpb.KV/Range", range).await.map(drop)
    }
}

const LENGTH_DELIMITED: u8 = 2;

fn put_varint(to: &mut BytesMut, mut value: u64) {
    while value > 0x7f {
        to.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    to.put_u8(value as u8);
}

fn take_varint(from: &mut &[u8]) -> Option<u64> {
    let length = from.iter().position(|byte| byte & 0x80 == 0)? + 1;
    let (bytes, rest) = from.split_at(length);
    *from = rest;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// The bytes of the first field with this number: a varint's own, or the content of the others.
fn field(mut message: &[u8], wanted: u64) -> Option<&[u8]> {
    while !message.is_empty() {
        let key = take_varint(&mut message)?;
        let before = message;
        let length = match key & 7 {
            0 => {
                take_varint(&mut message)?;
                before.len() - message.len()
            }
            1 => 8,
            5 => 4,
            _ => take_varint(&mut message)? as usize,
        };
        let from = if key & 7 == 0 { before } else { message };
        let content = from.get(..length)?;
        if key >> 3 == wanted {
            return Some(content);
        }
        message = &from[length..];
    }
    None
}

fn number(mut varint: &[u8]) -> Option<u64> {
    take_varint(&mut varint)
}
