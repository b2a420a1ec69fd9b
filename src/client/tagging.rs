//! Lets the client of one service work with a cluster of all services.
//!
//! The client tags its requests and queries, and its subscription has only the entries of its
//! service. So its caller sees the same bytes as in a cluster of that service alone.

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
    /// Returns the tagging for a client of this service, by default that of [`Cluster::service`],
    /// and the service that the nodes must run.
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

    /// Returns a request or a query as the cluster takes it.
    pub(super) fn tag(self, body: Bytes) -> Bytes {
        self.0.map(|tag| service_tag::tagged(tag, &body)).unwrap_or(body)
    }

    /// Returns these pages with only the entries of the service.
    pub(super) fn filter(self, mut pages: mpsc::Receiver<Page>) -> mpsc::Receiver<Page> {
        let Some(tag) = self.0 else { return pages };
        let (sender, filtered) = mpsc::channel(1);
        let untag = move |entry: &mut Entry| {
            service_tag::untagged(tag, &entry.body).map(|body| entry.body = body).is_some()
        };
        tokio::spawn(async move {
            while let Some(mut page) = pages.recv().await {
                page.entries.retain_mut(untag);
                if sender.send(page).await.is_err() {
                    return;
                }
            }
        });
        filtered
    }
}
