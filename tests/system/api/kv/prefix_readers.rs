//! Reads all values under a prefix through the command, HTTP, Python or Rust.

use std::process::Command;

use indelible::services::kv::KvClient;
use libtest_mimic::Failed;
use serde_json::Value;

use super::{kv, open_client};
use crate::api::http_client::Http;
use crate::api::python::Installed;
use crate::support::{Run, TestCluster};

/// Keys with their values, in the order in which they were returned.
pub(super) type Pairs = Vec<(String, String)>;

const PYTHON_READ: &str = "
import json, sys, indelible
client = indelible.Client(sys.argv[1], secret=sys.argv[2], timeout=60)
print(json.dumps(list(client.get_prefix(sys.argv[3]).items())))
";

/// A reader of one prefix. It does not borrow the cluster, so a test can kill nodes meanwhile.
pub(super) enum PrefixReader {
    Command(Command),
    Http { http: Http, prefix: String },
    Python(Command),
    Rust { client: KvClient, prefix: String },
}

impl PrefixReader {
    pub(super) fn native(cluster: &TestCluster, prefix: &str) -> Result<[PrefixReader; 2], Failed> {
        Ok([
            PrefixReader::Command(kv(cluster, &format!("get --prefix {prefix} --json"))),
            PrefixReader::Rust { client: open_client(cluster)?, prefix: prefix.to_owned() },
        ])
    }

    pub(super) fn through_gateway(
        http: &Http,
        python: &Installed,
        secret: &str,
        prefix: &str,
    ) -> [PrefixReader; 2] {
        let mut script = python.python("-B -c");
        script.args([PYTHON_READ, &format!("http://{}", http.address), secret, prefix]);
        [
            PrefixReader::Http { http: http.bearer(secret).retrying(), prefix: prefix.to_owned() },
            PrefixReader::Python(script),
        ]
    }

    /// Checks that a read returns exactly these pairs.
    pub(super) async fn expect(&mut self, expected: &[(String, String)]) -> Result<(), Failed> {
        let (interface, found): (_, Pairs) = match self {
            PrefixReader::Command(command) => {
                let lines = command.run_async().await?.success()?;
                let pairs = lines.lines().map(|line| pair(&serde_json::from_str(line)?));
                ("the command", pairs.collect::<Result<_, _>>()?)
            }
            PrefixReader::Http { http, prefix } => ("HTTP", read_pages(http, prefix).await?),
            PrefixReader::Python(script) => {
                ("Python", serde_json::from_str(&script.run_async().await?.success()?)?)
            }
            PrefixReader::Rust { client, prefix } => {
                let values = client.get_prefix(prefix).await?;
                ("Rust", values.into_iter().map(|it| (it.key, it.value)).collect())
            }
        };
        assert_eq!(found.len(), expected.len(), "{interface}");
        for (found, expected) in found.iter().zip(expected) {
            assert_eq!(found, expected, "{interface}");
        }
        Ok(())
    }
}

async fn read_pages(http: &Http, prefix: &str) -> Result<Pairs, Failed> {
    let mut pairs = Pairs::new();
    let mut after = String::new();
    loop {
        let page = http.call(&format!("GET /v1/kv?prefix={prefix}&after={after}")).await?.ok();
        for entry in page["keys"].as_array().ok_or("a page lacks its keys")? {
            pairs.push(pair(entry)?);
        }
        let Some(next) = page["next"].as_str() else { return Ok(pairs) };
        assert!(next > after.as_str(), "the cursor {next} does not advance");
        // Any other cursor could reveal a name that the token may not read.
        assert_eq!(Some(next), pairs.last().map(|(key, _)| key.as_str()));
        assert!(page["cursor"].as_str().is_some_and(|it| it.ends_with(next)), "{}", page["cursor"]);
        after = next.to_owned();
    }
}

fn pair(entry: &Value) -> Result<(String, String), Failed> {
    let text = |field| entry[field].as_str().map(str::to_owned).ok_or_else(|| entry.to_string());
    Ok((text("key")?, text("value")?))
}
