//! `indelible web` as a child process, for tests with pages.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use libtest_mimic::Failed;

use super::{Child, Run, TestCluster, indelible};

/// A process that serves pages. Dropping this value kills it.
pub(crate) struct Gateway(Child);

impl Gateway {
    /// Starts a gateway, and waits until it listens. Its pages know these `others`.
    pub(crate) fn start(
        files: &[&TestCluster],
        port: u16,
        others: &[u16],
    ) -> Result<Gateway, Failed> {
        let files: Vec<PathBuf> = files.iter().map(|cluster| cluster.cluster_file()).collect();
        Gateway::of_files(&files, port, others)
    }

    /// Like [`Gateway::start`], with these cluster files.
    pub(crate) fn of_files(
        files: &[PathBuf],
        port: u16,
        others: &[u16],
    ) -> Result<Gateway, Failed> {
        let mut command = indelible("web");
        command.args(files);
        command.args(others.iter().map(|other| format!("--others=127.0.0.1:{other}")));
        Gateway::listen(command, port)
    }

    /// Like [`Gateway::start`], for one cluster and with these flags.
    pub(crate) fn with_flags(
        cluster: &TestCluster,
        port: u16,
        flags: &str,
    ) -> Result<Gateway, Failed> {
        Gateway::listen(cluster.command(&format!("web {flags}")), port)
    }

    fn listen(mut command: Command, port: u16) -> Result<Gateway, Failed> {
        command.arg(format!("--listen=127.0.0.1:{port}")).stdout(Stdio::piped());
        let mut gateway = Gateway(command.start()?);
        let out = gateway.0.stdout.take().ok_or("a pipe")?;
        let line = BufReader::new(out).lines().next().ok_or("the gateway ended")??;
        assert_eq!(line, format!("The room is open at http://127.0.0.1:{port}/"));
        Ok(gateway)
    }
}
