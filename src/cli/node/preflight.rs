//! Checks the flags of a member before `join` or `replace` gives it a new store.

use tokio::net::TcpListener;

use super::{RunArgs, check_log_file};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::node::revive::Own;
use crate::net::tls;
use crate::server::membership::joining::{self, preflight};
use crate::server::transport::listener::listen;

impl RunArgs {
    /// Fails wherever [`serve`](super::serve) would, except for the store. Returns the open port of
    /// the member, which has this address.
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
        self.steward(own)?;
        let listener = preflight::open_port(cluster, node, address, self.listen.clone()).await?;
        let http = self.http.as_deref().map(listen).transpose();
        http.map_err(|error| Failure::new(Status::Unavailable, format!("--http: {error}")))?;
        self.log_file.as_deref().map_or(Ok(()), check_log_file)?;
        preflight::check_files(store, self.log_file.as_deref(), self.trace.as_deref())?;
        Ok(listener)
    }
}
