//! The floor: the least that a durable write to three nodes can cost on this machine.
//!
//! A leader and two followers only copy bytes. They have no TLS, checksums, consensus, state or
//! history. Each node fsyncs each batch to a preallocated file, and the leader acknowledges a batch
//! once it and one follower have done so. Nothing ever reads the files.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

use super::Outcome;
use super::load::Session;
use super::servers::{Server, free_ports, retry};

/// The argument that makes this program a node of the floor.
pub(crate) const ROLE: &str = "--be-the-floor";

/// The size of each node's file. Writes start over when they reach its end.
const FILE_BYTES: u64 = 64 << 20;

const PAGE_BYTES: usize = 4096;

/// The maximum number of writes in a batch.
const BATCH_MAX: usize = 1024;

/// The size of the length that precedes each write and each batch.
const LENGTH_BYTES: usize = 4;

pub(crate) struct Floor {
    /// The leader comes first.
    pub(crate) servers: Vec<Server>,
    port: u16,
}

pub(crate) async fn start(folder: &Path) -> Outcome<Floor> {
    let ports = free_ports(3)?;
    let mut servers = Vec::new();
    for (id, port) in ports.iter().enumerate() {
        let folder = folder.join(format!("floor/{id}"));
        let followers = if id == 0 { &ports[1..] } else { &[] };
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(ROLE).arg(folder.join("data")).arg(port.to_string());
        command.args(followers.iter().map(u16::to_string));
        servers.push(Server::start(command, &folder)?);
    }
    let floor = Floor { servers, port: ports[0] };
    retry(|| floor.session()).await?;
    Ok(floor)
}

/// Serves until the process is killed. The arguments are the node's file, its port, and for the
/// leader the ports of the followers.
pub(crate) fn serve(mut args: impl Iterator<Item = String>) -> Outcome<()> {
    let log = Log::create(args.next().ok_or("no file")?.as_ref())?;
    let port = args.next().ok_or("no port")?.parse()?;
    let followers: Vec<u16> = args.map(|port| port.parse()).collect::<Result<_, _>>()?;
    if followers.is_empty() {
        return Ok(follow(port, log)?);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(lead(port, &followers, log))
}

/// A preallocated file, so that an fsync writes no metadata.
struct Log {
    file: File,
    offset: u64,
}

impl Log {
    fn create(path: &Path) -> io::Result<Log> {
        let mut file = File::create(path)?;
        // After large writes, the page cache would write back large folios for each small batch.
        for _ in 0..FILE_BYTES / PAGE_BYTES as u64 {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        Ok(Log { file, offset: 0 })
    }

    fn commit(&mut self, batch: &[u8]) -> io::Result<()> {
        let length = batch.len().next_multiple_of(PAGE_BYTES) as u64;
        if self.offset + length > FILE_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(batch, self.offset)?;
        self.offset += length;
        self.file.sync_data()
    }
}

/// Commits each batch of the leader, and acknowledges it with one byte.
fn follow(port: u16, mut log: Log) -> io::Result<()> {
    let (leader, _) = std::net::TcpListener::bind(("127.0.0.1", port))?.accept()?;
    leader.set_nodelay(true)?;
    let mut input = io::BufReader::with_capacity(64 << 10, &leader);
    let mut length = [0; LENGTH_BYTES];
    let mut batch = Vec::new();
    loop {
        input.read_exact(&mut length)?;
        batch.resize(u32::from_be_bytes(length) as usize, 0);
        input.read_exact(&mut batch)?;
        log.commit(&batch)?;
        (&leader).write_all(&[1])?;
    }
}

/// A write, and the connection on which it is acknowledged.
struct Request {
    value: Vec<u8>,
    client: Arc<OwnedWriteHalf>,
}

/// Commits the writes that have arrived during the previous commit as one batch.
async fn lead(port: u16, follower_ports: &[u16], mut log: Log) -> Outcome<()> {
    // The number of batches that the faster follower has committed.
    let (report, mut replicated) = watch::channel(0);
    let mut followers = Vec::new();
    for port in follower_ports {
        let (reader, writer) = retry(|| connect(*port)).await?.into_split();
        followers.push(writer);
        tokio::spawn(count_acknowledgements(reader, report.clone()));
    }
    let (requests, mut inbox) = mpsc::unbounded_channel();
    tokio::spawn(accept(TcpListener::bind(("127.0.0.1", port)).await?, requests));
    let mut waiting: Vec<Request> = Vec::new();
    let mut batch = Vec::new();
    let mut batches = 0;
    while inbox.recv_many(&mut waiting, BATCH_MAX).await > 0 {
        batches += 1;
        let length: usize = waiting.iter().map(|request| request.value.len()).sum();
        batch.clear();
        batch.extend(u32::try_from(length)?.to_be_bytes());
        for request in &waiting {
            batch.extend_from_slice(&request.value);
        }
        for follower in &mut followers {
            follower.write_all(&batch).await?;
        }
        // This blocks the runtime, because handing the fsync to a thread would cost two wake-ups.
        log.commit(&batch[LENGTH_BYTES..])?;
        replicated.wait_for(|count| *count >= batches).await?;
        for request in waiting.drain(..) {
            // A client has one write in flight, so its socket has room unless the client is gone.
            let _ = request.client.try_write(&[1]);
        }
    }
    Err("the leader has stopped accepting clients".into())
}

async fn count_acknowledgements(mut follower: OwnedReadHalf, report: watch::Sender<usize>) {
    let mut count = 0;
    let mut buffer = [0; 64];
    while let Ok(read @ 1..) = follower.read(&mut buffer).await {
        count += read;
        report.send_modify(|highest| *highest = count.max(*highest));
    }
}

async fn accept(listener: TcpListener, requests: mpsc::UnboundedSender<Request>) -> Outcome<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(read_requests(stream, requests.clone()));
    }
}

async fn read_requests(stream: TcpStream, requests: mpsc::UnboundedSender<Request>) -> Outcome<()> {
    let (reader, writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let client = Arc::new(writer);
    loop {
        let mut value = vec![0; reader.read_u32().await? as usize];
        reader.read_exact(&mut value).await?;
        requests.send(Request { value, client: Arc::clone(&client) })?;
    }
}

async fn connect(port: u16) -> Outcome<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Floor {
    pub(crate) async fn session(&self) -> Outcome<Caller> {
        Ok(Caller(connect(self.port).await?))
    }
}

pub(crate) struct Caller(TcpStream);

impl Session for Caller {
    async fn write(&mut self, _key: &str, value: Vec<u8>) -> Outcome<()> {
        let length = u32::try_from(value.len())?.to_be_bytes();
        self.0.write_all(&[&length[..], &value].concat()).await?;
        self.0.read_u8().await?;
        Ok(())
    }
}
