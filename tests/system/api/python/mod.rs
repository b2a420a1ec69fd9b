//! The Python client, as pip installs it: its calls, and the programs of its manual.

mod programs;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};

use super::clients::PYTHON;
use super::http_client::ApiGateway;
use super::running;
use crate::support::need::Need::{Program, Released};
use crate::support::released;
use crate::support::{PROGRAM, Run, TestCluster, block_on, command, scale, test_if};

const MANUAL: &str = include_str!("../../../../docs/python.md");

pub(super) fn tests() -> Vec<Trial> {
    let old = released::newest();
    let (python, with_old) = ([Program(PYTHON)], [Program(PYTHON), Released(old)]);
    let mut tests = vec![
        test_if("api::python::client_methods_work_as_documented", &python, || {
            checks("calls.py", *PROGRAM)
        }),
        test_if("api::python::put_and_get_work", &python, || checks("kv.py", *PROGRAM)),
        test_if("api::python::calls_fail_over", &python, || checks("failover.py", *PROGRAM)),
        test_if(
            "api::python::https_works_through_a_proxy",
            &[Program(PYTHON), Program("openssl")],
            || checks("https.py", *PROGRAM),
        ),
        test_if("api::python::clients_outlast_forks", &python, || checks("forks.py", *PROGRAM)),
        test_if("api::python::programs_end_cleanly", &python, || checks("shutdown.py", *PROGRAM)),
        test_if("api::python::workers_handle_jobs", &python, || checks("workers.py", *PROGRAM)),
        test_if("api::python::the_pytest_fixture_works", &python, || {
            checks("fixture.py", *PROGRAM)
        }),
        test_if("api::python::calls_work_with_the_previous_gateway", &with_old, || {
            checks("calls.py", old.program)
        }),
        test_if("api::python::the_programs_outlast_faults", &python, || programs::faults(*PROGRAM)),
        test_if("api::python::watchers_and_workers_outlast_a_restore", &python, programs::restore),
    ];
    if Path::new(PYTHON).exists() {
        let name = "api::topics::an_idle_python_worker_starts_a_job";
        tests.push(scale::benchmark(name, || block_on(job_latency())));
    }
    tests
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

/// Runs a script of checks against a gateway of this program. The script says what each guards.
async fn checks(script: &str, program: &str) -> Result<(), Failed> {
    run_script(script, program, 1).await.map(drop)
}

/// Returns the median time from the call of `append` to the start of its job, and the goal.
async fn job_latency() -> Result<(Duration, Duration), Failed> {
    let seconds = run_script("latency.py", *PROGRAM, 3).await?.trim().parse()?;
    Ok((Duration::from_secs_f64(seconds), Duration::from_millis(20)))
}

async fn run_script(script: &str, program: &str, nodes: u16) -> Result<String, Failed> {
    let cluster = running("all", nodes).await?;
    cluster.expect_warnings(&["broke"]);
    fs::write(cluster.path("tokens"), "app secret-0123456789abcdef\n")?;
    let gateway = ApiGateway::start_program(program, &cluster, "--tokens=tokens", &[]).await?;
    let mut python = Installed::in_folder_of(&cluster)?.python("-B");
    python.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/api/python").join(script));
    python.args([&gateway.http.address, *PROGRAM, &cluster.flag]);
    // The script gives each check a deadline. One for all would be too short on a busy machine.
    python.run()?.success()
}
