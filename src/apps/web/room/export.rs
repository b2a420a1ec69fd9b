//! The export of the log and of poll results as CSV.
//!
//! The page asks for a file in batches, and joins their parts. An export reads through the queries
//! that pages use, so it has nothing that is hidden, and nothing that its reader cannot see anyway.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Hub;
use super::cell::as_text;
use super::frames::{Line, PART_BYTES, PastPoll, ToPage};
use super::history::{fitting, limited};
use super::socket::Out;
use crate::text::date;

/// The number of reads, and of bytes, after which a batch ends.
const BATCH: (usize, usize) = (10, 256 << 10);

/// The byte order mark, without which Excel does not read a file as UTF-8.
const BYTE_ORDER_MARK: char = '\u{feff}';

const LOG_HEADER: [&str; 5] = ["slot", "time", "name", "role", "text"];
const RESULTS_HEADER: [&str; 7] =
    ["poll", "closed", "asker", "question", "choice", "votes", "role"];

/// The content of an export.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Table {
    /// A row for each line, the oldest first.
    Log,
    /// A row for each choice of each closed poll, the newest poll first.
    Results,
}

/// Consecutive rows of an export.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Part {
    table: Table,
    /// The cursor at which the part begins; null for the first part, which has the header.
    from: Option<u64>,
    /// The cursor of the next part; null at the end of the file.
    next: Option<u64>,
    /// Whether the page must ask for the next part.
    pauses: bool,
    rows: usize,
    csv: String,
}

/// Sends one batch of an export. Returns `None` if the nodes refuse the gateway.
pub(super) async fn send(hub: &Hub, table: Table, from: Option<u64>, out: &Out) -> Option<()> {
    match table {
        Table::Log => return send_log(hub, from, out).await,
        Table::Results => {
            let (past, next) = hub.polls.results(from).await;
            let rows: Vec<_> = past.iter().flat_map(result_rows).collect();
            let csv = encode(from.is_none().then_some(RESULTS_HEADER), &rows);
            let part = Part { table, from, next, pauses: true, rows: rows.len(), csv };
            out.send(&ToPage::Exported(part)).await;
        }
    }
    Some(())
}

async fn send_log(hub: &Hub, mut from: Option<u64>, out: &Out) -> Option<()> {
    let (mut reads, mut bytes) = (0, 0);
    loop {
        let (span, more) = limited(&hub.reads, hub.backend.newer(from.unwrap_or(0))).await?;
        let after = (more && !span.lines.is_empty()).then_some(span.next);
        reads += 1;
        bytes += span.lines.iter().map(Line::bytes).sum::<usize>();
        let is_last = after.is_none() || reads >= BATCH.0 || bytes >= BATCH.1;
        let mut rest = &span.lines[..];
        loop {
            let lines;
            (lines, rest) = rest.split_at(fitting(rest.iter(), PART_BYTES));
            let rows: Vec<_> = lines.iter().map(line_row).collect();
            let csv = encode(from.is_none().then_some(LOG_HEADER), &rows);
            let (next, pauses) = rest.first().map_or((after, is_last), |it| (Some(it.slot), false));
            let part = Part { table: Table::Log, from, next, pauses, rows: rows.len(), csv };
            out.send(&ToPage::Exported(part)).await;
            from = next;
            if pauses {
                return Some(());
            } else if rest.is_empty() {
                break;
            }
        }
    }
}

fn line_row(line: &Line) -> [String; 5] {
    let role = role(line.is_moderator);
    [line.slot.to_string(), time(line.time), as_text(&line.name), role, as_text(&line.text)]
}

fn result_rows(poll: &PastPoll) -> impl Iterator<Item = [String; 7]> {
    let yes_or_no = ["Yes", "No"].into_iter().filter(|_| poll.choices.is_empty());
    let choices = poll.choices.iter().map(String::as_str).chain(yes_or_no);
    choices.zip(&poll.counts).map(|(choice, votes)| {
        let (closed, question) = (time(poll.closed), as_text(&poll.question));
        let asker = as_text(poll.asker.as_deref().unwrap_or_default());
        let role = role(poll.moderator);
        [poll.id.to_string(), closed, asker, question, as_text(choice), votes.to_string(), role]
    })
}

fn role(is_moderator: bool) -> String {
    if is_moderator { "moderator" } else { "" }.to_owned()
}

fn time(ms: Option<u64>) -> String {
    ms.map(|ms| date(Duration::from_millis(ms))).unwrap_or_default()
}

/// Returns rows in the format of RFC 4180. A header begins a file.
fn encode<const N: usize>(header: Option<[&str; N]>, rows: &[[String; N]]) -> String {
    let mut writer = csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .quote_style(csv::QuoteStyle::NonNumeric)
        .from_writer(Vec::new());
    for row in header.map(|header| header.map(str::to_owned)).iter().chain(rows) {
        writer.write_record(row).expect("rows of one length fit into memory");
    }
    let bytes = writer.into_inner().expect("rows fit into memory");
    let mark = header.map(|_| BYTE_ORDER_MARK);
    mark.into_iter().collect::<String>() + &*String::from_utf8_lossy(&bytes)
}
