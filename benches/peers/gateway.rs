//! A client of Indelible's HTTP API. Like the one for etcd, it parses only what it needs.

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::Outcome;
use super::api::{Api, VALUE};
use super::tls::{Dialer, Stream};

pub(crate) struct Caller {
    stream: BufReader<Box<dyn Stream>>,
    line: String,
    body: Vec<u8>,
    /// The `Indelible-Slot` header of the last response.
    slot: Option<u64>,
    /// The path of the current hold.
    hold: String,
}

impl Caller {
    pub(crate) async fn connect(port: u16) -> Outcome<Caller> {
        let stream = BufReader::with_capacity(64 << 10, Dialer::default().connect(port).await?);
        Ok(Caller {
            stream,
            line: String::new(),
            body: Vec::new(),
            slot: None,
            hold: String::new(),
        })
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
        let (mut length, mut slot) = (0, None);
        while let Some((name, value)) = self.line().await?.split_once(": ") {
            match name {
                "content-length" => length = value.parse()?,
                "indelible-slot" => slot = Some(value.parse()?),
                _ => (),
            }
        }
        self.slot = slot;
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
        self.call(&format!("GET /v1/kv/{key}"), "", b"").await?;
        Ok(self.slot.ok_or("the response has no slot")?)
    }

    async fn scan(&mut self, prefix: &str) -> Outcome<usize> {
        self.call(&format!("GET /v1/kv?prefix={prefix}"), "", b"").await?;
        Ok(self.body.len())
    }

    async fn put(&mut self, key: &str, version: Option<u64>) -> Outcome<bool> {
        let condition = version.map(|slot| format!("?if_last={slot}")).unwrap_or_default();
        self.call(&format!("PUT /v1/kv/{key}{condition}"), "", VALUE).await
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
