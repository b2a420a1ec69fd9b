//! A simulated web page without a browser, which follows `src/apps/web/page/session.js`.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// The time without a message after which a gateway counts as dead.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct SimulatedPage {
    /// The user's name, which is also the browser's secret.
    name: String,
    has_claimed_name: bool,
    session: u128,
    rng: Rng,
    said: u64,
    /// The number of lines that earlier sessions have said.
    earlier: u64,
    /// The lines without an answer, by their numbers.
    outbox: VecDeque<u64>,
    is_used: bool,
    next: u64,
    /// The number of connections so far.
    pub(crate) connections: u64,
    /// The lines that the page shows: slot, name and text.
    pub(crate) shown: Vec<(u64, String, String)>,
}

impl SimulatedPage {
    pub(crate) fn new(name: String, mut rng: Rng) -> SimulatedPage {
        let (session, shown) = (rng.u128(..), Vec::new());
        // A page without a position would get only the newest lines.
        let (outbox, is_used, next) = (VecDeque::new(), false, 0);
        SimulatedPage {
            name,
            has_claimed_name: false,
            session,
            rng,
            said: 0,
            earlier: 0,
            outbox,
            is_used,
            next,
            connections: 0,
            shown,
        }
    }

    /// Waits until the gateway reports to a page from another log that the room has begun anew.
    pub(crate) async fn is_of_another_room(gateway: u16) -> Option<()> {
        let (mut socket, _) = connect_async(address(gateway)).await.ok()?;
        let hello = json!({
            "page": 1, "session": "7", "after": 3, "next": 1 << 20, "name": "", "secret": "7",
        });
        send(&mut socket, &json!({ "hello": hello })).await?;
        while timeout(SILENCE_TIMEOUT, socket.next()).await.ok()??.ok()?
            != Message::text("\"anew\"")
        {}
        Some(())
    }

    /// Returns the text of the line with this number.
    pub(crate) fn text(number: u64) -> String {
        format!("line {number}")
    }

    /// Sends this number of lines, and runs until the page shows `all` lines. Switches the gateway
    /// whenever the connection is lost, and sometimes drops the connection on purpose.
    pub(crate) async fn talk(&mut self, gateways: &[u16], lines: u64, all: usize) {
        let mut at = self.rng.usize(..gateways.len());
        loop {
            if let Ok(Ok((socket, _))) =
                timeout(SILENCE_TIMEOUT, connect_async(address(gateways[at]))).await
                && self.visit(socket, lines, all).await.is_some()
            {
                return;
            }
            at = (at + 1) % gateways.len();
            sleep(Duration::from_millis(self.rng.u64(20..100))).await;
        }
    }

    /// Returns `None` if the connection is lost.
    async fn visit(&mut self, mut socket: Socket, lines: u64, all: usize) -> Option<()> {
        self.connections += 1;
        let first = self.outbox.front().copied().unwrap_or(self.said + 1);
        let session = format!("{:032x}", self.session);
        let after = self.is_used.then_some(first - 1 - self.earlier);
        let hello = json!({
            "page": 1, "session": session, "after": after, "next": self.next, "name": self.name,
            "secret": self.name,
        });
        send(&mut socket, &json!({ "hello": hello })).await?;
        if !self.has_claimed_name {
            send(&mut socket, &json!({ "name": self.name })).await?;
        }
        for number in self.outbox.clone() {
            self.say(&mut socket, number).await?;
        }
        while self.shown.len() < all || !self.outbox.is_empty() || self.said < lines {
            if self.is_used && self.outbox.is_empty() && self.rng.u8(..8) == 0 {
                // The nodes may forget the session.
                (self.session, self.is_used, self.earlier) = (self.rng.u128(..), false, self.said);
                let session = format!("{:032x}", self.session);
                send(&mut socket, &json!({ "session": session })).await?;
            }
            let pause = Duration::from_millis(self.rng.u64(20..150));
            tokio::select! {
                message = timeout(SILENCE_TIMEOUT, socket.next()) => {
                    if let Message::Text(text) = message.ok()??.ok()? {
                        self.on_message(&serde_json::from_str(&text).ok()?);
                    }
                }
                () = sleep(pause), if self.has_claimed_name && self.said < lines => {
                    self.said += 1;
                    self.outbox.push_back(self.said);
                    self.say(&mut socket, self.said).await?;
                    if self.rng.u8(..10) == 0 {
                        // The answer is on its way.
                        return None;
                    }
                }
            }
        }
        Some(())
    }

    async fn say(&mut self, socket: &mut Socket, number: u64) -> Option<()> {
        self.is_used = true;
        let text = SimulatedPage::text(number);
        send(socket, &json!({ "say": [number - self.earlier, self.name, text] })).await
    }

    fn on_message(&mut self, message: &Value) {
        self.has_claimed_name |= message["you"]["name"] == self.name;
        if let Some(taken) = message.get("taken") {
            let earlier = self.earlier;
            self.outbox.retain(|number| Some(*number - earlier) != taken[0].as_u64());
        }
        let Some([_, next, lines]) =
            message.get("lines").and_then(Value::as_array).map(|it| &it[..])
        else {
            return;
        };
        for line in lines.as_array().into_iter().flatten() {
            let text = |at: usize| line[at].as_str().unwrap_or_default().to_owned();
            if let Some(slot) = line[0].as_u64().filter(|slot| *slot >= self.next) {
                self.shown.push((slot, text(1), text(2)));
            }
        }
        self.next = next.as_u64().unwrap_or(self.next);
    }
}

/// Returns the address of the socket for pages.
pub(crate) fn address(gateway: u16) -> String {
    format!("ws://127.0.0.1:{gateway}/socket")
}

async fn send(socket: &mut Socket, message: &Value) -> Option<()> {
    socket.send(Message::text(message.to_string())).await.ok()
}
