//! A minimal HTTP client, which sends the headers that a test gives it unchanged.

use std::io::{self, Read, Write};
use std::time::Duration;

use libtest_mimic::Failed;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{TIMEOUT, until};

/// A client that opens a connection for each call.
#[derive(Clone)]
pub(crate) struct Http {
    pub(crate) address: String,
    /// Header lines, each with its line end.
    headers: String,
    /// Whether `send` repeats a request after 503.
    pub(crate) is_retrying: bool,
}

/// A connection that stays open between calls.
pub(crate) struct Connection {
    pub(crate) socket: BufReader<TcpStream>,
    /// The headers of the next call.
    pub(crate) http: Http,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The status line and the headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Http {
    pub(crate) fn new(address: impl Into<String>) -> Http {
        Http { address: address.into(), headers: String::new(), is_retrying: false }
    }

    /// Returns a client that also sends this header.
    pub(crate) fn with(&self, header: &str) -> Http {
        Http { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    /// Returns a client that repeats each request after 503. Use it only where the test itself
    /// causes an outage or an overload, and where a write that is applied twice does no harm.
    pub(crate) fn retrying(&self) -> Http {
        Http { is_retrying: true, ..self.clone() }
    }

    pub(crate) fn bearer(&self, secret: &str) -> Http {
        self.with(&format!("Authorization: Bearer {secret}"))
    }

    /// Makes a call such as `GET /`, and blocks the thread until the answer has ended.
    pub(crate) fn fetch(&self, request: &str, body: &str) -> Result<Answer, Failed> {
        self.fetch_within(request, body, TIMEOUT)
    }

    /// Returns whether a path has status 200.
    pub(crate) fn is_ok(&self, path: &str) -> bool {
        self.fetch(&format!("GET {path}"), "").is_ok_and(|answer| answer.status == 200)
    }

    fn fetch_within(&self, request: &str, body: &str, limit: Duration) -> Result<Answer, Failed> {
        let mut socket = std::net::TcpStream::connect(&self.address)?;
        socket.set_read_timeout(Some(limit))?;
        // With HTTP/1.0, the answer is not chunked, and ends with the connection.
        socket.write_all(&self.encode(request, "1.0", body.as_bytes()))?;
        let mut text = String::new();
        socket.read_to_string(&mut text)?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or("no answer")?;
        Ok(Answer::new(head, body)?)
    }

    pub(crate) async fn connect(&self) -> io::Result<Connection> {
        let socket = TcpStream::connect(&self.address).await?;
        socket.set_nodelay(true)?;
        Ok(Connection { socket: BufReader::new(socket), http: self.clone() })
    }

    /// Adds `Host` and `Content-Length` to the headers, unless the test has set them.
    pub(crate) fn encode(&self, request: &str, version: &str, body: &[u8]) -> Vec<u8> {
        let mut head = format!("{request} HTTP/{version}\r\n{}", self.headers);
        let length = body.len().to_string();
        for (name, value) in [("Host:", &self.address), ("Content-Length:", &length)] {
            if !self.headers.lines().any(|line| line.starts_with(name)) {
                head += &format!("{name} {value}\r\n");
            }
        }
        [head.as_bytes(), b"\r\n", body].concat()
    }
}

impl Connection {
    /// Sends an encoded request, and reads the head of the answer.
    pub(crate) async fn begin(&mut self, request: &[u8]) -> io::Result<Answer> {
        self.socket.write_all(request).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if timeout(TIMEOUT, self.socket.read_line(&mut head)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Answer::new(&head, "")
    }

    /// Makes one call, whose answer must state its length if it has a body.
    pub(crate) async fn try_send(&mut self, request: &str, body: &str) -> Result<Answer, Failed> {
        let answer = self.begin(&self.http.encode(request, "1.1", body.as_bytes())).await?;
        let length = answer.head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(Ok(0), str::parse)?];
        timeout(TIMEOUT, self.socket.read_exact(&mut body)).await??;
        Ok(Answer { body: String::from_utf8(body)?, ..answer })
    }

    /// Makes a call. Only a [retrying](Http::retrying) client repeats it after 503.
    pub(crate) async fn send(&mut self, request: &str, body: &str) -> Result<Answer, Failed> {
        until(request, async || {
            let answer = self.try_send(request, body).await?;
            Ok(Some(answer).filter(|it| it.status != 503 || !self.http.is_retrying))
        })
        .await
    }
}

impl Answer {
    fn new(head: &str, body: &str) -> io::Result<Answer> {
        let status = head.get(9..12).unwrap_or_default().parse().map_err(io::Error::other)?;
        Ok(Answer { status, head: head.to_lowercase(), body: body.to_owned() })
    }

    /// Returns the body if the answer has this status.
    pub(crate) fn expect(self, status: u16) -> Result<String, Failed> {
        if self.status == status { Ok(self.body) } else { Err(format!("{self:?}").into()) }
    }
}

/// Calls a port of the loopback address, and returns the status and the text of the answer.
pub(crate) fn ask(port: u16, request: &str, limit: Duration) -> Result<(u16, String), Failed> {
    let answer = Http::new(format!("127.0.0.1:{port}")).fetch_within(request, "", limit)?;
    Ok((answer.status, answer.body))
}

pub(crate) fn get(port: u16, path: &str) -> Result<(u16, String), Failed> {
    ask(port, &format!("GET {path}"), TIMEOUT)
}

/// Waits until a path has this status.
pub(crate) async fn wait_for(port: u16, path: &str, status: u16) -> Result<(), Failed> {
    let what = format!("{path} at port {port} has status {status}");
    until(&what, async || Ok(get(port, path).is_ok_and(|answer| answer.0 == status))).await
}
