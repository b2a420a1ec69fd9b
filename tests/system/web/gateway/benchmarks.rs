//! Benchmarks of the gateway: many tabs, and a long history. As tests, they run with small sizes.
//!
//! ```text
//! cargo test --test system -- --bench web::gateway::
//! ```

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Measurement, Trial};
use serde_json::{Value, json};

use super::room::member;
use super::tab::{Tab, Web};
use crate::support::processes::peak_memory;
use crate::support::{Run, TestCluster, block_on};

pub(super) fn tests() -> Vec<Trial> {
    let measured = |took: Duration| Some(Measurement { avg: took.as_nanos() as u64, variance: 0 });
    vec![
        Trial::bench("web::gateway::many_tabs_get_every_line_and_an_exact_tally", move |is_test| {
            block_on(many_tabs(is_test)).map(measured)
        }),
        Trial::bench("web::gateway::a_long_room_opens_like_a_short_one", move |is_test| {
            block_on(long_room(is_test)).map(measured)
        }),
    ]
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

/// All tabs write at once, and then vote at once. Fails if a tab misses a line or has another
/// order, or if a vote is lost or counted twice.
async fn many_tabs(is_test: bool) -> Result<Duration, Failed> {
    const LINES_EACH: usize = 4;
    const GOAL_MB: u64 = 150;
    let count = if is_test { 12 } else { 250 };
    let cluster = TestCluster::running(if is_test { 1 } else { 3 }, &[]).await?;
    let web = Web::of(&[&cluster], "")?;
    let names: Vec<String> = (0..count).map(|number| format!("student {number}")).collect();
    let mut tabs = try_join_all(names.iter().map(|name| member(&web, name))).await?;
    let start = Instant::now();
    tabs[0]
        .act(json!({ "ask": { "question": "?", "seconds": 600, "choices": ["a", "b", "c"] } }))
        .await?;
    let take_part = async |(number, tab): (usize, &mut Tab)| {
        for line in 0..LINES_EACH {
            tab.say(&names[number], &format!("line {line} of student {number}")).await?;
        }
        for _ in 0..2 {
            assert_eq!(tab.act(json!({ "vote": [1, number % 3] })).await?, Value::Null);
        }
        Ok::<(), Failed>(())
    };
    try_join_all(tabs.iter_mut().enumerate().map(take_part)).await?;
    tabs[0].act(json!({ "close": 1 })).await?;
    tabs[0].say(&names[0], "the end").await?;
    let tally = json!([0, 1, 2].map(|choice| (0..count).filter(|it| it % 3 == choice).count()));
    let mut first = None;
    for tab in &mut tabs {
        let lines = tab.lines_until("the end").await?;
        assert_eq!(lines.len(), count * LINES_EACH + 1);
        assert!(*first.get_or_insert_with(|| lines.clone()) == lines);
        let polls = tab.when("polls", |polls| polls["past"][0].is_object()).await?;
        assert_eq!(polls["past"][0]["counts"], tally);
    }
    let took = start.elapsed();
    let megabytes = peak_memory(web.child.id())? / 1_000_000;
    if !is_test {
        eprintln!(
            "{count} tabs got all {} lines and the tally {tally} in {took:.1?}; web took \
             {megabytes} MB at most; the goal of {GOAL_MB} MB is {}",
            count * LINES_EACH + 1,
            verdict(megabytes < GOAL_MB)
        );
    }
    Ok(took)
}

/// Measures the time until a tab shows the last line: from the start of a gateway, and at a gateway
/// that runs. Also measures a link to an early line. Fails if such a line does not come.
async fn long_room(is_test: bool) -> Result<Duration, Failed> {
    let (sizes, rounds) = if is_test { ([300, 3000], 1) } else { ([1000, 1_000_000], 21) };
    let mut rooms = Vec::new();
    for size in sizes {
        let cluster = TestCluster::running(1, &[]).await?;
        let lines: Vec<String> = (1..size).map(|number| format!("line {number:07}")).collect();
        cluster.command("chat").run_with(lines.join("\n") + "\nthe end\n")?.success()?;
        rooms.push((cluster, [const { Vec::new() }; 3]));
    }
    for _ in 0..rounds {
        for (cluster, [cold, warm, linked]) in &mut rooms {
            let start = Instant::now();
            let web = Web::of(&[cluster], "")?;
            web.tab(json!({ "secret": "a" })).await?.lines_until("the end").await?;
            cold.push(start.elapsed());
            let start = Instant::now();
            let mut tab = web.tab(json!({ "secret": "a" })).await?;
            tab.lines_until("the end").await?;
            warm.push(start.elapsed());
            let around = tab.call(json!({ "around": 100 }), "around").await?;
            linked.push(start.elapsed());
            assert!(around[2].as_array().into_iter().flatten().any(|line| line[0] == 100));
        }
    }
    let mut median = |room: usize, way: usize| {
        rooms[room].1[way].sort_unstable();
        rooms[room].1[way][rounds / 2]
    };
    for (way, what) in
        ["with a new gateway", "at a running gateway", "at a link"].iter().enumerate()
    {
        let (short, long) = (median(0, way), median(1, way));
        let ratio = long.as_secs_f64() / short.as_secs_f64();
        if !is_test {
            eprintln!(
                "a room opens {what} in {short:.1?} with {} lines, and in {long:.1?} with {}: \
                 {ratio:.2} times; the goal of 2 is {}",
                sizes[0],
                sizes[1],
                verdict(ratio <= 2.0)
            );
        }
    }
    Ok(median(1, 0))
}
