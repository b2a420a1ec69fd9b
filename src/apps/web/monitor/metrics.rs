//! The metrics of a gateway. Anybody may read them, so they hold no name of a user or a token.

use std::fmt;
use std::time::UNIX_EPOCH;

use prometheus_client::metrics::MetricType::{Counter, Gauge};

use super::GatewayMonitor;
use crate::cluster::Cluster;
use crate::net::tls::{self, Tls};
use crate::server::monitoring::exposition::MetricsPage;
use crate::services::table;

pub(super) fn write(page: &mut MetricsPage<'_>, monitor: &GatewayMonitor) -> fmt::Result {
    page.group("indelible_gateway_info", "Version of this gateway's binary.", Gauge)?
        .value(&[("version", env!("CARGO_PKG_VERSION"))], 1u64)?;
    let quorums = monitor.quorums.borrow().clone();
    let quorums = || monitor.clusters.iter().map(labels).zip(&quorums);

    let help = "1 if this gateway can reach a majority of the cluster, otherwise 0.";
    let mut group = page.group("indelible_gateway_ready", help, Gauge)?;
    quorums().try_for_each(|(labels, it)| group.value(&labels, u64::from(it.is_ready)))?;
    let help = "Number of times the cluster stopped responding to this gateway.";
    let mut group = page.group("indelible_gateway_outages_total", help, Counter)?;
    quorums().try_for_each(|(labels, it)| group.value(&labels, it.outages))?;

    let certificate = |cluster| Some((labels(cluster), tls::installed(&cluster.identity())?));
    let certificates: Vec<(_, Tls)> = monitor.clusters.iter().filter_map(certificate).collect();
    let name = "indelible_gateway_certificate_expiry_timestamp_seconds";
    let help = "Earliest expiry time in this gateway's certificate chain, as a Unix timestamp.";
    let mut group = page.group(name, help, Gauge)?;
    for (labels, tls) in &certificates {
        group.value(labels, tls.ends().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())?;
    }

    let stats = monitor.stats();
    let mut reloads = stats.failed_reloads.clone();
    for (_, tls) in &certificates {
        *reloads.entry("certificate").or_default() |= tls.reload_error().is_some();
    }
    let help = "1 if the last reload of a file (see the `file` label) failed, otherwise 0.";
    page.group("indelible_gateway_reload_failed", help, Gauge)?
        .values("file", reloads.into_iter().map(|(file, failed)| (file, u64::from(failed))))?;
    let help = "Current usage of each resource, by kind (browser tabs, API requests, lock waits, \
                streams, unsent response bytes).";
    page.group("indelible_gateway_in_use", help, Gauge)?
        .values("kind", stats.limits.iter().map(|(kind, it)| (kind, (it.in_use)() as u64)))?;
    let help = "Limit for each resource that indelible_gateway_in_use reports.";
    page.group("indelible_gateway_limit", help, Gauge)?
        .values("kind", stats.limits.iter().map(|(kind, it)| (kind, it.max as u64)))?;
    let help = "Number of HTTP API responses, by status code.";
    page.group("indelible_gateway_api_responses_total", help, Counter)?
        .values("code", stats.responses.iter().map(|(code, count)| (code.to_string(), *count)))?;
    page.own_process()
}

/// Returns the labels of a cluster, which equal those of its nodes.
fn labels(cluster: &Cluster) -> [(&'static str, &str); 2] {
    [("cluster", cluster.short_name()), ("service", table::of(cluster).name)]
}
