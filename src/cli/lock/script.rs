//! `indelible lock --script`: sends many requests in one session, and prints each reply. A script
//! file is parsed in full before the first request. Standard input is executed line by line.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use bytes::Bytes;
use serde_json::json;
use tokio::sync::mpsc;

use super::output::{self, Output, by_line, by_object, cycle_line, edge_object, refusal_line};
use super::signals::{end_of, interrupted};
use super::{SessionArgs, commands};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::logging;
use crate::client::Ticket;
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::lock::client::{Error, LockClient};
use crate::services::lock::{Ask, Mode, Said, names};
use crate::text::terminal::harmless;
use crate::text::{self, ReadError};
use crate::threads;

/// A parsed line of the script.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ScriptLine {
    verb: Verb,
    /// The name of the lock, or the prefix of the names to list.
    name: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Lock,
    Unlock,
    List,
    Quit,
}

/// The result of parsing a line: `Ok(None)` for a blank line or a comment.
type Parsed = Result<Option<ScriptLine>, Failure>;

/// The script syntax, for error messages and the interactive greeting.
const USAGE: &str = "`lock NAME`, `unlock NAME`, `list [PREFIX]` or `quit`";

/// Number of requests to send before waiting for the first answer.
const IN_FLIGHT: usize = crate::client::IN_FLIGHT_MAX;

/// Maximum size in MiB of a script file, and of a line of standard input.
const MIB_MAX: u64 = 32;

pub(super) async fn run(args: &SessionArgs, cluster: &Cluster, path: &Path) -> Result<(), Failure> {
    let is_stdin = path == Path::new("-");
    let lines = if is_stdin { read_stdin()? } else { read_file(path)? };
    let (interrupted, is_interactive) = (interrupted()?, is_stdin && io::stdin().is_terminal());
    let (client, output) = (args.open(cluster)?, args.output());
    let done = tokio::select! {
        done = execute(&client, output, lines, is_interactive) => done,
        signal = interrupted => {
            // If this fails, the session expires after its time to live.
            let _ = client.end().await;
            return Err(end_of(signal.as_raw()));
        }
    };
    if done.as_ref().is_err_and(|failure| failure.is(Status::Unavailable)) {
        return done;
    }
    let ended = client.end().await;
    done?;
    ended.map_err(|error| output.failed(&error))
}

/// Pipelines the available lines as requests, and prints all replies before waiting for more input.
/// An invalid line ends the script, except in interactive mode.
async fn execute(
    client: &LockClient,
    output: Output,
    mut lines: mpsc::Receiver<Parsed>,
    is_interactive: bool,
) -> Result<(), Failure> {
    let failed = |error| output.failed(&error);
    let mut under_way = VecDeque::new();
    // A prompt would corrupt the next line of JSON.
    let has_prompt = is_interactive && logging::format() == logging::Format::Text;
    if is_interactive {
        logging::print(&format!("Enter {USAGE}. All locks are released on exit."));
    }
    loop {
        while under_way.len() == IN_FLIGHT || lines.is_empty() && !under_way.is_empty() {
            answer(client, output, &mut under_way).await?;
        }
        if has_prompt && lines.is_empty() {
            // A write error means that standard error is closed, and is ignored.
            let _ = write!(io::stderr(), "lock> ");
        }
        let line = lines.recv().await;
        if let Some(Ok(Some(order))) = &line
            && let Some(warning) = name_warning(&order.name)
        {
            logging::print_warning(&warning);
        }
        if let Some(Ok(Some(order))) = &line
            && let Some(ask) = ask(order, client)
        {
            under_way.push_back((order.clone(), client.submit(&ask).await.map_err(failed)?));
            continue;
        }
        while !under_way.is_empty() {
            answer(client, output, &mut under_way).await?;
        }
        match line {
            Some(Ok(Some(ScriptLine { verb: Verb::List, name }))) => {
                commands::list(client, output, name).await?;
            }
            Some(Ok(None)) => (),
            Some(Err(failure)) if is_interactive => logging::print(&failure.to_string()),
            Some(Err(failure)) => return Err(failure),
            Some(Ok(Some(_))) | None => return Ok(()),
        }
    }
}

fn read_file(path: &Path) -> Result<mpsc::Receiver<Parsed>, Failure> {
    let script = text::read_file(path, MIB_MAX).map_err(|error| {
        Failure::new(Status::Missing, format!("cannot read script {}: {error}", path.display()))
    })?;
    let orders = parse(&script)?;
    let (sender, lines) = mpsc::channel(orders.len().max(1));
    for order in orders {
        // The send cannot fail, because the channel's capacity is the number of lines.
        let _ = sender.try_send(Ok(Some(order)));
    }
    Ok(lines)
}

/// Reads and parses standard input on a thread that is never joined.
fn read_stdin() -> Result<mpsc::Receiver<Parsed>, Failure> {
    let (sender, lines) = mpsc::channel(IN_FLIGHT);
    let read = move || {
        let mut reader = text::Reader::new(io::stdin(), (MIB_MAX as usize) << 20);
        while let Some(line) = reader.next() {
            let parsed = match line {
                Ok(line) => parse_line(reader.last_line(), &line),
                Err(ReadError::Line(error)) => Err(Failure::new(Status::Usage, error)),
                Err(error) => Err(Failure::new(
                    Status::Missing,
                    format!("cannot read the script from standard input: {error}"),
                )),
            };
            if sender.blocking_send(parsed).is_err() {
                return;
            }
        }
    };
    threads::spawn("stdin", read).map_err(|error| Failure::system(&error))?;
    Ok(lines)
}

/// Parses a whole script.
fn parse(script: &[u8]) -> Result<Vec<ScriptLine>, Failure> {
    let script = text::normalize(script).map_err(|error| Failure::new(Status::Usage, error))?;
    let lines = (1..).zip(script.split(|byte| *byte == b'\n'));
    lines.filter_map(|(number, line)| parse_line(number, line).transpose()).collect()
}

fn parse_line(number: usize, line: &[u8]) -> Parsed {
    let line = names::cut(line);
    if line.is_empty() || line.starts_with(b"#") {
        return Ok(None);
    }
    let end = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
    let name = Bytes::copy_from_slice(names::cut(&line[end..]));
    let verb = match (&line[..end], name.is_empty()) {
        (b"lock", false) => Verb::Lock,
        (b"unlock", false) => Verb::Unlock,
        (b"list" | b"ls", _) => Verb::List,
        (b"quit" | b"exit", true) => Verb::Quit,
        _ => {
            let why = format!("line {number}: \"{}\": expected {USAGE}", harmless(line));
            return Err(Failure::new(Status::Usage, why));
        }
    };
    Ok(Some(ScriptLine { verb, name }))
}

/// Returns a warning if a name was probably meant as something else. A name is the whole rest of
/// its line, so such a line would take a lock that no other client asks for.
fn name_warning(name: &[u8]) -> Option<String> {
    let mut words = name.split(u8::is_ascii_whitespace);
    let advice = if words.clone().skip(1).any(|word| word.starts_with(b"#")) {
        "A comment must be on its own line"
    } else if name.contains(&b',') || words.nth(1).is_some() {
        "To use several locks, put each on its own line"
    } else {
        return None;
    };
    Some(format!("\"{}\" is treated as a single lock name. {advice}", harmless(name)))
}

/// Returns the request for a `lock` or `unlock` line, and `None` for other lines.
fn ask(order: &ScriptLine, client: &LockClient) -> Option<Ask> {
    let name = order.name.clone();
    match order.verb {
        Verb::Lock => {
            let label = client.terms().label.clone();
            Some(Ask::Lock { names: vec![name], label, mode: Mode::Now })
        }
        // The token is not known yet, so the request releases whichever grant this session holds.
        Verb::Unlock => Some(Ask::Unlock { name, token: None, session: None }),
        Verb::List | Verb::Quit => None,
    }
}

/// Waits for the oldest in-flight request, and prints its reply.
async fn answer(
    client: &LockClient,
    output: Output,
    under_way: &mut VecDeque<(ScriptLine, Ticket)>,
) -> Result<(), Failure> {
    let Some((order, ticket)) = under_way.pop_front() else { return Ok(()) };
    let (slot, said) = client.await_reply(ticket).await.map_err(|error| output.failed(&error))?;
    let verb = if order.verb == Verb::Lock { "lock" } else { "unlock" };
    let (word, line, more) = in_words(&said).ok_or_else(|| output.failed(&Error::Foreign))?;
    let mut object = json!({ "order": verb, "lock": output::text(&order.name), "slot": slot.0 });
    object["result"] = word.into();
    if let (Some(object), Some(more)) = (object.as_object_mut(), more.as_object()) {
        object.extend(more.clone());
    }
    output.line(&format!("{verb} {}: {line}", harmless(&order.name)), &object)
}

/// Formats a reply as a JSON result name, a text line, and extra JSON fields.
fn in_words(said: &Said) -> Option<(&'static str, String, serde_json::Value)> {
    Some(match said {
        Said::Granted { tokens } => {
            let Slot(token) = tokens.first()?.1;
            ("granted", format!("granted, token {token}"), json!({ "token": token }))
        }
        Said::Busy { by, .. } => {
            ("busy", format!("busy: {}", by_line(by, None)), json!({ "by": by_object(by, None) }))
        }
        Said::Deadlock { cycle, left_out } => {
            let edges: Vec<_> = cycle.iter().map(edge_object).collect();
            let line = format!("deadlock: {}", cycle_line(cycle, *left_out));
            ("deadlock", line, json!({ "cycle": edges, "left_out": left_out }))
        }
        Said::Unlocked => ("unlocked", "unlocked".to_owned(), json!({})),
        Said::NotOwner { holder } => {
            let by = holder.clone().map(crate::services::lock::By::Held);
            let line = by.as_ref().map_or("is free".to_owned(), |by| by_line(by, None));
            let object = json!({ "by": by.as_ref().map(|by| by_object(by, None)) });
            ("not owner", format!("not owner: {line}"), object)
        }
        Said::Refused(refusal) => {
            let line = refusal_line(*refusal);
            ("refused", line.to_owned(), json!({ "why": line }))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if whitespace becomes part of a name, if a file from another editor is refused, or if
    /// an invalid line is skipped.
    #[test]
    fn a_script_is_an_order_a_line() {
        let script = b"\xef\xbb\xbflock x\n\n # no order\nunlock  a b \r\n lock\t\xff";
        let orders = parse(script).expect("a script");
        let order = |verb, name: &'static [u8]| ScriptLine { verb, name: Bytes::from_static(name) };
        let expected =
            [order(Verb::Lock, b"x"), order(Verb::Unlock, b"a b"), order(Verb::Lock, b"\xff")];
        assert_eq!(orders, expected);
        for (script, expected) in [("lock x\nlok y\n", "line 2: \"lok y\""), ("lock ", "line 1")] {
            let failure = parse(script.as_bytes()).expect_err(script).to_string();
            assert!(failure.contains(expected), "{failure}");
        }
    }

    /// Fails if a list or a comment passes in silence, or if an ordinary name gets a warning.
    #[test]
    fn lists_and_comments_get_a_warning() {
        for (name, expected) in [
            ("a,b", "several locks"),
            ("a b", "several locks"),
            ("a # one, two", "A comment"),
            ("a\t#b", "A comment"),
            ("room#7", ""),
            ("#7", ""),
            ("", ""),
        ] {
            let warning = name_warning(name.as_bytes()).unwrap_or_default();
            assert_eq!(warning.is_empty(), expected.is_empty(), "{name}: {warning}");
            assert!(warning.contains(expected), "{name}: {warning}");
        }
    }
}
