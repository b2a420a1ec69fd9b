//! `indelible lock --script`: sends many requests in one session, and prints a line for each
//! answer.

use std::collections::VecDeque;
use std::path::Path;

use bytes::Bytes;
use serde_json::json;

use super::SessionArgs;
use super::output::{self, Output, by_line, by_object, cycle_line, edge_object, refusal_line};
use crate::cli::common::exit::{Failure, Status};
use crate::client::Ticket;
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::lock::client::{Error, LockClient};
use crate::services::lock::{Ask, Mode, Said, names};
use crate::text;
use crate::text::terminal::harmless;

/// A line of the script.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Order {
    lock: bool,
    name: Bytes,
}

/// Number of requests to send before waiting for the first answer.
const IN_FLIGHT: usize = crate::client::IN_FLIGHT_MAX;

pub(super) async fn run(args: &SessionArgs, cluster: &Cluster, path: &Path) -> Result<(), Failure> {
    let orders = parse(&read(path)?)?;
    let (locker, output) = (args.open(cluster)?, args.output());
    let mut under_way: VecDeque<(&Order, Ticket)> = VecDeque::new();
    for order in &orders {
        if under_way.len() == IN_FLIGHT {
            answer(&locker, output, &mut under_way).await?;
        }
        let ticket = locker.submit(&ask(order, &locker)).await;
        under_way.push_back((order, ticket.map_err(|error| output.failed(&error, false))?));
    }
    while !under_way.is_empty() {
        answer(&locker, output, &mut under_way).await?;
    }
    locker.end().await.map_err(|error| output.failed(&error, false))
}

fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    const MIB_MAX: u64 = 32;
    let read = match path.to_str() {
        Some("-") => text::read_all(std::io::stdin().lock(), MIB_MAX),
        _ => text::read_file(path, MIB_MAX),
    };
    read.map_err(|error| {
        Failure::new(Status::Missing, format!("script {}: {error}", path.display()))
    })
}

/// Parses one request from each line. Blank lines and lines that begin with `#` have none.
fn parse(script: &[u8]) -> Result<Vec<Order>, Failure> {
    let usage = |line: String| Failure::new(Status::Usage, line);
    let script = text::normalize(script).map_err(|error| usage(error.to_string()))?;
    let mut orders = Vec::new();
    for (at, line) in (1..).zip(script.split(|byte| *byte == b'\n')) {
        let line = names::cut(line);
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let verb = line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len());
        let name = Bytes::copy_from_slice(names::cut(&line[verb..]));
        let lock = match &line[..verb] {
            b"lock" => Some(true),
            b"unlock" => Some(false),
            _ => None,
        };
        let lock = lock.filter(|_| !name.is_empty()).ok_or_else(|| {
            let shown = harmless(line);
            usage(format!("line {at}: \"{shown}\": expected `lock NAME` or `unlock NAME`"))
        })?;
        orders.push(Order { lock, name });
    }
    Ok(orders)
}

fn ask(order: &Order, locker: &LockClient) -> Ask {
    let name = order.name.clone();
    if order.lock {
        let label = locker.terms().label.clone();
        return Ask::Lock { names: vec![name], label, mode: Mode::Now };
    }
    // The token is not known yet. The request is for the lock that this session holds by then.
    Ask::Unlock { name, token: None, session: None }
}

/// Prints the next answer.
async fn answer(
    locker: &LockClient,
    output: Output,
    under_way: &mut VecDeque<(&Order, Ticket)>,
) -> Result<(), Failure> {
    let Some((order, ticket)) = under_way.pop_front() else { return Ok(()) };
    let (slot, said) =
        locker.await_reply(ticket).await.map_err(|error| output.failed(&error, false))?;
    let verb = if order.lock { "lock" } else { "unlock" };
    let (word, line, more) =
        in_words(&said).ok_or_else(|| output.failed(&Error::Foreign, false))?;
    let mut object = json!({ "order": verb, "lock": output::text(&order.name), "slot": slot.0 });
    object["result"] = word.into();
    if let (Some(object), Some(more)) = (object.as_object_mut(), more.as_object()) {
        object.extend(more.clone());
    }
    output.line(&format!("{verb} {}: {line}", harmless(&order.name)), &object)
}

/// Returns the result as a word, as a line for people, and further fields for JSON.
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

    /// Fails if a blank becomes part of a name, if a file from another editor is refused, or if a
    /// wrong line is skipped.
    #[test]
    fn a_script_is_an_order_a_line() {
        let script = b"\xef\xbb\xbflock x\n\n # no order\nunlock  a b \r\n lock\t\xff";
        let orders = parse(script).expect("a script");
        let order = |lock, name: &'static [u8]| Order { lock, name: Bytes::from_static(name) };
        assert_eq!(orders, [order(true, b"x"), order(false, b"a b"), order(true, b"\xff")]);
        for (script, expected) in [("lock x\nlok y\n", "line 2: \"lok y\""), ("lock ", "line 1")] {
            let failure = parse(script.as_bytes()).expect_err(script).to_string();
            assert!(failure.contains(expected), "{failure}");
        }
    }
}
