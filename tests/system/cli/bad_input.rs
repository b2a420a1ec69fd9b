//! Tests of the program's answers to wrong input: one clear line, and the documented exit status.
//!
//! The tests fail if `cli::exit` has another status, or if a second line appears on standard error.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use indelible::cluster::Service;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{BUSY, CONFIG, DISK, EXISTS, MISSING, UNAVAILABLE, USAGE};
use crate::support::{Child, PROGRAM, Run, TIMEOUT, TestCluster, command, only, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::bad_input::statuses_are_those_of_the_table", statuses),
        test("cli::bad_input::a_taken_port_and_a_store_in_use", taken),
        test("cli::bad_input::foreign_bytes_end_their_connection_only", foreign_bytes),
        test("cli::bad_input::huge_files_get_a_message_within_1_gib", huge_files),
        test("cli::bad_input::likely_mistakes_get_a_question_or_a_hint", mistakes),
    ]
}

const NODE: NodeId = NodeId(0);

/// The flags that name the only member of the cluster.
const OWN: &str = "--cluster-file=cluster.toml --id=0";

/// Runs the program, and checks its exit status and its one line of output with these words.
fn fails(cluster: &TestCluster, line: &str, status: i32, words: &str) -> Result<(), Failed> {
    let why = cluster.offline(line).run()?.fails(status, words)?.err;
    assert!(status == USAGE || why.trim().lines().count() == 1, "{line}: several lines: {why}");
    Ok(())
}

/// Fails if a file reader has no size limit, or trusts a length, a range or a time in its file.
async fn huge_files() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let huge = |name: &str, beginning: &[u8]| {
        let mut file = fs::File::create(cluster.path(name))?;
        file.write_all(beginning).and_then(|()| file.set_len(3 << 30))
    };
    huge("zeros", b"")?;
    huge("long.backup", b"INDELBAK\x01\0\0\0\0\0\0\0\xb0")?;
    let started = |members: u16, at: u64| {
        format!(
            "{{\"started\":{{\"node\":0,\"incarnation\":1,\"promised\":null,\"chain\":null,\
             \"mark\":0,\"pledges\":0,\"incarnations\":[],\"applied\":0,\"members\":{members}}}}}\n\
             {{\"details\":{{\"has_receipts\":true}}}}\n{{\"at\":{at}}}\n"
        )
    };
    let learned = "{\"recorded\":[0,{\"learned\":{\"first\":0,\"end\":9000000000000}}]}\n";
    fs::write(cluster.path("late.trace"), started(3, u64::MAX))?;
    fs::write(cluster.path("wide.trace"), started(u16::MAX, 1))?;
    fs::write(cluster.path("range.trace"), started(3, 1) + learned + "{\"synced\":1}\n")?;
    fs::write(cluster.path("unsynced.trace"), started(3, 1) + &learned.repeat(50_001))?;
    let capped = |line: &str| {
        let mut shell = command("sh", "-c");
        shell.args(["ulimit -v 1048576; exec \"$@\"", "sh"]).wrap(&cluster.offline(line)).run()
    };
    capped("replay --trace range.trace")?.prints(0, "8999999999999")?;
    for (line, status, words) in [
        ("backup --check /dev/zero", DISK, "not a backup file"),
        ("backup --check long.backup", DISK, "exceeds the limit of 256 MiB"),
        ("replay --scene zeros", DISK, "larger than the limit of 1 MiB"),
        ("replay --trace /dev/zero", DISK, "longer than 1048576 bytes"),
        ("audit --trace zeros", DISK, "longer than 1048576 bytes"),
        ("replay --trace late.trace", DISK, "line 3: the timestamp is after the year 9999"),
        ("replay --trace wide.trace", DISK, "can show at most 64"),
        ("replay --trace unsynced.trace", DISK, "more than 50000 records between fsyncs"),
    ] {
        capped(line)?.fails(status, words)?;
    }
    Ok(())
}

/// Fails if a member whose id comes from an environment variable is removed without confirmation at
/// a terminal, if a typed id needs confirmation, or if `lock list` takes a lock called `list`
/// without a hint. Also fails if an error names an invalid global variable twice.
async fn mistakes() -> Result<(), Failed> {
    let refused = command(*PROGRAM, "status").env("INDELIBLE_LOG_FORMAT", "bad").run()?;
    assert_eq!(refused.err.matches("INDELIBLE_LOG_FORMAT=bad").count(), 1);
    let cluster = TestCluster::running_as(1, &[], only(Service::Lock)).await?;
    let remove = |id: &str| {
        let mut remove = command(*PROGRAM, &format!("remove {id} -f"));
        remove.arg(cluster.cluster_file()).env("INDELIBLE_ID", "0").stdin(Stdio::inherit());
        rexpect::session::spawn_command(remove, Some(TIMEOUT.as_secs() * 1000))
    };
    let mut terminal = remove("")?;
    terminal.exp_string("node 0 will be removed permanently. Continue? [y/N]")?;
    terminal.send_line("")?;
    terminal.exp_string("nothing was changed")?;
    assert!(!remove("7")?.exp_eof()?.contains("[y/N]"));
    for (line, name) in [("lock list -f cluster.toml", "list"), ("lock -f cluster.toml ls", "ls")] {
        let output = cluster.offline(line).arg("--ttl=1m").run()?.prints(0, name)?;
        assert!(output.err.contains("mean `indelible lock ls`"), "{}", output.err);
    }
    Ok(())
}

async fn statuses() -> Result<(), Failed> {
    let cluster = TestCluster::by_addresses(1)?;
    let fails = |line: &str, status, words| fails(&cluster, line, status, words);
    fs::write(cluster.path("bad.toml"), "cluster = \"room\"\nnodes = 3\n")?;
    fs::write(
        cluster.path("other.toml"),
        cluster.cluster().to_toml().replace("\"room\"", "\"hall\""),
    )?;
    let [format, node] = ["format", "node"].map(|command| format!("{command} {OWN} --store=new"));
    fails("no-such-command", USAGE, "no-such-command")?;
    fails("status", USAGE, "no cluster specified")?;
    fails("chat --drop-messages=1.5", USAGE, "expected a fraction between 0 and 1")?;
    fails("node --cluster-file=none.toml --id=0 --store=new", MISSING, "none.toml")?;
    fails("node --cluster-file=bad.toml --id=0 --store=new", CONFIG, "line 2")?;
    fails(&node, MISSING, "no store")?;
    fails("inspect new", MISSING, "no store")?;
    fails("status -fcluster.toml", UNAVAILABLE, "no quorum")?;
    let too_few = "--f 1 requires a cluster size of 3, but the size of cluster \"room\" is 1";
    fails("status --cluster-file=cluster.toml --f=1", CONFIG, too_few)?;
    fails(&format!("{format} --ballast=4000000"), USAGE, "at least 16777216 bytes, or 0 for none")?;
    cluster.offline(&format!("{format} --ballast=0")).run()?.success()?;
    fails(&format!("{format} --ballast=0"), EXISTS, "already exists")?;
    fails(&format!("{node} --log-file=none/a.log"), MISSING, "a.log: No such file")?;
    let foreign = "of cluster \"room\", not to node 0 of";
    fails("node --cluster-file=other.toml --id=0 --store=new", CONFIG, foreign)?;
    fs::write(cluster.path("new/high-water"), vec![7; 4608])?;
    fails(&node, DISK, "corrupted")
}

/// Starts the node, and waits until it listens.
async fn start(cluster: &TestCluster) -> Result<Child, Failed> {
    let node = cluster.spawn(NODE, &mut cluster.node(NODE, ""))?;
    until("the node listens", async || Ok(TcpStream::connect(cluster.address(NODE)).is_ok()))
        .await?;
    Ok(node)
}

async fn taken() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    cluster.offline(&format!("format {OWN} --store=second --ballast=0")).run()?.success()?;
    let node = start(&cluster).await?;
    let in_use = format!("in use by process {}", node.id());
    for (store, status, words) in [("node-0", BUSY, &*in_use), ("second", UNAVAILABLE, "is in use")]
    {
        let mut second = cluster.offline(&format!("node {OWN} --store={store}"));
        let why = cluster.as_node(NODE, &mut second).run()?.fails(status, words)?.err;
        assert_eq!(why.trim().lines().count(), 1, "{why}");
    }
    Ok(())
}

async fn foreign_bytes() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    cluster.expect_warnings(&["protocol error: "]);
    let node = start(&cluster).await?;
    let strangers: [&[u8]; 5] = [
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 64],
        &[0, 0, 0, 4, 1, 2, 3, 4],
        &[0, 0, 0, 0],
        &[0, 0, 0, 200, 1],
    ];
    for bytes in strangers {
        let mut stream = TcpStream::connect(cluster.address(NODE))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(bytes)?;
        stream.shutdown(std::net::Shutdown::Write)?;
        // The node has closed the connection, with or without a reset.
        let _ = stream.read_to_end(&mut Vec::new());
    }
    cluster.command("status").run()?.success()?;
    drop(node);
    let log = cluster.log(NODE);
    let lines = log.lines().filter(|line| line.contains("connection closed")).count();
    // The first two are refused for the same reason. The last only goes away within its hello.
    assert_eq!(lines, strangers.len() - 2, "a line for each reason: {log}");
    Ok(())
}
