//! Formats the latencies and failures of a load test, for `bench` and `chat --batch`.

use serde_json::{Value, json};

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::unanswered;
use crate::cluster::Cluster;
use crate::tools::load::{Error, Tally};

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Request(client, error) => unanswered::by_error(&client, &error),
            Error::Refused(why) => unanswered::by_room(&why),
            Error::TooLong(_) | Error::TooManyClients(_) => Failure::new(Status::Usage, error),
            Error::LockBusy(_) => Failure::new(Status::Busy, error),
            Error::UnexpectedReply { .. } => Failure::new(Status::Failed, error),
            Error::Panicked(error) => Failure::new(Status::Internal, error),
        }
    }
}

/// Returns the failure of a load test with unanswered messages. `what` describes those messages.
pub(crate) async fn timed_out(cluster: &Cluster, tally: &Tally, what: &str) -> Failure {
    unanswered::by_client(cluster, tally.refusal.as_ref(), what).await
}

/// Returns the percentiles of the latency as text.
pub(crate) fn latency(tally: &Tally) -> String {
    if tally.acknowledged == 0 {
        return "no latency was measured".to_owned();
    }
    let percentiles =
        tally.latencies_us().map(|(name, us)| format!("{name} {:.3}", us as f64 / 1e3));
    format!("latency in ms: {}", percentiles.join(", "))
}

/// Adds the percentiles of the latency to a JSON object, and returns it as text.
pub(crate) fn with_latency(mut object: Value, tally: &Tally) -> String {
    for (name, us) in tally.latencies_us() {
        object[format!("{name}_us")] = json!(us);
    }
    object.to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Fails if a percentile has the wrong label.
    #[test]
    fn percentiles_have_their_labels() {
        let mut tally = Tally::new();
        assert_eq!(latency(&tally), "no latency was measured");
        (1..=1000).for_each(|us| tally.acknowledge(Duration::from_micros(us)));
        let text = "latency in ms: p50 0.500, p90 0.900, p99 0.990, p99.9 0.999, max 1.000";
        assert_eq!(latency(&tally), text);
        assert_eq!(
            with_latency(json!({ "clients": 2 }), &tally),
            r#"{"clients":2,"max_us":1000,"p50_us":500,"p90_us":900,"p99.9_us":999,"p99_us":990}"#
        );
    }
}
