//! Evaluates `alerts.yml` with promtool, on the metrics of real nodes.
//!
//! Alerts fire after minutes, and a test cannot wait that long. So the nodes are scraped twice, and
//! that state is continued for half an hour: counters and running clocks keep their rate, and all
//! other gauges their value. A scrape from the beginning of the test comes first.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use libtest_mimic::Failed;
use serde_json::{Value, json};

use crate::support::http::get;
use crate::support::{Run, command, data, until};

/// The minimum time between the two scrapes.
const WINDOW: Duration = Duration::from_millis(700);

const MINUTES: u32 = 30;

/// The value of each series, by its name with all labels.
type Scrape = BTreeMap<String, f64>;

/// One job that scrapes some nodes.
pub(super) struct Prometheus {
    /// The label `instance` and the port of each node.
    targets: Vec<(String, u16)>,
    first: Scrape,
}

impl Prometheus {
    pub(super) fn new(targets: Vec<(String, u16)>) -> Result<Prometheus, Failed> {
        Ok(Prometheus { first: scrape(&targets)?, targets })
    }

    /// Waits until all these alerts fire, and none in another cluster than `faulty`. With no
    /// alerts, waits until none fires. An alert is `NAME [INSTANCE] [PEER]`; `*` is any instance.
    pub(super) async fn expect(&self, alerts: &[&str]) -> Result<(), Failed> {
        self.expect_during(alerts, async || Ok(())).await
    }

    /// Like [`Prometheus::expect`], for a fault that `repeat` causes between each two scrapes.
    pub(super) async fn expect_during(
        &self,
        alerts: &[&str],
        mut repeat: impl AsyncFnMut() -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let (what, mut firing) = (format!("the alerts {alerts:?}"), Vec::new());
        let found = until(&what, async || {
            let (began, before) = (Instant::now(), scrape(&self.targets)?);
            repeat().await?;
            tokio::time::sleep_until((began + WINDOW).into()).await;
            let after = scrape(&self.targets)?;
            firing = evaluate(&self.continued(&before, &after, began.elapsed())).await?;
            let fires = |alert: &&str| {
                let words = format!("faulty Indelible{alert} ");
                let (start, rest) = words.split_once(" * ").unwrap_or((&words, ""));
                firing.iter().any(|it| it.starts_with(start) && it.ends_with(rest))
            };
            let is_allowed = |it: &String| !alerts.is_empty() && it.starts_with("faulty ");
            Ok(alerts.iter().all(fires) && firing.iter().all(is_allowed))
        });
        found.await.map_err(|failed| format!("{failed:?}; these fire: {firing:#?}").into())
    }

    /// Returns the input series for promtool, with one sample a minute.
    fn continued(&self, before: &Scrape, after: &Scrape, window: Duration) -> Vec<Value> {
        let window = window.as_secs_f64();
        let series = |name: &String| {
            let first = self.first.get(name).map_or("_".to_owned(), f64::to_string);
            let rest = after.get(name).map_or("stale".to_owned(), |value| {
                let rate = (value - before.get(name).unwrap_or(value)).max(0.0) / window;
                let is_counter = ["_total{", "_duration_"].iter().any(|it| name.contains(it));
                let is_clock = name.contains("_seconds{") && rate > 0.5;
                let step = if is_counter || is_clock { rate * 60.0 } else { 0.0 };
                format!("{value}+{step}x{MINUTES}")
            });
            json!({ "series": name, "values": format!("{first} {rest}") })
        };
        let gone = self.first.keys().filter(|name| !after.contains_key(*name));
        after.keys().chain(gone).map(series).collect()
    }
}

fn scrape(targets: &[(String, u16)]) -> Result<Scrape, Failed> {
    let (mut scrape, now) = (Scrape::new(), SystemTime::now().duration_since(UNIX_EPOCH)?);
    for (instance, port) in targets {
        let own = format!("job=\"indelible\",instance=\"{instance}\"");
        let page = get(*port, "/metrics").map_or("up 0".to_owned(), |(_, page)| page + "up 1");
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').ok_or("a sample")?;
            let series = match series.split_once('{') {
                Some((name, labels)) => format!("{name}{{{own},{labels}"),
                None => format!("{series}{{{own}}}"),
            };
            // The clock of promtool begins at 0.
            let epoch = if series.contains("_timestamp_") { now.as_secs_f64() } else { 0.0 };
            scrape.insert(series, value.parse::<f64>()? - epoch);
        }
    }
    Ok(scrape)
}

/// Returns the alerts that fire at the end, each as `CLUSTER NAME [INSTANCE] [PEER] `.
async fn evaluate(series: &[Value]) -> Result<Vec<String>, Failed> {
    // promtool prints the result of a query only if it differs from the expected one.
    let query =
        json!({ "expr": "ALERTS{alertstate='firing'}", "eval_time": format!("{MINUTES}m") });
    let file = json!({
        "rule_files": [concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/alerts.yml")],
        "tests": [{ "interval": "1m", "input_series": series, "promql_expr_test": [query] }],
    });
    let folder = data()?;
    fs::write(folder.path().join("test.yml"), file.to_string())?;
    let mut promtool = command("promtool", "test rules test.yml");
    let output = promtool.current_dir(folder.path()).run_async().await?;
    let text = format!("{}{}", output.out, output.err);
    let Some((_, samples)) = text.split_once("got:") else {
        return output.success().map(|_| Vec::new());
    };
    let alert = |sample: &str| {
        let label = |name| Some(sample.split_once(&format!(" {name}=\""))?.1.split_once('"')?.0);
        let labels = ["cluster", "alertname", "instance", "peer"].into_iter().filter_map(label);
        labels.flat_map(|value| [value, " "]).collect()
    };
    Ok(samples.split('{').skip(1).map(alert).collect())
}
