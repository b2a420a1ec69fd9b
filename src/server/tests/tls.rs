//! Tests that a server with TLS refuses every caller that lacks the right certificate.

mod rights;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{TEST_TIMEOUT, TestServers};
use crate::client::{Client, LinkError, Probe};
use crate::cluster::Cluster;
use crate::net::tls::authority::{Authority, Owner, Pair, read_certificate};
use crate::net::tls::{self, BoundId, Mode, Tls};
use crate::paxos::{ClientId, Incarnation, NodeId, Request, RequestNumber, Slot};
use crate::server::transport::Frames;
use crate::server::transport::address_book::AddressBook;
use crate::server::transport::incoming::Identity;
use crate::server::transport::outgoing::ask_for_introduction;
use crate::storage::wal::MemoryWal;
use crate::wire::client::{FromNode, Order, Refusal, ToNode};
use crate::wire::frame;
use crate::wire::hello::{Caller, Greeting, Hello, is_lasting};
use crate::wire::introduction::Introduction;
use crate::wire::multiplex::{SessionCall, SessionEvent};
use crate::wire::reason::Reason;

const DAY: Duration = Duration::from_hours(24);

/// A test certificate authority, with the certificate folders that it has issued.
struct TestAuthority {
    authority: Authority,
    folder: TempDir,
}

impl TestAuthority {
    fn of(cluster: &str) -> TestAuthority {
        let authority = Authority::create(cluster, SystemTime::now() + DAY).expect("an authority");
        TestAuthority { authority, folder: tempfile::tempdir().expect("a folder") }
    }

    /// Returns a folder with a certificate for this name.
    fn issue(&self, name: &str, owner: Owner) -> PathBuf {
        let pair = self.authority.sign(name, owner, SystemTime::now() + DAY).expect("a pair");
        self.fill(name, &pair)
    }

    fn fill(&self, name: &str, pair: &Pair) -> PathBuf {
        let folder = self.folder.path().join(name);
        fs::create_dir_all(&folder).expect("a folder");
        let write = |file: &str, text: &str| fs::write(folder.join(file), text).expect("writes");
        write("ca.crt", &self.authority.pair().certificate);
        write("tls.crt", &pair.certificate);
        write("tls.key", &pair.key);
        folder
    }

    /// Starts a cluster whose members have certificates. The cluster file has this table `[tls]`.
    fn servers(&self, members: u16, mode: Mode, table: &str) -> TestServers {
        let name = self.authority.cluster();
        TestServers::named(
            name,
            members,
            true,
            |_| MemoryWal::default(),
            |cluster, node| {
                let file = self.cluster_file();
                cluster.write(&file).expect("writes");
                let text = fs::read_to_string(&file).expect("reads") + table;
                fs::write(&file, text).expect("writes");
                let folder = self.issue(&format!("node-{}.{name}", node.0), Owner::Member);
                Some(Tls::read(mode, &folder, cluster, Some(&file)).expect("a certificate"))
            },
        )
    }

    fn cluster_file(&self) -> PathBuf {
        self.folder.path().join("cluster.toml")
    }
}

fn client(id: u128) -> Caller {
    Caller::Client { client: ClientId(id) }
}

fn peer(from: u16) -> Caller {
    let (from, to, address) = (NodeId(from), NodeId(0), "127.0.0.1:1".to_owned());
    Caller::Peer { from, to, incarnation: Incarnation(1), address }
}

/// Says hello and sends a request at once. Returns the refusal.
async fn refusal(stream: impl AsyncRead + AsyncWrite + Unpin, caller: Caller) -> String {
    let mut frames = Frames::new(stream, frame::codec(1 << 20));
    // The server may have closed the connection already.
    let _ = frames.feed(frame::seal(&Hello::new("hall", caller))).await;
    let _ = frames.send(frame::seal(&request(1))).await;
    match timeout(TEST_TIMEOUT, frames.next()).await.expect("in time") {
        Some(Ok(bytes)) => match frame::open(&bytes).expect("a greeting") {
            Greeting::Refused(why) => why,
            other => panic!("accepted: {other:?}"),
        },
        Some(Err(error)) => tls::alert(&error).expect("an alert"),
        None => panic!("no reason"),
    }
}

fn request(client: u128) -> ToNode {
    let (client, number) = (ClientId(client), RequestNumber(1));
    let body = Bytes::from_static(b"let me in");
    ToNode::Request(Request { client, number, low_water: number, ttl_ms: 0, time_ms: 0, body })
}

/// Fails if one of these callers is accepted, if the reason does not reach it, or if its request
/// reaches the log.
#[tokio::test]
async fn callers_without_the_right_certificate_are_refused() {
    let ca = TestAuthority::of("hall");
    let servers = ca.servers(3, Mode::Require, "[tls]\ndenied = [\"bob\"]\n");
    let address = &servers.cluster.nodes[0].address;
    let now = SystemTime::now();
    let between = |name: &str, from, until| {
        let pair = ca.authority.sign_between("ann", Owner::Client, from, until);
        ca.fill(name, &pair.expect("a pair"))
    };
    let stranger = TestAuthority::of("hall").authority;
    let of_stranger = stranger.sign("ann", Owner::Client, now + DAY).expect("a pair");
    let ann = ca.issue("ann", Owner::Client);
    let node_1 = ca.issue("node-1.hall", Owner::Member);
    let cases = [
        (ca.fill("other", &of_stranger), client(1), "not signed by any CA that the remote side"),
        (between("late", now - 2 * DAY, now - DAY), client(1), "has expired or is not valid yet"),
        (between("early", now + DAY, now + 2 * DAY), client(1), "has expired or is not valid yet"),
        (ca.issue("node-2.hall", Owner::Client), peer(2), "a client certificate, not a node"),
        (ann.clone(), peer(1), "node 1 is for ann, not for node-1.hall"),
        (node_1, peer(2), "node 2 is for node-1.hall, not for node-2.hall"),
        (ca.issue("node-1.room", Owner::Member), peer(1), "is for node-1.room, not for"),
        (ca.issue("bob", Owner::Client), client(1), "access denied for \"bob\""),
        (ann, client(1), "ann does not own this session"),
    ];
    for (folder, caller, expected) in cases {
        let tls = Tls::unchecked(&folder, &servers.cluster);
        let stream = tls::connect(address, Some(&tls)).await.expect("a handshake");
        let why = refusal(stream, caller).await;
        assert!(why.contains(expected), "{}: {why}", folder.display());
    }
    let plain = TcpStream::connect(address).await.expect("listens");
    assert_eq!(refusal(plain, client(1)).await, "this node requires TLS; pass --certs");
    let nameless = without_certificate(&ca, address).await;
    assert_eq!(refusal(nameless, client(1)).await, "a client certificate is required");

    let eve = ca.issue("eve", Owner::Client);
    tls::install(&servers.cluster, read(&eve, &servers.cluster));
    let eve = Client::open(&servers.cluster, ClientId(7));
    let ticket = eve.submit(Bytes::from_static(b"first")).await.expect("open");
    let reply = timeout(TEST_TIMEOUT, ticket.reply()).await.expect("in time").expect("applied");
    assert_eq!(reply.slot, Slot(0), "nothing of the others is in the log");
    servers.stop().await;
}

fn read(folder: &Path, cluster: &Cluster) -> Tls {
    Tls::read(Mode::Require, folder, cluster, None).expect("a certificate")
}

/// Connects with TLS, but shows no certificate.
async fn without_certificate(
    ca: &TestAuthority,
    address: &str,
) -> impl AsyncRead + AsyncWrite + Unpin {
    let config = trusting(&ca.folder.path().join("node-0.hall")).with_no_client_auth();
    let name = ServerName::try_from("node-0.hall").expect("a name");
    let socket = TcpStream::connect(address).await.expect("listens");
    TlsConnector::from(Arc::new(config)).connect(name, socket).await.expect("a handshake")
}

/// Begins the settings of a client of rustls that trusts the authority in this folder.
fn trusting(folder: &Path) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    let authority = read_certificate(&folder.join("ca.crt")).expect("an authority");
    roots.add_parsable_certificates(authority.into_chain());
    let provider = Arc::new(tls::provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version");
    config.with_root_certificates(roots)
}

/// Fails if a client accepts a server with the certificate of another member or of a client, or if
/// the error does not name the certificate. Also fails if a client with an old `ca.crt` reports
/// that the node refuses it.
#[tokio::test]
async fn client_rejects_a_server_with_the_wrong_certificate() {
    let ca = TestAuthority::of("vault");
    let names = [("node-1.vault", Owner::Member), ("node-0.vault", Owner::Client)];
    for ((name, owner), expected) in names.into_iter().zip(["not for node-0.vault", "key usage"]) {
        let wrong = |cluster: &Cluster, _| Some(Tls::unchecked(&ca.issue(name, owner), cluster));
        let servers = TestServers::named("vault", 1, true, |_| MemoryWal::default(), wrong);
        tls::install(&servers.cluster, read(&ca.issue("ann", Owner::Client), &servers.cluster));
        let address = &servers.cluster.nodes[0].address;
        let refused = Probe::dial(address, "vault", TEST_TIMEOUT).await.expect_err("refused");
        let LinkError::Refused(_, why) = refused else { panic!("{name}: {refused}") };
        assert!(why.contains(expected) && why.contains("certificate"), "{name}: {why}");
        servers.stop().await;
    }
    let servers = ca.servers(1, Mode::Require, "");
    let before = TestAuthority::of("vault");
    let old = before.issue("ann", Owner::Client);
    tls::install(&servers.cluster, Tls::unchecked(&old, &servers.cluster));
    let address = &servers.cluster.nodes[0].address;
    let refused =
        Probe::dial(address, "vault", TEST_TIMEOUT).await.expect_err("refused").to_string();
    let file = old.join("ca.crt");
    let prefix = format!("{address}: this client rejected the node: ");
    let cause = format!("is not signed by any CA in {}", file.display());
    assert!(refused.starts_with(&prefix) && refused.contains(&cause), "{refused}");
    servers.stop().await;
}

/// Fails if a non-admin can give orders or make a backup, or if the rights are never reloaded. Also
/// fails if a client stays connected after it loses its rights or is denied.
#[tokio::test]
async fn rights_follow_the_cluster_file() {
    let ca = TestAuthority::of("court");
    let servers = ca.servers(1, Mode::Prefer, "");
    let folder = ca.issue("ann", Owner::Client);
    tls::install(&servers.cluster, read(&folder, &servers.cluster));
    let mut probe = servers.probe(NodeId(0)).await;
    let refused = probe.order(Order::Skip(1)).await.expect("answers").expect_err("refuses");
    assert_eq!(refused, "only admins may inject faults; \"ann\" is not an admin (admins: none)");
    let refused = probe.hand_over(None).await.expect("answers").expect_err("refuses");
    assert!(refused.starts_with("only admins may transfer leadership"), "{refused}");
    let refused = probe.snapshot().await.expect("answers").expect_err("refuses");
    let Refusal::Denied(why) = refused else { panic!("{refused:?}") };
    assert!(why.starts_with("only admins may create a backup"), "{why}");
    let text = fs::read_to_string(ca.cluster_file()).expect("reads");
    let change = |table: &str| {
        fs::write(ca.cluster_file(), format!("{text}[tls]\n{table}")).expect("writes");
        servers.tls[0].as_ref().expect("a certificate").renew();
    };
    change("admins = [\"ann\"]\n");
    // The node may not lead yet.
    while let Err(why) = probe.order(Order::Skip(1)).await.expect("answers") {
        assert!(why.contains("is not the leader"), "{why}");
    }
    probe.snapshot().await.expect("answers").expect("an admin gets it");
    change("");
    until_closed(&mut probe).await;
    let mut probe = servers.probe(NodeId(0)).await;
    probe.snapshot().await.expect("answers").expect_err("no admin any more");
    change("denied = [\"ann\"]\n");
    until_closed(&mut probe).await;
    servers.stop().await;
}

async fn until_closed(probe: &mut Probe) {
    let ended = async { while probe.status().await.is_ok() {} };
    timeout(TEST_TIMEOUT, ended).await.expect("the connection ends");
}

/// Fails if a node or client keeps a connection after it stops trusting the other end's CA. Also
/// fails if a reload closes a connection that the reload does not affect.
#[tokio::test]
async fn a_dropped_authority_ends_open_connections() {
    let (ca, second) = (TestAuthority::of("guild"), TestAuthority::of("guild"));
    let servers = ca.servers(1, Mode::Require, "");
    let [first_ca, second_ca] = [&ca, &second].map(|it| &*it.authority.pair().certificate);
    let both = format!("{first_ca}{second_ca}");
    let trust = |tls: &Tls, folder: &Path, authorities: &str| {
        fs::write(folder.join("ca.crt"), authorities).expect("writes");
        tls.renew();
        assert_eq!(tls.reload_error(), None);
    };
    let node = servers.tls[0].as_ref().expect("a certificate");
    let of_node = ca.folder.path().join("node-0.guild");
    let of_ann = second.issue("ann", Owner::Client);
    let ann = read(&of_ann, &servers.cluster);
    tls::install(&servers.cluster, ann.clone());
    for (tls, folder, own) in [(node, &of_node, first_ca), (&ann, &of_ann, second_ca)] {
        trust(node, &of_node, &both);
        trust(&ann, &of_ann, &both);
        let mut probe = servers.probe(NodeId(0)).await;
        trust(tls, folder, &format!("{second_ca}{first_ca}"));
        for _ in 0..3 {
            probe.status().await.expect("the connection stays");
        }
        trust(tls, folder, own);
        until_closed(&mut probe).await;
    }
    servers.stop().await;
}

/// Fails if dropping or shutting down a stream half sends no close_notify. rustls would then report
/// an unexpected end.
#[tokio::test]
async fn connections_end_with_close_notify() {
    let ca = TestAuthority::of("farewell");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let cluster = Cluster::from_addresses("farewell", &[address.to_string()]).expect("a cluster");
    let folder = ca.issue("node-0.farewell", Owner::Member);
    let node = read(&folder, &cluster);
    let chain = read_certificate(&folder.join("tls.crt")).expect("a chain").into_chain();
    let key = PrivateKeyDer::from_pem_file(folder.join("tls.key")).expect("a key");
    let config = Arc::new(trusting(&folder).with_client_auth_cert(chain, key).expect("a pair"));
    for is_shut_down in [false, true] {
        let serve = async {
            let (socket, _) = listener.accept().await.expect("a caller");
            let stream = node.accept(socket, false).await.expect("a handshake").expect("a caller");
            let (reading, mut writing) = stream.into_split();
            writing.write(&writing.seal(Bytes::from_static(b"bye"))).await.expect("writes");
            if is_shut_down {
                writing.shutdown().await.expect("connected");
            }
            (reading, is_shut_down.then_some(writing))
        };
        let call = async {
            let socket = TcpStream::connect(address).await.expect("listens");
            let name = ServerName::try_from("node-0.farewell").expect("a name");
            let connecting = TlsConnector::from(Arc::clone(&config)).connect(name, socket);
            let (mut stream, mut text) = (connecting.await.expect("a handshake"), String::new());
            stream.read_to_string(&mut text).await.map(|_| text)
        };
        let (_open, text) = tokio::join!(serve, call);
        assert_eq!(text.expect("an orderly end"), "bye");
    }
}

/// Fails if plain and encrypted members cannot work together, or if connections are counted wrong.
#[tokio::test]
async fn members_with_and_without_certificates_work_together() {
    let ca = TestAuthority::of("mixed");
    let servers = TestServers::named(
        "mixed",
        3,
        true,
        |_| MemoryWal::default(),
        |cluster, node| {
            let folder = ca.issue(&format!("node-{}.mixed", node.0), Owner::Member);
            let tls = || Tls::read(Mode::Prefer, &folder, cluster, None).expect("a certificate");
            (node != NodeId(2)).then(tls)
        },
    );
    let client = Client::open(&servers.cluster, ClientId(7));
    for _ in 0..20 {
        let ticket = client.submit(Bytes::from(vec![7; 100 << 10])).await.expect("open");
        timeout(TEST_TIMEOUT, ticket.reply()).await.expect("in time").expect("applied");
    }
    let all_links = async {
        loop {
            let mut links = (0, 0);
            for node in (0..3).map(NodeId) {
                let found = servers.probe(node).await.connections().expect("reported").links;
                links = (links.0 + found.0, links.1 + found.1);
            }
            if links == (6, 2) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, all_links).await.expect("of six links, two are encrypted");
    servers.stop().await;
}

/// The event loop's replies and a client's requests share one TLS session. Fails if they are sealed
/// out of order, or if a long frame is cut.
#[tokio::test]
async fn long_and_short_messages_arrive_in_order() {
    let ca = TestAuthority::of("long");
    let servers = ca.servers(3, Mode::Require, "");
    tls::install(&servers.cluster, read(&ca.issue("ann", Owner::Client), &servers.cluster));
    let client = Client::open(&servers.cluster, ClientId(7));
    let mut tickets = Vec::new();
    for number in 0..100u32 {
        let length = if number % 10 == 0 { 150_000 } else { 10 };
        let body = Bytes::from(vec![number as u8; length]);
        tickets.push((body.clone(), client.submit(body).await.expect("open")));
    }
    for (body, ticket) in tickets {
        let reply = timeout(TEST_TIMEOUT, ticket.reply()).await.expect("in time").expect("applied");
        assert_eq!(reply.body, Some(body));
    }
    let mut probe = servers.probe(NodeId(0)).await;
    assert!(probe.status().await.is_ok());
    servers.stop().await;
}

/// Fails if stalled handshakes from other addresses block connections from members' addresses.
#[tokio::test]
async fn unfinished_handshakes_leave_room_for_members() {
    let ca = TestAuthority::of("crowd");
    let servers = ca.servers(1, Mode::Require, "");
    tls::install(&servers.cluster, read(&ca.issue("ann", Owner::Client), &servers.cluster));
    let node = servers.cluster.nodes[0].address.parse().expect("an address");
    // The member must be served before the first stranger is disconnected, five seconds after its
    // call. If this machine stalls for so long, the test tries again.
    for attempt in 1.. {
        let mut silent = Vec::new();
        for host in (2..5).flat_map(|host| [host; 32]) {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, host], 0).into()).expect("an address of this machine");
            let mut stream = socket.connect(node).await.expect("listens");
            stream.write_all(&[22]).await.expect("connected");
            silent.push(stream.into_std().expect("a socket"));
        }
        servers.probe(NodeId(0)).await.status().await.expect("answers");
        if silent[0].peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            break;
        }
        assert!(attempt < 3, "the member has waited for the strangers");
    }
    servers.stop().await;
}

/// Fails if a member's question for the cluster id carries an id that is not bound to the member's
/// own certificate. No certificate is installed for the clients of this process.
#[tokio::test]
async fn a_member_may_ask_another_for_its_introduction() {
    let ca = TestAuthority::of("asking");
    let servers = ca.servers(2, Mode::Require, "");
    let nodes = &servers.cluster.nodes;
    let me = Identity {
        cluster: servers.cluster.identity(),
        node: NodeId(0),
        incarnation: Incarnation(1),
        members: 2,
        address: nodes[0].address.clone(),
    };
    let book = AddressBook::new(nodes).with_tls(servers.tls[0].clone());
    let introduction = ask_for_introduction(&nodes[1], &me, &book).await.expect("accepted");
    assert_eq!(introduction.service, "echo");
    servers.stop().await;
}

/// Dials a listener that treats its connections as `answers` say, in turn. Returns the error.
async fn dial_scripted(name: &str, mode: Option<Mode>, answers: &[Script]) -> LinkError {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let cluster = Cluster::from_addresses(name, std::slice::from_ref(&address)).expect("a cluster");
    let ca = TestAuthority::of(name);
    if let Some(mode) = mode {
        let folder = ca.issue("ann", Owner::Client);
        tls::install(&cluster, Tls::read(mode, &folder, &cluster, None).expect("a certificate"));
    }
    let answering = async {
        for answer in answers {
            let (socket, _) = listener.accept().await.expect("a caller");
            match answer {
                Script::Crowded => tls::refuse_crowded(socket),
                Script::Close => drop(socket),
            }
        }
    };
    let both = async { tokio::join!(Probe::dial(&address, name, TEST_TIMEOUT), answering).0 };
    timeout(TEST_TIMEOUT, both).await.expect("each answer is fetched").expect_err("refused")
}

/// What a scripted listener does with a connection.
enum Script {
    Crowded,
    Close,
}

/// Fails if a crowded node's reason does not reach the caller, or if the caller takes the node for
/// one without TLS.
#[tokio::test]
async fn connection_limit_error_is_retryable() {
    for mode in [None, Some(Mode::Prefer), Some(Mode::Require)] {
        let error = dial_scripted("crowded", mode, &[Script::Crowded]).await.to_string();
        assert_eq!(Reason::parse(&error), Some(Reason::Crowded), "{mode:?}: {error}");
        assert!(!is_lasting(&error));
    }
}

/// Fails if a node that stops during a handshake counts as a permanent refusal, or makes the
/// client fall back to plain TCP.
#[tokio::test]
async fn interrupted_handshake_is_retryable() {
    let required = dial_scripted("cut", Some(Mode::Require), &[Script::Close]).await;
    let preferred = dial_scripted("cut", Some(Mode::Prefer), &[Script::Close]).await;
    for error in [required, preferred] {
        assert!(matches!(error, LinkError::Unreachable(..)), "{error}");
        assert!(error.to_string().contains("it may be busy or stopped"), "{error}");
    }
}

/// Fails if a node without a certificate just closes a handshake, so that the client keeps trying.
#[tokio::test]
async fn a_node_without_a_certificate_says_so() {
    let servers = TestServers::named("bare", 1, true, |_| MemoryWal::default(), |_, _| None);
    let ca = TestAuthority::of("bare");
    tls::install(&servers.cluster, read(&ca.issue("ann", Owner::Client), &servers.cluster));
    let address = &servers.cluster.nodes[0].address;
    let error = Probe::dial(address, "bare", TEST_TIMEOUT).await.expect_err("refused").to_string();
    assert_eq!(Reason::parse(&error), Some(Reason::NoTls), "{error}");
    servers.stop().await;
}

/// Fails if a caller that gives up its handshake is logged and counted as a refused certificate.
#[tokio::test]
async fn an_abandoned_handshake_is_no_refusal() {
    let ca = TestAuthority::of("hasty");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let cluster = Cluster::from_addresses("hasty", &[address.to_string()]).expect("a cluster");
    let node = read(&ca.issue("node-0.hasty", Owner::Member), &cluster);
    TcpStream::connect(address).await.expect("listens").write_all(&[22]).await.expect("connected");
    let (socket, _) = listener.accept().await.expect("a caller");
    assert!(node.accept(socket, false).await.expect("no refusal").is_none());
}

/// Fails if a client can end, renew or begin another client's session through its own connection.
#[tokio::test]
async fn a_client_multiplexes_only_its_own_sessions() {
    let ca = TestAuthority::of("lanes");
    let servers = ca.servers(1, Mode::Require, "");
    let [ann, bob] = ["ann", "bob"].map(|it| read(&ca.issue(it, Owner::Client), &servers.cluster));
    let stream =
        tls::connect(&servers.cluster.nodes[0].address, Some(&ann)).await.expect("trusted");
    let mut frames = Frames::new(stream, frame::codec(1 << 20));
    let hello = BoundId::new(Some(&ann), ClientId(1)).hello("lanes");
    frames.feed(frame::seal(&hello)).await.expect("connected");
    frames.send(frame::seal(&Introduction::own(None))).await.expect("connected");
    for _greeting_and_introduction in 0..2 {
        frames.next().await.expect("welcome").expect("a frame");
    }
    for (owner, is_denied) in [(&bob, true), (&ann, false)] {
        let session = BoundId::new(Some(owner), ClientId(2)).get();
        let end = ToNode::Multiplexed { session, call: SessionCall::End };
        frames.send(frame::seal(&end)).await.expect("connected");
        let answering = async {
            loop {
                let bytes = frames.next().await.expect("open").expect("a frame");
                if let Ok(FromNode::Multiplexed { event, .. }) = frame::open(&bytes) {
                    return event;
                }
            }
        };
        let event = timeout(TEST_TIMEOUT, answering).await.expect("in time");
        assert_eq!(matches!(event, SessionEvent::Rejected(Refusal::Denied(_))), is_denied);
    }
    servers.stop().await;
}
