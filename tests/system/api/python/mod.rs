//! The Python client, as pip installs it: its calls, and the programs of its manual.

mod programs;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::{Failed, Trial};

use super::clients::PYTHON;
use super::http_client::ApiGateway;
use super::running;
use crate::support::need::Need::{FullCounts, Program, Released};
use crate::support::released::release;
use crate::support::{PROGRAM, Run, TestCluster, command, test_if};

const MANUAL: &str = include_str!("../../../../docs/python.md");

pub(super) fn tests() -> Vec<Trial> {
    let old = release("0.5.0");
    let (python, with_old) = ([Program(PYTHON)], [Program(PYTHON), Released(old), FullCounts]);
    vec![
        test_if("api::python::calls_keep_their_promises", &python, || calls(PROGRAM)),
        test_if("api::python::calls_work_at_0_5", &with_old, || calls(old.program)),
        test_if("api::python::the_programs_outlast_faults", &python, || programs::faults(PROGRAM)),
        test_if("api::python::the_programs_outlast_faults_of_0_5", &with_old, || {
            programs::faults(old.program)
        }),
        test_if("api::python::watchers_and_workers_outlast_a_restore", &python, programs::restore),
    ]
}

/// The package, installed into the folder of a cluster, and a link to the examples beside it.
pub(super) struct Installed {
    folder: PathBuf,
}

impl Installed {
    pub(super) fn in_folder_of(cluster: &TestCluster) -> Result<Installed, Failed> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        std::os::unix::fs::symlink(root.join("examples"), cluster.path("examples"))?;
        let installed = Installed { folder: cluster.folder().to_owned() };
        // `make tools` has installed httpx and the build backend, so pip needs no network.
        let mut pip = installed.python(
            "-m pip --isolated install --no-index --no-deps --no-build-isolation --no-cache-dir \
             --disable-pip-version-check --target=packages",
        );
        pip.arg(root.join("clients/python")).run()?.success()?;
        assert!(cluster.path("packages/indelible/py.typed").exists());
        Ok(installed)
    }

    /// Returns a command of the Python that finds the package.
    pub(super) fn python(&self, line: &str) -> Command {
        let mut python = command(PYTHON, line);
        python.env("PYTHONPATH", self.folder.join("packages")).env("no_proxy", "*");
        python.current_dir(&self.folder);
        python
    }

    /// Returns the manual's command for an example. Only the address is replaced.
    pub(super) fn example(&self, name: &str, address: &str) -> std::io::Result<Command> {
        let mut lines = MANUAL.lines().filter_map(|line| line.strip_prefix("python3 "));
        let line = lines.find(|line| line.contains(name));
        let line = line.ok_or_else(|| std::io::Error::other("the manual lacks the command"))?;
        Ok(self.python(&line.replace("127.0.0.1:7081", address)))
    }
}

/// Runs `calls.py` against a gateway of this program. The script says what each check guards.
async fn calls(program: &str) -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["broke"]);
    fs::write(cluster.path("tokens"), "app secret\n")?;
    let gateway = ApiGateway::start_program(program, &cluster, "--tokens=tokens", &[]).await?;
    let mut python = Installed::in_folder_of(&cluster)?.python("");
    python.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/api/python/calls.py"));
    python.args([&gateway.http.address, PROGRAM, &cluster.flag]);
    // The script gives each check a deadline. One for all would be too short on a busy machine.
    python.run()?.success().map(drop)
}
