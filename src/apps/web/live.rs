//! The live view: streams the protocol steps of running nodes to tabs, and takes their commands.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use axum::http::HeaderMap;
use axum::response::Html;
use axum::routing::get;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{broadcast, mpsc};

use super::button_key::ButtonKey;
use super::guard::is_from_this_machine;
use super::site::{self, File, Tab};
use super::{PAGE, STYLE};
use crate::apps::replay::Moment;
use crate::apps::replay::recording::Recording;
use crate::net::limits::RateLimit;

const SCRIPT: &str = concat!(
    include_str!("page/model.js"),
    include_str!("page/draw.js"),
    include_str!("page/player.js"),
    include_str!("page/live.js")
);

const TITLE: &str = "Live view of five nodes";

/// The maximum number of messages that a tab may lag. A slower tab must reconnect.
const BEHIND_MAX: usize = 100;

/// The number of messages of any kind that a tab may send in 10 s.
const MESSAGES_MAX: u32 = 100;

/// The number of key events that the page lists.
const KEY_EVENTS_MAX: usize = 8;

/// A command that a button on the page sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Press {
    /// Kills this node.
    Kill(u16),
    /// Starts this node.
    Start(u16),
    /// Stops this node for a while.
    Pause(u16),
    /// Resumes this node.
    Resume(u16),
    /// Cuts all links of this node.
    CutOff(u16),
    /// Restores all links of this node.
    Connect(u16),
    /// Removes the disk of this node, and starts the node on an empty one.
    Wipe(u16),
    /// Kills the leader.
    KillLeader,
    /// Kills the leader just after it has sent its next proposal.
    KillInMidWrite,
    /// Kills all nodes.
    KillAll,
    /// Starts all nodes that are down.
    StartAll,
    /// Makes the leader leave a slot empty.
    Skip,
    /// Turns simulated message loss on or off for all nodes.
    Lose(bool),
    /// The number of lines that the clients send in a second.
    Rate(u32),
    /// Stops the load, and sends a single line.
    SendOne,
    /// Kills all nodes, reads their disks, and starts them again.
    Check,
}

/// The present state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct State {
    /// The nodes.
    pub nodes: Vec<NodeState>,
    /// The number of lines that the clients send in a second.
    pub rate: u32,
    /// Whether messages get lost on purpose.
    pub is_lossy: bool,
    /// A one-sentence summary of the cluster's state.
    pub news: String,
    /// Whether the cluster is unable to decide commands.
    pub is_bad: bool,
}

/// The present state of a node's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NodeState {
    /// Whether the process is running.
    pub is_up: bool,
    /// Whether the process is stopped for a while.
    pub is_paused: bool,
    /// Whether the node's network links are cut.
    pub is_cut: bool,
}

/// An event that stays visible while routine steps scroll by.
#[derive(Debug, Serialize)]
pub(crate) struct KeyEvent {
    /// The number of the step that shows the event.
    pub(crate) t: u64,
    pub(crate) kind: EventKind,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventKind {
    Fault,
    Election,
    Recovery,
}

/// The recorded steps and the cluster state, which are broadcast to all tabs.
#[derive(Debug)]
pub struct Feed {
    shown: Mutex<FeedState>,
    updates: broadcast::Sender<Arc<str>>,
}

#[derive(Debug, Default)]
struct FeedState {
    recording: Recording,
    state: State,
    /// The latest key events, newest first.
    key_events: VecDeque<KeyEvent>,
}

impl Default for Feed {
    fn default() -> Feed {
        Feed { shown: Mutex::default(), updates: broadcast::channel(BEHIND_MAX).0 }
    }
}

impl Feed {
    /// Records new protocol steps, and sends them to all tabs.
    pub fn add(&self, moments: &[Moment]) {
        if !moments.is_empty() {
            let mut shown = self.shown();
            let key_steps: Vec<u64> = shown.key_events.iter().map(|event| event.t).collect();
            let update = shown.recording.add(moments, &key_steps);
            self.send(&json!(update));
        }
    }

    /// Adds a key event, and sends the new list to all tabs.
    pub(crate) fn add_key_event(&self, event: KeyEvent) {
        let mut shown = self.shown();
        shown.key_events.push_front(event);
        shown.key_events.truncate(KEY_EVENTS_MAX);
        self.send(&json!({ "key_events": shown.key_events }));
    }

    /// Shows the state of the cluster, if it has changed.
    pub fn set(&self, state: State) {
        let mut shown = self.shown();
        if shown.state != state {
            self.send(&json!({ "state": state }));
            shown.state = state;
        }
    }

    /// Sends the result of the disk check to all tabs.
    pub fn prove(&self, text: &str, details: &str, is_bad: bool) {
        self.send(&json!({ "proof": { "text": text, "details": details, "is_bad": is_bad } }));
    }

    fn send(&self, update: &serde_json::Value) {
        // Sending fails only if no tab is open.
        let _ = self.updates.send(update.to_string().into());
    }

    fn shown(&self) -> MutexGuard<'_, FeedState> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the recorded run as a self-contained HTML page.
    fn page(&self) -> String {
        let run = {
            let shown = self.shown();
            head(&shown.key_events) + &shown.recording.lines()
        };
        super::page(TITLE, &run)
    }
}

fn head(key_events: &VecDeque<KeyEvent>) -> String {
    let chapter = json!({ "chapter": "Live" });
    let scene = json!({ "scene": "live", "title": TITLE, "key_events": key_events });
    format!("{chapter}\n{scene}\n")
}

/// Returns the files of the page.
pub fn routes(feed: Arc<Feed>) -> Router {
    let style = ("<style>{style}</style>", r#"<link rel="stylesheet" href="ink.css">"#);
    let script = (
        r#"<script type="module">{script}</script>"#,
        r#"<script type="module" src="live.js"></script>"#,
    );
    let run = head(&VecDeque::new()) + &json!({ "t": 0, "frame": [] }).to_string();
    let page = PAGE
        .replace("{policy}", "default-src 'self'")
        .replace("{title}", TITLE)
        .replace(style.0, style.1)
        .replace(script.0, script.1)
        .replace("{run}", &run);
    let files = [
        File { path: "/ink.css", kind: "text/css; charset=utf-8", text: STYLE },
        File { path: "/live.js", kind: "text/javascript; charset=utf-8", text: SCRIPT },
    ];
    site::files(&files)
        .route("/", get(move || async move { Html(page) }))
        .route("/run.html", get(move || async move { Html(feed.page()) }))
}

/// Whether a request comes directly from a local browser, which needs no key.
pub(crate) fn may_press(browser: IpAddr, headers: &HeaderMap) -> bool {
    // A different machine can send any headers.
    browser.to_canonical().is_loopback() && is_from_this_machine(headers)
}

/// Serves a tab until it closes. Unless it `may_press`, the tab's commands are ignored until it
/// presents the `key`.
pub(crate) async fn serve_tab(
    tab: Tab,
    feed: Arc<Feed>,
    commands: mpsc::UnboundedSender<Press>,
    mut may_press: bool,
    key: Option<ButtonKey>,
) {
    let Tab { mut socket, ending, .. } = tab;
    let (first, mut updates) = {
        let shown = feed.shown();
        let mut state = json!(shown.state);
        state["may_press"] = may_press.into();
        let first = json!({
            "state": state, "all": shown.recording.lines(), "key_events": shown.key_events,
        });
        (first.to_string(), feed.updates.subscribe())
    };
    if !send_text(&mut socket, &first).await {
        return;
    }
    let mut rate = RateLimit::new(MESSAGES_MAX, Duration::from_secs(10));
    loop {
        tokio::select! {
            () = ending.cancelled() => return,
            update = updates.recv() => {
                let Ok(update) = update else { return };
                if !send_text(&mut socket, &update).await {
                    return;
                }
            }
            message = socket.recv() => {
                let Some(Ok(message)) = message else { return };
                if rate.try_take().is_err() {
                    let reason =
                        format!("This page sent more than {MESSAGES_MAX} commands in 10 s.").into();
                    let frame = CloseFrame { code: close_code::POLICY, reason };
                    // The connection ends either way.
                    let _ = socket.send(Message::Close(Some(frame))).await;
                    return;
                }
                let Message::Text(text) = message else { continue };
                if key.as_ref().is_some_and(|key| key.is_in(&text)) {
                    may_press = true;
                    if !send_text(&mut socket, r#"{"state":{"may_press":true}}"#).await {
                        return;
                    }
                } else if may_press && let Ok(command) = serde_json::from_str(&text) {
                    // The receiver is gone if the demo is shutting down.
                    let _ = commands.send(command);
                }
            }
        }
    }
}

async fn send_text(socket: &mut WebSocket, text: &str) -> bool {
    socket.send(Message::Text(text.into())).await.is_ok()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    /// Fails if a remote browser can press buttons, even through a proxy, or a local one cannot.
    #[test]
    fn only_a_browser_on_this_machine_may_press() {
        let cases = [
            ("127.0.0.1", "host=127.0.0.1:90 origin=http://127.0.0.1:90", true),
            ("::1", "host=[::1]:90", true),
            ("::ffff:127.0.0.1", "host=localhost:9999", true),
            ("10.0.0.1", "host=10.0.0.1:90", false),
            ("10.0.0.2", "host=localhost:90", false),
            ("::ffff:10.0.0.2", "host=localhost:90", false),
            ("127.0.0.1", "", false),
            ("127.0.0.1", "host=127.0.0.1:90 x-real-ip=10.0.0.2", false),
            ("127.0.0.1", "host=127.0.0.1:90 origin=http://10.0.0.1", false),
            ("127.0.0.1", "host=10.0.0.1:90", false),
        ];
        for (browser, headers, expected) in cases {
            let pairs = headers.split(' ').filter_map(|pair| pair.split_once('='));
            let header = |(name, value): (&str, &'static str)| {
                (name.parse().expect("a name"), HeaderValue::from_static(value))
            };
            let found = may_press(browser.parse().expect(browser), &pairs.map(header).collect());
            assert_eq!(found, expected, "{browser} with {headers}");
        }
    }
}
