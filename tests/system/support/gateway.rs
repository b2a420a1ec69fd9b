//! `indelible web` as a child process, for tests with pages.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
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
        let folder = files.first().and_then(|file| file.parent()).ok_or("a cluster file")?;
        command.args(files);
        command.args(others.iter().map(|other| format!("--others=127.0.0.1:{other}")));
        Gateway::listen(command, port, folder)
    }

    /// Like [`Gateway::start`], for one cluster and with these flags.
    pub(crate) fn with_flags(
        cluster: &TestCluster,
        port: u16,
        flags: &str,
    ) -> Result<Gateway, Failed> {
        let mut command = cluster.command(&format!("web {flags}"));
        open_to_hosts(&mut command);
        Gateway::listen(command, port, cluster.folder())
    }

    /// The log goes into the folder of a cluster, whose final checks read it.
    fn listen(mut command: Command, port: u16, folder: &Path) -> Result<Gateway, Failed> {
        let log = folder.join(format!("gateway-{port}.log"));
        command.stderr(File::options().create(true).append(true).open(&log)?);
        command.arg(format!("--listen=127.0.0.1:{port}")).stdout(Stdio::piped());
        let mut gateway = Gateway(command.start()?);
        let out = gateway.0.stdout.take().ok_or("a pipe")?;
        let line = BufReader::new(out).lines().next();
        let line =
            line.ok_or_else(|| format!("the gateway ended: {:?}", fs::read_to_string(log)))??;
        assert_eq!(line, format!("The room is open at http://127.0.0.1:{port}/"));
        Ok(gateway)
    }
}

/// Opens the room of a gateway that has `--host`. Tests give each person a host name, because a
/// browser keeps a separate storage for each name, and a closed room would serve only localhost.
pub(crate) fn open_to_hosts(command: &mut Command) -> &mut Command {
    if command.get_args().any(|word| word.as_encoded_bytes().starts_with(b"--host")) {
        command.env("INDELIBLE_WEB_OPEN", "1");
    }
    command
}
