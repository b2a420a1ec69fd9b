//! Output of the lock commands: a line for people, or a JSON object for programs.
//!
//! Names and labels may be any bytes. In lines for people, characters that could affect the
//! terminal are escaped. In JSON, bytes that are not UTF-8 become `\x..`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::descendants::Process;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::{logging, shell, unanswered};
use crate::cli::write_line;
use crate::cluster::Cluster;
use crate::net::tls;
use crate::paxos::{ClientId, NodeId, Slot};
use crate::services::lock::client::{Error, LockClient, Outcome};
use crate::services::lock::{Ask, By, Edge, Hold, Line, Refusal, Waiter, markers};
use crate::storage::disk::stderr;
use crate::text::escape::print;
use crate::text::terminal::harmless;

const LOG_TARGET: &str = "indelible::cli::lock::tell";

/// The output format of the lock commands: text or JSON.
#[derive(Clone, Copy, Debug)]
pub(super) struct Output {
    /// Whether to print JSON.
    pub(super) json: bool,
    /// Whether stdout belongs to a command.
    pub(super) has_command: bool,
}

impl Output {
    /// Prints each lock with its token and session. Beside a command, only JSON is printed.
    pub(super) fn granted(self, tokens: &[(Bytes, Slot)], owner: ClientId) -> Result<(), Failure> {
        let session = full_id(owner);
        for (name, token) in tokens {
            let object = json!({
                "result": "granted", "lock": text(name), "token": token.0, "session": session,
            });
            if !self.has_command {
                self.line(&format!("{} {token} {session}", harmless(name)), &object)?;
            } else if self.json {
                print_json_stderr(&object);
            }
        }
        Ok(())
    }

    /// Prints `object` on stdout in JSON mode, and `line` otherwise.
    pub(super) fn line(self, line: &str, object: &Value) -> Result<(), Failure> {
        if self.json { write_line(&object.to_string()) } else { write_line(line) }
    }

    /// Returns the failure of a request that was not granted.
    pub(super) async fn refused(self, client: &LockClient, outcome: Outcome) -> Failure {
        let (status, line, object) = match outcome {
            Outcome::Busy { name, by, timed_out } => {
                let left = match &by {
                    By::Held(hold) => client.left(hold.session).await.ok().flatten(),
                    By::Reserved(_) => None,
                };
                let result = if timed_out { "timed out" } else { "busy" };
                let object = json!({
                    "result": result, "lock": text(&name), "by": by_object(&by, left),
                });
                let state = match &by {
                    By::Held(_) => by_line(&by, left),
                    By::Reserved(waiter) => reserved_line(waiter),
                };
                let line = format!("{result}: \"{}\" {state}", harmless(&name));
                (Status::Busy, line, object)
            }
            Outcome::Deadlock { cycle, left_out } => {
                let edges: Vec<Value> = cycle.iter().map(edge_object).collect();
                let object = json!({
                    "result": "deadlock", "cycle": edges, "left_out": left_out,
                });
                (Status::Busy, format!("deadlock: {}", cycle_line(&cycle, left_out)), object)
            }
            Outcome::Refused(refusal) => return self.invalid(refusal),
            Outcome::Granted(_) => unreachable!("a granted request is not a failure"),
        };
        self.failure(status, &line, &object)
    }

    pub(super) fn invalid(self, refusal: Refusal) -> Failure {
        let line = refusal_line(refusal);
        self.failure(Status::Usage, line, &json!({ "result": "refused", "why": line }))
    }

    /// Returns the failure of a call that got no answer. A timeout awaits [`Output::diagnosed`].
    pub(super) fn failed(self, error: &Error) -> Failure {
        match error {
            Error::Silent(timeout) => unanswered::timed_out(*timeout),
            _ => self.ended(Status::from(error), &error.to_string()),
        }
    }

    /// Adds the cause to the failure of a timeout. Returns other failures unchanged.
    pub(super) async fn diagnosed(self, cluster: &Cluster, failure: Failure) -> Failure {
        let needs_object = self.json && failure.quorum_symptom().is_some();
        let failure = unanswered::diagnosed(cluster, failure).await;
        if needs_object { self.ended(Status::Unavailable, &failure.to_string()) } else { failure }
    }

    /// Returns a failure that is no answer of the lock service.
    pub(super) fn ended(self, status: Status, why: &str) -> Failure {
        self.failure(status, &harmless(why.as_bytes()), &failure_object(status as u8, why))
    }

    /// Returns a failure with `line` as its message. In JSON mode, prints `object` instead, on
    /// stderr if a command owns stdout.
    pub(super) fn failure(self, status: Status, line: &str, object: &Value) -> Failure {
        if !self.json {
            return Failure::new(status, line);
        }
        if self.has_command {
            print_json_stderr(object);
            return Failure::silent(status as u8);
        }
        match write_line(&object.to_string()) {
            Ok(()) => Failure::silent(status as u8),
            Err(failure) => failure,
        }
    }

    /// In JSON mode with a command, prints the reason for any failure as a result. Otherwise,
    /// returns the failure unchanged.
    pub(super) fn reported(self, failure: Failure) -> Failure {
        match failure.reason() {
            Some(why) if self.json && self.has_command => {
                print_json_stderr(&failure_object(failure.code(), &why));
                Failure::silent(failure.code())
            }
            Some(_) | None => failure,
        }
    }

    /// Logs `line`, or prints `object` on stderr in JSON mode.
    fn warn(self, line: &str, object: &Value) {
        if self.json {
            print_json_stderr(object);
        } else {
            tracing::warn!(target: LOG_TARGET, "{line}");
        }
    }

    /// Warns that the lock is at risk, and that the command is being sent `signal`.
    pub(super) fn danger(self, why: &str, signal: &str) {
        let line = format!("sending {signal} to the command because {why}");
        self.warn(&line, &json!({ "result": "in danger", "why": why, "sent": signal }));
    }

    /// Reports a process to which `lock` has sent SIGTERM or SIGKILL.
    pub(super) fn signalled(self, process: &Process, signal: Signal) {
        let sent = if signal == Signal::KILL { "SIGKILL" } else { "SIGTERM" };
        let object = json!({ "result": "signalled", "processes": [process.id.pid], "sent": sent });
        self.warn(&format!("sent {sent} to process {}", process_name(process)), &object);
    }

    /// Reports the processes for which the lock is still held.
    pub(super) fn awaited(self, processes: &[Process]) {
        let names = processes.iter().map(process_name).collect::<Vec<_>>().join(", ");
        let ids: Vec<i32> = processes.iter().map(|it| it.id.pid).collect();
        let line =
            format!("the command exited, but `lock` is still waiting for these processes: {names}");
        self.warn(&line, &json!({ "result": "waiting", "processes": ids }));
    }

    /// Reports a process of the command that `lock` cannot signal.
    pub(super) fn out_of_reach(self, process: &Process) {
        let line = format!(
            "cannot terminate process {} because it belongs to a different user. It may still be \
             running when another client acquires the lock. To terminate it, run: sudo kill {}",
            process_name(process),
            process.id.pid
        );
        self.warn(&line, &json!({ "result": "out of reach", "processes": [process.id.pid] }));
    }

    /// Returns the deadlock failure when an enclosing `lock` command holds the requested lock.
    pub(super) fn own_wait(self, name: &[u8], hold: &Hold, own: ClientId) -> Failure {
        let edge = Edge {
            session: own,
            label: Default::default(),
            name: name.to_vec().into(),
            holder: hold.session,
            holder_label: hold.label.clone(),
        };
        let line = format!(
            "deadlock: \"{}\" is {}. This command was started by that holder, so waiting would \
             block forever",
            harmless(name),
            hold_line(hold, None)
        );
        let object = json!({ "result": "deadlock", "cycle": [edge_object(&edge)], "left_out": 0 });
        self.failure(Status::Busy, &line, &object)
    }

    /// Reports which replica a request is sent to first.
    pub(super) fn routed(self, number: u64, ask: &Ask, node: NodeId) {
        let request = match ask {
            Ask::Lock { names, .. } => [&b"lock "[..], &names.join(&b","[..])].concat(),
            Ask::Unlock { name, .. } => [&b"unlock "[..], name].concat(),
            Ask::Break { name, .. } => [&b"break "[..], name].concat(),
            Ask::Cancel => b"cancel".to_vec(),
        };
        if self.json {
            let request = text(&request);
            print_json_stderr(&json!({
                "result": "sent", "number": number, "request": request, "replica": node.0,
            }));
        } else {
            let request = harmless(&request);
            logging::print(&format!("sending request {number} ({request}) to replica {}", node.0));
        }
    }

    /// Returns the failure after the lock was lost.
    pub(super) fn lost(self, why: &str) -> Failure {
        let line = format!("the lock was lost while the command was running: {why}");
        self.failure(Status::LockLost, &line, &json!({ "result": "lost", "why": why }))
    }

    /// Reports that the command has ended, but its lock is not released yet.
    pub(super) fn not_freed(self, error: &Error, ttl: Duration) {
        let (why, ttl) = (error.to_string(), humantime::format_duration(ttl));
        let line = format!("failed to release the lock, which will expire within {ttl}: {why}");
        self.warn(&line, &json!({ "result": "not freed", "why": why }));
    }

    /// Describes who broke a lock, and why.
    pub(super) fn broken(name: &[u8], by: &[u8], reason: &[u8]) -> String {
        format!("\"{}\" was broken by {}: {}", harmless(name), harmless(by), harmless(reason))
    }
}

/// For `lock` without a command: prints when the locks expire, and how to unlock them.
pub(super) fn explain_lease(
    tokens: &[(Bytes, Slot)],
    session: ClientId,
    ttl: Duration,
    cluster_flags: &[OsString],
) {
    let flags: Vec<String> = cluster_flags.iter().map(|it| shell::quote(it.as_bytes())).collect();
    let flags = format!("--session {} {}", full_id(session), flags.join(" "));
    let mut lines = format!(
        "indelible: the lease expires in {} (--ttl) and will not be renewed, because `lock` was \
         run without a command. To unlock earlier, run:",
        humantime::format_duration(ttl)
    );
    for (name, token) in tokens {
        let lock = format!("{} {token}", shell::quote(name));
        let words = if name.starts_with(b"-") {
            format!("{flags} -- {lock}")
        } else {
            format!("{lock} {flags}")
        };
        lines.push_str(&format!("\n  {} unlock {words}", shell::program()));
    }
    logging::print(&lines);
}

/// Prints a JSON object on stderr, because stdout belongs to the command.
fn print_json_stderr(object: &Value) {
    // The keeper must not wait for a paused terminal (Ctrl-S) or a full pipe.
    stderr::write(format!("{object}\n").as_bytes());
}

fn failure_object(status: u8, why: &str) -> Value {
    json!({ "result": "failed", "status": status, "why": why })
}

fn process_name(process: &Process) -> String {
    format!("{} ({})", process.id.pid, harmless(process.name.as_bytes()))
}

/// Returns bytes as text for JSON.
pub(crate) fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    print(&mut text, bytes, |_| false);
    text
}

/// Formats the full session id. Anyone who knows the full id can act as the lock's holder.
pub(super) fn full_id(session: ClientId) -> String {
    format!("{:032x}", session.0)
}

/// Abbreviates a session id, so that readers cannot act as its holder. With TLS, all sessions of a
/// certificate begin with the same digits, so others are shown.
pub(crate) fn shown_id(session: ClientId) -> String {
    if tls::is_any_installed() { markers::short_id(session) } else { session.to_string() }
}

/// Describes a lock's holder.
pub(super) fn hold_line(hold: &Hold, left: Option<Duration>) -> String {
    let mut line = format!(
        "held by {} (session {}) since {}, token {}",
        harmless(&hold.label),
        shown_id(hold.session),
        time(hold.since_ms),
        hold.token
    );
    if let Some(left) = left {
        line.push_str(&format!(
            "; its session has {:.1} s left unless the holder renews it",
            left.as_secs_f64()
        ));
    }
    line
}

pub(super) fn hold_object(hold: &Hold, left: Option<Duration>) -> Value {
    json!({
        "session": shown_id(hold.session), "label": text(&hold.label), "token": hold.token.0,
        "since": time(hold.since_ms), "ttl_ms": hold.ttl_ms,
        "left_ms": left.map(|left| left.as_millis() as u64),
    })
}

pub(super) fn waiter_line(waiter: &Waiter) -> String {
    let how = match waiter.line {
        Line::Queued => "waits in the queue",
        Line::Trying => "asks again and again",
    };
    let (label, session, since) = (harmless(&waiter.label), shown_id(waiter.session), waiter.since);
    format!("{label} (session {session}) {how} since slot {since}")
}

/// Explains why a free lock was not granted.
fn reserved_line(waiter: &Waiter) -> String {
    let how = match waiter.line {
        Line::Queued => "waiting",
        Line::Trying => "retrying",
    };
    format!(
        "is reserved for {} (session {}), which has been {how} since log slot {}",
        harmless(&waiter.label),
        shown_id(waiter.session),
        waiter.since
    )
}

pub(super) fn waiter_object(waiter: &Waiter) -> Value {
    let line = match waiter.line {
        Line::Queued => "queue",
        Line::Trying => "trying",
    };
    json!({
        "session": shown_id(waiter.session), "label": text(&waiter.label), "line": line,
        "since_slot": waiter.since.0,
    })
}

pub(super) fn by_line(by: &By, left: Option<Duration>) -> String {
    match by {
        By::Held(hold) => format!("is {}", hold_line(hold, left)),
        By::Reserved(waiter) => format!("is free, but {}", waiter_line(waiter)),
    }
}

pub(super) fn by_object(by: &By, left: Option<Duration>) -> Value {
    match by {
        By::Held(hold) => json!({ "held": hold_object(hold, left) }),
        By::Reserved(waiter) => json!({ "reserved": waiter_object(waiter) }),
    }
}

/// Formats a cycle, as in `ann waits for "b", held by bob, who waits for "a", held by ann`.
/// An edge that does not begin where the previous one ends is a nested command's.
pub(super) fn cycle_line(cycle: &[Edge], left_out: u64) -> String {
    let mut line = String::new();
    let mut previous_holder = None;
    for (at, edge) in cycle.iter().enumerate() {
        let who = match previous_holder.replace(edge.holder) {
            None => named(&edge.label, edge.session),
            Some(_) if left_out > 0 && at + 1 == cycle.len() => {
                format!(" (and {left_out} more), who")
            }
            Some(holder) if holder == edge.session => ", who".to_owned(),
            Some(_) => ", whose command".to_owned(),
        };
        let name = harmless(&edge.name);
        let holder = named(&edge.holder_label, edge.holder);
        line.push_str(&format!("{who} waits for \"{name}\", held by {holder}"));
    }
    if previous_holder != cycle.first().map(|first| first.session) {
        line.push_str(", the session that runs this command");
    }
    line
}

fn named(label: &[u8], session: ClientId) -> String {
    if label.is_empty() { format!("session {}", shown_id(session)) } else { harmless(label) }
}

pub(super) fn edge_object(edge: &Edge) -> Value {
    json!({
        "session": shown_id(edge.session), "label": text(&edge.label),
        "waits_for": text(&edge.name), "held_by": shown_id(edge.holder),
        "holder_label": text(&edge.holder_label),
    })
}

pub(super) fn refusal_line(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::NoNames => "no lock name was specified",
        Refusal::TooManyNames => "too many locks in one request (the limit is 64)",
        Refusal::EmptyName => "a lock name is empty; check for stray commas",
        Refusal::LongName => "a lock name is longer than 1024 bytes",
        Refusal::LongLabel => "the label is longer than 256 bytes",
        Refusal::LongReason => "the reason is longer than 1024 bytes",
    }
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 time.
pub(crate) fn time(since_ms: u64) -> String {
    if !(1..MS_MAX).contains(&since_ms) {
        return "a time unknown".to_owned();
    }
    let at = UNIX_EPOCH + Duration::from_millis(since_ms);
    humantime::format_rfc3339_seconds(at).to_string()
}

/// The start of the year 10000 in Unix milliseconds. RFC 3339 cannot express later times.
const MS_MAX: u64 = 253_402_300_800_000;
