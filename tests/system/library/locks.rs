//! Tests of `LockClient`: the documented example, and calls of `lock` that are dropped.
//!
//! A future makes progress only while it is polled, but the client's connection runs in a task.
//! The tests use this to drop a call at an exact point, such as after a grant that it has not seen.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use indelible::services::lock::client::{Error, LockClient, Outcome, Terms, Want};
use indelible::services::lock::{Answer, Ask, Mode, Question, Said};
use indelible::{ClientId, Cluster, NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("library::locks::the_example_gets_a_token_and_releases_its_lock", example),
        test("library::locks::a_dropped_call_stops_waiting", dropped_while_waiting),
        test("library::locks::a_grant_that_races_with_the_drop_is_released", racing_grant),
        test("library::locks::a_call_dropped_before_its_reply_is_undone", dropped_before_reply),
        test("library::locks::an_immediate_retry_keeps_its_lock", immediate_retry),
        test("library::locks::a_dropped_attempt_keeps_a_queued_request", queued_request),
        test("library::locks::a_call_that_times_out_is_undone", timed_out),
    ]
}

async fn run_exclusively(
    cluster: &Cluster,
    write_report: impl AsyncFnOnce(Slot),
) -> Result<(), Box<dyn std::error::Error>> {
    let mut client = LockClient::open(cluster, Terms::default());
    let outcome = client.lock(&["report".into()], Want::Queue(None)).await?;
    let Outcome::Granted(mut tokens) = outcome else {
        return Err(format!("the lock was not granted: {outcome:?}").into());
    };
    let (name, token) = tokens.remove(0);
    write_report(token).await;
    client.ask(&Ask::Unlock { name, token: Some(token), session: None }).await?;
    client.end().await?;
    Ok(())
}

/// Opens a session that outlasts the test, so that an expiry never releases a lock.
fn open(cluster: &TestCluster) -> LockClient {
    let terms = Terms { ttl: 10 * TIMEOUT, patience: TIMEOUT, ..Terms::default() };
    LockClient::open(cluster.cluster(), terms)
}

/// Acquires a lock, and returns its token.
async fn take(client: &mut LockClient, name: &'static str, want: Want) -> Result<Slot, Failed> {
    match client.lock(&[name.into()], want).await? {
        Outcome::Granted(tokens) => Ok(tokens[0].1),
        outcome => Err(format!("{name} was not granted: {outcome:?}").into()),
    }
}

async fn release(client: &LockClient, name: &'static str) -> Result<(), Failed> {
    let (_, said) =
        client.ask(&Ask::Unlock { name: name.into(), token: None, session: None }).await?;
    assert_eq!(said, Said::Unlocked);
    Ok(())
}

/// The locks of a session, and whether it waits for more.
#[derive(Debug, Default, PartialEq, Eq)]
struct SessionState {
    held: Vec<(Bytes, Slot)>,
    is_waiting: bool,
}

impl SessionState {
    fn holding(name: &'static str, token: Slot) -> SessionState {
        SessionState { held: vec![(name.into(), token)], is_waiting: false }
    }
}

async fn state(observer: &LockClient, session: ClientId) -> Result<SessionState, Error> {
    match observer.question(&Question::Mine { session, after: None }).await? {
        Answer::Mine { held, waits, .. } => Ok(SessionState { held, is_waiting: waits.is_some() }),
        _ => Err(Error::Foreign),
    }
}

/// Polls a call of `lock` until the service has registered its session as waiting.
async fn poll_until_waiting(
    call: impl Future<Output = Result<Outcome, Error>>,
    observer: &LockClient,
    session: ClientId,
) -> Result<(), Failed> {
    let is_waiting = async || Ok(state(observer, session).await?.is_waiting);
    tokio::select! {
        outcome = call => Err(format!("the call did not wait: {outcome:?}").into()),
        result = until("the session waits", is_waiting) => result,
    }
}

/// Fails if the example's token is not current during its work, or if the lock stays held.
async fn example() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (mut other, mut seen) = (open(&cluster), None);
    let write_report = async |token| {
        let answer = other.question(&Question::Check { name: "report".into(), token }).await;
        assert!(matches!(answer, Ok(Answer::Check { current: true, .. })), "{answer:?}");
        seen = Some(token);
    };
    run_exclusively(cluster.cluster(), write_report).await?;
    assert!(take(&mut other, "report", Want::Now).await? > seen.ok_or("no report")?);
    Ok(())
}

/// Fails if the cleanup sends no `Cancel`, starts only with the next request, or ends the session.
async fn dropped_while_waiting() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (mut holder, mut client) = (open(&cluster), open(&cluster));
    take(&mut holder, "busy", Want::Now).await?;
    let expected = SessionState::holding("own", take(&mut client, "own", Want::Now).await?);
    let session = client.id();
    for want in [Want::Queue(None), Want::Again(None)] {
        poll_until_waiting(client.lock(&["busy".into()], want), &holder, session).await?;
        until("it stops waiting", async || Ok(state(&holder, session).await? == expected)).await?;
    }
    release(&holder, "busy").await?;
    assert_eq!(state(&client, session).await?, expected);
    Ok(())
}

/// Fails if the cleanup keeps the new lock, or releases the one that the session already held.
async fn racing_grant() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (mut holder, mut client) = (open(&cluster), open(&cluster));
    take(&mut holder, "busy", Want::Now).await?;
    let expected = SessionState::holding("own", take(&mut client, "own", Want::Now).await?);
    let (session, names) = (client.id(), ["own".into(), "busy".into()]);
    let mut call = Box::pin(client.lock(&names, Want::Queue(None)));
    poll_until_waiting(&mut call, &holder, session).await?;
    release(&holder, "busy").await?;
    assert_eq!(state(&holder, session).await?.held.len(), 2);
    drop(call);
    // A query of the same client waits for the cleanup.
    assert_eq!(state(&client, session).await?, expected);
    Ok(())
}

/// Fails if the cleanup depends on the dropped call having read its reply, hangs on a request that
/// was never sent, or misses a name that the service has trimmed.
async fn dropped_before_reply() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (observer, mut client) = (open(&cluster), open(&cluster));
    let expected = SessionState::holding("own", take(&mut client, "own", Want::Now).await?);
    let session = client.id();
    let cases = [(Want::Now, " free "), (Want::Again(None), "free"), (Want::Queue(None), "free")];
    for (want, name) in cases {
        let names = ["own".into(), name.into()];
        assert!(client.lock(&names, want).now_or_never().is_none());
        assert_eq!(state(&client, session).await?, expected, "{want:?}, not sent");

        let mut call = Box::pin(client.lock(&names, want));
        assert!((&mut call).now_or_never().is_none());
        let is_granted = async || Ok(state(&observer, session).await?.held.len() == 2);
        until("the lock is granted", is_granted).await?;
        drop(call);
        assert_eq!(state(&client, session).await?, expected, "{want:?}, granted");
    }
    Ok(())
}

/// Fails if `lock` does not wait for the cleanup. The retry would then find its session still
/// queued, or return the token that the cleanup is about to release.
async fn immediate_retry() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (mut holder, mut client) = (open(&cluster), open(&cluster));
    take(&mut holder, "busy", Want::Now).await?;
    let (session, names) = (client.id(), ["busy".into()]);
    poll_until_waiting(client.lock(&names, Want::Queue(None)), &holder, session).await?;
    let outcome = client.lock(&names, Want::Queue(Some(tokio::time::Instant::now()))).await?;
    assert!(matches!(outcome, Outcome::Busy { timed_out: true, .. }), "{outcome:?}");

    let mut call = Box::pin(client.lock(&names, Want::Queue(None)));
    poll_until_waiting(&mut call, &holder, session).await?;
    release(&holder, "busy").await?;
    let (_, dropped_token) = state(&holder, session).await?.held[0];
    drop(call);
    let token = take(&mut client, "busy", Want::Queue(None)).await?;
    assert!(token > dropped_token);
    assert_eq!(state(&client, session).await?, SessionState::holding("busy", token));
    Ok(())
}

/// Fails if the cleanup of a call that never waits sends `Cancel`.
async fn queued_request() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let (mut holder, mut client) = (open(&cluster), open(&cluster));
    take(&mut holder, "busy", Want::Now).await?;
    let queue = Ask::Lock { names: vec!["busy".into()], label: Bytes::new(), mode: Mode::Queue };
    client.ask(&queue).await?;
    assert!(client.lock(&["free".into()], Want::Now).now_or_never().is_none());
    assert!(state(&client, client.id()).await?.is_waiting);
    Ok(())
}

/// Fails if a queued request survives a timeout of its call, or if the cleanup gives up while the
/// cluster is down.
async fn timed_out() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    let mut holder = open(&cluster);
    take(&mut holder, "busy", Want::Now).await?;
    let terms = Terms { ttl: 10 * TIMEOUT, patience: Duration::from_secs(5), ..Terms::default() };
    let mut client = LockClient::open(cluster.cluster(), terms);
    let (session, names) = (client.id(), ["busy".into()]);
    let mut call = Box::pin(client.lock(&names, Want::Queue(None)));
    poll_until_waiting(&mut call, &holder, session).await?;
    cluster.kill(NodeId(0));
    assert!(matches!(call.await, Err(Error::Silent(_))));
    // This request waits behind the cleanup, and times out without being sent.
    assert!(matches!(client.ask(&Ask::Cancel).await, Err(Error::Silent(_))));
    cluster.start(NodeId(0))?;
    let is_undone = async || Ok(state(&holder, session).await? == SessionState::default());
    until("it stops waiting", is_undone).await
}
