//! The commands `unlock`, `ls`, `show`, `check` and `break`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use serde_json::{Value, json};

use super::SessionArgs;
use super::output::{Output, by_object, hold_line, hold_object, text, waiter_line, waiter_object};
use crate::cli::common::exit::{Failure, Status};
use crate::client::{ClusterIdentity, LinkError};
use crate::paxos::{ClientId, Slot};
use crate::services::lock::client::{Error, LockClient};
use crate::services::lock::{Answer, Ask, By, Hold, Question, Said, names};
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;

/// Release a lock that was acquired by running `lock` without a command.
///
/// Pass the fencing token and the session ID that `lock` printed. A delayed or repeated `unlock`
/// cannot release a later grant, because each grant has a new token. Exits with status 77 if the
/// session does not hold the lock with this token.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible unlock backup 4711 --session SESSION")]
pub(crate) struct UnlockArgs {
    /// Name of the lock
    name: OsString,
    /// Fencing token that `lock` printed
    token: u64,
    /// Session ID that `indelible lock` printed when it acquired the lock (32 hexadecimal digits)
    #[arg(long, env = "INDELIBLE_SESSION", value_name = "ID", value_parser = session)]
    session: ClientId,
    #[command(flatten)]
    pub(crate) common: SessionArgs,
}

/// Show who holds a lock and who is waiting for it.
///
/// Prints the holder, the time of the grant, the fencing token, and the time left on the holder's
/// lease. Exits with status 1 if the lock is free. `indelible show` is a shortcut for this command.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible lock show backup -f vault.toml")]
pub(crate) struct ShowArgs {
    /// Name of the lock
    name: OsString,
    #[command(flatten)]
    pub(crate) common: SessionArgs,
}

/// List the locks that are held.
///
/// Prints one line per lock: its name, holder, time of the grant, fencing token, and the number of
/// waiting sessions. `indelible ls` is a shortcut for this command.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible lock ls -f vault.toml
  indelible lock ls -f vault.toml --breaks")]
pub(crate) struct LsArgs {
    /// List only the locks whose names begin with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// List the locks that were revoked with `lock break`, instead of the locks that are held.
    /// Shows when each lock was revoked, by whom and why
    #[arg(long, env = "INDELIBLE_BREAKS")]
    breaks: bool,
    #[command(flatten)]
    pub(crate) common: SessionArgs,
}

/// Check whether a fencing token is still valid for a lock.
///
/// Exits with status 0 if the token is current, and 77 if it is not. A service that is protected by
/// a lock can run this check for each request. However, it is safer for the service to remember the
/// highest token it has seen and reject lower ones, which also works if the lock changes hands
/// during the request. `indelible check` is a shortcut for this command.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible lock check backup 4711 -f vault.toml")]
pub(crate) struct CheckArgs {
    /// Name of the lock
    name: OsString,
    /// Fencing token to check
    token: u64,
    #[command(flatten)]
    pub(crate) common: SessionArgs,
}

/// Break a lock: revoke it from its holder.
///
/// Use `lock show` to find the fencing token. If the lock has since been granted to a different
/// session, nothing changes and the exit status is 77. `lock` terminates the holder's command, but
/// that may take a moment, so the protected resource must reject the old token. `lock ls --breaks`
/// lists who broke which lock, and why. `indelible break` is a shortcut for this command.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible lock break backup --token 4711 --reason \"host burned down\" -f vault.toml")]
pub(crate) struct BreakArgs {
    /// Name of the lock
    name: OsString,
    /// Fencing token of the lock's current holder
    #[arg(long, env = "INDELIBLE_TOKEN")]
    token: u64,
    /// Reason for breaking the lock, which is recorded in the log
    #[arg(long, env = "INDELIBLE_REASON", value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    pub(crate) common: SessionArgs,
}

pub(crate) fn run_unlock(args: &UnlockArgs) -> Result<(), Failure> {
    let token = Slot(args.token);
    with_session(&args.common, async |client, output, _| {
        let name = resolve(&client, output, &args.name).await?;
        let session = Some(args.session);
        let unlock = Ask::Unlock { name: name.clone(), token: Some(token), session };
        let said = change(&client, output, &unlock).await?;
        if said != Said::Unlocked {
            return Err(not_done(output, &name, token, said));
        }
        output.line("unlocked", &json!({ "result": "unlocked" }))
    })
}

pub(crate) fn run_break(args: &BreakArgs) -> Result<(), Failure> {
    let token = Slot(args.token);
    with_session(&args.common, async |client, output, identity| {
        let name = resolve(&client, output, &args.name).await?;
        // A read makes the session choose its cluster before anything changes.
        query(&client, output, &Question::Check { name: name.clone(), token }).await?;
        let refused = |error: LinkError| output.ended(Status::Config, &error.to_string());
        identity.confirm().await.map_err(refused)?;
        let (reason, label) = (Bytes::from(args.reason.clone()), client.terms().label.clone());
        let request = Ask::Break { name: name.clone(), token, reason, label };
        let said = change(&client, output, &request).await?;
        if said != Said::Broken {
            return Err(not_done(output, &name, token, said));
        }
        output.line("broken", &json!({ "result": "broken" }))
    })
}

pub(crate) fn run_check(args: &CheckArgs) -> Result<(), Failure> {
    let token = Slot(args.token);
    with_session(&args.common, async |client, output, _| {
        let name = resolve(&client, output, &args.name).await?;
        match query(&client, output, &Question::Check { name: name.clone(), token }).await? {
            Answer::Check { current: true, .. } => {
                output.line("current", &json!({ "result": "current" }))
            }
            Answer::Check { current: false, holder } => {
                Err(not_owner(output, &name, token, holder.as_ref()))
            }
            _ => Err(output.failed(&Error::Foreign)),
        }
    })
}

pub(crate) fn run_show(args: &ShowArgs) -> Result<(), Failure> {
    with_session(&args.common, async |client, output, _| {
        let name = resolve(&client, output, &args.name).await?;
        let answer = query(&client, output, &Question::Show { name: name.clone() }).await?;
        let Answer::Show { holder, waiting, left_out } = answer else {
            return Err(output.failed(&Error::Foreign));
        };
        let left = match &holder {
            Some(hold) => client.left(hold.session).await.unwrap_or(None),
            None => None,
        };
        let lock = harmless(&name);
        let mut line = match &holder {
            Some(hold) => format!("\"{lock}\" is {}", hold_line(hold, left)),
            None => format!("\"{lock}\" is free"),
        };
        for waiter in &waiting {
            line.push_str(&format!("\n  {}", waiter_line(waiter)));
        }
        if left_out > 0 {
            line.push_str(&format!("\n  and {left_out} more"));
        }
        let object = json!({
            "lock": text(&name),
            "holder": holder.as_ref().map(|hold| hold_object(hold, left)),
            "waiting": waiting.iter().map(waiter_object).collect::<Vec<_>>(),
            "waiting_left_out": left_out,
        });
        output.line(&line, &object)?;
        if holder.is_some() { Ok(()) } else { Err(Failure::silent(Status::Failed as u8)) }
    })
}

pub(crate) fn run_ls(args: &LsArgs) -> Result<(), Failure> {
    let prefix = Bytes::copy_from_slice(args.prefix.as_bytes());
    with_session(&args.common, async |client, output, _| {
        if args.breaks {
            list_breaks(&client, output).await
        } else {
            list(&client, output, prefix.clone()).await
        }
    })
}

/// Prints the held locks with this prefix.
pub(super) async fn list(
    client: &LockClient,
    output: Output,
    prefix: Bytes,
) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let list = Question::List { after, prefix: prefix.clone() };
        let Answer::List { locks, next } = query(client, output, &list).await? else {
            return Err(output.failed(&Error::Foreign));
        };
        for (name, hold, waiting) in &locks {
            let line = format!("{}  {}; {waiting} wait", harmless(name), hold_line(hold, None));
            let mut object = json!({ "lock": text(name), "waiting": waiting });
            object["holder"] = hold_object(hold, None);
            output.line(&line, &object)?;
        }
        after = next;
        if after.is_none() {
            return Ok(());
        }
    }
}

async fn list_breaks(client: &LockClient, output: Output) -> Result<(), Failure> {
    let mut from = Slot(0);
    loop {
        let answer = query(client, output, &Question::Breaks { from }).await?;
        let Answer::Breaks { records, next } = answer else {
            return Err(output.failed(&Error::Foreign));
        };
        for (slot, broken) in &records {
            let line = format!(
                "{slot} {} {}; it was {}",
                super::output::time(broken.time_ms),
                Output::broken(&broken.name, &broken.by, &broken.reason),
                hold_line(&broken.holder, None)
            );
            let object = json!({
                "slot": slot.0, "time": super::output::time(broken.time_ms),
                "lock": text(&broken.name), "by": text(&broken.by),
                "reason": text(&broken.reason), "holder": hold_object(&broken.holder, None),
            });
            output.line(&line, &object)?;
        }
        match next {
            Some(next) => from = next,
            None => return Ok(()),
        }
    }
}

/// Trims whitespace from a lock name, unless a lock with the untrimmed name is held. Release 0.1.0
/// did not trim names.
async fn resolve(client: &LockClient, output: Output, given: &OsStr) -> Result<Bytes, Failure> {
    let exact = Bytes::copy_from_slice(given.as_bytes());
    let name = Bytes::copy_from_slice(names::cut(&exact));
    if name == exact {
        return Ok(name);
    }
    let answer = query(client, output, &Question::Show { name: exact.clone() }).await?;
    let is_held = matches!(answer, Answer::Show { holder: Some(_), .. });
    Ok(if is_held { exact } else { name })
}

/// Opens a session, calls `run` with it, and ends it.
fn with_session(
    args: &SessionArgs,
    run: impl AsyncFnOnce(LockClient, Output, ClusterIdentity) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let cluster = &args.cluster()?;
    let identity = ClusterIdentity::of(cluster);
    let runtime = crate::cli::runtime()?;
    let done = runtime.wait_for(async { run(args.open(cluster)?, args.output(), identity).await });
    let done = done.map_err(|failure| runtime.wait_for(args.output().diagnosed(cluster, failure)));
    runtime.shutdown_background();
    done
}

async fn query(client: &LockClient, output: Output, asked: &Question) -> Result<Answer, Failure> {
    client.question(asked).await.map_err(|error| output.failed(&error))
}

/// Sends a request that modifies a lock, and then ends the session.
async fn change(client: &LockClient, output: Output, ask: &Ask) -> Result<Said, Failure> {
    let (_, said) = client.ask(ask).await.map_err(|error| output.failed(&error))?;
    // If `end` fails, the session expires after its time to live. The session holds no lock.
    let _ = client.end().await;
    Ok(said)
}

fn not_done(output: Output, name: &[u8], token: Slot, said: Said) -> Failure {
    match said {
        Said::NotOwner { holder } => not_owner(output, name, token, holder.as_ref()),
        Said::Refused(refusal) => output.invalid(refusal),
        _ => output.failed(&Error::Foreign),
    }
}

fn not_owner(output: Output, name: &[u8], token: Slot, holder: Option<&Hold>) -> Failure {
    let state = holder.map_or("free".to_owned(), |hold| hold_line(hold, None));
    let line =
        format!("not owner: \"{}\" is not held with token {token}; it is {state}", harmless(name));
    let held: Value = holder.map_or(Value::Null, |hold| by_object(&By::Held(hold.clone()), None));
    let object = json!({ "result": "not owner", "lock": text(name), "by": held });
    output.failure(Status::NotOwner, &line, &object)
}

fn session(text: &str) -> Result<ClientId, String> {
    let id = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32);
    id.map(ClientId).ok_or_else(|| "expected a session ID of 32 hexadecimal digits".to_owned())
}
