//! A leased session with typed requests, queries and notices, for the clients of services.
//!
//! A call fails if no answer arrives within the session's timeout. Time spent behind queued data on
//! a slow link does not count. A timeout means that no quorum answers, but the cluster may still
//! decide the request later.

use std::marker::PhantomData;
use std::time::Duration;

use tokio::sync::{broadcast, oneshot};

use super::{Client, ErrorKind, Notice, Options, Refused, Reply, STATUS_HINT, Ticket};
use crate::cluster::Cluster;
use crate::net::tls;
use crate::paxos::{ClientId, Slot};
use crate::wire::service_message::ServiceMessage;

/// The reason why a call failed. [`Error::kind`] gives the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No answer arrived in time.
    #[error("{}{}", describe_silence(*.0), STATUS_HINT)]
    Silent(Duration),
    /// The session has ended. The locks of the session are free or belong to another session.
    #[error("the session expired; another client may now hold its locks")]
    Over,
    /// The answer cannot be decoded as a message of this service.
    #[error(
        "cannot decode the cluster's response; check that the cluster runs the service that this \
         client uses (lock or poll)"
    )]
    Foreign,
    /// The session cannot be used.
    #[error(transparent)]
    Client(super::Error),
    /// No answer arrived in time, and a member refuses this client.
    #[error("{}", .0.cause)]
    Refused(Refused),
}

/// Returns the symptom of [`Error::Silent`].
pub(crate) fn describe_silence(timeout: Duration) -> String {
    format!("no quorum responded within {}", humantime::format_duration(timeout))
}

impl Error {
    /// Returns the cause of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Silent(_) => ErrorKind::TimedOut,
            Error::Over => ErrorKind::SessionEnded,
            Error::Foreign => ErrorKind::UnreadableReply,
            Error::Client(error) => error.kind(),
            Error::Refused(_) => ErrorKind::Refused,
        }
    }

    /// Whether the command of the failed call may have been applied, or may still be. If this is
    /// false, it is safe to repeat the call.
    ///
    /// A call that waits for locks sends several commands. False then means that none of them has
    /// acquired the locks, although an earlier one may have registered the session as waiting.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self.kind() {
            // A call may send a query after its command, as the closing of a poll does.
            ErrorKind::HistoryGone | ErrorKind::HistoryLost => true,
            kind => kind.may_have_been_applied(),
        }
    }
}

impl From<super::Error> for Error {
    fn from(error: super::Error) -> Error {
        match error.kind() {
            ErrorKind::SessionEnded => Error::Over,
            _ => Error::Client(error),
        }
    }
}

/// A client with a lease. Clones share the session.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    client: Client,
    id: ClientId,
    timeout: Duration,
}

impl Session {
    /// Opens a session with a new id. Must be called within a tokio runtime.
    pub(crate) fn open(cluster: &Cluster, options: Options, timeout: Duration) -> Session {
        let id = tls::session_id(&cluster.identity(), super::new_id());
        Session { client: Client::open_with(cluster, id, options), id, timeout }
    }

    pub(crate) fn id(&self) -> ClientId {
        self.id
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a handle to the same session whose calls never time out.
    pub(crate) fn without_timeout(&self) -> Session {
        Session { timeout: Duration::MAX, ..self.clone() }
    }

    /// Sends a request, without waiting for the answer.
    pub(crate) async fn submit(&self, ask: &impl ServiceMessage) -> Result<Ticket, Error> {
        self.in_time(self.client.submit(ask.encode())).await
    }

    /// Sends a request, and returns its slot and the answer. The request is never sent again after
    /// this call has failed or was dropped.
    pub(crate) async fn call<S: ServiceMessage>(
        &self,
        ask: &impl ServiceMessage,
    ) -> Result<(Slot, S), Error> {
        decode(&self.in_time(self.client.call(ask.encode())).await?)
    }

    /// Like [`Session::call`], with the `on_applied` of [`Client::call_reporting_slot`].
    pub(crate) async fn call_reporting_slot<S: ServiceMessage>(
        &self,
        ask: &impl ServiceMessage,
        on_applied: oneshot::Sender<Slot>,
    ) -> Result<(Slot, S), Error> {
        let call = self.client.call_reporting_slot(ask.encode(), Some(on_applied));
        decode(&self.in_time(call).await?)
    }

    /// Waits for the answer to a request, and returns the slot of the request with it.
    pub(crate) async fn reply<S: ServiceMessage>(
        &self,
        ticket: Ticket,
    ) -> Result<(Slot, S), Error> {
        decode(&self.in_time(ticket.reply()).await?)
    }

    /// Performs a linearizable read, and returns the decoded answer.
    pub(crate) async fn question<A: ServiceMessage>(
        &self,
        question: &impl ServiceMessage,
    ) -> Result<A, Error> {
        let body = self.in_time(self.client.query(question.encode())).await?;
        A::decode(&body).ok_or(Error::Foreign)
    }

    pub(crate) async fn end(&self) -> Result<(), Error> {
        self.in_time(self.client.end()).await
    }

    pub(crate) async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, super::Error>>,
    ) -> Result<T, Error> {
        let refusal = || self.client.refusal().map(Error::Refused);
        match self.client.within(self.timeout, call).await {
            // A client is closed if a member denies one of its requests.
            Some(Err(error)) if error.kind() == ErrorKind::Closed => {
                Err(refusal().unwrap_or(Error::Client(error)))
            }
            Some(done) => Ok(done?),
            // A refusal explains the silence better than a missing quorum does.
            None => Err(refusal().unwrap_or(Error::Silent(self.timeout))),
        }
    }
}

fn decode<S: ServiceMessage>(reply: &Reply) -> Result<(Slot, S), Error> {
    Ok((reply.slot, reply.body.as_deref().and_then(S::decode).ok_or(Error::Foreign)?))
}

/// The notices that a service sends to a session. Notices can be lost or arrive twice.
#[derive(Debug)]
pub struct Notices<T> {
    notices: broadcast::Receiver<Notice>,
    of: PhantomData<fn() -> T>,
}

impl<T: ServiceMessage> Notices<T> {
    pub(crate) fn of(session: &Session) -> Notices<T> {
        Notices { notices: session.client.notices(), of: PhantomData }
    }

    /// Waits for the next notice. This method is cancel safe.
    pub async fn recv(&mut self) -> T {
        loop {
            match self.notices.recv().await {
                Ok(notice) => {
                    if let Some(message) = T::decode(&notice.body) {
                        return message;
                    }
                }
                // Notices may be lost anyway, so callers also poll.
                Err(broadcast::error::RecvError::Lagged(_)) => (),
                // No notice will come. The caller learns of the closed client from its next call.
                Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            }
        }
    }
}
