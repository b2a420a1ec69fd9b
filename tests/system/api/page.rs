//! The HTTP API and the web page, used together on one room.

use std::fs;

use futures_util::{SinkExt, StreamExt};
use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;

use super::http_client::ApiGateway;
use super::running;
use crate::support::exit::USAGE;
use crate::support::{Run, TIMEOUT};

/// Fails if the API bypasses the join code, if a person can take the name of a token, if a hidden
/// text stays readable, or if the API opens a kind of poll that the page does not vote in.
pub(super) async fn run() -> Result<(), Failed> {
    let (cluster, ports) = (running("all", 1).await?, Ports::reserve(1)?);
    let page = format!("--listen=127.0.0.1:{} --join-code=open-sesame", ports.port(0));
    cluster.command(&format!("web --api=127.0.0.1:0 {page}")).run()?.fails(USAGE, "--tokens")?;
    fs::write(cluster.path("tokens"), "cron secret-0123456789abcdef")?;
    let gateway = ApiGateway::start(&cluster, &format!("--tokens=tokens {page}")).await?;
    let cron = gateway.http.bearer("secret-0123456789abcdef");
    cron.key("p").send("POST /v1/polls", r#"{"question":"Go?"}"#).await?.ok();

    let (mut socket, _) = connect_async(format!("ws://127.0.0.1:{}/socket", ports.port(0))).await?;
    let mut call = async |message: Value, kind: &str| {
        socket.send(Message::text(message.to_string())).await?;
        while let Some(frame) = timeout(TIMEOUT, socket.next()).await? {
            let answer: Value = serde_json::from_slice(&frame?.into_data()).unwrap_or_default();
            if let Some(value) = answer.get(kind) {
                return Ok(value.clone());
            }
        }
        Err::<Value, Failed>(format!("no answer to {message}").into())
    };
    let id = |number: u8| format!("{number:032x}");
    let (session, secret) = (id(1), "0123456789abcdef".repeat(2));
    let hello =
        json!({"page": 1, "session": session, "secret": secret, "name": "", "code": "open-sesame"});
    call(json!({ "hello": hello }), "you").await?;
    let refused = call(json!({ "name": "CRON" }), "you").await?;
    assert!(refused["name"].is_null() && refused.to_string().contains("API token"), "{refused}");
    assert_eq!(call(json!({ "name": "kim" }), "you").await?["name"], "kim");

    assert!(call(json!({ "do": [id(2), { "vote": [1, 1] }] }), "done").await?[1].is_null());
    assert_eq!(cron.call("POST /v1/polls/1/close").await?.ok()["counts"], json!([0, 1]));

    let mut stream = cron.follow("?from=0").await?;
    let slot = call(json!({ "say": [1, "kim", "my password"] }), "taken").await?[1].clone();
    let mut line = stream.event().await?.data;
    assert_eq!(line["text"], "my password");
    assert!(call(json!({ "do": [id(3), { "hide": slot }] }), "done").await?[1].is_null());
    let event = stream.event().await?;
    assert_eq!((&*event.name, &event.data["slot"]), ("hidden", &slot));
    line = json!({ "slot": slot, "sender": "kim", "hidden": true, "time_ms": line["time_ms"] });
    assert_eq!(cron.follow("?from=0").await?.event().await?.data, line);
    assert_eq!(cron.lines(10).await?, [line]);
    Ok(())
}
