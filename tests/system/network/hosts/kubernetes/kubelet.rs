//! A stand-in for the scheduler, the kubelet and the DNS of a cluster with one machine.
//!
//! It runs each pod of the API server on a host of its own, and reports its readiness and its end.
//! The name of a Service resolves to one of its pods. It is stricter than a kubelet: a container
//! that ends by itself, other than that of a Job, fails the test and is not restarted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Place;
use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::super::network::Hosts;
use super::container::{self, list, text};
use super::control_plane::{call, get};
use crate::support::http::Http;
use crate::support::{Child, Run, command};

/// The time between the probes of a ready pod. Other pods are probed in each round.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Kubelet {
    running: BTreeMap<String, Pod>,
    free: Vec<Place>,
    data: PathBuf,
}

struct Pod {
    object: Value,
    process: Child,
    place: Place,
    /// The readiness that the API server has been told.
    is_ready: Option<bool>,
    probed_at: Instant,
}

impl Kubelet {
    pub(super) fn new(data: &Path, hosts: &Hosts) -> Result<Kubelet, Failed> {
        fs::create_dir(data.join("pods"))?;
        Ok(Kubelet { running: BTreeMap::new(), free: hosts.places(), data: data.to_owned() })
    }

    /// Starts, probes and stops the pods, as their objects demand.
    pub(super) async fn sync(&mut self) -> Result<(), Failed> {
        let pods = get("pods")?.ok_or("no pods")?;
        let before = self.addresses();
        for pod in list(&pods["items"]) {
            let name = text(&pod["metadata"]["name"]);
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                self.stop(name).await?;
                let uid = &pod["metadata"]["uid"];
                let at_once = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
                call("DELETE", &format!("pods/{name}"), &at_once)?;
            } else if self.running.contains_key(name) {
                self.report(name)?;
            } else if is_stuck(name)? {
                // The pod stays pending.
            } else if pod["spec"]["nodeName"].is_null() {
                // The API server keeps a deleted pod until it has stopped, but only a bound one.
                let binding = json!({"metadata": {"name": name}, "target": {"name": "machine"}});
                call("POST", &format!("pods/{name}/binding"), &binding)?;
            } else if pod["status"]["phase"] == "Pending" {
                self.start(name, pod)?;
            }
        }
        if self.addresses() != before {
            self.write_names()?;
        }
        Ok(())
    }

    fn addresses(&self) -> Vec<String> {
        self.running.values().map(|pod| pod.place.address.clone()).collect()
    }

    /// Returns the address behind a port of a Service, if it has a pod that may get connections.
    pub(super) fn endpoint(&self, service: &Value, port: u16) -> Option<String> {
        let spec = &service["spec"];
        let target = &list(&spec["ports"]).find(|it| it["port"] == port)?["targetPort"];
        let selector = spec["selector"].as_object()?;
        let pod = self.running.values().find(|pod| {
            let labels = &pod.object["metadata"]["labels"];
            selector.iter().all(|(name, value)| labels[name] == *value)
                && (pod.is_ready == Some(true) || spec["publishNotReadyAddresses"] == true)
        })?;
        Some(format!("{}:{target}", pod.ip()))
    }

    /// Returns the text of a member's `/readyz`, if its pod answers.
    pub(super) fn readiness(&self, name: &str) -> Option<String> {
        let address = format!("{}:9700", self.running.get(name)?.ip());
        Some(Http::new(address).fetch("GET /readyz", "").ok()?.body)
    }

    /// Returns what all pods have written, including those that have ended.
    pub(super) fn logs(&self) -> String {
        fs::read_to_string(self.data.join("pods.log")).unwrap_or_default()
    }

    fn start(&mut self, name: &str, object: &Value) -> Result<(), Failed> {
        // The host that has been free for the longest time, so that a new pod gets a new address.
        let place = self.free.remove(0);
        let folder = self.data.join("pods").join(name);
        fs::create_dir(&folder)?;
        let script = container::prepare(object, &self.data, &folder, &place.enter)?;
        // `kubectl exec` must not find half of the script.
        fs::write(folder.join("new"), script)?;
        fs::rename(folder.join("new"), folder.join("exec"))?;
        let log = File::options().create(true).append(true).open(self.data.join("pods.log"))?;
        let mut process = command("sh", "");
        process.arg(folder.join("exec")).args(container::command_line(object));
        let process = process.stdout(log.try_clone()?).stderr(log).start()?;
        let pod = Pod {
            object: object.clone(),
            process,
            place,
            is_ready: None,
            probed_at: Instant::now(),
        };
        self.running.insert(name.to_owned(), pod);
        Ok(())
    }

    async fn stop(&mut self, name: &str) -> Result<(), Failed> {
        if let Some(pod) = self.running.get_mut(name)
            && pod.process.is_alive()
        {
            pod.process.signal(Signal::TERM)?;
            pod.process.ended().await?;
        }
        self.remove(name)
    }

    fn remove(&mut self, name: &str) -> Result<(), Failed> {
        if let Some(pod) = self.running.remove(name) {
            self.free.push(pod.place);
            fs::remove_dir_all(self.data.join("pods").join(name))?;
        }
        Ok(())
    }

    /// Tells the API server if a pod has ended, or if its readiness has changed.
    fn report(&mut self, name: &str) -> Result<(), Failed> {
        let pod = self.running.get_mut(name).ok_or("it does not run")?;
        let set_status = |phase: &str, is_ready: bool| {
            let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" },
                "lastTransitionTime": "2020-01-01T00:00:00Z"});
            let status = json!({"status": {"phase": phase, "conditions": [ready]}});
            call("PATCH", &format!("pods/{name}/status"), &status)
        };
        if let Some(status) = pod.process.try_wait()? {
            if pod.object["spec"]["restartPolicy"] == "Always" {
                return Err(format!("{name} has ended with {status}").into());
            }
            set_status(if status.success() { "Succeeded" } else { "Failed" }, false)?;
            return self.remove(name);
        }
        if pod.is_ready == Some(true) && pod.probed_at.elapsed() < PROBE_INTERVAL {
            return Ok(());
        }
        pod.probed_at = Instant::now();
        let is_ready = pod.passes("readinessProbe");
        if pod.is_ready != Some(is_ready) {
            assert!(!is_ready || pod.passes("livenessProbe"), "{name} would be restarted");
            set_status("Running", is_ready)?;
            pod.is_ready = Some(is_ready);
        }
        Ok(())
    }

    /// Lets the names of the members' Services resolve. The new pods are not ready yet.
    fn write_names(&self) -> Result<(), Failed> {
        let mut names = String::new();
        for service in list(&get("services")?.ok_or("no Services")?["items"]) {
            if let Some(address) = self.endpoint(service, 7000) {
                let ip = address.strip_suffix(":7000").ok_or("a name cannot change the port")?;
                names += &format!("{ip} {}\n", text(&service["metadata"]["name"]));
            }
        }
        Ok(fs::write(self.data.join("hosts"), names)?)
    }
}

/// Whether a pod's claim has the label `lost`, which stands for a volume that cannot be mounted.
fn is_stuck(name: &str) -> Result<bool, Failed> {
    let claim = get(&format!("persistentvolumeclaims/data-{name}"))?;
    Ok(claim.is_some_and(|claim| claim["metadata"]["labels"]["lost"].is_string()))
}

impl Pod {
    fn ip(&self) -> &str {
        self.place.address.split(':').next().unwrap_or_default()
    }

    /// Whether a probe succeeds, or the container has none. It comes from outside of the pod.
    fn passes(&self, probe: &str) -> bool {
        let Some(probe) = self.object["spec"]["containers"][0].get(probe) else { return true };
        let address = format!("{}:{}", self.ip(), probe["httpGet"]["port"]);
        Http::new(address).is_ok(text(&probe["httpGet"]["path"]))
    }
}
