//! Checks the flags and the service of a member before `join` or `replace` gives it a new store.

use tokio::net::TcpListener;

use super::{RunArgs, check_log_file};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::node::revive::Own;
use crate::client::Probe;
use crate::cluster::Cluster;
use crate::net::tls;
use crate::server::membership::joining::{self, preflight};
use crate::server::transport::listener::listen;
use crate::services::table;

impl RunArgs {
    /// Runs the startup checks of [`serve`](super::serve) that need no store. Returns the listening
    /// socket for the member's `address`.
    pub(in crate::cli) async fn preflight(
        &self,
        own: &Own<'_>,
        address: &str,
    ) -> Result<TcpListener, Failure> {
        let Own { cluster, node, store, .. } = *own;
        if let Some(address) = &self.address {
            joining::check_address(address).map_err(|why| Failure::new(Status::Usage, why))?;
        }
        tls::installed(&cluster.identity()).map_or(Ok(()), |tls| tls.check_own(node))?;
        self.supervisor_options(own)?;
        let listener = preflight::open_port(cluster, node, address, self.listen.clone()).await?;
        let http = self.http.as_deref().map(listen).transpose();
        http.map_err(|error| Failure::new(Status::Unavailable, format!("--http: {error}")))?;
        self.log_file.as_deref().map_or(Ok(()), check_log_file)?;
        preflight::check_files(store, self.log_file.as_deref(), self.trace.as_deref())?;
        Ok(listener)
    }
}

/// Checks that `replica` runs the same service as this member. Witnesses need no such check,
/// because they apply no commands.
pub(super) fn check_service(cluster: &Cluster, replica: &Probe) -> Result<(), Failure> {
    let own = table::of(cluster).name;
    let other = match replica.service() {
        Some(other) if other != own => table::describe(other),
        Some(_) | None => return Ok(()),
    };
    let line = format!(
        "node {} of cluster {:?} runs {other}, but this member would run {own:?}. To add or \
         replace a replica, use the binary for the cluster's service (see docs/service.md). \
         Nothing was changed",
        replica.node().0,
        cluster.short_name()
    );
    Err(Failure::new(Status::Config, line))
}
