//! A plot of latency against throughput, as SVG: a curve for each system, a point for each number
//! of clients. Both axes are logarithmic.

use std::fmt::Write;

use super::report::{Report, Row};
use super::{nats, ours};

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 460.0;
/// The space for labels: left, top, right, bottom.
const MARGIN: [f64; 4] = [64.0, 20.0, 100.0, 48.0];

/// A colour for each system. Each has a contrast above 4.5 on white.
const COLOURS: [(&str, &str); 7] = [
    ("indelible", "#1b4fbf"),
    (ours::SLED, "#00707a"),
    ("etcd", "#b3261e"),
    ("zookeeper", "#8a5300"),
    (nats::SYNCED, "#1e6b34"),
    (nats::UNSYNCED, "#7b2fa3"),
    ("echo", "#5f6368"),
];

/// Draws the medians of a report, without those of the build that `--against` adds.
pub(crate) fn draw(report: &Report) -> String {
    let curves: Vec<(&str, &str, Vec<Row>)> = COLOURS
        .into_iter()
        .filter(|(system, _)| report.systems().contains(system))
        .map(|(system, colour)| (system, colour, report.medians(system)))
        .collect();
    let rows = || curves.iter().flat_map(|(.., rows)| rows);
    let (x, y) = (Axis::over(rows().map(|row| row.rate)), Axis::over(rows().map(|row| row.p50_ms)));
    let [left, top, right, bottom] = MARGIN;
    let at = |row: &Row| {
        let across = left + x.place(row.rate) * (WIDTH - left - right);
        (across, HEIGHT - bottom - y.place(row.p50_ms) * (HEIGHT - top - bottom))
    };
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" \
         font-family=\"sans-serif\" font-size=\"13\" role=\"img\">\n\
         <title>Latency against acknowledged writes a second</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    for value in x.marks() {
        let across = left + x.place(value) * (WIDTH - left - right);
        let below = HEIGHT - bottom;
        line(&mut svg, [across, top, across, below]);
        text(&mut svg, across, below + 18.0, "middle", "#333", &format!("{value}"));
    }
    for value in y.marks() {
        let height = HEIGHT - bottom - y.place(value) * (HEIGHT - top - bottom);
        line(&mut svg, [left, height, WIDTH - right, height]);
        text(&mut svg, left - 8.0, height + 4.0, "end", "#333", &format!("{value}"));
    }
    text(&mut svg, WIDTH / 2.0, HEIGHT - 8.0, "middle", "#333", "acknowledged writes a second");
    text(&mut svg, 8.0, top - 6.0, "start", "#333", "median, ms");
    for (index, (system, colour, rows)) in (1..).zip(&curves) {
        let points: Vec<String> =
            rows.iter().map(at).map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let _ = writeln!(
            svg,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>",
            points.join(" ")
        );
        for row in rows {
            let (x, y) = at(row);
            let _ = writeln!(
                svg,
                "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"4\" fill=\"{colour}\">\
                 <title>{system}, {} clients: {:.0}/s, {:.2} ms</title></circle>",
                row.case.clients, row.rate, row.p50_ms
            );
        }
        // Curves often end close together, so the names form a legend in the right margin.
        let height = top + 20.0 * f64::from(index);
        text(&mut svg, WIDTH - right + 6.0, height, "start", colour, system);
    }
    svg + "</svg>\n"
}

fn line(svg: &mut String, [x1, y1, x2, y2]: [f64; 4]) {
    let _ = writeln!(
        svg,
        "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" stroke=\"#ddd\"/>"
    );
}

fn text(svg: &mut String, x: f64, y: f64, anchor: &str, colour: &str, text: &str) {
    let _ = writeln!(
        svg,
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{text}</text>"
    );
}

/// A logarithmic axis.
struct Axis {
    low: f64,
    high: f64,
}

impl Axis {
    fn over(values: impl Iterator<Item = f64>) -> Axis {
        let (mut low, mut high) = (f64::MAX, f64::MIN);
        values.for_each(|value| (low, high) = (low.min(value), high.max(value)));
        Axis { low: low / 1.3, high: high * 1.3 }
    }

    /// The place of a value between 0 and 1.
    fn place(&self, value: f64) -> f64 {
        (value / self.low).ln() / (self.high / self.low).ln()
    }

    /// Round values to label: 1, 2 and 5 times the powers of ten.
    fn marks(&self) -> Vec<f64> {
        let powers = (-3..7).map(|power| 10_f64.powi(power));
        let all = powers.flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * power));
        all.filter(|value| (self.low..self.high).contains(value)).collect()
    }
}
