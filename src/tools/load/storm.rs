//! Background load: clients that keep sending during faults, and record every acknowledgement.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::{self, Client, ClientStatus};
use crate::cluster::Cluster;
use crate::services::chat::Message;
use crate::wire::drop::Loss;

/// A message whose decision the cluster has acknowledged, with its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The index of the client.
    pub client: usize,
    /// The number of the message within its client, from 0.
    pub number: u64,
    /// The slot of the message.
    pub slot: u64,
}

impl Acknowledgement {
    /// Returns the line that the executed logs must hold for this message.
    #[must_use]
    pub fn line(&self) -> String {
        format!("{} {}: message {}", self.slot, self.client, self.number)
    }
}

/// A set of running clients, as tasks on the thread that started them.
#[derive(Debug)]
pub struct Storm {
    shared: Rc<RefCell<Shared>>,
    clients: Vec<JoinHandle<()>>,
    statuses: Vec<watch::Receiver<ClientStatus>>,
}

#[derive(Debug, Default)]
struct Shared {
    acknowledged: Vec<Acknowledgement>,
    sent: u64,
    last: Option<Instant>,
    /// The send time of the newest acknowledged message.
    last_sent: Option<Instant>,
    /// The longest time from sending a message to its acknowledgement, since `take_longest`.
    longest: Duration,
    is_over: bool,
    /// The number of messages per second, if it is limited.
    rate: Option<u32>,
    /// The earliest time of the next message, if the rate is limited.
    due: Option<Instant>,
    /// Whether one message may be sent in excess of the rate limit.
    has_extra: bool,
}

impl Shared {
    fn acknowledge(&mut self, it: Acknowledgement, sent: Instant) {
        self.acknowledged.push(it);
        self.last = Some(Instant::now());
        self.last_sent = self.last_sent.max(Some(sent));
        self.longest = self.longest.max(sent.elapsed());
    }
}

/// The pause between two messages of a client, if no rate is set.
const SEND_INTERVAL: Duration = Duration::from_millis(2);

/// The maximum time until a waiting client notices a new rate or a stop request.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Storm {
    /// Starts this number of clients. Needs a surrounding `LocalSet`.
    #[must_use]
    pub fn start(cluster: &Cluster, clients: usize) -> Storm {
        Storm::lossy(cluster, clients, Loss::default())
    }

    /// Like [`Storm::start`], but each client drops this share of its outgoing messages.
    #[must_use]
    pub fn lossy(cluster: &Cluster, clients: usize, loss: Loss) -> Storm {
        let shared = Rc::new(RefCell::new(Shared::default()));
        let start = |client| {
            let session = Client::open_lossy(cluster, client::new_id(), loss);
            let status = session.status();
            let sending = send_loop(client, session, Rc::clone(&shared));
            (tokio::task::spawn_local(sending), status)
        };
        let (clients, statuses) = (0..clients).map(start).unzip();
        Storm { shared, clients, statuses }
    }

    /// Makes all clients together send this number of messages a second.
    pub fn set_rate(&self, rate: u32) {
        self.shared.borrow_mut().rate = Some(rate);
    }

    /// Lets one client send one message in excess of the rate limit.
    pub(crate) fn send_one(&self) {
        self.shared.borrow_mut().has_extra = true;
    }

    /// Returns the messages that were acknowledged up to now.
    #[must_use]
    pub fn acknowledgements(&self) -> Vec<Acknowledgement> {
        self.shared.borrow().acknowledged.clone()
    }

    /// Returns the number of acknowledged messages.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        self.shared.borrow().acknowledged.len()
    }

    /// Returns the number of messages that were sent and not yet acknowledged.
    #[must_use]
    pub fn unacknowledged(&self) -> u64 {
        let shared = self.shared.borrow();
        shared.sent - shared.acknowledged.len() as u64
    }

    /// Returns the time of the last acknowledgement.
    #[must_use]
    pub fn last(&self) -> Option<Instant> {
        self.shared.borrow().last
    }

    /// Returns the longest wait for an acknowledgement since the last call of this method.
    #[must_use]
    pub fn take_longest(&self) -> Duration {
        std::mem::take(&mut self.shared.borrow_mut().longest)
    }

    /// Returns the number of messages that were sent more than once.
    #[must_use]
    pub fn retried(&self) -> u64 {
        self.statuses.iter().map(|status| status.borrow().retried).sum()
    }

    /// Waits until a message sent from now on is acknowledged, and returns the time this took.
    /// Answers to earlier messages do not count: they do not prove that the cluster still works.
    /// Returns `None` if `timeout` ends first.
    pub async fn next(&self, timeout: Duration) -> Option<Duration> {
        let since = Instant::now();
        while since.elapsed() < timeout {
            if self.shared.borrow().last_sent.is_some_and(|last_sent| last_sent > since) {
                return Some(since.elapsed());
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        None
    }

    /// Stops sending, waits until all messages are acknowledged or `timeout` ends, and returns the
    /// acknowledgements.
    ///
    /// # Errors
    ///
    /// The number of messages that were not acknowledged in time.
    pub async fn end(self, timeout: Duration) -> Result<Vec<Acknowledgement>, u64> {
        self.shared.borrow_mut().is_over = true;
        let until = tokio::time::Instant::now() + timeout;
        for mut client in self.clients {
            // A timeout needs no handling here: the count below includes the unanswered message.
            let _ = tokio::time::timeout_at(until, &mut client).await;
            client.abort();
        }
        let shared = self.shared.borrow();
        let open = shared.sent - shared.acknowledged.len() as u64;
        if open > 0 { Err(open) } else { Ok(shared.acknowledged.clone()) }
    }
}

async fn send_loop(client: usize, session: Client, shared: Rc<RefCell<Shared>>) {
    let mut number = 0;
    while !shared.borrow().is_over {
        let sent = Instant::now();
        shared.borrow_mut().sent += 1;
        let text = format!("message {number}").into();
        let body = Message { sender: client.to_string().into(), text }.encode();
        let Ok(ticket) = session.submit(body).await else { return };
        let Ok(reply) = ticket.reply().await else { return };
        let it = Acknowledgement { client, number, slot: reply.slot.0 };
        shared.borrow_mut().acknowledge(it, sent);
        number += 1;
        wait(&shared).await;
    }
}

/// Waits until the client may send its next message.
async fn wait(shared: &RefCell<Shared>) {
    if shared.borrow().rate.is_none() {
        return tokio::time::sleep(SEND_INTERVAL).await;
    }
    loop {
        // The borrow must end before the sleep, because other clients use the shared state.
        let pause = shared.borrow_mut().pause();
        let Some(pause) = pause else { return };
        tokio::time::sleep(pause).await;
    }
}

impl Shared {
    /// Returns the time until a client should check again, or `None` if it may send now.
    fn pause(&mut self) -> Option<Duration> {
        let rate = self.rate.filter(|_| !self.is_over && !std::mem::take(&mut self.has_extra))?;
        // After a stall, the clients make up for at most `POLL_INTERVAL` of missed messages.
        let due = self.due.max(Instant::now().checked_sub(POLL_INTERVAL))?;
        match due.checked_duration_since(Instant::now()) {
            _ if rate == 0 => Some(POLL_INTERVAL),
            Some(early) if !early.is_zero() => Some(early.min(POLL_INTERVAL)),
            _ => {
                self.due = Some(due + Duration::from_secs(1) / rate);
                None
            }
        }
    }
}
