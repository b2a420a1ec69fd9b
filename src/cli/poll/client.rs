//! `indelible poll client`: joins under a name, answers polls, and keeps the results in a file.
//!
//! The results file is the client's only persistent state. After a crash, a client with the same
//! file fetches the results that follow its last line. The client queries the cluster every second,
//! and after each notification. Results and open polls always come from these queries, never from a
//! notification.
//!
//! The client survives every outage: it keeps retrying without a quorum, and joins again if its
//! session has expired. The client exits only on a signal, a disk error, or when another client
//! joins under its name.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{MissedTickBehavior, interval};

use super::SessionArgs;
use super::keys::Keys;
use super::output::{own, refusal_line, result};
use super::screen::Screen;
use super::status::no_quorum;
use crate::cli::common::exit::{Failure, Status};
use crate::client::Diagnosis;
use crate::cluster::Cluster;
use crate::services::poll::client::{
    Error, PollClient, ResultError, Results, StoredResult, Terms, Vote,
};
use crate::services::poll::{Office, PollId, Row, Told};
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;
use crate::tools::signals;

/// Join under a name, answer polls, and save the results to a file.
///
/// For each poll that included this name, the client appends a line `ID YES NO` to the file.
/// Results are written in order and exactly once, even if the client or the servers crash. After a
/// crash, restart the client with the same name and file. If the file contains anything else, or
/// results from a different cluster, the client leaves it unchanged and exits with status 78.
///
/// Only one client at a time can use a given file or name. A second client that uses the same file
/// exits with status 75. If a second client joins under the same name, the first client exits with
/// status 75.
///
/// With `--answer ask`, the client reads one line (`y` or `n`) from standard input for each open
/// poll. On a terminal, press the key without Enter.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible poll client -f hall.toml --name ann --results ann.results")]
pub(super) struct ClientArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// Name that identifies this client in polls
    #[arg(long, env = "INDELIBLE_NAME")]
    name: String,
    /// File in which to save poll results. It is created if it does not exist
    #[arg(long, env = "INDELIBLE_RESULTS", value_name = "FILE")]
    results: PathBuf,
    /// How to answer each poll
    #[arg(long, env = "INDELIBLE_ANSWER", value_enum, default_value_t = Answering::Ask)]
    answer: Answering,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Answering {
    /// Read each answer from standard input
    Ask,
    /// Always answer yes
    Yes,
    /// Always answer no
    No,
    /// Answer yes or no at random
    Random,
}

/// Interval between queries to the cluster if no notification arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(args: &ClientArgs) -> Result<(), Failure> {
    let (cluster, terms) = (args.session.cluster()?, args.session.terms()?);
    let results = Results::open(&args.results)?;
    let runtime = crate::cli::runtime()?;
    let done = runtime.wait_for(async {
        let mut voter = Voter::new(args, cluster, terms, results);
        tokio::select! {
            done = voter.run() => done,
            () = signals::stop_signal().map_err(|error| Failure::system(&error))? => {
                // If `end` fails, the session expires after its time to live.
                let _ = voter.poll_client.end().await;
                Ok(())
            }
        }
    });
    runtime.shutdown_background();
    done
}

/// A running client.
struct Voter {
    cluster: Cluster,
    terms: Terms,
    name: Bytes,
    answering: Answering,
    results: Results,
    poll_client: PollClient,
    is_joined: bool,
    /// Whether the results in the file were checked against this cluster's results.
    is_compared: bool,
    /// The client knows the results of all polls up to this one.
    seen: PollId,
    /// The client has confirmed to the cluster that the results up to this poll are on disk.
    confirmed: PollId,
    /// The open polls in which this client may vote.
    open: BTreeMap<PollId, OpenPoll>,
    /// The last announcement of the primary and the backups.
    roles: Office,
    /// Whether votes go to the primary and all backups.
    is_routed: bool,
    /// Whether the client must query the cluster again.
    is_stale: bool,
    /// Whether the client has reported that no quorum answers.
    is_silent: bool,
    screen: Screen,
}

/// An open poll, and the answer of this client.
struct OpenPoll {
    row: Row,
    /// Answer that the cluster has not recorded yet.
    given: Option<bool>,
}

impl OpenPoll {
    fn waits(&self) -> bool {
        self.row.own.is_none() && self.given.is_none()
    }
}

impl Voter {
    fn new(args: &ClientArgs, cluster: Cluster, terms: Terms, results: Results) -> Voter {
        Voter {
            poll_client: PollClient::open(&cluster, terms),
            cluster,
            terms,
            name: Bytes::from(args.name.clone()),
            answering: args.answer,
            seen: results.last(),
            results,
            is_joined: false,
            is_compared: false,
            confirmed: PollId(0),
            open: BTreeMap::new(),
            roles: Office::default(),
            is_routed: false,
            is_stale: true,
            is_silent: false,
            screen: Screen::new(std::io::stdout().is_terminal()),
        }
    }

    async fn run(&mut self) -> Result<(), Failure> {
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_typing = self.answering == Answering::Ask;
        let is_person = self.screen.is_terminal() && std::io::stdin().is_terminal();
        let mut typed = Keys::listen(is_typing && is_person);
        loop {
            // Piped lines wait for the next poll, but terminal input cannot answer in advance.
            let reads = is_typing && (self.screen.is_terminal() || self.waiting().is_some());
            tokio::select! {
                notification = self.poll_client.recv() => self.on_notification(notification)?,
                line = typed.next(), if reads => match line {
                    Some(line) => self.on_typed(&line)?,
                    None => is_typing = false,
                },
                _ = ticker.tick() => self.is_stale = true,
            }
            match self.synchronize().await {
                Ok(()) => self.is_silent = false,
                Err(StepError::Call(error)) => self.on_error(error).await?,
                Err(StepError::Final(failure)) => return Err(failure),
            }
            self.draw()?;
        }
    }

    fn draw(&self) -> Result<(), Failure> {
        let first = self.open.values().next();
        self.screen.draw(first.map(|held| (&held.row, held.given)))
    }

    fn on_notification(&mut self, notification: Told) -> Result<(), Failure> {
        match notification {
            Told::Asked { .. } | Told::Result(_) => self.is_stale = true,
            Told::Voted { poll, voted, asked } => {
                if let Some(held) = self.open.get_mut(&poll)
                    && voted > held.row.voted
                {
                    held.row.voted = voted;
                    self.screen.count(&format!("poll {poll}: {voted} of {asked} voted"))?;
                }
            }
            Told::TakenOver => return Err(self.taken_over()),
            Told::Office(roles) => self.on_roles(roles)?,
        }
        Ok(())
    }

    fn on_roles(&mut self, roles: Office) -> Result<(), Failure> {
        if roles.announcement > self.roles.announcement {
            // Scripts know the epoch by the name `view`.
            let is_terminal = self.screen.is_terminal();
            let line = if is_terminal { format!("{roles:#}") } else { roles.to_string() };
            self.screen.print(&line)?;
            (self.roles, self.is_routed, self.is_stale) = (roles, false, true);
        }
        Ok(())
    }

    fn on_typed(&mut self, line: &str) -> Result<(), Failure> {
        let yes = match line.trim().to_lowercase().as_str() {
            "y" | "yes" => true,
            "n" | "no" => false,
            _ => return self.screen.print("please answer y or n"),
        };
        match self.waiting() {
            Some(held) => held.given = Some(yes),
            None => self.screen.print("no poll is waiting for your answer")?,
        }
        Ok(())
    }

    /// Returns the first poll that waits for an answer.
    fn waiting(&mut self) -> Option<&mut OpenPoll> {
        self.open.values_mut().find(|held| held.waits())
    }

    /// Joins, fetches new results and open polls, and sends votes, where needed.
    async fn synchronize(&mut self) -> Result<(), StepError> {
        if self.is_joined && self.poll_client.is_over() {
            return Err(Error::Over.into());
        }
        if !self.is_compared {
            self.compare_results().await?;
        }
        if !self.is_joined {
            self.join().await?;
        }
        if self.is_stale {
            let roles = self.poll_client.office().await?;
            self.on_roles(roles)?;
            if !std::mem::replace(&mut self.is_routed, true) {
                self.poll_client.send_to(&self.roles).await?;
            }
            self.fetch_results().await?;
            self.fetch_open_polls().await?;
            self.is_stale = false;
        }
        self.vote().await
    }

    async fn join(&mut self) -> Result<(), StepError> {
        if let Err(refusal) = self.poll_client.join(&self.name).await? {
            return Err(Failure::new(Status::Usage, refusal_line(refusal)).into());
        }
        self.is_joined = true;
        Ok(())
    }

    /// Checks that the last results in the file match this cluster's results. The file may come
    /// from a different cluster with the same name.
    async fn compare_results(&mut self) -> Result<(), StepError> {
        let mut saved = self.results.recent().peekable();
        let mut after =
            saved.peek().map_or(PollId(0), |saved| PollId(saved.poll.0.saturating_sub(1)));
        while saved.peek().is_some() {
            let (rows, next) = self.poll_client.list(after).await?;
            let tallies: BTreeMap<_, _> =
                rows.iter().filter_map(|row| Some((row.poll, row.tally.as_ref()?))).collect();
            let is_same = |saved: &StoredResult| {
                let tally = tallies.get(&saved.poll);
                tally.is_some_and(|tally| (tally.yes, tally.no) == (saved.yes, saved.no))
            };
            while saved.next_if(is_same).is_some() {}
            match (saved.peek(), next) {
                // The result may be on the next page.
                (Some(saved), Some(next)) if saved.poll > next => after = next,
                (Some(saved), _) => {
                    return Err(Failure::from(self.results.of_another_cluster(saved.poll)).into());
                }
                (None, _) => (),
            }
        }
        drop(saved);
        self.is_compared = true;
        Ok(())
    }

    /// Appends new results to the file, and confirms them to the cluster.
    async fn fetch_results(&mut self) -> Result<(), StepError> {
        loop {
            let (rows, next) = self.poll_client.results(&self.name, self.seen).await?;
            for row in &rows {
                let Some(tally) = &row.tally else { break };
                self.results.append(tally).map_err(Failure::from)?;
                self.seen = row.poll;
                self.open.remove(&row.poll);
                self.screen.print(&format!("poll {}: {}", row.poll, result(tally)))?;
            }
            match next {
                Some(next) => self.seen = next,
                None => break,
            }
        }
        let up_to = self.results.last();
        if up_to <= self.confirmed {
            return Ok(());
        }
        if !self.poll_client.confirm(&self.name, up_to).await? {
            return Err(self.taken_over().into());
        }
        self.confirmed = up_to;
        Ok(())
    }

    async fn fetch_open_polls(&mut self) -> Result<(), StepError> {
        let rows = self.poll_client.open_for(&self.name).await?;
        self.open.retain(|poll, _| rows.iter().any(|row| row.poll == *poll));
        for row in rows {
            if let Some(held) = self.open.get_mut(&row.poll) {
                held.given = held.given.filter(|_| row.own.is_none());
                held.row = row;
                continue;
            }
            self.screen.print(&format!("poll {}: {}", row.poll, harmless(&row.question)))?;
            let given = match self.answering {
                _ if row.own.is_some() => None,
                Answering::Ask => None,
                Answering::Yes => Some(true),
                Answering::No => Some(false),
                Answering::Random => Some(fastrand::bool()),
            };
            self.open.insert(row.poll, OpenPoll { row, given });
        }
        Ok(())
    }

    /// Sends all answers that the cluster has not recorded yet.
    async fn vote(&mut self) -> Result<(), StepError> {
        let given = self.open.iter().filter_map(|(poll, held)| Some((*poll, held.given?)));
        for (poll, yes) in given.collect::<Vec<_>>() {
            match self.poll_client.vote(poll, yes).await? {
                Vote::Recorded(yes) => {
                    if let Some(held) = self.open.get_mut(&poll) {
                        (held.given, held.row.own) = (None, Some(yes));
                    }
                    self.screen.print(&format!("poll {poll}: {}", own(yes)))?;
                }
                Vote::Late => {
                    self.open.remove(&poll);
                    self.is_stale = true;
                    self.screen
                        .print(&format!("poll {poll}: closed before your vote was received"))?;
                }
                Vote::NotJoined => return Err(self.taken_over().into()),
            }
        }
        Ok(())
    }

    /// Handles a failed request: reports an outage, reopens an expired session, or fails.
    async fn on_error(&mut self, error: Error) -> Result<(), Failure> {
        self.is_stale = true;
        match error {
            Error::Silent(_) => {
                if !std::mem::replace(&mut self.is_silent, true) {
                    let (since, diagnosis) =
                        tokio::join!(no_quorum(&self.cluster), Diagnosis::of(&self.cluster));
                    let why = since.unwrap_or_else(|| error.to_string());
                    let advice = harmless(diagnosis.advice().as_bytes());
                    self.screen.print(&format!("{why}; retrying. {advice}"))?;
                }
                Ok(())
            }
            Error::Refused(refused) if !refused.is_final => {
                if !std::mem::replace(&mut self.is_silent, true) {
                    let cause = harmless(refused.cause.as_bytes());
                    self.screen.print(&format!("{cause}; retrying"))?;
                }
                Ok(())
            }
            Error::Over => {
                self.poll_client = PollClient::open(&self.cluster, self.terms);
                (self.is_joined, self.confirmed) = (false, PollId(0));
                self.is_routed = false;
                Ok(())
            }
            Error::Foreign | Error::Client(_) | Error::Refused(_) => Err(error.into()),
        }
    }

    fn taken_over(&self) -> Failure {
        let line =
            format!("another client has joined with the same name, \"{}\"", harmless(&self.name));
        Failure::new(Status::Busy, line)
    }
}

/// An error of the client's loop: a failed request that may be retried, or a fatal failure.
enum StepError {
    Call(Error),
    Final(Failure),
}

impl From<Error> for StepError {
    fn from(error: Error) -> StepError {
        StepError::Call(error)
    }
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> StepError {
        StepError::Final(failure)
    }
}

impl From<ResultError> for Failure {
    fn from(error: ResultError) -> Failure {
        let status = match &error {
            ResultError::Held { .. } => Status::Busy,
            ResultError::Foreign { .. }
            | ResultError::OtherCluster { .. }
            | ResultError::Utf16 { .. }
            | ResultError::ForeignLock { .. } => Status::Config,
            ResultError::Io { error, .. } if error.kind() == std::io::ErrorKind::NotFound => {
                Status::Missing
            }
            ResultError::Io { .. } => Status::Disk,
        };
        Failure::new(status, error)
    }
}
