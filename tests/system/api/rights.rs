//! Narrowed tokens, Basic authentication, and what a token may do with its own lines and polls.

use std::fs;

use libtest_mimic::Failed;

use super::http_client::ApiGateway;
use super::running;

/// Fails if a route lacks its check or checks another right, or if a stream outlives its right.
pub(super) async fn narrow_tokens() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["rejected a webhook"]);
    let routes = [
        ("read room", "GET /v1/lines"),
        ("write room", "POST /v1/lines"),
        ("write room", "POST /hooks/any"),
        ("write room", "DELETE /v1/lines/999"),
        ("read locks", "GET /v1/locks"),
        ("read locks", "GET /v1/locks/a"),
        ("write locks", "PUT /v1/locks/a/holds/1"),
        ("write locks", "POST /v1/locks/a/holds/1"),
        ("write locks", "DELETE /v1/locks/a/holds/1"),
        ("read polls", "GET /v1/polls/1"),
        ("write polls", "POST /v1/polls"),
        ("write polls", "POST /v1/polls/1/close"),
    ];
    let secret = |rights: &str| rights.replace(' ', "-") + "-0123456789abcdef";
    let line = |(rights, _): (&str, &str)| format!("ann {} {rights}\n", secret(rights));
    fs::write(cluster.path("tokens"), routes.map(line).concat() + "bob all-0123456789abcdef\n")?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let http = &gateway.http;
    for (needed, request) in routes {
        for (rights, _) in routes {
            let answer = http.bearer(&secret(rights)).call(request).await?;
            assert_eq!(answer.status == 403, rights != needed, "{request}, {rights}: {answer:?}");
        }
    }

    let head = http.call("GET /v1/lines").await?.head;
    assert!(head.contains(": bearer realm=\"") && head.contains(": basic realm=\""), "{head}");
    // These are `x:SECRET`, `SECRET:` and `SECRET:x`.
    for (credentials, status) in [
        ("eDphbGwtMDEyMzQ1Njc4OWFiY2RlZg==", 200),
        ("YWxsLTAxMjM0NTY3ODlhYmNkZWY6", 200),
        ("YWxsLTAxMjM0NTY3ODlhYmNkZWY6eA==", 401),
    ] {
        let basic = http.with(&format!("Authorization: Basic {credentials}"));
        assert_eq!(basic.call("GET /v1/lines").await?.status, status, "{credentials}");
    }

    http.bearer("all-0123456789abcdef")
        .send("POST /v1/polls", r#"{"question":"Secret?"}"#)
        .await?
        .ok();
    http.bearer("all-0123456789abcdef").call("POST /v1/polls/1/close").await?.ok();
    assert_eq!(
        http.bearer("write-polls-0123456789abcdef").call("POST /v1/polls/1/close").await?.status,
        204
    );

    let mut stream = http.bearer("all-0123456789abcdef").follow("?from=0").await?;
    fs::write(cluster.path("tokens"), "bob all-0123456789abcdef write\n")?;
    assert_eq!(stream.next().await?, None);
    Ok(())
}

/// Fails if tokens lift the check of the origin too, if a route answers a page that rebinds a name,
/// or if an API without tokens loses its check of the host.
pub(super) async fn host_names() -> Result<(), Failed> {
    const HOST: &str = "Host: indelible.shop.svc:7081";
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["rejected a webhook"]);
    let open = ApiGateway::start(&cluster, "").await?;
    open.http.with(HOST).call("GET /v1/lines").await?.fails("403 forbidden");

    let gateway =
        ApiGateway::start_with(&cluster, "", &[("INDELIBLE_API_TOKENS", "a one-0123456789abcdef")])
            .await?;
    let named = gateway.http.with(HOST);
    named.bearer("one-0123456789abcdef").append("hello").await?;
    let hook = named.send("POST /hooks/one-0123456789abcdef", r#"{"text":"hello"}"#).await?;
    assert_eq!(hook.status, 200);
    let foreign = named.bearer("one-0123456789abcdef").with("Origin: http://other.example");
    foreign.send("POST /v1/lines", "hello").await?.fails("403 forbidden");

    let rebound = named.with("Origin: http://indelible.shop.svc:7081");
    let document = rebound.call("GET /v1/openapi.json").await?.ok();
    for (path, methods) in document["paths"].as_object().ok_or("no paths")? {
        let parts = path.split('/').map(|part| if part.starts_with('{') { "1" } else { part });
        let path = parts.collect::<Vec<_>>().join("/");
        for method in methods.as_object().ok_or("no methods")?.keys() {
            let request = format!("{} {path}", method.to_uppercase());
            assert_eq!(rebound.call(&request).await?.status, 401, "{request}");
        }
    }
    Ok(())
}

/// Fails if a token hides another's line, if a stream that resumes misses the hiding, or if a
/// poll from before the tokens file counts against its name for ever.
pub(super) async fn own_lines_and_polls() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let open = ApiGateway::start(&cluster, "").await?;
    open.http.key("p").send("POST /v1/polls?name=cron", r#"{"question":"Go?"}"#).await?.ok();
    fs::write(cluster.path("tokens"), "cron one-0123456789abcdef\nbob two-0123456789abcdef\n")?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let (cron, bob) =
        (gateway.http.bearer("one-0123456789abcdef"), gateway.http.bearer("two-0123456789abcdef"));
    let slot = cron.key("1").append("a password").await?;
    let id = cron.follow("?from=0").await?.event().await?.id;
    let hide = format!("DELETE /v1/lines/{slot}");
    bob.call(&hide).await?.fails("403 forbidden");
    cron.call("DELETE /v1/lines/999").await?.fails("404 not_found");
    for _twice in 0..2 {
        assert_eq!(cron.call(&hide).await?.status, 204);
    }
    cron.key("2").append("later").await?;
    assert_eq!(bob.lines(10).await?[0]["hidden"], true);
    let mut resumed = bob.with(&format!("Last-Event-ID: {id}")).follow("").await?;
    let hidden = resumed.event().await?;
    assert_eq!((&*hidden.name, hidden.data["slot"].as_u64()), ("hidden", Some(slot)));
    assert_eq!(resumed.event().await?.data["text"], "later");

    bob.call("POST /v1/polls/1/close").await?.fails("403 forbidden");
    assert_eq!(cron.call("POST /v1/polls/1/close").await?.ok()["open"], false);
    Ok(())
}
