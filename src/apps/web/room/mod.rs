//! The chat room in a browser.
//!
//! A gateway serves pages, and is a client of the nodes. It has no durable state: each page owns
//! its session, and continues it at another gateway if this gateway stops.
//!
//! | modules | job |
//! |---|---|
//! | `frames`, `text`, `files` | the WebSocket messages, rules for user text, the static files |
//! | `admission`, `audit` | admits pages and moderators; logs moderation |
//! | `tab`, `socket` | the task of an open tab, and its connection |
//! | `session`, `person`, `voter`, `history` | a tab's lines, actions, votes and queries |
//! | `earlier_users`, `name_refusal` | what outlasts a sign-out; why a name is refused |
//! | `feed`, `lines`, `nodes`, `polls`, `people`, `locks` | ask the clusters once for all tabs |
//! | `query_client`, `cached` | the shared client for queries; a value with its cached JSON |
//! | `export`, `cell`, `qr` | CSV files of the log and of poll results; an invitation's QR code |
//! | `backend` | the operations that differ between `chat` and `all` clusters |
//! | `moderation` | a moderator's measures and list of names; the settings for all tabs |
//! | `log_id` | detects that the cluster's log was replaced |

mod admission;
mod audit;
mod backend;
mod cached;
mod cell;
mod earlier_users;
mod export;
mod feed;
mod files;
mod frames;
mod history;
mod lines;
mod locks;
mod log_id;
mod moderation;
mod name_refusal;
mod nodes;
mod people;
mod person;
mod polls;
mod qr;
mod query_client;
mod session;
mod socket;
mod tab;
mod text;
mod voter;

use std::sync::Arc;

use axum::http::StatusCode;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::guard::{Guard, warn_of_remote_hosts};
use super::monitor::GatewayMonitor;
use super::site;
use crate::cluster::Cluster;
use crate::net::dns::limit_unsent;
use crate::services::all::client::RoomClient;
use admission::{Admission, Visitor};
pub(crate) use admission::{Rules, Secret, Secrets};
use backend::Backend;
use cached::Cached;
use frames::{Greeting, HeldLock, People, ToPage, Unreachable, VERSION};
use lines::LineCache;
use nodes::Nodes;
use people::Presence;
use polls::Polls;
use query_client::QueryClient;

/// The maximum unsent bytes in a tab's socket. On a slow link, these bytes delay every answer.
const UNSENT_BYTES_MAX: u32 = 16 << 10;

/// The maximum size of a tab's write buffer, and so of a message to it.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The maximum number of searches that the nodes work on for this gateway at a time.
const SEARCHES_MAX: usize = 2;

/// The maximum number of pages of history that this gateway has in flight. A page has about 256
/// KiB.
const READS_MAX: usize = 8;

const NOT_FOUND: &str = "Page not found. If a proxy serves the chat room under a path prefix, it \
                         must strip that prefix. In nginx, end the proxy_pass URL with a slash.\n";

/// The clusters that a gateway serves. The page omits the panels for absent polls or locks. If
/// `chat` runs all services, it also provides polls and locks.
#[derive(Clone, Debug)]
pub struct Clusters {
    /// The chat room.
    pub chat: Cluster,
    /// The poll service.
    pub polls: Option<Cluster>,
    /// The lock service.
    pub locks: Option<Cluster>,
}

/// The operator's settings of a gateway.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    /// The names under which browsers may open the page.
    pub(crate) hosts: Vec<String>,
    /// The other gateways, each as `HOST:PORT` or as the URL of its page.
    pub(crate) others: Vec<String>,
    pub(crate) rules: Rules,
}

/// The state that all tabs share. The gateway builds a new hub when the log is replaced.
struct Hub {
    clusters: Clusters,
    others: Vec<String>,
    admission: Admission,
    queries: QueryClient,
    backend: Box<dyn Backend>,
    /// The shared client for the features that only an `all` cluster has.
    room: Option<RoomClient>,
    searches: Semaphore,
    /// Limits concurrent history queries other than searches. No permit is held during a send.
    reads: Semaphore,
    /// Notified when a tab has sent a line.
    line_sent: Arc<Notify>,
    nodes: Nodes,
    lines: LineCache,
    polls: Arc<Polls>,
    people: watch::Receiver<Cached<People>>,
    presence: Arc<Presence>,
    settings: watch::Receiver<Cached<moderation::Settings>>,
    locks: watch::Receiver<Cached<Vec<HeldLock>>>,
    unreachable: watch::Receiver<Cached<Unreachable>>,
    /// The background tasks that poll the clusters. Dropping the hub aborts them.
    _tasks: JoinSet<()>,
}

impl Hub {
    fn open(mut clusters: Clusters, others: Vec<String>, admission: Admission) -> Hub {
        let (chat, mut tasks) = (clusters.chat.clone(), JoinSet::new());
        let (queries, line_sent, lines) =
            (QueryClient::open(&chat), Arc::new(Notify::new()), LineCache::new());
        let (nodes, changed) = (Nodes::watch(&chat, &queries, &mut tasks), Arc::new(Notify::new()));
        let (publish_settings, settings) = watch::channel(Cached::default());
        let (backend, room): (Box<dyn Backend>, _) = if chat.runs_all() {
            (clusters.polls, clusters.locks) = (Some(chat.clone()), Some(chat.clone()));
            let room = RoomClient::open(&chat);
            let (sources, settings_changed) =
                ((room.clone(), lines.clone()), Arc::new(Notify::new()));
            let notified = [Arc::clone(&changed), Arc::clone(&settings_changed)];
            tasks.spawn(feed::of_room((chat, nodes.clone()), notified, lines.clone()));
            tasks.spawn(moderation::watch_settings(sources, settings_changed, publish_settings));
            (Box::new(room.clone()), Some(room))
        } else {
            let sources = (chat, queries.clone(), nodes.clone());
            tasks.spawn(feed::of_chat(sources, Arc::clone(&line_sent), lines.clone()));
            (Box::new(queries.clone()), None)
        };
        tasks.spawn(feed::of_cuts(queries.client().clone(), lines.clone()));
        let (publish_people, people) = watch::channel(Cached::default());
        let (publish_locks, locks) = watch::channel(Cached::default());
        let (publish_unreachable, unreachable) = watch::channel(Cached::default());
        let (presence, publish_unreachable) =
            (Arc::new(Presence::default()), Arc::new(publish_unreachable));
        tasks.spawn(Arc::clone(&presence).publish(publish_people));
        let polls = Arc::new(Polls::new(clusters.polls.as_ref(), room.clone(), changed));
        tasks.spawn(
            Arc::clone(&polls).watch(Arc::clone(&presence), Arc::clone(&publish_unreachable)),
        );
        if let Some(cluster) = clusters.locks.clone() {
            tasks.spawn(locks::watch(cluster, publish_locks, publish_unreachable));
        }
        Hub {
            clusters,
            others,
            admission,
            queries,
            backend,
            room,
            searches: Semaphore::new(SEARCHES_MAX),
            reads: Semaphore::new(READS_MAX),
            line_sent,
            nodes,
            lines,
            polls,
            people,
            presence,
            settings,
            locks,
            unreachable,
            _tasks: tasks,
        }
    }

    /// Whether anybody can sign in as a moderator at this gateway.
    fn has_moderator(&self) -> bool {
        self.admission.rules.secrets.borrow().moderator.is_some()
    }

    fn greeting(&self, visitor: &Visitor) -> ToPage {
        ToPage::Room(Greeting {
            name: self.clusters.chat.short_name().to_owned(),
            page: VERSION,
            polls: self.clusters.polls.is_some(),
            locks: self.clusters.locks.is_some(),
            others: self.others.clone(),
            all: self.room.is_some(),
            moderation: self.has_moderator(),
            login: self.admission.rules.user_header.is_some(),
            log: self.nodes.log.borrow().text(),
            pass: self.admission.pass(visitor),
        })
    }
}

/// Like [`serve`], with all settings.
pub(crate) async fn serve_with(
    listener: TcpListener,
    clusters: Clusters,
    Settings { hosts, others, rules }: Settings,
    monitor: &GatewayMonitor,
    ending: CancellationToken,
) {
    // Accepted connections inherit the limit.
    limit_unsent(&listener, UNSENT_BYTES_MAX);
    let is_private = rules.secrets.borrow().join_code.is_some() || rules.user_header.is_some();
    let guard = Guard::for_gateways(&hosts, &others, is_private);
    let is_local_only = !is_private && !rules.is_open;
    if is_local_only {
        let reason = "the room has no join code or login; pass --join-code-file FILE (or \
                      INDELIBLE_JOIN_CODE), or --open (or INDELIBLE_WEB_OPEN=1) to admit everyone";
        warn_of_remote_hosts(&hosts, reason);
    }
    let guard = guard.local_only(is_local_only);
    let hub = Arc::new(Hub::open(clusters, others, Admission::new(rules)));
    let tabs = TaskTracker::new();
    let counted = tabs.clone();
    monitor.add_limit("tabs", site::TABS_MAX, move || counted.len());
    let routes = site::files(files::FILES).merge(monitor.routes());
    let routes = routes.fallback(async || (StatusCode::NOT_FOUND, NOT_FOUND));
    let on_tab = move |tab, headers| tabs.track_future(tab::run(Arc::clone(&hub), tab, headers));
    site::serve_tabs(listener, guard, routes, ending, BUFFER_BYTES_MAX, on_tab).await;
}
