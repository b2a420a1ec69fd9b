//! Runs the `console` blocks of the manual, and compares the responses with the documented ones.

use std::collections::BTreeMap;

use libtest_mimic::Failed;
use serde_json::Value;

use super::clients::MANUAL;
use super::http_client::ApiGateway;
use super::running;
use crate::support::{Run, command};

/// The fields whose values differ between runs, or that the manual shortens.
const VARYING: [&str; 9] =
    ["slot", "last_slot", "next", "token", "log", "time_ms", "opened_ms", "closes_ms", "message"];

/// Fails if an example of `docs/http-api.md` gets a different response than the page shows.
pub(super) async fn http_api() -> Result<(), Failed> {
    run_page(MANUAL).await
}

/// Fails if an example of `docs/topics.md` gets a different response than the page shows.
pub(super) async fn topics() -> Result<(), Failed> {
    run_page(include_str!("../../../docs/topics.md")).await
}

/// Runs the blocks in order on a new cluster. Only the address is replaced.
async fn run_page(page: &str) -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    // Maps the slot of each write in the manual to its slot in this run.
    let mut slots = BTreeMap::<u64, u64>::new();
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    // A stream never ends.
    for block in blocks.filter(|block| !block.contains("curl -N")) {
        let commands: Vec<&str> = block.lines().filter_map(|it| it.strip_prefix("$ ")).collect();
        let documented: Vec<&str> = block.lines().filter(|it| !it.starts_with("$ ")).collect();
        let script = commands.join("\n").replace("127.0.0.1:7081", &gateway.http.address);

        let mut shell = command("sh", "-ec");
        shell.arg(script).env("no_proxy", "*");
        shell.env("API", format!("http://{}/v1", gateway.http.address));
        let out = shell.run_async().await?.success()?;

        let (expected, actual) = (responses(&documented.concat())?, responses(&out)?);
        assert_eq!(actual.len(), expected.len(), "{block}{out}");
        for (shown, real) in expected.iter().zip(&actual) {
            assert_eq!(masked(real), masked(shown), "{block}{out}");
            if let (Some(shown), Some(real)) = (shown["slot"].as_u64(), real["slot"].as_u64()) {
                // Where the manual shows a slot twice, the retry must return the original slot.
                assert_eq!(*slots.entry(shown).or_insert(real), real, "{block}{out}");
            }
        }
    }
    assert!(!slots.is_empty(), "no example was found");
    Ok(())
}

fn responses(text: &str) -> Result<Vec<Value>, serde_json::Error> {
    serde_json::Deserializer::from_str(text).into_iter().collect()
}

/// Returns the value with null in each of the [`VARYING`] fields.
fn masked(value: &Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.iter().map(masked).collect()),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| {
                let is_varying = VARYING.contains(&name.as_str());
                (name.clone(), if is_varying { Value::Null } else { masked(value) })
            });
            Value::Object(fields.collect())
        }
        _ => value.clone(),
    }
}
