//! `chat --batch`: sends generated messages in a closed loop, and measures throughput and latency.

use std::fmt;
use std::io::{self, IsTerminal};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use serde_json::json;

use super::ChatArgs;
use crate::cli::apps::load;
use crate::cli::common::exit::{Failure, Status};
use crate::cluster::Cluster;
use crate::tools::load::{Amount, Load, Tally, Work};

/// Flags of a batch.
#[derive(clap::Args)]
pub(super) struct BatchArgs {
    /// Send COUNT messages in total across all clients, and measure throughput and latency
    #[arg(long, env = "INDELIBLE_BATCH", value_name = "COUNT", help_heading = BATCH)]
    batch: Option<u64>,
    /// Number of clients
    #[arg(long, env = "INDELIBLE_CLIENTS", default_value_t = 8, help_heading = BATCH)]
    clients: usize,
    /// Length of each message in bytes
    #[arg(long, env = "INDELIBLE_SIZE", default_value_t = 100, value_name = "BYTES")]
    #[arg(help_heading = BATCH)]
    size: usize,
    /// With --batch, print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON", help_heading = BATCH)]
    json: bool,
}

/// The heading of these flags in `--help`.
const BATCH: &str = "Batch";

impl BatchArgs {
    /// Returns the number of messages to send, if `--batch` is given.
    pub(super) fn count(&self) -> Option<u64> {
        self.batch
    }
}

pub(super) async fn run(args: &ChatArgs, count: u64, cluster: &Cluster) -> Result<(), Failure> {
    let (clients, size) = (args.batch.clients, args.batch.size);
    if clients == 0 || count == 0 {
        return Err(Failure::new(Status::Usage, "--batch and --clients must be at least 1"));
    }
    let amount = Amount::Messages { count, timeout: *args.wait };
    let load = Load::new(clients, args.name.clone(), Work::Chat(size), amount);
    let bar = bar(count);
    let progress = bar.clone();
    let tally = load.run(|| args.client(cluster), move |_| progress.inc(1)).await;
    bar.finish_and_clear();
    let tally = tally?;
    let mut text = report(&args.batch, &tally);
    text.push('\n');
    super::write_out(text.as_bytes())?;
    if tally.acknowledged < count {
        let open = count - tally.acknowledged;
        let what = format!("{open} of {count} messages were not acknowledged in time");
        return Err(load::timed_out(cluster, &tally, &what).await);
    }
    Ok(())
}

/// Returns a progress bar on standard error, which is hidden if that is no terminal.
fn bar(count: u64) -> ProgressBar {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if is_dumb || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let rate = |state: &ProgressState, out: &mut dyn fmt::Write| {
        // A write error means that the terminal is gone, and is ignored.
        let _ = write!(out, "{:.0}", state.per_sec());
    };
    let template = "{wide_bar} {pos}/{len} acknowledged, {rate}/s, {eta} left";
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    let bar = ProgressBar::new(count).with_style(style.with_key("rate", rate));
    // The bar shows the time even if no reply arrives.
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

fn report(args: &BatchArgs, tally: &Tally) -> String {
    let Tally { sent, acknowledged, retried, .. } = *tally;
    let seconds = tally.took.as_secs_f64();
    let rate = acknowledged as f64 / seconds.max(f64::MIN_POSITIVE);
    if args.json {
        let object = json!({
            "clients": args.clients, "size": args.size, "sent": sent,
            "acknowledged": acknowledged, "retried": retried, "seconds": seconds, "rate": rate,
        });
        return load::with_latency(object, tally);
    }
    let (clients, size, latency) = (args.clients, args.size, load::latency(tally));
    format!(
        "{sent} sent, {acknowledged} acknowledged, {retried} retried in {seconds:.3} s by \
         {clients} clients of {size} bytes: {rate:.0}/s; {latency}"
    )
}
