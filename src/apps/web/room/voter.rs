//! The session of a tab with the poll service: it joins under the name of the person, and votes.

use std::collections::VecDeque;
use std::time::Duration;

use axum::extract::ws::Utf8Bytes;
use bytes::Bytes;
use tokio::sync::{Notify, mpsc};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::frames::ToPage;
use crate::cluster::Cluster;
use crate::services::poll::client::{Error, PollClient, Terms, Vote};
use crate::services::poll::messages::NAMES_MAX;
use crate::services::poll::{Ask, PollId, Refusal, Said, Told};

/// The time between two attempts while no majority answers.
const AGAIN: Duration = Duration::from_secs(1);

/// The time limit for leaving. The session then ends by itself.
const LEAVE: Duration = Duration::from_secs(1);

/// A wish of the person.
#[derive(Debug)]
pub(super) enum Order {
    Join(Bytes),
    Vote(PollId, bool),
    Open { question: Bytes, seconds: u64 },
}

#[derive(Debug)]
pub(super) struct Voter {
    cluster: Cluster,
    client: PollClient,
    /// The name under which this tab votes, unless another window has taken it over.
    name: Option<Bytes>,
    /// The orders without an answer.
    waiting: VecDeque<Order>,
}

impl Voter {
    /// Opens a session for this order and later ones.
    pub(super) fn new(cluster: &Cluster, first: Order) -> Voter {
        let client = PollClient::open(cluster, Terms::default());
        Voter { cluster: cluster.clone(), client, name: None, waiting: VecDeque::from([first]) }
    }

    /// Obeys the orders, and reports to the page what the person must know. Notifies `news` when
    /// the polls have changed.
    pub(super) async fn run(
        &mut self,
        mut orders: mpsc::Receiver<Order>,
        out: &mpsc::Sender<Utf8Bytes>,
        news: &Notify,
    ) {
        let mut again = interval(AGAIN);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(order) = orders.recv() => self.waiting.push_back(order),
                told = self.client.told() => match told {
                    Told::TakenOver if self.name.take().is_some() => {
                        // To join again would take the name from the other window.
                        let _ = out.send(ToPage::Elsewhere.text()).await;
                    }
                    Told::TakenOver | Told::Office(_) => (),
                    Told::Asked { .. } | Told::Voted { .. } | Told::Result(_) => news.notify_one(),
                },
                _ = again.tick() => (),
            }
            if self.client.is_over() {
                self.begin_anew();
            }
            while let Some(order) = self.waiting.pop_front() {
                match self.obey(&order).await {
                    Ok(answer) => {
                        news.notify_one();
                        if let Some(answer) = answer {
                            let _ = out.send(answer.text()).await;
                        }
                    }
                    // A repeated vote does no harm, for the first answer of a name is final.
                    Err(error) => {
                        self.waiting.push_front(order);
                        if error == Error::Over {
                            self.begin_anew();
                        } else {
                            self.drop_questions(out).await;
                        }
                        break;
                    }
                }
            }
        }
    }

    /// Gives up the name at once.
    pub(super) async fn leave(self) {
        let _ = timeout(LEAVE, self.client.end()).await;
    }

    /// Begins another session, because the last one has ended in a long silence.
    fn begin_anew(&mut self) {
        self.client = PollClient::open(&self.cluster, Terms::default());
        if let Some(name) = self.name.take() {
            self.waiting.push_front(Order::Join(name));
        }
    }

    /// Drops the questions that wait: nobody expects a poll that opens by itself much later.
    async fn drop_questions(&mut self, out: &mpsc::Sender<Utf8Bytes>) {
        let count = self.waiting.len();
        self.waiting.retain(|order| !matches!(order, Order::Open { .. }));
        if self.waiting.len() < count {
            let text = "The polls do not answer. Your question was not asked.";
            let _ = out.send(ToPage::Sorry(text.to_owned()).text()).await;
        }
    }

    /// Returns the answer for the page, if it needs one.
    async fn obey(&mut self, order: &Order) -> Result<Option<ToPage>, Error> {
        let sorry = |text: String| Some(ToPage::Sorry(text));
        match order {
            Order::Join(name) => match self.client.join(name).await? {
                Ok(()) => {
                    self.name = Some(name.clone());
                    Ok(None)
                }
                Err(refusal) => Ok(sorry(refused(refusal))),
            },
            Order::Vote(poll, yes) => match self.client.vote(*poll, *yes).await {
                Ok(Vote::Recorded(_)) => Ok(None),
                Ok(Vote::NotJoined) => Ok(Some(ToPage::Elsewhere)),
                Ok(Vote::Late) => {
                    let tally = self.client.show(*poll).await?.and_then(|poll| poll.tally());
                    let result = tally.map(|it| format!(": {} yes, {} no", it.yes, it.no));
                    let result = result.unwrap_or_default();
                    Ok(sorry(format!("The poll was closed before{result}.")))
                }
                Err(Error::Foreign) => {
                    Ok(sorry("This poll asks only those who were here when it began.".to_owned()))
                }
                Err(error) => Err(error),
            },
            Order::Open { question, seconds } => {
                let for_ms = Some(seconds.saturating_mul(1000));
                match self.client.ask(&Ask::Open { question: question.clone(), for_ms }).await {
                    Ok(Said::Refused(refusal)) => Ok(sorry(refused(refusal))),
                    Ok(_) => Ok(None),
                    // A repetition could open the poll twice.
                    Err(_) => {
                        let text = "The polls do not answer. If your question is not in the list \
                                    later, ask again.";
                        Ok(sorry(text.to_owned()))
                    }
                }
            }
        }
    }
}

fn refused(refusal: Refusal) -> String {
    match refusal {
        Refusal::TooManyNames => format!("{NAMES_MAX} people can vote in a poll. You can watch."),
        Refusal::EmptyName | Refusal::LongName => "This name is too long to vote.".to_owned(),
        Refusal::EmptyQuestion => "A poll needs a question.".to_owned(),
        Refusal::LongQuestion => "This question is too long.".to_owned(),
        Refusal::LongTime => "This time is too long.".to_owned(),
        Refusal::TooManyPolls => "Too many polls are open.".to_owned(),
    }
}
