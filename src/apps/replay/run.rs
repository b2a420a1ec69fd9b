//! Plays a run of the simulator as a scene.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::json;

use super::from_sim::{STEP_MS, STEPS, SimRecorder};
use super::moment::{Moment, What};
use crate::sim::{self, Observation, Scenario};

/// Runs the simulator with this seed, and returns what happens as JSON, one object a line.
///
/// # Errors
///
/// Fails if a moment cannot be serialized, which does not happen.
pub fn lines(seed: u64, nodes: Option<u16>) -> io::Result<String> {
    let scenario = Scenario::draw(seed, nodes);
    let mut title = format!("Seed {seed}, {} nodes", scenario.members);
    if scenario.machines() > scenario.members {
        title += &format!(" and {} that may join", scenario.machines() - scenario.members);
    }
    let mut lines = format!("{}\n", json!({ "chapter": "Simulator run" }));
    lines += &format!("{}\n", json!({ "scene": format!("seed-{seed}"), "title": title }));
    for moment in moments(seed, &scenario) {
        lines += &format!("{}\n", serde_json::to_string(&moment)?);
    }
    Ok(lines)
}

/// Returns the first steps of a run. If the run fails, returns its last steps, and a final comment
/// with the broken invariant. A failing run panics: silence the panic hook first.
#[must_use]
pub fn moments(seed: u64, scenario: &Scenario) -> Vec<Moment> {
    let (mut moments, steps, failed) = record(seed, scenario, 0);
    let skipped = steps.saturating_sub(STEPS);
    if failed.is_some() && skipped > 0 {
        moments = record(seed, scenario, skipped).0;
    }
    let (first, last) = (moments.first().map_or(0, |it| it.t), moments.last().map_or(0, |it| it.t));
    let part = match (&failed, skipped) {
        (None, 0) => "This page shows it from start to finish.".to_owned(),
        (None, _) => format!("This page shows the first {} of {steps} steps.", last - first),
        (Some(_), 0) => "The run failed. This page shows it from start to finish.".to_owned(),
        (Some(_), _) => {
            format!("The run failed. This page shows the last {STEPS} of {steps} steps.")
        }
    };
    let comment = format!(
        "This is a simulator run with seed {seed}. {part} Heartbeats, reads and idle time are \
         omitted. Independent events within {STEP_MS} ms appear as one step. Clients are shown as \
         letters (uppercase for lock and poll clients)."
    );
    moments.insert(0, Moment { t: first, n: None, what: What::Note(comment) });
    if let Some(why) = failed {
        let comment = format!("The run ends here because a check failed: {why}");
        moments.push(Moment { t: last + 1, n: None, what: What::Note(comment) });
    }
    moments
}

/// Returns a run's moments after the first `skips` steps, its total steps, and its error, if any.
fn record(seed: u64, scenario: &Scenario, skips: u64) -> (Vec<Moment>, u64, Option<String>) {
    let recorder = Arc::new(Mutex::new(SimRecorder::of_run(scenario, skips)));
    let seen = Arc::clone(&recorder);
    let see = move |observation: Observation<'_>| {
        seen.lock().unwrap_or_else(PoisonError::into_inner).see(&observation);
    };
    let sink = Arc::new(Mutex::new(see));
    let failed = sim::run_observed(seed, scenario.clone(), sink).err();
    let mut recorder = recorder.lock().unwrap_or_else(PoisonError::into_inner);
    (recorder.finish(), recorder.steps(), failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the page of a failing run shows its beginning, or does not end with the broken
    /// rule. The disks confirm some writes that they lose.
    #[test]
    fn a_run_that_fails_ends_with_the_broken_rule() {
        let mut scenario = Scenario::calm(3, 64);
        scenario.disk.lies = 0.004;
        let text = |moment: Option<&Moment>| match moment.map(|moment| &moment.what) {
            Some(What::Note(text)) => text.clone(),
            other => format!("no note: {other:?}"),
        };
        let mut late = 0;
        for seed in 0..8 {
            let moments = moments(seed, &scenario);
            let (first, last) = (text(moments.first()), text(moments.last()));
            if first.contains("The run failed") {
                assert!(last.contains("a check failed: "), "seed {seed}: {last}");
            }
            if first.contains("the last 300 of") {
                late += 1;
                let steps = moments[moments.len() - 1].t - moments[0].t;
                assert!((STEPS - 10..STEPS + 10).contains(&steps), "seed {seed}: {steps} steps");
            }
        }
        assert!(late > 0, "no run fails late");
    }
}
