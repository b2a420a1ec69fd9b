//! Checks that a joining node can open its port and output files, before its store is created.

use std::path::Path;

use tokio::net::TcpListener;

use crate::cluster::Cluster;
use crate::paxos::{Incarnation, NodeId};
use crate::server::output::log_file::LogFile;
use crate::server::output::trace_file::TraceFile;
use crate::server::{Error, LogFileError, Options, Server};
use crate::storage::wal;

/// Opens the port of the node with this address.
pub(crate) async fn open_port(
    cluster: &Cluster,
    node: NodeId,
    address: &str,
    listen: Option<String>,
) -> Result<TcpListener, Error<wal::Error>> {
    let server = Server::new(cluster, Options::new(node, Incarnation::NONE));
    server.listen(listen).open_port(address).await
}

/// Opens and closes the log file and the trace of the node whose store will be `store`.
pub(crate) fn check_files(
    store: &Path,
    log_file: Option<&Path>,
    trace: Option<&Path>,
) -> Result<(), LogFileError> {
    let can_be_tried = |file: &&Path| {
        let (Ok(file), Ok(store)) = (std::path::absolute(file), std::path::absolute(store)) else {
            return true;
        };
        // Skip a file whose folder will be created together with the store.
        let comes_later = file.parent().is_some_and(|it| store.starts_with(it) && !it.exists());
        // Skip a pipe: closing it would signal end of file to its reader.
        let is_stream = file.exists() && !file.is_file() && !file.is_dir();
        !comes_later && !is_stream
    };
    log_file.filter(can_be_tried).map(|path| LogFile::open(path, |_| None)).transpose()?;
    trace.filter(can_be_tried).map(|path| TraceFile::open(path, true, None)).transpose()?;
    Ok(())
}
