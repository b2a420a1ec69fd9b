//! Shows a process without a store whether the members reach it at a member's address.
//!
//! The members keep dialling the address that they have on record for a peer that is down. This
//! process listens, and notes who calls. It answers nobody, so it changes no member's records.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::lost_store::{Calls, Stores};
use crate::net::tls;
use crate::paxos::NodeId;
use crate::server::connection::authentication;
use crate::server::transport::incoming::read_hello;
use crate::wire::hello::Caller;

/// The maximum number of connections whose hello is awaited.
const PENDING_MAX: usize = 256;

/// The pause after a connection could not be accepted.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A port on which the calls for one member are recorded.
pub(crate) struct Callers {
    record: Arc<Record>,
    accepting: AbortOnDropHandle<()>,
}

struct Record {
    cluster: String,
    node: NodeId,
    callers: watch::Sender<Stores>,
}

impl Callers {
    /// Records the calls for `node` of the cluster with this identity.
    pub(crate) fn listen(listener: TcpListener, cluster: String, node: NodeId) -> Callers {
        let record = Arc::new(Record { cluster, node, callers: watch::Sender::default() });
        let accepting = tokio::spawn(Arc::clone(&record).accept_all(listener));
        Callers { record, accepting: AbortOnDropHandle::new(accepting) }
    }

    /// Forgets the calls so far, because the member may move.
    pub(crate) fn forget(&self) {
        self.record.callers.send_replace(Stores::new());
    }

    /// Returns whether these calls have come within the time limit.
    pub(crate) async fn wait_for(&self, calls: &Calls, limit: Duration) -> bool {
        let mut callers = self.record.callers.subscribe();
        timeout(limit, callers.wait_for(|callers| calls.are_among(callers))).await.is_ok()
    }

    /// Frees the port.
    pub(crate) async fn close(self) {
        self.accepting.abort();
        let _aborted = self.accepting.await;
    }
}

impl Record {
    async fn accept_all(self: Arc<Record>, listener: TcpListener) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, _)) if tasks.len() < PENDING_MAX => {
                    tasks.spawn(Arc::clone(&self).record_caller(stream));
                }
                Ok(_) | Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn record_caller(self: Arc<Record>, stream: TcpStream) {
        let tls = tls::installed(&self.cluster);
        let Ok(Some(stream)) = authentication::take(stream, tls.as_ref(), true).await else {
            return;
        };
        let certificate = stream.certificate();
        let Ok(hello) = read_hello(stream).await else { return };
        if let Caller::Peer { from, to, incarnation, .. } = hello.caller
            && to == self.node
            && hello.cluster == self.cluster
            && authentication::identify(tls.as_ref(), certificate.as_ref(), &hello.caller).is_ok()
        {
            self.callers.send_if_modified(|callers| callers.insert((from, incarnation)));
        }
    }
}
