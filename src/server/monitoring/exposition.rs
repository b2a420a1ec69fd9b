//! Writes metrics in the text format of Prometheus, for nodes and for gateways.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeLabelSet, MetricEncoder, NoLabelSet,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::process::Process;
use crate::server::Histogram;

/// The content type of the text format.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns the page that `write` fills.
pub(crate) fn text(
    write: impl Fn(&mut MetricsPage<'_>) -> fmt::Result + Send + Sync + 'static,
) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(PageWriter(write)));
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = encode_registry(&mut text, &registry);
    text
}

struct PageWriter<F>(F);

impl<F> fmt::Debug for PageWriter<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PageWriter")
    }
}

impl<F: Fn(&mut MetricsPage<'_>) -> fmt::Result + Send + Sync + 'static> Collector
    for PageWriter<F>
{
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0(&mut MetricsPage(encoder))
    }
}

/// The page of metrics that is being written.
///
/// The encoder writes OpenMetrics, in which a counter's declared name lacks `_total`. Older
/// Prometheus parsers would treat such a counter as untyped. Counters are therefore encoded like
/// gauges, with their full names, and only their declared type differs.
pub(crate) struct MetricsPage<'a>(DescriptorEncoder<'a>);

/// A metric with labels.
pub(crate) struct Group<'a>(MetricEncoder<'a>);

impl MetricsPage<'_> {
    pub(crate) fn group<'s>(
        &'s mut self,
        name: &'s str,
        help: &str,
        kind: MetricType,
    ) -> Result<Group<'s>, fmt::Error> {
        Ok(Group(self.0.encode_descriptor(name, help, None, kind)?))
    }

    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.group(name, help, MetricType::Gauge)?.0.encode_gauge(&value)
    }

    pub(super) fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.group(name, help, MetricType::Counter)?.0.encode_gauge(&value)
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, times: &Histogram) -> fmt::Result {
        let buckets: Vec<(f64, u64)> = times.buckets().collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        let sum = times.sum().as_secs_f64();
        let mut metric = self.group(name, help, MetricType::Histogram)?.0;
        metric.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    /// Writes the metrics that Prometheus expects of every process.
    pub(crate) fn own_process(&mut self) -> fmt::Result {
        let Process { cpu_seconds, memory_bytes, open_files, started } = Process::own();
        self.counter("process_cpu_seconds_total", "Total CPU time in seconds.", cpu_seconds)?;
        self.gauge(
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            memory_bytes,
        )?;
        self.gauge("process_open_fds", "Number of open file descriptors.", open_files as u64)?;
        self.gauge(
            "process_start_time_seconds",
            "Start time of the process, in seconds since the Unix epoch.",
            started,
        )
    }
}

impl Group<'_> {
    pub(crate) fn value(
        &mut self,
        labels: &impl EncodeLabelSet,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        self.0.encode_family(labels)?.encode_gauge(&value)
    }

    /// Writes a line for each value of the label.
    pub(crate) fn values<L: AsRef<str>, V: EncodeGaugeValue>(
        &mut self,
        label: &str,
        values: impl IntoIterator<Item = (L, V)>,
    ) -> fmt::Result {
        let mut values = values.into_iter();
        values.try_for_each(|(of, value)| self.value(&[(label, of.as_ref())], value))
    }
}
