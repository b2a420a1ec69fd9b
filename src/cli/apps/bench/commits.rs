//! `bench --local`: reads from the nodes' metrics how their writes have shared their fsyncs.

use std::io;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Details;
use crate::paxos::NodeId;
use crate::tools::local::LocalCluster;
use crate::tools::local::ports::Ports;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);

/// The monitoring ports of a cluster's nodes.
pub(super) struct Metrics {
    addresses: Vec<String>,
    _ports: Ports,
}

/// The sums of all nodes' counters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Counters {
    /// Each write has a slot of its own.
    slots: f64,
    /// Each commit has one fsync.
    commits: f64,
    commit_seconds: f64,
}

impl Metrics {
    /// Makes the nodes serve their metrics from their next start on.
    pub(super) fn enable(cluster: &mut LocalCluster) -> io::Result<Metrics> {
        let nodes = usize::from(cluster.cluster().members());
        let ports = Ports::reserve(nodes)?;
        let addresses =
            Vec::from_iter((0..nodes).map(|at| format!("127.0.0.1:{}", ports.port(at))));
        for (node, address) in (0..).zip(&addresses) {
            cluster.set_flags_of(NodeId(node), &["--http", address]);
        }
        Ok(Metrics { addresses, _ports: ports })
    }

    /// Returns `None`, with a warning, if a node does not respond.
    pub(super) async fn read(&self) -> Option<Counters> {
        let scraping = try_join_all(self.addresses.iter().map(|address| scrape(address)));
        let pages = timeout(SCRAPE_TIMEOUT, scraping).await.unwrap_or_else(|late| Err(late.into()));
        let warn = |error: &io::Error| tracing::warn!("cannot read the nodes' metrics: {error}");
        Counters::sum(&pages.inspect_err(warn).ok()?)
    }
}

async fn scrape(address: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    // With HTTP/1.0, the response is not chunked, and ends with the connection.
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

impl Counters {
    fn sum(pages: &[String]) -> Option<Counters> {
        let value = |page: &String, name: &str| {
            page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        };
        let sum = |name| {
            pages.iter().map(|page| -> Option<f64> { value(page, name) }).sum::<Option<f64>>()
        };
        Some(Counters {
            slots: sum("indelible_applied_slot")?,
            commits: sum("indelible_commit_duration_seconds_count")?,
            commit_seconds: sum("indelible_commit_duration_seconds_sum")?,
        })
    }

    /// Adds the means of the commits since `before`, if there were any.
    pub(super) fn report_since(self, before: Counters, details: &mut Details) {
        let commits = self.commits - before.commits;
        if commits < 1.0 {
            return;
        }
        let writes = (self.slots - before.slots) / commits;
        let seconds = (self.commit_seconds - before.commit_seconds) / commits;
        details.fields["writes_per_fsync"] = json!(writes);
        details.fields["commit_mean_us"] = json!((seconds * 1e6) as u64);
        details.lines.push(format!(
            "Group commit: {writes:.1} writes per fsync; a commit took {:.3} ms on average.",
            seconds * 1e3
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(slots: u64, commits: u64, seconds: f64) -> String {
        format!(
            "# HELP indelible_applied_slot 9\nindelible_applied_slot {slots}\n\
             indelible_commit_duration_seconds_sum {seconds}\n\
             indelible_commit_duration_seconds_count {commits}\n"
        )
    }

    /// Fails if the warm-up counts, if a node is omitted, or if an idle time divides by zero.
    #[test]
    fn the_means_cover_all_nodes_since_the_warm_up() {
        let before = Counters::sum(&[page(10, 10, 1.0), page(10, 10, 1.0)]).expect("complete");
        let after = Counters::sum(&[page(110, 20, 1.125), page(110, 40, 1.125)]).expect("complete");
        let mut details = Details::default();
        before.report_since(before, &mut details);
        after.report_since(before, &mut details);
        let expected = "Group commit: 5.0 writes per fsync; a commit took 6.250 ms on average.";
        assert_eq!(details.lines, [expected]);
        assert_eq!(details.fields, json!({ "writes_per_fsync": 5.0, "commit_mean_us": 6250 }));
        assert_eq!(Counters::sum(&[page(1, 1, 1.0), String::new()]), None);
    }
}
