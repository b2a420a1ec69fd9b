//! The web page and the HTTP API of `indelible local`, which it serves from its own process.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::{Either, OptionFuture};
use tokio_util::sync::CancellationToken;

use super::join_code;
use crate::apps::web::room::Clusters;
use crate::cli::apps::api::{Api, ApiArgs, EntryRule};
use crate::cli::apps::web::{self, DEFAULT_LISTEN, PageArgs, WebPage};
use crate::cli::common::address;
use crate::cli::common::exit::{Failure, Status};
use crate::cluster::Cluster;
use crate::services::table;
use crate::text::invocation::CLUSTER_FLAGS;
use crate::tools::signals::{self, Hangups};

#[derive(clap::Args)]
pub(super) struct GatewayArgs {
    /// Serve the web UI at this address, 127.0.0.1:7080 by default. Use 0.0.0.0:7080 to allow
    /// access from other machines. With such an address or with --trusted-proxy, `local` generates
    /// a join code unless you pass a join code, a login or --open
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
    /// The code file of an earlier run, if it applies to this run.
    remembered_code: Option<PathBuf>,
    /// The startup message about a join code that does not come from a flag.
    code_line: Option<String>,
}

impl GatewayArgs {
    /// Checks the flags for this cluster, and opens the ports. Must run inside a tokio runtime.
    pub(super) fn open(&self, cluster: &Cluster, dir: &Path) -> Result<Gateway, Failure> {
        let page = self.open_page(cluster)?;
        // This includes loopback, where a proxy may serve the page to other machines.
        let remembered_code = match page.is_some() && self.lacks_entry_flags() {
            true => join_code::remembered(dir)?,
            false => None,
        };
        let record = join_code::record(dir);
        let entry_rule = match remembered_code {
            Some(_) => Some(EntryRule::Remembered(&record)),
            None if page.as_ref().is_some_and(|(page, _)| self.generates_code(page)) => {
                Some(EntryRule::Generated)
            }
            None => self.page.entry_rule(),
        };
        let api = self.api.open(entry_rule)?;
        Ok(Gateway { page, api, hosts: self.page.host.clone(), remembered_code, code_line: None })
    }

    /// Saves the join code of this run in `dir`, or applies the saved one. `dir` must exist.
    pub(super) fn settle_join_code(
        &self,
        gateway: &mut Gateway,
        dir: &Path,
    ) -> Result<(), Failure> {
        let Some((page, _)) = &mut gateway.page else { return Ok(()) };
        if let Some(file) = self.page.join_code_file.as_deref().filter(|file| file.is_file()) {
            join_code::remember(dir, file)?;
        } else if self.page.join_code.is_some() || self.page.join_code_file.is_some() {
            // A later run cannot read this code again, because it comes from a flag or a pipe.
            join_code::forget(dir)?;
        } else if let Some(file) = &gateway.remembered_code {
            if !file.exists() {
                let line = format!(
                    "the join code file of an earlier run, {}, is missing; pass --join-code-file \
                     FILE, or --open to admit everyone. To forget that file, delete {}",
                    file.display(),
                    join_code::record(dir).display()
                );
                return Err(Failure::new(Status::Config, line));
            }
            page.require_code(file)?;
            gateway.code_line =
                Some(format!("The room still requires the join code in {}", file.display()));
        } else if self.generates_code(page) {
            let file = join_code::generated(dir)?;
            let link = page.require_code(&file)?;
            gateway.code_line =
                Some(format!("The join code is saved in {}. To join, open {link}", file.display()));
        }
        Ok(())
    }

    /// Whether the page gets a generated join code, unless an earlier run has left one.
    fn generates_code(&self, page: &WebPage) -> bool {
        page.is_exposed() && self.lacks_entry_flags()
    }

    /// Whether the flags leave open who may enter the room.
    fn lacks_entry_flags(&self) -> bool {
        !self.page.has_entry_rules() && !self.page.open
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
        Ok(Some((WebPage::bind(&self.page, address, "--web")?, clusters)))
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
             commands above, each in its own terminal, or press Ctrl-C to stop."
        ))
    }

    /// Resolves when a signal asks this process to end. For a gateway, SIGHUP means a reload.
    pub(super) fn interrupted(&self) -> Result<impl Future<Output = ()> + use<>, Failure> {
        let stop = match self.is_on() {
            true => signals::server_stop_signal().map(Either::Left),
            false => signals::stop_signal().map(Either::Right),
        };
        stop.map_err(|error| Failure::system(&error))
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
        let page = self.page.iter().map(|(page, _)| page.line());
        self.api.iter().map(Api::line).chain(page).chain(self.code_line.clone())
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
