//! Real clients, unchanged: Python with the commands of the manual, Python's and Slack's libraries,
//! nginx, and a browser.

use std::convert::Infallible;
use std::future::pending;

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::http_client::ApiGateway;
use super::python::Installed;
use super::running;
use crate::support::browser::Browser;
use crate::support::http::Http;
use crate::support::nginx::nginx;
use crate::support::{Run, command, data};

pub(super) const MANUAL: &str = include_str!("../../../docs/http-api.md");

/// The Python that has the packages of `tests/lint/requirements.txt`.
pub(super) const PYTHON: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/venv/bin/python");

/// Fails if the manual's `fenced.py` stops working, or if it writes with a token that is too low.
pub(super) async fn manual() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let client = Installed::in_folder_of(&cluster)?;
    let fenced = async || client.example("fenced.py", &gateway.http.address)?.run_async().await;
    let (one, other) = tokio::try_join!(fenced(), fenced())?;
    let mut outputs = [one.success()?, other.success()?];
    outputs.sort_by_key(|output| !output.contains("is 1\n"));
    let counts = outputs.iter().flat_map(|output| output.lines().map(|it| &it[it.len() - 1..]));
    assert_eq!(counts.collect::<String>(), "123456", "{outputs:?}");
    assert!(gateway.http.call("GET /v1/locks/counter").await?.ok()["holder"].is_null());
    // The first gateway accepts connections, and never answers.
    let hung = std::net::TcpListener::bind("127.0.0.1:0")?;
    let urls = [hung.local_addr()?.to_string(), gateway.http.address.clone()];
    let mut worker = client.python("examples/fenced.py counter.db");
    worker.args(urls.map(|it| format!("http://{it}")));
    assert!(worker.run_async().await?.success()?.ends_with("9\n"));
    let later = "import sqlite3; db = sqlite3.connect('counter.db'); \
                 db.execute('UPDATE counter SET token = 999'); db.commit()";
    client.python("-c").arg(later).run()?.success()?;
    fenced().await?.fails(1, "has seen a token above").map(drop)
}

/// Fails if the webhook refuses the headers or a message of Slack's library.
pub(super) async fn slack() -> Result<(), Failed> {
    const SCRIPT: &str = r#"
import sys
from slack_sdk.webhook import WebhookClient
hook = WebhookClient(sys.argv[1])
block = {"type": "section", "text": {"type": "mrkdwn", "text": "a block"}}
for message in {"text": "gr\u00fcn\r\nblau"}, {"attachments": [{"fallback": "firing"}]}, {"blocks": [block]}:
    answer = hook.send(**message)
    assert (answer.status_code, answer.body) == (200, "ok"), answer.body
assert WebhookClient(sys.argv[1] + "x").send(text="no").status_code == 401
"#;
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["rejected a webhook"]);
    std::fs::write(cluster.path("tokens"), "alerts with/slash+plus=\n")?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let url = format!("http://{}/hooks/with/slash+plus=", gateway.http.address);
    command(PYTHON, "-c").args([SCRIPT, &url]).env("no_proxy", "*").run_async().await?.success()?;
    let lines = gateway.http.bearer("with/slash+plus=").lines(10).await?;
    assert_eq!(super::texts(&lines), ["grün\nblau", "firing", "a block"]);
    assert!(
        lines.iter().all(|line| line["sender"] == "alerts") && !gateway.log().contains("slash")
    );
    Ok(())
}

/// Returns the manual's configuration of nginx. Only the addresses are replaced.
fn nginx_configuration(proxy: &str, [one, other]: [&str; 2]) -> Result<String, Failed> {
    let block = MANUAL.split("```nginx\n").nth(1).and_then(|it| it.split("```").next());
    let servers = block.ok_or("the manual lacks the configuration")?;
    let servers = servers.replace("listen 8080;", &format!("listen {proxy};"));
    let servers = servers.replace("127.0.0.1:7081 ", &format!("{one} "));
    Ok(servers.replace("127.0.0.1:7082 ", &format!("{other} ")))
}

/// The first gateway that gets a request dies before it responds. Fails if the manual's
/// configuration of nginx passes a write on to the second gateway, or does not pass on a read.
pub(super) async fn nginx_resends_only_reads() -> Result<(), Failed> {
    for (method, expected) in [("PUT", 502), ("DELETE", 502), ("POST", 502), ("GET", 204)] {
        let (folder, ports) = (data()?, Ports::reserve(1)?);
        let proxy = format!("127.0.0.1:{}", ports.port(0));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let servers = nginx_configuration(&proxy, [&address, &address])?;
        let _nginx = nginx(folder.path(), &servers, ports.port(0)).await?;

        let request = format!("{method} /v1/topics/a%2Fb?if_last=7");
        let gateways = async {
            drop(accept_request(&listener, &request).await?);
            let mut second = accept_request(&listener, &request).await?;
            second.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
            pending::<Result<Infallible, Failed>>().await
        };
        let mut connection = Http::new(proxy).connect().await?;
        let proxied = request.replace(" /", " /indelible/");
        let answer = tokio::select! {
            answer = connection.try_send(&proxied, "") => answer?,
            failure = gateways => match failure? {},
        };
        assert_eq!(answer.status, expected, "{method}");
    }
    Ok(())
}

/// Accepts a connection, and reads a request without a body, which must have this method and path.
async fn accept_request(listener: &TcpListener, expected: &str) -> Result<TcpStream, Failed> {
    let mut lines = BufReader::new(listener.accept().await?.0).lines();
    assert_eq!(lines.next_line().await?, Some(format!("{expected} HTTP/1.1")));
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    Ok(lines.into_inner().into_inner())
}

/// Runs `python_clients.py` against the manual's configuration of nginx, one of whose two gateways
/// is down. The script says what each check guards.
pub(super) async fn behind_nginx() -> Result<(), Failed> {
    let (cluster, ports) = (running("all", 1).await?, Ports::reserve(2)?);
    std::fs::write(cluster.path("tokens"), "app secret-0123456789abcdef\n")?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    gateway.http.bearer("secret-0123456789abcdef").call("GET /v1/lines").await?.ok();
    let [proxy, down] = [0, 1].map(|at| format!("127.0.0.1:{}", ports.port(at)));
    let servers = nginx_configuration(&proxy, [&gateway.http.address, &down])?;
    let _nginx = nginx(cluster.folder(), &servers, ports.port(0)).await?;
    let mut python = command(PYTHON, "-c");
    python.args([include_str!("python_clients.py"), &format!("http://{proxy}/indelible")]);
    python.env("no_proxy", "*").run_async().await?.success().map(drop)
}

/// Fails if a stream lacks its first id, or if the id of a line is not the slot after it.
pub(super) async fn event_source() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let mut gateway = ApiGateway::start(&cluster, "").await?;
    gateway.http.append("earlier").await?;
    let browser = Browser::start()?;
    browser.go(&format!("http://{}/v1/openapi.json", gateway.http.address))?;
    browser.run(
        "window.texts = [];
         const source = new EventSource('/v1/lines');
         source.addEventListener('start', () => { window.started = true; });
         source.onmessage = (event) => texts.push(JSON.parse(event.data).text);",
    )?;
    browser.wait_for("window.started")?;
    let mut expected = Vec::new();
    for text in ["one", "two"] {
        // The line is written while the browser has no stream.
        gateway.process.kill()?;
        cluster.send(&format!("{text}\n"))?;
        gateway.kill_and_restart().await?;
        expected.push(text);
        browser.wait_for(&format!("texts.includes('{text}')"))?;
    }
    browser
        .run("return fetch('/v1/lines', { method: 'POST', body: 'a\\n\\nid: 0' }).then(() => 0)")?;
    expected.push("a\n\nid: 0");
    browser.wait_for("texts.length >= 3")?;
    assert_eq!(browser.run("return texts")?, json!(expected));
    Ok(())
}
