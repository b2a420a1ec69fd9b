//! `indelible kv`: its output, its errors, its permissions and its manual.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::process::Stdio;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use indelible::services::kv::{Error, VALUE_BYTES_MAX};
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use super::{kv, open_client};
use crate::api::http_client::ApiGateway;
use crate::api::{formatted, running};
use crate::support::exit::{CONFIG, DISK, FORBIDDEN, UNAVAILABLE, USAGE};
use crate::support::need::Need::Program;
use crate::support::{PROGRAM, Run, TIMEOUT, TestCluster, command, options, test, test_if};
use crate::web::gateway::tab::Web;

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::kv::command_checks_conditions", conditions),
        test("api::kv::command_escapes_values_on_a_terminal", terminal),
        test("api::kv::put_reads_standard_input_and_refuses_it_if_empty", put_input),
        test("api::kv::watch_exits_with_its_reader", watch_without_reader),
        test("api::kv::command_errors_name_their_cause", errors),
        test("api::kv::command_reports_the_total_size_limit", total_size),
        test("api::kv::command_works_without_a_cluster_file", addresses),
        test("api::kv::only_writes_need_an_admin_certificate", non_admin),
        test("api::kv::writes_work_in_a_closed_room", closed_room),
        test_if("api::kv::manual_examples_run", &[Program("curl")], manual),
    ]
}

/// Fails if `--if-last` is ignored, if `--json` lacks the slot, or if a missing key fails `del`.
async fn conditions() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let run = |line: &str| kv(&cluster, line).run();
    let slot = run("put a -1 --if-last=none --json")?.json()["slot"].take();
    for write in ["put a 2 --if-last=none", "put a 2 --if-last=0", "del a --if-last=0"] {
        run(write)?.fails(1, &format!("was last written in slot {slot}"))?;
    }
    assert_eq!(run("get a --json")?.json(), json!({ "key": "a", "slot": slot, "value": "-1" }));
    assert_eq!(run("list --json")?.json(), json!({ "key": "a", "slot": slot }));

    kv(&cluster, &format!("put a --if-last={slot}")).arg("").run_with("unread")?.success()?;
    for silent in ["get a", "del a", "del a", "list"] {
        assert_eq!(run(silent)?.success()?, "", "{silent}");
    }
    assert_eq!(run("get a --json")?.fails(1, "does not exist")?.out, "");
    run(&format!("put a 3 --if-last={slot}"))?.fails(1, "does not exist").map(drop)
}

/// Fails if a value can control the terminal, or if the prompt follows on the same line.
async fn terminal() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    kv(&cluster, "put a").run_with("one\r\n\u{1b}[2Jtwo")?.success()?;
    let mut get = kv(&cluster, "get a --log=off");
    get.stdin(Stdio::inherit());
    let mut terminal = rexpect::session::spawn_command(get, Some(TIMEOUT.as_secs() * 1000))?;
    assert_eq!(terminal.exp_eof()?, "one\\u{d}\r\n\\u{1b}[2Jtwo\r\n");
    Ok(())
}

/// Fails if a failed pipeline erases a value, if a dash replaces the piped value, or if `put`
/// consumes input that belongs to the calling script.
async fn put_input() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let stored = || kv(&cluster, "get a").run()?.success();
    for (line, input) in [("put a", "piped"), ("put a -", "-"), ("put a -", "kept\n")] {
        kv(&cluster, line).run_with(input)?.success()?;
        assert_eq!(stored()?, input);
    }
    for line in ["put a", "put a -"] {
        kv(&cluster, line).run_with("")?.fails(USAGE, "standard input is empty")?;
        assert_eq!(stored()?, "kept\n");
    }

    let (pipe, mut writer) = io::pipe()?;
    writer.write_all(b"unread")?;
    drop(writer);
    kv(&cluster, "put a").arg("").stdin(pipe.try_clone()?).run()?.success()?;
    assert_eq!(stored()?, "");
    assert_eq!(io::read_to_string(pipe)?, "unread");
    Ok(())
}

/// Fails if `watch KEY | head -1` waits for the next change, or reports the closed pipe.
async fn watch_without_reader() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    kv(&cluster, "put a 1").run()?.success()?;
    let errors = cluster.path("errors");
    let mut watch =
        kv(&cluster, "watch a").stdout(Stdio::piped()).stderr(File::create(&errors)?).start()?;
    let first_line = BufReader::new(watch.stdout.take().ok_or("no pipe")?).lines().next();
    assert_eq!(first_line.transpose()?.as_deref(), Some("put a 1"));
    assert_eq!(watch.ended().await?.code(), Some(141));
    assert_eq!(fs::read_to_string(errors)?, "");
    Ok(())
}

/// Fails if invalid input waits for the cluster, or if an outage looks like a missing key.
async fn errors() -> Result<(), Failed> {
    let stopped = formatted("all", 1)?;
    for line in ["put a//b 1", "put ../a 1", "get a*", "get a,b", "del a*", "del a/"] {
        kv(&stopped, line).run()?.fails(USAGE, "invalid key")?;
    }
    kv(&stopped, "put /app/host 1").run()?.fails(USAGE, "leading slash")?;
    for line in ["list a*", "watch a,b", "get --prefix a*"] {
        kv(&stopped, line).run()?.fails(USAGE, "invalid prefix")?;
    }
    let put = || kv(&stopped, "put a");
    put().run_with(b"caf\xe9")?.fails(USAGE, "base64")?;
    put().run_with("ü".repeat(VALUE_BYTES_MAX))?.fails(USAGE, "190 KiB")?;
    put().stdin(File::open("/dev/zero")?).run()?.fails(USAGE, "190 KiB")?;

    for (line, cause) in [("get a", "no quorum"), ("watch", "no quorum"), ("put a 1", "unknown")] {
        let line = format!("kv {line} --connect-timeout=100ms");
        stopped.command(&line).run()?.fails(UNAVAILABLE, cause)?;
    }
    let chat = formatted("chat", 1)?;
    kv(&chat, "get a").run()?.fails(CONFIG, "`all` service").map(drop)
}

/// Fails if a write that the cluster rejects is reported as a success, or without the limit.
async fn total_size() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let client = open_client(&cluster)?;
    let value = "x".repeat(VALUE_BYTES_MAX);
    for number in 0..(4 << 20) / VALUE_BYTES_MAX {
        client.put(&number.to_string(), &value).await?;
    }
    assert_eq!(client.put("more", &value).await, Err(Error::TotalSizeExceeded));
    kv(&cluster, "put more").run_with(&value)?.fails(DISK, "4 MiB")?;
    client.delete("0").await?;
    kv(&cluster, "put more").run_with(&value)?.success().map(drop)
}

/// Fails if `--replicas` needs `--service all`, or if a chat cluster looks like an outage.
async fn addresses() -> Result<(), Failed> {
    let mut all = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    all.up().await?;
    all.flag = format!("--replicas={}", all.address(NodeId(0)));
    kv(&all, "put a 1").args(["--cluster-name", all.cluster().short_name()]).run()?.success()?;

    let mut chat = TestCluster::by_addresses(1)?;
    chat.expect_faults();
    chat.up().await?;
    kv(&chat, "get a").run()?.fails(CONFIG, "service").map(drop)
}

/// Fails if a reader that is not an admin can write, or cannot read.
async fn non_admin() -> Result<(), Failed> {
    let mut cluster = formatted("all", 1)?;
    let file = fs::read_to_string(cluster.cluster_file())?;
    fs::write(cluster.cluster_file(), file.replace("admins =", "admins = [\"other\"]\nreaders ="))?;
    cluster.expect_warnings(&["only admins"]);
    cluster.up().await?;
    for write in ["put a 1", "del a"] {
        kv(&cluster, write).run()?.fails(FORBIDDEN, "is not an admin")?;
    }
    kv(&cluster, "get a").run()?.fails(1, "does not exist")?;
    kv(&cluster, "list").run()?.success().map(drop)
}

/// Fails if a write needs a chat name, or claims one.
async fn closed_room() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let web = Web::of(&[&cluster], "--moderator-secret open-sesame")?;
    let mut moderator = web.tab(json!({ "secret": "teacher" })).await?;
    moderator.next("you").await?;
    moderator.call(json!({ "moderate": "open-sesame" }), "you").await?;
    assert_eq!(moderator.act(json!({ "close_room": true })).await?, Value::Null);
    cluster.command("chat --name=ann").run_with("hello\n")?.fails(FORBIDDEN, "rejected")?;

    let names = moderator.call(json!("names"), "names").await?;
    for write in ["put a 1", "del a", "del a --if-last=none"] {
        kv(&cluster, write).run()?.success()?;
    }
    assert_eq!(moderator.call(json!("names"), "names").await?, names);
    Ok(())
}

/// Fails if an example in `docs/kv.md` prints something different than the page shows.
async fn manual() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let page = include_str!("../../../../docs/kv.md");
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let mut slot = String::new();
    for example in blocks.flat_map(|block| block.split("\n$ ").skip(1)) {
        let (line, documented) = example.split_once('\n').unwrap_or((example, ""));
        // A watch never exits.
        if line.contains("kv watch") {
            continue;
        }
        let line = line
            .replace("indelible ", "\"$0\" ")
            .replace("127.0.0.1:7081", &gateway.http.address)
            .replace("--if-last 4", &format!("--if-last {slot}"));
        let mut shell = command("sh", "-c");
        shell.args([&line, *PROGRAM]).env("no_proxy", "*");
        let output = shell.env("INDELIBLE_CLUSTER_FILE", cluster.cluster_file()).run()?;
        if let Some(read) = output.json().get("slot") {
            slot = read.to_string();
        }
        let printed = if output.status == 0 { output.out } else { output.err };
        // Slots differ between runs.
        let without_digits = |text: &str| text.trim().replace(char::is_numeric, "");
        assert_eq!(without_digits(&printed), without_digits(documented), "{line}");
    }
    assert!(!slot.is_empty(), "the compare-and-set example was not found");
    Ok(())
}
