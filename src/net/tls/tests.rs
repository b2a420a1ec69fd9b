//! Tests of certificates as files: reading, renewing and warning.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::net::TcpListener;

use super::authority::{Authority, Owner, Pair, read_certificate};
use super::{Certificate, Mode, Tls, connect, date};
use crate::cluster::Cluster;
use crate::paxos::NodeId;

const DAY: Duration = Duration::from_hours(24);

fn authority() -> Authority {
    Authority::create("room", SystemTime::now() + 10 * DAY).expect("an authority")
}

fn cluster() -> Cluster {
    Cluster::from_addresses("room", &["a:1".to_owned()]).expect("a cluster")
}

fn write(folder: &Path, authority: &str, certificate: &Pair, key: &Pair) {
    fs::write(folder.join("ca.crt"), authority).expect("writes");
    fs::write(folder.join("node.crt"), &certificate.certificate).expect("writes");
    fs::write(folder.join("node.key"), &key.key).expect("writes");
}

/// Fails if a new release of rustls describes names or dates in another way.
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

/// Fails if a wrong pair replaces the one in use, if a good one does not, or if an authority beside
/// another one is not trusted.
#[test]
fn only_a_pair_that_fits_replaces_the_old_one() {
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
    assert!(read().contains("node.crt, client.crt or tls.crt is missing"), "{}", read());
    let (ours, other) = (authority(), authority());
    let ends = SystemTime::now() + DAY;
    let [one, two] = [(); 2].map(|()| ours.sign("a", Owner::Client, ends).expect("a pair"));
    let past = ours.sign("a", Owner::Client, SystemTime::now() - DAY / 2).expect("a pair");
    let trusted = &ours.pair().certificate;
    write(folder.path(), trusted, &one, &two);
    assert!(read().contains("node.key is not the key of"), "{}", read());
    write(folder.path(), &other.pair().certificate, &one, &one);
    assert!(read().contains("no authority in ca.crt has signed"), "{}", read());
    write(folder.path(), trusted, &past, &past);
    assert!(read().contains("node.crt: the certificate ended on"), "{}", read());
    write(folder.path(), "nothing", &one, &one);
    assert!(read().contains("ca.crt: this is no certificate"), "{}", read());
    let of_another = ours.sign("node-1.room", Owner::Member, ends).expect("a pair");
    write(folder.path(), trusted, &of_another, &of_another);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    let why = tls.check_own(NodeId(0)).expect_err("another node").to_string();
    assert!(why.ends_with("not for node-0.room: give the folder of node 0"), "{why}");
}

/// Fails if a folder near the right one is refused without a word about the right one.
#[test]
fn a_wrong_folder_leads_to_the_right_one() {
    let parent = tempfile::tempdir().expect("a folder");
    let right = parent.path().join("client-ann");
    fs::create_dir(&right).expect("a folder");
    let ours = authority();
    let pair = ours.sign("ann", Owner::Client, SystemTime::now() + DAY).expect("a pair");
    write(&right, &ours.pair().certificate, &pair, &pair);
    let cases = [
        (parent.path().to_owned(), "has no certificate itself"),
        (parent.path().join("client-an"), "does not exist"),
        (right.join("node.crt"), "is a file, not a folder"),
    ];
    for (wrong, what) in cases {
        let why = Tls::read(Mode::Require, &wrong, &cluster(), None).expect_err("refused");
        let expected = format!("{} {what}: give {}", wrong.display(), right.display());
        assert_eq!(why.to_string(), expected);
    }
}

/// Fails if the warning comes too late, or always.
#[test]
fn a_certificate_that_ends_soon_is_worth_a_warning() {
    let folder = tempfile::tempdir().expect("a folder");
    let ours = authority();
    let pair = ours.sign("node-0.room", Owner::Member, SystemTime::now() + 100 * DAY);
    let pair = pair.expect("a pair");
    write(folder.path(), &ours.pair().certificate, &pair, &pair);
    let tls = Tls::read(Mode::Require, folder.path(), &cluster(), None).expect("a certificate");
    assert_eq!(tls.warning(SystemTime::now() + 69 * DAY), None);
    let warning = tls.warning(SystemTime::now() + 71 * DAY).expect("a warning");
    assert!(warning.contains(&format!("ends on {}", date(tls.ends()))), "{warning}");
}
