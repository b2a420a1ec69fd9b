//! Calls in the form of release 0.3.0, made without its program, which CI does not build.
//!
//! `make soak` makes the same calls with that program, in `api::retries` and `cut_history`.

use indelible::paxos::{ClientId, NodeId};
use indelible::wire::client::{FromNode, Refusal, SnapshotPart, ToNode};
use indelible::wire::frame;
use indelible::wire::hello::{Caller, Greeting, Hello};
use indelible::wire::introduction::Introduction;
use libtest_mimic::{Failed, Trial};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::api::http_client::ApiGateway;
use crate::support::released::release;
use crate::support::{TIMEOUT, TestCluster, options, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("releases::callers_of_0_3::retry_is_deduplicated_after_an_upgrade", retries),
        test("releases::callers_of_0_3::a_backup_asks_for_an_upgrade_after_a_cut", backup),
    ]
}

/// Fails if a retry misses a key whose quotes the release has kept, or the line that the release
/// has made of a message for the webhook.
async fn retries() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;

    // This gateway removes one pair of quotes, and the inner pair becomes a part of the key.
    let slot = http.key(r#""\"q\"""#).append("paid").await?;
    assert_eq!(http.key(r#""q""#).append("paid").await?, slot);

    http.key("hook").append("paid <http://a|b>").await?;
    let message = r#"{"text":"paid\n<http://a|b>","attachments":[{"text":"c"}]}"#;
    assert_eq!(http.key("hook").send("POST /hooks/any", message).await?.body, "ok");
    assert_eq!(http.lines(10).await?.len(), 2);
    Ok(())
}

/// Fails if the protocol of the release gets a snapshot with a cut or a policy, which it cannot
/// decode, or if it gets none without them.
async fn backup() -> Result<(), Failed> {
    for order in ["--before=2", "--max-age=90d"] {
        let mut cluster = TestCluster::plaintext(options(1), |cluster| cluster)?;
        cluster.up().await?;
        cluster.send("one\ntwo\nthree\n")?;
        assert!(ask_for_snapshot(&cluster).await?.is_ok());
        cluster.when_available(&format!("retention {order}")).await?.success()?;
        match ask_for_snapshot(&cluster).await? {
            Err(Refusal::Denied(why)) => assert!(why.contains("upgrade the binary"), "{why}"),
            other => return Err(format!("after {order}: {other:?}").into()),
        }
    }
    Ok(())
}

async fn ask_for_snapshot(cluster: &TestCluster) -> Result<Result<SnapshotPart, Refusal>, Failed> {
    let protocol = release("0.3.0").protocol;
    let caller = Caller::Client { client: ClientId(fastrand::u128(..)) };
    let mut introduction = Introduction::own(None);
    introduction.protocol = protocol;
    let frames = [
        frame::framed(&Hello::new(&cluster.cluster().identity(), caller).speaking(protocol)),
        frame::framed(&introduction),
        frame::framed(&ToNode::Snapshot { id: 1, from: 0 }),
    ];
    let mut socket = TcpStream::connect(cluster.address(NodeId(0))).await?;
    socket.write_all(&frames.concat()).await?;
    let greeting: Greeting = receive(&mut socket).await?;
    assert!(matches!(greeting, Greeting::Welcome { .. }), "{greeting:?}");
    receive::<Introduction>(&mut socket).await?;
    loop {
        if let FromNode::Snapshot { result, .. } = receive(&mut socket).await? {
            return Ok(result);
        }
    }
}

async fn receive<T: DeserializeOwned>(socket: &mut TcpStream) -> Result<T, Failed> {
    let mut sealed = vec![0; timeout(TIMEOUT, socket.read_u32()).await?? as usize];
    socket.read_exact(&mut sealed).await?;
    Ok(frame::open(&sealed)?)
}
