//! The web page and the HTTP API of `indelible local`, which it serves from its own process.

use futures_util::future::OptionFuture;
use tokio_util::sync::CancellationToken;

use crate::apps::web::room::Clusters;
use crate::cli::apps::api::{Api, ApiArgs};
use crate::cli::apps::web::{self, DEFAULT_LISTEN, PageArgs, WebPage};
use crate::cli::common::exit::{Failure, Status};
use crate::cluster::Cluster;
use crate::server::raise_file_limit;
use crate::services::table;

#[derive(clap::Args)]
pub(super) struct GatewayArgs {
    /// Serve the room's page at this address, by default 127.0.0.1:7080. 0.0.0.0:7080 opens it to
    /// other machines
    #[arg(long, env = "INDELIBLE_WEB", value_name = "HOST:PORT")]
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
                let line = "a join code, a login or a moderator secret is for the page: add --web";
                return Err(Failure::new(Status::Usage, line));
            }
            return Ok(None);
        };
        let clusters = web::for_page(std::slice::from_ref(cluster)).map_err(|_| {
            let service = table::of(cluster).name;
            let line = format!(
                "--web needs the chat, which a {service} cluster lacks: use --service all for a \
                 new cluster"
            );
            Failure::new(Status::Usage, line)
        })?;
        self.page.check_service(cluster.runs_all())?;
        Ok(Some((WebPage::prepare(&self.page, address, "--web")?, clusters)))
    }

    /// Resolves when a signal asks this process to end.
    pub(super) fn interrupted(&self) -> Result<impl Future<Output = Failure> + use<>, Failure> {
        self.api.interrupted()
    }
}

impl Gateway {
    pub(super) fn is_on(&self) -> bool {
        self.page.is_some() || self.api.is_some()
    }

    /// Returns the startup messages with the URLs of the API and the page.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        self.api.iter().map(Api::line).chain(self.page.iter().map(|(page, _)| page.line()))
    }

    /// Serves the cluster until `ending` is cancelled.
    pub(super) async fn serve(self, cluster: &Cluster, ending: &CancellationToken) {
        raise_file_limit();
        let Gateway { page, api, hosts } = self;
        let page = page.map(|(page, clusters)| page.serve(clusters, ending.clone()));
        let api = api.map(|api| api.serve(std::slice::from_ref(cluster), &hosts, ending.clone()));
        tokio::join!(OptionFuture::from(page), OptionFuture::from(api));
    }
}
