//! A minimal blocking HTTP client for the monitoring routes of nodes and gateways.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use libtest_mimic::Failed;

use super::{TIMEOUT, until};

/// Sends a request, and returns the status and the text of the answer.
pub(crate) fn ask(
    port: u16,
    method: &str,
    path: &str,
    limit: Duration,
) -> Result<(u16, String), Failed> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let text = answer.split_once("\r\n\r\n").map(|(_, text)| text.to_owned());
    Ok((status.ok_or("no status")?, text.ok_or("no text")?))
}

pub(crate) fn get(port: u16, path: &str) -> Result<(u16, String), Failed> {
    ask(port, "GET", path, TIMEOUT)
}

/// Waits until a path has this status.
pub(crate) async fn wait_for(port: u16, path: &str, status: u16) -> Result<(), Failed> {
    let what = format!("{path} at port {port} has status {status}");
    until(&what, async || Ok(get(port, path).is_ok_and(|answer| answer.0 == status))).await
}
