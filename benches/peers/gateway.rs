//! A client of Indelible's HTTP API. Like the one for etcd, it parses only what it needs.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::Outcome;
use super::api::{Api, VALUE};
use super::tls::{Dialer, Stream};

pub(crate) struct Caller {
    stream: BufReader<Box<dyn Stream>>,
    line: String,
    body: Vec<u8>,
    /// The path of the current hold.
    hold: String,
}

impl Caller {
    pub(crate) async fn connect(port: u16) -> Outcome<Caller> {
        let stream = BufReader::with_capacity(64 << 10, Dialer::default().connect(port).await?);
        Ok(Caller { stream, line: String::new(), body: Vec::new(), hold: String::new() })
    }

    async fn line(&mut self) -> Outcome<&str> {
        self.line.clear();
        match self.stream.read_line(&mut self.line).await? {
            0 => Err("the gateway has closed the connection".into()),
            _ => Ok(self.line.trim_end()),
        }
    }

    /// Makes a call. Returns false if its condition has failed, or its hold still waits.
    async fn call(&mut self, request: &str, headers: &str, body: &[u8]) -> Outcome<bool> {
        let head = format!(
            "{request} HTTP/1.1\r\nhost: 127.0.0.1\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        );
        self.stream.write_all(&[head.as_bytes(), body].concat()).await?;
        let status: u16 = self.line().await?.split(' ').nth(1).ok_or("no status")?.parse()?;
        let mut length = 0;
        while let Some((name, value)) = self.line().await?.split_once(": ") {
            if name == "content-length" {
                length = value.parse()?;
            }
        }
        self.body.resize(length, 0);
        self.stream.read_exact(&mut self.body).await?;
        match status {
            200 | 204 => Ok(true),
            412 | 423 => Ok(false),
            _ => Err(format!("{request}: {}", String::from_utf8_lossy(&self.body)).into()),
        }
    }
}

impl Api for Caller {
    async fn get(&mut self, key: &str) -> Outcome<u64> {
        self.call(&format!("GET /v1/topics/{key}/last"), "", b"").await?;
        let (_, rest) = str::from_utf8(&self.body)?.split_once("\"slot\":").ok_or("no event")?;
        Ok(rest.split(',').next().unwrap_or(rest).parse()?)
    }

    async fn scan(&mut self, prefix: &str) -> Outcome<usize> {
        self.call(&format!("GET /v1/topics/{prefix}*/last"), "", b"").await?;
        Ok(self.body.len())
    }

    async fn put(&mut self, key: &str, version: Option<u64>) -> Outcome<bool> {
        let condition = version.map(|slot| format!("&if_last={slot}")).unwrap_or_default();
        self.call(&format!("POST /v1/topics/{key}/events?keep=true{condition}"), "", VALUE).await
    }

    async fn lock(&mut self, name: &str) -> Outcome<()> {
        self.hold = format!("/v1/locks/{name}/holds/{}", fastrand::u64(..));
        while !self.call(&format!("PUT {}?wait_ms=3000", self.hold), "", b"").await? {}
        Ok(())
    }

    async fn unlock(&mut self) -> Outcome<()> {
        self.call(&format!("DELETE {}", self.hold), "", b"").await.map(drop)
    }

    async fn watch(&mut self, key: &str, is_lock: bool) -> Outcome<()> {
        let path = if is_lock { format!("locks/{key}") } else { format!("topics/{key}/events") };
        self.call(&format!("GET /v1/{path}"), "accept: text/event-stream\r\n", b"").await?;
        // The stream of a lock begins with its state.
        if is_lock { self.event().await } else { Ok(()) }
    }

    async fn event(&mut self) -> Outcome<()> {
        let is_event = |line: &str| line.contains("\"holder\":") || line.contains("\"topic\":");
        while !is_event(self.line().await?) {}
        Ok(())
    }
}
