//! Undoes a call of [`LockClient::lock`] whose caller never received the outcome.
//!
//! A fencing token is the slot of its grant, and a lock that the session already holds keeps its
//! token. So the call has newly acquired exactly those of its locks whose tokens are not below the
//! slot of its first request.
//!
//! Invariant: the client sends no request or query while a cleanup runs. Otherwise a repeated call
//! could return a lock that the cleanup then releases.

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::task::AbortOnDropHandle;

use super::{Error, LockClient, held_locks};
use crate::client::leased::Session;
use crate::paxos::Slot;
use crate::services::lock::{Ask, Said, names};

/// What a cleanup needs to know about a call of [`LockClient::lock`].
pub(super) struct LockCall {
    pub(super) names: Vec<Bytes>,
    /// Whether the call may have registered the session as waiting.
    pub(super) may_wait: bool,
    /// Receives the slot of the call's first request.
    pub(super) first_slot: oneshot::Receiver<Slot>,
}

/// Starts a cleanup when it is dropped, unless `call` is `None`.
pub(super) struct CleanupGuard<'c> {
    pub(super) client: &'c mut LockClient,
    pub(super) call: Option<LockCall>,
}

impl Drop for CleanupGuard<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            self.client.cleanup.start(&self.client.session, call);
        }
    }
}

/// The cleanups of one client, of which at most one runs at a time.
#[derive(Debug)]
pub(super) struct Cleanup {
    /// The client's runtime. A future may be dropped on a thread that has none.
    runtime: Handle,
    /// The task is aborted with the client, because it would keep renewing the session's lease.
    task: Option<AbortOnDropHandle<()>>,
    is_running: watch::Sender<bool>,
}

impl Cleanup {
    /// Must be called within a tokio runtime.
    pub(super) fn new() -> Cleanup {
        Cleanup { runtime: Handle::current(), task: None, is_running: watch::Sender::new(false) }
    }

    pub(super) fn barrier(&self) -> CleanupBarrier {
        CleanupBarrier(self.is_running.subscribe())
    }

    fn start(&mut self, session: &Session, call: LockCall) {
        // A cleanup that gave up during an outage would leave the locks held after it.
        let session = session.without_timeout();
        let is_running = self.is_running.clone();
        is_running.send_replace(true);
        let task = self.runtime.spawn(async move {
            // Without a timeout, a call fails only if the session or its client is unusable.
            if let Err(error) = undo(&session, call).await {
                tracing::debug!(client = %session.id(), "cannot cancel a lock request: {error}");
            }
            is_running.send_replace(false);
        });
        self.task = Some(AbortOnDropHandle::new(task));
    }
}

/// Holds back requests and queries while a cleanup runs.
#[derive(Clone, Debug)]
pub(super) struct CleanupBarrier(watch::Receiver<bool>);

impl CleanupBarrier {
    /// Waits until no cleanup runs, for at most the session's timeout.
    pub(super) async fn wait(&self, session: &Session) -> Result<(), Error> {
        let mut is_running = self.0.clone();
        let finished = async move {
            // An error means that the client was dropped, which also stops its cleanup.
            let _ = is_running.wait_for(|is_running| !is_running).await;
            Ok(())
        };
        session.in_time(finished).await
    }
}

async fn undo(session: &Session, call: LockCall) -> Result<(), Error> {
    // A session's requests are applied in order, so nothing is granted to the call after this one.
    if call.may_wait {
        session.call::<Said>(&Ask::Cancel).await?;
    } else {
        // `Cancel` would withdraw a request that the caller has queued with `LockClient::ask`.
        session.client().call(Bytes::new()).await?;
    }
    // There is no slot if the call was dropped before it submitted a request.
    let Ok(first_slot) = call.first_slot.await else { return Ok(()) };
    for (name, token) in held_locks(session).await? {
        // The service trims white space from the names in a request.
        let is_requested = call.names.iter().any(|requested| names::cut(requested) == name);
        let is_new = if call.may_wait { token >= first_slot } else { token == first_slot };
        if is_requested && is_new {
            session.call::<Said>(&Ask::Unlock { name, token: Some(token), session: None }).await?;
        }
    }
    Ok(())
}
