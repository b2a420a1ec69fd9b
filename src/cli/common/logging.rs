//! Logging to standard error, which never blocks the program. sled reports some disk errors only by
//! logging them, so such a log line terminates the process.
//!
//! Each event is one line, so untrusted text cannot forge a log line or control the terminal. The
//! subscriber escapes most control characters, and [`escape_line`] escapes the rest.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use super::exit::{Failure, Status};
use super::shell;
use crate::storage::disk::hook;
use crate::storage::disk::stderr::{self, Priority};
use crate::storage::wal;
use crate::text::invocation::PROGRAM;

const LOG_TARGET: &str = "indelible::cli::logging";

/// The format of the log.
#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// Human-readable lines
    #[default]
    Text,
    /// One JSON object per line
    Json,
}

/// Starts the log with this filter and format.
pub(crate) fn init(filter: &str, format: Format) -> Result<(), Failure> {
    let logged = filter;
    let filter = EnvFilter::try_new(filter)
        .map_err(|error| Failure::new(Status::Usage, format!("--log {filter}: {error}")))?;
    let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let colour = std::io::stderr().is_terminal() && !is_plain;
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(LogWriter(Priority::Info))
        .with_ansi(colour && format == Format::Text);
    let twice = |error: &dyn std::fmt::Display| Failure::new(Status::Internal, error);
    let begun = match format {
        Format::Text => tracing::subscriber::set_global_default(subscriber.finish()),
        Format::Json => {
            let subscriber = subscriber.json().flatten_event(true).with_current_span(false);
            tracing::subscriber::set_global_default(subscriber.with_span_list(false).finish())
        }
    };
    begun.map_err(|error| twice(&error))?;
    let _the_first_stays = FORMAT.set(format);
    if suggests_local_paths() {
        PROGRAM.set(shell::program().to_owned());
    }
    log::set_logger(&Bridge).map_err(|error| twice(&error))?;
    log::set_max_level(log::LevelFilter::Warn);
    std::panic::set_hook(Box::new(report_panic));
    let _the_first_stays = FILTER.set(logged.to_owned());
    Ok(())
}

/// Maximum wait for buffered log lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits briefly until the log is written. Must be called before the process exits.
pub(crate) fn flush() {
    stderr::flush(FLUSH_TIMEOUT);
}

/// Writes a line to standard error in the format of the log, and waits at most `FLUSH_TIMEOUT` for
/// a slow reader.
pub(crate) fn print(line: &str) {
    match format() {
        Format::Text => stderr::write(format!("{line}\n").as_bytes()),
        Format::Json => {
            print_json(Priority::Info, line.strip_prefix("indelible: ").unwrap_or(line))
        }
    }
    flush();
}

/// Like [`print`], for a warning that no log filter may hide.
pub(crate) fn print_warning(warning: &str) {
    match format() {
        Format::Text => {
            stderr::write_as(Priority::Warning, &format!("indelible: warning: {warning}\n"));
        }
        Format::Json => print_json(Priority::Warning, warning),
    }
    flush();
}

/// Writes the reason why this process ends, in the format of the log.
pub(crate) fn print_failure(reason: &str, is_error: bool) {
    let priority = if is_error { Priority::Error } else { Priority::Info };
    match format() {
        Format::Text => stderr::write_as(priority, &format!("indelible: {reason}\n")),
        Format::Json => print_json(priority, reason),
    }
}

/// Whether suggested commands contain the paths of the binary and the cluster file. They do not in
/// a JSON log, which is usually collected and read on a different machine.
pub(super) fn suggests_local_paths() -> bool {
    FORMAT.get() == Some(&Format::Text)
}

/// Writes a message as a JSON log line, bypassing the log filter.
fn print_json(priority: Priority, message: &str) {
    let level = match priority {
        Priority::Error => "ERROR",
        Priority::Warning => "WARN",
        Priority::Info => "INFO",
        Priority::Debug => "DEBUG",
    };
    let timestamp = humantime::format_rfc3339_micros(SystemTime::now()).to_string();
    let line = json!({
        "timestamp": timestamp, "level": level, "message": message, "target": "indelible",
    });
    let _ = LogWriter(priority).write(format!("{line}\n").as_bytes());
}

/// A writer that escapes each log line and sends it to standard error in one write.
#[derive(Clone, Copy)]
struct LogWriter(Priority);

impl MakeWriter<'_> for LogWriter {
    type Writer = LogWriter;

    fn make_writer(&self) -> LogWriter {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LogWriter {
        LogWriter(match *event.level() {
            Level::ERROR => Priority::Error,
            Level::WARN => Priority::Warning,
            Level::INFO => Priority::Info,
            _ => Priority::Debug,
        })
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        stderr::write_as(self.0, &escape_line(&text, format(), FIELD.get()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A field that is added to every JSON log line.
struct Field {
    name: &'static str,
    value: Value,
}

/// Escapes the control characters in a log line. A JSON line also gets `field`, unless the event
/// already has a field of that name.
fn escape_line<'a>(line: &'a str, format: Format, field: Option<&Field>) -> Cow<'a, str> {
    let body = line.strip_suffix('\n').unwrap_or(line);
    match format {
        // ESC is allowed, because the log's own colour codes use it.
        Format::Text if !body.contains(|it: char| it.is_control() && it != '\u{1b}') => line.into(),
        Format::Text => {
            let mut text = String::new();
            for character in body.chars() {
                match character {
                    '\t' | '\u{1b}' => text.push(character),
                    _ if character.is_control() => text.extend(character.escape_default()),
                    _ => text.push(character),
                }
            }
            (text + "\n").into()
        }
        Format::Json => {
            let mut text = String::new();
            let field = field.filter(|it| !body.contains(&format!("\"{}\":", it.name)));
            let rest = match (field, body.strip_prefix('{')) {
                (Some(Field { name, value }), Some(rest)) => {
                    text.push_str(&format!("{{\"{name}\":{value},"));
                    rest
                }
                _ => body,
            };
            for character in rest.chars() {
                // The JSON encoder has already escaped the control characters below U+0020.
                if character.is_control() {
                    text.push_str(&format!("\\u{:04x}", u32::from(character)));
                } else {
                    text.push(character);
                }
            }
            (text + "\n").into()
        }
    }
}

/// Reports a panic like the standard library, but does not wait for a slow reader.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let mut lines = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    let trace = Backtrace::capture();
    if trace.status() == BacktraceStatus::Captured {
        lines.push_str(&format!("{trace}\n"));
    }
    match format() {
        Format::Text => stderr::write_as(Priority::Error, &lines),
        Format::Json => print_json(Priority::Error, &lines),
    }
    flush();
}

/// The filter of the log.
static FILTER: OnceLock<String> = OnceLock::new();

/// The format of the log.
static FORMAT: OnceLock<Format> = OnceLock::new();

/// The additional field of this process's JSON log lines.
static FIELD: OnceLock<Field> = OnceLock::new();

/// Adds this node id to all later JSON log lines.
pub(crate) fn name_node(node: u16) {
    let _the_first_stays = FIELD.set(Field { name: "node", value: node.into() });
}

/// Like [`init`], for a command that prints JSON results to standard error. A program that reads
/// those tells the lines apart by their field `result`, so log lines get that field too.
pub(crate) fn init_among_results(filter: &str) -> Result<(), Failure> {
    let _the_first_stays = FIELD.set(Field { name: "result", value: "log".into() });
    init(filter, Format::Json)
}

pub(crate) fn format() -> Format {
    FORMAT.get().copied().unwrap_or_default()
}

/// Returns this process's log flags for a child.
pub(crate) fn flags() -> Vec<String> {
    let filter = FILTER.get().map_or("warn", String::as_str);
    let format = (format() == Format::Json).then(|| "--log-format=json".to_owned());
    [format!("--log={filter}")].into_iter().chain(format).collect()
}

/// Forwards records from the `log` crate, which sled uses, to `tracing`.
struct Bridge;

impl log::Log for Bridge {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.level() <= log::Level::Warn
    }

    fn log(&self, record: &log::Record<'_>) {
        if let Some(line) = wal::fatal_line(record) {
            hook::fail(&line);
        }
        tracing::warn!(target: LOG_TARGET, library = record.target(), "{}", record.args());
    }

    fn flush(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if untrusted text can start a new log line or send a terminal escape sequence.
    #[test]
    fn an_event_is_one_line_whatever_it_holds() {
        let text = |line| escape_line(line, Format::Text, None).into_owned();
        assert_eq!(text("WARN a: b\n"), "WARN a: b\n");
        assert_eq!(text("\u{1b}[33m a\nERROR\r\u{0}\u{9b}2J\n"), {
            "\u{1b}[33m a\\nERROR\\r\\u{0}\\u{9b}2J\n"
        });
        let event = json!({ "message": "a\n\u{1b}[2J\u{9b}2J\u{7f}\"node\":" });
        let node = Field { name: "node", value: 7.into() };
        let line = escape_line(&format!("{event}\n"), Format::Json, Some(&node)).into_owned();
        assert!(line.strip_suffix('\n').is_some_and(|it| !it.contains(char::is_control)), "{line}");
        let read: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&read["node"], &read["message"]), (&json!(7), &event["message"]));
        let own = escape_line("{\"node\":1}\n", Format::Json, Some(&node)).into_owned();
        assert_eq!(own, "{\"node\":1}\n", "no name stands twice");
    }
}
