//! A benchmark of lines through one gateway: their rate, and the memory that streams take.

use std::time::Instant;

use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Measurement, Trial};

use super::http_client::{ApiGateway, Http};
use crate::support::processes::peak_memory;
use crate::support::{TestCluster, block_on};

const SHORT_BYTES: usize = 256;

const LONG_BYTES: usize = 191 << 10;

/// Returns the benchmark. As a test, it fails if a stream misses a line.
pub(super) fn benchmark() -> Trial {
    Trial::bench("api::lines::rates_and_streams", |is_test| {
        let report = block_on(measure(if is_test { 250 } else { 1 }))?;
        if !is_test {
            eprintln!("\n{report}");
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

/// Returns the report of a run whose counts are divided by `divisor`.
async fn measure(divisor: usize) -> Result<String, Failed> {
    let scaled = |count: usize| count.div_ceil(divisor);
    let cluster = TestCluster::running(scaled(3).try_into()?, &[]).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let plain = rate(&gateway.http, scaled(64), scaled(2000), false).await?;
    let keyed = rate(&gateway.http, scaled(64), scaled(500), true).await?;

    // A new process, so that the peak of its memory is that of the streams.
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let from = format!("?from={}", http.append("first").await?);
    let _stalled = http.follow(&from).await?;
    let streams = try_join_all((1..scaled(256)).map(|_| http.follow(&from))).await?;
    // The long lines exceed the buffers of the stalled stream's socket.
    let lengths = [vec![SHORT_BYTES; scaled(2000)], vec![LONG_BYTES; scaled(40)]].concat();
    let write = async |lengths: &[usize]| {
        for bytes in lengths {
            http.append(&"x".repeat(*bytes)).await?;
        }
        Ok::<_, Failed>(())
    };
    let readers = streams.into_iter().map(async |mut stream| {
        for bytes in &lengths {
            stream.skip_long_line(*bytes).await?;
        }
        Ok(())
    });
    tokio::try_join!(write(&lengths), try_join_all(readers))?;
    // A gateway that queued these lines for the stalled stream would miss the goal.
    write(&vec![LONG_BYTES; scaled(800)]).await?;
    let peak_mb = peak_memory(gateway.process.id())? / 1_000_000;
    Ok(format!(
        "{plain:.0} lines/s, and {keyed:.0} with idempotency keys. With 256 streams, one of which \
         never reads, the gateway takes {peak_mb} MB; the goal is below 100"
    ))
}

/// Makes `calls` calls on each connection, and returns the lines per second.
async fn rate(http: &Http, connections: usize, calls: usize, keyed: bool) -> Result<f64, Failed> {
    let (text, began) = ("x".repeat(SHORT_BYTES), Instant::now());
    let client = async |number| {
        let mut connection = http.connect().await?;
        for call in 0..calls {
            if keyed {
                connection.http = http.retrying().key(&format!("{number}-{call}"));
            }
            connection.send("POST /v1/lines", &text).await?.expect(200)?;
        }
        Ok::<_, Failed>(())
    };
    try_join_all((0..connections).map(client)).await?;
    Ok((connections * calls) as f64 / began.elapsed().as_secs_f64())
}
