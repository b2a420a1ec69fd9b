//! A load generator that opens many pages at one gateway, and measures how long a line takes to
//! reach the other pages. It checks nothing:
//!
//! ```text
//! indelible local room & indelible web room/cluster.toml &
//! cargo test --release --test system -- --role crowd 7080 300 10 10
//! ```
//!
//! The numbers are the port of the gateway, the pages, the lines a second, and the seconds.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::sync::Barrier;
use tokio::time::{sleep_until, timeout, timeout_at};
use tokio_tungstenite::connect_async_with_config;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use crate::support::simulated_page::address;

/// The time for the last lines to arrive.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn role(words: &[String]) -> ExitCode {
    let numbers: Vec<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
    let [port, pages, rate, seconds] = numbers[..] else {
        eprintln!("expected four numbers: PORT PAGES LINES-A-SECOND SECONDS");
        return ExitCode::FAILURE;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (start, barrier) = (Instant::now(), Barrier::new(pages as usize));
    let page = |id| {
        let lines = (0..rate * seconds).filter(move |line| line % pages == id);
        let due = lines.map(move |line| Duration::from_micros(line * 1_000_000 / rate));
        let end = Duration::from_secs(seconds) + DRAIN_TIMEOUT;
        play(port as u16, id, due.collect(), end, start, &barrier)
    };
    let results = runtime.map(|runtime| runtime.block_on(join_all((0..pages).map(page))));
    let mut delays: Vec<u64> = results.into_iter().flatten().flatten().flatten().collect();
    delays.sort_unstable();
    let at = |share: usize| delays.get(delays.len() * share / 100).copied().unwrap_or(0) as f64;
    let (median, slow, count) = (at(50) / 1000.0, at(99) / 1000.0, delays.len());
    eprintln!("{count} lines came to {pages} pages: median {median:.1} ms, 99 % {slow:.1} ms");
    let all = rate * seconds * (pages - 1);
    if count as u64 == all { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns how long the lines of the other pages took to this one, in microseconds; `None` if the
/// connection is lost.
async fn play(
    port: u16,
    id: u64,
    due: Vec<Duration>,
    end: Duration,
    start: Instant,
    barrier: &Barrier,
) -> Option<Vec<u64>> {
    // Each read fills the buffer with zeros first.
    let config = WebSocketConfig::default().read_buffer_size(16 << 10);
    let connecting = connect_async_with_config(address(port), Some(config), true);
    let (mut socket, _) = connecting.await.ok()?;
    let (session, name) = (format!("{:032x}", fastrand::u128(..)), format!("page-{id}"));
    let hello = json!({ "page": 1, "session": session, "name": "", "secret": name });
    for message in [json!({ "hello": hello }), json!({ "name": name })] {
        socket.send(Message::text(message.to_string())).await.ok()?;
    }
    let has_name = |text: &str| {
        serde_json::from_str::<serde_json::Value>(text).is_ok_and(|it| it["you"]["name"] == name)
    };
    while !has_name(socket.next().await?.ok()?.to_text().ok()?) {}
    timeout(DRAIN_TIMEOUT * 10, barrier.wait()).await.ok()?;
    let (begun, mut due, mut number) = (tokio::time::Instant::now(), due.into_iter().peekable(), 0);
    let run = std::process::id().to_string();
    let mut delays = Vec::new();
    loop {
        let next = due.peek().copied();
        let message = tokio::select! {
            message = timeout_at(begun + end, socket.next()) => message,
            () = sleep_until(begun + next.unwrap_or(end * 2)) => {
                due.next();
                number += 1;
                let text = format!("{run} {}", start.elapsed().as_micros());
                let say = json!({ "say": [number, name, text] });
                socket.send(Message::text(say.to_string())).await.ok()?;
                continue;
            }
        };
        let Ok(message) = message else { return Some(delays) };
        let Message::Text(text) = message?.ok()? else { continue };
        let received: Value = serde_json::from_str(&text).ok()?;
        for line in received["lines"][2].as_array().into_iter().flatten().filter(|it| it[1] != name)
        {
            // The room may have lines of earlier runs.
            let said = line[2].as_str().and_then(|text| text.strip_prefix(&run)?.strip_prefix(' '));
            let said: Option<u64> = said.and_then(|said| said.parse().ok());
            delays.extend(said.map(|said| start.elapsed().as_micros() as u64 - said));
        }
    }
}
