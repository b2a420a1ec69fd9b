//! etcd 3, over gRPC.
//!
//! The few protobuf fields that this takes are written by hand.

use std::path::Path;
use std::process::Command;

use bytes::{BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};

use self::Field::{Data, Number};
use super::Outcome;
use super::api::{Api, VALUE};
use super::load::{Reader, Session};
use super::servers::{Layout, Links, Server, free_ports, retry};
use super::tls::{CLIENT, Dialer};

pub(crate) struct Etcd {
    pub(crate) servers: Vec<Server>,
    /// The ports for clients.
    pub(crate) ports: Vec<u16>,
    pub(crate) dialer: Dialer,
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
            let Ok(status) = self.status(member).await else { continue };
            // StatusResponse: 1 header, of which 2 is the member's id; 4 the leader's id.
            let own = field(&status, 1).and_then(|header| number(field(header, 2)?));
            if own.is_some() && own == field(&status, 4).and_then(number) {
                return Ok(member);
            }
        }
        Err("no member leads".into())
    }

    /// Returns the revision of the last write that a member has applied.
    pub(crate) async fn revision(&self, member: usize) -> Outcome<u64> {
        let status = self.status(member).await?;
        // StatusResponse: 1 header, of which 3 is the revision.
        Ok(field(&status, 1).and_then(|header| number(field(header, 3)?)).ok_or("no revision")?)
    }

    async fn status(&self, member: usize) -> Outcome<Bytes> {
        self.session(member).await?.call("/etcdserverpb.Maintenance/Status", &[]).await
    }

    pub(crate) async fn session(&self, member: usize) -> Outcome<Caller> {
        Caller::connect(self.dialer.clone(), self.ports[member]).await
    }
}

/// A connection with one call at a time.
pub(crate) struct Caller {
    requests: SendRequest<Bytes>,
    address: String,
    /// The key of the lock that this client holds.
    lock_key: Vec<u8>,
    lease: u64,
    watch: Option<(SendStream<Bytes>, RecvStream)>,
}

impl Caller {
    pub(crate) async fn connect(dialer: Dialer, port: u16) -> Outcome<Caller> {
        let (requests, connection) = h2::client::handshake(dialer.connect(port).await?).await?;
        tokio::spawn(connection);
        let address = format!("{}://127.0.0.1:{port}", dialer.scheme());
        Ok(Caller { requests, address, lock_key: Vec::new(), lease: 0, watch: None })
    }

    async fn send(
        &self,
        method: &str,
        fields: &[Field<'_>],
        is_last: bool,
    ) -> Outcome<(ResponseFuture, SendStream<Bytes>)> {
        let message = encode(fields);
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
        body.send_data(framed.freeze(), is_last)?;
        Ok((response, body))
    }

    /// Makes a unary call and returns the response message.
    async fn call(&self, method: &str, fields: &[Field<'_>]) -> Outcome<Bytes> {
        let (response, _) = self.send(method, fields, true).await?;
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

/// Its request has the fields 1 key, and 2 value.
const PUT: &str = "/etcdserverpb.KV/Put";

/// Its request has the fields 1 key, and 2 end of the range. It is linearizable by default.
const RANGE: &str = "/etcdserverpb.KV/Range";

impl Session for Caller {
    async fn write(&mut self, key: &str, value: Vec<u8>) -> Outcome<()> {
        self.call(PUT, &[Data(1, key.as_bytes()), Data(2, &value)]).await.map(drop)
    }
}

impl Reader for Caller {
    async fn read(&mut self, key: &str) -> Outcome<Bytes> {
        let range = self.call(RANGE, &[Data(1, key.as_bytes())]).await?;
        // RangeResponse: 2 pairs, of which 5 is the value.
        let value = field(&range, 2).and_then(|pair| field(pair, 5)).ok_or("no value")?;
        Ok(range.slice_ref(value))
    }
}

impl Api for Caller {
    async fn get(&mut self, key: &str) -> Outcome<u64> {
        let range = self.call(RANGE, &[Data(1, key.as_bytes())]).await?;
        // RangeResponse: 2 pairs, of which 3 is the revision of the last write.
        Ok(field(&range, 2).and_then(|pair| number(field(pair, 3)?)).ok_or("no value")?)
    }

    async fn scan(&mut self, prefix: &str) -> Outcome<usize> {
        let end = format!("{prefix}~");
        Ok(self.call(RANGE, &[Data(1, prefix.as_bytes()), Data(2, end.as_bytes())]).await?.len())
    }

    async fn put(&mut self, key: &str, version: Option<u64>) -> Outcome<bool> {
        let put = [Data(1, key.as_bytes()), Data(2, VALUE)];
        let Some(version) = version else { return self.call(PUT, &put).await.map(|_| true) };
        // Compare: 2 target (the last write), 3 key, 6 revision. RequestOp: 2 put.
        let compare = encode(&[Number(2, 2), Data(3, key.as_bytes()), Number(6, version)]);
        let then = encode(&[Data(2, &encode(&put))]);
        let done = self.call("/etcdserverpb.KV/Txn", &[Data(1, &compare), Data(2, &then)]).await?;
        Ok(field(&done, 2).is_some())
    }

    async fn lock(&mut self, name: &str) -> Outcome<()> {
        if self.lease == 0 {
            let lease = self.call("/etcdserverpb.Lease/LeaseGrant", &[Number(1, 3600)]).await?;
            self.lease = field(&lease, 2).and_then(number).ok_or("no lease")?;
        }
        let request = [Data(1, name.as_bytes()), Number(2, self.lease)];
        let grant = self.call("/v3lockpb.Lock/Lock", &request).await?;
        self.lock_key = field(&grant, 2).ok_or("no key")?.into();
        Ok(())
    }

    async fn unlock(&mut self) -> Outcome<()> {
        self.call("/v3lockpb.Lock/Unlock", &[Data(1, &self.lock_key)]).await.map(drop)
    }

    async fn watch(&mut self, key: &str, is_lock: bool) -> Outcome<()> {
        // The keys of a lock have its name as their prefix.
        let end = if is_lock { format!("{key}~") } else { String::new() };
        let range = encode(&[Data(1, key.as_bytes()), Data(2, end.as_bytes())]);
        let (response, requests) =
            self.send("/etcdserverpb.Watch/Watch", &[Data(1, &range)], false).await?;
        self.watch = Some((requests, response.await?.into_body()));
        // The first message confirms the watch.
        self.event().await
    }

    async fn event(&mut self) -> Outcome<()> {
        let (_, events) = self.watch.as_mut().ok_or("no watch")?;
        let event = events.data().await.ok_or("the watch has ended")??;
        Ok(events.flow_control().release_capacity(event.len())?)
    }
}

/// A field of a message, with its number.
enum Field<'a> {
    Number(u8, u64),
    Data(u8, &'a [u8]),
}

fn encode(fields: &[Field<'_>]) -> BytesMut {
    let mut message = BytesMut::with_capacity(512);
    for field in fields {
        let (tag, varint, data) = match *field {
            Number(number, value) => (number << 3, value, &[][..]),
            Data(number, data) => (number << 3 | 2, data.len() as u64, data),
        };
        message.put_u8(tag);
        put_varint(&mut message, varint);
        message.put(data);
    }
    message
}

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
