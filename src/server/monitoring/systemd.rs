//! Reports to systemd, which has started the node as a service of `Type=notify`.
//!
//! A node is ready when it has read its log and listens. It must not wait for a majority:
//! otherwise, the start of the first member would not end before that of the second.

use std::convert::Infallible;

use sd_notify::NotifyState;
use tokio_util::sync::CancellationToken;

use crate::server::{Meter, Stats};
use crate::wire::client::Role;

const LOG_TARGET: &str = "indelible::monitoring::systemd";

/// Whether systemd waits for reports of this process.
pub(super) fn is_there() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Reports that the node is ready, each change of its role or view, and that it stops.
pub(super) async fn report(meter: &Meter, stopping: &CancellationToken) -> Infallible {
    if !is_there() {
        return std::future::pending().await;
    }
    let mut figures = meter.subscribe();
    let mut reported = None;
    loop {
        let line = figures.borrow_and_update().as_deref().map(line);
        if let Some(line) = line.filter(|line| reported.as_ref() != Some(line)) {
            let state = NotifyState::Status(&line);
            match reported {
                None => notify(&[NotifyState::Ready, state]),
                Some(_) => notify(&[state]),
            }
            reported = Some(line);
        }
        tokio::select! {
            // The meter has the sender, so there is no error.
            _ = figures.changed() => (),
            () = stopping.cancelled() => break,
        }
    }
    notify(&[NotifyState::Stopping, NotifyState::Status("stops")]);
    std::future::pending().await
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(target: LOG_TARGET, "systemd gets no report of this node: {error}");
    }
}

/// Describes the role of a node and its view.
fn line(figures: &Stats) -> String {
    let status = &figures.status;
    let view = figures.view.map_or_else(|| "0".to_owned(), |view| view.to_string());
    let role = match (status.role, status.leader) {
        (Role::Leader, _) => "leads".to_owned(),
        (Role::Witness, Some(leader)) => format!("is a witness, node {} leads", leader.0),
        (_, Some(leader)) => format!("follows node {}", leader.0),
        (_, None) => "hears no leader".to_owned(),
    };
    let votes = if status.votes { "" } else { ", does not vote yet" };
    format!("{role} in view {view}{votes}")
}
