//! A gateway as a process, and the WebSocket of a page as a test drives it.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use futures_util::stream::{self, SplitSink};
use futures_util::{SinkExt, StreamExt};
use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async_with_config};

use crate::support::gateway::open_to_hosts;
use crate::support::http::{Answer, Http};
use crate::support::{BACKGROUND, Child, Run, TIMEOUT, TestCluster, indelible, until};

/// A running `indelible web`. Dropping this value kills it.
pub(crate) struct Web {
    pub(crate) child: Child,
    pub(crate) port: u16,
    log: PathBuf,
    _ports: Ports,
}

impl Web {
    /// Starts a gateway for these clusters, with these flags.
    pub(crate) fn of(clusters: &[&TestCluster], flags: &str) -> Result<Web, Failed> {
        let files = clusters.iter().map(|cluster| cluster.cluster_file());
        Web::start(clusters[0], open_to_hosts(indelible(&format!("web {flags} -f")).args(files)))
    }

    /// Starts a command on a free port, and waits until it listens. The log goes into the folder of
    /// the cluster, whose final checks read it.
    pub(crate) fn start(cluster: &TestCluster, command: &mut Command) -> Result<Web, Failed> {
        let ports = Ports::reserve(1)?;
        let port = ports.port(0);
        let log = cluster.path(&format!("gateway-{port}.log"));
        command.arg(format!("--listen=127.0.0.1:{port}"));
        let mut child = command.stdout(Stdio::piped()).stderr(File::create(&log)?).start()?;
        let line = BufReader::new(child.stdout.as_mut().ok_or("a pipe")?).lines().next();
        let web = Web { child, port, log, _ports: ports };
        line.ok_or_else(|| format!("the gateway ended: {}", web.log()))??;
        Ok(web)
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) async fn wait_for_log(&self, text: &str) -> Result<(), Failed> {
        until(text, async || Ok(self.log().contains(text))).await
    }

    /// Sends a request with these header lines.
    pub(crate) async fn http(&self, request: &str, headers: &str) -> Result<Answer, Failed> {
        let http = Http::new(format!("127.0.0.1:{}", self.port));
        let http = headers.lines().fold(http, |http, header| http.with(header));
        http.connect().await?.try_send(request, "").await
    }

    /// Opens a tab whose hello has these fields, beside those of a new session.
    pub(crate) async fn tab(&self, fields: Value) -> Result<Tab, Failed> {
        self.tab_with(&[], fields).await
    }

    /// Like [`Web::tab`], with these headers.
    pub(crate) async fn tab_with(
        &self,
        headers: &[(&'static str, &str)],
        fields: Value,
    ) -> Result<Tab, Failed> {
        let mut request = format!("ws://127.0.0.1:{}/socket", self.port).into_client_request()?;
        for (name, value) in headers {
            request.headers_mut().append(*name, value.parse()?);
        }
        // Each read fills the buffer with zeros first.
        let config = WebSocketConfig::default().read_buffer_size(16 << 10);
        // A socket belongs to the runtime that opened it.
        let connecting = BACKGROUND.spawn(connect_async_with_config(request, Some(config), true));
        let (sink, mut frames) = connecting.await??.0.split();
        let (forward, messages) = mpsc::unbounded_channel();
        // Reading answers the gateway's pings, even while the test blocks on a command.
        let reader = BACKGROUND.spawn(async move {
            while let Some(Ok(frame)) = frames.next().await {
                if let Message::Text(text) = frame {
                    let _ = forward.send(serde_json::from_str(&text).unwrap_or_default());
                }
            }
        });
        let mut tab = Tab { sink, messages, reader, unread: Vec::new(), said: 0 };
        let mut hello =
            json!({ "page": 1, "session": random_id(), "name": "", "secret": random_id() });
        for (field, value) in fields.as_object().into_iter().flatten() {
            hello[field] = value.clone();
        }
        tab.said = hello["after"].as_u64().unwrap_or(0);
        tab.send(json!({ "hello": hello })).await?;
        Ok(tab)
    }
}

pub(crate) fn random_id() -> String {
    format!("{:032x}", fastrand::u128(..))
}

/// An open tab. Dropping this value closes its connection.
pub(crate) struct Tab {
    pub(crate) sink: SplitSink<WebSocketStream<MaybeTlsStream<TcpStream>>, Message>,
    messages: mpsc::UnboundedReceiver<Value>,
    reader: JoinHandle<()>,
    /// The received messages that the test has not consumed yet.
    pub(crate) unread: Vec<Value>,
    said: u64,
}

impl Tab {
    pub(crate) async fn send(&mut self, message: Value) -> Result<(), Failed> {
        Ok(self.sink.send(Message::text(message.to_string())).await?)
    }

    /// Takes the first message for which `find` returns something.
    async fn take<T>(
        &mut self,
        what: &str,
        find: impl Fn(&Value) -> Option<T>,
    ) -> Result<T, Failed> {
        let deadline = Instant::now() + TIMEOUT;
        for at in 0.. {
            if at == self.unread.len() {
                let Ok(Some(message)) = timeout_at(deadline, self.messages.recv()).await else {
                    break;
                };
                self.unread.push(message);
            }
            if let Some(found) = find(&self.unread[at]) {
                self.unread.remove(at);
                return Ok(found);
            }
        }
        let last = &self.unread[self.unread.len().saturating_sub(12)..];
        Err(format!("no fitting `{what}` came; the last others: {:.3000}", json!(last).to_string())
            .into())
    }

    /// Takes the first message of a kind whose value meets a condition, and returns the value.
    pub(crate) async fn when(
        &mut self,
        kind: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, Failed> {
        self.take(kind, |message| {
            let value = if message == kind { Some(message) } else { message.get(kind) };
            value.filter(|value| condition(value)).cloned()
        })
        .await
    }

    /// Takes the first message of a kind, and returns its value.
    pub(crate) async fn next(&mut self, kind: &str) -> Result<Value, Failed> {
        self.when(kind, |_| true).await
    }

    /// Sends a message, and returns the value of the next one of a kind.
    pub(crate) async fn call(&mut self, message: Value, kind: &str) -> Result<Value, Failed> {
        self.send(message).await?;
        self.next(kind).await
    }

    /// Waits until the gateway closes the connection, and returns the unread messages.
    pub(crate) async fn rest(mut self) -> Result<Vec<Value>, Failed> {
        let deadline = Instant::now() + TIMEOUT;
        while let Some(message) = timeout_at(deadline, self.messages.recv()).await? {
            self.unread.push(message);
        }
        Ok(self.unread.drain(..).filter(|message| message != "alive").collect())
    }

    /// Sends frames that the gateway must reject, and then behaves like [`Tab::rest`].
    ///
    /// The gateway may close the connection before the last frame is written. A write error is
    /// therefore expected, and the caller checks the gateway's last message instead.
    pub(crate) async fn send_until_closed(
        mut self,
        frames: Vec<Message>,
    ) -> Result<Vec<Value>, Failed> {
        let _ = self.sink.send_all(&mut stream::iter(frames).map(Ok)).await;
        self.rest().await
    }

    /// Chooses a name, and waits until the tab may use it.
    pub(crate) async fn claim(&mut self, name: &str) -> Result<(), Failed> {
        self.send(json!({ "name": name })).await?;
        self.when("you", |you| you["name"] == name).await.map(drop)
    }

    /// Sends a line, and returns its slot or the reason for its refusal.
    pub(crate) async fn say(&mut self, name: &str, text: &str) -> Result<Value, Failed> {
        self.said += 1;
        self.send(json!({ "say": [self.said, name, text] })).await?;
        self.take("taken", |it| Some(it.get("taken").or(it.get("refused"))?[1].clone())).await
    }

    /// Sends an action, and returns null or the reason for its refusal.
    pub(crate) async fn act(&mut self, action: Value) -> Result<Value, Failed> {
        Ok(self.call(json!({ "do": [random_id(), action] }), "done").await?[1].clone())
    }

    /// Takes the lines up to the one with this text.
    pub(crate) async fn lines_until(&mut self, text: &str) -> Result<Vec<Value>, Failed> {
        let mut lines: Vec<Value> = Vec::new();
        while !lines.iter().any(|line| line[2] == text) {
            lines.extend(self.next("lines").await?[2].as_array().into_iter().flatten().cloned());
        }
        Ok(lines)
    }

    /// Waits for a first open poll that meets a condition, and returns it.
    pub(crate) async fn poll(
        &mut self,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Value, Failed> {
        let fits = |polls: &Value| polls["open"].get(0).is_some_and(&condition);
        Ok(self.when("polls", fits).await?["open"][0].clone())
    }
}

impl Drop for Tab {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
