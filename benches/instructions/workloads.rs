//! The workloads whose instructions are counted, and the clients that generate them.

use bytes::Bytes;
use futures_util::future::try_join_all;
use indelible::Cluster;
use indelible::client::{Client, Options, new_id};
use indelible::internals::services::ServiceMessage;
use indelible::services::kv::KvClient;
use indelible::services::lock::{Ask, Mode, Said};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::support::{self, Outcome, TIMEOUT};

/// The number of operations of a workload, which its clients share equally.
pub(crate) const OPERATIONS: usize = 3200;

/// The number of keys in a small data set.
const FEW_KEYS: usize = 64;

/// The number of puts in flight while the keys are stored.
const PUTS_IN_FLIGHT: usize = 64;

/// The maximum number of keys in a cluster.
const KEYS_MAX: usize = 10_000;

/// The cluster that serves a workload.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Setup {
    /// Mutual TLS, and this commit mode.
    Native(&'static str),
    /// No TLS, the default commit mode, and a gateway.
    Gateway,
}

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Chat,
    /// Acquires a lock, and releases it.
    Lock,
    Put,
    Get,
}

#[derive(Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) setup: Setup,
    operation: Operation,
    /// The size of each message or value.
    bytes: usize,
    keys: usize,
}

/// Returns all workloads. Those with the same setup are adjacent, because they share a cluster.
/// The maximum number of keys comes last, because the keys stay.
pub(crate) fn all() -> impl Iterator<Item = Workload> {
    use Operation::{Chat, Get, Lock, Put};
    let (tail, sled) = (Setup::Native("tail"), Setup::Native("sled"));
    [
        ("chat/256", tail, Chat, 256, 0),
        ("chat/4KiB", tail, Chat, 4096, 0),
        ("lock", tail, Lock, 0, 0),
        ("put/256", tail, Put, 256, FEW_KEYS),
        ("get/256", tail, Get, 256, FEW_KEYS),
        ("put/4KiB", tail, Put, 4096, FEW_KEYS),
        ("get/4KiB", tail, Get, 4096, FEW_KEYS),
        ("put/all-keys", tail, Put, 256, KEYS_MAX),
        ("get/all-keys", tail, Get, 256, KEYS_MAX),
        ("sled-chat/256", sled, Chat, 256, 0),
        ("sled-chat/4KiB", sled, Chat, 4096, 0),
        ("http-put/256", Setup::Gateway, Put, 256, FEW_KEYS),
        ("http-get/256", Setup::Gateway, Get, 256, FEW_KEYS),
        ("http-put/4KiB", Setup::Gateway, Put, 4096, FEW_KEYS),
        ("http-get/4KiB", Setup::Gateway, Get, 4096, FEW_KEYS),
        ("http-put/all-keys", Setup::Gateway, Put, 256, KEYS_MAX),
        ("http-get/all-keys", Setup::Gateway, Get, 256, KEYS_MAX),
    ]
    .into_iter()
    .map(|(name, setup, operation, bytes, keys)| Workload {
        name,
        setup,
        operation,
        bytes,
        keys,
    })
}

/// One client of a workload.
pub(crate) struct Caller {
    workload: Workload,
    number: usize,
    value: String,
    connection: Connection,
}

enum Connection {
    Chat(Client),
    Lock(Client),
    Keys(KvClient),
    Http(BufReader<TcpStream>),
}

fn key(number: usize) -> String {
    format!("bench/{number}")
}

impl Workload {
    /// The number of clients. Each has its own connection, and sends one request at a time. In
    /// valgrind, more clients with large values would wait so long that their retry timers expire.
    fn clients(self) -> usize {
        if self.bytes > 256 { 16 } else { 64 }
    }

    /// Writes each key once.
    pub(crate) async fn store_keys(self, cluster: &Cluster) -> Outcome<()> {
        let (client, value) = (KvClient::open(cluster, TIMEOUT)?, "v".repeat(self.bytes));
        let keys: Vec<String> = (0..self.keys).map(key).collect();
        for keys in keys.chunks(PUTS_IN_FLIGHT) {
            try_join_all(keys.iter().map(|key| client.put(key, &value))).await?;
        }
        client.close().await;
        Ok(())
    }

    /// Opens the clients, through the gateway if there is one. Each makes one call, so that no
    /// handshake is left.
    pub(crate) async fn connect(
        self,
        cluster: &Cluster,
        gateway: Option<&str>,
    ) -> Outcome<Vec<Caller>> {
        let open = |service| Client::open_service(service, cluster, new_id(), Options::default());
        let mut callers = Vec::new();
        for number in 0..self.clients() {
            let connection = match (gateway, self.operation) {
                (Some(at), _) => Connection::Http(BufReader::new(TcpStream::connect(at).await?)),
                (None, Operation::Chat) => Connection::Chat(open("chat")),
                (None, Operation::Lock) => Connection::Lock(open("lock")),
                (None, Operation::Put | Operation::Get) => {
                    Connection::Keys(KvClient::open(cluster, TIMEOUT)?)
                }
            };
            let value = "v".repeat(self.bytes);
            let mut caller = Caller { workload: self, number, value, connection };
            caller.call(0).await?;
            callers.push(caller);
        }
        Ok(callers)
    }
}

/// Runs all rounds of these clients, each in its own task. Returns the clients still connected.
pub(crate) async fn run(callers: Vec<Caller>) -> Outcome<Vec<Caller>> {
    let tasks = tokio::task::LocalSet::new();
    let spawn = |mut caller: Caller| {
        tasks.spawn_local(async move {
            for round in 0..OPERATIONS / caller.workload.clients() {
                caller.call(round).await?;
            }
            Ok(caller)
        })
    };
    let running: Vec<_> = callers.into_iter().map(spawn).collect();
    tasks.run_until(try_join_all(running)).await?.into_iter().collect()
}

impl Caller {
    /// Performs one operation, and checks its result.
    async fn call(&mut self, round: usize) -> Outcome<()> {
        let Workload { operation, keys, bytes, .. } = self.workload;
        let operation_number = round * self.workload.clients() + self.number;
        let next_key = || key(operation_number % keys);
        let read = match (&mut self.connection, operation) {
            (Connection::Chat(client), _) => return support::write(client, bytes).await,
            (Connection::Lock(client), _) => return lock_and_unlock(client, self.number).await,
            (Connection::Keys(client), Operation::Put) => {
                client.put(&next_key(), &self.value).await?;
                return Ok(());
            }
            (Connection::Http(stream), Operation::Put) => {
                return request(stream, "PUT", &next_key(), &self.value).await.map(drop);
            }
            (Connection::Keys(client), _) => {
                client.get(&next_key()).await?.ok_or("a key is missing")?.value
            }
            (Connection::Http(stream), _) => request(stream, "GET", &next_key(), "").await?,
        };
        if read == self.value { Ok(()) } else { Err(format!("wrong value: {read}").into()) }
    }
}

async fn lock_and_unlock(client: &Client, number: usize) -> Outcome<()> {
    let call = async |ask: Ask| -> Outcome<Option<Said>> {
        let reply = client.submit(ask.encode()).await?.reply().await?;
        Ok(reply.body.and_then(|body| Said::decode(&body)))
    };
    let name = Bytes::from(key(number));
    let lock = Ask::Lock { names: vec![name.clone()], label: "bench".into(), mode: Mode::Now };
    let unlock = Ask::Unlock { name, token: None, session: None };
    match (call(lock).await?, call(unlock).await?) {
        (Some(Said::Granted { .. }), Some(Said::Unlocked)) => Ok(()),
        replies => Err(format!("unexpected responses for a lock: {replies:?}").into()),
    }
}

/// Sends an HTTP request for a key, and returns the body of a successful response.
async fn request(
    stream: &mut BufReader<TcpStream>,
    method: &str,
    key: &str,
    body: &str,
) -> Outcome<String> {
    let headers = format!("host: 127.0.0.1\r\ncontent-length: {}\r\n", body.len());
    let request = format!("{method} /v1/kv/{key} HTTP/1.1\r\n{headers}\r\n{body}");
    stream.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    if !head.starts_with("HTTP/1.1 2") {
        return Err(format!("{method} {key} failed: {head}").into());
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut response = vec![0; length.map_or(Ok(0), str::parse)?];
    stream.read_exact(&mut response).await?;
    Ok(String::from_utf8(response)?)
}
