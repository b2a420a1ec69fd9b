//! The real etcd, API server and controllers of Kubernetes, on the loopback of this namespace.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::super::image::{self, ROOT};
use crate::support::http::Http;
use crate::support::need::KUBERNETES;
use crate::support::{Child, Run, command, until};

const ETCD: &str = "etcd --data-dir=etcd --unsafe-no-fsync \
    --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379";

const API_SERVER: &str = "kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. \
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
    --token-auth-file=users --service-cluster-ip-range=10.96.0.0/24 \
    --service-account-issuer=test --service-account-key-file=accounts.key \
    --service-account-signing-key-file=accounts.key";

/// The CronJob controller is left out, or a test at 03:00 would get another backup.
const CONTROLLERS: &str = "kube-controller-manager --kubeconfig=config --leader-elect=false \
    --secure-port=0 \
    --controllers=statefulset,deployment,replicaset,job,serviceaccount,pvc-protection,disruption";

/// The address of `kubectl proxy`. A request to it costs far less than a run of kubectl.
const PROXY: &str = "127.0.0.1:8001";

pub(super) struct ControlPlane {
    data: PathBuf,
    servers: Vec<Child>,
}

impl ControlPlane {
    /// Starts the servers. The namespace `room` enforces the Pod Security level `restricted`.
    pub(super) async fn start(data: &Path) -> Result<ControlPlane, Failed> {
        let mut plane = ControlPlane { data: data.to_owned(), servers: Vec::new() };
        let shim = Path::new(ROOT).join("tests/system/network/hosts/kubernetes/kubectl");
        image::add_program(data, &shim, "kubectl")?;
        let cluster =
            json!({"server": "https://127.0.0.1:6443", "certificate-authority": "apiserver.crt"});
        let context = json!({"cluster": "test", "user": "test", "namespace": "room"});
        let config = json!({
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "secret"}}],
            "contexts": [{"name": "test", "context": context}],
        });
        fs::write(data.join("config"), config.to_string())?;
        fs::write(data.join("users"), "secret,test,1,system:masters\n")?;
        plane.run("openssl ecparam -name prime256v1 -genkey -noout -out accounts.key")?;

        plane.serve(ETCD)?;
        plane.serve(API_SERVER)?;
        // The others read the certificate that the API server writes before it listens.
        plane
            .wait("the API server listens", || TcpStream::connect("127.0.0.1:6443").is_ok())
            .await?;
        plane.serve("kubectl proxy --port=8001")?;
        let has = |path: &str| Http::new(PROXY).is_ok(path);
        plane.wait("the API server is ready", || has("/readyz")).await?;
        plane.serve(CONTROLLERS)?;
        plane.run(
            "kubectl create namespace room
             kubectl label namespace room pod-security.kubernetes.io/enforce=restricted \
                 pod-security.kubernetes.io/warn=restricted",
        )?;
        let account = "/api/v1/namespaces/room/serviceaccounts/default";
        plane.wait("the controllers run", || has(account)).await?;
        Ok(plane)
    }

    /// Returns a shell that runs a script in the test's folder, and stops at the first error. It
    /// gets no variable of this process, so kubectl can reach no other cluster.
    pub(super) fn shell(&self, script: &str) -> Command {
        let mut shell = command("bash", "-e -o pipefail -c");
        shell.arg(script).current_dir(&self.data).env_clear();
        shell.env("PATH", format!("{}/bin:{KUBERNETES}:/usr/bin:/bin", self.data.display()));
        shell.env("HOME", &self.data).env("KUBECONFIG", self.data.join("config"));
        // Fewer garbage collections and idle threads save processor time.
        shell.env("GOGC", "400").env("GOMAXPROCS", "1");
        shell.env("KUBECTL", format!("{KUBERNETES}/kubectl")).env("PODS", self.data.join("pods"));
        shell
    }

    fn run(&self, script: &str) -> Result<(), Failed> {
        self.shell(script).run()?.success().map(drop)
    }

    /// Starts a server that ends with this process.
    pub(super) fn serve(&mut self, line: &str) -> Result<(), Failed> {
        let log = File::options().create(true).append(true).open(self.data.join("servers.log"))?;
        let mut shell = self.shell(&format!("exec setpriv --pdeathsig=KILL {line}"));
        self.servers.push(shell.stdout(log.try_clone()?).stderr(log).start()?);
        Ok(())
    }

    async fn wait(&mut self, what: &str, is_done: impl Fn() -> bool) -> Result<(), Failed> {
        until(what, async || {
            if !self.servers.iter_mut().all(Child::is_alive) {
                return Err(fs::read_to_string(self.data.join("servers.log"))?.into());
            }
            Ok(is_done())
        })
        .await
    }
}

/// Reads an object or a list in the namespace, such as `pods`. Returns `None` if it does not exist.
pub(super) fn get(path: &str) -> Result<Option<Value>, Failed> {
    call("GET", path, &Value::Null)
}

/// Calls the API in the namespace. Returns `None` if the object is gone, or has been replaced.
pub(super) fn call(method: &str, path: &str, body: &Value) -> Result<Option<Value>, Failed> {
    let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
    let request = format!("{method} /api/v1/namespaces/room/{path}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let http = Http::new(PROXY).with(&format!("Content-Type: application/{kind}"));
    let answer = http.fetch(&request, &body)?;
    match answer.status {
        200..300 => Ok(Some(serde_json::from_str(&answer.body)?)),
        404 | 409 => Ok(None),
        _ => Err(format!("{request}: {}", answer.body).into()),
    }
}
