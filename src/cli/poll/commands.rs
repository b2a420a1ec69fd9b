//! The commands `open`, `close`, `show` and `ls`.

use bytes::Bytes;
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval};

use super::SessionArgs;
use super::output::{
    add_tally, poll_object, progress, refusal_line, result, row_line, row_object, why,
};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::write_line;
use crate::services::poll::client::{Error, PollClient};
use crate::services::poll::messages::FOR_MS_MAX;
use crate::services::poll::{Ask, PollId, Said, Tally};
use crate::text::terminal::harmless;

/// Ask all joined clients a yes-or-no question.
///
/// Prints the poll ID and the number of clients asked. With --wait, also prints the result. A
/// client that does not answer in time counts as abstaining. If no quorum responds (exit status
/// 69), the poll may have been opened anyway; check with `poll ls`.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible poll open -f hall.toml \"Adopt the budget?\" --for 30s --wait
  indelible poll open -f hall.toml \"Still there?\" --for 5s --every 10s --count 6")]
pub(super) struct OpenArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// Question to ask
    question: String,
    /// Close the poll after this long. By default, it stays open until all clients have answered
    #[arg(long = "for", env = "INDELIBLE_FOR", value_name = "DUR")]
    lasts: Option<humantime::Duration>,
    /// Wait until the poll is closed, and print the result
    #[arg(long, env = "INDELIBLE_POLL_WAIT")]
    wait: bool,
    /// Open the same poll again at this interval
    #[arg(long, env = "INDELIBLE_EVERY", value_name = "DUR", requires = "count")]
    every: Option<humantime::Duration>,
    /// With --every, the total number of polls to open
    #[arg(long, env = "INDELIBLE_COUNT", value_name = "N", requires = "every")]
    count: Option<u64>,
    /// Print JSON, one object per line
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// Close a poll now, and print its result.
///
/// Clients that have not answered count as abstaining. A poll that is already closed keeps its
/// result.
#[derive(clap::Args)]
pub(super) struct CloseArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// ID of the poll
    id: u64,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// Show a poll, with its result if it is closed.
///
/// Exits with status 1 if the poll does not exist.
#[derive(clap::Args)]
pub(super) struct ShowArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// ID of the poll
    id: u64,
    /// Print the result as one JSON object, including each client's answer
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// List all polls, with their results.
///
/// With --names, lists the clients that have joined instead, and the last poll whose result each
/// client has saved to its results file.
#[derive(clap::Args)]
pub(super) struct LsArgs {
    #[command(flatten)]
    session: SessionArgs,
    /// List the clients that have joined
    #[arg(long, env = "INDELIBLE_NAMES")]
    names: bool,
    /// Print JSON, one object per line
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

pub(super) fn open(args: &OpenArgs) -> Result<(), Failure> {
    let for_ms = args.lasts.map(|lasts| u64::try_from(lasts.as_millis()).unwrap_or(FOR_MS_MAX + 1));
    let question = Bytes::from(args.question.clone());
    let every = args.every.map_or(std::time::Duration::from_secs(1), Into::into);
    if every.is_zero() {
        return Err(Failure::new(
            Status::Usage,
            "--every 0s: the interval must be greater than zero",
        ));
    }
    args.session.with_client(async |poll_client| {
        let mut every = interval(every);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for _ in 0..args.count.unwrap_or(1) {
            every.tick().await;
            let id = begin(poll_client, question.clone(), for_ms, args.json).await?;
            if args.wait {
                let tally = poll_client.closed(id).await?;
                print_result(&tally.ok_or(Error::Foreign)?, args.json)?;
            }
        }
        // If `end` fails, the session expires after its time to live.
        let _ = poll_client.end().await;
        Ok(())
    })
}

async fn begin(
    poll_client: &PollClient,
    question: Bytes,
    for_ms: Option<u64>,
    json: bool,
) -> Result<PollId, Failure> {
    match poll_client.ask(&Ask::Open { question, for_ms }).await? {
        Said::Opened { poll, asked, .. } => {
            let object = json!({ "poll": poll.0, "asked": asked, "state": "open" });
            let line = format!("poll {poll}: {asked} are asked");
            write_line(&if json { object.to_string() } else { line })?;
            Ok(poll)
        }
        Said::Refused(refusal) => Err(Failure::new(Status::Usage, refusal_line(refusal))),
        _ => Err(Error::Foreign.into()),
    }
}

fn print_result(tally: &Tally, json: bool) -> Result<(), Failure> {
    if json {
        let mut object = json!({ "poll": tally.poll.0, "asked": tally.asked() });
        add_tally(&mut object, Some(tally));
        return write_line(&object.to_string());
    }
    write_line(&format!("poll {}: {}", tally.poll, result(tally)))
}

pub(super) fn close(args: &CloseArgs) -> Result<(), Failure> {
    args.session.with_client(async |poll_client| {
        let tally = poll_client.close(PollId(args.id)).await?;
        let _ = poll_client.end().await;
        print_result(&tally.ok_or_else(|| none(args.id))?, args.json)
    })
}

pub(super) fn show(args: &ShowArgs) -> Result<(), Failure> {
    args.session.with_client(async |poll_client| {
        let poll = poll_client.show(PollId(args.id)).await?.ok_or_else(|| none(args.id))?;
        if args.json {
            return write_line(&poll_object(&poll).to_string());
        }
        let mut line = format!(
            "poll {}: {}\n  {}",
            poll.id,
            harmless(&poll.question),
            progress(&poll.row(None))
        );
        if let Some(closed) = poll.closed {
            line.push_str(&format!("\n  closed: {}", why(closed.why)));
        }
        write_line(&line)
    })
}

pub(super) fn list(args: &LsArgs) -> Result<(), Failure> {
    args.session.with_client(async |poll_client| {
        if args.names {
            return names(poll_client, args.json).await;
        }
        let mut after = Some(PollId(0));
        while let Some(from) = after {
            let (rows, next) = poll_client.list(from).await?;
            for row in &rows {
                write_line(&if args.json { row_object(row).to_string() } else { row_line(row) })?;
            }
            after = next;
        }
        Ok(())
    })
}

async fn names(poll_client: &PollClient, json: bool) -> Result<(), Failure> {
    for (name, member) in poll_client.joined().await? {
        let (session, confirmed) = (crate::cli::lock::shown_id(member.session), member.confirmed.0);
        let name_text = crate::cli::lock::text(&name);
        let object = json!({ "name": name_text, "session": session, "confirmed": confirmed });
        let line = format!("{}  has the results up to poll {confirmed}", harmless(&name));
        write_line(&if json { object.to_string() } else { line })?;
    }
    Ok(())
}

fn none(id: u64) -> Failure {
    Failure::new(Status::Failed, format!("poll {id} does not exist"))
}
