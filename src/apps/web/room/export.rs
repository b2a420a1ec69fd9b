//! The export of the log and of poll results as CSV.
//!
//! The page asks for a file in batches, and joins their parts. An export reads through the queries
//! that pages use, so it has nothing that is hidden, and nothing that its reader cannot see anyway.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Hub;
use super::frames::{Line, PART_BYTES, PastPoll, ToPage};
use super::history::{fitting, limited};
use super::socket::Out;
use crate::text::date;

/// The number of reads, and of bytes, after which a batch ends.
const BATCH: (usize, usize) = (10, 256 << 10);

/// The byte order mark, without which Excel does not read a file as UTF-8.
const BYTE_ORDER_MARK: char = '\u{feff}';

const LOG_HEADER: [&str; 5] = ["slot", "time", "name", "role", "text"];
const RESULTS_HEADER: [&str; 6] = ["poll", "closed", "asker", "question", "choice", "votes"];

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
        Table::Results => match hub.polls.results(from).await {
            ToPage::Results { past, next, .. } => {
                let rows: Vec<_> = past.iter().flat_map(result_rows).collect();
                let csv = encode(from.is_none().then_some(RESULTS_HEADER), &rows);
                let part = Part { table, from, next, pauses: true, rows: rows.len(), csv };
                out.send(&ToPage::Exported(part)).await;
            }
            sorry => out.send(&sorry).await,
        },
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
    let role = if line.is_moderator { "moderator" } else { "" }.to_owned();
    [line.slot.to_string(), time(line.time), as_text(&line.name), role, as_text(&line.text)]
}

fn result_rows(poll: &PastPoll) -> impl Iterator<Item = [String; 6]> {
    let yes_or_no = ["Yes", "No"].into_iter().filter(|_| poll.choices.is_empty());
    let choices = poll.choices.iter().map(String::as_str).chain(yes_or_no);
    choices.zip(&poll.counts).map(|(choice, votes)| {
        let (closed, question) = (time(poll.closed), as_text(&poll.question));
        let asker = as_text(poll.asker.as_deref().unwrap_or_default());
        [poll.id.to_string(), closed, asker, question, as_text(choice), votes.to_string()]
    })
}

fn time(ms: Option<u64>) -> String {
    ms.map(|ms| date(Duration::from_millis(ms))).unwrap_or_default()
}

/// Returns a user's text with an apostrophe wherever a spreadsheet would see a formula, a number or
/// a date. A spreadsheet that expects semicolons also begins a cell after each of them, and after
/// each line end, whatever the quotes say.
fn as_text(text: &str) -> String {
    let is_numeric = |char: char| char.is_ascii_digit() || " .,:/%$€£()eE-".contains(char);
    let is_number =
        text.contains(|char: char| char.is_ascii_digit()) && text.chars().all(is_numeric);
    let mut cell = String::with_capacity(text.len() + 1);
    for (index, part) in text.split_inclusive([';', '\n', '\t']).enumerate() {
        let start = part.trim_start_matches(|char: char| char.is_whitespace() || char == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        if is_formula || index == 0 && (is_number || part.starts_with('\'')) {
            cell.push('\'');
        }
        cell.push_str(part);
    }
    cell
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a spreadsheet can compute a user's text, or if ordinary text changes.
    #[test]
    fn text_stays_text() {
        for text in ["=1+1", "+49 30", "-A1", "@SUM(1)", " =1", "＝1", "1/2", "007", "1e5", "'a"] {
            assert_eq!(as_text(text), format!("'{text}"));
        }
        assert_eq!(as_text("\t=1;=2\n\"=3"), "\t'=1;'=2\n'\"=3");
        for text in ["a = b - c", "3 apples; 2 pears", "see", "作业", ""] {
            assert_eq!(as_text(text), text);
        }
    }
}
