//! Tests of the HTTP API, with real gateways and nodes.

mod chaos;
mod clients;
mod comparison;
mod conditions;
mod connections;
mod deadlines;
mod denied_streams;
mod examples;
mod gaps;
pub(crate) mod http_client;
mod isolation;
mod kv;
mod limits;
mod line_rates;
mod locks;
mod many_holds;
mod memory;
mod outages;
mod page;
mod partitions;
mod positions;
mod python;
mod released;
mod rights;
mod streams;
mod topic_rates;
mod topics;
mod webhook;

use std::fs;

use indelible::cluster::{Cluster, Service};
use indelible::paxos::NodeId;
use indelible::services::poll::PollId;
use indelible::services::poll::client::{PollClient, Terms};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::{Value, json};

use self::http_client::ApiGateway;
use crate::support::exit::{CONFIG, MISSING, USAGE};
use crate::support::need::Need::{Browser, Program, Root};
use crate::support::{Run, TIMEOUT, TestCluster, only, options, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("api::bad_calls_get_json_errors_and_change_nothing", bad_calls),
        test("api::messages_idempotency_keys_and_polls_work", lines_keys_and_polls),
        test("api::tokens_give_names_and_rights_until_they_are_removed", tokens),
        test("api::refused_webhooks_are_logged", webhook::refusals_are_logged),
        test("api::narrow_tokens_reach_only_their_routes", rights::narrow_tokens),
        test("api::host_check_is_skipped_only_with_tokens", rights::host_names),
        test("api::a_token_hides_its_lines_and_closes_its_polls", rights::own_lines_and_polls),
        test("api::positions_of_another_log_are_refused", positions::another_log),
        test("api::positions_survive_replacing_all_stores", positions::replaced_stores),
        test("api::a_gateway_serves_only_the_expected_cluster", positions::expected_id),
        test("api::reads_of_truncated_history_return_gone", positions::cut_history),
        test("api::lock_stream_reports_each_change_of_holder", locks::watch),
        test("api::slow_streams_miss_nothing_and_delay_nobody", slow_streams),
        test("api::chat_and_poll_clusters_serve_their_routes", single_services),
        test("api::without_a_majority_calls_fail_and_streams_wait", no_majority),
        test("api::streams_report_a_lost_majority_and_recover", outages::streams),
        test("api::streams_deliver_the_events_that_their_gateway_was_denied", denied_streams::run),
        test("api::pages_that_are_read_together_all_arrive", outages::burst),
        test("api::queueing_delay_is_not_reported_as_an_outage", outages::long_queue),
        test("api::the_page_and_the_api_share_names_polls_and_hidden_lines", page::run),
        test("api::subscribers_leave_an_isolated_leader", partitions::isolated_leader),
        test("api::a_gateway_works_without_a_link_to_the_leader", partitions::unreachable_leader),
        test("api::abandoned_calls_are_never_sent", partitions::abandoned_calls),
        test("api::holds_work_on_a_lock_cluster", locks::plain),
        test("api::holds_work_with_tls", locks::encrypted),
        test("api::topics::events_come_back_as_sent_and_in_order", topics::reads),
        test("api::topics::refused_appends_add_nothing", topics::refusals),
        test("api::topics::tokens_reach_only_their_topics", topics::rights),
        test("api::topics::registers_survive_truncation", gaps::registers),
        test("api::topics::the_advice_after_a_gap_loses_nothing", gaps::advice),
        test("api::topics::deletions_check_conditions_and_reach_readers", gaps::deletions),
        test_if(
            "api::topics::readers_of_quiet_topics_survive_truncation",
            &[Program(clients::PYTHON)],
            gaps::quiet_readers,
        ),
        test("api::topics::conditions_hold_under_faults", conditions::run),
        test_if("api::topics::the_manual_runs", &[Program(clients::PYTHON)], topics::manual),
        test_if(
            "api::topics::the_curl_examples_run",
            &[Program("curl"), Program("openssl")],
            examples::topics,
        ),
        test_if(
            "api::late_calls_with_keys_are_not_applied",
            &[Program("faketime")],
            deadlines::run,
        ),
        line_rates::benchmark(),
        topic_rates::benchmark(),
        test("api::locks_have_a_total_limit", limits::locks),
        test_if(
            "api::full_disks_reject_only_messages_until_truncation",
            &[Root],
            limits::full_disks,
        ),
        test("api::guarantees_hold_while_leaders_and_gateways_are_killed", chaos::run),
        test_if("api::the_manual_runs", &[Program(clients::PYTHON)], clients::manual),
        test_if(
            "api::the_curl_examples_run",
            &[Program("curl"), Program("openssl")],
            examples::http_api,
        ),
        test_if("api::slack_sdk_posts", &[Program(clients::PYTHON)], clients::slack),
        test_if(
            "api::python_clients_work_behind_nginx",
            &[Program(clients::PYTHON), Program("nginx")],
            clients::behind_nginx,
        ),
        test_if(
            "api::nginx_never_resends_a_write",
            &[Program("nginx")],
            clients::nginx_resends_only_reads,
        ),
        test_if(
            "api::an_event_source_resumes",
            &[Program("chromedriver"), Browser],
            clients::event_source,
        ),
    ];
    tests.extend(kv::tests());
    tests.extend(python::tests());
    tests.extend(released::tests());
    tests.extend(comparison::tests());
    tests.extend(streams::tests());
    tests.extend(connections::tests());
    tests.extend(isolation::tests());
    tests.extend(many_holds::tests());
    tests.extend(memory::tests());
    tests
}

/// Creates a cluster that runs `all`, or the single service of this name.
fn formatted(service: &str, nodes: u16) -> Result<TestCluster, Failed> {
    match Service::ALL.into_iter().find(|single| single.name() == service) {
        Some(single) => TestCluster::new(options(nodes), only(single)),
        None => TestCluster::new(options(nodes), Cluster::with_all_services),
    }
}

async fn running(service: &str, nodes: u16) -> Result<TestCluster, Failed> {
    let mut cluster = formatted(service, nodes)?;
    cluster.up().await?;
    Ok(cluster)
}

fn texts(lines: &[Value]) -> Vec<&str> {
    lines.iter().map(|line| line["text"].as_str().unwrap_or("no text")).collect()
}

/// Fails if a rejection of axum reaches the caller as plain text, if bad input is accepted, or if
/// the OpenAPI document and the router disagree.
async fn bad_calls() -> Result<(), Failed> {
    const JSON: &str = "Content-Type: application/json";
    const BAD: &str = "400 bad_request";
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["rejected a webhook"]);
    let gateway = ApiGateway::start(&cluster, "").await?;
    let long_key = format!("Idempotency-Key: {}", "k".repeat(129));
    let long_id = format!("PUT /v1/locks/a/holds/{}", "i".repeat(129));
    let many_names = format!("PUT /v1/locks/{}a/holds/1", "a,".repeat(64));
    let long_text = vec![b'x'; (191 << 10) + 1];
    let long_body = vec![b'x'; 16 << 20];
    let cases: &[(&str, &str, &[u8], &str)] = &[
        ("GET /", "", b"", "404 not_found"),
        ("GET /v1/polls/7", "", b"", "404 not_found"),
        ("POST /v1/polls/7/close", "", b"", "404 not_found"),
        ("GET /v1/polls/seven", "", b"", BAD),
        ("GET /v1/lines?from=-1", "", b"", BAD),
        ("GET /v1/lines?limit=0", "", b"", BAD),
        ("GET /v1/lines?limit=1001", "", b"", BAD),
        ("GET /v1/lines?form=1", "", b"", BAD),
        ("GET /v1/lines", "Last-Event-ID: x", b"", BAD),
        ("GET /v1/lines?from=999", "", b"", "409 beyond_end"),
        ("GET /v1/lines?from=18446744073709551615", "", b"", "409 beyond_end"),
        ("POST /v1/lines", "", b"", BAD),
        ("POST /v1/lines", "", b" \n", BAD),
        ("POST /v1/lines", "", b"caf\xe9", BAD),
        ("POST /v1/lines", "", b"\x1b[2J", BAD),
        ("POST /v1/lines", "", &long_text, "413 too_long"),
        ("POST /v1/lines", "", &long_body, "413 too_long"),
        ("POST /v1/lines", "Content-Length: 2000000", b"", "413 too_long"),
        ("POST /v1/lines", JSON, b"{\"text\":", BAD),
        ("POST /v1/lines", JSON, b"[\"hi\"]", BAD),
        ("POST /v1/lines", JSON, br#"{"text":"hi","sender":"bob"}"#, BAD),
        ("POST /v1/lines", "Content-Type: image/png", b"hi", "415 unsupported_type"),
        ("POST /v1/lines", "Content-Encoding: gzip", b"hi", "415 unsupported_type"),
        ("POST /v1/lines", &long_key, b"hi", BAD),
        ("POST /v1/lines?name=", "", b"hi", BAD),
        ("POST /v1/lines?name=a%0Ab", "", b"hi", BAD),
        ("POST /v1/lines", "Origin: http://other.example", b"hi", "403 forbidden"),
        ("POST /v1/lines", "Host: other.example", b"hi", "403 forbidden"),
        ("POST /v1/lines", "X-Forwarded-For: 192.0.2.1", b"hi", "403 forbidden"),
        ("POST /hooks/ann", "", b"hi", BAD),
        ("PUT /v1/locks/a/holds/1?ttl_ms=0", "", b"", BAD),
        ("PUT /v1/locks/a/holds/1?ttl_ms=86400001", "", b"", BAD),
        ("PUT /v1/locks/a/holds/1?ttl=5000", "", b"", BAD),
        ("PUT /v1/locks/a/holds/1", JSON, br#"{"ttl_ms":600000}"#, BAD),
        ("PUT /v1/locks/a/holds/1?label=a%0Ab", "", b"", BAD),
        ("GET /v1/lines", "", b"from=1", BAD),
        ("GET /v1/lines?log=abcdef", "", b"", BAD),
        ("POST /v1/lines", "If-Match: \"4\"", b"hi", BAD),
        ("POST /v1/lines", "Idempotency-Key: a\r\nIdempotency-Key: b", b"hi", BAD),
        ("DELETE /v1/lines/0", "", b"", "403 forbidden"),
        ("PUT /v1/locks/a,,b/holds/1", "", b"", BAD),
        ("PUT /v1/locks/%ff/holds/1", "", b"", BAD),
        (&long_id, "", b"", BAD),
        (&many_names, "", b"", BAD),
        ("POST /v1/polls", JSON, br#"{"question":"q","choices":["one"]}"#, BAD),
        ("POST /v1/polls", JSON, br#"{"question":"q","for_ms":0}"#, BAD),
        ("POST /v1/polls", "Content-Type: text/plain", b"q", "415 unsupported_type"),
    ];
    let http = &gateway.http;
    for (request, header, body, expected) in cases {
        let http = if header.is_empty() { http.clone() } else { http.with(header) };
        let answer = http.send(request, body).await?;
        assert_eq!(answer.error(), *expected, "{request} {header}: {}", answer.body);
    }
    let proxied = http.with("X-Forwarded-For: 192.0.2.1").call("GET /v1/lines").await?;
    for answer in [proxied, http.call("DELETE /v1/lines/0").await?] {
        assert!(answer.body.contains("--tokens (or INDELIBLE_TOKENS)"), "{}", answer.body);
    }
    assert!(http.lines(10).await?.is_empty());
    assert_eq!(http.call("GET /v1/locks").await?.ok(), json!({ "locks": [], "next": null }));
    http.call("GET /v1/polls/1").await?.fails("404 not_found");

    let document = http.call("GET /v1/openapi.json").await?.ok();
    let paths = document["paths"].as_object().ok_or("no paths")?;
    assert_eq!((document["openapi"].as_str(), paths.len()), (Some("3.1.0"), 15));
    assert_eq!(document["servers"], json!([{ "url": ".." }]));
    for (path, item) in paths {
        // PUT comes first, because it creates the key that GET reads.
        for method in ["put", "get", "post", "delete", "patch"] {
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            let answer = http.with("Content-Type: text/plain").call(&request).await?;
            if item[method].is_null() {
                answer.fails("405 method_not_allowed");
                assert!(answer.head.contains("\nallow: "), "{answer:?}");
            } else {
                let is_described = item[method]["responses"][answer.status.to_string()].is_object();
                assert!(is_described && answer.status != 404, "{request}: {answer:?}");
            }
        }
    }
    for code in document["components"]["schemas"]["Code"]["enum"].as_array().ok_or("no codes")? {
        let code = format!("`{}`", code.as_str().ok_or("no code")?);
        assert!(clients::MANUAL.contains(&code), "the manual lacks {code}");
    }
    Ok(())
}

/// Fails if a text is changed on its way, if a key counts for another name or another text, or if
/// anybody may close a poll.
async fn lines_keys_and_polls() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let (http, longest) = (&gateway.http, "ü".repeat(191 << 9));
    let escaped = format!(r#"{{"text":"{}"}}"#, r"\u00fc".repeat(191 << 9));
    let cases = [
        ("application/x-www-form-urlencoded", "a=1&b=50%25 + c", "a=1&b=50%25 + c"),
        ("application/x-www-form-urlencoded", r#"{"text":"hi"}"#, r#"{"text":"hi"}"#),
        ("text/plain; charset=utf-8", "\u{feff} one\r\n\ttwo\r\n", " one\n\ttwo"),
        ("Application/JSON", &escaped, &longest),
    ];
    for (at, (kind, body, _)) in cases.iter().enumerate() {
        http.key(&at.to_string()).with(&format!("Content-Type: {kind}")).append(body).await?;
    }
    http.call("PUT /v1/locks/a/holds/1").await?.ok();
    let slot = http.key("k").append("once").await?;
    assert_eq!(http.key("k").append("once").await?, slot);
    assert_eq!(http.key("\"k\"").append("once").await?, slot);
    http.key("k").send("POST /v1/lines", "other").await?.fails("422 key_reused");
    http.key("k").send("POST /v1/lines?name=zo%C3%AB", "other").await?.ok();
    let form = "payload=%7B%22text%22%3A%22a+form%22%7D";
    assert_eq!(http.key("k").send("POST /hooks/any?name=alerts", form).await?.body, "ok");
    cluster.command("chat --name=ann").run_with(b"caf\xe9\n")?.success()?;

    let lines = http.lines(2).await?;
    assert!(texts(&lines[..4]) == cases.map(|(.., text)| text), "{:.200?}", texts(&lines));
    let rest: Vec<_> = lines[4..].iter().map(|it| json!([it["sender"], it["text"]])).collect();
    let expected = json!([["api", "once"], ["zoë", "other"], ["alerts", "a form"], ["ann", null]]);
    assert_eq!((json!(rest), &lines[7]["text_base64"]), (expected, &json!("Y2Fm6Q==")));
    assert!(lines.iter().all(|line| line["time_ms"].as_u64() > Some(1_700_000_000_000)));

    let new = r#"{"question":"Lunch?","choices":["pizza","soup"],"for_ms":600000}"#;
    let poll = http.key("p").send("POST /v1/polls", new).await?.ok();
    assert_eq!(http.key("p").send("POST /v1/polls", new).await?.ok(), poll);
    assert_eq!(http.call("GET /v1/polls/1").await?.ok(), poll);
    assert_eq!(json!([poll["id"], poll["open"], poll["counts"]]), json!([1, true, null]));
    http.call("POST /v1/polls/1/close?name=bob").await?.fails("403 forbidden");
    let closed = http.call("POST /v1/polls/1/close").await?.ok();
    assert_eq!(json!([closed["open"], closed["counts"]]), json!([false, [0, 0]]));
    Ok(())
}

/// Fails if the API starts or answers without a token that it needs, if the name of a token stays
/// free until its first line, if a removed token keeps its stream, if SIGHUP ends the gateway, or
/// if an empty file keeps the last token valid or revokes it without a warning.
async fn tokens() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&[
        "rejected a webhook",
        "the previous tokens remain valid",
        "no tokens",
    ]);
    let web =
        |flags: &str| cluster.offline(&format!("web {flags}")).arg(cluster.cluster_file()).run();
    web("--api=0.0.0.0:0")?.fails(USAGE, "--tokens")?;
    web("--api=127.0.0.1:0 --tokens=tokens")?.fails(MISSING, "tokens")?;
    let write = |text: &str| fs::write(cluster.path("tokens"), text);
    write("cron x\n")?;
    web("--api=127.0.0.1:0 --tokens=tokens")?.fails(CONFIG, "shorter than 16 bytes")?;
    write("cron\n")?;
    web("--api=127.0.0.1:0 --tokens=tokens")?.fails(CONFIG, "tokens: line 1")?;

    write("\u{feff}# callers\r\ncron secret-1-of-a-bot\r\nboard secret-2-of-a-bot read\r\n")?;
    let mut gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let http = gateway.http.clone();
    let [cron, board, late] =
        ["secret-1-of-a-bot", "secret-2-of-a-bot", "secret-3-of-a-bot"].map(|it| http.bearer(it));
    for stranger in [&http, &late] {
        for request in ["GET /v1/lines", "GET /v1/locks", "GET /v1/polls/1", "POST /hooks/cron"] {
            stranger.call(request).await?.fails("401 unauthorized");
        }
    }
    let hold = "/v1/locks/a/holds/1";
    let writes = ["/v1/lines", "/v1/polls", "/v1/polls/1/close", "/hooks/secret-2-of-a-bot", hold];
    let others = [format!("PUT {hold}"), format!("DELETE {hold}")];
    for request in writes.map(|path| format!("POST {path}")).iter().chain(&others) {
        board.call(request).await?.fails("403 forbidden");
    }
    cron.send("POST /v1/lines?name=ann", "hi").await?.fails("403 forbidden");
    let (mut valid, mut lost) = (cron.follow("?from=0").await?, board.follow("?from=0").await?);
    cron.append("hi").await?;
    for stream in [&mut valid, &mut lost] {
        assert_eq!(stream.event().await?.data["sender"], "cron");
    }

    write("cron secret-1-of-a-bot\nlate secret-3-of-a-bot writes\n")?;
    gateway.process.signal(Signal::HUP)?;
    until("the error is logged", async || Ok(gateway.log().contains("line 2: unknown permission")))
        .await?;
    assert_eq!(lost.next().await?, None);
    board.call("GET /v1/locks").await?.fails("401 unauthorized");
    late.call("GET /v1/locks").await?.fails("401 unauthorized");
    cron.call("GET /v1/locks").await?.ok();
    write("cron secret-1-of-a-bot\nlate secret-3-of-a-bot\n")?;
    until("the new token works", async || Ok(late.call("GET /v1/locks").await?.status == 200))
        .await?;
    cron.append("still").await?;
    assert_eq!(valid.event().await?.data["text"], "still");
    until("the new name is reserved", async || {
        let chat = cluster.command("chat --name=LATE").run_with("me\n")?;
        Ok(chat.status != 0 && chat.err.contains("API token"))
    })
    .await?;

    write("")?;
    until("the warning is logged", async || Ok(gateway.log().contains("contains no tokens")))
        .await?;
    cron.call("GET /v1/locks").await?.fails("401 unauthorized");
    write("cron secret-1-of-a-bot\n")?;
    let is_valid = async || Ok(cron.call("GET /v1/locks").await?.status == 200);
    until("the token is valid again", is_valid).await?;
    assert!(!gateway.log().contains("secret-"), "{}", gateway.log());
    gateway.process.stop(Signal::TERM).await
}

/// Fails if a stream that is behind the feed skips or repeats lines, or holds up the others, or if
/// the gateway has no limit of streams or keeps the permits of closed ones.
async fn slow_streams() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["open streams"]);
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let (mut quick, mut slow) = (http.follow("?from=0").await?, http.follow("?from=0").await?);
    // The lines exceed the buffers of the sockets and the chunks that the feed keeps.
    let mut events = Vec::new();
    for number in 0..80 {
        let text = format!("{number} {}", "x".repeat(if number < 30 { 190 << 10 } else { 1 }));
        http.key(&number.to_string()).append(&text).await?;
        events.push(quick.event().await?);
        assert!(events[number].data["text"] == text, "line {number}");
    }
    let mut last_id = "0";
    for event in &events {
        // On a busy machine the writes take so long that the gateway disconnects the slow client.
        let got = match slow.next().await? {
            Some(got) => got,
            None => {
                slow = http.follow(&format!("?from={last_id}")).await?;
                slow.event().await?
            }
        };
        assert!(got == *event, "the event {}", event.id);
        last_id = &event.id;
    }
    let resume = format!("Last-Event-ID: {}", events[78].id);
    assert_eq!(http.with(&resume).follow("?from=0").await?.event().await?, events[79]);

    let mut streams = Vec::new();
    while streams.len() < 254 {
        streams.push(until("a stream opens", async || Ok(http.follow("").await.ok())).await?);
    }
    let accepting = http.with("Accept: text/event-stream");
    accepting.call("GET /v1/lines").await?.fails("429 limit");
    streams.clear();
    let beyond = async || {
        let refusal = http.follow("?from=999").await.err();
        Ok(refusal.is_some_and(|head| head.to_string().contains(" 409 ")))
    };
    until("a permit is free, and the start is checked", beyond).await
}

/// Fails if a key or choices are ignored where the cluster lacks them.
async fn single_services() -> Result<(), Failed> {
    let (chat, polls) = (running("chat", 1).await?, running("poll", 1).await?);
    let gateway = ApiGateway::start(&chat, &polls.cluster_file().to_string_lossy()).await?;
    let http = &gateway.http;
    http.key("k").send("POST /v1/lines", "hi").await?.fails("400 unsupported");
    http.send("POST /v1/lines", "a\nb").await?.fails("400 bad_request");
    for request in ["GET /v1/locks", "GET /v1/kv/a"] {
        // Advice to edit `service` in the cluster file would stop all nodes.
        assert!(http.call(request).await?.fails("404 no_service").contains("was created with"));
    }
    let slot = http.append("one").await?;
    let mut stream = http.follow("?from=0").await?;
    let line = json!({ "slot": slot, "sender": "api", "text": "one", "time_ms": null });
    assert_eq!(stream.event().await?.data, line);
    assert!(chat.send("two\n")?.contains("api: one"));
    assert_eq!(stream.event().await?.data["text"], "two");
    assert_eq!(texts(&http.lines(1).await?), ["one", "two"]);

    let choices = r#"{"question":"Go?","choices":["a","b"]}"#;
    http.send("POST /v1/polls", choices).await?.fails("400 unsupported");
    let voter = PollClient::open(polls.cluster(), Terms { patience: TIMEOUT, ..Terms::default() });
    let silent = PollClient::open(polls.cluster(), Terms { patience: TIMEOUT, ..Terms::default() });
    assert!(voter.join(&"ann".into()).await?.is_ok() && silent.join(&"bob".into()).await?.is_ok());
    assert_eq!(http.send("POST /v1/polls", r#"{"question":"Go?"}"#).await?.ok()["open"], true);
    voter.vote(PollId(1), false).await?;
    assert_eq!(http.call("POST /v1/polls/1/close").await?.ok()["counts"], json!([0, 1]));
    http.call("POST /v1/polls/9/close").await?.fails("404 not_found");
    Ok(())
}

/// Fails if a call waits for ever, also in the queue for history pages. Also fails if a stream gets
/// 503, after which an `EventSource` gives up, or if a stream does not report the lost majority.
async fn no_majority() -> Result<(), Failed> {
    let mut cluster = formatted("all", 3)?;
    cluster.start(NodeId(0))?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let (http, keyed) = (&gateway.http, gateway.http.key("k"));
    let pages = (0..200).map(|_| http.try_send("GET /v1/lines", b""));
    let (line, hold, pages, mut stream) = tokio::try_join!(
        keyed.try_send("POST /v1/lines", b"once"),
        http.try_send("PUT /v1/locks/a/holds/1", b""),
        futures_util::future::try_join_all(pages),
        http.follow("?from=0"),
    )?;
    for answer in [line, hold].into_iter().chain(pages) {
        assert!(answer.fails("503 unavailable").contains("unknown"));
        assert!(answer.head.contains("retry-after: 1"), "{answer:?}");
    }
    assert_eq!(stream.next_of_any_kind().await?.ok_or("no event")?.name, "unavailable");
    cluster.up().await?;
    let slot = keyed.retrying().append("once").await?;
    assert_eq!(stream.event().await?.data["slot"], slot);
    assert_eq!(texts(&http.retrying().lines(10).await?), ["once"]);
    Ok(())
}
