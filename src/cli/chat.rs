//! `indelible chat`: a client of the chat room.
//!
//! `chat` has three modes. In `interactive`, a person edits a line while other lines arrive, and
//! one request is in flight at a time. In `piped`, standard input is read as fast as the cluster
//! accepts the lines. In `batch`, messages are generated and their latency is measured.

mod awaited;
mod batch;
mod history;
mod interactive;
mod lines;
mod piped;
mod status_line;
mod terminal;
mod views;

use std::io::{self, IsTerminal, Write};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::common::exit::{Failure, Status};
use super::common::message_loss::LossArgs;
use super::common::remote::RemoteArgs;
use super::common::unanswered;
use crate::client::{self, Client, Options, Reply};
use crate::cluster::{Cluster, Service};
use crate::net::tls;
use crate::paxos::ClientId;
use crate::paxos::Slot;
use crate::services::all::Refusal;
use crate::services::chat::Message;
use crate::tools::blocking::Blocking;
use crate::tools::local::{driver, tied};
use awaited::Awaited;
use lines::{Delivery, Format};

/// Send messages to the chat room, or print its log.
///
/// Each line of standard input is sent as a message. Decided messages are printed on standard
/// output as `SLOT NAME: text`, in log order. At the end of the input, `chat` waits until all
/// messages are decided and printed. With empty input, it prints the existing log.
///
/// On a terminal, decided messages appear above the prompt. Lines that begin with `--` are status
/// lines: they show the connected replica, the primary, and messages that are not yet decided.
/// Ctrl-D exits once all messages are decided, and Ctrl-C exits immediately.
///
/// Control characters are printed as `\u{..}` and invalid UTF-8 as `\x..`. A backslash that could
/// be mistaken for one of these escapes is printed as `\u{5c}`. A moderator's name is prefixed with
/// `[moderator]`.
///
/// With --batch, `chat` generates messages instead of reading and printing them. Each client runs a
/// closed loop: it sends its next message after the response to the previous one. At the end,
/// `chat` prints counts, throughput and latencies. Messages have the form
/// `NUMBER client C seq S xxx..` (position in the batch, client, and per-client sequence number),
/// truncated or padded to --size.
///
/// Exit status: 69 if no response arrives within --wait; 78 if only a different cluster responds;
/// 64 if an input line was too long (it is reported and skipped, and the other lines are sent); 77
/// if the chat room rejects the messages, for example because the name was claimed or blocked in
/// the web UI.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible chat -f room.toml --name ann
  echo hello | indelible chat -f room.toml --name ann
  indelible chat -f room.toml < /dev/null              # print the existing log
  indelible chat -f room.toml --tail 20 < /dev/null    # print the last 20 messages
  indelible chat -f room.toml --batch 1000 --clients 8")]
pub(super) struct ChatArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Name of the sender. If a TLS certificate is used, the default is the name in the
    /// certificate, and only admins may use a different name
    #[arg(long, env = "INDELIBLE_NAME", default_value = ANONYMOUS)]
    name: String,
    /// Log position (slot) at which to start printing; 0 means the oldest retained message. If
    /// retention has removed the slot, `chat` prints a notice (interactive) or exits with status 66
    #[arg(long, env = "INDELIBLE_FROM", default_value_t = 0, value_name = "SLOT")]
    from: u64,
    /// Print only the last LINES messages of the existing log, followed by new messages
    #[arg(long, env = "INDELIBLE_TAIL", value_name = "LINES", conflicts_with = "from")]
    tail: Option<usize>,
    /// Prefix each message with its date and time, in the local time zone (TZ). Only a cluster with
    /// `service = "all"` records timestamps
    #[arg(long, env = "INDELIBLE_TIMES")]
    times: bool,
    /// Exit if the cluster does not respond for this long
    #[arg(long, env = "INDELIBLE_WAIT", default_value = "30s", value_name = "DUR")]
    wait: humantime::Duration,
    /// Keep printing new messages after standard input is closed, and never time out
    #[arg(long, env = "INDELIBLE_FOLLOW")]
    follow: bool,
    /// For each message sent, report its sequence number in this session and the log slot in which
    /// it was decided
    #[arg(long, short = 'v', env = "INDELIBLE_VERBOSE")]
    verbose: bool,
    #[command(flatten)]
    batch: batch::BatchArgs,
    #[command(flatten)]
    lossy: LossArgs,
    /// Read commands from a test harness on standard input
    #[arg(long, env = "INDELIBLE_DRIVEN", hide = true)]
    driven: bool,
    /// Exit as soon as the process with this ID exits
    #[arg(long, env = "INDELIBLE_TIED", value_name = "PID", hide = true)]
    tied: Option<u32>,
    /// Whether the cluster runs all services. No flag sets this.
    #[arg(skip)]
    runs_all: bool,
}

/// The sender name if `--name` is not given.
const ANONYMOUS: &str = "anon";

impl ChatArgs {
    fn format(&self) -> Format {
        match (self.runs_all, self.times) {
            (false, _) => Format::Chat,
            (true, false) => Format::Room,
            (true, true) => Format::Timed,
        }
    }

    /// Opens a client with a new session.
    fn client(&self, cluster: &Cluster) -> Client {
        self.client_with_id(cluster, client::new_id())
    }

    fn client_with_id(&self, cluster: &Cluster, id: ClientId) -> Client {
        let options = Options { loss: self.lossy.loss(), ..Options::default() };
        Client::open_service(Service::Chat.name(), cluster, id, options)
    }
}

pub(super) fn run(mut args: ChatArgs) -> Result<(), Failure> {
    if let Some(parent) = args.tied {
        tied::die_with(parent).map_err(|error| Failure::system(&error))?;
    }
    let cluster = args.cluster.cluster_of(Service::Chat)?;
    args.runs_all = cluster.runs_all();
    if args.times && !args.runs_all {
        let line = format!(
            "cluster \"{}\" does not record timestamps. Omit --times, or migrate to a cluster with \
             `service = \"all\"` (see docs/chat.md)",
            cluster.name
        );
        return Err(Failure::new(Status::Config, line));
    }
    if let (ANONYMOUS, Some(tls)) = (args.name.as_str(), tls::installed(&cluster.identity())) {
        args.name = tls.name();
    }
    let is_person = io::stdin().is_terminal() && io::stdout().is_terminal();
    let runtime = super::runtime()?;
    let done = runtime.wait_for(async {
        if let Some(count) = args.batch.count() {
            return batch::run(&args, count, &cluster).await;
        }
        let id = client::new_id();
        let client = args.client_with_id(&cluster, id);
        if args.driven {
            let driving = driver::drive(client, id, Bytes::from(args.name));
            let driven = tokio::task::LocalSet::new().run_until(driving).await;
            return driven.map_err(|error| Failure::system(&error));
        }
        let start = start(&args, &cluster, &client).await?;
        if is_person {
            interactive::run(&args, cluster, client, start).await
        } else {
            piped::run(&args, &cluster, client, start).await
        }
    });
    // A thread may still wait for standard input.
    runtime.shutdown_background();
    done
}

/// Returns the command for a line of input.
fn message(name: &str, text: &[u8]) -> Bytes {
    let (sender, text) = (Bytes::copy_from_slice(name.as_bytes()), Bytes::copy_from_slice(text));
    Message { sender, text }.encode()
}

/// The first slot to print, and the subscription that delivers the log from that slot on.
struct Start {
    from: Slot,
    pages: mpsc::Receiver<Delivery>,
}

/// Finds the first slot to print, and subscribes. With --tail, finding the slot needs a quorum.
async fn start(args: &ChatArgs, cluster: &Cluster, client: &Client) -> Result<Start, Failure> {
    let from = match args.tail {
        None => Slot(args.from),
        Some(lines) => {
            let mut awaited = Awaited::new(client.clone(), cluster, args, Slot(0));
            let (asking, of) = (client.clone(), cluster.clone());
            awaited.add_end(async move {
                history::last(&asking, &of, lines).await.map(|last| last.from)
            });
            awaited.end().await?
        }
    };
    let pages = args.format().subscribe(client, from).await;
    let pages = pages.map_err(|error| Failure::new(Status::Internal, error))?;
    Ok(Start { from, pages })
}

/// Returns the slot of a decided message. Fails if the chat service refused the message.
fn accepted(reply: &Reply) -> Result<Slot, Failure> {
    let refusal = reply.body.as_deref().and_then(Refusal::of_reply);
    refusal.map_or(Ok(reply.slot), |why| Err(unanswered::by_room(&why.to_string())))
}

/// Writes to standard output and flushes it.
fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.flush());
    written.map_err(|error| Failure::system(&error))
}
