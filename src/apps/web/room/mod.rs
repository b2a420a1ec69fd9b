//! The chat room in a browser.
//!
//! A gateway serves pages, and talks to the nodes as a client. It keeps nothing: a page owns its
//! session, and goes on at another gateway when this one ends.
//!
//! The parts: `tab` is the task of an open tab. `session` connects it with the room, and `voter`
//! with the poll service. `lines`, `nodes`, `polls`, `people` and `locks` ask the clusters once for
//! all tabs, and `board` encodes once what they find. `asker` is the client that asks the room.
//! `frames` has the messages between page and gateway.
//!
//! A tab costs the nodes nothing while its person only reads: it connects with its first line.

mod asker;
mod board;
mod frames;
mod lines;
mod locks;
mod nodes;
mod people;
mod polls;
mod session;
mod tab;
mod voter;

use std::io;
use std::sync::Arc;

use axum::http::uri::Authority;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::guard::Guard;
use super::site::{self, File};
use crate::cluster::Cluster;
use crate::net::dns::limit_unsent;
use asker::Asker;
use board::Board;
use frames::{HeldLock, People, Silent, ToPage, VERSION};
use lines::Newest;
use nodes::Nodes;
use people::Here;
use polls::Polls;

/// The maximum number of bytes that wait unsent in the socket of a tab. On a slow link, each answer
/// waits behind them.
const UNSENT_BYTES_MAX: u32 = 32 << 10;

const HTML: &str = "text/html; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The page and its parts.
const FILES: [File; 8] = [
    File { path: "/", kind: HTML, text: include_str!("../page/room.html") },
    File {
        path: "/room.css",
        kind: STYLE,
        text: concat!(include_str!("../page/shared.css"), include_str!("../page/room.css")),
    },
    File { path: "/room.js", kind: SCRIPT, text: include_str!("../page/room.js") },
    File { path: "/session.js", kind: SCRIPT, text: include_str!("../page/session.js") },
    File { path: "/link.js", kind: SCRIPT, text: include_str!("../page/link.js") },
    File { path: "/log.js", kind: SCRIPT, text: include_str!("../page/log.js") },
    File { path: "/panels.js", kind: SCRIPT, text: include_str!("../page/panels.js") },
    File { path: "/texts.js", kind: SCRIPT, text: include_str!("../page/texts.js") },
];

/// The clusters behind a page. Without polls or locks, the page does not show them.
#[derive(Clone, Debug)]
pub struct Clusters {
    /// The chat room.
    pub chat: Cluster,
    /// The poll service.
    pub polls: Option<Cluster>,
    /// The lock service.
    pub locks: Option<Cluster>,
}

/// The state that all tabs share.
#[derive(Debug)]
struct Hub {
    clusters: Clusters,
    others: Vec<String>,
    asker: Asker,
    /// Notified when a tab has sent a line.
    said: Arc<Notify>,
    nodes: Nodes,
    lines: watch::Receiver<Option<Newest>>,
    polls: watch::Receiver<Arc<Polls>>,
    /// Notified when the polls may have changed.
    polls_news: Arc<Notify>,
    people: watch::Receiver<Board<People>>,
    here: Arc<Here>,
    locks: watch::Receiver<Board<Vec<HeldLock>>>,
    silent: watch::Receiver<Board<Silent>>,
}

impl Hub {
    fn open(clusters: Clusters, others: &[Authority]) -> Hub {
        let (publish_polls, polls) = watch::channel(Arc::default());
        let (publish_people, people) = watch::channel(Board::default());
        let (publish_locks, locks) = watch::channel(Board::default());
        let (publish_silent, silent) = watch::channel(Board::default());
        let publish_silent = Arc::new(publish_silent);
        let (publish_people, polls_news) = (Arc::new(publish_people), Arc::new(Notify::new()));
        let here = Here::new(Arc::clone(&publish_people));
        if let Some(cluster) = clusters.polls.clone() {
            let news = Arc::clone(&polls_news);
            let publish_silent = Arc::clone(&publish_silent);
            let watching =
                polls::watch(cluster, publish_polls, publish_people, publish_silent, news);
            tokio::spawn(watching);
        }
        if let Some(cluster) = clusters.locks.clone() {
            tokio::spawn(locks::watch(cluster, publish_locks, publish_silent));
        }
        let (asker, said) = (Asker::open(&clusters.chat), Arc::new(Notify::new()));
        let nodes = Nodes::watch(&clusters.chat, &asker);
        let (publish_lines, lines) = watch::channel(None);
        let room = (clusters.chat.clone(), asker.clone(), nodes.clone());
        tokio::spawn(lines::read(room, Arc::clone(&said), publish_lines));
        let others = others.iter().map(ToString::to_string).collect();
        Hub {
            clusters,
            others,
            asker,
            said,
            nodes,
            lines,
            polls,
            polls_news,
            people,
            here,
            locks,
            silent,
        }
    }

    /// Returns the first message to each page.
    fn greeting(&self) -> ToPage {
        ToPage::Room {
            name: self.clusters.chat.name.clone(),
            page: VERSION,
            polls: self.clusters.polls.is_some(),
            locks: self.clusters.locks.is_some(),
            others: self.others.clone(),
        }
    }
}

/// Serves the room until `ending` is cancelled. Pages go to `others` when this gateway ends. The
/// page answers to IP addresses, `localhost` and the DNS names in `hosts`.
///
/// # Errors
///
/// If the operating system refuses the listener.
pub async fn serve(
    listener: TcpListener,
    clusters: Clusters,
    hosts: &[String],
    others: &[Authority],
    ending: CancellationToken,
) -> io::Result<()> {
    // Accepted connections inherit the limit.
    limit_unsent(&listener, UNSENT_BYTES_MAX);
    let hub = Arc::new(Hub::open(clusters, others));
    let guard = Guard::new(hosts, others);
    let on_tab = move |tab| tab::run(Arc::clone(&hub), tab);
    site::serve(listener, guard, site::files(&FILES), ending, on_tab).await
}
