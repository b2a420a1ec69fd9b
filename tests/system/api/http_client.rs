//! A gateway as a process, and the calls and streams of its API.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::Value;
use socket2::{SockFilter, SockRef};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub(crate) use crate::support::http::{Answer, Http};
use crate::support::{Child, PROGRAM, Run, TIMEOUT, TestCluster, command, until};

/// A process of `indelible web --api`. It keeps its port over restarts.
pub(crate) struct ApiGateway {
    pub(crate) process: Child,
    pub(crate) http: Http,
    command: Command,
    log: PathBuf,
    _ports: Ports,
}

/// An open stream of events.
pub(crate) struct EventStream(BufReader<TcpStream>);

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Event {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) data: Value,
}

impl ApiGateway {
    pub(crate) async fn start(cluster: &TestCluster, flags: &str) -> Result<ApiGateway, Failed> {
        ApiGateway::start_with(cluster, flags, &[]).await
    }

    /// Like [`ApiGateway::start`], with these environment variables.
    pub(crate) async fn start_with(
        cluster: &TestCluster,
        flags: &str,
        variables: &[(&str, &str)],
    ) -> Result<ApiGateway, Failed> {
        ApiGateway::start_program(*PROGRAM, cluster, flags, variables).await
    }

    /// Like [`ApiGateway::start_with`], with any program, such as that of a release.
    pub(crate) async fn start_program(
        program: &str,
        cluster: &TestCluster,
        flags: &str,
        variables: &[(&str, &str)],
    ) -> Result<ApiGateway, Failed> {
        let ports = Ports::reserve(1)?;
        let address = format!("127.0.0.1:{}", ports.port(0));
        let log = cluster.path(&format!("gateway-{}.log", ports.port(0)));
        let mut command = command(program, &format!("web --api={address} {flags}"));
        command.current_dir(cluster.folder());
        command.arg(cluster.cluster_file()).stdout(Stdio::null()).stderr(File::create(&log)?);
        command.envs(variables.iter().copied());
        let (process, http) = (command.start()?, Http::new(address));
        let mut gateway = ApiGateway { process, http, command, log, _ports: ports };
        gateway.wait_for_port().await?;
        Ok(gateway)
    }

    /// Kills the process, and starts another.
    pub(crate) async fn kill_and_restart(&mut self) -> Result<(), Failed> {
        self.process.kill()?;
        self.process.wait()?;
        self.process = self.command.start()?;
        self.wait_for_port().await
    }

    async fn wait_for_port(&mut self) -> Result<(), Failed> {
        until("the gateway listens", async || match self.process.is_alive() {
            true => Ok(TcpStream::connect(&self.http.address).await.is_ok()),
            false => Err(format!("the gateway has ended: {}", self.log()).into()),
        })
        .await
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Http {
    pub(crate) fn key(&self, key: &str) -> Http {
        self.with(&format!("Idempotency-Key: {key}"))
    }

    /// Sends a request such as `GET /v1/lines`, and reads the head of the answer. With HTTP/1.0,
    /// the body is not chunked.
    pub(crate) async fn begin(
        &self,
        request: &str,
        body: &[u8],
    ) -> io::Result<(Answer, EventStream)> {
        let mut connection = self.connect().await?;
        let answer = connection.begin(&self.encode(request, "1.0", body)).await?;
        Ok((answer, EventStream(connection.socket)))
    }

    /// Makes one call.
    pub(crate) async fn try_send(&self, request: &str, body: &[u8]) -> io::Result<Answer> {
        let (mut answer, EventStream(mut socket)) = self.begin(request, body).await?;
        timeout(TIMEOUT, socket.read_to_string(&mut answer.body)).await??;
        Ok(answer)
    }

    /// Makes a call. Only a [retrying](Http::retrying) client repeats it after 503, so that all
    /// other tests notice an outage.
    pub(crate) async fn send(
        &self,
        request: &str,
        body: impl AsRef<[u8]>,
    ) -> Result<Answer, Failed> {
        until(request, async || {
            let answer = self.try_send(request, body.as_ref()).await?;
            Ok(Some(answer).filter(|it| it.status != 503 || !self.is_retrying))
        })
        .await
    }

    pub(crate) async fn call(&self, request: &str) -> Result<Answer, Failed> {
        self.send(request, "").await
    }

    /// Adds a line, and returns its slot.
    pub(crate) async fn append(&self, text: &str) -> Result<u64, Failed> {
        Ok(self.send("POST /v1/lines", text).await?.ok()["slot"].as_u64().ok_or("no slot")?)
    }

    /// Reads the whole log, in pages of this size.
    pub(crate) async fn lines(&self, limit: usize) -> Result<Vec<Value>, Failed> {
        self.read_all("/v1/lines", Some(0), limit).await
    }

    /// Reads all pages of lines or events, from this slot on, or from the first that is kept.
    pub(crate) async fn read_all(
        &self,
        path: &str,
        mut from: Option<u64>,
        limit: usize,
    ) -> Result<Vec<Value>, Failed> {
        let (_, field) = path.rsplit_once('/').ok_or("no path")?;
        let mut items = Vec::new();
        loop {
            let start = from.map(|slot| format!("&from={slot}")).unwrap_or_default();
            let page = self.call(&format!("GET {path}?limit={limit}{start}")).await?.ok();
            let new = page[field].as_array().ok_or("a page lacks its items")?;
            // The events that were kept from before a gap all come in one page.
            assert!(new.len() <= limit || field == "events", "{page}");
            items.extend_from_slice(new);
            if page["more"] == false {
                return Ok(items);
            }
            assert!(page["next"].as_u64() > from, "{page}");
            from = page["next"].as_u64();
        }
    }

    /// Returns how much of a limit is in use, by the gateway's metrics.
    pub(crate) async fn in_use(&self, kind: &str) -> Result<u64, Failed> {
        let name = format!("indelible_gateway_in_use{{kind=\"{kind}\"}} ");
        let metrics = self.call("GET /metrics").await?.body;
        let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
        Ok(value.ok_or("the metric is missing")?.parse()?)
    }

    /// Opens a stream of lines. Fails unless the answer is 200.
    pub(crate) async fn follow(&self, query: &str) -> io::Result<EventStream> {
        self.stream(&format!("/v1/lines{query}")).await
    }

    /// Opens the stream of any route.
    pub(crate) async fn stream(&self, path: &str) -> io::Result<EventStream> {
        let accepting = self.with("Accept: text/event-stream");
        let (answer, stream) = accepting.begin(&format!("GET {path}"), b"").await?;
        if answer.status != 200 || !answer.head.contains("x-accel-buffering: no") {
            return Err(io::Error::other(answer.head));
        }
        Ok(stream)
    }
}

impl Answer {
    /// Checks that the status is 200, and returns the JSON.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        self.json()
    }

    /// Checks status and code, as in `409 busy`, and returns the message.
    #[track_caller]
    pub(crate) fn fails(&self, expected: &str) -> String {
        assert_eq!(self.error(), expected, "{}", self.body);
        self.json()["message"].as_str().expect("a message").to_owned()
    }

    pub(crate) fn error(&self) -> String {
        format!("{} {}", self.status, self.json()["error"].as_str().unwrap_or_default())
    }

    pub(crate) fn json(&self) -> Value {
        let is_json = self.head.contains("content-type: application/json");
        serde_json::from_str(&self.body).ok().filter(|_| is_json).unwrap_or_default()
    }
}

impl EventStream {
    /// Skips to the end of the next line that has this many bytes or more, and parses nothing.
    pub(crate) async fn skip_long_line(&mut self, bytes: usize) -> Result<(), Failed> {
        loop {
            match timeout(TIMEOUT, self.0.read_until(b'\n', &mut Vec::new())).await?? {
                0 => return Err("the stream has ended".into()),
                length if length >= bytes => return Ok(()),
                _ => {}
            }
        }
    }

    /// Drops all packets that arrive from now on, as if this machine had lost its power.
    pub(crate) fn vanish(&self) -> io::Result<()> {
        let accept_no_bytes = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
        SockRef::from(self.0.get_ref()).attach_filter(&[accept_no_bytes])
    }

    /// Returns the next event of the log, or `None` at the end of the stream. A busy machine can
    /// cause reports about the majority at any time.
    pub(crate) async fn next(&mut self) -> Result<Option<Event>, Failed> {
        let reading = async {
            loop {
                let event = self.next_of_any_kind().await?;
                if !event.as_ref().is_some_and(|it| it.name.ends_with("available")) {
                    return Ok(event);
                }
            }
        };
        timeout(TIMEOUT, reading).await.map_err(|_| "the stream has no line, and no end")?
    }

    /// Like [`next_or_position`](EventStream::next_or_position), but skips `position`, which may
    /// come at any time.
    pub(crate) async fn next_of_any_kind(&mut self) -> Result<Option<Event>, Failed> {
        let reading = async {
            loop {
                let event = self.next_or_position().await?;
                if event.as_ref().is_none_or(|it| it.name != "position") {
                    return Ok(event);
                }
            }
        };
        timeout(TIMEOUT, reading).await.map_err(|_| "the stream has only positions")?
    }

    /// Returns the next complete event, or `None` at the end of the stream.
    pub(crate) async fn next_or_position(&mut self) -> Result<Option<Event>, Failed> {
        let reading = async {
            let mut event = Event::default();
            loop {
                let mut line = String::new();
                self.0.read_line(&mut line).await.ok()?;
                match line.strip_suffix('\n')?.split_once(": ") {
                    Some(("event", name)) => event.name = name.to_owned(),
                    Some(("id", id)) => event.id = id.to_owned(),
                    Some(("data", data)) => event.data = serde_json::from_str(data).expect("JSON"),
                    None if !event.data.is_null() => return Some(event),
                    _ => {}
                }
            }
        };
        Ok(timeout(TIMEOUT, reading).await.map_err(|_| "the stream has no event, and no end")?)
    }

    pub(crate) async fn event(&mut self) -> Result<Event, Failed> {
        Ok(self.next().await?.ok_or("the stream has ended")?)
    }
}
