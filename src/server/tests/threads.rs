//! Tests on which thread the state machine runs after a slow commit.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::paxos::{AcceptorState, Record};

/// A log whose next commit is slow if the flag is set.
struct SlowOnce(Arc<AtomicBool>);

impl Wal for SlowOnce {
    type Error = Infallible;

    fn commit(&mut self, _records: &[Record]) -> Result<(), Infallible> {
        let micros = if self.0.swap(false, Ordering::Relaxed) { 50_000 } else { 200 };
        std::thread::sleep(Duration::from_micros(micros));
        Ok(())
    }

    fn load(&mut self) -> Result<AcceptorState, Infallible> {
        Ok(AcceptorState::default())
    }
}

/// Replies with the id of its thread, padded so that an older thread sorts first.
struct ThreadReporter;

impl StateMachine for ThreadReporter {
    fn apply(&mut self, _context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        format!("{:>32}", format!("{:?}", std::thread::current().id())).into()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

/// Fails if the second thread keeps the loop until the next slow commit.
#[tokio::test]
async fn the_loop_returns_to_the_first_thread() {
    let is_slow = Arc::new(AtomicBool::new(false));
    let wal = |_| SlowOnce(Arc::clone(&is_slow));
    let running = TestServers::launch(
        "room",
        1,
        ELECTION_TIMEOUT,
        false,
        wal,
        |_, _| None,
        || ThreadReporter,
    );
    let client = Client::open(&running.cluster, ClientId(7));
    let thread = async || {
        let ticket = client.submit(Bytes::new()).await.expect("open");
        ticket.reply().await.expect("answered").body.expect("a body")
    };
    let scenario = async {
        let mut threads = BTreeSet::from([thread().await]);
        while threads.len() < 2 {
            is_slow.store(true, Ordering::Relaxed);
            threads.insert(thread().await);
        }
        while Some(&thread().await) != threads.first() {}
    };
    tokio::time::timeout(TEST_TIMEOUT, scenario).await.expect("in time");
    running.stop().await;
}
