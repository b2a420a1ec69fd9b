//! The results: a line for each measurement, then medians.

use std::collections::BTreeSet;
use std::fmt;

use super::Outcome;
use super::load::{Case, Plan};
use super::servers::{memory_mb, retry};
use super::system::System;

/// One measurement.
#[derive(Clone, Debug)]
pub(crate) struct Row {
    pub(crate) system: &'static str,
    pub(crate) case: Case,
    /// Acknowledged requests a second.
    pub(crate) rate: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// Flushes of the disk for each write.
    flushes: f64,
    /// Wake-ups of the servers' threads for each write, including those by the disk.
    wake_ups: f64,
    /// Processor time for each write, in microseconds: of all servers, and of all clients.
    pub(crate) servers_us: f64,
    clients_us: f64,
    /// Bytes that a server writes to the disk for each byte of payload.
    pub(crate) amplification: f64,
    /// Memory of the largest server.
    pub(crate) memory_mb: u64,
}

impl Row {
    pub(crate) async fn measure(system: &System, case: Case, plan: Plan) -> Outcome<Row> {
        // Unsynced data of the previous system would slow down the syncs of this one.
        rustix::fs::sync();
        // An election must not end a run of an hour, but the reader must learn of it.
        let report = |error: &_| println!("a round of {} failed: {error}", system.name());
        let measured = retry(async || system.measure(case, plan).await.inspect_err(report)).await?;
        let (latency, usage) = (&measured.latency_us, measured.usage);
        let writes = latency.len().max(1) as f64;
        let quantile = |at| latency.value_at_quantile(at) as f64 / 1e3;
        Ok(Row {
            system: system.name(),
            case,
            rate: latency.len() as f64 / plan.measure.as_secs_f64(),
            p50_ms: quantile(0.5),
            p99_ms: quantile(0.99),
            flushes: usage.flushes as f64 / writes,
            wake_ups: usage.wake_ups as f64 / writes,
            servers_us: usage.servers.as_secs_f64() * 1e6 / writes,
            clients_us: usage.clients.as_secs_f64() * 1e6 / writes,
            amplification: case.bytes.map_or(0.0, |it| usage.written as f64 / writes / it as f64),
            memory_mb: memory_mb(&system.processes()),
        })
    }

    pub(crate) fn print_heading() {
        println!(
            "{:<14} {:>7} {:>6} {:>9} {:>9} {:>9} {:>9} {:>9} {:>11} {:>11} {:>8} {:>7}",
            "system",
            "clients",
            "bytes",
            "a second",
            "p50 ms",
            "p99 ms",
            "flushes",
            "wake-ups",
            "servers us",
            "clients us",
            "written",
            "MB"
        );
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Row { system, case, rate, p50_ms, p99_ms, flushes, wake_ups, .. } = self;
        let Row { servers_us, clients_us, amplification, memory_mb, .. } = self;
        let (clients, bytes) = (case.clients, case.bytes.unwrap_or(0));
        write!(
            f,
            "{system:<14} {clients:>7} {bytes:>6} {rate:>9.0} {p50_ms:>9.2} {p99_ms:>9.2} \
             {flushes:>9.3} {wake_ups:>9.2} {servers_us:>11.0} {clients_us:>11.0} \
             {amplification:>8.2} {memory_mb:>7}"
        )
    }
}

/// All measurements of a run.
#[derive(Default)]
pub(crate) struct Report(Vec<Row>);

impl Report {
    pub(crate) fn add(&mut self, row: Row) {
        self.0.push(row);
    }

    /// The systems, in the order in which they were measured.
    pub(crate) fn systems(&self) -> Vec<&'static str> {
        let mut systems = Vec::new();
        for row in &self.0 {
            if !systems.contains(&row.system) {
                systems.push(row.system);
            }
        }
        systems
    }

    /// The median of each value over the rounds, in ascending order of size and clients.
    pub(crate) fn medians(&self, system: &str) -> Vec<Row> {
        let cases: BTreeSet<Case> = self.0.iter().map(|row| row.case).collect();
        let of = |case| {
            let is_meant = |row: &&Row| row.system == system && row.case == case;
            let rows: Vec<&Row> = self.0.iter().filter(is_meant).collect();
            let median = |field: fn(&Row) -> f64| median(rows.iter().map(|row| field(row)));
            Some(Row {
                rate: median(|row| row.rate),
                p50_ms: median(|row| row.p50_ms),
                p99_ms: median(|row| row.p99_ms),
                flushes: median(|row| row.flushes),
                wake_ups: median(|row| row.wake_ups),
                servers_us: median(|row| row.servers_us),
                clients_us: median(|row| row.clients_us),
                amplification: median(|row| row.amplification),
                memory_mb: median(|row| row.memory_mb as f64) as u64,
                ..(*rows.first()?).clone()
            })
        };
        cases.into_iter().filter_map(of).collect()
    }

    /// Prints the medians.
    pub(crate) fn print(&self) {
        println!("\nmedians");
        Row::print_heading();
        for system in self.systems() {
            self.medians(system).iter().for_each(|row| println!("{row}"));
        }
    }
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}
