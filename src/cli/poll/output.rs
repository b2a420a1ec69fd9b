//! Output of the poll commands: a line for people, or a JSON object for programs.
//!
//! Names and questions may be any bytes. In lines for people, characters that could affect the
//! terminal are escaped. In JSON, bytes that are not UTF-8 become `\x..`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value, json};

use crate::cli::lock::{text, time};
use crate::services::poll::{Poll, Refusal, Row, Tally, VOTED_YES, Why};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::text::terminal::harmless;

/// Formats a poll's result, as in `55 % voted yes (5 yes, 4 no, 0 abstained)`.
pub(super) fn result(tally: &Tally) -> String {
    match tally.percent() {
        Some(percent) => format!("{percent} % {VOTED_YES} ({})", tally.counts()),
        None => "nobody was asked".to_owned(),
    }
}

/// Describes the recorded answer of this client.
pub(super) fn own(yes: bool) -> String {
    format!("your vote: {} (recorded)", if yes { "yes" } else { "no" })
}

/// Formats an open poll's progress, as in `27 s left, 5 of 9 voted`, or a closed poll's result.
pub(super) fn progress(row: &Row) -> String {
    match &row.tally {
        Some(tally) => result(tally),
        None => format!("{}{} of {} voted", left(row.closes_ms), row.voted, row.asked),
    }
}

/// Formats the time left by the local clock, as in `27 s left, `. Empty if there is no deadline.
fn left(closes_ms: Option<u64>) -> String {
    let Some(closes) = closes_ms.and_then(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)))
    else {
        return String::new();
    };
    match closes.duration_since(SystemTime::now()) {
        Ok(left) => format!("{} s left, ", left.as_secs()),
        Err(_) => "time is up, ".to_owned(),
    }
}

pub(super) fn row_line(row: &Row) -> String {
    format!("{}  {}  {}", row.poll, harmless(&row.question), progress(row))
}

pub(super) fn row_object(row: &Row) -> Value {
    let mut object = json!({
        "poll": row.poll.0, "question": text(&row.question), "asked": row.asked,
        "voted": row.voted, "closes": row.closes_ms.map(time),
    });
    add_tally(&mut object, row.tally.as_ref());
    object
}

/// Returns a poll as an object. While the poll is open, the object does not show who has voted yes.
pub(super) fn poll_object(poll: &Poll) -> Value {
    let word = |answer: &Option<bool>| match (answer, poll.closed) {
        (Some(true), Some(_)) => "yes",
        (Some(false), Some(_)) => "no",
        (Some(_), None) => "voted",
        (None, _) => "nothing",
    };
    let names = poll.answers.iter().map(|(name, answer)| (text(name), json!(word(answer))));
    let mut object = row_object(&poll.row(None));
    object["opened"] = json!(time(poll.opened_ms));
    object["closed"] = json!(poll.closed.map(|closed| time(closed.at_ms)));
    object["why"] = json!(poll.closed.map(|closed| why(closed.why)));
    object["names"] = Value::Object(names.collect::<Map<String, Value>>());
    object
}

/// Adds a poll's result to a JSON object. The counts are null while the poll is open.
pub(super) fn add_tally(object: &mut Value, tally: Option<&Tally>) {
    object["state"] = json!(if tally.is_some() { "closed" } else { "open" });
    object["yes"] = json!(tally.map(|tally| tally.yes));
    object["no"] = json!(tally.map(|tally| tally.no));
    object["abstained"] = json!(tally.map(|tally| tally.abstained));
}

/// Describes why a poll was closed.
pub(super) fn why(why: Why) -> &'static str {
    match why {
        Why::Answered => "all have answered",
        Why::Deadline => "its time was up",
        Why::ByHand => "by hand",
    }
}

pub(super) fn refusal_line(refusal: Refusal) -> String {
    let line: &str = match refusal {
        Refusal::EmptyName => "the name is empty",
        Refusal::LongName => "the name is longer than 64 bytes",
        Refusal::TooManyNames => {
            "cannot join: the limit of 256 clients has been reached; another client must leave \
             first"
        }
        Refusal::EmptyQuestion => "the question is empty",
        Refusal::LongQuestion => "the question is longer than 1024 bytes",
        Refusal::LongTime => "--for must be at most 30 days",
        Refusal::TooManyPolls => &format!(
            "too many polls: the limit is 256, including closed polls that are newer than the \
             oldest open poll. Close the oldest open poll with `{PROGRAM} poll close ID \
             {CLUSTER_FLAGS}`"
        ),
    };
    line.to_owned()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::paxos::Slot;
    use crate::services::poll::{Closed, PollId, ServiceMessage, Settled, logged};
    use crate::wire::client::Entry;

    /// Fails if the share counts only those who voted, if it is rounded up, if answers are shown
    /// while the poll is open, or if a poll without participants causes a division by zero.
    #[test]
    fn how_a_poll_reads() {
        let tally = Tally { poll: PollId(3), yes: 5, no: 3, abstained: 1 };
        assert_eq!(result(&tally), "55 % voted yes (5 yes, 3 no, 1 abstained)");
        let nobody = Tally { yes: 0, no: 0, abstained: 0, ..tally };
        assert_eq!(result(&nobody), "nobody was asked");
        let mut poll = Poll {
            id: PollId(3),
            question: Bytes::from_static(b"a\x1b?"),
            opened_ms: 1,
            closes_ms: None,
            answers: [(Bytes::from_static(b"ann"), Some(true)), (Bytes::new(), None)].into(),
            closed: None,
        };
        assert_eq!(row_line(&poll.row(None)), "3  a\\u{1b}?  1 of 2 voted");
        let open = poll_object(&poll);
        assert_eq!((&open["state"], &open["yes"]), (&json!("open"), &Value::Null));
        assert_eq!(open["names"]["ann"], json!("voted"));
        poll.closed = Some(Closed { at_ms: 2, why: Why::Deadline });
        let closed = poll_object(&poll);
        assert_eq!((&closed["yes"], &closed["abstained"]), (&json!(1), &json!(1)));
        assert_eq!(closed["names"]["ann"], json!("yes"));
        let entry = Entry { slot: Slot(7), body: Settled(vec![poll]).encode() };
        let line = logged(&entry).expect("a line");
        assert_eq!(line, "7 poll 3: 1 yes, 0 no, 1 abstained");
    }
}
