//! Lets the client of one service work with a cluster that runs all services on one log.
//!
//! The client adds a service tag to its requests and queries, and filters its subscription by that
//! tag. The caller sees the same bytes as with a cluster that runs only this service.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Page;
use crate::cluster::{ALL, Cluster, Service};
use crate::wire::client::Entry;
use crate::wire::service_tag;

/// The tag that a client adds to its requests, if any.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tagging(Option<u8>);

impl Tagging {
    /// Returns the tagging for a client of `service`, and the service name that the nodes must
    /// report. `service` defaults to [`Cluster::service`].
    pub(super) fn of(
        service: Option<&'static str>,
        cluster: &Cluster,
    ) -> (Tagging, Option<&'static str>) {
        let name = service.unwrap_or(cluster.service.name());
        let tag = match Service::ALL.into_iter().find(|service| service.name() == name) {
            Some(Service::Chat) if cluster.runs_all() => service_tag::CHAT,
            Some(Service::Lock) if cluster.runs_all() => service_tag::LOCK,
            Some(Service::Poll) if cluster.runs_all() => service_tag::POLL,
            Some(_) | None => return (Tagging(None), service),
        };
        (Tagging(Some(tag)), Some(ALL))
    }

    /// Adds the service tag, if any, to the body of a request or query.
    pub(super) fn tag(self, body: Bytes) -> Bytes {
        self.0.map(|tag| service_tag::tagged(tag, &body)).unwrap_or(body)
    }

    /// Filters a stream of pages to the entries of this service, and strips their tags.
    pub(super) fn filter(self, mut pages: mpsc::Receiver<Page>) -> mpsc::Receiver<Page> {
        let Some(tag) = self.0 else { return pages };
        let (sender, filtered) = mpsc::channel(1);
        let untag = move |entry: &mut Entry| {
            service_tag::untagged(tag, &entry.body).map(|body| entry.body = body).is_some()
        };
        tokio::spawn(async move {
            while let Some(mut page) = pages.recv().await {
                // A page that becomes empty is still delivered, so that the ranges of slots have no
                // gaps.
                page.entries.retain_mut(untag);
                if sender.send(page).await.is_err() {
                    return;
                }
            }
        });
        filtered
    }
}
