//! The Markdown tables of docs/performance.md, with a column for each system.

use std::time::Duration;

use super::load::Case;
use super::report::{Report, Row};
use super::{nats, ours};

/// The results of all parts that compare systems.
#[derive(Default)]
pub(crate) struct Tables {
    /// The systems, in the order in which they were measured.
    systems: Vec<&'static str>,
    /// The medians of each case, with the part that it belongs to.
    cases: Vec<(&'static str, Vec<Row>)>,
    /// The median gap for each fault and system.
    gaps: Vec<(String, &'static str, Duration)>,
}

impl Tables {
    pub(crate) fn add(&mut self, part: &'static str, report: &Report) {
        let rows: Vec<Row> = report.systems().iter().flat_map(|it| report.medians(it)).collect();
        rows.iter().for_each(|row| self.add_system(row.system));
        for ours in report.medians("indelible") {
            let same_case = rows.iter().filter(|row| row.case == ours.case);
            self.cases.push((part, same_case.cloned().collect()));
        }
    }

    pub(crate) fn add_gap(&mut self, fault: String, system: &'static str, gap: Duration) {
        self.add_system(system);
        self.gaps.push((fault, system, gap));
    }

    fn add_system(&mut self, system: &'static str) {
        if system != "echo" && !self.systems.contains(&system) {
            self.systems.push(system);
        }
    }

    pub(crate) fn print(&self) {
        self.print_cases("requests a second (Indelible's rate divided by it)", |ours, row| {
            let ratio = format!(" ({:.2})", ours.rate / row.rate);
            with_commas(row.rate) + if row.system == ours.system { "" } else { &ratio }
        });
        self.print_cases("latency in ms: p50, p99", |_, row| {
            format!("{}, {}", short(row.p50_ms), short(row.p99_ms))
        });
        self.print_costs();
        let mut faults: Vec<&str> = self.gaps.iter().map(|(fault, ..)| fault.as_str()).collect();
        faults.sort_unstable();
        faults.dedup();
        if !faults.is_empty() {
            self.print_heading("time to recover (median)");
        }
        for fault in faults {
            self.print_line(fault, |system| {
                let (.., gap) = self.gaps.iter().find(|it| (&*it.0, it.1) == (fault, system))?;
                Some(format!("{} ms", with_commas(gap.as_secs_f64() * 1e3)))
            });
        }
    }

    fn print_cases(&self, title: &str, cell: impl Fn(&Row, &Row) -> String) {
        if !self.cases.is_empty() {
            self.print_heading(title);
        }
        for (part, rows) in &self.cases {
            self.print_rows(&label(part, rows[0].case), rows, |row| Some(cell(&rows[0], row)));
        }
    }

    fn print_costs(&self) {
        let is_shown = |part, case: Case| match part {
            "tls" => matches!(case.clients, 16 | 256),
            "short" => case.clients == 256,
            part => part == "long",
        };
        let cases = || self.cases.iter().filter(|(part, rows)| is_shown(*part, rows[0].case));
        if cases().next().is_some() {
            self.print_heading("cost");
        }
        for (part, rows) in cases() {
            let case = label(part, rows[0].case);
            self.print_rows(&format!("{case}: CPU time of all servers per write"), rows, |row| {
                Some(format!("{} µs", with_commas(row.servers_us)))
            });
            // Unsynced data reaches the disk after the measurement.
            self.print_rows(&format!("{case}: bytes on a node's disk per byte"), rows, |row| {
                (row.system != nats::UNSYNCED).then(|| short(row.amplification))
            });
            self.print_rows(&format!("{case}: memory of the largest server"), rows, |row| {
                Some(format!("{} MB", row.memory_mb))
            });
        }
    }

    fn print_heading(&self, title: &str) {
        println!();
        self.print_line(title, |system| Some(heading(system).to_owned()));
        println!("|---|{}", "---:|".repeat(self.systems.len()));
    }

    fn print_rows(&self, label: &str, rows: &[Row], cell: impl Fn(&Row) -> Option<String>) {
        self.print_line(label, |system| cell(rows.iter().find(|row| row.system == system)?));
    }

    fn print_line(&self, label: &str, cell: impl Fn(&str) -> Option<String>) {
        let cells = self.systems.iter().map(|system| cell(system).unwrap_or("-".to_owned()));
        println!("| {label} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

fn heading(system: &str) -> &str {
    match system {
        "indelible" => "Indelible",
        ours::SLED => "Indelible, sled mode",
        "other" => "the other build",
        "other-sled" => "the other build, sled mode",
        "zookeeper" => "ZooKeeper",
        "floor" => "Floor (only copies and fsyncs)",
        nats::SYNCED => "NATS (appends), sync always",
        nats::UNSYNCED => "NATS (appends), default (can lose acknowledged writes)",
        name => name,
    }
}

fn label(part: &str, case: Case) -> String {
    let layout = match part {
        "tls" => "TLS, ",
        "five" => "five nodes, ",
        "far" => "round trip of 40 ms, ",
        _ => "",
    };
    let request = match case.bytes {
        None => "reads".to_owned(),
        Some(bytes @ ..1024) => format!("{bytes} bytes"),
        Some(bytes) => format!("{} KiB", bytes >> 10),
    };
    let plural = if case.clients == 1 { "" } else { "s" };
    format!("{layout}{request}, {} client{plural}", with_commas(case.clients as f64))
}

fn with_commas(value: f64) -> String {
    match value.round() as u64 {
        value @ ..1000 => value.to_string(),
        value => format!("{},{:03}", with_commas((value / 1000) as f64), value % 1000),
    }
}

/// Formats a value with one decimal below 10, and with none above.
fn short(value: f64) -> String {
    if value < 10.0 { format!("{value:.1}") } else { with_commas(value) }
}
