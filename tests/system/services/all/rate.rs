//! The rate of chat messages on a cluster of all services, beside that on a chat cluster.

use libtest_mimic::{Failed, Measurement, Trial};

use crate::support::{Run, data, indelible};

/// The share of the rate on `chat` that `all` should reach.
const GOAL: f64 = 0.9;

/// The numbers of clients: one shows the latency, and many show the cost of a message.
const CLIENTS: [u32; 3] = [1, 16, 256];

const ROUNDS: usize = 5;

/// Returns the benchmark. As a test, it fails if `bench` sends messages or locks without their tag.
pub(super) fn benchmark() -> Trial {
    Trial::bench("services::all::the_rate_of_chat", |is_test| {
        if is_test {
            for flags in ["", "--locks"] {
                assert!(rate("all", &format!("--local=1 --seconds=1 --clients=2 {flags}"))? > 0.0);
            }
            return Ok(None);
        }
        for clients in CLIENTS {
            compare(clients)?;
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

/// Measures both services in turn, each time on a new cluster, and prints the medians.
fn compare(clients: u32) -> Result<(), Failed> {
    let flags = format!("--local=3 --seconds=2 --clients={clients}");
    let (mut chat, mut all) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        chat.push(rate("chat", &flags)?);
        all.push(rate("all", &flags)?);
    }
    let [chat, all] = [chat, all].map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    let ratio = all / chat;
    let verdict = if ratio >= GOAL { "met" } else { "missed" };
    eprintln!(
        "{clients} clients: {all:.0} messages/s on all, {chat:.0} on chat: ratio {ratio:.2}; the \
         goal of {GOAL} is {verdict}"
    );
    Ok(())
}

fn rate(service: &str, flags: &str) -> Result<f64, Failed> {
    let folder = data()?;
    let mut bench = indelible(&format!("bench --yes --json --service={service} {flags}"));
    let output = bench.arg("--data").arg(folder.path()).run()?.prints(0, "")?;
    Ok(output.json()["rate"].as_f64().ok_or("no rate")?)
}
