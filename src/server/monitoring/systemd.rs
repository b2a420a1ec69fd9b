//! Reports to systemd, which has started a node or a gateway as a service of `Type=notify`.
//!
//! A node reports readiness when it has read its log and listens. It must not wait for a majority:
//! otherwise starting the first member would block until the second is started.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tokio_util::sync::CancellationToken;

use crate::server::{Meter, Stats};
use crate::wire::client::Role;

const LOG_TARGET: &str = "indelible::monitoring::systemd";

/// Whether systemd waits for reports of this process.
pub(super) fn is_enabled() -> bool {
    socket_name().is_some()
}

fn socket_name() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty())
}

/// Notifies systemd when the node is ready, when its role or view changes, and when it stops.
pub(super) async fn report(meter: &Meter, stopping: &CancellationToken) -> Infallible {
    if !is_enabled() {
        std::future::pending::<!>().await;
    }
    let mut stats = meter.subscribe();
    let mut reported = None;
    loop {
        let line = stats.borrow_and_update().as_deref().map(line);
        // The wait for a lost store depends on other members, so the start counts as complete.
        let line = line.or_else(|| Some(format!("no store yet: {}", meter.store().wait_reason?)));
        if let Some(line) = line.filter(|line| reported.as_ref() != Some(line)) {
            let ready = if reported.is_none() { "READY=1\n" } else { "" };
            notify(&format!("{ready}STATUS={line}\n")).await;
            reported = Some(line);
        }
        tokio::select! {
            // The meter owns the sender, so `changed` cannot fail.
            _ = stats.changed() => (),
            () = stopping.cancelled() => break,
        }
    }
    notify_stopping().await;
    std::future::pending().await
}

pub(crate) async fn notify_stopping() {
    notify("STOPPING=1\nSTATUS=shutting down\n").await;
}

/// Sends a message to systemd, if it waits for reports of this process.
pub(crate) async fn notify(message: &str) {
    if let Some(socket) = socket_name()
        && let Err(error) = send(&socket, message).await
    {
        tracing::warn!(target: LOG_TARGET, "cannot notify systemd: {error}");
    }
}

/// Sends one datagram, as in sd_notify(3). A name that begins with `@` is in the abstract
/// namespace. A receiver with a full queue does not block the runtime.
async fn send(name: &OsStr, message: &str) -> io::Result<usize> {
    let address = match name.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_nonblocking(true)?;
    // Try a direct send first: a stopping node may never poll the runtime again.
    match socket.send(message.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            tokio::net::UnixDatagram::from_std(socket)?.send(message.as_bytes()).await
        }
        sent => sent,
    }
}

/// Describes the role of a node and its view.
fn line(stats: &Stats) -> String {
    let status = &stats.status;
    let view = stats.view.map_or_else(|| "0".to_owned(), |view| view.to_string());
    let role = match (status.role, status.leader) {
        (Role::Leader, _) => "leader".to_owned(),
        (Role::Witness, Some(leader)) => format!("witness, following node {}", leader.0),
        (_, Some(leader)) => format!("following node {}", leader.0),
        (_, None) => "no leader".to_owned(),
    };
    let votes = if status.votes { "" } else { ", not voting yet" };
    format!("{role} in view {view}{votes}")
}
