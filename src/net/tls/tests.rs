//! Tests of certificates as files: reading, renewing and warning.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::net::TcpListener;

use super::authority::{Authority, Owner, Pair, read_certificate};
use super::{Certificate, Mode, Tls, connect, date};
use crate::cluster::Cluster;
use crate::paxos::NodeId;

const DAY: Duration = Duration::from_hours(24);

fn authority() -> Authority {
    Authority::create("room", SystemTime::now() + 1000 * DAY).expect("an authority")
}

fn cluster() -> Cluster {
    Cluster::from_addresses("room", &["a:1".to_owned()]).expect("a cluster")
}

fn write(folder: &Path, authority: &str, certificate: &Pair, key: &Pair) {
    fs::write(folder.join("ca.crt"), authority).expect("writes");
    fs::write(folder.join("node.crt"), &certificate.certificate).expect("writes");
    fs::write(folder.join("node.key"), &key.key).expect("writes");
}

/// Fails if the subject is used as the name, or the start of validity as the expiry.
#[test]
fn names_and_dates_are_found_in_a_certificate() {
    let folder = tempfile::tempdir().expect("a folder");
    let ends = SystemTime::now() + 5 * DAY;
    let pair = authority().sign("ann.example", Owner::Client, ends).expect("a pair");
    write(folder.path(), &pair.certificate, &pair, &pair);
    let found = read_certificate(&folder.path().join("node.crt")).expect("a certificate");
    assert_eq!(found.names(), ["ann.example"]);
    assert_eq!(date(found.ends()), date(ends));
    assert_eq!(Certificate(Vec::new()).names(), [] as [String; 0]);
}

/// Fails if a reload accepts an invalid pair or ignores a valid pair. Also fails if a second
/// authority in the file is not trusted.
#[test]
fn reload_accepts_only_a_valid_certificate_and_key() {
    let folder = tempfile::tempdir().expect("a folder");
    let (old, new) = (authority(), authority());
    let until = |days| SystemTime::now() + days * DAY;
    let sign =
        |by: &Authority, days| by.sign("node-0.room", Owner::Member, until(days)).expect("a pair");
    let [first, second] = [sign(&old, 40), sign(&old, 50)];
    let trusted = &old.pair().certificate;
    write(folder.path(), trusted, &first, &first);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let renewed = |expected| {
        tls.renew();
        assert_eq!(date(tls.ends()), date(until(expected)));
    };
    write(folder.path(), trusted, &second, &first);
    renewed(40);
    write(folder.path(), trusted, &second, &second);
    renewed(50);
    let third = sign(&new, 60);
    write(folder.path(), trusted, &third, &third);
    renewed(50);
    write(folder.path(), &format!("{trusted}{}", new.pair().certificate), &third, &third);
    renewed(60);
}

/// Fails if a running client shows its old certificate after a renewal.
#[tokio::test]
async fn the_next_connection_uses_a_renewed_certificate() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = authority();
    let renew = |days: u32| {
        let ends = SystemTime::now() + days * DAY;
        let pair = ours.sign("node-0.room", Owner::Member, ends).expect("a pair");
        write(folder.path(), &ours.pair().certificate, &pair, &pair);
        date(ends)
    };
    renew(4);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    for days in [5, 6] {
        let ends = renew(days);
        let hang_up = async { drop(listener.accept().await) };
        let (called, ()) = tokio::join!(connect(&address, Some(&tls)), hang_up);
        assert!(called.is_err(), "nobody answers");
        assert_eq!(date(tls.ends()), ends);
    }
}

/// Fails if a wrong folder is accepted, or if the message does not name the file.
#[test]
fn a_wrong_folder_is_refused_with_the_reason() {
    let folder = tempfile::tempdir().expect("a folder");
    let read = || {
        let read = Tls::read(Mode::Require, folder.path(), &cluster(), None);
        read.expect_err("refused").to_string()
    };
    assert!(read().contains("with node.crt, client.crt or tls.crt"), "{}", read());
    let (ours, other) = (authority(), authority());
    let ends = SystemTime::now() + DAY;
    let [one, two] = [(); 2].map(|()| ours.sign("a", Owner::Client, ends).expect("a pair"));
    let past = ours.sign("a", Owner::Client, SystemTime::now() - DAY / 2).expect("a pair");
    let trusted = &ours.pair().certificate;
    write(folder.path(), trusted, &one, &two);
    assert!(read().contains("node.key does not match the certificate"), "{}", read());
    write(folder.path(), &other.pair().certificate, &one, &one);
    assert!(read().contains("is not signed by any CA in ca.crt"), "{}", read());
    write(folder.path(), trusted, &past, &past);
    assert!(read().contains("node.crt: the certificate expired on"), "{}", read());
    write(folder.path(), "nothing", &one, &one);
    assert!(read().contains("ca.crt: cannot load the certificate"), "{}", read());
    let of_another = ours.sign("node-1.room", Owner::Member, ends).expect("a pair");
    write(folder.path(), trusted, &of_another, &of_another);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let why = tls.check_own(NodeId(0)).expect_err("another node").to_string();
    let expected = "the certificate is for node-1.room, not for node-0.room; use this node's own \
                    certificate directory, or create one with `indelible certs node 0 -f FILE`";
    assert!(why.ends_with(expected), "{why}");
}

/// Fails if the error for a wrong folder does not suggest the correct folder nearby.
#[test]
fn wrong_directory_error_suggests_the_correct_one() {
    let parent = tempfile::tempdir().expect("a folder");
    let right = parent.path().join("client-ann");
    fs::create_dir(&right).expect("a folder");
    let ours = authority();
    let pair = ours.sign("ann", Owner::Client, SystemTime::now() + DAY).expect("a pair");
    write(&right, &ours.pair().certificate, &pair, &pair);
    let cases = [
        (parent.path().to_owned(), "does not contain a certificate"),
        (parent.path().join("client-an"), "does not exist"),
        (right.join("node.crt"), "is a file, not a directory"),
    ];
    for (wrong, what) in cases {
        let why = Tls::read(Mode::Require, &wrong, &cluster(), None).expect_err("refused");
        let expected = format!("`{}` {what}; use {}", wrong.display(), right.display());
        assert_eq!(why.to_string(), expected);
    }
}

/// Fails if the warning comes too late, or is always given.
#[test]
fn expiring_certificate_causes_a_warning() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = authority();
    let pair = ours.sign("node-0.room", Owner::Member, SystemTime::now() + 100 * DAY);
    let pair = pair.expect("a pair");
    write(folder.path(), &ours.pair().certificate, &pair, &pair);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    assert_eq!(tls.warning(SystemTime::now() + 69 * DAY), None);
    let warning = tls.warning(SystemTime::now() + 71 * DAY).expect("a warning");
    assert!(warning.contains(&format!("expires on {}", date(tls.ends()))), "{warning}");
}

/// Returns a folder with a certificate for node 0, its authority, and the pair.
fn folder_of_node() -> (tempfile::TempDir, Authority, Pair) {
    let (folder, ours) = (tempfile::tempdir().expect("a folder"), authority());
    let pair = ours.sign("node-0.room", Owner::Member, SystemTime::now() + DAY).expect("a pair");
    write(folder.path(), &ours.pair().certificate, &pair, &pair);
    (folder, ours, pair)
}

/// Fails if a reload accepts another member's or a client's certificate, or another cluster's file.
/// Also fails if a broken part blocks the reload of the intact part.
#[test]
fn a_reload_checks_like_a_start_and_applies_the_valid_parts() {
    let (folder, ours, _) = folder_of_node();
    let file = folder.path().join("room.toml");
    cluster().write(&file).expect("writes");
    let members = fs::read_to_string(&file).expect("reads");
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), Some(&file)).expect("a pair");
    tls.check_own(NodeId(0)).expect("its own");
    let (before, later) = (tls.ends(), SystemTime::now() + 5 * DAY);
    let reload = |name, owner, table: &str| {
        let pair = ours.sign(name, owner, later).expect("a pair");
        write(folder.path(), &ours.pair().certificate, &pair, &pair);
        fs::write(&file, format!("{members}[tls]\n{table}")).expect("writes");
        tls.renew();
        tls.reload_error().unwrap_or_default()
    };
    assert!(reload("node-1.room", Owner::Member, "").contains("not for node-0.room"));
    let why = reload("node-0.room", Owner::Client, "denied = [\"bob\"]");
    assert!(
        why.contains("not a node certificate") && why.contains("previous certificate"),
        "{why}"
    );
    assert!(tls.ends() == before && tls.access().denied.contains("bob"));
    assert!(reload("node-0.room", Owner::Member, "denied = [").contains("previous permissions"));
    assert!(date(tls.ends()) == date(later) && tls.access().denied.contains("bob"));
    assert_eq!(reload("node-0.room", Owner::Member, ""), "");
    fs::write(&file, members.replace("\"room\"", "\"hall\"")).expect("writes");
    tls.renew();
    assert!(tls.reload_error().is_some_and(|why| why.contains("describes a different cluster")));
    assert_eq!(tls.access().name_of(NodeId(0)), "node-0.room");
}

/// Fails if a failed reload is retried only after the files have changed.
#[tokio::test]
async fn a_certificate_that_came_early_is_used_once_it_is_valid() {
    let (folder, ours, _) = folder_of_node();
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let (from, until) = (SystemTime::now() + Duration::from_secs(2), SystemTime::now() + 5 * DAY);
    let early = ours.sign_between("node-0.room", Owner::Member, from, until).expect("a pair");
    write(folder.path(), &ours.pair().certificate, &early, &early);
    tls.renew();
    // On a stalled machine the certificate is valid already.
    assert!(tls.reload_error().is_some() || SystemTime::now() + Duration::from_secs(1) > from);
    let mut state = tls.0.state.subscribe();
    let renewed = state.wait_for(|state| date(state.credentials.expiry.at) == date(until));
    let renewed = tokio::time::timeout(Duration::from_mins(2), renewed);
    tokio::select! {
        () = tls.reload_periodically() => unreachable!("it never returns"),
        renewed = renewed => assert!(renewed.is_ok()),
    }
    assert_eq!(tls.reload_error(), None);
}

/// Returns an authority that expires after this number of days. Without `issuer` it is self-signed.
fn issuer(
    name: &str,
    days: i32,
    issuer: Option<&CertifiedIssuer<'_, KeyPair>>,
) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = after(days).into();
    let key = KeyPair::generate().expect("a key");
    let made = match issuer {
        Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer),
        None => CertifiedIssuer::self_signed(params, key),
    };
    made.expect("an authority")
}

fn after(days: i32) -> SystemTime {
    SystemTime::now() - 10 * DAY + (days + 10).unsigned_abs() * DAY
}

/// Fails if the expiry ignores an intermediate certificate or the authority, or counts a
/// certificate that the chain does not need.
#[test]
fn the_earliest_expiry_in_the_chain_counts() {
    let folder = tempfile::tempdir().expect("a folder");
    let read = |root_days, middle_days| {
        let root = issuer("Root", root_days, None);
        let middle = issuer("Middle", middle_days, Some(&root));
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(["ann".to_owned()]).expect("a name");
        params.not_after = after(100).into();
        let own = params.signed_by(&key, &middle).expect("a certificate").pem();
        let unused = [issuer("Root", 1, None), issuer("Other", -1, None)].map(|it| it.pem());
        let certificate = format!("{}{own}{}", middle.pem(), unused[1]);
        let pair = Pair { certificate, key: key.serialize_pem() };
        write(folder.path(), &(unused.concat() + &root.pem()), &pair, &pair);
        Tls::read(Mode::Require, folder.path(), &cluster(), None)
    };
    for (root, middle, days, whose) in [(200, 5, 5, "Middle"), (7, 200, 7, "Root")] {
        let tls = read(root, middle).expect("a certificate");
        assert!(tls.ends() > after(days - 1) && tls.ends() <= after(days), "{whose}");
        let warning = tls.warning(SystemTime::now()).expect("a warning");
        assert!(warning.contains(&format!("of the issuing CA \"CN={whose}\"")), "{warning}");
    }
    assert!(read(200, 200).expect("a certificate").ends() > after(99));
    for (root, middle, whose) in [(200, -2, "CN=Middle"), (-2, 200, "CN=Root")] {
        let why = read(root, middle).expect_err("ended").to_string();
        assert!(why.contains("the certificate expired on") && why.contains(whose), "{why}");
    }
}

/// Fails if the reader depends on encodings, line ends or blanks, or trusts a commented-out block.
#[test]
fn pem_parsing_ignores_encoding_and_whitespace() {
    let (folder, ours, pair) = folder_of_node();
    let (own, other) = (&pair.certificate, &authority().pair().certificate.clone());
    let utf16 = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    type Form<'a> = &'a dyn Fn(&str) -> Vec<u8>;
    let forms: [Form<'_>; 9] = [
        &|text| format!("\u{feff}{text}").into(),
        &|text| text.replace('\n', "\r\n").into(),
        &|text| text.replace('\n', "\r").into(),
        &|text| text.trim_end().into(),
        &|text| text.replace('\n', " ").into(),
        &|text| text.replace('\n', "\\n").into(),
        &|text| format!("  {}", text.replace('\n', " \n\n\t")).into(),
        &|text| [b"\nsubject=M\xfcller\n", text.as_bytes()].concat(),
        &utf16,
    ];
    for (number, form) in forms.iter().enumerate() {
        let save = |file: &str, parts: [&str; 2]| {
            fs::write(folder.path().join(file), parts.map(form).concat()).expect("writes");
        };
        save("ca.crt", [other, &ours.pair().certificate]);
        save("node.crt", [&pair.key, own]);
        save("node.key", [own, &pair.key]);
        let read = Tls::read(Mode::Require, folder.path(), &cluster(), None);
        assert_eq!(read.map(|tls| tls.name()).ok().as_deref(), Some("node-0.room"), "{number}");
    }
    let count = |file: &[u8]| super::pem::parse_certificates(file).map(|found| found.0.len());
    assert_eq!(count(&[own.as_bytes(), &utf16(other)].concat()), Ok(2));
    assert_eq!(count(format!("{own}# {other}").as_bytes()), Ok(1));
    let cut = count(format!("{own}{}", &other[..100]).as_bytes());
    assert_eq!(cut, Err("certificate #2 in the file is corrupted or truncated".to_owned()));
}

/// Fails if the reader waits for a pipe, or reads a device or a long file to its end.
#[test]
fn only_regular_files_within_the_limit_are_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let (pipe, long) = (folder.path().join("pipe"), folder.path().join("long"));
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).expect("a pipe");
    fs::File::create(&long).and_then(|file| file.set_len(1 << 33)).expect("a sparse file");
    let cases = [
        (pipe.as_path(), "a pipe or a device"),
        (Path::new("/dev/zero"), "a pipe or a device"),
        (folder.path(), "a directory"),
        (&long, "the limit of 1 MiB"),
    ];
    for (path, expected) in cases {
        let why = read_certificate(path).expect_err("refused").to_string();
        assert!(
            why.starts_with(&format!("{}: ", path.display())) && why.contains(expected),
            "{why}"
        );
    }
}

/// Fails if a node starts with a chain that fits into no handshake.
#[test]
fn chain_too_large_for_a_handshake_is_rejected() {
    let (folder, _, pair) = folder_of_node();
    let bundle: String = (0..3).map(|_| issuer(&"x".repeat(12 << 10), 9, None).pem()).collect();
    fs::write(folder.path().join("node.crt"), pair.certificate + &bundle).expect("writes");
    let why = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect_err("refused");
    assert!(why.to_string().contains("chain is larger than 60 KiB"), "{why}");
}

/// Fails if an internal name from a library replaces the cause.
#[test]
fn library_errors_are_translated() {
    let Err(error) = authority().sign("zoë", Owner::Client, SystemTime::now() + DAY) else {
        panic!("the name is not ASCII");
    };
    assert_eq!(
        error.to_string(),
        "cannot create a certificate for \"zoë\": the name must be ASCII"
    );
    let outdated = rustls::PeerIncompatible::SupportedVersionsExtensionRequired;
    assert_eq!(
        super::diagnosis::fault(&outdated.into()),
        "the handshake failed: the peer does not support TLS 1.3"
    );
}

/// Fails if a read error comes with advice about the contents of the directory.
#[test]
fn an_unreadable_directory_is_reported_with_its_cause() {
    let path = Path::new("nul\0");
    let cause = fs::read_dir(path).expect_err("an invalid path");
    let why = Tls::read(Mode::Require, path, &cluster(), None).expect_err("unreadable");
    assert_eq!(why.to_string(), format!("cannot read the certificate directory `nul\0`: {cause}"));
}

/// Fails if the error for a denied member does not say where it is denied.
#[test]
fn a_denied_member_is_pointed_to_the_cluster_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = authority();
    let pair = ours.sign("node-0.room", Owner::Member, SystemTime::now() + DAY).expect("a pair");
    write(folder.path(), &ours.pair().certificate, &pair, &pair);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let mut access = tls.with_access(Clone::clone);
    access.denied.insert("node-0.room".to_owned());
    let state =
        super::State { credentials: std::sync::Arc::clone(&tls.state().credentials), access };
    let why = state.check_own(NodeId(0), Path::new("certs")).expect_err("denied");
    let expected = "certs: the certificate for node-0.room is on the cluster file's `denied` list; \
                    assign a new `tls_name` and certificate to node 0";
    assert_eq!(why.to_string(), expected);
}

/// Fails if a valid certificate is called expired, or the reverse.
#[test]
fn only_a_past_expiry_is_reported_in_the_past_tense() {
    use super::certificate::describe_expiry;
    let epoch = SystemTime::UNIX_EPOCH;
    assert_eq!(describe_expiry(epoch, epoch + DAY), "expired on 1970-01-01");
    assert_eq!(describe_expiry(epoch + DAY, epoch), "expires on 1970-01-02");
}
