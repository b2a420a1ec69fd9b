//! `indelible poll`: the commands for polls.
//!
//! `commands` implements `open`, `close`, `show` and `ls`, and `status` implements `poll status`.
//! `client` votes and saves the results, using `screen` for output and `keys` for input. `output`
//! formats polls and results.

mod client;
mod commands;
mod keys;
mod output;
mod screen;
mod status;

use std::time::Duration;

use clap::Subcommand;

use super::common::exit::{Cause, Failure, Status};
use super::common::message_loss::LossArgs;
use super::common::remote::RemoteArgs;
use super::common::unanswered;
use super::lock::SESSION;
use crate::cluster::{Cluster, Service};
use crate::services::poll::client::{Error, PollClient, Terms};
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;

/// Open a poll, answer polls, and show results.
///
/// A poll asks one yes-or-no question. `open` sends the question to all clients that have joined at
/// that moment. The poll closes when all of them have answered, when the time set by --for expires,
/// or when you run `close`. `client` joins under a name, answers polls, and saves the results to a
/// file.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible poll client -f hall.toml --name ann --results ann.results
  indelible poll open -f hall.toml \"Adopt the budget?\" --for 30s --wait")]
pub(super) struct PollArgs {
    #[command(subcommand)]
    command: PollCommand,
}

#[derive(Subcommand)]
enum PollCommand {
    #[command(about = "Open a poll for all clients that have joined")]
    Open(commands::OpenArgs),
    #[command(about = "Close a poll now")]
    Close(commands::CloseArgs),
    #[command(about = "Show a poll, with its result")]
    Show(commands::ShowArgs),
    #[command(about = "List all polls, or the clients that have joined")]
    Ls(commands::LsArgs),
    #[command(about = "Show the primary and backup servers and their connected clients")]
    Status(status::StatusArgs),
    #[command(about = "Join as a client, answer polls, and save the results to a file")]
    Client(client::ClientArgs),
}

/// Flags of every command that uses the poll service.
#[derive(clap::Args)]
struct SessionArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Duration of the session's lease. If the cluster does not hear from this client for this
    /// long, the session expires and the client is considered to have left
    #[arg(long, env = "INDELIBLE_TTL", default_value = "10s", value_name = "DUR")]
    #[arg(help_heading = SESSION)]
    ttl: humantime::Duration,
    /// Exit with status 69 after this long without a response from a quorum
    #[arg(long, env = "INDELIBLE_CONNECT_TIMEOUT", default_value = "15s", value_name = "DUR")]
    #[arg(help_heading = SESSION)]
    connect_timeout: humantime::Duration,
    #[command(flatten)]
    lossy: LossArgs,
}

/// Minimum time to live of a session, which must span four keep-alives.
const TTL_MIN: Duration = Duration::from_millis(200);

/// Maximum time to live of a session.
const TTL_MAX: Duration = Duration::from_hours(30 * 24);

impl SessionArgs {
    fn cluster(&self) -> Result<Cluster, Failure> {
        self.cluster.cluster_of(Service::Poll)
    }

    fn terms(&self) -> Result<Terms, Failure> {
        let (ttl, timeout) = (*self.ttl, *self.connect_timeout);
        if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
            let line = format!("--ttl {}: must be between 200ms and 30d", self.ttl);
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(Terms { ttl, patience: timeout, loss: self.lossy.loss() })
    }

    /// Opens a session and calls `run` with it.
    fn with_client(
        &self,
        run: impl AsyncFnOnce(&PollClient) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (cluster, terms) = (self.cluster()?, self.terms()?);
        let runtime = super::runtime()?;
        let done = runtime.wait_for(async {
            let poll_client = PollClient::open(&cluster, terms);
            let done = run(&poll_client).await;
            match done {
                Err(failure) if failure.is(Status::Unavailable) => {
                    let (since, failure) = tokio::join!(
                        status::no_quorum(&cluster),
                        unanswered::diagnosed(&cluster, failure)
                    );
                    // Add the start time of the outage, if a member reports one.
                    let Some(since) = since else { return Err(failure) };
                    let symptom = if failure.is_caused_by(Cause::NoQuorum) {
                        // The original symptom would say "no quorum" a second time.
                        since
                    } else {
                        format!("{since}: {}", failure.symptom())
                    };
                    Err(failure.with_symptom(symptom).with_code(Status::Unavailable as u8))
                }
                done => done,
            }
        });
        runtime.shutdown_background();
        done
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match &error {
            Error::Silent(timeout) => return unanswered::timed_out(*timeout),
            Error::Refused(refused) => unanswered::status(refused),
            error => unanswered::status_of_kind(error.kind()).unwrap_or(Status::Internal),
        };
        Failure::new(status, harmless(error.to_string().as_bytes()))
    }
}

pub(super) fn run(args: PollArgs) -> Result<(), Failure> {
    match args.command {
        PollCommand::Open(args) => commands::open(&args),
        PollCommand::Close(args) => commands::close(&args),
        PollCommand::Show(args) => commands::show(&args),
        PollCommand::Ls(args) => commands::list(&args),
        PollCommand::Status(args) => status::run(&args),
        PollCommand::Client(args) => client::run(&args),
    }
}
