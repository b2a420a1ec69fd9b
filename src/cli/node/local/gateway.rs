//! The web page and the HTTP API of `indelible local`, which it serves from its own process.

use std::sync::Arc;

use futures_util::future::OptionFuture;
use rustix::process::Signal;
use tokio_util::sync::CancellationToken;

use crate::apps::web::room::Clusters;
use crate::cli::apps::api::{Api, ApiArgs};
use crate::cli::apps::web::{self, DEFAULT_LISTEN, PageArgs, WebPage};
use crate::cli::common::address;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::lock::signals::{ENDING, ended_by};
use crate::cli::node::signals::Hangups;
use crate::cluster::Cluster;
use crate::services::table;
use crate::text::invocation::CLUSTER_FLAGS;

#[derive(clap::Args)]
pub(super) struct GatewayArgs {
    /// Serve the web UI at this address, 127.0.0.1:7080 by default. Use 0.0.0.0:7080 to allow
    /// access from other machines
    #[arg(long, env = "INDELIBLE_WEB", value_name = "[HOST:]PORT", value_parser = address::http)]
    #[arg(num_args = 0..=1, default_missing_value = DEFAULT_LISTEN)]
    web: Option<String>,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    page: PageArgs,
}

/// The listening sockets of the web page and the API, where enabled.
pub(super) struct Gateway {
    page: Option<(WebPage, Clusters)>,
    api: Option<Api>,
    hosts: Vec<String>,
}

impl GatewayArgs {
    /// Checks the flags for this cluster, and opens the ports. Must run inside a tokio runtime.
    pub(super) fn open(&self, cluster: &Cluster) -> Result<Gateway, Failure> {
        let page = self.open_page(cluster)?;
        let api = self.api.open(self.page.has_entry_rules())?;
        Ok(Gateway { page, api, hosts: self.page.host.clone() })
    }

    fn open_page(&self, cluster: &Cluster) -> Result<Option<(WebPage, Clusters)>, Failure> {
        let Some(address) = &self.web else {
            if self.page.has_entry_rules() || self.page.check_service(false).is_err() {
                let line = "a join code, login or moderator secret applies only to the web UI; add \
                            --web";
                return Err(Failure::new(Status::Usage, line));
            }
            return Ok(None);
        };
        let clusters = web::for_page(std::slice::from_ref(cluster)).map_err(|_| {
            let service = table::of(cluster).name;
            let line = format!(
                "--web requires the \"chat\" service, but this cluster runs \"{service}\"; create \
                 a new cluster with --service all"
            );
            Failure::new(Status::Usage, line)
        })?;
        self.page.check_service(cluster.runs_all())?;
        Ok(Some((WebPage::prepare(&self.page, address, "--web")?, clusters)))
    }
}

impl Gateway {
    pub(super) fn is_on(&self) -> bool {
        self.page.is_some() || self.api.is_some()
    }

    /// Returns the line that is printed when the gateway outlives all nodes.
    pub(super) fn waiting_line(&self) -> Option<String> {
        let subject = match (&self.page, &self.api) {
            (Some(_), Some(_)) => "The web UI and the API are",
            (Some(_), None) => "The web UI is",
            (None, Some(_)) => "The API is",
            (None, None) => return None,
        };
        Some(format!(
            "All nodes have exited. {subject} waiting for them: restart the nodes with the \
             commands above, or press Ctrl-C to stop."
        ))
    }

    /// Resolves when a signal asks this process to end. For a gateway, SIGHUP means a reload.
    pub(super) fn interrupted(&self) -> Result<impl Future<Output = Failure> + use<>, Failure> {
        ended_by(if self.is_on() { &[Signal::INT, Signal::TERM] } else { &ENDING })
    }

    /// Handles SIGHUP for a gateway, and resolves if its terminal closes. The nodes must run
    /// already, since they inherit the effect of `nohup` only while the signal has no handler.
    pub(super) fn terminal_closed(
        &self,
    ) -> Result<impl Future<Output = Option<()>> + use<>, Failure> {
        let hangups = self.is_on().then(Hangups::take).transpose();
        let hangups = hangups.map_err(|error| Failure::system(&error))?;
        Ok(OptionFuture::from(hangups.map(|hangups| hangups.end(Arc::default()))))
    }

    /// Returns the startup messages with the URLs of the API and the page.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        self.api.iter().map(Api::line).chain(self.page.iter().map(|(page, _)| page.line()))
    }

    /// Serves the cluster until `ending` is cancelled.
    pub(super) async fn serve(self, cluster: &Cluster, ending: &CancellationToken) {
        if self.is_on() {
            let clusters = std::slice::from_ref(cluster);
            let flags = [CLUSTER_FLAGS.to_string()];
            web::serve(self.page, self.api, clusters, &flags, &self.hosts, ending).await;
        }
    }
}
