//! Benchmarks of topics, through one gateway of three nodes. `INDELIBLE_SECONDS` sets the duration
//! of the run with sequence numbers, and `INDELIBLE_EVENTS` the size of the history.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Measurement, Trial};
use serde_json::Value;

use super::http_client::{ApiGateway, Http};
use super::running;
use super::topics::post;
use crate::support::block_on;

const BODY: &str = r#"{"order": 12345678, "state": "paid"}"#;

/// The number of topics over which the events of the long history are spread.
const TOPICS: u64 = 1000;

const RARE_EVENTS: u64 = 10;

/// The settings of a run.
#[derive(Clone, Copy)]
struct Size {
    nodes: u16,
    connections: u64,
    rounds: usize,
    duration: Duration,
    events: u64,
}

/// Returns the benchmark. As a test, it fails if a producer's event is lost or doubled.
pub(super) fn benchmark() -> Trial {
    Trial::bench("api::topics::rates", |is_test| {
        let setting = |name, default| std::env::var(name).map_or(Ok(default), |it| it.parse());
        let size = match is_test {
            true => Size {
                nodes: 1,
                connections: 4,
                rounds: 1,
                duration: Duration::from_millis(300),
                events: 200,
            },
            false => Size {
                nodes: 3,
                connections: 128,
                rounds: 5,
                duration: Duration::from_secs(setting("INDELIBLE_SECONDS", 900)?),
                events: setting("INDELIBLE_EVENTS", 5_000_000)?,
            },
        };
        let reports = [block_on(rates(size))?, block_on(rare_reads(size))?];
        if !is_test {
            eprintln!("\n{}", reports.concat());
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

pub(super) fn verdict(what: &str, ratio: f64, goal: f64) -> String {
    let verdict = if ratio >= goal { "met" } else { "missed" };
    format!("{what}: ratio {ratio:.2}; the goal of {goal} is {verdict}\n")
}

/// Measures lines and events in turn, and then one program with a producer for each connection.
async fn rates(size: Size) -> Result<String, Failed> {
    let cluster = running("all", size.nodes).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let round = (size.duration / 10).min(Duration::from_secs(3));
    let (mut lines, mut events) = (Vec::new(), Vec::new());
    for _ in 0..size.rounds {
        for (rates, request) in
            [(&mut lines, "POST /v1/lines".to_owned()), (&mut events, post("a"))]
        {
            let start = Instant::now();
            let next = |_, _| (start.elapsed() < round).then(|| request.clone());
            rates.push(load(http, size, next).await? as f64 / start.elapsed().as_secs_f64());
        }
    }
    let [lines, events] = [lines, events].map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[size.rounds / 2]
    });

    let (start, repeats) = (Instant::now(), Cell::new(0));
    let numbered = |producer, call: u64| {
        // Every hundredth call repeats the one before it, as after a lost answer.
        let request = post(&format!("once?producer={producer}&seq={}", call - call / 100));
        let is_running = start.elapsed() < size.duration;
        repeats.set(repeats.get() + u64::from(is_running && call.is_multiple_of(100)));
        is_running.then_some(request)
    };
    let count = load(http, size, numbered).await? - repeats.get();
    let once = count as f64 / start.elapsed().as_secs_f64();
    assert_eq!(read(http, "once").await?.0, count, "each event is in the log once");
    let plain = format!("{events:.0} events/s, {lines:.0} lines/s");
    let sustained = format!("{once:.0} events/s exactly once for {:?}", size.duration);
    Ok(verdict(&plain, events / lines, 0.9) + &verdict(&sustained, once / lines, 0.5))
}

/// Compares reading a few events, spread evenly among the others, with reading all.
async fn rare_reads(size: Size) -> Result<String, Failed> {
    let cluster = running("all", size.nodes).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let (http, begun, total) = (&gateway.http, Cell::new(0), size.events + RARE_EVENTS);
    let next = |_, _| {
        let (number, stride) = (begun.replace(begun.get() + 1), total / RARE_EVENTS);
        let is_rare = number % stride == stride / 2 && number / stride < RARE_EVENTS;
        let topic = if is_rare { "rare".to_owned() } else { format!("other.{}", number % TOPICS) };
        (number < total).then(|| post(&topic))
    };
    load(http, size, next).await?;
    let ((rare, short), (all, long)) = (read(http, "rare").await?, read(http, "*").await?);
    assert_eq!((rare, all), (RARE_EVENTS, total));
    let what = format!("{all} events are read in {long:.1?}, and {rare} of them in {short:.1?}");
    Ok(verdict(&what, long.as_secs_f64() / short.as_secs_f64(), 20.0))
}

/// Makes calls on each connection until `next` returns none, and returns their number. `next` gets
/// the number of the connection, and that of the call from 1 on.
async fn load(
    http: &Http,
    size: Size,
    next: impl Fn(u64, u64) -> Option<String>,
) -> Result<u64, Failed> {
    let client = async |number| {
        let (mut connection, mut calls) = (http.retrying().connect().await?, 0);
        while let Some(request) = next(number, calls + 1) {
            // Without a sequence number, a repeated call could add its event twice.
            match request.contains("seq=") {
                true => connection.send(&request, BODY).await?.expect(200)?,
                false => connection.try_send(&request, BODY).await?.expect(200)?,
            };
            calls += 1;
        }
        Ok::<u64, Failed>(calls)
    };
    Ok(try_join_all((0..size.connections).map(client)).await?.into_iter().sum())
}

/// Reads all events of some topics. Returns their number, and the time spent on the calls.
async fn read(http: &Http, names: &str) -> Result<(u64, Duration), Failed> {
    let mut connection = http.connect().await?;
    let (mut count, mut took, mut from) = (0, Duration::ZERO, Value::from(0));
    loop {
        let request = format!("GET /v1/topics/{names}/events?limit=1000&from={from}");
        let start = Instant::now();
        let body = connection.send(&request, "").await?.expect(200)?;
        took += start.elapsed();
        let mut page: Value = serde_json::from_str(&body)?;
        count += page["events"].as_array().ok_or("no events")?.len() as u64;
        if page["more"] == false {
            return Ok((count, took));
        }
        from = page["next"].take();
    }
}
