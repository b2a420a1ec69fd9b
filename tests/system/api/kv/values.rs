//! Writes awkward values through each interface, and reads them through all interfaces.

use std::collections::BTreeMap;
use std::path::Path;

use indelible::paxos::NodeId;
use indelible::services::kv::KvClient;
use libtest_mimic::{Failed, Trial};
use serde_json::json;

use super::prefix_readers::{Pairs, PrefixReader};
use super::{kv, open_client};
use crate::api::clients::PYTHON;
use crate::api::gaps::cut;
use crate::api::http_client::ApiGateway;
use crate::api::python::Installed;
use crate::support::need::Need::{Program, Released};
use crate::support::released;
use crate::support::{PROGRAM, Run, TestCluster, test_if};

const VALUES: [&str; 10] = [
    "",
    "007",
    "1.10",
    "{a",
    "null",
    "\"quoted\"",
    "one\r\ntwo\r\n",
    " trailing\n\n",
    "a=1&b=50%25 + c\\n",
    "\u{feff}Köln 🙂\0\u{1b}[2J\u{2028}",
];

/// Calls one method with each list of arguments on standard input, and prints the results.
const PYTHON_CALLS: &str = "
import json, sys, indelible
method = getattr(indelible.Client(sys.argv[1], timeout=60), sys.argv[2])
print(json.dumps([method(*arguments) for arguments in json.load(sys.stdin.buffer)]))
";

#[derive(Clone, Copy, Debug)]
enum Interface {
    Command,
    Http,
    Python,
    Rust,
}

const INTERFACES: [Interface; 4] =
    [Interface::Command, Interface::Http, Interface::Python, Interface::Rust];

struct Clients<'c> {
    cluster: &'c TestCluster,
    gateway: ApiGateway,
    python: Installed,
    rust: KvClient,
}

pub(super) fn tests() -> Vec<Trial> {
    let old = released::newest();
    vec![
        test_if("api::kv::values_are_identical_in_all_interfaces", &[Program(PYTHON)], || {
            round_trips(*PROGRAM)
        }),
        test_if(
            "api::kv::all_interfaces_work_with_nodes_of_the_previous_release",
            &[Program(PYTHON), Released(old)],
            || round_trips(old.program),
        ),
    ]
}

/// Fails if an interface trims, parses or converts a value, writes without `keep`, or confuses a
/// missing key with an empty value.
async fn round_trips(node_program: &str) -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(1)?;
    cluster.set_program_of(NodeId(0), Path::new(node_program));
    cluster.up().await?;
    let clients = Clients {
        cluster: &cluster,
        gateway: ApiGateway::start(&cluster, "").await?,
        python: Installed::in_folder_of(&cluster)?,
        rust: open_client(&cluster)?,
    };

    let largest = "ü".repeat(190 * 1024 / 2);
    let mut expected = BTreeMap::new();
    for writer in INTERFACES {
        // The largest value must also fit with the longest key.
        let key = |number| format!("{:-<128}", format!("app/{writer:?}/{number}"));
        let values = VALUES.into_iter().chain([largest.as_str()]);
        let pairs: Vec<(String, &str)> = (0..).map(key).zip(values).collect();
        clients.put_all(writer, &pairs).await?;
        expected.extend(pairs.into_iter().map(|(key, value)| (key, Some(value))));
    }
    let slot = clients.rust.put("app/deleted", "old").await?;
    kv(&cluster, &format!("del app/deleted --if-last={}", slot.0)).run()?.success()?;
    cut(&cluster, slot.0 + 1)?;
    assert!(kv(&cluster, "list app/").run()?.success()?.lines().eq(expected.keys()));
    let pairs: Pairs = expected
        .iter()
        .filter_map(|(key, value)| Some((key.clone(), (*value)?.to_owned())))
        .collect();
    let through_gateway =
        PrefixReader::through_gateway(&clients.gateway.http, &clients.python, "unused", "app/");
    for mut reader in PrefixReader::native(&cluster, "app/")?.into_iter().chain(through_gateway) {
        reader.expect(&pairs).await?;
    }
    expected.extend(["app", "app/deleted"].map(|key| (key.to_owned(), None)));

    let keys: Vec<&str> = expected.keys().map(String::as_str).collect();
    for reader in INTERFACES {
        let found = clients.get_all(reader, &keys).await?;
        assert_eq!(found.len(), expected.len());
        for (found, (key, value)) in found.iter().zip(&expected) {
            assert!(found.as_deref() == *value, "{reader:?} read {key}: {found:?}");
        }
    }
    Ok(())
}

impl Clients<'_> {
    async fn put_all(&self, interface: Interface, pairs: &[(String, &str)]) -> Result<(), Failed> {
        match interface {
            Interface::Command => {
                for (key, value) in pairs {
                    let argument = if value.is_empty() { "" } else { "-" };
                    kv(self.cluster, "put").args([key, argument]).run_with(value)?.success()?;
                }
            }
            Interface::Http => {
                for (key, value) in pairs {
                    // The second type is the default of curl.
                    let declared = if value.is_empty() {
                        "text/plain"
                    } else {
                        "application/x-www-form-urlencoded"
                    };
                    let http = self.gateway.http.with(&format!("Content-Type: {declared}"));
                    http.send(&format!("PUT /v1/kv/{key}"), value).await?.expect(204)?;
                }
            }
            Interface::Python => _ = self.call_python("put", &json!(pairs))?,
            Interface::Rust => {
                for (key, value) in pairs {
                    self.rust.put(key, value).await?;
                }
            }
        }
        Ok(())
    }

    async fn get_all(
        &self,
        interface: Interface,
        keys: &[&str],
    ) -> Result<Vec<Option<String>>, Failed> {
        let mut values = Vec::new();
        match interface {
            Interface::Command => {
                for key in keys {
                    let output = kv(self.cluster, "get").arg(key).run_async().await?;
                    values.push(if output.status == 1 { None } else { Some(output.success()?) });
                }
            }
            Interface::Http => {
                for key in keys {
                    let response = self.gateway.http.call(&format!("GET /v1/kv/{key}")).await?;
                    let is_missing = response.error() == "404 no_key";
                    assert!(is_missing || response.head.contains("text/plain; charset=utf-8"));
                    values.push(if is_missing { None } else { Some(response.expect(200)?) });
                }
            }
            Interface::Python => {
                let calls = keys.iter().map(|key| json!([key])).collect();
                values = serde_json::from_str(&self.call_python("get", &calls)?)?;
            }
            Interface::Rust => {
                for key in keys {
                    values.push(self.rust.get(key).await?.map(|found| found.value));
                }
            }
        }
        Ok(values)
    }

    fn call_python(&self, method: &str, calls: &serde_json::Value) -> Result<String, Failed> {
        let url = format!("http://{}", self.gateway.http.address);
        let mut python = self.python.python("-B -c");
        python.args([PYTHON_CALLS, &url, method]).run_with(calls.to_string())?.success()
    }
}
